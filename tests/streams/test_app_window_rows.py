"""Open windows as rows of a table: joined, filtered and grouped, against a batch computation."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.testing import TestDriver
from flowlog.streams.windows.kinds import WindowKind

Request = tuple[str, bool]
"""The service, and whether it failed."""


def uneven(timestamp_ms: int) -> tuple[int, int]:
    start_ms = timestamp_ms - timestamp_ms % 13
    is_short = timestamp_ms < start_ms + 3
    return (start_ms, start_ms + 3) if is_short else (start_ms + 3, start_ms + 13)


WINDOWS: dict[str, tuple[WindowKind, Any]] = {
    "tumbling": (fl.tumbling(10, grace=5, retention=15), lambda ms: [ms - ms % 10]),
    "hopping": (
        fl.hopping(10, every=5, grace=5, retention=15),
        lambda ms: [ms - ms % 5 - 5, ms - ms % 5],
    ),
    "custom": (
        fl.custom_windows(uneven, longest=10, grace=5, retention=15),
        lambda ms: [uneven(ms)[0]],
    ),
}
"""Each with the shortest retention, and the starts of a timestamp's windows."""


class Health:
    def __init__(self, window: WindowKind, emit: Any = "update") -> None:
        self.app = app = fl.App("app")
        self.requests = app.topic("requests", value=Request)
        by_service = self.requests.by(lambda one: one[0], name="by-service", key=str)
        failed = self.requests.filter(lambda one: one[1]).by(lambda one: one[0], name="f", key=str)
        rows = by_service.count(name="all", window=window, emit=emit).to_table(name="all-rows")
        errors = failed.count(name="errors", window=window).to_table(name="error-rows")

        @app.join(rows, errors, how="left")
        def shares(count: int, error_count: int | None) -> float:
            return (error_count or 0) / count

        shares.to(app.topic("shares", key=fl.Windowed[str], value=float))
        alarms = shares.filter(lambda share: share >= 0.5, name="alarms")
        alarms.by(lambda _: "all", name="a").count(name="alarm-count", window=window).to("alarms")
        total = fl.agg(n=fl.sum(int))
        app.table(rows, by=lambda _: "all", name="t", window=window, agg=total, emit="close").to(
            "totals"
        )
        self.ever = app.table(rows, by=lambda _: "all", name="ever", agg=total)


def latest(t: TestDriver, topic: str) -> dict[tuple[str, int], Any]:
    return {(record.key.key, record.key.start): record.value for record in t.read(topic)}


def stored_count(t: TestDriver, table: str) -> int:
    """The rows that a restore would give."""
    rows = {record.key: record.value for record in t.read_raw(f"app-{table}-changelog")}
    return sum(value is not None and b"flowlog" not in (key or b"") for key, value in rows.items())


CRASHES = st.sampled_from([None, None, None, "now", "flushed", "committed"])
REQUESTS = st.tuples(st.sampled_from("abcd"), st.booleans())
RECORDS = st.tuples(REQUESTS, st.integers(0, 9), st.integers(0, 5), st.integers(0, 2))
STEPS = st.tuples(st.lists(RECORDS, min_size=1, max_size=5), CRASHES, st.booleans())


@pytest.mark.parametrize("kind", WINDOWS)
def test_joins_and_groups_equal_the_batch_answer_while_rows_expire(kind: str) -> None:
    records = [((service, n % 3 == 0), 3, n % 6, n % 3) for n, service in enumerate("abacaabd")]
    check(kind, "update", [(records, None, False), (records, "committed", True)])


@pytest.mark.slow
@settings(max_examples=30)
@given(
    st.sampled_from(list(WINDOWS)),
    st.sampled_from(["update", fl.changes(), fl.every(4), "close"]),
    st.lists(STEPS, min_size=3, max_size=8),
)
def test_they_do_so_for_any_records_and_crashes(kind: str, emit: Any, steps: list[Any]) -> None:
    check(kind, emit, steps)


def check(kind: str, emit: Any, steps: list[Any]) -> None:
    window, starts_of = WINDOWS[kind]
    health, now_ms = Health(window, emit), 100
    counts, errors = Counter[tuple[str, int]](), Counter[tuple[str, int]]()
    with health.app.test(partitions=3) as t:
        for records, crash, wipe_state in steps:
            with t.one_commit() if crash else t.backlog():
                for (service, has_failed), step_ms, behind_ms, partition in records:
                    now_ms += step_ms
                    time_ms = now_ms - behind_ms
                    t.send(
                        health.requests,
                        (service, has_failed),
                        timestamp=time_ms,
                        partition=partition,
                    )
                    for start_ms in starts_of(time_ms):
                        counts[service, start_ms] += 1
                        errors[service, start_ms] += has_failed
                if crash:
                    t.crash(at=crash)
            if crash:
                t.restart(wipe_state=wipe_state)
        for time_ms in 1000, 2000, 3000:  # Everything before closes and expires.
            with t.backlog():
                for number, service in enumerate("abcdefghi"):
                    t.send(
                        health.requests, (service, True), timestamp=time_ms, partition=number % 3
                    )

        def early(topic: str) -> dict[tuple[str, int], Any]:
            return {key: value for key, value in latest(t, topic).items() if key[1] < 900}

        shares = {key: errors[key] / count for key, count in counts.items()}
        assert early("shares") == shares
        alarms = Counter(("all", start) for (_, start), share in shares.items() if share >= 0.5)
        assert +Counter(early("alarms")) == alarms
        totals = Counter(("all", start) for _, start in counts.elements())
        assert early("totals") == {key: {"n": n} for key, n in totals.items()}
        last_count = 9 * len(starts_of(1000))
        ever = counts.total() + last_count * (2 if emit == "close" else 3)
        assert t.table(health.ever)["all"] == {"n": ever}
        for table in "all-rows", "error-rows", "shares", "alarms":
            assert stored_count(t, table) <= 2 * last_count


@pytest.mark.parametrize("way", ["agg", "fold", "steps between", "count", "changes"])
@pytest.mark.parametrize("emit", ["close", "update"])
def test_closed_hopping_windows_count_once_in_the_same_windows(way, emit, caplog) -> None:
    app, window = fl.App("app"), fl.hopping("50ms", every="10ms")
    words = app.topic("words", value=str).by(str, name="by-word")
    closed = words.count(
        name="counts", window=window, emit="update" if way == "changes" else "close"
    )
    if way == "changes":

        @app.stream(closed)
        def closed(count: int) -> int:
            return count

    if way == "steps between":
        closed = closed.filter(bool, name="some").map(int, name="same", value=int)
    groups, options = closed.by(lambda _: "all", name="all"), {"window": window, "emit": emit}
    if way == "count":
        totals = groups.count(name="totals", **options)
    elif way in ("fold", "changes"):

        @app.table(groups, **options)
        def totals(total: int, count: int) -> int:
            return total + count if way == "fold" else max(total, count)

    else:
        groups = groups.filter(bool, name="again") if way == "steps between" else groups
        totals = app.table(groups, name="totals", agg=fl.agg(n=fl.sum(int)), **options)
    totals.to("totals")

    records = [("abc"[time_ms % 3], time_ms) for time_ms in range(100, 200, 7)]
    with app.test(partitions=2) as t:
        for word, time_ms in records + [(word, ms) for ms in (1000, 2000) for word in "abcdefgh"]:
            t.send("words", word, timestamp=time_ms)
        found = {start: n for (_, start), n in latest(t, "totals").items() if start < 900}
    for start in range(60, 200, 10):
        counts = Counter(word for word, time_ms in records if start <= time_ms < start + 50)
        wanted = {"count": len(counts), "fold": counts.total(), "changes": max(counts.values())}
        assert found.pop(start) == wanted.get(way, {"n": counts.total()})
    assert (found, caplog.text) == ({}, "")


@pytest.mark.parametrize("way", ["shared by", "function", "other window"])
def test_hopping_windows_that_count_several_times_are_named(way, caplog) -> None:
    app, window = fl.App("app"), fl.hopping("50ms", every="10ms")
    closed = app.topic("words", value=str).count(name="counts", window=window, emit="close")
    if way == "function":

        @app.stream(closed)
        def groups(count: int) -> fl.Rec[str, int]:
            return fl.rec(count, key="all")

    else:
        groups = closed.by(lambda _: "all", name="all")
        groups.to("out")
    groups.count(name=way[:5], window=fl.hopping(500, every=50) if way[0] == "o" else window)
    app.topology()
    assert ("in several of its own windows" in caplog.text) == (way != "other window")


def test_a_row_stays_while_its_partner_in_a_join_may_still_come() -> None:
    """The right side counts what a join has held back."""
    app = fl.App("app")
    lines = app.topic("lines", value=str)

    @app.join(lines, app.topic("replies", value=str), within=50, how="left")
    def unanswered(line: str, reply: str | None) -> str:
        return line

    window = fl.tumbling(10, retention=10)
    left = lines.count(name="left", window=window)
    right = unanswered.count(name="right", window=window)

    @app.join(left.to_table(name="left-rows"), right.to_table(name="right-rows"))
    def both(left: int, right: int) -> int:
        return left + right

    both.to("out")
    with app.test() as t:
        for time_ms in range(0, 100, 5):
            t.send(lines, "", key="k", timestamp=time_ms)
            if time_ms == 40:  # Empty the caches.
                t.crash()
                t.restart()
        assert latest(t, "out")["k", 0] == 4


def test_merged_sessions_are_subtracted_and_expired_ones_are_not() -> None:
    app = fl.App("app")
    clicks = app.topic("clicks", value=str)
    rows = clicks.count(name="visits", window=fl.session(10, retention=10)).to_table(name="rows")
    by_length = rows.by(lambda count: count, name="by-length").count(name="lengths")
    with app.test() as t:
        t.send(clicks, "", key="ada", timestamp=0)
        for time_ms in 19, 19, 19:
            t.send(clicks, "", key="bob", timestamp=time_ms)
        t.send(clicks, "", key="ada", timestamp=10)  # It extends a session that has closed.
        assert dict(t.table(by_length).items()) == {1: 0, 2: 1, 3: 1}
        for time_ms in 100, 100:
            t.send(clicks, "", key="eve", timestamp=time_ms)
        assert dict(t.table(rows).items()) == {fl.Windowed("eve", 100, 100): 2}
        assert dict(t.table(by_length).items()) == {1: 0, 2: 2, 3: 1}


@pytest.mark.parametrize("window", [fl.tumbling(10), fl.session(10)], ids=["grid", "session"])
def test_a_row_is_found_in_the_partition_of_its_key_without_the_window(window: WindowKind) -> None:
    app = fl.App("app")
    words = app.topic("words", value=str)
    counts = words.by(lambda word: word, name="by-word").count(name="counts", window=window)

    @app.stream(counts)
    def changes(count: int) -> int:
        return count

    tables = counts.to_table(name="rows"), changes.to_table(name="latest")
    with app.test(partitions=4) as t:
        for word in "abcdefgh":
            t.send(words, word, timestamp=0)
        for table in tables:
            assert [t.table(table).get(fl.Windowed(word, 0, 0)) for word in "abcdefgh"] == [1] * 8


def test_a_row_function_gets_the_key_and_may_leave_the_row_out() -> None:
    app = fl.App("app")
    lines = app.topic("lines", value=str)

    def row(key: fl.Windowed[str], count: int) -> str | None:
        return f"{key.key} until {key.end}" if count == 1 else None

    rows = lines.count(name="counts", window=fl.tumbling(10)).to_table(name="rows", row=row)
    with app.test() as t:
        for key in "aba":
            t.send(lines, "", key=key, timestamp=0)
        assert dict(t.table(rows).items()) == {fl.Windowed("b", 0, 10): "b until 10"}


def test_rows_that_are_added_to_a_running_app_would_lack_its_windows() -> None:
    counts = fl.App("app").topic("lines", value=str).count(name="counts", window=fl.tumbling(10))
    assert counts.to_table(name="rows")._as_node().derived_from == [counts._as_node()]


def test_what_would_be_wrong_once_rows_expire_is_refused() -> None:
    app = fl.App("app")
    lines = app.topic("lines", value=str)
    rows, longer, sessions = (
        lines.count(name=f"counts-{n}", window=window).to_table(name=f"rows-{n}")
        for n, window in enumerate([fl.tumbling(10), fl.tumbling(10, grace=1), fl.session(10)])
    )
    names: Any = app.table("names", value=str)
    for other, options in (longer, {}), (names, {"fk": str}), (rows, {"within": 10}):
        with pytest.raises(ConfigError, match="rows of the same windows"):
            app.join(rows, other, **options)
    with pytest.raises(ConfigError, match="can only be grouped by those"):
        rows.by(str, name="a", key=str).count(name="b", window=fl.tumbling(5))
    with pytest.raises(ConfigError, match="differ from key to key"):
        sessions.by(str, name="c", key=str).count(name="d", window=fl.session(10))
    with pytest.raises(ConfigError, match="annotated"):
        lines.count(name="e", window=fl.tumbling(10)).to_table(name="f", row=lambda _, n: n)
