"""A hand-written codec for Produce, versions 3 to 13: the hottest path. A request has:

    transactional id, acks (2), timeout (4), topics: name or id, partitions: index (4), records

Version 9 made it flexible, version 13 names topics by id. Record bytes stay where they are: a
partition's records are a view of the body. Property tests compare this with the compiled reader.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from struct import Struct
from typing import Final
from uuid import UUID

import msgspec

from .endpoints import NodeEndpoint, put_last_tags
from .primitives import (
    MALFORMED,
    MAX_ELEMENT_COUNT,
    Buffer,
    ProtocolError,
    claim,
    put_compact_count,
    put_compact_string,
    put_count,
    put_nullable_compact_string,
    put_nullable_string,
    put_string,
    put_tag,
    read_compact_count,
    read_compact_string,
    read_nullable_compact_string,
    read_nullable_string,
    read_string,
    read_uvarint,
    skip_tags,
    uuid_bytes,
    uuid_of,
)

_FIRST_FLEXIBLE_VERSION: Final = 9
_FIRST_TOPIC_ID_VERSION: Final = 13
VERSIONS: Final = range(3, 14)

_acks_timeout_count: Final = Struct(">hii").unpack_from
_acks_timeout: Final = Struct(">hi").unpack_from
_int32: Final = Struct(">i").unpack_from
_index_length: Final = Struct(">ii").unpack_from

_LEAST_TOPIC_BYTES: Final = 6
_LEAST_PARTITION_BYTES: Final = 8
_LEAST_COMPACT_TOPIC_BYTES: Final = 3
_LEAST_COMPACT_PARTITION_BYTES: Final = 6


class ProduceTopic(msgspec.Struct):
    """Records for one topic: by name up to version 12, by id after it; the other is `None`.

    `partitions` holds partition index and encoded batches, in the request's order.
    """

    name: str | None
    topic_id: UUID | None
    partitions: list[tuple[int, memoryview | None]]


class ProduceRequest(msgspec.Struct):
    """A request to append record batches to partitions.

    `acks` is 0 (no response), 1 (the leader has it) or -1 (all in-sync replicas have it).
    """

    transactional_id: str | None
    acks: int
    timeout_ms: int
    topics: list[ProduceTopic]


def read_produce_request(
    version: int, body: Buffer, elements_max: int = MAX_ELEMENT_COUNT
) -> ProduceRequest:
    """Read a request's body; raises `ProtocolError` if it is malformed.

    `elements_max` limits the number of topics and partitions in the request.
    """
    assert version in VERSIONS, f"Produce version {version}"
    view = body if type(body) is memoryview else memoryview(body)
    try:
        if version < _FIRST_FLEXIBLE_VERSION:
            return _read_legacy(view, elements_max)
        return _read_flexible(view, version, elements_max)
    except MALFORMED as error:
        raise ProtocolError(f"malformed produce request v{version}: {error}") from None


def _read_legacy(body: memoryview, elements_max: int) -> ProduceRequest:
    end = len(body)
    budget = [elements_max]
    transactional_id, position = read_nullable_string(body, 0, end)
    acks, timeout_ms, topic_count = _acks_timeout_count(body, position)
    position += 10
    claim(topic_count, _LEAST_TOPIC_BYTES, end - position, budget)
    topics = []
    for _index in range(topic_count):
        name, position = read_string(body, position, end)
        (partition_count,) = _int32(body, position)
        position += 4
        claim(partition_count, _LEAST_PARTITION_BYTES, end - position, budget)
        partitions, position = _read_legacy_partitions(body, position, end, partition_count)
        topics.append(ProduceTopic(name, None, partitions))
    return ProduceRequest(transactional_id, acks, timeout_ms, topics)


def _read_legacy_partitions(
    body: memoryview, position: int, end: int, count: int
) -> tuple[list[tuple[int, memoryview | None]], int]:
    partitions: list[tuple[int, memoryview | None]] = []
    for _index in range(count):
        index, length = _index_length(body, position)
        position += 8
        if length == -1:
            partitions.append((index, None))
            continue
        stop = position + length
        if length < 0 or stop > end:
            raise ProtocolError(f"records of {length} bytes where {end - position} are left")
        partitions.append((index, body[position:stop]))
        position = stop
    return partitions, position


def _read_flexible(body: memoryview, version: int, elements_max: int) -> ProduceRequest:
    end = len(body)
    budget = [elements_max]
    transactional_id, position = read_nullable_compact_string(body, 0, end)
    acks, timeout_ms = _acks_timeout(body, position)
    topic_count, position = read_compact_count(body, position + 6)
    claim(topic_count, _LEAST_COMPACT_TOPIC_BYTES, end - position, budget)
    topics = []
    for _index in range(topic_count):
        name = topic_id = None
        if version < _FIRST_TOPIC_ID_VERSION:
            name, position = read_compact_string(body, position, end)
        else:
            topic_id = uuid_of(bytes(body[position : position + 16]))
            position += 16
        partition_count, position = read_compact_count(body, position)
        claim(partition_count, _LEAST_COMPACT_PARTITION_BYTES, end - position, budget)
        partitions, position = _read_compact_partitions(body, position, end, partition_count)
        position = skip_tags(body, position, end) if body[position] else position + 1
        topics.append(ProduceTopic(name, topic_id, partitions))
    position = skip_tags(body, position, end) if body[position] else position + 1
    return ProduceRequest(transactional_id, acks, timeout_ms, topics)


def _read_compact_partitions(
    body: memoryview, position: int, end: int, count: int
) -> tuple[list[tuple[int, memoryview | None]], int]:
    partitions: list[tuple[int, memoryview | None]] = []
    for _index in range(count):
        (index,) = _int32(body, position)
        length_plus_one, position = read_uvarint(body, position + 4)
        if length_plus_one == 0:
            partitions.append((index, None))
        else:
            stop = position + length_plus_one - 1
            if stop > end:
                raise ProtocolError(f"records beyond the end, by {stop - end} bytes")
            partitions.append((index, body[position:stop]))
            position = stop
        position = skip_tags(body, position, end) if body[position] else position + 1
    return partitions, position


_FIRST_LOG_START_VERSION: Final = 5
_FIRST_RECORD_ERRORS_VERSION: Final = 8
_FIRST_LEADER_VERSION: Final = 10

_packed_int32: Final = Struct(">i").pack
_row_v3: Final = Struct(">ihqq").pack
_row_v5: Final = Struct(">ihqqq").pack
_NO_ERRORS: Final = b"\0\0\0\0\xff\xff"  # no record errors, a null message
_NO_COMPACT_ERRORS: Final = b"\1\0\0"  # the same, and no tags
_leader: Final = Struct(">iix").pack


class ProducePartitionResult(msgspec.Struct):
    """The response for one partition.

    `record_errors` holds index within the batch and a message; `current_leader` leader id and
    epoch, for a client that asked the wrong node. Versions that lack a field leave it out.
    """

    index: int
    error_code: int = 0
    base_offset: int = -1
    log_append_time_ms: int = -1
    log_start_offset: int = -1
    record_errors: Sequence[tuple[int, str | None]] = ()
    error_message: str | None = None
    current_leader: tuple[int, int] | None = None


class ProduceTopicResult(msgspec.Struct):
    """The response for one topic: its name is written up to version 12, its id after it."""

    name: str | None
    topic_id: UUID | None
    partitions: Sequence[ProducePartitionResult]


def write_produce_response(
    version: int,
    topics: Sequence[ProduceTopicResult],
    *,
    throttle_time_ms: int = 0,
    node_endpoints: Sequence[NodeEndpoint] = (),
) -> bytearray:
    """Write a response's body; `node_endpoints` have the addresses of all `current_leader`s."""
    out = bytearray()
    if version < _FIRST_FLEXIBLE_VERSION:
        out += _packed_int32(len(topics))
        for topic in topics:
            out += _topic_start(version, topic.name, None, len(topic.partitions))
            for row in topic.partitions:
                _put_legacy_row(out, version, row)
        out += _packed_int32(throttle_time_ms)
        return out
    put_compact_count(out, len(topics))
    for topic in topics:
        out += _topic_start(version, topic.name, topic.topic_id, len(topic.partitions))
        for row in topic.partitions:
            _put_row(out, version, row)
        out.append(0)
    out += _packed_int32(throttle_time_ms)
    put_last_tags(out, node_endpoints if version >= _FIRST_LEADER_VERSION else ())
    return out


@lru_cache(maxsize=512)
def _topic_start(version: int, name: str | None, topic_id: UUID | None, row_count: int) -> bytes:
    """The bytes before a topic's rows."""
    out = bytearray()
    if version < _FIRST_FLEXIBLE_VERSION:
        put_string(out, name or "")
        put_count(out, row_count)
        return bytes(out)
    if version < _FIRST_TOPIC_ID_VERSION:
        put_compact_string(out, name or "")
    else:
        out += uuid_bytes(topic_id)
    put_compact_count(out, row_count)
    return bytes(out)


def _put_legacy_row(out: bytearray, version: int, row: ProducePartitionResult) -> None:
    if version < _FIRST_LOG_START_VERSION:
        out += _row_v3(row.index, row.error_code, row.base_offset, row.log_append_time_ms)
        return
    out += _row_v5(
        row.index,
        row.error_code,
        row.base_offset,
        row.log_append_time_ms,
        row.log_start_offset,
    )
    if version < _FIRST_RECORD_ERRORS_VERSION:
        return
    if not row.record_errors and row.error_message is None:
        out += _NO_ERRORS
    else:
        put_count(out, len(row.record_errors))
        for batch_index, message in row.record_errors:
            out += _packed_int32(batch_index)
            put_nullable_string(out, message)
        put_nullable_string(out, row.error_message)


def _put_row(out: bytearray, version: int, row: ProducePartitionResult) -> None:
    out += _row_v5(
        row.index,
        row.error_code,
        row.base_offset,
        row.log_append_time_ms,
        row.log_start_offset,
    )
    leader = row.current_leader if version >= _FIRST_LEADER_VERSION else None
    if not row.record_errors and row.error_message is None and leader is None:
        out += _NO_COMPACT_ERRORS
        return
    put_compact_count(out, len(row.record_errors))
    for batch_index, message in row.record_errors:
        out += _packed_int32(batch_index)
        put_nullable_compact_string(out, message)
        out.append(0)
    put_nullable_compact_string(out, row.error_message)
    if leader is None:
        out.append(0)
    else:
        out.append(1)
        put_tag(out, 0, _leader(*leader))


__all__ = [
    "NodeEndpoint",
    "ProducePartitionResult",
    "ProduceRequest",
    "ProduceTopic",
    "ProduceTopicResult",
    "read_produce_request",
    "write_produce_response",
]
