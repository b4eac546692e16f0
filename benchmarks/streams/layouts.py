"""`python -m benchmarks.streams.layouts`: what an event costs when a key has ten times the rows or windows.

It runs one operator on RocksDB, without a broker, and measures after the state has reached its size.
"Live" commits after every 10 events, and "backlog" after every 5,000. The bytes are the keys and values in
the changelog.
"""

from __future__ import annotations

import argparse
import gc
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from itertools import count, islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

import flowlog as fl
from flowlog.streams.operators.fold import Fold, Result
from flowlog.streams.operators.joins.stream_join import StreamJoin
from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import LEFT, RIGHT, Row
from flowlog.streams.operators.windows.window_choice import make_window_table
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.state.rocks import RocksStore
from flowlog.streams.state.store import Store, StorePosition
from flowlog.streams.windows.emit import ON_CLOSE
from flowlog.streams.windows.kinds import HoppingWindow, SessionWindow, SlidingWindow, WindowKind
from flowlog.streams.windows.panes import Panes
from flowlog.streams.windows.session_log import SessionLog

START_MS: Final = 1_767_225_600_000
BATCH_EVENTS: Final = 1_000
LIVE_EVENTS: Final = 10
BACKLOG_EVENTS: Final = 5_000
"""Fewer than the smaller join keeps. Rows that expire before their commit are never written."""
MEASURED_EVENTS: Final = {"live": 5_000, "backlog": 30_000}
"""At least. It also measures for half of the warm-up, which takes in the periodic work."""


@dataclass
class Click:
    ms: int


READY: Final = fl.agg(n=fl.count(), total=fl.sum("ms"), most=fl.max("ms")).for_values(Click)


@dataclass
class Setup:
    """`warm_count` events bring the state to its size. `live_events` come between two live commits."""

    build: Callable[[Store], Operator]
    key_count: int
    step_ms: int
    warm_count: int
    live_events: int = LIVE_EVENTS
    session_ms: int = 0


class Cost(NamedTuple):
    """For each event."""

    cpu_us: float
    size_bytes: float
    records: float
    deletes: float


def join(cache_entries: int, scale: int) -> Setup:
    """One key with 6,000 rows, or ten times as many. An event joins two of them."""
    row_count, serde = 6_000 * scale, serde_for(Click)

    def build(store: Store) -> Operator:
        return StreamJoin(
            store,
            serde,
            serde,
            _first,
            stream_time_ms=-1,
            on_failure=_refuse,
            before_ms=1,
            after_ms=1,
            grace_ms=row_count,
            cache_entries=cache_entries,
        )

    return Setup(build, 1, 1, row_count)


def hopping(scale: int) -> Setup:
    """144 or 1,440 hops of a minute, and in each hop 100 events of 10 keys."""
    window = HoppingWindow(144 * scale * 60_000, 60_000, 0, 10**10)
    serde = READY.state_serde
    panes = Panes(window, READY.init, READY.merge, serde.encode, serde.decode)
    return Setup(partial(_table, window, panes), 10, 600, 144 * scale * 100)


def sessions(scale: int) -> Setup:
    """Sessions of 100 keys that have had 20 or 200 events each when the measuring begins."""
    window = SessionWindow(60_000)
    return Setup(partial(_table, window, None), 100, 10, 2_000 * scale, session_ms=window.wait_ms)


def sliding(scale: int) -> Setup:
    """One key with 100 or 1,000 events a second, in windows of 2 seconds, and 10 live commits a second."""
    return Setup(
        partial(_table, SlidingWindow(2_000), None), 1, 10 // scale, 400 * scale, 10 * scale
    )


SETUPS: Final[dict[str, Callable[[int], Setup]]] = {
    "stream join, in memory": partial(join, 200_000),
    "stream join, on disk": partial(join, 1_000),
    "hopping windows": hopping,
    "sessions": sessions,
    "sliding windows": sliding,
}


class Run:
    """Feeds an operator, and commits as a task does."""

    def __init__(self, setup: Setup, store: Store) -> None:
        self._store, self._operator = store, setup.build(store)
        self._form = SessionLog(setup.session_ms, store) if setup.session_ms else None
        self._events: Iterator[Row] = (
            (b"key-%d" % (n % setup.key_count), Click(n % 700), ms, None, ms)
            for n, ms in enumerate(count(START_MS, setup.step_ms))
        )

    def commit(self, event_count: int) -> Cost:
        """The sums for one commit."""
        events, operator = list(islice(self._events, event_count)), self._operator
        started_s, now_ms = time.process_time(), events[-1][4]
        for at in range(0, event_count, BATCH_EVENTS):
            rows = events[at : at + BATCH_EVENTS]
            if isinstance(operator, StreamJoin):
                operator.process(rows[::2], LEFT)
                operator.process(rows[1::2], RIGHT)
            else:
                operator.process(rows)
            operator.advance(rows[-1][4])
            while operator.due is not None:
                operator.take_due(BATCH_EVENTS)
        flushed = operator.flush()
        if self._form is not None:
            self._form.write(flushed, now_ms)
        self._store.write(flushed.changes, StorePosition(0, now_ms))
        operator.written(now_ms)
        cpu_us, log = (time.process_time() - started_s) * 1e6, flushed.changelog
        size_bytes = sum(len(key or b"") + len(value or b"") for key, value, _ in log)
        return Cost(cpu_us, size_bytes, len(log), sum(value is None for _, value, _ in log))


def measure(setups: list[Setup], arrival: str, *, commit_count: int) -> list[Cost]:
    """The setups commit in turn, so that a busy machine slows all of them alike."""
    counts = [one.live_events if arrival == "live" else BACKLOG_EVENTS for one in setups]
    total = max(MEASURED_EVENTS[arrival], setups[-1].warm_count // 2)
    with ExitStack() as stack:
        folders = [Path(stack.enter_context(TemporaryDirectory())) for _ in setups]
        stores = [stack.enter_context(closing(RocksStore(folder))) for folder in folders]
        runs = [Run(*one) for one in zip(setups, stores, strict=True)]
        for run, setup in zip(runs, setups, strict=True):
            for _ in range(10):
                run.commit(setup.warm_count // 10)
        gc.collect()
        rounds = [
            list(map(Run.commit, runs, counts)) for _ in range(commit_count or total // counts[-1])
        ]
    return [
        Cost(*(sum(column) / len(rounds) / event_count for column in zip(*costs, strict=True)))
        for costs, event_count in zip(zip(*rounds, strict=True), counts, strict=True)
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help="the start of a row's name")
    parser.add_argument("--commits", type=int, default=0, help="measure only so many")
    options = parser.parse_args()
    print(
        "| for each event | CPU | ratio | bytes | ratio | records | deletes |\n" + "|---" * 7 + "|"
    )
    for name, setup in SETUPS.items():
        for arrival in MEASURED_EVENTS if name.startswith(options.only) else ():
            setups = [setup(1), setup(10)]
            one, ten = measure(setups, arrival, commit_count=options.commits)
            print(
                f"| {name}, {arrival} | {one.cpu_us:.1f}, {ten.cpu_us:.1f} µs"
                f" | {ten.cpu_us / one.cpu_us:.2f} | {one.size_bytes:.3g}, {ten.size_bytes:.3g}"
                f" | {ten.size_bytes / one.size_bytes:.2f} | {ten.records:.2g} | {ten.deletes:.2g} |"
            )


def _table(window: WindowKind, panes: Panes | None, store: Store) -> Operator:
    result = Result(READY.result, READY.result_serde.encode)
    fold = Fold(
        "totals", READY.update, READY.init, merge=READY.merge, merges_exactly=True, result=result
    )
    return make_window_table(
        store,
        READY.state_serde,
        fold,
        window,
        emit=ON_CLOSE,
        stream_time_ms=-1,
        on_failure=_refuse,
        panes=panes,
    )


def _first(left: Click, _right: Click) -> Click:
    return left


def _refuse(error: Exception, _row: Row) -> None:
    raise error


if __name__ == "__main__":
    main()
