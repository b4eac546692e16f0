"""Steps that hold records back, and the windows and joins behind them."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.streams.errors import TopologyError
from flowlog.streams.topology.passes import time_checks


@pytest.mark.parametrize("is_rekeyed", [False, True])
def test_a_table_that_was_written_today_does_not_make_old_records_late(is_rekeyed: bool) -> None:
    app = fl.App("shop")
    users, orders = app.table("users", value=str), app.topic("orders", value=str)

    @app.join(orders.by(lambda user: user, name="by-user") if is_rekeyed else orders, users)
    def known(order: str, user: str) -> str:
        return user

    counts = known.count(name="counts", window=fl.tumbling("1m"))
    with app.test(partitions=2) as t:
        t.send(users, "Ada", key="k")
        for at in range(3):
            t.send(orders, "k", key="k", timestamp=at)
        assert [window.value for window in t.windows(counts, "k")] == [3]


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(0, 12), st.booleans())))
@pytest.mark.thorough
def test_two_joins_and_a_window_in_one_task_equal_the_batch_answer(events: list[Any]) -> None:
    app = fl.App("shop")
    topics = [app.topic(name, value=int) for name in ("orders", "payments", "parcels")]
    out = app.topic("out", key=fl.Windowed[str], value=int)

    @app.join(topics[0], topics[1], within=9, how="left")
    def paid(order: int, payment: int | None) -> int:
        return order

    @app.join(paid, topics[2], within=4, how="left")
    def sent(order: int, parcel: int | None) -> int:
        return order

    sent.count(name="counts", window=fl.tumbling(5), emit="close").to(out)
    times: list[list[int]] = [[], [], []]
    at = 0
    with app.test() as t:
        for topic, step, restarts in [*events, (2, 100, False)]:
            at += step
            times[topic].append(at)
            t.send(topics[topic], 0, key="k", timestamp=at)
            if restarts:
                t.crash()
                t.restart(wipe_state=True)
        found = [(record.key.start, record.value) for record in t.read(out)]
    joined = left_join(left_join(times[0], times[1], 9), times[2], 4)
    assert found == sorted(Counter(at - at % 5 for at in joined).items())


def left_join(left: list[int], right: list[int], within: int) -> list[int]:
    pairs = ([max(a, b) for b in right if abs(a - b) <= within] or [a] for a in left)
    return [at for some in pairs for at in some]


def test_a_window_behind_a_join_is_open_until_the_join_is_done_or_idle() -> None:
    app = fl.App("shop")
    left, right = app.topic("left", value=int), app.topic("right", value=int)

    @app.join(left, right, within=100)
    def both(one: int, other: int) -> int:
        return one

    counts = both.count(name="counts", window=fl.tumbling(10), idle_close="1s")
    with app.test() as t:
        t.send(left, 1, key="k", timestamp=1)
        t.send(right, 1, key="k", timestamp=1)
        t.send(right, 1, key="other", timestamp=109)
        assert [window.closed for window in t.windows(counts, "k")] == [False]
        t.advance("1s")
        assert [window.closed for window in t.windows(counts, "k")] == [True]


def test_changes_of_a_table_are_not_late_for_coming_with_the_commit() -> None:
    app = fl.App("shop")
    clicks = app.topic("clicks", value=str)
    changes = clicks.count(name="counts").count(name="changes", window=fl.tumbling(10))
    with app.test() as t:
        with t.backlog():
            t.send(clicks, "", key="a", timestamp=1)
            t.send(clicks, "", key="b", timestamp=1_000)
        assert [window.value for window in t.windows(changes, "a")] == [1]


def test_late_records_are_not_dropped_in_silence(caplog: pytest.LogCaptureFixture) -> None:
    app = fl.App("shop")
    clicks = app.topic("clicks", value=str)
    clicks.count(name="counts", window=fl.tumbling("1s"))
    with app.test() as t:
        for at in 9_000, 0, 0, 0, 0, 0:
            t.send(clicks, "", key="k", timestamp=at)
    assert [record.args[:3] for record in caplog.records] == [("counts", 0, n) for n in (1, 2, 4)]


# KI/SuppressScenarioTest#shouldSuppressIntermediateEventsWithTimeLimit
@pytest.mark.parametrize(
    ("emit", "wanted"),
    [
        ("update", [["v1=1@0"], ["v1=0@1", "v2=1@1"], ["v1=1@2"], ["tick=1@3"]]),
        (fl.every("2ms"), [[], [], ["v1=1@2"], ["v2=1@1"]]),
    ],
)
def test_a_table_without_windows_holds_updates_back(emit: Any, wanted: list[list[str]]) -> None:
    app = fl.App("shop")
    rows, out = app.table("rows", value=str), app.topic("out", value=int)
    rows.group_by(lambda value: value, name="by-value").count(name="counts", emit=emit).to(out)
    found = []
    with app.test() as t:
        for at, (key, value) in enumerate([("k1", "v1"), ("k1", "v2"), ("k2", "v1"), ("", "tick")]):
            t.send(rows, value, key=key, timestamp=at)
            found.append([f"{r.key}={r.value}@{r.timestamp}" for r in t.read(out)])
            t.crash()
            t.restart(wipe_state=True)
    assert found == wanted


def test_a_table_behind_held_updates_takes_back_only_rows_that_it_got() -> None:
    app = fl.App("shop")
    clicks = app.topic("clicks", value=str)
    counts = clicks.count(name="counts", emit=fl.every(2))
    sizes = counts.group_by(lambda count: count, name="by-count").count(name="sizes")
    with app.test() as t:
        for at in range(6):
            t.send(clicks, "", key="k", timestamp=at)
        assert dict(t.table(sizes).items()) == {3: 0, 6: 1}


@pytest.mark.parametrize("other", [{"ttl": "1h"}, {"window": fl.hopping("1m", every="1m")}])
def test_idle_close_does_not_move_the_time_of_steps_beside_it(other: Any) -> None:
    def make(*, is_apart: bool) -> fl.App:
        app = fl.App("shop")
        clicks = app.topic("clicks", value=int)
        own = clicks.repartition(name="own") if is_apart else clicks
        own.count(name="daily", window=fl.tumbling("1d"), idle_close="30s")
        app.table(clicks, name="other", agg=fl.agg(n=fl.count()), **other).to("out")
        return app

    with pytest.raises(TopologyError, match="would move time ahead for other"):
        make(is_apart=False).topology()
    app = make(is_apart=True)
    with app.test() as t:
        for at in range(3):
            t.send(app.topics["clicks"], 1, key="k", timestamp=at)
            t.advance("40s")
        assert [record.value["n"] for record in t.read(app.topics["out"])] == [1, 2, 3]


@pytest.mark.parametrize("method", ["filter", "map", "by"])
def test_sessions_that_may_still_merge_are_not_filtered_mapped_or_grouped(method: str) -> None:
    visits = fl.App("shop").topic("clicks", value=int).count(name="n", window=fl.session("1m"))
    with pytest.raises(TopologyError, match="change until they close"):
        getattr(visits, method)(bool)


def test_a_joined_topic_does_not_move_time_past_a_single_rekeyed_partition() -> None:
    app = fl.App("app")
    left, right, out = (app.topic(name, value=int) for name in ("left", "right", "out"))

    @app.join(left.by(str, name="by-number"), right, within=10, to=out)
    def pair(one: int, other: int) -> int:
        return one

    with app.test(partitions=1) as t:
        t.send(left, 9, timestamp=0)  # Its task then reports that it has sent everything.
        with t.one_commit():
            for number in range(3):
                t.send(left, number, timestamp=1_000 * number)
                t.send(right, number, key=str(number), timestamp=1_000 * number)
        assert [record.value for record in t.read(out)] == [0, 1, 2]


def test_the_last_microsecond_of_a_window_belongs_to_it() -> None:
    app = fl.App("app")
    times = app.topic("times", value=datetime, ts=lambda at: at)
    days = times.count(name="days", window=fl.tumbling("1d"))
    with app.test() as t:
        t.send(times, datetime(1970, 1, 1, 23, 59, 59, 999_999, UTC), key="k")
        assert [window.start for window in t.windows(days, "k")] == [0]


def test_an_app_that_shared_idle_close_with_a_tumbling_window_goes_on_without_it(monkeypatch):
    def counting(idle_close):
        app = fl.App("shop")
        clicks = app.topic("clicks", value=int)
        minutes = clicks.count(name="minutes", window=fl.tumbling("1m"), idle_close=idle_close)
        return app, minutes, clicks.count(name="hours", window=fl.tumbling("1h"))

    with pytest.raises(TopologyError, match=r"(?s)time ahead for hours.*remove its idle_close"):
        counting("30s")[0].topology()
    monkeypatch.setattr(time_checks, "_check_stores", lambda _: None)
    with counting("30s")[0].test() as t:
        t.send("clicks", 1, key="k", timestamp=5)
        app, *tables = counting(None)
        t.deploy(app)
        t.send("clicks", 1, key="k", timestamp=6)
        assert [[one.value for one in x.local.windows("k")] for x in tables] == [[2], [2]]
