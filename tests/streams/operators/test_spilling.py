"""While stream time is far behind the records, what waits goes to the disk and gives the same results."""

from __future__ import annotations

import gc
import random
import tracemalloc
from contextlib import closing

import msgspec
import pytest
from msgspec.structs import astuple

from flowlog.streams.operators.fold import Fold
from flowlog.streams.operators.joins.as_of_join import AsOfJoin
from flowlog.streams.operators.joins.stream_join import StreamJoin
from flowlog.streams.operators.rows import LEFT, RIGHT
from flowlog.streams.operators.schedule import Schedule
from flowlog.streams.operators.steps.parked_records import ParkedMessage
from flowlog.streams.operators.steps.timers import TimerCause
from flowlog.streams.operators.windows.window_choice import make_window_table
from flowlog.streams.serdes.serde import INT
from flowlog.streams.state.budget import USUAL_ROW_BYTES
from flowlog.streams.state.indexing import attach_indexes
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.rocks import RocksStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.windows.emit import ON_CLOSE, ON_UPDATE, changes, every
from flowlog.streams.windows.kinds import (
    HoppingWindow,
    SessionWindow,
    SlidingWindow,
    TumblingWindow,
)


def refuse(error, _row):
    raise error


def pair(left, right):
    return left, right


def join(how):
    def build(store, now_ms, limit):
        bounds = {"before_ms": 4, "after_ms": 6, "grace_ms": 2, "stream_time_ms": now_ms}
        return StreamJoin(
            store, INT, INT, pair, how=how, on_failure=refuse, cache_entries=limit, **bounds
        )

    return build


def as_of(grace_ms, **options):
    def build(store, now_ms, limit):
        return AsOfJoin(
            "join",
            store,
            INT,
            lambda stored: stored(0),
            pair,
            table_count=1,
            is_inner=False,
            history_ms=10,
            grace_ms=grace_ms,
            on_failure=refuse,
            input_time=lambda: -1,
            cache_entries=limit,
            **options,
        )

    return build


def windows(kind, emit, *, in_parts=False):
    def build(store, now_ms, limit):
        fold = Fold("sum", int.__add__, int, merge=int.__add__, merges_exactly=in_parts)
        options = {"stream_time_ms": now_ms, "on_failure": refuse, "cache_entries": limit}
        return make_window_table(store, INT, fold, kind, emit=emit, **options)

    return build


class Timers(Schedule):
    def __init__(self, store, now_ms, limit):
        super().__init__(store, None, limit)

    def process(self, rows, side=LEFT):
        for key, _, timestamp_ms, _, _ in rows:
            self.put(key, timestamp_ms + 5, b"")

    def advance(self, stream_time_ms):
        return list(iter(lambda: self.pop_due(stream_time_ms), None))


BOUNDED = {
    "left join": join("left"),
    "outer join": join("outer"),
    "as-of join": as_of(5),
    "as-of join without grace": as_of(0),
    "sessions on close": windows(SessionWindow(3, 4), ON_CLOSE),
    "sessions on update": windows(SessionWindow(3, 4), ON_UPDATE),
    "sessions with changes": windows(SessionWindow(3, 4), changes()),
    "sliding on close": windows(SlidingWindow(6, 2), ON_CLOSE),
    "sliding on update": windows(SlidingWindow(6, 2), ON_UPDATE),
    "sliding in parts on close": windows(SlidingWindow(20, 2), ON_CLOSE, in_parts=True),
    "sliding in parts on update": windows(SlidingWindow(20, 2), ON_UPDATE, in_parts=True),
    "tumbling": windows(TumblingWindow(1000), ON_CLOSE),
    "hopping": windows(HoppingWindow(1000, 500), ON_CLOSE, in_parts=True),
    "timers": Timers,
}
ALL = BOUNDED | {
    "sessions with every": windows(SessionWindow(3, 4), every(3)),
    "sliding with every": windows(SlidingWindow(6, 2), every(3)),
}


def commit(operator, store, now_ms):
    flushed = operator.flush()
    store.write(flushed.changes, StorePosition())
    operator.written(now_ms)
    return flushed.updates


def message(offset):
    return ParkedMessage(
        ("orders", 0, offset), b"k", b"v", (1, offset), [("a", b"1"), ("b", "text")], 3
    )


def history(build, store, seed, limit):
    """All that an operator gives for a slow input and a fast one, through steps and restarts."""
    rng, seen = random.Random(seed), []
    operator, now_ms, advanced_ms, until_ms, due_count, number = (
        build(store, 0, limit),
        0,
        0,
        0,
        0,
        0,
    )
    has_sides = isinstance(operator, StreamJoin | AsOfJoin)
    for turn in range(80):
        operator.step_rows = 4
        now_ms += rng.choice([0, 0, 1, 2, 3, 25]) if turn < 60 else 30
        side, rows = rng.choice([LEFT, RIGHT]) if has_sides else LEFT, []
        for _ in range(rng.randrange(8) if turn < 60 else 0):
            number += 1
            ahead_ms = rng.choice([rng.randrange(-12, 5), rng.randrange(90), rng.randrange(80, 90)])
            is_version = side == RIGHT and isinstance(operator, AsOfJoin)
            value = b"%d" % number if is_version else number
            key = rng.choice([b"", b"a", b"a", b"ab"])
            rows.append((key, value, max(0, now_ms + ahead_ms), message(number), now_ms))
        seen.append(operator.process(rows, side))
        if operator.due is None:
            seen.append(results := operator.advance(now_ms))
            until_ms, due_count = now_ms, len(results)
        while operator.due is not None and rng.random() < 0.8:
            seen.append(results := operator.take_due(4))
            due_count += len(results)
        if operator.due is None:
            advanced_ms = until_ms
            seen.append((operator.held_until_ms(), operator.is_holding(), operator.late[:]))
        if rng.random() < 0.6:
            seen.append(commit(operator, store, until_ms))
            if isinstance(operator, AsOfJoin):
                seen.append(list(store.scan(b"", None)))
            if rng.random() < 0.15:
                was_due, operator = operator.due is not None, build(store, advanced_ms, limit)
                if was_due:
                    operator.resume_due(until_ms, due_count)
    return msgspec.to_builtins(seen, enc_hook=repr)


@pytest.mark.parametrize(
    "seeds", [range(2), pytest.param(range(2, 30), marks=pytest.mark.thorough)]
)
@pytest.mark.parametrize("name", ALL)
def test_results_and_their_order_do_not_depend_on_the_limit(name, seeds):
    for seed in seeds:
        expected = history(ALL[name], MemoryStore(), seed, 10**6)
        for limit in 0, 9:
            assert history(ALL[name], MemoryStore(), seed, limit) == expected, (seed, limit)


@pytest.mark.parametrize("name", ["outer join", "as-of join", "sessions on close", "timers"])
def test_rocksdb_gives_the_same_results(name, tmp_path):
    with closing(RocksStore(tmp_path / "store")) as store:
        assert history(ALL[name], store, 1, 4) == history(ALL[name], MemoryStore(), 1, 10**6)


def feed(operator, store, numbers):
    """Each record has a new key, and stream time stands still."""
    for first in numbers[::50]:
        operator.process([(b"%d" % n, n, 100 + n, None, 0) for n in range(first, first + 50)])
        operator.advance(0)
        commit(operator, store, 0)


@pytest.mark.parametrize("name", BOUNDED)
def test_memory_is_bounded_while_time_stands_still_and_after_a_restart(name):
    store = MemoryStore()
    feed(operator := BOUNDED[name](store, 0, 20), store, range(500))
    before = operator.cached_count(), operator.pinned_bytes(), operator.is_holding()
    operator = BOUNDED[name](store, 0, 20)
    after = operator.cached_count(), operator.pinned_bytes(), operator.is_holding()
    for cached_count, pinned_bytes, is_holding in before, after:
        assert cached_count <= 20
        assert pinned_bytes <= 20 * USUAL_ROW_BYTES
        assert is_holding == (name != "as-of join without grace")


@pytest.mark.thorough
@pytest.mark.parametrize("name", BOUNDED)
def test_allocated_memory_is_bounded_while_time_stands_still_and_during_a_restart(name, tmp_path):
    """Kept in memory, each of the records would take over 140 bytes."""
    with closing(RocksStore(tmp_path / "store")) as store:
        feed(operator := BOUNDED[name](store, 0, 100), store, range(500))
        tracemalloc.start()
        try:
            feed(operator, store, range(500, 6_500))
            del operator
            gc.collect()
            BOUNDED[name](store, 0, 100)
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert peak_bytes < 400_000


@pytest.mark.parametrize("emit", [ON_UPDATE, ON_CLOSE], ids=["update", "close"])
def test_sessions_that_close_together_are_not_listed_together(emit):
    store = MemoryStore()
    feed(table := windows(SessionWindow(3), emit)(store, 0, 20), store, range(500))
    assert len(table.advance(10_000)) == (500 if emit is ON_CLOSE else 0)
    assert table.pinned_bytes() <= 20 * USUAL_ROW_BYTES


def test_a_table_that_is_far_ahead_is_not_read_whole():
    store = MemoryStore()
    operator = as_of(0)(store, 0, 20)
    for at_ms in range(500):
        operator.process([(b"k", b"%d" % at_ms, at_ms, None, 0)], RIGHT)
        assert operator.cached_count() <= 50
        commit(operator, store, 0)
    for at_ms in range(500):
        [result] = operator.process([(b"k", 1, at_ms, None, at_ms)])
        assert result[1] == (1, b"%d" % at_ms)
        assert operator.cached_count() <= 50
        commit(operator, store, at_ms)


def test_a_spilled_record_keeps_its_cause():
    store, timer = MemoryStore(), TimerCause("step", "timer", b"k", 7)
    operator = as_of(5)(store, 0, 0)
    operator.process([(b"k", 1, 10, message(1), 0), (b"k", 2, 11, timer, 0)])
    commit(operator, store, 0)
    assert operator.cached_count() == 0
    first, second = (result[3] for result in operator.advance(100))
    assert astuple(first) == astuple(message(1))
    assert (type(second), repr(second)) == (TimerCause, repr(timer))


def test_records_that_would_repeat_an_id_are_not_spilled():
    store, together, apart = MemoryStore(), message(1), message(2)
    operator = as_of(5, may_split_causes=lambda: False)(store, 0, 0)
    causes = (10, together), (10, together), (11, apart), (20, apart)
    operator.process([(b"k", 1, at_ms, cause, 0) for at_ms, cause in causes])
    commit(operator, store, 0)
    assert operator.cached_count() == 2
    assert [result[3].offset() for result in operator.advance(16)] == [1, 1, 2]
    commit(operator, store, 16)
    assert [result[3] for result in operator.advance(25)] == [None]


def test_opening_a_store_deletes_what_was_spilled():
    store = MemoryStore()
    feed(BOUNDED["sessions on close"](store, 0, 20), store, range(100))
    assert list(store.scan_index(b"", None))
    attach_indexes(store, {})
    assert not list(store.scan_index(b"", None))
