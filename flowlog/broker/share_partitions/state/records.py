"""The records of `__share_group_state`: snapshots, and updates applied on top of them.

They store a share group's delivery state for one partition. This module encodes and decodes them,
and merges their *batches*: ranges of offsets with one delivery state and count.

    key    kind i16 | group, topic id 16 bytes, partition i32
    value of kind 0, a whole state    snapshot epoch i32, state epoch i32, leader epoch i32,
                                      start offset i64, created i64, written i64 (ms since 1970),
                                      batches [] | tag 0: complete count i32
    value of kind 1, a change         snapshot epoch i32, leader epoch i32, start offset i64,
                                      batches [] | tag 0: complete count i32
    batch                             first i64, last i64, state i8, count i16

Values are version 0 with flexible fields. A tombstone of kind 0 forgets the state.
Source: ShareSnapshot*.json and ShareUpdate*.json in apache/kafka, share-coordinator.
"""

from __future__ import annotations

import heapq
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple
from uuid import UUID

from flowlog.broker.shard_runtime.machine import CoordinatorRecord
from flowlog.broker.share_partitions.persister import (
    UNINITIALIZED_START_OFFSET,
    UNKNOWN_COMPLETE_COUNT,
    SharePartitionKey,
    StateBatch,
)
from flowlog.wire.record_fields import (
    NO_TAGS,
    VERSION_0,
    FieldReader,
    array,
    integer,
    read_array,
    string,
    tagged,
    to_integer,
    value_of_version_0,
)

type Batches = tuple[StateBatch, ...]
"""Ascending by offset, non-overlapping, with equal adjacent batches merged."""


def combine(before: Batches, updates: Sequence[StateBatch], start_offset: int) -> Batches:
    """The batches after an update, trimmed to the start offset (-1: no trimming).

    `updates` may overlap each other; only the part of `before` that they touch is looked at.
    """
    before = cut(before, start_offset)
    fresh = [update for update in updates if update.last_offset >= start_offset]
    if not fresh:
        return before
    # An adjacent batch may merge with them.
    first = min(update.first_offset for update in fresh) - 1
    last = max(update.last_offset for update in fresh) + 1
    low = bisect_left(before, first, key=_last_offset)
    high = bisect_right(before, last, key=_first_offset)
    merged = _merged([*before[low:high], *fresh], start_offset)
    return (*before[:low], *merged, *before[high:])


def cut(batches: Batches, start_offset: int) -> Batches:
    """The batches from the start offset on."""
    if start_offset == UNINITIALIZED_START_OFFSET or not batches:
        return batches
    kept = batches[bisect_left(batches, start_offset, key=_last_offset) :]
    if kept and kept[0].first_offset < start_offset:
        return (kept[0]._replace(first_offset=start_offset), *kept[1:])
    return kept


def _first_offset(batch: StateBatch) -> int:
    return batch.first_offset


def _last_offset(batch: StateBatch) -> int:
    return batch.last_offset


def _merged(batches: list[StateBatch], start_offset: int) -> list[StateBatch]:
    """Merge overlapping batches by sweeping over their boundaries."""
    batches = [
        whole._replace(first_offset=max(whole.first_offset, start_offset)) for whole in batches
    ]
    batches.sort(key=_first_offset)
    merged: list[StateBatch] = []
    for piece in _pieces(batches):
        if merged and _can_merge(merged[-1], piece):
            merged[-1] = merged[-1]._replace(last_offset=piece.last_offset)
        else:
            merged.append(piece)
    return merged


def _can_merge(left: StateBatch, right: StateBatch) -> bool:
    return left.last_offset + 1 == right.first_offset and left[2:] == right[2:]


def _pieces(batches: Sequence[StateBatch]) -> Iterator[StateBatch]:
    """The ranges between batch boundaries, each with the winning delivery count and state."""
    edges = sorted(_edges(batches))
    open_ones: list[tuple[int, int, int]] = []  # heap of open batches, the winning one first
    position = 0
    for start, end in pairwise(edges):
        while position < len(batches) and batches[position].first_offset <= start:
            batch = batches[position]
            heapq.heappush(
                open_ones, (-batch.delivery_count, -batch.delivery_state, batch.last_offset)
            )
            position += 1
        while open_ones and open_ones[0][2] < start:
            heapq.heappop(open_ones)
        if open_ones:
            count, state, _ = open_ones[0]
            yield StateBatch(start, end - 1, -state, -count)


def _edges(batches: Iterable[StateBatch]) -> set[int]:
    return {edge for batch in batches for edge in (batch.first_offset, batch.last_offset + 1)}


SNAPSHOT: Final = 0
UPDATE: Final = 1

_SNAPSHOT: Final = struct.Struct(">iiiqqq")
_UPDATE: Final = struct.Struct(">iiq")
_BATCH: Final = struct.Struct(">qqbh")


class StoredState(NamedTuple):
    """The durable state of a share partition. Times are milliseconds since 1970."""

    snapshot_epoch: int  # incremented with each snapshot
    state_epoch: int
    leader_epoch: int
    start_offset: int
    batches: Batches = ()
    complete_count: int = UNKNOWN_COMPLETE_COUNT
    created_ms: int = -1
    written_ms: int = -1


class StoredUpdate(NamedTuple):
    """A state update; -1 leaves the leader epoch or start offset unchanged."""

    snapshot_epoch: int  # of the snapshot that it belongs to
    leader_epoch: int
    start_offset: int
    batches: Batches = ()
    complete_count: int = UNKNOWN_COMPLETE_COUNT


class SnapshotRecord(NamedTuple):
    """A snapshot of the state; None deletes it."""

    key: SharePartitionKey
    state: StoredState | None


class UpdateRecord(NamedTuple):
    """The record of a change that applies on top of the state's last snapshot."""

    key: SharePartitionKey
    update: StoredUpdate


StateRecord = SnapshotRecord | UpdateRecord


def encode(record: StateRecord) -> CoordinatorRecord:
    """Raises `ValueError` for a group's id that is too long for its length field."""
    if isinstance(record, UpdateRecord):
        return CoordinatorRecord(_key(UPDATE, record.key), _encode_update(record.update))
    state = record.state
    return CoordinatorRecord(
        _key(SNAPSHOT, record.key), None if state is None else _encode_state(state)
    )


def decode(entry: CoordinatorRecord) -> StateRecord | None:
    """The record; None for a kind that we do not know.

    Raises:
        ValueError: the bytes do not match their version's format.
    """
    fields = FieldReader(entry.key)
    kind = fields.int16()
    if kind not in (SNAPSHOT, UPDATE):
        return None
    key = SharePartitionKey(fields.string(), UUID(bytes=fields.raw(16)), fields.int32())
    if kind == UPDATE:
        return None if entry.value is None else UpdateRecord(key, _decode_update(entry.value))
    return SnapshotRecord(key, None if entry.value is None else _decode_state(entry.value))


def _key(kind: int, key: SharePartitionKey) -> bytes:
    group = string(key.group_id)
    topic = key.topic_id.bytes
    partition = integer(key.partition, 4)
    return integer(kind, 2) + group + topic + partition


def _encode_state(state: StoredState) -> bytes:
    fixed = _SNAPSHOT.pack(
        state.snapshot_epoch,
        state.state_epoch,
        state.leader_epoch,
        state.start_offset,
        state.created_ms,
        state.written_ms,
    )
    return VERSION_0 + fixed + _encode_rest(state.batches, state.complete_count)


def _encode_update(update: StoredUpdate) -> bytes:
    fixed = _UPDATE.pack(update.snapshot_epoch, update.leader_epoch, update.start_offset)
    return VERSION_0 + fixed + _encode_rest(update.batches, update.complete_count)


def _encode_rest(batches: Batches, complete_count: int) -> bytes:
    tags = NO_TAGS
    if complete_count != UNKNOWN_COMPLETE_COUNT:
        tags = tagged(0, integer(complete_count, 4))
    return array(batches, lambda batch: _BATCH.pack(*batch) + NO_TAGS) + tags


def _decode_state(data: bytes) -> StoredState:
    fields = value_of_version_0(data)
    snapshot_epoch, state_epoch, leader_epoch, start_offset, created_ms, written_ms = (
        _SNAPSHOT.unpack(fields.raw(_SNAPSHOT.size))
    )
    batches, complete_count = _decode_rest(fields)
    return StoredState(
        snapshot_epoch,
        state_epoch,
        leader_epoch,
        start_offset,
        batches,
        complete_count,
        created_ms,
        written_ms,
    )


def _decode_update(data: bytes) -> StoredUpdate:
    fields = value_of_version_0(data)
    snapshot_epoch, leader_epoch, start_offset = _UPDATE.unpack(fields.raw(_UPDATE.size))
    return StoredUpdate(snapshot_epoch, leader_epoch, start_offset, *_decode_rest(fields))


def _decode_rest(fields: FieldReader) -> tuple[Batches, int]:
    batches = tuple(read_array(fields, _decode_batch))
    tag = fields.tags().get(0)
    return batches, UNKNOWN_COMPLETE_COUNT if tag is None else to_integer(tag)


def _decode_batch(fields: FieldReader) -> StateBatch:
    batch = StateBatch(*_BATCH.unpack(fields.raw(_BATCH.size)))
    fields.tags()
    return batch
