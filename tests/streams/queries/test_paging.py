"""However a query is cut into pages, over however many partitions: the rows are the same."""

from __future__ import annotations

from itertools import islice
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.queries import query as query_module
from flowlog.streams.queries.paging import Cursor, Rows
from flowlog.streams.queries.query import Page, Query, Row, read_page
from flowlog.streams.state.entry import pack_value
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition, prefix_end
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.windows.keys import span_store_key, store_key
from flowlog.streams.windows.kinds import WindowKind

SIZE_MS = 10
KINDS: dict[str, WindowKind | None] = {
    "no windows": None,
    "tumbling": fl.tumbling(SIZE_MS),
    "hopping": fl.hopping(SIZE_MS, every=3),
    "sliding": fl.sliding(SIZE_MS),
    "session": fl.session(SIZE_MS),
}
keys = st.text("ab\xff", max_size=3).map(lambda text: text.encode("latin-1"))
times = st.integers(0, 60)
found_rows = st.sets(st.tuples(st.integers(0, 2), keys, times, st.integers(0, 9)), max_size=25)


def table(window: WindowKind | None) -> StoreNode:
    topic = fl.App("shop").topic("clicks", key=bytes, value=bytes)
    counts: Any = (
        topic.count(name="counts", window=window) if window else topic.count(name="counts")
    )
    node: StoreNode = counts._as_node()
    return node


def stored(kind: WindowKind | None, key: bytes, start_ms: int, length_ms: int) -> tuple[bytes, int]:
    """Where the row is in the store, and when it ends."""
    if kind is None:
        return key, -1
    if isinstance(kind, type(KINDS["session"]) | type(KINDS["sliding"])):
        return span_store_key(key, start_ms, start_ms + length_ms), start_ms + length_ms
    return store_key(key, start_ms), start_ms + SIZE_MS


@pytest.mark.parametrize("name", KINDS)
@given(
    rows=found_rows,
    prefix=keys,
    since_ms=times,
    length_ms=st.integers(1, 70),
    page_rows=st.integers(1, 4),
    looked_at_max=st.integers(1, 5),
    take=st.integers(1, 9),
)
def test_pages_add_up_to_all_that_was_asked_for(
    name: str,
    rows: set[tuple[int, bytes, int, int]],
    prefix: bytes,
    since_ms: int,
    length_ms: int,
    page_rows: int,
    looked_at_max: int,
    take: int,
) -> None:
    kind, node = KINDS[name], table(KINDS[name])
    until_ms = since_ms + length_ms
    stores = [MemoryStore() for _ in range(3)]
    expected = set()
    for partition, key, start_ms, row_length_ms in rows:
        at, end_ms = stored(kind, key, start_ms, row_length_ms)
        stores[partition].write([(at, pack_value(5, b"7"))], StorePosition())
        is_grid = end_ms == start_ms + SIZE_MS and name in ("tumbling", "hopping")
        touches = start_ms < until_ms and (end_ms > since_ms if is_grid else end_ms >= since_ms)
        if key.startswith(prefix) and (kind is None or touches):
            expected.add((at, partition))

    def read(query: Query, partition: int) -> Page:
        return replace(read_page(stores[partition], node, query), partition=partition)

    asked = Query("counts", prefix, prefix_end(prefix), since_ms, until_ms, limit=page_rows)
    found: list[tuple[bytes, int]] = []
    cursor: Cursor | None = None
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(query_module, "SCANNED_MAX", looked_at_max)
        while True:
            after = None if cursor is None else Cursor.parse(str(cursor))
            piece = Rows(read, asked, range(3), after=after)
            taken = [(row.at, piece.last.partition) for row in islice(piece, take) if piece.last]
            found += taken
            assert len(found) <= len(expected), "rows come again"
            cursor = piece.last
            if len(taken) < take:
                break
    assert found == sorted(expected)


def test_a_row_says_its_key_and_window() -> None:
    store = MemoryStore()
    store.write([(store_key(b"k", 20), pack_value(25, b"3"))], StorePosition(stream_time_ms=30))
    [row] = read_page(store, table(KINDS["tumbling"]), Query("counts")).rows
    assert row == Row(row.at, b"k", b"3", 25, 20, 30, is_closed=True)


@pytest.mark.parametrize("text", ["", "1", "x.YQ", "1.YQ==", "1.é", "-1.a b"])
def test_what_is_no_cursor_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match="not a valid cursor"):
        Cursor.parse(text)
