"""Steps that go by time, behind steps that hold records back or change their order."""

from typing import Any

import pytest

import flowlog as fl
from flowlog.streams.errors import TopologyError


def add(total: int, value: int) -> int:
    return total + value


def row_of(_: int, row: int | None) -> int:
    return row or 0


def one_key(_: int) -> str:
    return "all"


def silences(app: fl.App, source: Any) -> None:
    """Write to `out` when a key has had no record for 40 ms."""

    @app.stream(source, to="out")
    def watch(value: int, ctx: fl.Ctx, _: fl.State[int]) -> int | None:
        ctx.timer("silent", after=40)
        return None

    @watch.on_timer("silent")
    def silent(ctx: fl.Ctx) -> int:
        return ctx.timestamp


def out(t: Any) -> list[int]:
    return [int(record.value) for record in t.read_raw("out")]


def test_a_window_waits_for_the_open_windows_of_an_idle_partition() -> None:
    app = fl.App("rollup")
    clicks = app.topic("clicks", value=int)
    short = clicks.count(name="short", window=fl.tumbling(10), emit="close", idle_close="1m")
    totals = short.by(one_key, name="together")
    app.table(totals, window=fl.tumbling(100), emit="close")(add).to("out")
    with app.test(partitions=2) as t:
        t.send(clicks, 1, key="a", timestamp=5, partition=0)
        for at in (6, 200, 300):
            t.send(clicks, 1, key="b", timestamp=at, partition=1)
        t.crash()
        t.restart()
        assert out(t) == []
        t.advance("1m")
        assert out(t) == [2, 1]


def test_a_record_behind_a_new_key_does_not_replace_a_timer_that_is_due() -> None:
    app = fl.App("watch")
    clicks = app.topic("clicks", value=int)
    silences(app, clicks.by(one_key, name="together"))
    with app.test(partitions=2) as t:
        t.send(clicks, 1, timestamp=0)
        t.send(clicks, 1, timestamp=100)
        assert out(t) == [40]


def test_a_backlog_keeps_its_order_through_two_new_keys() -> None:
    app = fl.App("watch")
    clicks = app.topic("clicks", value=int)

    @app.stream(clicks.by(one_key, name="first"))
    def between(value: int, _: fl.State[int]) -> int:
        return value

    silences(app, between.by(one_key, name="second"))
    with app.test(partitions=2) as t:
        with t.backlog():
            for at, partition in ((0, 0), (30, 0), (60, 0), (90, 1), (200, 1)):
                t.send(clicks, 1, timestamp=at, partition=partition)
        assert out(t) == [130]


def test_timers_behind_a_loop_are_refused() -> None:
    app = fl.App("watch")
    rows = app.table("rows", value=int)
    first = app.join(app.topic("clicks", value=int), rows, name="first")(row_of)
    silences(app, app.join(first.by(one_key, name="again"), rows, name="second")(row_of))
    with pytest.raises(TopologyError, match="watch needs its records in order"):
        app.topology()


def test_a_record_meets_no_expired_row_in_a_join_of_tables() -> None:
    app = fl.App("expiry")
    tries, clicks = app.topic("tries", value=int), app.topic("clicks", value=int)
    recent = app.table(tries, name="recent", ttl=50)(add)
    both = app.join(recent, recent, name="both")(add)
    app.join(clicks, both, how="left", to="out")(row_of)
    with app.test() as t:
        t.send(tries, 1, key="a", timestamp=0)
        for at in (50, 51):
            t.send(clicks, 1, key="a", timestamp=at)
        assert out(t) == [2, 0]


@pytest.mark.parametrize("partitions", [1, 2])
def test_new_rows_of_a_regrouped_table_do_not_make_a_stream_late(partitions: int) -> None:
    app = fl.App("rows")
    rows, clicks = app.table("rows", value=int), app.topic("clicks", value=int)
    joined = app.join(clicks, rows.by(one_key, name="together").count(name="sizes"))(row_of)
    joined.count(name="counts", window=fl.tumbling(100), emit="close").to("out")
    with app.test(partitions=partitions) as t:
        t.send(rows, 1, key="a", timestamp=1_000_000)
        for at in (1, 2, 100):
            t.send(clicks, 1, key="all", timestamp=at)
        assert out(t) == [2]


def test_windows_close_behind_a_topic_with_more_partitions_than_its_source() -> None:
    app = fl.App("spread")
    clicks = app.topic("clicks", value=int)

    @app.stream(clicks.repartition(name="wide", partitions=3))
    def between(value: int, _: fl.State[int]) -> int:
        return value

    together = between.by(one_key, name="together")
    together.count(name="counts", window=fl.tumbling(100), emit="close").to("out")
    with app.test() as t:
        for at in (1, 2, 100):
            t.send(clicks, 1, key="a", timestamp=at)
        assert out(t) == [2]
