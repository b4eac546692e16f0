"""Panes and gathered sliding windows, against operators that fold each record into each of its windows."""

import random
from dataclasses import dataclass, replace
from itertools import islice

import pytest

import flowlog as fl
from flowlog.streams.operators.fold import Fold, Result
from flowlog.streams.operators.windows import merging_sliding_table
from flowlog.streams.operators.windows.window_choice import make_window_table
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.windows.emit import ON_CLOSE, ON_UPDATE
from flowlog.streams.windows.keys import NEW_ROWS
from flowlog.streams.windows.kinds import HoppingWindow, SlidingWindow
from flowlog.streams.windows.pane_records import PaneRecords
from flowlog.streams.windows.panes import MergedWindows, Panes, read_cursor
from flowlog.streams.windows.stored import find_windows


@dataclass
class Click:
    n: int


READY = fl.agg(n=fl.count(), total=fl.sum("n"), most=fl.max("n")).for_values(Click)
SERDE = READY.state_serde
SHARED = Fold(
    "totals",
    READY.update,
    READY.init,
    merge=READY.merge,
    merges_exactly=True,
    result=Result(READY.result, READY.result_serde.encode),
)
DIRECT = replace(SHARED, merges_exactly=False)
KEYS = [b"", b"a", b"a\0", b"b", b"c", b"d", b"e"]


class Driven:
    """An operator in a task. It notes what it emits, and its changelog."""

    def __init__(self, fold, window, emit, **options):
        self.store, self.emitted, self.log, self.failed, self.now_ms = MemoryStore(), [], [], [], -1
        self._arguments, self._options = (SERDE, fold, window), {"emit": emit, **options}
        self.start(-1)

    def start(self, time_ms):
        self.table = make_window_table(
            self.store,
            *self._arguments,
            stream_time_ms=time_ms,
            on_failure=lambda _, row: self.failed.append(row),
            **self._options,
        )

    def change(self, **options):
        """Commit, and start again with other options."""
        self.commit()
        self._options |= options
        self.start(self.now_ms)

    def run(self, rows, on_due=lambda: False):
        """`on_due` says whether to commit and start again, while results are due."""
        before_ms, self.now_ms, first = self.now_ms, rows[-1][4], len(self.emitted)
        self.table.process(rows)
        self.emitted += self.table.advance(self.now_ms)
        while self.table.due is not None:
            if on_due():
                self.commit()
                self.start(before_ms)
                self.table.step_rows = 2
                self.table.resume_due(self.now_ms, len(self.emitted) - first)
            self.emitted += self.table.take_due(3)

    def commit(self):
        flushed = self.table.flush()
        self.emitted += flushed.updates
        self.write(flushed)
        self.table.written(self.now_ms)

    def write(self, flushed):
        self.log += flushed.changelog
        self.store.write(flushed.changes, StorePosition(0, self.now_ms))


def batches(pick, count, *, step_ms, behind_ms, keys=KEYS):
    now_ms = 0
    for _ in range(count):
        rows = []
        for _ in range(pick.randint(1, 6)):
            jump_ms = pick.choice([0] * 30 + [20 * step_ms])
            time_ms = max(0, now_ms + jump_ms + pick.randint(0, step_ms))
            time_ms -= pick.choice([0, 0, pick.randint(0, min(time_ms, behind_ms))])
            now_ms = max(now_ms, time_ms)
            value = None if pick.random() < 0.03 else Click(pick.randint(1, 99))
            rows.append((pick.choice(keys), value, time_ms, None, now_ms))
        yield rows


def rows_of(store):
    return list(store.scan(b"", NEW_ROWS))


def latest(records):
    return {key: row for key, row in {x[0]: x[1:] for x in records}.items() if row[0] is not None}


HOPPING = {
    "two levels": HoppingWindow(20, 2, 3, 10**6),
    "uneven hops": HoppingWindow(50, 6, 0, 10**6),
    "three levels": HoppingWindow(258, 4, 9, 10**6),
}


@pytest.mark.parametrize("window", HOPPING.values(), ids=HOPPING)
@pytest.mark.parametrize("seed", range(2))
def test_panes_give_the_same_results_queries_and_feeds(window, seed):
    pick = random.Random(seed)
    panes = Panes(window, READY.init, READY.merge, SERDE.encode, SERDE.decode)
    plain = Driven(DIRECT, window, ON_CLOSE)
    paned = Driven(SHARED, window, ON_CLOSE, cache_entries=[0, 10**6][seed % 2])
    feed, fed, read_count = PaneRecords(panes, 0), [], 0
    for number, rows in enumerate(batches(pick, 24, step_ms=window.size_ms // 12, behind_ms=12)):
        if number == 3 * seed:  # The earlier windows have rows of their own.
            paned.change(panes=panes)
        paned.table.step_rows = pick.choice([2, 16, 1_000])
        plain.run(rows)
        paned.run(rows, lambda: pick.random() < 0.05)
        assert paned.emitted == plain.emitted
        if pick.random() < 0.4:
            plain.commit()
            paned.commit()
            assert rows_of(MergedWindows(paned.store, panes)) == rows_of(plain.store)
            keys = {"from_key": (key := pick.choice(KEYS)), "to_key": key + b"\0"}
            since_ms = pick.randint(0, plain.now_ms)
            views = MergedWindows(paned.store, panes, **keys), plain.store
            found = [find_windows(one, window, since_ms=since_ms, **keys) for one in views]
            assert [x for _, x in found[0] if x] == [x for _, x in found[1] if x]
            for record in islice(paned.log, read_count, None):
                feed.add(*record, is_news=True)
            fed, read_count = fed + feed.take(), len(paned.log)
            assert latest(fed) == latest(plain.log)
            if pick.random() < 0.3:
                paned.start(paned.now_ms)
    plain.commit()
    paned.commit()
    assert read_cursor(paned.store) is not None
    while read_cursor(paned.store) is not None:
        paned.write(panes.give_up_some(paned.store, 50))
    assert list(paned.store.scan(b"", None)) == rows_of(plain.store)


def test_a_record_writes_one_pane_of_each_level_and_passed_panes_are_deleted():
    window = HoppingWindow(1440, 1, 0, 10**6)
    panes = Panes(window, READY.init, READY.merge, SERDE.encode, SERDE.decode)
    paned = Driven(SHARED, window, ON_CLOSE, panes=panes)
    paned.run([(b"k", Click(1), 5_000, None, 5_000)])
    paned.commit()
    assert len(paned.log) == 4 + 1
    paned.run([(None, None, 9_000, None, 9_000)])
    for _ in range(2):
        paned.commit()
    assert len(paned.emitted) == 1440
    assert len(list(paned.store.scan(NEW_ROWS, None))) == 1


@pytest.mark.parametrize("emit", [ON_UPDATE, ON_CLOSE], ids=["update", "close"])
@pytest.mark.parametrize("grace_ms", [0, 10])
@pytest.mark.parametrize("seed", range(4))
def test_gathered_records_give_the_same_sliding_windows(emit, grace_ms, seed, monkeypatch):
    monkeypatch.setattr(merging_sliding_table, "MANY_WINDOWS", [1, 8][seed // 2])
    pick, window = random.Random(seed), SlidingWindow(30, grace_ms, 200)
    plain = Driven(DIRECT, window, emit)
    shared = Driven(SHARED, window, emit, cache_entries=[0, 10**6][seed % 2])
    for rows in batches(pick, 80, step_ms=3, behind_ms=14, keys=KEYS[:2]):
        commits, restarts = pick.random() < 0.15, pick.random() < 0.3
        for one in plain, shared:
            one.run(rows)
            if commits:
                one.commit()
            if commits and restarts:
                one.start(one.now_ms)
        assert (shared.emitted, shared.failed) == (plain.emitted, plain.failed)
        assert shared.log == plain.log
    assert plain.emitted


def test_the_work_for_a_record_does_not_grow_with_the_windows_of_its_key():
    calls = []

    def counted(function):
        return lambda *arguments: (calls.append(None), function(*arguments))[1]

    fold = replace(SHARED, function=counted(READY.update), merge=counted(READY.merge))
    shared = Driven(fold, SlidingWindow(1_000), ON_CLOSE)
    for first_ms in range(1_000, 5_000, 20):
        shared.run([(b"k", Click(1), ms, None, ms) for ms in range(first_ms, first_ms + 20, 2)])
    shared.commit()
    assert len(calls) < 20 * 2_000
