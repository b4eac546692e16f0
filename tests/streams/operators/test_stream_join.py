"""Stream-stream joins against a model that compares every row with every other."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import cycle
from typing import Any, Literal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.streams.operators.joins import join_buffer
from flowlog.streams.operators.joins.stream_join import StreamJoin
from flowlog.streams.operators.rows import LEFT, RIGHT, How, Joined, Row
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.serde import INT, STR
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import Change, StorePosition


@dataclass(frozen=True)
class Bounds:
    how: How = "inner"
    before_ms: int = 10
    after_ms: int = 10
    grace_ms: int = 0


def refuse(error: Exception, _row: Row) -> None:
    raise error


def make(store: MemoryStore, bounds: Bounds, stream_time_ms: int = -1, **options: Any) -> Any:
    options.setdefault("on_failure", refuse)
    packs = options.pop("packs", False)
    join = StreamJoin(
        store,
        options.pop("left", STR),
        options.pop("right", STR),
        options.pop("join", lambda left, right: f"{left}+{right}"),
        how=bounds.how,
        before_ms=bounds.before_ms,
        after_ms=bounds.after_ms,
        grace_ms=bounds.grace_ms,
        stream_time_ms=stream_time_ms,
        **options,
    )
    store_singly(join, is_on=not packs)
    return join


def store_singly(join: StreamJoin, *, is_on: bool) -> None:
    """Have it store single rows, as it does with rows that may have to leave memory."""
    for buffer in join._buffers:
        for name in "flush", "dirty_count":
            vars(buffer).pop(name, None)
            if is_on:
                setattr(buffer, name, partial(_without_room, getattr(buffer, name)))


def _without_room(method: Any, *arguments: Any, **options: Any) -> Any:
    return method(*arguments, **options | {"kept_rows": -1})


def row(key: str | None, value: Any, timestamp_ms: int, stream_time_ms: int | None = None) -> Row:
    encoded = None if key is None else key.encode()
    time_ms = timestamp_ms if stream_time_ms is None else stream_time_ms
    return encoded, value, timestamp_ms, None, time_ms


def short(results: Sequence[Joined]) -> list[tuple[Any, int]]:
    return [(value, timestamp_ms) for _, value, timestamp_ms, _, _, _ in results]


def commit(join: StreamJoin, store: MemoryStore) -> int:
    dirty_count = join.dirty_count()
    flushed = join.flush()
    assert len(flushed.changes) <= dirty_count
    assert [key for key, _ in flushed.changes] == [key for key, _, _ in flushed.changelog]
    count = len(flushed.changes)
    write(store, flushed.changes, join)
    return count


def drain(join: StreamJoin, store: MemoryStore, stream_time_ms: int = 0) -> int:
    """Commit for as long as the join asks for it."""
    count = commit(join, store)
    while join.is_expiring:
        if stream_time_ms:
            assert join.advance(stream_time_ms) == []
        count += commit(join, store)
    return count


def write(store: MemoryStore, changes: list[Change], join: StreamJoin) -> None:
    store.write(changes, StorePosition())
    changes.clear()
    join.written(0)


# --- What Kafka Streams' own tests say


def test_both_bounds_are_inclusive_and_the_later_time_is_the_results() -> None:
    join = make(MemoryStore(), Bounds(before_ms=100, after_ms=100))
    assert join.process([row(f"{k}", f"B{k}", 1000 + k) for k in range(4)], RIGHT) == []
    results = join.process([row(f"{k}", f"b{k}", 1100) for k in range(4)], LEFT)
    assert short(results) == [(f"b{k}+B{k}", 1100) for k in range(4)]
    results = join.process([row(f"{k}", f"c{k}", 1101) for k in range(4)], LEFT)
    assert short(results) == [(f"c{k}+B{k}", 1101) for k in range(1, 4)]


def test_a_left_row_is_alone_once_its_bounds_and_grace_have_passed() -> None:
    join = make(MemoryStore(), Bounds("left", grace_ms=5))
    assert join.process([row("k", "a", 0), row("k", "b", 3)], LEFT) == []
    join.process([row("k", "x", 13), row("other", "never alone", 13)], RIGHT)
    assert join.held_until_ms() == 16
    assert join.advance(15) == []
    assert short(join.advance(16)) == [("a+None", 0)]
    assert join.advance(1000) == []
    assert join.held_until_ms() is None


def test_an_outer_join_hands_on_rows_of_both_sides_in_order_of_time() -> None:
    join = make(MemoryStore(), Bounds("outer"))
    join.process([row("a", "l3", 3), row("b", "l1", 1, 3)], LEFT)
    join.process([row("c", "r2", 2, 3), row("d", "r0", 0, 3)], RIGHT)
    assert short(join.advance(50)) == [
        ("None+r0", 0),
        ("l1+None", 1),
        ("None+r2", 2),
        ("l3+None", 3),
    ]


@pytest.mark.parametrize(
    ("how", "alone"), [("inner", []), ("left", ["l+None"]), ("outer", ["l+None", "None+r"])]
)
def test_a_row_without_a_key_is_alone_at_once_and_without_a_value_dropped(
    how: How, alone: list[str]
) -> None:
    join = make(MemoryStore(), Bounds(how))
    results = join.process([row(None, "l", 5), row("k", None, 5)], LEFT)
    results += join.process([row(None, "r", 5), row("k", None, 5)], RIGHT)
    assert short(results) == [(value, 5) for value in alone]
    assert join.dropped_count == 4 - len(alone)


# --- Failures, and functions that change what they are given


def test_a_row_whose_function_raises_gives_nothing_and_leaves_its_partners_alone() -> None:
    failed: list[Row] = []

    def function(left: int | None, right: int | None) -> float:
        return (left or 0) / (1 if right is None else right)

    join = make(
        MemoryStore(),
        Bounds("left"),
        left=INT,
        right=INT,
        join=function,
        on_failure=lambda _, row: failed.append(row),
    )
    assert join.process([row("k", 6, 1), row("k", 8, 2)], LEFT) == []
    assert join.process([row("k", 0, 3)], RIGHT) == []
    assert [bad[1] for bad in failed] == [0]
    assert short(join.advance(12)) == [(6.0, 1)]
    assert short(join.process([row("k", 2, 12)], RIGHT)) == [(4.0, 12)]


def test_a_function_may_change_what_it_is_given() -> None:
    def function(left: list[int], right: list[int]) -> list[int]:
        left += right
        return left

    numbers = serde_for(list[int])
    join = make(MemoryStore(), Bounds(), left=numbers, right=numbers, join=function)
    join.process([row("k", [1], 0), row("k", [2], 0)], RIGHT)
    assert short(join.process([row("k", [0], 0)], LEFT)) == [([0, 1], 0), ([0, 2], 0)]
    assert short(join.process([row("k", [3], 0)], RIGHT)) == [([0, 3], 0)]


# --- The store


def test_the_store_is_empty_again_once_all_rows_have_expired() -> None:
    store = MemoryStore()
    join = make(store, Bounds("left"))
    join.process([row("k", "a", 1), row("j", "b", 2)], LEFT)
    join.process([row("k", "c", 3)], RIGHT)
    join.advance(3)
    assert commit(join, store) == 3
    join.advance(100)
    assert commit(join, store) == 3
    assert list(store.scan(b"", None)) == []


def test_an_expired_row_is_deleted_once_even_if_its_key_was_evicted() -> None:
    store = MemoryStore()
    join = make(store, Bounds(), cache_entries=0)
    join.process([row("k", "a", 0), row("k", "b", 5)], LEFT)
    join.advance(5)
    assert commit(join, store) == 2
    for stream_time_ms in (22, 100):
        join.advance(stream_time_ms)
    assert drain(join, store) == 2
    assert list(store.scan(b"", None)) == []


def test_rows_that_come_and_go_between_commits_are_never_written() -> None:
    join = make(MemoryStore(), Bounds("outer"))
    join.process([row("k", "a", 1), row("j", "b", 2)], LEFT)
    join.process([row("k", "c", 3)], RIGHT)
    join.advance(100)
    assert join.flush().changes == []


def test_a_new_key_is_rarely_looked_for_in_the_store() -> None:
    class Counting(MemoryStore):
        scans = 0

        def scan(self, begin: bytes, end: bytes | None) -> Any:
            self.scans += 1
            return super().scan(begin, end)

    store = Counting()
    join = make(store, Bounds("left"), cache_entries=2)
    join.process([row(f"k{n}", "a", 1) for n in range(8)], LEFT)
    join.advance(1)
    commit(join, store)
    before = store.scans
    join.process([row(f"new{n}", "b", 1) for n in range(200)], RIGHT)
    # The filter lets under 1 % of the keys pass, depending on the hash seed. Each takes two scans.
    assert store.scans - before <= 2 * 15
    before = store.scans
    assert len(join.process([row(f"k{n}", "b", 1) for n in range(8)], RIGHT)) == 8
    assert store.scans > before


def test_after_a_restart_only_rows_without_a_partner_are_handed_on_alone() -> None:
    store = MemoryStore()
    join = make(store, Bounds("outer"))
    join.process([row("k", "a", 1), row("k", "b", 11)], LEFT)
    join.process([row("k", "x", 2, 11), row("j", "y", 11)], RIGHT)
    assert join.advance(11) == []
    commit(join, store)
    join = make(store, Bounds("outer"), 11)
    assert short(join.advance(100)) == [("None+y", 11)]


def test_a_row_that_was_handed_on_alone_does_not_come_back_from_the_store() -> None:
    store = MemoryStore()
    join = make(store, Bounds("left"), cache_entries=0)
    join.process([row("k", "a", 0), row("k", "b", 9)], LEFT)
    join.advance(9)
    changes = join.flush().changes
    assert short(join.advance(11)) == [("a+None", 0)]
    write(store, changes, join)
    assert short(join.process([row("k", "x", 5, 11)], RIGHT)) == [("b+x", 9)]


def trickle(join: StreamJoin, store: MemoryStore, times: range) -> list[Change]:
    """A commit for each row, and each row with a key of its own."""
    changes: list[Change] = []
    for time_ms in times:
        join.process([row(f"k{time_ms}", "a", time_ms)], LEFT)
        join.advance(time_ms)
        changes += (flushed := join.flush().changes)
        write(store, flushed, join)
    return changes


def test_a_trickle_reuses_its_slots_and_writes_no_deletes() -> None:
    store = MemoryStore()
    changes = trickle(make(store, Bounds(), packs=True), store, range(500))
    assert len(changes) == 500
    assert len({key for key, _ in changes}) == 21
    assert all(value is not None for _, value in changes)


def test_a_record_reads_only_the_rows_that_it_joins() -> None:
    class Counting(MemoryStore):
        read_count = 0

        def scan(self, begin: bytes, end: bytes | None) -> Any:
            for found in super().scan(begin, end):
                self.read_count += 1
                yield found

    store = Counting()
    join = make(store, Bounds(before_ms=1, after_ms=1, grace_ms=1000), cache_entries=10, packs=True)
    for side in (LEFT, RIGHT):
        join.process([row("k", "a", time_ms, 999) for time_ms in range(1000)], side)
    join.advance(999)
    commit(join, store)
    store.read_count = 0
    assert len(join.process([row("k", "b", 500, 999)], LEFT)) == 3
    assert store.read_count == 3
    assert join.cached_count() <= 11


@pytest.mark.parametrize("cache_entries", [0, 1000])
def test_a_commit_deletes_a_bounded_number_of_expired_rows(cache_entries: int, monkeypatch) -> None:
    monkeypatch.setattr(join_buffer, "BATCH_ROWS", 5)
    store = MemoryStore()
    join = make(store, Bounds(), cache_entries=cache_entries)
    join.process([row(f"k{n}", "a", 1) for n in range(100)], LEFT)
    join.advance(1)
    commit(join, store)
    join.step_rows, counts = 10, []
    while not counts or join.is_expiring:
        join.advance(100)
        counts.append(commit(join, store))
    assert (sum(counts), max(counts)) == (100, 10)


def test_unmatched_rows_come_in_steps_and_a_new_operator_emits_the_rest() -> None:
    store = MemoryStore()
    join = make(store, Bounds("outer", before_ms=30), packs=True)
    join.process([row(f"r{n}", f"{n}", n, 20) for n in range(6)], RIGHT)
    assert join.advance(20) == []
    join.step_rows = 2
    join.process([row("overdue", "x", 2, 20)], LEFT)
    emitted = short(join.advance(100))
    assert len(emitted) < 7
    commit(join, store)
    join = make(store, Bounds("outer", before_ms=30), 20, packs=True)
    join.resume_due(100, len(emitted))
    emitted += short(join.take_due(100))
    expected = [(f"None+{n}", n) for n in range(6)]
    assert emitted == [*expected[:3], ("x+None", 2), *expected[3:]]


# --- The model

Event = tuple[Literal[0, 1], str, int, int]
"""Side, key, timestamp and how far stream time moves before it."""


@dataclass
class Model:
    """Keeps every row for ever and compares each with all others."""

    bounds: Bounds
    rows: list[dict[str, Any]] = field(default_factory=list)
    late: list[Any] = field(default_factory=list)

    def add(self, side: int, key: str, value: str, timestamp_ms: int, now_ms: int) -> list[Any]:
        bounds, results = self.bounds, []
        longer_ms = max(bounds.before_ms, bounds.after_ms)
        if timestamp_ms + longer_ms + bounds.grace_ms < now_ms:
            self.late.append(value)
            return []
        new = {"side": side, "key": key, "value": value, "time": timestamp_ms, "met": False}
        for old in self.rows:
            left, right = (new, old) if side == LEFT else (old, new)
            if old["side"] == side or old["key"] != key or self._is_given_up(old, now_ms):
                continue
            if -bounds.before_ms <= right["time"] - left["time"] <= bounds.after_ms:
                old["met"] = new["met"] = True
                result_ms = max(left["time"], right["time"])
                results.append((f"{left['value']}+{right['value']}", result_ms))
        self.rows.append(new)
        return results

    def advance(self, now_ms: int) -> list[Any]:
        results = []
        for alone in sorted(self.rows, key=lambda one: one["time"]):
            if self._is_given_up(alone, now_ms) and not alone.get("given"):
                alone["given"] = True
                value = alone["value"]
                text = f"{value}+None" if alone["side"] == LEFT else f"None+{value}"
                results.append((text, alone["time"]))
        return results

    def _is_given_up(self, one: dict[str, Any], now_ms: int) -> bool:
        bounds = self.bounds
        if one["met"] or bounds.how == "inner" or (bounds.how == "left" and one["side"] == RIGHT):
            return False
        wait_ms = bounds.after_ms if one["side"] == LEFT else bounds.before_ms
        return bool(one["time"] + wait_ms + bounds.grace_ms < now_ms)


all_bounds = st.builds(
    Bounds,
    st.sampled_from(["inner", "left", "outer"]),
    st.integers(0, 12),
    st.integers(0, 12),
    st.integers(0, 4),
) | st.builds(Bounds, st.sampled_from(["inner", "left", "outer"]), st.just(-3), st.integers(3, 9))

events = st.tuples(
    st.sampled_from([LEFT, RIGHT]),
    st.sampled_from(["", "", "a"]),
    st.integers(-15, 3),
    st.sampled_from([0, 0, 1, 2, 7]),
)
runs = st.lists(
    st.tuples(
        st.lists(events, min_size=1, max_size=4),
        st.sampled_from(["go on", "commit", "commit, write later", "crash"]),
    ),
    min_size=3,
    max_size=14,
)


@given(
    all_bounds, runs, st.sampled_from([0, 3, 8, 1000]), st.sampled_from(["+", "-", "++-", "--+++"])
)
def test_results_are_the_models_through_any_crashes(
    bounds: Bounds, runs: list[tuple[list[Event], str]], cache_entries: int, packs: str
) -> None:
    """`packs`: for each run in turn, whether it may write packs."""
    model, store = Model(bounds), MemoryStore()
    join = make(store, bounds, cache_entries=cache_entries)
    outputs: list[Any] = []
    committed = 0
    committed_ms = now_ms = 30
    not_written: list[Change] = []
    since_commit: list[tuple[list[tuple[int, Row]], int]] = []

    def run(rows: list[tuple[int, Row]], end_ms: int) -> None:
        for side in (LEFT, RIGHT):
            outputs.extend(sorted(short(join.process([r for s, r in rows if s == side], side))))
        outputs.extend(short(join.advance(end_ms)))

    expected: list[Any] = []
    number = 0
    for (events_of_run, then), sign in zip(runs, cycle(packs)):
        store_singly(join, is_on=sign != "+")
        rows: list[tuple[int, Row]] = []
        for side, key, offset_ms, step_ms in sorted(events_of_run, key=lambda event: event[0]):
            now_ms += step_ms
            number += 1
            rows.append((side, row(key, f"{number}", max(0, now_ms + offset_ms), now_ms)))
        since_commit.append((rows, now_ms))
        run(rows, now_ms)
        if not_written:
            write(store, not_written, join)
        for side in (LEFT, RIGHT):
            found: list[Any] = []
            for _, (key_bytes, value, timestamp_ms, _, time_ms) in (
                r for r in rows if r[0] == side
            ):
                assert key_bytes is not None
                found += model.add(side, key_bytes.decode(), value, timestamp_ms, time_ms)
            expected += sorted(found)
        expected += model.advance(now_ms)
        if then == "crash":
            del outputs[committed:]
            join = make(store, bounds, committed_ms, cache_entries=cache_entries)
            for again in since_commit:
                run(*again)
        elif then != "go on":
            not_written = join.flush().changes
            if then == "commit":
                write(store, not_written, join)
            committed, committed_ms = len(outputs), now_ms
            since_commit.clear()
        assert outputs == expected
    if not_written:
        write(store, not_written, join)
    now_ms += 1000
    assert short(join.advance(now_ms)) == model.advance(now_ms)
    drain(join, store, now_ms)
    assert list(store.scan(b"", None)) == []


@given(all_bounds, st.permutations(range(8)), st.lists(st.integers(0, 30), min_size=8, max_size=8))
def test_in_whatever_order_rows_come_within_grace_the_result_is_the_same(
    bounds: Bounds, order: list[int], times: list[int]
) -> None:
    """Every pair once, and alone exactly what has no partner at all."""
    rows = [(n % 2, row("k", f"{n}", times[n], max(times))) for n in order]
    bounds = Bounds(bounds.how, bounds.before_ms, bounds.after_ms, grace_ms=30)
    join = make(MemoryStore(), bounds)
    results = [result for side, one in rows for result in short(join.process([one], side))]
    results += short(join.advance(1000))
    pairs = {
        (left, right)
        for left in range(0, 8, 2)
        for right in range(1, 8, 2)
        if -bounds.before_ms <= times[right] - times[left] <= bounds.after_ms
    }
    expected = [(f"{left}+{right}", max(times[left], times[right])) for left, right in pairs]
    if bounds.how != "inner":
        met = {left for left, _ in pairs}
        expected += [(f"{n}+None", times[n]) for n in range(0, 8, 2) if n not in met]
    if bounds.how == "outer":
        met = {right for _, right in pairs}
        expected += [(f"None+{n}", times[n]) for n in range(1, 8, 2) if n not in met]
    assert sorted(results) == sorted(expected)


@given(st.lists(st.integers(0, 20), max_size=8))
def test_a_stream_joined_with_itself_gives_each_pair_of_rows_once(times: list[int]) -> None:
    join = make(MemoryStore(), Bounds(before_ms=5, after_ms=5, grace_ms=20))
    rows = [row("k", f"{n}", time, 20) for n, time in enumerate(times)]
    results = [*join.process(rows, LEFT), *join.process(rows, RIGHT)]
    assert sorted(value for value, _ in short(results)) == sorted(
        f"{a}+{b}" for a, s in enumerate(times) for b, t in enumerate(times) if abs(s - t) <= 5
    )
