"""Which steps behind an aggregate's events get a task of their own."""

import asyncio
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.streams.topology.compile import without_outboxes
from flowlog.streams.topology.identity.definition import define
from flowlog.streams.topology.identity.step_digests import StepDigests


@dataclass
class Placed:
    amount: int = 0


@pytest.fixture
def app():
    return fl.App("shop")


def aggregate(app, name="orders"):
    orders = app.aggregate(name, state=Placed)

    @orders.event
    def placed(state: Placed, event: Placed) -> Placed:
        return event

    return orders


async def charge(event: Placed) -> Placed:
    await asyncio.sleep(0)
    return event


def count(total: int, event: Placed) -> int:
    return total + 1


def same(event: Placed) -> Placed:
    return event


def tasks(app):
    parts = app.topology().describe()["sub_topologies"]
    return [
        sorted(step["name"] for step in part["steps"] if step["kind"] not in ("outbox", "filter"))
        for part in parts
    ]


def test_each_async_step_moves_with_the_steps_behind_it_and_projections_stay(app):
    large = aggregate(app).events.filter(lambda event: event.amount > 9)
    app.table(large, name="beside")(count)
    app.table(app.stream(large)(charge), name="behind")(count)
    app.stream(large, name="mail")(charge)
    assert tasks(app) == [["beside", "orders"], ["behind", "charge"], ["mail"]]


def test_a_function_before_the_step_moves_too_because_only_events_are_written(app):
    app.stream(app.stream(aggregate(app).events)(same))(charge)
    assert tasks(app) == [["orders"], ["charge", "same"]]


def test_a_step_for_two_aggregates_gets_an_outbox_of_each(app):
    orders, refunds = (
        app.stream(aggregate(app, name).events, name=f"of-{name}")(same)
        for name in ("orders", "refunds")
    )
    app.stream(orders.merge(refunds))(charge)
    assert sorted(app.topology().outboxes.values()) == ["orders", "refunds"]


def test_a_step_that_joins_a_projection_stays(app):
    events = aggregate(app).events
    counts = app.table(events, name="counts")(count)

    @app.join(events, counts)
    async def joined(event: Placed, total: int) -> None:
        await asyncio.sleep(0)

    assert not app.topology().outboxes


def test_a_step_whose_state_a_projection_joins_stays(app):
    events = aggregate(app).events
    charged = app.table(app.stream(events)(charge), name="charged")(count)

    @app.join(events, charged)
    def joined(event: Placed, total: int) -> None:
        pass

    assert not app.topology().outboxes


def test_a_step_that_gets_a_keys_events_on_two_ways_stays_and_so_keeps_their_order(app):
    events = aggregate(app).events
    large, small = (
        events.filter(lambda event: event.amount > 9),
        events.filter(lambda event: event.amount < 2),
    )
    app.stream(large.merge(small))(charge)
    assert not app.topology().outboxes


def test_a_step_behind_a_table_stays(app):
    app.stream(aggregate(app).states)(charge)
    assert not app.topology().outboxes


def test_a_backfill_beside_the_step_is_still_possible(app):
    plain = app.stream(aggregate(app).events)(same)
    app.stream(plain)(charge)
    app.table(plain, name="counts", backfill=True)(count)
    assert not app.topology().outboxes


def test_a_step_that_is_added_after_a_first_compilation_can_take_the_outbox_away(app):
    events = aggregate(app).events
    charged = app.table(app.stream(events)(charge), name="charged")(count)
    assert len(tasks(app)) == 2

    @app.join(events, charged)
    def joined(event: Placed, total: int) -> None:
        pass

    assert tasks(app) == [["charge", "charged", "joined", "orders"]]


def test_the_outbox_is_no_edit_of_the_steps_behind_it(app):
    app.table(app.stream(aggregate(app).events)(charge), name="charged")(count)
    moved = app.topology()
    stayed = without_outboxes(moved, frozenset(moved.outboxes))
    assert len(stayed.sub_topologies) == 1
    assert define(moved, {}).stores == define(stayed, {}).stores
    assert not [name for name in StepDigests(moved).parts if "outbox" in name]
