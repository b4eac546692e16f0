"""Dry-runs an edited or corrected source, before `flowlog dev` or `run` fills its topic anew.

Reading it from its start shows what the topic would hold, and which records would be lost.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from typing import Any

from flowlog.client.bounded import read_records, stable_ranges
from flowlog.streams.connectors.corrections import SourceChange
from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.control.resources.connector_runs import outside_errors, source_run
from flowlog.streams.on_error import STOP
from flowlog.streams.ports import Admin, OutRow
from flowlog.streams.records import UNSET, Rec, Tombstone
from flowlog.streams.topology.graph.connectors import DeclaredSource


@dataclass(frozen=True, slots=True)
class Reread:
    """The result of reading a source again from its start.

    `rows`: empty unless they were asked for. `gone`: the files that it had read, and no longer
    finds.

    lost_count: at least so many other records of its topic would not come again.
    """

    rows: list[OutRow]
    row_count: int
    gone: list[str]
    lost_count: int


def reread(
    admin: Admin,
    source: DeclaredSource,
    changes: Sequence[SourceChange] = (),
    *,
    keeps_rows: bool = True,
) -> Reread:
    """Read a source from its start.

    Raises ConnectorError if the source fails, or has a bad row that would stop the worker.
    """
    run = source_run(admin, source)
    clock = admin.clock
    held = stable_ranges(admin, admin.partitions([source.name]))
    held_count = _row_count(read_records(admin, held), is_table=_is_compacted(admin, source))
    held_count -= sum(change.row_count for change in changes if change.kind == "corrected")
    rows = list[OutRow]()
    count = 0
    gone = set(run.positions)
    if not gone:
        return Reread(rows, 0, [], held_count)
    for change in changes:
        had_no_rows = change.kind == "gone" and not change.row_count
        if had_no_rows or change.kind in ("renamed", "withdrawn"):
            gone.discard(change.name)
    if any(change.kind == "withdrawn" for change in changes):
        held_count = 0  # The user has asked for only the rows that the files have now.
    run = replace(run, positions={}, is_once=True)
    with outside_errors(source), closing(source.source.read(run)) as chunks:
        for chunk in chunks:
            if source.on_error == STOP:
                for bad in chunk.bad_rows:
                    raise ConnectorError(f"source {source.name}: {bad.place}: {bad.error}")
            now_ms = clock.now_ms()
            count += len(chunk.records)
            if keeps_rows:
                rows += [_encoded(source, record, now_ms) for record in chunk.records]
            gone -= chunk.positions.keys()
    return Reread(rows, count, sorted(gone), held_count - count)


def _is_compacted(admin: Admin, source: DeclaredSource) -> bool:
    is_there = source.name in admin.partition_counts()
    return is_there and "compact" in admin.topic_settings(source.name).get("cleanup.policy", "")


def _row_count(records: Iterable[Any], *, is_table: bool) -> int:
    """Count a topic's rows. For a table, only the last record of each key counts."""
    if is_table:
        return sum({record.key: record.value is not None for record in records}.values())
    return sum(1 for _ in records)


def _encoded(source: DeclaredSource, record: Any, now_ms: int) -> OutRow:
    topic = source.topic
    rec = record if type(record) is Rec else Rec(record, None, None, None)
    key = None if rec.key is None or rec.key is UNSET else topic.key_serde_or_text.encode(rec.key)
    is_delete = rec.value is None or rec.value is Tombstone
    at_ms = now_ms if rec.timestamp_ms is None else rec.timestamp_ms
    return key, None if is_delete else topic.value_serde.encode(rec.value), at_ms, rec.headers, None
