"""All kinds of windows through `app.test()`, the cases of Kafka Streams' own tests among them.

`v@t` is a value at a time in ms. IT/ and KI/ are `integration/` and `kstream/internals/` in the tests
of Kafka Streams.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import TopologyError
from flowlog.streams.windows.emit import EmitOption
from flowlog.streams.windows.kinds import WindowKind

Out = tuple[str, int, int | None, Any, int]
"""Key, start and end in ms, value, timestamp in ms."""


class Counts:
    """`clicks.count(window=...)`, and what it hands on."""

    def __init__(self, window: WindowKind, emit: EmitOption = "update", **options: Any) -> None:
        self.app = fl.App("shop")
        self.clicks = self.app.topic("clicks", value=str)
        self.counts = self.clicks.count(name="counts", window=window, emit=emit, **options)
        self.out = self.app.topic("out", key=fl.Windowed[str], value=int)
        self.counts.to(self.out)

    def run(self, *clicks: tuple[str, int]) -> list[Out]:
        with self.app.test() as t:
            for key, at in clicks:
                t.send(self.clicks, "", key=key, timestamp=at)
            return [_readable(record) for record in t.read(self.out)]


def _readable(record: Any) -> Out:
    return record.key.key, record.key.start, record.key.end, record.value, record.timestamp


# KI/KStreamWindowAggregateTest#testAggBasic
def test_hopping_windows_take_late_records_within_grace() -> None:
    app = fl.App("shop")
    values = app.topic("values", value=str)

    @app.table(
        values,
        window=fl.hopping("10ms", every="5ms", grace="100ms"),
        init=lambda: "0",
        emit=fl.changes(),
    )
    def joined(state: str, value: str) -> str:
        return f"{state}+{value}"

    out = app.topic("out", key=fl.Windowed[str], value=str)
    joined.to(out)
    found = []
    with app.test() as t:
        for value, at in (2, 1), (2, 6), (2, 8), (2, 11), (2, 13), (1, 3), (2, 2), (3, 9):
            t.send(values, str(value), key="B", timestamp=at)
            found.append([(r.key.start, r.value, r.timestamp) for r in t.read(out)])
    assert found == [
        [(0, "0+2", 1)],
        [(0, "0+2+2", 6), (5, "0+2", 6)],
        [(0, "0+2+2+2", 8), (5, "0+2+2", 8)],
        [(5, "0+2+2+2", 11), (10, "0+2", 11)],
        [(5, "0+2+2+2+2", 13), (10, "0+2+2", 13)],
        [(0, "0+2+2+2+1", 8)],
        [(0, "0+2+2+2+1+2", 8)],
        [(0, "0+2+2+2+1+2+3", 9), (5, "0+2+2+2+2+3", 13)],
    ]


# KI/SuppressScenarioTest#shouldSupportFinalResultsForTimeWindows, #…WithLargeJump
def test_final_results_come_once_and_late_records_change_nothing() -> None:
    counts = Counts(fl.tumbling(2, grace=1), "close")
    assert counts.run(*(("k1", at) for at in (0, 1, 2, 1, 0, 5, 0))) == [
        ("k1", 0, 2, 4, 1),
        ("k1", 2, 4, 1, 2),
    ]
    counts = Counts(fl.tumbling(2, grace=2), "close")
    assert counts.run(*(("k1", at) for at in (0, 1, 2, 0, 3, 0, 4, 0, 30))) == [
        ("k1", 0, 2, 4, 1),
        ("k1", 2, 4, 2, 3),
        ("k1", 4, 6, 1, 4),
    ]


# IT/TimeWindowedKStreamIntegrationTest#shouldRestoreAfterJoinRestart, where we depart
@pytest.mark.parametrize("is_hopping", [False, True])
def test_every_window_is_emitted_before_it_expires_when_stream_time_jumps(is_hopping: bool) -> None:
    window = (
        fl.hopping(10, every=5, grace=5, retention=15)
        if is_hopping
        else fl.tumbling(10, grace=5, retention=15)
    )
    found = Counts(window, "close").run(("A", 3), ("B", 12), ("C", 21), ("D", 1_000_000))
    expected = [("A", 0, 10, 1, 3), ("B", 10, 20, 1, 12), ("C", 20, 30, 1, 21)]
    assert [one for one in found if one[1] % 10 == 0] == expected
    assert found == sorted(found, key=lambda one: one[2] or 0)


SESSIONS = (("k1", 0), ("k1", 5), ("k1", 1), ("k2", 11), ("k1", 5), ("k1", 30))


# KI/SuppressScenarioTest#shouldSupportFinalResultsForSessionWindows
def test_every_change_of_a_session_deletes_what_it_was() -> None:
    found = Counts(fl.session(5), fl.changes(), late="late").run(*SESSIONS)
    assert [(key, start, end, value) for key, start, end, value, _ in found] == [
        ("k1", 0, 0, 1),
        ("k1", 0, 0, None),
        ("k1", 0, 5, 2),
        ("k1", 0, 5, None),
        ("k1", 0, 5, 3),
        ("k2", 11, 11, 1),
        ("k1", 30, 30, 1),
    ]


# The same test: stream time belongs to the partition, not to the key.
def test_a_session_comes_out_once_when_it_closes() -> None:
    found = Counts(fl.session(5), "close").run(*SESSIONS)
    assert found == [("k1", 0, 5, 3, 5), ("k2", 11, 11, 1, 11)]


# KI/KStreamSessionWindowAggregateProcessorTest#shouldMergeSessions
def test_a_record_between_two_sessions_makes_one_of_them() -> None:
    gap = 1000
    found = Counts(fl.session(gap)).run(("a", 0), ("a", gap + 1), ("a", gap // 2))
    assert found[:2] == [("a", 0, 0, 1, 0), ("a", gap + 1, gap + 1, 1, gap + 1)]
    tombstones, merged = sorted(found[2:4]), found[4:]
    assert [one[1:4] for one in tombstones] == [(0, 0, None), (gap + 1, gap + 1, None)]
    assert merged == [("a", 0, gap + 1, 3, gap + 1)]


# IT/KStreamAggregationDedupIntegrationTest
def test_records_of_one_commit_give_one_update_for_each_window() -> None:
    counts = Counts(fl.hopping(10, every=5))
    with counts.app.test() as t:
        with t.one_commit():
            for at in (6, 7):
                t.send(counts.clicks, "", key="k", timestamp=at)
        assert [_readable(record) for record in t.read(counts.out)] == [
            ("k", 0, 10, 2, 7),
            ("k", 5, 15, 2, 7),
        ]


def test_sliding_windows_hold_records_that_are_near_each_other() -> None:
    counts = Counts(fl.sliding("10ms", grace="50ms"))
    counts.run()
    with counts.app.test() as t:
        for at in (20, 25, 31):
            t.send(counts.clicks, "", key="k", timestamp=at)
        windows = t.windows(counts.counts, "k")
        assert [(w.start, w.end, w.value) for w in windows] == [
            (10, 20, 1),
            (15, 25, 2),
            (21, 31, 2),
            (26, 36, 1),
        ]


# KI/SuppressScenarioTest#shouldSuppressIntermediateEventsWithTimeLimit
def test_changes_are_held_back_for_a_time_and_the_latest_goes_out() -> None:
    counts = Counts(fl.tumbling("1m"), fl.every("2ms"))
    found = counts.run(("v1", 0), ("v1", 0), ("v2", 1), ("v1", 2), ("tick", 3))
    assert [one[0:1] + one[3:] for one in found] == [("v1", 3, 2), ("v2", 1, 1)]


@dataclass
class Click:
    user: str
    page: str
    ms: int
    at: int


@dataclass
class Visit:
    pages: int = 0
    last: str = ""


class Visits:
    """The sessions of the documentation."""

    def __init__(self, *, merges: bool = True, **options: Any) -> None:
        self.app = app = fl.App("shop")
        self.clicks = app.topic("clicks", value=Click, ts="at")

        @app.table(
            self.clicks, by=lambda c: c.user, window=fl.session("30m", grace="5m"), **options
        )
        def visits(v: Visit, c: Click) -> Visit:
            return Visit(v.pages + 1, c.page)

        self.table: fl.WindowedTable[str, Visit] = visits
        if merges:

            @visits.merge
            def _(earlier: Visit, later: Visit) -> Visit:
                return Visit(earlier.pages + later.pages, later.last)

        self.out = app.topic("visits-closed", key=fl.Windowed[str], value=Visit)
        visits.to(self.out)


def minute(number: int, user: str = "ada", page: str = "/") -> Click:
    return Click(user, page, 1, number * 60_000)


@pytest.mark.parametrize("wipe_state", [False, True])
def test_sessions_of_a_fold_survive_a_crash(wipe_state: bool) -> None:
    visits = Visits(emit="close")
    with visits.app.test() as t:
        t.send(visits.clicks, minute(0, page="/a"))
        t.send(visits.clicks, minute(31, page="/b"))
        t.crash()
        t.restart(wipe_state=wipe_state)
        t.send(visits.clicks, minute(30, page="/c"))
        assert [(w.value, w.closed) for w in t.windows(visits.table, "ada")] == [
            (Visit(3, "/c"), False)
        ]
        found = asyncio.run(visits.table.windows("ada", since=31 * 60_000))
        assert [(w.start, w.end) for w in found] == [(0, 31 * 60_000)]
        t.send(visits.clicks, minute(100, user="bob"))
        [out] = t.read(visits.out)
        assert (out.key, out.value) == (fl.Windowed("ada", 0, 31 * 60_000), Visit(3, "/c"))


def test_sessions_without_a_merge_function_are_refused() -> None:
    with pytest.raises(TopologyError, match="no function to merge two sessions") as caught:
        Visits(merges=False).app.topology()
    assert "@visits.merge" in caught.value.hint


def test_closed_sessions_can_be_folded_again() -> None:
    """Their order is that of their ends, not of their starts."""
    visits = Visits(emit="close")
    by_pages = visits.table.group_by(lambda v: v.pages, name="by-pages").count(name="by-pages-n")
    with visits.app.test(partitions=2) as t:
        t.send(visits.clicks, minute(0, "long"))
        t.send(visits.clicks, minute(20, "short"))
        t.send(visits.clicks, minute(25, "long"))
        t.send(visits.clicks, minute(200, "short"))
        t.send(visits.clicks, minute(200, "long"))
        assert dict(t.table(by_pages).items()) == {1: 1, 2: 1}


def test_an_idle_stream_closes_sessions_and_hands_on_what_waits() -> None:
    visits = Visits(emit="close", idle_close="1m", late="late")
    with visits.app.test() as t:
        t.send(visits.clicks, minute(0))
        t.advance("1m")
        assert [out.value.pages for out in t.read(visits.out)] == [1]
        t.send(visits.clicks, minute(0))
        assert len(t.read_raw("late")) == 1
    counts = Counts(fl.tumbling("1s"), fl.every("1h"), idle_close="1m")
    with counts.app.test() as t:
        t.send(counts.clicks, "", key="k", timestamp=0)
        assert t.read(counts.out) == []
        t.advance("1m")
        assert [out.value for out in t.read(counts.out)] == [1]


@pytest.mark.parametrize(
    "window", [fl.tumbling(10, retention=20), fl.sliding(10, retention=20)], ids=["grid", "span"]
)
def test_a_window_is_forgotten_when_its_retention_is_over(window: WindowKind) -> None:
    counts = Counts(window)
    with counts.app.test() as t:
        t.send(counts.clicks, "", key="old", timestamp=5)
        assert t.windows(counts.counts, "old") != []
        for _ in range(2):  # The first commit sees that it is over.
            t.send(counts.clicks, "", key="new", timestamp=1_000)
        assert t.windows(counts.counts, "old") == []
        assert t.windows(counts.counts, "new") != []


def test_aggregates_over_windows_need_no_function() -> None:
    app = fl.App("shop")
    clicks = app.topic("clicks", value=Click, ts="at")
    pages = app.table(
        clicks,
        by=lambda c: c.page,
        window=fl.tumbling("1m"),
        emit="close",
        agg=fl.agg(n=fl.count(), mean=fl.mean("ms"), users=fl.distinct("user")),
        name="pages",
    )
    out = app.topic("out", key=fl.Windowed[str], value=dict[str, Any])
    pages.to(out)
    with app.test() as t:
        for user, ms in ("ada", 100), ("bob", 200), ("ada", 600):
            t.send(clicks, Click(user, "/", ms, 1000))
        expected = {"n": 3, "mean": 300.0, "users": 2}
        assert [w.value for w in t.windows(pages, "/")] == [expected]
        t.crash()
        t.restart(wipe_state=True)
        t.send(clicks, Click("eve", "/", 1, 61_000))
        assert [record.value for record in t.read(out)] == [expected]


def test_aggregates_without_windows_update_once_per_commit() -> None:
    @dataclass
    class Times:
        n: int
        slowest: int

    app = fl.App("shop")
    clicks = app.topic("clicks", value=Click, ts="at")
    times = app.table(
        clicks, by=lambda c: c.page, agg=fl.agg(Times, n=fl.count(), slowest=fl.max("ms")), name="t"
    )
    out = app.topic("out", value=Times)
    times.to(out)
    with app.test() as t:
        for ms in (5, 3):
            t.send(clicks, Click("ada", "/", ms, 0))
        assert [record.value for record in t.read(out)] == [Times(1, 5), Times(2, 5)]
        assert t.table(times)["/"] == Times(2, 5)
        assert asyncio.run(times.get("/")) == Times(2, 5)


@pytest.mark.parametrize(
    "make",
    [
        lambda: fl.hopping("10s", every="11s"),
        lambda: fl.hopping("10s", every=0),
        lambda: fl.session(0),
        lambda: fl.session("1h", retention="1m"),
        lambda: fl.every(0),
        lambda: Counts(fl.tumbling("1s"), "sometimes"),  # type: ignore[arg-type]
        lambda: fl.App("a").topic("t", value=str).count(name="n", emit="close"),  # type: ignore[call-overload]
    ],
)
def test_windows_that_make_no_sense_are_refused(make: Any) -> None:
    with pytest.raises(ConfigError):
        make()


def test_a_count_writes_its_own_input_to_the_late_topic() -> None:
    app = fl.App("shop")
    clicks = app.topic("clicks", value=str)
    loud = clicks.map(str.upper, value=str).filter(bool)
    loud.count(name="counts", window=fl.tumbling(10), late="late")
    with app.test() as t:
        for at in 100, 1:
            t.send(clicks, "a", key="k", timestamp=at)
        assert [record.value for record in t.read_raw("late")] == [b"A"]


def test_a_skipped_record_between_two_sessions_changes_neither() -> None:
    app = fl.App("shop", on_error="skip")
    clicks = app.topic("clicks", value=dict[str, int])
    window, agg = fl.session(10, grace=100), fl.agg(n=fl.sum("n"))
    app.table(clicks, name="sums", window=window, agg=agg, emit="close").to("out")
    with app.test() as t:
        for at, click in (0, {"n": 1}), (20, {"n": 2}), (10, {}), (1_000, {"n": 0}):
            t.send(clicks, click, key="k", timestamp=at)
        assert [record.value for record in t.read_raw("out")] == [b'{"n":1}', b'{"n":2}']


@pytest.mark.parametrize("window", [fl.hopping(20, every=10), fl.sliding(20)])
def test_a_record_that_misses_some_of_its_windows_is_reported(
    caplog: pytest.LogCaptureFixture, window: Any
) -> None:
    app = fl.App("app")
    lines = app.topic("lines", value=str)
    lines.count(name="counts", window=window)
    with app.test() as t:
        for time_ms in (100, 110, 110):
            t.send(lines, "on time", key="k", timestamp=time_ms)
        assert not caplog.messages
        t.send(lines, "late", key="k", timestamp=109)
    assert "missing from some of their windows so far: 1" in caplog.text


def test_a_window_over_windowed_keys_is_refused() -> None:
    app = fl.App("app")
    minutes = app.topic("in", value=int).count(name="minutes", window=fl.tumbling("1m"))
    with pytest.raises(ConfigError, match="include their windows"):
        app.table(minutes, name="hours", window=fl.tumbling("1h"), agg=fl.agg(n=fl.count()))


@pytest.mark.parametrize("steps", [1, 60])
@pytest.mark.parametrize("first", [None, "1s", "3s", "10s"])
def test_idle_close_waits_for_the_windows_before_it(
    first: str | None, steps: int, caplog: pytest.LogCaptureFixture
) -> None:
    app = fl.App("site")
    clicks = app.topic("clicks", value=int)
    minutes = clicks.count(name="minutes", window=fl.tumbling("1m"), emit="close", idle_close=first)

    @app.table(minutes, by=lambda _: "all", window=fl.tumbling("1h"), emit="close", idle_close="3s")
    def hours(total: int, count: int) -> int:
        return total + count

    hours.to("totals")
    with app.test(partitions=2) as t:
        for timestamp in 0, 60_000, 60_001:
            t.send(clicks, 1, key="home", timestamp=timestamp)
        for _ in range(steps):
            t.advance(60_000 // steps)
        assert [record.value for record in t.read("totals")] == ([3] if first else [])
    assert ("results that minutes still holds" in caplog.text) == (first is None)
    assert "still waits" not in caplog.text


def with_a_pending_timer(app: fl.App) -> fl.Stream[str, int]:
    @app.stream(app.topic("clicks", value=int))
    def watch(click: int, ctx: fl.Ctx, last: fl.State[int]) -> int:
        ctx.timer("silent", after="30d")
        return click

    @watch.on_timer("silent")
    def silent(last: fl.State[int]) -> int:
        return 0

    return watch


def test_idle_close_that_waits_for_a_timer_before_an_earlier_window_says_so(
    caplog: pytest.LogCaptureFixture,
) -> None:
    app = fl.App("site")

    watch = with_a_pending_timer(app)
    pages = watch.by(str, name="by-page")
    minutes = pages.count(name="minutes", window=fl.tumbling("1m"), emit="close", idle_close="3s")

    @app.table(minutes, by=lambda _: "all", window=fl.tumbling("1h"), emit="close", idle_close="3s")
    def hours(total: int, count: int) -> int:
        return total + count

    with app.test() as t:
        t.send("clicks", 1, key="home", timestamp=0)
        t.advance("60s")
    assert "idle_close of hours still waits" in caplog.text


def test_idle_close_does_not_wait_for_a_timer_before_it() -> None:
    app = fl.App("site")
    watch = with_a_pending_timer(app)
    by_page = watch.by(str, name="by-page")
    by_page.count(name="hours", window=fl.tumbling("1h"), emit="close", idle_close="3s").to(
        "totals"
    )
    with app.test() as t:
        t.send("clicks", 1, key="home", timestamp=0)
        t.advance("3s")
        assert [record.value for record in t.read("totals")] == [1]


def test_a_failure_after_a_window_names_its_key_and_start(caplog: pytest.LogCaptureFixture) -> None:
    app = fl.App("site", on_error="skip")

    @app.stream(app.topic("clicks", value=int).count(name="minutes", window=fl.tumbling("1m")))
    def report(count: int) -> None:
        raise ValueError(count)

    with app.test() as t:
        t.send("clicks", 1, key="home", timestamp=61_000)
    assert "for key 'home' in the window from 60000 ms: ValueError" in caplog.text
