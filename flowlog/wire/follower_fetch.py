"""The follower's side of Fetch, version 18: write the request and read the response.

Every replicated write costs each follower one of both. Property tests compare them with the
compiled codec.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from struct import Struct
from typing import Any, Final
from uuid import UUID

import msgspec

from . import codec
from .fetch import (
    FOLLOWER_TAGS,
    HIGH_WATERMARK_UNSUPPORTED,
    ONE_ROW_END,
    ONE_ROW_START,
    FetchPartitionResult,
)
from .primitives import MALFORMED, Buffer, put_compact_count, read_uvarint, uuid_of

API_KEY: Final = 1
VERSION: Final = 18

_start: Final = Struct(">iiixii").pack
_row: Final = Struct(">iiqiqix").pack
_tagged_row: Final = Struct(">iiqiqi3sq").pack
_HIGH_WATERMARK_TAG: Final = b"\1\1\x08"
"""One tag, number 1, of 8 bytes."""
_end: Final = Struct(">5siqx").pack

Wanted = tuple[tuple[int, int, int, int, int, int], int]
"""The first six fields of `FetchPartition`, and its high watermark."""


class FollowerResponse(msgspec.Struct):
    """A Fetch response as a follower reads it.

    The rows come with their topic's id, and have only the fields that a follower uses.
    """

    error_code: int
    session_id: int
    rows: list[tuple[UUID | None, FetchPartitionResult]]


def write_follower_request(
    topics: Mapping[bytes, Sequence[Wanted]],
    *,
    replica_id: int,
    replica_epoch: int,
    max_wait_ms: int,
    max_bytes: int,
    session_id: int,
    session_epoch: int,
) -> bytearray:
    """Write a request that waits for one byte. `topics` has the 16 bytes of each id as keys."""
    out = bytearray(_start(max_wait_ms, 1, max_bytes, session_id, session_epoch))
    put_compact_count(out, len(topics))
    for topic_id, rows in topics.items():
        out += topic_id
        put_compact_count(out, len(rows))
        for row, high_watermark in rows:
            if high_watermark == HIGH_WATERMARK_UNSUPPORTED:
                out += _row(*row)
            else:
                out += _tagged_row(*row, _HIGH_WATERMARK_TAG, high_watermark)
        out.append(0)
    out += _end(FOLLOWER_TAGS, replica_id, replica_epoch)
    return out


def read_follower_response(body: Buffer) -> FollowerResponse:
    """Read a response's body; records are slices of it. Raises `ProtocolError` if it is malformed."""
    try:
        if response := _read_one_row(body):
            return response
    except MALFORMED:
        pass  # It is shorter than one row, or the compiled reader will refuse it too.
    read = codec.read_response(API_KEY, VERSION, body)
    rows = [(topic.topic_id, _row_of(row)) for topic in read.responses for row in topic.partitions]
    return FollowerResponse(read.error_code, read.session_id, rows)


def _read_one_row(body: Buffer) -> FollowerResponse | None:
    """Read the usual response, which has one partition and no error; None for any other."""
    (
        _throttle_time_ms,
        error_code,
        session_id,
        topics,
        topic_id,
        rows,
        index,
        row_error_code,
        high_watermark,
        _last_stable_offset,
        log_start_offset,
        aborted,
        _preferred_read_replica,
    ) = ONE_ROW_START.unpack_from(body)
    if error_code or row_error_code or topics != 2 or rows != 2 or aborted > 1:
        return None  # Counts and sizes are written plus one.
    size, start = read_uvarint(body, ONE_ROW_START.size)
    end = start + size - 1
    if not size or body[end:] != ONE_ROW_END:
        return None
    row = FetchPartitionResult(index, 0, high_watermark, -1, log_start_offset)
    row.records = body[start:end]
    return FollowerResponse(0, session_id, [(uuid_of(topic_id), row)])


def _row_of(read: Any) -> FetchPartitionResult:
    diverging = read.diverging_epoch
    return FetchPartitionResult(
        read.partition_index,
        read.error_code,
        high_watermark=read.high_watermark,
        log_start_offset=read.log_start_offset,
        records=read.records,
        diverging_epoch=(
            (diverging.epoch, diverging.end_offset) if diverging.end_offset >= 0 else None
        ),
    )
