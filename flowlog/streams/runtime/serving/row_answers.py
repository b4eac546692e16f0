"""Formats the rows of a table query as the paged JSON responses of a worker's HTTP API."""

from __future__ import annotations

from typing import Any, Final

from flowlog.streams.queries.paging import Cursor, Rows
from flowlog.streams.queries.query import Row, window_of
from flowlog.streams.queries.retention import incomplete_text
from flowlog.streams.queries.texts import key_field, value_field
from flowlog.streams.topology.graph.nodes import StoreNode

from .http_requests import (
    QueryParameters,
)

ANSWER_BYTES: Final = 16 << 20
LATER_ANSWER: Final = (
    "view {} no longer keeps the answer of the earlier pages, so these rows may be of a later one;"
    " for one whole answer, begin again"
)


def entries_answer(node: StoreNode, scan: Rows, parameters: QueryParameters) -> dict[str, Any]:
    """The next page of a scan, or of an index."""
    rows, after = take_rows(scan, parameters.limit())
    if scan.has_later_answer:
        parameters.warnings.append(LATER_ANSWER.format(node.name))
    entries = [{**row_entry(node, row), "partition": partition} for partition, row in rows]
    copies = [
        {"partition": partition, "position": page.position, "lag": page.lag}
        for partition, page in sorted(scan.pages.items())
        if page.lag is not None
    ]
    answer: dict[str, Any] = {"table": node.name, "entries": entries, "next": after}
    return answer | caveats(node, scan, parameters) | ({"copies": copies} if copies else {})


def row_entry(node: StoreNode, row: Row) -> dict[str, Any]:
    return key_field(node.state_key_serde, row.key) | row_fields(node, row)


def take_rows(scan: Rows, limit: int) -> tuple[list[tuple[int, Row]], str | None]:
    """The next rows with their partitions, and a cursor if there are more."""
    rows: list[tuple[int, Row]] = []
    size_bytes = 0
    last = scan.last or Cursor(b"", -1)
    for row in scan:
        if len(rows) == limit or size_bytes > ANSWER_BYTES:
            return rows, scan.to_hand_out(last)
        assert scan.last is not None
        last = scan.last
        rows.append((last.partition, row))
        size_bytes += len(row.key) + len(row.value)
    return rows, None


def caveats(node: StoreNode, scan: Rows, parameters: QueryParameters) -> dict[str, Any]:
    """The fields that say how an answer differs from what was asked for."""
    since_ms = scan.complete_since_ms
    if since_ms is None:
        return {"warnings": parameters.warnings} if parameters.warnings else {}
    warnings = [*parameters.warnings, incomplete_text(node.name, since_ms)]
    return {"complete_since": since_ms, "warnings": warnings}


def row_fields(node: StoreNode, row: Row) -> dict[str, Any]:
    value = value_field("value", node.result_serde, row.value)
    if not window_of(node):
        return {**value, "timestamp": row.timestamp_ms}
    window = {"start": row.start_ms, "end": row.end_ms}
    return {**window, **value, "timestamp": row.timestamp_ms, "closed": row.is_closed}
