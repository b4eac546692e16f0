"""Reads an edited source from its start, to see what its topic would hold. Nothing changes."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass, replace
from typing import Any

from flowlog.client.bounded import read_records, stable_ranges
from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.control.resources.connector_runs import outside_errors, source_run
from flowlog.streams.on_error import STOP
from flowlog.streams.ports import Admin, OutRow
from flowlog.streams.records import UNSET, Rec, Tombstone
from flowlog.streams.topology.connectors import DeclaredSource


@dataclass(frozen=True, slots=True)
class Reread:
    """`gone`: the files that it had read, and no longer finds. `held_count`: the records in its topic."""

    rows: list[OutRow]
    gone: list[str]
    held_count: int


def reread(admin: Admin, source: DeclaredSource) -> Reread:
    """Raises ConnectorError if the source fails, or has a bad row that would stop the worker."""
    run, clock = source_run(admin, source), admin.clock
    held = stable_ranges(admin, admin.partitions([source.name]))
    held_count = sum(1 for _ in read_records(admin, held))
    rows, gone = list[OutRow](), set(run.positions)
    if not gone:
        return Reread(rows, [], held_count)
    run = replace(run, positions={}, is_once=True)
    with outside_errors(source), closing(source.source.read(run)) as chunks:
        for chunk in chunks:
            for bad in chunk.bad_rows if source.on_error == STOP else ():
                raise ConnectorError(f"source {source.name}: {bad.place}: {bad.error}")
            now_ms = clock.now_ms()
            rows += [_encoded(source, one, now_ms) for one in chunk.records]
            gone -= chunk.positions.keys()
    return Reread(rows, sorted(gone), held_count)


def _encoded(source: DeclaredSource, record: Any, now_ms: int) -> OutRow:
    topic, one = source.topic, record if type(record) is Rec else Rec(record, None, None, None)
    key = None if one.key is None or one.key is UNSET else topic.key_serde_or_text.encode(one.key)
    is_delete = one.value is None or one.value is Tombstone
    at_ms = now_ms if one.timestamp_ms is None else one.timestamp_ms
    return key, None if is_delete else topic.value_serde.encode(one.value), at_ms, one.headers, None
