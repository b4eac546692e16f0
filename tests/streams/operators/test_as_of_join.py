"""The as-of join: which version a record gets, when, and what stays in the store."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from flowlog.streams.operators.joins.as_of_join import AsOfJoin
from flowlog.streams.operators.rows import LEFT, RIGHT
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.state.memory import MemoryStore
from tests.streams.operators.commits import commit, size

INT = serde_for(int)


def join_on(store: Any, **options: Any) -> AsOfJoin:
    usual: Any = {"is_inner": False, "history_ms": 10, "grace_ms": 0, "on_failure": None}
    usual |= {"table_count": 1, "input_time": lambda: -1}

    def read(stored):
        return None if (row := stored(0)) is None else INT.decode(row)

    return AsOfJoin("join", store, INT, read, lambda *pair: pair, **usual | options)


def give(
    join: AsOfJoin, side: int, value: Any, at_ms: int, now_ms: int = 0, key: bytes | None = b"k"
) -> list[Any]:
    return [row[1] for row in join.process([(key, value, at_ms, None, now_ms)], side)]


@pytest.mark.parametrize("cache_entries", [0, 99])
@pytest.mark.parametrize("is_inner", [True, False])
def test_a_record_gets_the_version_of_its_time(is_inner: bool, cache_entries: int) -> None:
    store = MemoryStore()
    join = join_on(store, is_inner=is_inner, cache_entries=cache_entries)
    for at_ms, value in (4, b"9"), (-1, b"1"), (2, None), (4, b"4"), (5, b"5"):
        give(join, RIGHT, value, at_ms)
        join.written(0)  # Unflushed versions must stay cached.
        assert len(commit(join, store).changes) == 1
    for at_ms, right in enumerate([1, 1, None, None, 4, 5]):
        assert give(join, LEFT, 7, at_ms) == ([] if is_inner and not right else [(7, right)])
    assert give(join, LEFT, 7, 0, key=None) == ([] if is_inner else [(7, None)])
    assert give(join, RIGHT, b"1", 0, key=None) == []
    assert (join.dropped_count, join.dirty_count(), size(store)) == (1 + is_inner, 0, 4)


def test_records_wait_for_the_grace_in_order_across_restarts() -> None:
    store = MemoryStore()
    for value, at_ms in (9, 5), (8, 5), (7, 5), (6, 4):
        join = join_on(store, grace_ms=3)
        assert give(join, LEFT, value, at_ms, 6) == []
        commit(join, store)
    assert join.held_until_ms() == 8
    assert give(join, RIGHT, b"1", 5, 7) == [(6, None)]
    assert join.advance(8) == [(b"k", (n, 1), 5, None, 8, None) for n in (9, 8, 7)]
    commit(join, store)
    assert (join.held_until_ms(), size(store)) == (None, 1)


@pytest.mark.parametrize(("side", "value"), [(LEFT, 7), (RIGHT, b"3")])
def test_a_version_is_dropped_when_only_late_records_need_it(side: int, value: Any) -> None:
    store = MemoryStore()
    join = join_on(store)
    for at_ms in 1, 5, 14:
        give(join, RIGHT, b"%d" % at_ms, at_ms)
    for now_ms, count in (14, 3), (15, 2):
        give(join, side, value, 14, now_ms)
        commit(join, store)
        assert size(store) == count
    assert [give(join, LEFT, 7, at_ms, 15) for at_ms in (4, 5)] == [[], [(7, 5)]]
    assert (len(join.late), join.dirty_count()) == (1, 0)


def test_unreadable_values_fail_their_record() -> None:
    join = join_on(MemoryStore(), on_failure=(failed := Mock()))
    give(join, RIGHT, b"text", 5)
    assert give(join, LEFT, "text", 1) == give(join, LEFT, 7, 5) == []
    assert [call.args[1][1] for call in failed.mock_calls] == ["text", 7]


@pytest.mark.parametrize(("cache_entries", "scans"), [(3, 1), (2, 3)])
def test_keys_and_versions_count_against_the_cache(cache_entries: int, scans: int) -> None:
    store = Mock(wraps=MemoryStore())
    join = join_on(store, cache_entries=cache_entries)
    store.scan.reset_mock()
    for at_ms in 0, 20, 40, 40:
        give(join, RIGHT, b"1", at_ms, at_ms)
        commit(join, store)
    assert store.scan.call_count == scans
