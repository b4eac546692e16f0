"""`python -m benchmarks.streams.changing_rows`: what a change costs when its group has ten times the rows.

It runs one operator on RocksDB, without a broker, with a cache of 1,000 rows. All rows are in one group,
each change alters one result, and a commit follows every 10 changes. The maximum and the top 10 lose their
best row each time, which leaves a trail of tombstones.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from itertools import count, islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import flowlog as fl
from flowlog.streams.operators.changing_rows.group_table import GroupTable
from flowlog.streams.operators.changing_rows.row_join import JoinRules, RowHow, RowJoin
from flowlog.streams.operators.changing_rows.sorted_rows import SortedRows
from flowlog.streams.operators.changing_rows.top_rows import TopRows, TopRules
from flowlog.streams.operators.fold import Fold, Result
from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import LEFT, RIGHT, Row
from flowlog.streams.state.index_values import encode_value
from flowlog.streams.state.rocks import RocksStore
from flowlog.streams.state.store import Store, StorePosition

COMMIT_CHANGES: Final = 10
LOAD_ROWS: Final = 5_000


def _refuse(error: Exception, _row: Any) -> None:
    raise error


OPTIONS: Final[dict[str, Any]] = {"on_failure": _refuse, "cache_entries": 1_000}


@dataclass
class Setup:
    """The first operator takes the rows. `changes` makes them, given the group's size."""

    operators: list[Operator]
    changes: Callable[[int], Iterator[Row]]


def _change(number: int, old: int | None, new: int | None) -> Row:
    before, now = (None if one is None else b"%d" % one for one in (old, new))
    return b"group", (before, now, b"%d" % number, 1), 0, None, 0


def _best_becomes_last(size: int) -> Iterator[Row]:
    return (_change(at % size, at, at + size) for at in count())


def _negated(number: int) -> int:
    return -number


def maximum(first: Store, second: Store) -> Setup:
    ready = fl.agg(most=fl.max(_negated)).for_values(int, subtracts=True)
    result = Result(ready.result, ready.result_serde.encode)
    lists = SortedRows(second, OPTIONS["cache_entries"])
    table = GroupTable(
        first,
        ready.state_serde,
        Fold("max", lambda state, _: state, ready.init, result=result),
        lists=lists,
        decode_row=int,
        columns=ready.sorted_columns,
        drops_empty=True,
        **OPTIONS,
    )
    return Setup([table, lists], _best_becomes_last)


def top(first: Store, _: Store) -> Setup:
    rows = TopRows("top", first, lambda row: encode_value(int(row)), TopRules(10), **OPTIONS)
    return Setup([rows], _best_becomes_last)


def join(how: RowHow, partner_count: int | None, first: Store, _: Store) -> Setup:
    """A left row changes. The right side has so many rows; by default as many as the left one."""
    joined = RowJoin("join", first, JoinRules(how), **OPTIONS)

    def changes(size: int) -> Iterator[Row]:
        joined.process([_change(at, None, at) for at in range(partner_count or size)], RIGHT)
        return (_change(at * 7_919 % size, 0, size + at) for at in count())

    return Setup([joined], changes)


SETUPS: Final[dict[str, Callable[[Store, Store], Setup]]] = {
    "a maximum": maximum,
    "a top 10": top,
    "an outer join with one row": partial(join, "outer", 1),
    "a semi join with as many rows": partial(join, "semi", None),
}


class Run:
    """Feeds a setup, and commits as a task does."""

    def __init__(self, setup: Setup, stores: list[Store], size: int) -> None:
        self._pairs = list(zip(setup.operators, stores, strict=False))
        self._changes = setup.changes(size)
        rows = (_change(at, None, at) for at in range(size))
        self._commit([])
        while some := list(islice(rows, LOAD_ROWS)):
            self._commit(some)

    def measure(self) -> float:
        """The CPU seconds of one commit's changes."""
        rows, started_s = list(islice(self._changes, COMMIT_CHANGES)), time.process_time()
        if not self._commit(rows):
            raise AssertionError("the changes have altered no result")
        return time.process_time() - started_s

    def _commit(self, rows: list[Row]) -> int:
        self._pairs[0][0].process(rows, LEFT)
        result_count = 0
        for operator, store in self._pairs:
            flushed = operator.flush()
            store.write(flushed.changes, StorePosition())
            operator.written(0)
            result_count += len(flushed.updates)
        return result_count


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=10_000, help="of the smaller group")
    parser.add_argument("--commits", type=int, default=2_000)
    options = parser.parse_args()
    sizes = options.rows, 10 * options.rows
    print(
        f"| CPU time for a change | {sizes[0]:,} rows | {sizes[1]:,} rows | ratio |\n|---|---|---|---|"
    )
    for name, make in SETUPS.items():
        with ExitStack() as stack:
            runs = []
            for size in sizes:
                folders = [Path(stack.enter_context(TemporaryDirectory())) for _ in range(2)]
                stores: list[Store] = [stack.enter_context(closing(RocksStore(x))) for x in folders]
                runs.append(Run(make(*stores), stores, size))
            # They commit in turn, so that a busy machine slows both alike.
            rounds = [list(map(Run.measure, runs)) for _ in range(options.commits)]
        change_count = options.commits * COMMIT_CHANGES
        one, ten = (sum(column) / change_count * 1e6 for column in zip(*rounds, strict=True))
        print(f"| {name} | {one:.0f} µs | {ten:.0f} µs | {ten / one:.2f} |")


if __name__ == "__main__":
    main()
