"""Filter pushdown for SQL queries: reads a store snapshot's rows for `RowFilter`s, in store order.

Where no index can be used, because it is being built or matches very many rows, it scans instead.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from collections.abc import Generator, Iterator, Sequence
from contextlib import suppress
from heapq import merge
from operator import itemgetter
from typing import Any, Final

from msgspec.structs import replace

from flowlog.errors import ConfigError
from flowlog.streams.errors import IndexBuildingError, StateError
from flowlog.streams.serdes.serde import STR, Serde
from flowlog.streams.state.index_values import NAIVE_TIME, NONE, encode_value, values_in
from flowlog.streams.state.store import StoreSnapshot
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.windows.keys import pack_start
from flowlog.streams.windows.kinds import SpanWindow
from flowlog.streams.windows.stored import TIME_MAX_MS, stored_starts

from .index_choice import IndexPlan, index_plans
from .index_entries import INDEX_FAILED, IndexEntries
from .query import Query, Row, scan_rows, stored_row
from .row_filter import AFTER, END, KEY, START, RowFilter, RowOrder, ValueRange
from .texts import key_from_text

COLLECTED_MAX: Final = 100_000
"""The keys that an index gives are sorted in memory. With more, the partition is scanned."""
_PLAIN_KEYS: Final = ("str", "text", "json", "int", "int32", "int64")
"""The formats in which a key's text tells its bytes."""

Found = tuple[bytes, Row | None]
"""A store key and its row. None stands for work without a row, so that a page can end there."""
_NO_ROW: Final[Found] = b"", None


def filtered_rows(
    snapshot: StoreSnapshot, node: StoreNode, filters: Sequence[RowFilter]
) -> Iterator[Row | None]:
    """Yield each row that passes any of the filters once; see `Found` for None."""
    last = None
    streams = (_FilterReader(snapshot, node, row_filter).rows() for row_filter in filters)
    for store_key, row in merge(*streams, key=itemgetter(0)):
        yield None if store_key == last else row
        last = last if row is None else store_key


class _FilterReader:
    """A reader of the rows for one filter: by their keys, through an index, or with a scan."""

    def __init__(self, snapshot: StoreSnapshot, node: StoreNode, wanted: RowFilter) -> None:
        has_text_keys = node.state_key_serde == STR
        checked = {START, END, KEY} if has_text_keys else {START, END}
        if KEY in wanted.conditions and not has_text_keys:
            wanted = replace(wanted, limit=None, from_key=b"", to_key=None)
        self._snapshot = snapshot
        self._node = node
        self._wanted = wanted
        self._checks = [
            condition for condition in wanted.conditions.items() if condition[0] in checked
        ]
        self._time_ms = snapshot.position().closing_ms
        self._has_spans = isinstance(node.window, SpanWindow)
        since_ms = min(wanted.since_ms, TIME_MAX_MS)
        until_ms = TIME_MAX_MS if wanted.until_ms is None else wanted.until_ms
        self._query = Query(node.name, wanted.from_key, wanted.to_key, since_ms, until_ms)

    def rows(self) -> Iterator[Found]:
        wanted = self._wanted
        serde = self._node.state_key_serde
        if not all(wanted.conditions.values()):
            return
        if wanted.keys is not None and serde.format in _PLAIN_KEYS:
            yield from self._of_keys(
                {key for text in wanted.keys for key in _spellings(serde, text)}
            )
            return
        for plan in index_plans(self._node, wanted):
            if (store_keys := (yield from self._collect(plan))) is not None:
                for store_key in sorted(store_keys):
                    yield store_key, self._row(store_key, self._snapshot.get(store_key) or b"")
                return
        if wanted.limit is None or len(self._checks) < len(wanted.conditions):
            yield from self._scan(self._query)
        else:
            yield from self._limited_scan(wanted.limit, wanted.order)

    # By key and window

    def _scan(self, query: Query) -> Iterator[Found]:
        scanned = scan_rows(self._snapshot, self._node, query)
        if not self._checks:
            return scanned
        return (
            (store_key, row if row and self._passes(row) else None) for store_key, row in scanned
        )

    def _passes(self, row: Row) -> bool:
        values = {KEY: row.key.decode(errors="replace"), START: row.start_ms, END: row.end_ms}
        return all(_is_in(encode_value(values[name]), ranges) for name, ranges in self._checks)

    def _of_keys(self, keys: set[bytes]) -> Iterator[Found]:
        if self._has_spans:  # They are stored by time alone, so one scan serves all keys.
            scanned = self._scan(self._query)
            return (
                (store_key, row if row and row.key in keys else None) for store_key, row in scanned
            )
        queries = (replace(self._query, from_key=key, to_key=key + b"\0") for key in keys)
        return merge(*map(self._scan, queries), key=itemgetter(0))

    def _limited_scan(self, limit: int, order: RowOrder | None) -> Iterator[Found]:
        """A scan that leaves out rows if the store is in the order that is asked for."""
        node = self._node
        is_by_key = node.window is None and node.state_key_serde == STR
        if order is None or (is_by_key and order.column == KEY and not order.is_descending):
            for store_key, row in self._scan(self._query):
                yield store_key, row
                if (limit := limit - (row is not None)) == 0:
                    return
        elif node.window is not None and not self._has_spans and order.column == START:
            yield from self._outer_windows(limit, is_descending=order.is_descending)
        else:
            yield from self._scan(self._query)

    def _outer_windows(self, limit: int, *, is_descending: bool) -> Iterator[Found]:
        """The first or last windows that have so many rows together."""
        starts = []
        taken = []
        for start_ms in stored_starts(self._node.visible(self._snapshot)):
            starts.append(start_ms)
            yield _NO_ROW
        for start_ms in reversed(starts) if is_descending else starts:
            until_ms = min(start_ms + 1, self._query.until_ms)
            taken.append(replace(self._query, begin=pack_start(start_ms), until_ms=until_ms))
            for _, row in self._scan(taken[-1]):
                limit -= row is not None
                yield _NO_ROW
            if limit <= 0:
                break
        for query in reversed(taken) if is_descending else taken:
            yield from self._scan(query)

    # By an index

    def _collect(self, plan: IndexPlan) -> Generator[Found, None, set[bytes] | None]:
        """Returns the store keys of the rows, or None if the index is of no use."""
        store_keys = set[bytes]()
        try:
            entries = IndexEntries(self._snapshot, self._node, plan.name)
            for begin in (prefix + NAIVE_TIME for prefix in plan.time_prefixes):
                if any(entries.scan(begin, begin + AFTER, is_descending=False)):
                    return None
            for prefix in plan.prefixes:
                for store_key in self._indexed(entries, plan, prefix):
                    yield _NO_ROW
                    if store_key is not None:
                        store_keys.add(store_key)
                    if len(store_keys) > COLLECTED_MAX:
                        return None
        except IndexBuildingError:
            return None
        except StateError as error:
            if error.code != INDEX_FAILED:
                raise
            return None
        return store_keys

    def _indexed(
        self, entries: IndexEntries, plan: IndexPlan, prefix: bytes
    ) -> Iterator[bytes | None]:
        """The store key of each entry behind a prefix, or None if its row does not pass."""
        limit, order = (self._wanted.limit, self._wanted.order) if plan.is_limited else (None, None)
        count = 0
        tied = b""
        is_descending = order is not None and order.is_descending
        for low, high in plan.ranges if order is None else _in_order(plan.ranges, order):
            scanned = entries.scan(prefix + low, prefix + high, is_descending=is_descending)
            for entry, store_key, stored in scanned:
                if not entry.startswith(tied):
                    return
                if self._checks and not self._passes(self._row(store_key, stored)):
                    yield None
                    continue
                yield store_key
                if (count := count + 1) == limit:
                    if order is None:
                        return
                    tied = prefix + next(values_in(entry[len(prefix) :]))

    def _row(self, store_key: bytes, stored: bytes) -> Row:
        return stored_row(
            self._node, store_key, stored, self._time_ms, store=self._snapshot, place=store_key
        )


def _is_in(value: bytes, ranges: Sequence[ValueRange]) -> bool:
    index = bisect_right(ranges, value, key=itemgetter(0))
    return index > 0 and value < ranges[index - 1][1]


def _in_order(ranges: Sequence[ValueRange], order: RowOrder) -> list[ValueRange]:
    """Sort ranges as the ORDER BY asks.

    An index has None at its end, while SQL puts nulls first or last in either direction.
    """
    values = [(low, min(high, NONE)) for low, high in ranges if low < NONE]
    values.sort(reverse=order.is_descending)
    nulls = [(NONE, AFTER)] if _is_in(NONE, ranges) else []
    return nulls + values if order.has_nulls_first else values + nulls


def _spellings(serde: Serde[Any], text: str) -> set[bytes]:
    """The bytes that SQL shows as this key. An app may spell its keys with JSON's quotes."""
    keys = {text.encode()}
    if serde != STR:
        keys.add(json.dumps(text, ensure_ascii=False).encode())
        with suppress(ConfigError):
            keys.add(key_from_text(serde, text))
    return keys
