"""The inner join of two streams in C against its definition in Python."""

from __future__ import annotations

import sys
import tracemalloc
from dataclasses import dataclass, replace
from functools import partial
from itertools import cycle
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.records import native
from flowlog.streams.operators.joins import join_buffer, stream_join
from flowlog.streams.operators.joins.hot_rows import HotRows
from flowlog.streams.operators.joins.stream_join import StreamJoin
from flowlog.streams.operators.rows import LEFT, RIGHT
from flowlog.streams.runtime.steps.heartbeat import StepHeartbeat
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.serde import STR
from flowlog.streams.serdes.stand_ins import StandIn, partial_decoder
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from tests.records.allocations import failing_each_allocation
from tests.streams.operators.test_stream_join import store_singly

pytestmark = pytest.mark.skipif(native.codec is None, reason=native.why_missing)

FIRST_MS, LAST_MS = -(2**63), 2**63 - 1


def refuse(error, _row):
    raise error


def make(store=None, function=lambda *pair: pair, *, serde=STR, is_native=True, **options):
    options = {
        "before_ms": 10,
        "after_ms": 10,
        "stream_time_ms": -1,
        "on_failure": refuse,
        **options,
    }
    with patch.object(stream_join, "codec", native.codec if is_native else None):
        join = StreamJoin(store or MemoryStore(), serde, serde, function, **options)
    assert all(isinstance(buffer.hot, HotRows) != is_native for buffer in join._buffers)
    return join


def row(value, timestamp_ms=0, key=b"k"):
    return key, value, timestamp_ms, None, timestamp_ms


def commit(join, store):
    store.write(join.flush().changes, StorePosition())
    join.written(0)


# --- Whole joins


@dataclass
class Item:
    marks: list[int]
    text: str


ITEM = serde_for(Item)


def pair_of(left, right):
    if (left.marks[0] + right.marks[0]) % 11 == 0:
        raise ValueError(left.marks, right.marks)
    return tuple(left.marks), tuple(right.marks)


def changing_pair_of(left, right):
    """A value that is used twice shows the change."""
    result = pair_of(left, right)
    left.marks.append(0)
    right.marks.append(0)
    return result


class Task:
    """Runs a join, and notes all that it does. Each restart takes the next of `kinds`."""

    def __init__(self, kinds, is_only_read, **options):
        self.store, self.noted = MemoryStore(), []
        self._kinds, self._committed_ms = cycle(kinds), -1
        self._make = partial(
            make,
            self.store,
            pair_of if is_only_read else changing_pair_of,
            serde=ITEM,
            is_only_read=(is_only_read, is_only_read),
            on_failure=lambda error, row: self.noted.append((repr(error), row[3])),
            **options,
        )
        self._restart()

    def _restart(self):
        self.join = self._make(is_native=next(self._kinds), stream_time_ms=self._committed_ms)
        self.join.step_rows = 5

    def run(self, rows, now_ms, *, join_time_ms, packs, then):
        join = self.join
        join.join_time_ms = join_time_ms
        store_singly(join, is_on=not packs)
        for side in LEFT, RIGHT:
            own = [
                (key, None if size is None else Item([number], "x" * size), time_ms, number, now_ms)
                for own_side, key, size, time_ms, number in rows
                if own_side == side
            ]
            self.noted += join.process(iter(own), side), join.late.copy(), join.dropped_count
        self.noted += join.advance(now_ms), join.dirty_count(), join.expired_count()
        if "commit" in then:
            self.noted.append(flushed := join.flush())
            self.store.write(flushed.changes, StorePosition())
            join.written(now_ms)
            self._committed_ms = now_ms
        self.noted += join.cached_count(), join.row_bytes(()), join.is_expiring
        if "restart" in then:
            self._restart()


events = st.tuples(
    st.sampled_from([LEFT, RIGHT]),
    st.sampled_from([b"a", b"a", b"a", b"", b"b", None]),
    st.sampled_from([0, 0, 0, 0, 150, 400, None]),
    st.integers(-15, 3),
)
runs = st.tuples(
    st.lists(events, min_size=2, max_size=9),
    st.sampled_from([0, 1, 2, 9]),
    st.sampled_from([None, None, 8]),
    st.sampled_from([True, True, False]),
    st.sampled_from(["go on", "commit", "commit", "commit and restart", "restart"]),
)


@pytest.mark.thorough
@given(
    runs=st.lists(runs, min_size=4, max_size=12),
    kinds=st.sampled_from([[True], [True, False], [False, True]]),
    reach_ms=st.sampled_from([(0, 0), (0, 8), (6, 2), (12, 12), (-3, 7)]),
    start_ms=st.sampled_from([0, 1_760_000_000_000]),
    cache_entries=st.sampled_from([0, 6, 1000]),
    is_only_read=st.booleans(),
)
def test_both_write_the_same_bytes_and_each_goes_on_from_the_others_store(
    runs, kinds, reach_ms, start_ms, cache_entries, is_only_read
):
    options = {"before_ms": reach_ms[0], "after_ms": reach_ms[1], "grace_ms": 3}
    tried, defined = (
        Task(own_kinds, is_only_read, cache_entries=cache_entries, **options)
        for own_kinds in (kinds, [False])
    )
    now_ms = start_ms
    with patch.multiple(join_buffer, BATCH_ROWS=4, PACK_BYTES=300):
        for at, (events, step_ms, behind_ms, packs, then) in enumerate(runs):
            now_ms += step_ms
            rows = [(*event[:3], now_ms + event[3], 10 * at + n) for n, event in enumerate(events)]
            join_time_ms = behind_ms and now_ms - behind_ms
            for task in tried, defined:
                task.run(rows, now_ms, join_time_ms=join_time_ms, packs=packs, then=then)
            assert tried.noted == defined.noted
    assert list(tried.store.scan(b"", None)) == list(defined.store.scan(b"", None))


def test_a_stand_in_is_stored_as_it_came():
    reader = partial_decoder(ITEM, {"marks"})
    value = reader(b'{"marks": [1], "text": ""}')
    assert isinstance(value, StandIn)
    join = make(serde=ITEM)
    store_singly(join, is_on=True)
    join.process([row(value)])
    assert [value for _, value, _ in join.flush().changelog] == [b'{"marks": [1], "text": ""}']


def test_a_buffer_from_a_serde_is_copied_and_anything_else_fails_its_row():
    failed, buffer = [], bytearray(b"a")
    serde = replace(STR, encode=lambda value: value)
    join = make(serde=serde, on_failure=lambda error, row: failed.append((type(error), row[1])))
    join.process([row(buffer), row(7)])
    buffer[0] = 0
    assert [result[1] for result in join.process([row(b"b")], RIGHT)] == [("a", b"b")]
    assert failed == [(TypeError, 7)]


@pytest.mark.parametrize("time_ms", [FIRST_MS, LAST_MS])
def test_a_reach_beyond_the_first_or_last_time_does_not_wrap_around(time_ms):
    join = make()
    join.process([row("a", time_ms)])
    assert join.process([row("b", time_ms)], RIGHT) == [
        (b"k", ("a", "b"), time_ms, None, time_ms, None)
    ]


def test_a_reach_that_is_too_long_for_c_is_joined_in_python():
    join = StreamJoin(
        MemoryStore(),
        STR,
        STR,
        max,
        before_ms=0,
        after_ms=2**70,
        stream_time_ms=-1,
        on_failure=refuse,
    )
    join.process([row("a")])
    assert [result[1] for result in join.process([row("b", 2**62)], RIGHT)] == ["b"]


def test_a_heartbeat_comes_between_pairs_and_may_end_the_batch():
    heartbeat, calls = StepHeartbeat(), []

    def slow(left, right):
        heartbeat.is_due = True
        calls.append(left)

    join = make(function=heartbeat.before(slow), on_failure=lambda *_: calls.append("failed"))
    join.process([row("a"), row("b")])
    heartbeat.on_beat = lambda: calls.append("beat")
    join.process([row("x")], RIGHT)
    assert calls == ["a", "beat", "b"]
    heartbeat.on_beat = sys.exit
    with pytest.raises(SystemExit):
        join.process([row("y")], RIGHT)
    assert calls == ["a", "beat", "b"]


def test_on_failure_runs_while_the_error_is_being_handled():
    handled = []
    join = make(
        function=divmod, on_failure=lambda error, _: handled.append(sys.exception() is error)
    )
    join.process([row("a")])
    assert join.process([row("b")], RIGHT) == []
    assert (handled, sys.exception()) == ([True], None)


def test_an_error_of_the_store_is_not_taken_for_the_rows():
    store, failed = MemoryStore(), []
    join = make(store, cache_entries=0, on_failure=lambda *failure: failed.append(failure))
    join.process([row("a")])
    commit(join, store)
    broken = patch.object(MemoryStore, "scan", side_effect=OSError("no disk"))
    with broken, pytest.raises(OSError, match="no disk"):
        join.process([row("b")], RIGHT)
    assert failed == []


@pytest.mark.parametrize(
    "change", [lambda join: join.process([row("c", key=b"new")]), lambda join: join.advance(1000)]
)
def test_the_function_cannot_change_the_rows_that_it_is_called_for(change):
    join = make(function=lambda *_: change(join))
    join.process([row("a"), row("b")])
    with pytest.raises(RuntimeError, match="being joined"):
        join.process([row("x")], RIGHT)


@pytest.mark.parametrize("key_count", [1, 1000])
def test_the_rows_take_less_memory_than_the_budget_counts_and_give_it_back(key_count):
    join = make()
    tracemalloc.start()
    try:
        join.process(row("x" * 100, key=b"%d" % (n % key_count)) for n in range(1000))
        join.advance(0)
        counted_bytes = join.cached_count() * join.row_bytes(())
        assert 100 * 1000 < tracemalloc.get_traced_memory()[0] < counted_bytes
        join.advance(1000)
        assert tracemalloc.get_traced_memory()[0] < counted_bytes // 20
    finally:
        tracemalloc.stop()


def test_no_reference_to_a_rows_objects_is_left():
    objects = key, value, message = bytes(3), "value".upper(), object()
    counts = list(map(sys.getrefcount, objects))
    serde = replace(STR, encode=lambda _: key, decode=lambda _: value)
    for function in max, divmod:
        join = make(function=function, serde=serde, is_only_read=(True, False), on_failure=slice)
        for side in LEFT, RIGHT, RIGHT, LEFT:
            join.process([(key, value, 0, message, 0), (key, value, 0, message, 1000)], side)
        join.flush()
    del join
    assert list(map(sys.getrefcount, objects)) == counts


# --- The rows alone

LIMITS = [sign * 2**bits for sign in (1, -1) for bits in (5, 7, 8, 15, 16, 31, 32)]
NUMBERS = [FIRST_MS, LAST_MS, 0, *(limit + step for limit in LIMITS for step in (-1, 0))]


def both_with(rows):
    both = native.codec.BufferedRows(), HotRows()
    for hot in both:
        for one in rows:
            hot.add(one)
    return both


@pytest.mark.parametrize(
    "rows",
    [
        pytest.param([(n, n, b"", b"") for n in sorted(NUMBERS)], id="numbers"),
        pytest.param([(0, n, bytes(n), bytes(n)) for n in (255, 256, 65535, 65536)], id="sizes"),
        *(
            pytest.param([(0, n, b"", b"") for n in range(count)], id=f"{count} rows")
            for count in (15, 16, join_buffer.BATCH_ROWS)
        ),
    ],
)
def test_a_pack_has_the_same_bytes_at_each_limit_of_messagepack(rows):
    tried, defined = (hot.pack(hot.take_new()) for hot in both_with(rows))
    assert tried == defined


def test_rows_out_of_order_are_found_and_forgotten_as_in_python():
    rows = [(n * 7 % 13, n, b"%d" % (n % 40 * (n % 2)), b"%d" % n) for n in range(200)]

    def seen_while_forgetting(hot):
        batch = hot.take_new()
        for start in range(0, 200, 25):
            yield [hot.between(key, time_ms - 2, time_ms + 2) for time_ms, _, key, _ in rows]
            yield [hot.has(*one[:3]) for one in rows]
            yield hot.last_of(batch[start:]), hot.size_bytes(batch[start:]), hot.read(batch[start:])
            hot.forget([batch[start : start + 5], batch[start + 5 : start + 25]])

    tried, defined = map(seen_while_forgetting, both_with(rows))
    assert list(tried) == list(defined)


@pytest.mark.parametrize("method", ["read", "pack", "last_of", "size_bytes", "forget"])
@pytest.mark.parametrize("batch", [range(2), range(1, 4), range(1, 1), range(2**70, 2**71), [1]])
def test_what_is_not_a_batch_is_refused(method, batch):
    hot, _ = both_with([(0, n, b"k", b"") for n in range(3)])
    hot.forget([hot.take_new()[:1]])
    hot.add((0, 3, b"k", b""))
    with pytest.raises((IndexError, OverflowError, TypeError)):
        getattr(hot, method)([batch] if method == "forget" else batch)
    assert len(hot.between(b"k", 0, 0)) == 3


@pytest.mark.parametrize("bad", [list(row("a")), (*row("a"), None), row("a", "0"), row("a", key=1)])
def test_what_is_not_a_row_is_refused(bad):
    with pytest.raises(TypeError):
        make().process([bad])
    with pytest.raises(TypeError):
        native.codec.BufferedRows().add((0, 1, *bad[:2]))


# --- Failing allocations

SOME_ROWS = [(1000 - n, 1000 + n, b"%d" % (n % 16), b"value") for n in range(30)]


def contents(hot: Any):
    keys = [b"%d" % n for n in range(17)]
    return hot.new_count, [hot.between(key, FIRST_MS, LAST_MS) for key in keys]


@pytest.mark.parametrize(
    ("method", "arguments"),
    [
        ("add", [(1000, 2000, b"16", b"a new key")]),
        ("add", [(0, 2000, b"0", b"a key whose array is full")]),
        ("between", [b"0", 0, 2000]),
        ("take_new", []),
        ("last_of", [range(30)]),
        ("size_bytes", [range(30)]),
        ("read", [range(3)]),
        ("pack", [range(30)]),
        ("forget", [[range(29)]]),
    ],
)
def test_a_call_that_lacks_memory_changes_nothing(method, arguments):
    def filled():
        hot, _ = both_with(SOME_ROWS)
        if method != "take_new":
            hot.take_new()
        return hot

    before, whole = contents(filled()), filled()
    getattr(whole, method)(*arguments)
    for allocation in failing_each_allocation():
        hot = filled()
        has_failed = allocation.fails(partial(getattr(hot, method), *arguments))
        assert contents(hot) == (before if has_failed else contents(whole))


@pytest.mark.parametrize("has_cold_rows", [False, True])
def test_a_join_that_lacks_memory_raises_and_has_buffered_only_whole_rows(has_cold_rows):
    rows = [(b"0", "late", 0, None, 1000), *(row("new", 1000, key) for key in (b"0", b"1", b"0"))]
    old = [(1001, 1001, b"0", b"old"), (1002, 1002, b"0", b"older")]
    side = make(is_only_read=(False, True))._side(LEFT)
    side = side._replace(between=lambda key, *_: old if key == b"0" else [])

    def join(own, results):
        others, _ = both_with(old)
        cold_until_ms = 2000 if has_cold_rows else -1
        arguments = rows, others, side, 2000, None, cold_until_ms, []
        return lambda: results.extend(own.join(*arguments)[0])

    whole, all_results = native.codec.BufferedRows(), []
    join(whole, all_results)()
    all_rows = whole.read(whole.take_new())
    assert (len(all_rows), len(all_results)) == (3, 4)
    kept_counts = set()
    for allocation in failing_each_allocation():
        own, results = native.codec.BufferedRows(), []
        has_failed = allocation.fails(join(own, results))
        assert results == ([] if has_failed else all_results)
        kept = all_rows[: own.new_count] if has_failed else all_rows
        assert contents(own) == contents(both_with(kept)[1])
        kept_counts.add(len(kept))
    assert kept_counts == {0, 1, 2, 3}
