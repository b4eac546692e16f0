"""What a step learns of an aggregate's event when the app gets that event again."""

import asyncio
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

import flowlog as fl
from tests.streams.test_aggregate_resets import reset


@dataclass
class Buy:
    amounts: list[int]


@dataclass
class Bought:
    amount: int = 0


def shop(seen, version=1, least=0):
    app = fl.App("app", version=version, partitions=2)
    carts = app.aggregate("carts", state=Bought)

    @carts.command
    def buy(state: Bought, command: Buy) -> list[Bought]:
        return [Bought(amount) for amount in command.amounts]

    @carts.event
    def bought(state: Bought, event: Bought) -> Bought:
        return event

    large = carts.events.filter(lambda event: event.amount > least)

    @app.stream(large)
    def plain(event: Bought, state: fl.State[int], ctx: fl.Ctx) -> None:
        seen["plain", event.amount].append((ctx.id, ctx.is_replaying))

    @app.stream(large)
    async def calling(event: Bought, state: fl.State[int], ctx: fl.Ctx) -> None:
        await asyncio.sleep(0)
        seen["calling", event.amount].append((ctx.id, ctx.is_replaying))

    @app.stream(large)
    async def mail(event: Bought, ctx: fl.Ctx) -> None:
        await asyncio.sleep(0)
        seen["mail", event.amount].append((ctx.id, ctx.is_replaying))

    @app.stream(large)
    def halves(event: Bought) -> Iterator[fl.Rec[str, float]]:
        yield fl.rec(event.amount + 0.25, key="all", headers=[])
        yield fl.rec(event.amount + 0.75, key="all", headers=[])

    merged = halves.repartition(name="left").merge(halves.repartition(name="right"))

    @app.stream(merged)
    def rekeyed(half: float, state: fl.State[int], ctx: fl.Ctx) -> None:
        seen["rekeyed", half, "left" in ctx.topic].append((ctx.id, ctx.is_replaying))

    return app, carts


@pytest.mark.parametrize("way", ["rebuild", "reset"])
def test_each_step_gets_the_same_id_again_and_knows_that_it_is_replaying(way):
    seen = defaultdict(list)
    app, carts = shop(seen)
    with app.test() as t:
        t.execute(carts, "ada", Buy([1, 2, 3]))
        t.execute(carts, "bob", Buy([4]))
        first = {record: calls[0][0] for record, calls in seen.items()}
        assert len({*first.values()}) == len(first) == 4 * 7
        assert {is_replaying for calls in seen.values() for _, is_replaying in calls} == {False}
        seen.clear()
        # The new filter must not move the ids of a command's other events.
        if way == "rebuild":
            t.deploy(shop(seen, version=2, least=1)[0])
        else:
            t.deploy(shop(seen, least=1)[0])
            reset(t)
    again = [record for record in first if record[0] != "mail" and record[1] >= 2]
    assert seen == {record: [(first[record], True)] for record in again}


def test_a_step_that_reads_a_topic_is_replaying_only_in_a_rebuild():
    seen = []

    def counter(version):
        app = fl.App("counter", version=version)

        @app.stream(app.topic("clicks", key=str, value=int))
        def count(click: int, state: fl.State[int], ctx: fl.Ctx) -> None:
            seen.append((click, ctx.is_replaying))

        return app

    with counter(1).test() as t:
        t.send("clicks", 1, key="ada")
        t.deploy(counter(2))
        t.send("clicks", 2, key="ada")
    assert seen == [(1, False), (1, True), (2, False)]
