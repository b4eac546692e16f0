"""Table-table joins, and the lookups that tables answer."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.streams.operators.joins.table_join import TableJoin
from flowlog.streams.operators.rows import How, Row
from flowlog.streams.operators.tables.source_table import SourceTable
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.serde import STR
from flowlog.streams.state.entry import Flushed
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition


def refuse(error: Exception, _row: Row) -> None:
    raise error


def joined(left: str | None, right: str | None) -> Any:
    return Tombstone if right == "none" else f"{left}+{right}"


class Tables:
    """Two source tables and their join, each with a store; everything is lost in a crash but these."""

    def __init__(self, how: How) -> None:
        self.how = how
        self.stores = [MemoryStore(), MemoryStore(), MemoryStore()]
        self.make()

    def make(self) -> None:
        left, right, result = self.stores
        self.sides = [SourceTable(store, STR, cache_entries=2) for store in (left, right)]
        self.join = TableJoin(
            result,
            STR,
            joined,
            self.sides[0].value_of,
            self.sides[1].value_of,
            how=self.how,
            on_failure=refuse,
            cache_entries=2,
        )

    def set(self, side: int, key: bytes, value: str | None, timestamp_ms: int) -> None:
        encoded = None if value is None else value.encode()
        self.sides[side].process([(key, encoded, timestamp_ms, None, timestamp_ms)])

    def flush(self) -> list[Flushed]:
        flushed = [side.flush() for side in self.sides]
        for one in flushed:
            self.join.process(one.updates)
        return [*flushed, self.join.flush()]

    def commit(self) -> Flushed:
        flushed = self.flush()
        for store, one in zip(self.stores, flushed, strict=True):
            store.write(one.changes, StorePosition())
        for table in (*self.sides, self.join):
            table.written(0)
        return flushed[2]


def test_a_result_has_the_later_time_and_goes_once() -> None:
    tables = Tables("inner")
    tables.set(0, b"k", "a", 5)
    assert tables.commit() == Flushed()
    tables.set(1, b"k", "b", 3)
    assert tables.commit().updates == [(b"k", "a+b", 5, b"a+b", None)]
    tables.set(0, b"k", None, 7)
    flushed = tables.commit()
    assert flushed.updates == [(b"k", Tombstone, 7, None, b"a+b")]
    assert flushed.changelog == [(b"k", None, 7)]
    tables.set(1, b"k", None, 8)
    assert tables.commit() == Flushed()


def test_both_sides_that_change_in_one_commit_give_one_update() -> None:
    tables = Tables("outer")
    tables.set(0, b"k", "a", 1)
    tables.set(1, b"k", "b", 2)
    assert tables.commit().updates == [(b"k", "a+b", 2, b"a+b", None)]


changes = st.tuples(
    st.integers(0, 1),
    st.sampled_from([b"", b"a", b"b", b"c"]),
    st.sampled_from([None, "x", "none"]),
)


@given(
    st.sampled_from(["inner", "left", "outer"]),
    st.lists(changes | st.sampled_from(["commit", "crash"]), max_size=30),
)
def test_updates_add_up_to_the_join_of_both_tables(how: How, steps: Iterable[Any]) -> None:
    tables = Tables(how)
    sides: list[dict[bytes, str]] = [{}, {}]
    result: dict[bytes, Any] = {}
    since_commit: list[Any] = []
    for time_ms, step in enumerate([*steps, "commit"]):
        if step == "crash":
            tables.flush()
            tables.make()
            for again in since_commit:
                tables.set(*again)
            continue
        if step != "commit":
            side, key, value = step
            tables.set(side, key, value, time_ms)
            since_commit.append((side, key, value, time_ms))
            sides[side].pop(key, None)
            if value is not None:
                sides[side][key] = value
        expected: dict[bytes, Any] = {}
        for key in {**sides[0], **sides[1]}:
            left, right = (side.get(key) for side in sides)
            has_left, has_right = left is not None, right is not None
            if (has_left or how == "outer") and (has_right or how != "inner"):
                value = joined(left, right)
                expected |= {} if value is Tombstone else {key: value}
            assert [side.value_of(key)[0] for side in tables.sides] == [left, right]
        for key in (b"", b"a", b"b", b"c"):
            assert tables.join.value_of(key)[0] == expected.get(key)
        if step == "commit":
            for key, value, _, _, _ in tables.commit().updates:
                if value is Tombstone:
                    del result[key]
                else:
                    assert result.get(key) != value
                    result[key] = value
            since_commit.clear()
            assert result == expected


def test_a_key_whose_function_raises_stays_as_it_was() -> None:
    values: dict[bytes, tuple[Any, int]] = {b"k": ("1", 1)}
    failed: list[Any] = []
    join = TableJoin(
        MemoryStore(),
        STR,
        lambda left, _: f"{10 // int(left)}",
        values.__getitem__,
        values.__getitem__,
        on_failure=lambda _, row: failed.append(row[1]),
    )
    join.process([(b"k",)])
    assert join.flush().updates == [(b"k", "10", 1, b"10", None)]
    values[b"k"] = ("0", 2)
    join.process([(b"k",)])
    assert join.flush() == Flushed()
    assert failed == [("0", "0")]


@pytest.mark.parametrize("is_committed", [True, False])
def test_who_looks_a_value_up_cannot_change_it(is_committed: bool) -> None:
    store = MemoryStore()
    table = SourceTable(store, serde_for(list[int]))
    table.process([(b"k", b"[1]", 4, None, 4)])
    if is_committed:
        store.write(table.flush().changes, StorePosition())
        table.written(0)
    value, timestamp_ms = table.value_of(b"k")
    value.append(2)
    assert timestamp_ms == 4
    assert table.value_of(b"k") == ([1], 4)
