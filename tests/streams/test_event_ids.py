"""The ids of events, of their causes and of their chains."""

import json
from dataclasses import dataclass
from types import SimpleNamespace
from uuid import UUID

import pytest

import flowlog as fl
from flowlog.streams.operators.event_sourcing.event_ids import event_id
from tests.streams.test_erasable_aggregates import reset

EVENTS = "relay-runners-events"
OWN, CAUSE, CHAIN = (f"flowlog.{name}-id" for name in ("event", "causation", "correlation"))


@dataclass
class Pass:
    route: str


@dataclass
class Passed:
    route: str


def relay(way="plain", *, backfill=False):
    """Each event sends a command to the key that is the next letter of its route."""
    app = fl.App("relay", partitions=2, on_error=fl.dlq())
    runners = app.aggregate("runners", state=int)
    made = SimpleNamespace(app=app, runners=runners, is_down=False)

    @runners.command
    def pass_on(count: int, command: Pass) -> list[Passed]:
        return [Passed(route) for route in command.route.split(",")]

    @runners.event
    def passed(count: int, event: Passed) -> int:
        return count + 1

    def manage(event: Passed, ctx: fl.Ctx) -> None:
        if made.is_down:
            raise ConnectionError
        if event.route:
            ctx.execute(runners, event.route[0], Pass(event.route[1:]))

    if way == "by":

        @app.stream(runners.events.by("route"))
        def regrouped(event: Passed, state: fl.State[int], ctx: fl.Ctx) -> None:
            manage(event, ctx)
    elif way == "async":

        @app.stream(runners.events)
        async def awaited(event: Passed, ctx: fl.Ctx) -> None:
            manage(event, ctx)
    else:
        app.stream(runners.events)(manage)

    def seen(ids: list[str], event: Passed, ctx: fl.Ctx) -> list[str]:
        return [*ids, dict(ctx.headers)[OWN].decode()]

    made.seen = app.table(runners.events)(seen)
    if backfill:
        made.seen = app.table(runners.events, name="added", backfill=True)(seen)
    return made


def ids_by_key(t, topic=EVENTS):
    """The event, causation and correlation ids of each key's last record."""
    return {
        record.key.decode(): tuple(map(dict(record.headers).get, (OWN, CAUSE, CHAIN)))
        for record in t.read_raw(topic)
    }


@dataclass
class Hop:
    order: str


def hop(count: int, command: Hop) -> Hop:
    return command


def count_hops(count: int, event: Hop) -> int:
    return count + 1


def test_an_id_is_a_uuid_that_never_changes():
    made = event_id("bank-accounts-events", b"ada", 0, 1, 5, {})
    assert (str(UUID(made.decode())).encode(), UUID(made.decode()).version) == (made, 4)
    assert made == b"94be34b1-1f18-4cf8-aa3d-db25d95214f1"


def test_a_chain_gets_the_same_ids_at_its_key_in_whichever_order_it_passes_a_shared_key():
    def ids_of(*keys):
        app = fl.App("shop")
        orders, stock = (app.aggregate(name, state=int) for name in ("orders", "stock"))
        for aggregate in orders, stock:
            aggregate.command(hop)
            aggregate.event(count_hops)

        @app.stream(orders.events)
        def reserve(event: Hop, ctx: fl.Ctx) -> None:
            if event.order:
                ctx.execute(stock, "tea", event)

        @app.stream(stock.events)
        def confirm(event: Hop, ctx: fl.Ctx) -> None:
            ctx.execute(orders, event.order, Hop(""))

        with app.test() as t:
            for key in keys:
                t.execute(orders, key, Hop(key), id="place")
            return {key: [entry.event_id for entry in t.history(orders, key)] for key in keys}

    ids = ids_of("a", "b")
    assert ids == ids_of("b", "a")
    assert len({*ids["a"], *ids["b"]}) == 4


def test_an_id_depends_on_the_command_but_not_on_when_a_named_one_came():
    named, caused = {"flowlog.command-id": b"x", CAUSE: b"y"}, {CAUSE: b"x"}
    for headers in named, caused:
        assert event_id("t", b"k", 0, 1, 5, headers) == event_id("t", b"k", 0, 1, 6, headers)
    events = [
        ("t", b"k", 0, 1, 5, {}),
        ("u", b"k", 0, 1, 5, {}),
        ("t", b"l", 0, 1, 5, {}),
        ("t", b"k", 1, 1, 5, {}),
        ("t", b"k", 0, 2, 5, {}),
        ("t", b"k", 0, 1, 6, {}),
        ("t", b"k", 0, 1, 5, named),
        ("t", b"k", 0, 1, 5, caused),
    ]
    assert len({event_id(*event) for event in events}) == len(events)


@pytest.mark.parametrize("way", ["plain", "by", "async"])
@pytest.mark.parametrize("fails_first", [False, True])
def test_a_chain_carries_the_ids_of_its_causes_and_of_its_first_event(way, fails_first):
    made = relay(way)
    with made.app.test(partitions=2) as t:
        made.is_down = fails_first
        t.execute(made.runners, "a", Pass("bc"))
        made.is_down = False
        if fails_first:
            t.replay(*t.dead_letters())
        t.execute(made.runners, "z", Pass(""))
        ids = ids_by_key(t)
    a, b, c, z = (ids[key][0] for key in "abcz")
    assert len({a, b, c, z}) == 4
    assert ids == {"a": (a, None, a), "b": (b, a, a), "c": (c, b, a), "z": (z, None, z)}


def test_the_events_of_one_command_are_in_one_chain():
    made = relay()
    with made.app.test() as t:
        t.execute(made.runners, "a", Pass("b,c"))
        ids, (first, second) = ids_by_key(t), t.table(made.seen)["a"]
    assert [ids[key][1].decode() for key in "bc"] == [first, second]
    assert {chain.decode() for _, _, chain in ids.values()} == {first}


def test_a_plain_record_and_a_timer_each_begin_a_chain():
    made = relay()

    @made.app.stream(starts := made.app.topic("starts", value=str))
    def start(keys: str, state: fl.State[int], ctx: fl.Ctx) -> None:
        ctx.timer("later", after="1h")
        for key in keys:
            ctx.execute(made.runners, key, Pass(""))

    @start.on_timer("later")
    def later(state: fl.State[int], ctx: fl.Ctx) -> None:
        for key in "xy":
            ctx.execute(made.runners, key, Pass(""))

    with made.app.test(partitions=1) as t:
        t.send(starts, "ab", key="k")
        t.send(starts, "c", key="k", headers=[(CHAIN, b"\xff"), (OWN, b"x" * 201)])
        t.send(starts, "d", key="k", headers=[(CHAIN, b"request-7")])
        t.advance("2h")
        t.send(starts, "", key="other")
        ids = ids_by_key(t)
    assert {cause for _, cause, _ in ids.values()} == {None}
    a, b, c, d, x, y = (ids[key][2] for key in "abcdxy")
    assert (a, x, d) == (b, y, b"request-7")
    assert len({UUID(chain.decode()) for chain in (a, c, x)}) == 3


@pytest.mark.parametrize("header", [(CAUSE, b"\xff"), (CHAIN, b"x" * 201)])
def test_a_command_with_a_malformed_id_is_invalid(header):
    made = relay()
    with made.app.test() as t:
        command = b'{"type":"Pass","route":""}'
        t.send_raw("relay-runners-commands", command, key=b"a", headers=[header])
        [outcome] = t.read_raw("relay-runners-outcomes")
        assert json.loads(outcome.value)["status"] == "invalid"
        assert t.execute(made.runners, "a", Pass("")).version == 1


def test_an_event_of_an_earlier_release_gets_the_same_id_wherever_it_is_read():
    made = relay()
    with made.app.test(partitions=1) as t:
        old = [("flowlog.version", b"1"), ("flowlog.command-id", b"first")]
        t.send_raw(EVENTS, b'{"type":"Passed","route":""}', key=b"a", headers=old)
        t.execute(made.runners, "a", Pass(""))
        live = t.table(made.seen)["a"]
        assert live[0] == event_id(EVENTS, b"a", 0, 1, 0, dict(old)).decode()
        reset(t, made.app)
        assert t.table(made.seen)["a"] == live
        t.deploy((made := relay(backfill=True)).app)
        assert t.table(made.seen)["a"] == live
