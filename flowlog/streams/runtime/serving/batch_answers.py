"""Serves a worker's `POST /v1/batches/{table}`, through which SQL queries read a table's rows."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from flowlog.errors import ConfigError
from flowlog.streams.queries.local import LocalTables, ReadOptions
from flowlog.streams.queries.query import Query, Row, window_of
from flowlog.streams.queries.retention import last_expired_start_ms
from flowlog.streams.queries.row_filter import BatchRequest

ROWS_OF_ALL: Final = 40_000
"""The reader holds a batch of each partition at a time."""
ROWS_MIN: Final = 500


def read_batches(
    tables: LocalTables,
    table: str,
    partition_count: int,
    body: bytes,
    entry_of: Callable[[Row], dict[str, Any]],
) -> dict[str, Any]:
    """The next batch of one partition, or the first of each.

    `order` has a text for each entry, by which the reader merges the partitions. See `Page` for `snapshot`.
    `expired` says up to which start and end windows may be past their retention.

    Raises:
        ConfigError: the body is no `BatchRequest` for this table.
        TableMovingError: a partition's worker does not answer.
    """
    try:
        request = msgspec.msgpack.decode(body, type=BatchRequest)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ConfigError(f"the request cannot be read: {error}") from None
    if request.partition is not None and request.partition not in range(partition_count):
        raise ConfigError(f"table {table} has no partition {request.partition}")
    limit = max(ROWS_MIN, ROWS_OF_ALL // partition_count)
    query = Query(table, begin=request.begin, limit=limit, filtered=request.read)
    batches = []
    since_ms = 0
    for partition in range(partition_count) if request.partition is None else [request.partition]:
        page = tables.read_partition(query, partition, ReadOptions())
        since_ms = max(since_ms, page.complete_since_ms)
        batches.append(
            {
                "partition": partition,
                "entries": [{**entry_of(row), "partition": partition} for row in page.rows],
                "order": [row.at.hex() for row in page.rows],
                "next": None if page.next is None else page.next.hex(),
                "snapshot": page.snapshot,
            }
        )
    if not since_ms or (window := window_of(tables.placed(table).node)) is None:
        return {"batches": batches}
    expired = {"start": last_expired_start_ms(window, since_ms), "end": since_ms}
    return {"batches": batches, "expired": expired}
