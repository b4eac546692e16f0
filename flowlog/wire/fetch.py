"""Read Fetch requests and write their responses, versions 4 to 18, by hand. A request has:

    to 14 replica id (4); max wait (4), min bytes (4), max bytes (4), isolation level (1),
    from 7 session id and epoch (4, 4), topics: name or id, partitions (see `_PARTITION_ROWS`),
    from 7 forgotten topics: name or id, partitions (4 each); from 11 rack id

Version 12 made it flexible, version 13 names topics by id, version 15 moved the replica into a
tag. Property tests compare this with the compiled reader.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Sized
from struct import Struct, unpack_from
from typing import Any, Final
from uuid import UUID

import msgspec

from .endpoints import NodeEndpoint, put_last_tags
from .primitives import (
    MALFORMED,
    MAX_ELEMENT_COUNT,
    Buffer,
    ProtocolError,
    claim,
    expect_position,
    put_compact_count,
    put_compact_string,
    put_count,
    put_string,
    put_tag,
    put_uvarint,
    read_compact_count,
    read_compact_string,
    read_nullable_compact_string,
    read_string,
    read_tags,
    skip_tags,
    uuid_bytes,
    uuid_of,
    uvarint,
)

VERSIONS: Final = range(4, 19)
_FIRST_SESSION_VERSION: Final = 7
_FIRST_RACK_VERSION: Final = 11
_FIRST_FLEXIBLE_VERSION: Final = 12
_FIRST_TOPIC_ID_VERSION: Final = 13
_FIRST_REPLICA_TAG_VERSION: Final = 15

HIGH_WATERMARK_UNSUPPORTED: Final = 2**63 - 1
"""The value for a follower that does not report its high watermark (KIP-1166, version 18)."""

_int32: Final = Struct(">i").unpack_from
_int64: Final = Struct(">q").unpack_from
_replica: Final = Struct(">iq").unpack_from
_LEAST_TOPIC_BYTES: Final = 6
_LEAST_COMPACT_TOPIC_BYTES: Final = 3


class FetchPartition(msgspec.Struct):
    """One partition to read; fields missing from a version are -1 or `None`."""

    index: int
    current_leader_epoch: int
    fetch_offset: int
    last_fetched_epoch: int
    log_start_offset: int
    max_bytes: int
    replica_directory_id: UUID | None = None
    high_watermark: int = HIGH_WATERMARK_UNSUPPORTED


class FetchTopic(msgspec.Struct):
    """Partitions of one topic: by name up to version 12, by id after it; the other is `None`."""

    name: str | None
    topic_id: UUID | None
    partitions: list[FetchPartition]


class ForgottenTopic(msgspec.Struct):
    """Partitions that leave an incremental fetch session."""

    name: str | None
    topic_id: UUID | None
    partitions: tuple[int, ...]


class FetchRequest(msgspec.Struct):
    """A decoded Fetch request.

    `replica_id` is -1 for a consumer, and `isolation_level` is 1 for read committed.
    """

    replica_id: int
    max_wait_ms: int
    min_bytes: int
    max_bytes: int
    isolation_level: int
    session_id: int = 0
    session_epoch: int = -1
    topics: list[FetchTopic] = msgspec.field(default_factory=list)
    forgotten_topics: list[ForgottenTopic] = msgspec.field(default_factory=list)
    rack_id: str = ""
    cluster_id: str | None = None
    replica_epoch: int = -1


def read_fetch_request(
    version: int, body: Buffer, elements_max: int = MAX_ELEMENT_COUNT
) -> FetchRequest:
    """Read a request's body; raises `ProtocolError` if it is malformed.

    `elements_max` limits the number of topics and partitions in the request.
    """
    assert version in VERSIONS, f"Fetch version {version}"
    is_short = len(body) == _FOLLOWER_REQUEST.size and elements_max >= 2
    if is_short and version >= _FIRST_REPLICA_TAG_VERSION and (request := _read_follower(body)):
        return request
    read = _read_flexible if version >= _FIRST_FLEXIBLE_VERSION else _read_legacy
    try:
        return read(version, body, elements_max)
    except MALFORMED as error:
        raise ProtocolError(f"malformed fetch request v{version}: {error}") from None


FOLLOWER_TAGS: Final = b"\1\1\1\1\x0d"
"""After a follower's topics: none forgotten, no rack; one tag, number 1, of 13 bytes."""
_FOLLOWER_REQUEST: Final = Struct(">21s B16s B32s 7s iqB")
_FOLLOWER_CONSTANTS: Final = 2, 2, b"\0\0" + FOLLOWER_TAGS, 0
_fields_v15: Final = Struct(">iiibii").unpack
_partition_v12: Final = Struct(">iiqiqi").unpack


def _read_follower(body: Buffer) -> FetchRequest | None:
    """Read a follower's request for one partition, as follows each write; None for any other."""
    fields, topics, topic_id, rows, row, tags, replica_id, replica_epoch, last = (
        _FOLLOWER_REQUEST.unpack(body)
    )
    if (topics, rows, tags, last) != _FOLLOWER_CONSTANTS:
        return None
    request = FetchRequest(replica_id, *_fields_v15(fields))
    request.replica_epoch = replica_epoch
    partition = FetchPartition(*_partition_v12(row))
    request.topics.append(FetchTopic(None, uuid_of(topic_id), [partition]))
    return request


def _first_fields(version: int) -> tuple[Struct, Callable[..., FetchRequest]]:
    """The layout of the fixed fields before the topics, and the request's constructor."""
    session = "ii" if version >= _FIRST_SESSION_VERSION else ""
    if version < _FIRST_REPLICA_TAG_VERSION:
        return Struct(">iiiib" + session), FetchRequest
    return Struct(">iiib" + session), lambda *fields: FetchRequest(-1, *fields)


_FIRST_FIELDS: Final = {version: _first_fields(version) for version in VERSIONS}


def _partition_row(version: int) -> tuple[Struct, Callable[..., FetchPartition]]:
    """The fixed fields of a partition: index, [leader epoch], offset, [last epoch, start], max."""
    if version >= _FIRST_FLEXIBLE_VERSION:
        return Struct(">iiqiqi"), FetchPartition
    if version >= 9:
        return Struct(">iiqqi"), lambda i, epoch, at, start, size: FetchPartition(
            i, epoch, at, -1, start, size
        )
    if version >= 5:
        return Struct(">iqqi"), lambda i, at, start, size: FetchPartition(
            i, -1, at, -1, start, size
        )
    return Struct(">iqi"), lambda i, at, size: FetchPartition(i, -1, at, -1, -1, size)


_PARTITION_ROWS: Final = {version: _partition_row(version) for version in VERSIONS}


def _read_legacy(version: int, body: Buffer, elements_max: int) -> FetchRequest:
    end = len(body)
    budget = [elements_max]
    first, make_request = _FIRST_FIELDS[version]
    request = make_request(*first.unpack_from(body, 0))
    row, make_partition = _PARTITION_ROWS[version]

    def read_count(position: int, least_bytes: int) -> tuple[int, int]:
        (count,) = _int32(body, position)
        claim(count, least_bytes, end - position - 4, budget)
        return count, position + 4

    topic_count, position = read_count(first.size, _LEAST_TOPIC_BYTES)
    for _ in range(topic_count):
        name, position = read_string(body, position, end)
        count, position = read_count(position, row.size)
        stop = position + count * row.size
        rows = row.iter_unpack(body[position:stop])
        request.topics.append(FetchTopic(name, None, [make_partition(*fields) for fields in rows]))
        position = stop
    if version >= _FIRST_SESSION_VERSION:
        topic_count, position = read_count(position, _LEAST_TOPIC_BYTES)
        for _ in range(topic_count):
            name, position = read_string(body, position, end)
            count, position = read_count(position, 4)
            indexes = unpack_from(f">{count}i", body, position)
            request.forgotten_topics.append(ForgottenTopic(name, None, indexes))
            position += 4 * count
    if version >= _FIRST_RACK_VERSION:
        request.rack_id, position = read_string(body, position, end)
    return request


def _read_flexible(version: int, body: Buffer, elements_max: int) -> FetchRequest:
    end = len(body)
    budget = [elements_max]
    first, make_request = _FIRST_FIELDS[version]
    request = make_request(*first.unpack_from(body, 0))
    count, position = read_compact_count(body, first.size)
    claim(count, _LEAST_COMPACT_TOPIC_BYTES, end - position, budget)
    for _ in range(count):
        topic, position = _read_topic(version, body, position, end, budget)
        request.topics.append(topic)
    count, position = read_compact_count(body, position)
    claim(count, _LEAST_COMPACT_TOPIC_BYTES, end - position, budget)
    for _ in range(count):
        forgotten, position = _read_forgotten_topic(version, body, position, end, budget)
        request.forgotten_topics.append(forgotten)
    request.rack_id, position = read_compact_string(body, position, end)
    position = _read_last_tags(version, body, position, end, request)
    return request


def _read_topic_key(
    version: int, body: Buffer, position: int, end: int
) -> tuple[str | None, UUID | None, int]:
    if version >= _FIRST_TOPIC_ID_VERSION:
        return None, uuid_of(bytes(body[position : position + 16])), position + 16
    name, position = read_compact_string(body, position, end)
    return name, None, position


def _read_topic(
    version: int, body: Buffer, position: int, end: int, budget: list[int]
) -> tuple[FetchTopic, int]:
    name, topic_id, position = _read_topic_key(version, body, position, end)
    count, position = read_compact_count(body, position)
    row, make_partition = _PARTITION_ROWS[version]
    claim(count, row.size + 1, end - position, budget)
    partitions = []
    for _ in range(count):
        partition = make_partition(*row.unpack_from(body, position))
        position += row.size
        if body[position]:
            position = _read_partition_tags(version, body, position, end, partition)
        else:
            position += 1
        partitions.append(partition)
    return FetchTopic(name, topic_id, partitions), skip_tags(body, position, end)


def _read_partition_tags(
    version: int, body: Buffer, position: int, end: int, partition: FetchPartition
) -> int:
    known = {17: (0,), 18: (0, 1)}.get(version, ())
    tags, after = read_tags(body, position, end, known)
    if 0 in tags:
        start, stop = tags[0]
        partition.replica_directory_id = uuid_of(bytes(body[start:stop]))  # refuses all but 16
    if 1 in tags:
        start, stop = tags[1]
        (partition.high_watermark,) = _int64(body, start)
        expect_position(start + 8, stop)
    return after


def _read_forgotten_topic(
    version: int, body: Buffer, position: int, end: int, budget: list[int]
) -> tuple[ForgottenTopic, int]:
    name, topic_id, position = _read_topic_key(version, body, position, end)
    count, position = read_compact_count(body, position)
    claim(count, 4, end - position, budget)
    indexes: tuple[Any, ...] = unpack_from(f">{count}i", body, position)
    position = skip_tags(body, position + 4 * count, end)
    return ForgottenTopic(name, topic_id, indexes), position


def _read_last_tags(
    version: int, body: Buffer, position: int, end: int, request: FetchRequest
) -> int:
    if body[position] == 0:
        return position + 1
    known = (0, 1) if version >= _FIRST_REPLICA_TAG_VERSION else (0,)
    tags, after = read_tags(body, position, end, known)
    if 0 in tags:
        start, stop = tags[0]
        request.cluster_id, position = read_nullable_compact_string(body, start, stop)
        expect_position(position, stop)
    if 1 in tags:
        start, stop = tags[1]
        request.replica_id, request.replica_epoch = _replica(body, start)
        expect_position(skip_tags(body, start + 12, stop), stop)
    return after


_FIRST_LOG_START_VERSION: Final = 5
_FIRST_PREFERRED_REPLICA_VERSION: Final = 11
_FIRST_ENDPOINTS_VERSION: Final = 16
_ERROR_MESSAGE_TAG: Final = 27_000

_packed_int32: Final = Struct(">i").pack
_start_v4: Final = Struct(">i").pack
_start_v7: Final = Struct(">ihi").pack
_row_v4: Final = Struct(">ihqq").pack
_row_v5: Final = Struct(">ihqqq").pack
_aborted: Final = Struct(">qq").pack
_compact_aborted: Final = Struct(">qqx").pack
_epoch_end_offset: Final = Struct(">iqx").pack
_leader: Final = Struct(">iix").pack
_snapshot: Final = Struct(">qix").pack

ONE_ROW_START: Final = Struct(">ihi B16s B ihqqq B i")
"""A response of one row without aborted transactions, up to its records; from version 13."""
ONE_ROW_END: Final = b"\0\0\0"
"""The row, the topic and the response have no tags."""

Records = Buffer | Sequence[Sized] | None


class FetchPartitionResult(msgspec.Struct):
    """The response for one partition; versions that lack a field leave it out.

    Attributes:
        aborted_transactions: producer id and first offset of each; `None` for read uncommitted.
        records: encoded batches as one buffer, or a sequence of buffers and placeholders whose
            `len` is their size in bytes; they are passed through unchanged.
        diverging_epoch: epoch and end offset where a follower's log differs (KIP-595).
        current_leader: leader id and epoch, for a client that asked the wrong node (KIP-951).
        snapshot_id: end offset and epoch of the snapshot to fetch instead (KIP-630).
        error_message: why remote storage cannot be read; a tagged field of flowlog's own.
    """

    index: int
    error_code: int = 0
    high_watermark: int = -1
    last_stable_offset: int = -1
    log_start_offset: int = -1
    aborted_transactions: Sequence[tuple[int, int]] | None = None
    preferred_read_replica: int = -1
    records: Records = b""
    diverging_epoch: tuple[int, int] | None = None
    current_leader: tuple[int, int] | None = None
    snapshot_id: tuple[int, int] | None = None
    error_message: str = ""


class FetchTopicResult(msgspec.Struct):
    """The response for one topic: its name is written up to version 12, its id after it."""

    name: str | None
    topic_id: UUID | None
    partitions: Sequence[FetchPartitionResult]


def write_fetch_response(
    version: int,
    topics: Sequence[FetchTopicResult],
    *,
    throttle_time_ms: int = 0,
    error_code: int = 0,
    session_id: int = 0,
    node_endpoints: Sequence[NodeEndpoint] = (),
) -> list[Sized]:
    """Write a response body as a list of buffers and record placeholders, to be sent in order.

    `error_code` and `session_id` exist from version 7; `node_endpoints` have the addresses of all
    `current_leader`s.
    """
    if version >= _FIRST_TOPIC_ID_VERSION and len(topics) == 1 and len(topics[0].partitions) == 1:
        row = topics[0].partitions[0]
        has_tags = (
            node_endpoints
            or row.diverging_epoch
            or row.current_leader
            or row.snapshot_id
            or row.error_message
        )
        if type(row.records) is bytes and row.aborted_transactions is None and not has_tags:
            start = ONE_ROW_START.pack(
                throttle_time_ms,
                error_code,
                session_id,
                2,  # one topic
                uuid_bytes(topics[0].topic_id),
                2,  # one partition
                row.index,
                row.error_code,
                row.high_watermark,
                row.last_stable_offset,
                row.log_start_offset,
                0,  # no aborted transactions
                row.preferred_read_replica,
            )
            return [start + uvarint(len(row.records) + 1), row.records, ONE_ROW_END]
    body = _Body()
    if version >= _FIRST_SESSION_VERSION:
        body.out += _start_v7(throttle_time_ms, error_code, session_id)
    else:
        body.out += _start_v4(throttle_time_ms)
    if version < _FIRST_FLEXIBLE_VERSION:
        _put_legacy_topics(body, version, topics)
        return body.finished()
    put_compact_count(body.out, len(topics))
    for topic in topics:
        _put_topic(body, version, topic)
    put_last_tags(body.out, node_endpoints if version >= _FIRST_ENDPOINTS_VERSION else ())
    return body.finished()


class _Body:
    """A response body in the making: the finished buffers, and `out`, the one being written."""

    __slots__ = ("_done", "out")

    def __init__(self) -> None:
        self._done: list[Sized] = []
        self.out = bytearray()

    def put_records(self, records: Records, *, is_flexible: bool) -> None:
        buffers: Sequence[Sized]
        if records is None:
            size_bytes = -1
            buffers = ()
        elif isinstance(records, Buffer):
            size_bytes = len(records)
            buffers = (records,)
        else:
            size_bytes = sum(map(len, records))
            buffers = records
        if is_flexible:
            put_uvarint(self.out, size_bytes + 1)
        else:
            self.out += _packed_int32(size_bytes)
        if size_bytes > 0:
            self._done.append(self.out)
            self._done += buffers
            self.out = bytearray()

    def finished(self) -> list[Sized]:
        if self.out:
            self._done.append(self.out)
        return self._done


def _put_legacy_topics(body: _Body, version: int, topics: Sequence[FetchTopicResult]) -> None:
    put_count(body.out, len(topics))
    for topic in topics:
        put_string(body.out, topic.name or "")
        put_count(body.out, len(topic.partitions))
        for row in topic.partitions:
            _put_legacy_row(body, version, row)


def _put_legacy_row(body: _Body, version: int, row: FetchPartitionResult) -> None:
    out = body.out
    fields = (row.index, row.error_code, row.high_watermark, row.last_stable_offset)
    if version >= _FIRST_LOG_START_VERSION:
        out += _row_v5(*fields, row.log_start_offset)
    else:
        out += _row_v4(*fields)
    aborted = row.aborted_transactions
    put_count(out, -1 if aborted is None else len(aborted))
    for producer_id, first_offset in aborted or ():
        out += _aborted(producer_id, first_offset)
    if version >= _FIRST_PREFERRED_REPLICA_VERSION:
        out += _packed_int32(row.preferred_read_replica)
    body.put_records(row.records, is_flexible=False)


def _put_topic(body: _Body, version: int, topic: FetchTopicResult) -> None:
    out = body.out
    if version >= _FIRST_TOPIC_ID_VERSION:
        out += uuid_bytes(topic.topic_id)
    else:
        put_compact_string(out, topic.name or "")
    put_compact_count(out, len(topic.partitions))
    for row in topic.partitions:
        _put_row(body, row)
    body.out.append(0)


def _put_row(body: _Body, row: FetchPartitionResult) -> None:
    out = body.out
    out += _row_v5(
        row.index,
        row.error_code,
        row.high_watermark,
        row.last_stable_offset,
        row.log_start_offset,
    )
    aborted = row.aborted_transactions
    put_compact_count(out, -1 if aborted is None else len(aborted))
    for producer_id, first_offset in aborted or ():
        out += _compact_aborted(producer_id, first_offset)
    out += _packed_int32(row.preferred_read_replica)
    body.put_records(row.records, is_flexible=True)
    _put_row_tags(body.out, row)


def _put_row_tags(out: bytearray, row: FetchPartitionResult) -> None:
    tags: list[tuple[int, bytes]] = []
    if row.diverging_epoch is not None:
        tags.append((0, _epoch_end_offset(*row.diverging_epoch)))
    if row.current_leader is not None:
        tags.append((1, _leader(*row.current_leader)))
    if row.snapshot_id is not None:
        tags.append((2, _snapshot(*row.snapshot_id)))
    if row.error_message:
        put_compact_string(text := bytearray(), row.error_message)
        tags.append((_ERROR_MESSAGE_TAG, bytes(text)))
    out.append(len(tags))
    for tag, value in tags:
        put_tag(out, tag, value)


__all__ = [
    "FOLLOWER_TAGS",
    "HIGH_WATERMARK_UNSUPPORTED",
    "ONE_ROW_END",
    "ONE_ROW_START",
    "FetchPartition",
    "FetchPartitionResult",
    "FetchRequest",
    "FetchTopic",
    "FetchTopicResult",
    "ForgottenTopic",
    "NodeEndpoint",
    "read_fetch_request",
    "write_fetch_response",
]
