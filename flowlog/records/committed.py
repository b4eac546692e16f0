"""Implements a consumer's `read_committed`: picks the committed batches out of a partition's fetch.

A broker sends its log as it is: with markers, with the batches of aborted transactions, which it
lists, with batches that compaction has emptied, and with a last batch that the size limit cuts off.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from struct import Struct
from typing import Final
from zlib import crc32

from .batch import (
    HEADER_BYTES,
    LENGTH_PREFIX_BYTES,
    MAGIC,
    Buffer,
    CorruptBatchError,
    RecordBatchView,
)
from .compression import decompress
from .markers import ControlType, read_end_marker

MAGIC_POSITION: Final = 16
"""The same in all formats."""
_OLD_START: Final = Struct(">8xiI")
"""The size and the checksum of a message in format 0 or 1."""


class OldFormatError(CorruptBatchError):
    """The error for a message that is intact, but has a format from before Kafka 0.11."""


@dataclass(slots=True)
class CommittedBatches:
    """The committed batches of one partition's fetch, whole and with verified checksums.

    The first may begin before the fetched offset.
    """

    next_offset: int
    """Where the next fetch starts: after markers and aborted batches too."""
    batches: list[RecordBatchView] = field(default_factory=list)
    epoch_starts: dict[int, int] = field(default_factory=dict)
    """The first offset that was read in each leader epoch."""
    damage: CorruptBatchError | None = None
    """Why the batch at `next_offset` cannot be read. Nothing after it was looked at."""


def read_committed(
    data: Buffer, offset: int, aborted: Iterable[tuple[int, int]]
) -> CommittedBatches:
    """Find the committed batches in what a fetch has returned.

    `offset`: the one that was fetched. `aborted`: pairs of producer id and first offset.
    """
    found = CommittedBatches(offset)
    upcoming = sorted(((first, producer_id) for producer_id, first in aborted), reverse=True)
    aborting: set[int] = set()
    position = 0
    try:
        while (batch := _whole_batch(data, position)) is not None:
            next_offset = batch.next_offset
            # The checksum does not cover the base offset.
            if next_offset <= found.next_offset or (
                position and batch.base_offset < found.next_offset
            ):
                raise CorruptBatchError(f"a batch goes back to offset {batch.base_offset}")
            while upcoming and upcoming[-1][0] < next_offset:
                aborting.add(upcoming.pop()[1])
            if batch.is_control:
                if batch.producer_id in aborting and _is_abort(batch):
                    aborting.remove(batch.producer_id)
            elif batch.record_count and not (
                batch.producer_id in aborting and batch.is_transactional
            ):
                found.batches.append(batch)
            found.epoch_starts.setdefault(batch.leader_epoch, found.next_offset)
            found.next_offset = next_offset
            position += batch.size_bytes
    except CorruptBatchError as error:
        found.damage = error
    return found


def _whole_batch(data: Buffer, position: int) -> RecordBatchView | None:
    left_bytes = len(data) - position
    if left_bytes > MAGIC_POSITION and (magic := data[position + MAGIC_POSITION]) != MAGIC:
        size, checksum = _OLD_START.unpack_from(data, position)
        if magic < MAGIC and size > left_bytes - LENGTH_PREFIX_BYTES:
            return None
        end = position + LENGTH_PREFIX_BYTES + size
        is_intact = magic < MAGIC and crc32(data[position + MAGIC_POSITION : end]) == checksum != 0
        kind = OldFormatError if is_intact else CorruptBatchError
        raise kind(f"record format {magic} is not {MAGIC}, that of Kafka since 0.11")
    if left_bytes < HEADER_BYTES:
        return None
    batch = RecordBatchView(data, position)
    if batch.size_bytes > left_bytes:
        return None
    batch.check_whole()
    batch.check_crc()
    return batch


def _is_abort(batch: RecordBatchView) -> bool:
    marker = read_end_marker(batch) if batch.record_count else None
    return marker is not None and marker.type is ControlType.ABORT


def header_and_body(batch: RecordBatchView, *, max_bytes: int) -> tuple[Buffer, Buffer]:
    """A batch as the native codec takes it: its header, and its records uncompressed.

    Raises:
        CorruptBatchError: the records cannot be decompressed.
        DecompressedTooLargeError: they expand to more than `max_bytes`.
    """
    encoded = batch.encoded
    body = decompress(batch.codec, encoded[HEADER_BYTES:], max_bytes=max_bytes)
    return encoded[:HEADER_BYTES], body
