"""`python -m benchmarks.streams.windows`: the operators with windows alone, in records a second.

No broker, no decoding, a store in memory; ten commits in each run, the best of several runs. Time is
CPU time, so that neighbours on the machine count for less.
"""

from __future__ import annotations

import sys
import time
from dataclasses import dataclass
from typing import Any, Final

import flowlog as fl
from flowlog.streams.operators.fold import Fold, Result, count
from flowlog.streams.operators.rows import Row
from flowlog.streams.operators.windows.window_choice import make_window_table
from flowlog.streams.serdes.serde import INT, Serde
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.windows.emit import ON_UPDATE
from flowlog.streams.windows.kinds import WindowKind

KEYS: Final = 1000
BATCHES: Final = 20
BATCH_RECORDS: Final = 2000
RECORDS_A_SECOND: Final = 20_000
"""In event time: 20 a second for each key."""


@dataclass
class Click:
    ms: int


def main(rounds: int = 5) -> None:
    """Print a line for each kind of window and fold."""
    aggregates = fl.agg(n=fl.count(), mean=fl.mean("ms"), p95=fl.quantile("ms", 0.95))
    ready = aggregates.for_values(Click)
    aggregate = Fold(
        "aggregate",
        ready.update,
        ready.init,
        merge=ready.merge,
        merges_exactly=ready.merges_exactly,
        result=Result(ready.result, ready.result_serde.encode),
    )
    user = Fold("user", lambda n, _: n + 1, int, merge=lambda a, b: a + b)
    windows: dict[str, WindowKind] = {
        "tumbling 10s": fl.tumbling("10s", grace="1s"),
        "hopping 10s every 1s": fl.hopping("10s", every="1s", grace="1s"),
        "session 1s": fl.session("1s", grace="1s"),
        "sliding 100ms": fl.sliding("100ms", grace="100ms"),
    }
    print(f"{'':24}{'count':>12}{'a function':>12}{'fl.agg':>12}   records/s")
    for name, window in windows.items():
        speeds = [
            max(measure(window, fold, serde) for _ in range(rounds))
            for fold, serde in ((count("count"), INT), (user, INT), (aggregate, ready.state_serde))
        ]
        print(f"{name:24}" + "".join(f"{speed:12,.0f}" for speed in speeds))


def measure(window: WindowKind, fold: Fold, serde: Serde[Any]) -> float:
    """Records a second of one run."""
    store = MemoryStore()
    table = make_window_table(
        store, serde, fold, window, emit=ON_UPDATE, stream_time_ms=-1, on_failure=_refuse
    )
    batches = [_batch(number) for number in range(BATCHES)]
    started = time.process_time()
    for number, rows in enumerate(batches, start=1):
        stream_time_ms = rows[-1][4]
        table.process(rows)
        table.advance(stream_time_ms)
        if number % (BATCHES // 10) == 0:
            store.write(table.flush().changes, StorePosition(0, stream_time_ms))
            table.written(stream_time_ms)
    return BATCHES * BATCH_RECORDS / (time.process_time() - started)


def _batch(number: int) -> list[Row]:
    rows: list[Row] = []
    for at in range(number * BATCH_RECORDS, (number + 1) * BATCH_RECORDS):
        time_ms = at * 1000 // RECORDS_A_SECOND
        rows.append((b"%d" % (at * 7919 % KEYS), Click(at % 700), time_ms, None, time_ms))
    return rows


def _refuse(error: Exception, _row: Row) -> None:
    raise error


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
