"""The edges that `flowlog topology` shows for `ctx.send` and `late=`."""

from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.cli.apps.topology import as_dot, as_mermaid, as_text
from flowlog.streams.topology.graph.sends import sent_topics

_app = fl.App("shop")
big, small = _app.topic("big", value=int), _app.topic("small", value=int)
BY_SIZE = {"big": big, "small": small}
topics = SimpleNamespace(big=big)
sums = _app.aggregate("sums", state=int)


def by_name(n: int, ctx: fl.Ctx):
    ctx.send("big", n)


def by_keyword(n: int, context: fl.Ctx):
    context.send(value=n, topic=small)


def either(n: int, ctx: fl.Ctx):
    ctx.send(big if n > 9 else small, n)


def from_a_dict(n: str, ctx: fl.Ctx):
    ctx.send(BY_SIZE[n], 1)


def one_of_a_dict(n: int, ctx: fl.Ctx):
    ctx.send(BY_SIZE["small"], n)


def attribute(n: int, ctx: fl.Ctx):
    ctx.send(topics.big, n)


def _count_down(n, out):
    out.send(small, n)
    if n:
        _count_down(n - 1, out=out)


def through_a_helper(n: int, ctx: fl.Ctx):
    _count_down(n, ctx)


def computed(n: int, ctx: fl.Ctx):
    ctx.send(big, n)
    ctx.send(f"size-{n}", n)


def shadowed(big: str, ctx: fl.Ctx):
    ctx.send(big, 1)


def passed_on(n: int, ctx: fl.Ctx):
    send = ctx.send
    send(big, n)


def executes(n: int, ctx: fl.Ctx):
    ctx.execute(sums, "a", n)
    ctx.execute(key="a", command=n, aggregate=sums if n else n)


def only_reads(socket, ctx: fl.Ctx):
    if ctx.topic == "big":
        socket.send("small")


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (by_name, ["big"]),
        (by_keyword, ["small"]),
        (either, ["big", "small"]),
        (from_a_dict, ["big", "small"]),
        (one_of_a_dict, ["small"]),
        (attribute, ["big"]),
        (through_a_helper, ["small"]),
        (computed, ["big", None]),
        (shadowed, [None]),
        (passed_on, [None]),
        (executes, ["shop-sums-commands", "shop-sums-commands", None]),
        (only_reads, []),
    ],
)
def test_the_topics_are_read_from_the_source(function, expected):
    assert list(sent_topics(function)) == expected


def test_a_function_without_source_may_send_anywhere():
    names = {"fl": fl}
    exec("def step(n, ctx: fl.Ctx): ctx.send('big', n)", names)
    assert list(sent_topics(names["step"])) == [None]


def test_every_form_of_the_topology_has_the_edges_of_steps_folds_timers_and_late_records():
    app = fl.App("shop")
    orders = app.topic("orders", value=int)
    seen, overdue, totals = (app.topic(name, value=int) for name in ("seen", "overdue", "totals"))

    @app.stream(orders)
    def watch(order: int, state: fl.State[int], ctx: fl.Ctx) -> None:
        ctx.send(seen, order)

    @watch.on_timer("due")
    def due(ctx: fl.Ctx) -> None:
        ctx.send(overdue, 1)

    @app.table(orders, window=fl.tumbling("1m"), late="late")
    def total(total: int, order: int, ctx: fl.Ctx) -> int:
        ctx.send(totals, total)
        return total + order

    @app.stream(orders)
    async def route(order: int, ctx: fl.Ctx) -> None:
        ctx.send(f"orders-{order}", order)

    document = app.topology().describe()
    [part] = document["sub_topologies"]
    assert {step["name"]: (step["writes"], step["may_write_more"]) for step in part["steps"]} == {
        "watch": (["seen", "overdue"], False),
        "total": (["late", "totals"], False),
        "route": ([], True),
    }
    assert part["sinks"] == ["seen", "overdue", "late", "totals"]
    assert "to seen, overdue" in as_text(document)
    assert "to topics chosen at run time" in as_text(document)
    assert "n0 --> t1" in as_mermaid(document)
    assert "n0 -> t1" in as_dot(document)
