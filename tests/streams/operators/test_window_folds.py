"""What every window operator does with keyless rows, contexts, failures and its cache."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import Mock

import pytest

from flowlog.streams.operators.fold import Fold, Result, count
from flowlog.streams.operators.windows.window_choice import make_window_table
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.windows.emit import ON_CLOSE, ON_UPDATE, Emit, changes, every
from flowlog.streams.windows.kinds import (
    HoppingWindow,
    SessionWindow,
    SlidingWindow,
    TumblingWindow,
    WindowKind,
)
from flowlog.streams.windows.stored import find_windows

KINDS = [TumblingWindow(10, 7), HoppingWindow(10, 5, 7), SlidingWindow(10, 7), SessionWindow(10, 7)]
COUNT = replace(count("n"), merges_exactly=False)
INT = serde_for(int)


class Table:
    """An operator with its store, its output values and its failures."""

    def __init__(self, kind: WindowKind, emit: Emit, fold: Fold, cache_entries: int = 100) -> None:
        self.kind, self.store, self.failed = kind, MemoryStore(), Mock()
        self.values: list[Any] = []
        self.operator = make_window_table(
            self.store,
            INT,
            fold,
            kind,
            emit=emit,
            stream_time_ms=-1,
            on_failure=self.failed,
            cache_entries=cache_entries,
        )

    def commit(self, time_ms: int, *keys: bytes | None) -> None:
        self.operator.process([(key, 1, time_ms, "message", time_ms) for key in keys])
        updates = list(self.operator.advance(time_ms))
        flushed = self.operator.flush()
        self.store.write(flushed.changes, StorePosition(0, time_ms))
        self.operator.written(time_ms)
        self.values += [update[1] for update in updates + flushed.updates]

    def stored(self) -> set[int]:
        return {INT.decode(one.value) for _, one in find_windows(self.store, self.kind) if one}


@pytest.fixture(
    params=[(kind, emit) for kind in KINDS for emit in (ON_UPDATE, ON_CLOSE, every(3), changes())],
    ids=lambda pair: f"{type(pair[0]).__name__}-{pair[1].when.value}",
)
def create(request: pytest.FixtureRequest) -> partial[Table]:
    return partial(Table, *request.param)


def test_keyless_rows_are_counted_and_dropped(create: partial[Table]) -> None:
    for fold in (COUNT, count("n")):
        table = create(fold)
        table.commit(0, None, b"k", None)
        assert (table.operator.dropped_count, table.stored()) == (2, {1})
        table.failed.assert_not_called()


def test_a_row_without_a_timestamp_is_late(create: partial[Table]) -> None:
    for fold in (COUNT, count("n")):
        table = create(fold)
        table.commit(-1, b"k")
        assert (len(table.operator.late), table.stored()) == (1, set())


def test_the_context_is_bound_before_the_fold_runs(create: partial[Table]) -> None:
    bind = Mock()
    table = create(replace(COUNT, function=lambda *_: bind.call_count, bind=bind))
    table.commit(20, b"k")
    bind.assert_called_once_with("message", b"k", 20)
    assert table.stored() == {1}


def test_a_fold_that_returns_none_fails_and_stores_nothing(create: partial[Table]) -> None:
    table = create(replace(COUNT, function=lambda *_: None))
    table.commit(20, b"k")
    table.commit(100)
    [((error, row), _)] = table.failed.call_args_list
    assert "returned None" in str(error)
    assert (row[0], table.stored(), table.values) == (b"k", set(), [])


def test_a_tombstone_deletes_any_window_but_a_sliding_one(create: partial[Table]) -> None:
    table = create(replace(COUNT, function=lambda n, _: Tombstone if n else 1))
    table.commit(20, b"k")
    table.commit(20, b"k")
    table.commit(100)
    if isinstance(table.kind, SlidingWindow):
        assert "cannot be deleted" in str(table.failed.call_args.args[0])
        assert table.stored() == {1}
    else:
        assert table.stored() == set()
        assert table.values[-1:] in ([], [Tombstone])


def test_results_are_emitted_and_states_are_stored(create: partial[Table]) -> None:
    table = create(replace(count("n"), result=Result(lambda n: -n, INT.encode)))
    table.commit(20, b"k")
    table.commit(100)
    assert (set(table.values), table.stored()) == ({-1}, {1})


def test_a_changed_window_is_written_once_per_commit(create: partial[Table]) -> None:
    for fold in (COUNT, count("n")):
        operator = create(fold).operator
        for _ in range(2):
            operator.process([(b"k", 1, 20, None, 20)])
        assert operator.dirty_count() > 0
        keys = [key for key, _ in operator.flush().changes]
        assert len(keys) == len(set(keys)) > 0
        assert operator.flush().changes == []


def test_the_store_is_read_only_after_the_cache_overflows(create: partial[Table]) -> None:
    for cache_entries, reads in [(100, False), (1, True)]:
        table = create(COUNT, cache_entries)
        table.store.get = get = Mock(wraps=table.store.get)  # type: ignore[method-assign]
        table.commit(20, b"a", b"b")
        for total in (2, 3):
            table.commit(20, b"a", b"b")
            assert (get.called, table.stored()) == (reads, {total})
            get.reset_mock()


def test_a_failed_first_record_creates_no_window(create: partial[Table]) -> None:
    table = create(replace(count("n"), function=Mock(side_effect=ValueError)))
    table.commit(20, b"k")
    table.commit(100)
    assert (table.failed.call_count, table.stored(), table.values) == (1, set(), [])


def test_closed_windows_leave_memory(create: partial[Table]) -> None:
    table = create(COUNT)
    table.commit(20, b"k")
    table.commit(100)
    state = vars(table.operator)
    assert not any(state.get(name) for name in ("_spans", "_windows", "_closed", "_complete"))
    assert list(table.operator._waiting.items()) == []


def test_the_deletion_of_a_suppressed_session_is_emitted_after_a_restart() -> None:
    kind, fold = SessionWindow(10, 7), replace(COUNT, function=lambda n, _: Tombstone if n else 1)
    table = Table(kind, every(3), fold)
    table.commit(20, b"k")
    table.commit(23)
    table.commit(24, b"k")
    table.operator = make_window_table(
        table.store, INT, fold, kind, emit=every(3), stream_time_ms=24, on_failure=table.failed
    )
    table.commit(27)
    assert table.values == [1, Tombstone]
