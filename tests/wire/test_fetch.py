"""The hand-written Fetch codec does what the compiled one does, on any bytes."""

from __future__ import annotations

import random
from typing import Any
from uuid import UUID

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from flowlog.wire import codec, messages
from flowlog.wire.fetch import (
    HIGH_WATERMARK_UNSUPPORTED,
    FetchPartition,
    FetchPartitionResult,
    FetchRequest,
    FetchTopic,
    FetchTopicResult,
    ForgottenTopic,
    NodeEndpoint,
    read_fetch_request,
    write_fetch_response,
)
from flowlog.wire.follower_fetch import read_follower_response, write_follower_request
from flowlog.wire.primitives import ProtocolError
from flowlog.wire.schema import message_schema
from tests.wire.samples import damaged, drawn, examples, filled

FETCH_KEY = 1
VERSIONS = range(4, 19)
every_version = pytest.mark.parametrize("version", VERSIONS)
any_example = settings(
    max_examples=examples(60), deadline=None, suppress_health_check=list(HealthCheck)
)


def _expected(version: int, body: bytes) -> FetchRequest:
    read = codec.read_request(FETCH_KEY, version, body)
    replica_id = read.replica_id if version < 15 else read.replica_state.replica_id
    return FetchRequest(
        replica_id=replica_id,
        max_wait_ms=read.max_wait_ms,
        min_bytes=read.min_bytes,
        max_bytes=read.max_bytes,
        isolation_level=read.isolation_level,
        session_id=read.session_id,
        session_epoch=read.session_epoch,
        topics=[
            FetchTopic(
                topic.topic if version < 13 else None,
                topic.topic_id,
                [_expected_partition(row) for row in topic.partitions],
            )
            for topic in read.topics
        ],
        forgotten_topics=[
            ForgottenTopic(topic.topic if version < 13 else None, topic.topic_id, topic.partitions)
            for topic in read.forgotten_topics_data
        ],
        rack_id=read.rack_id,
        cluster_id=read.cluster_id,
        replica_epoch=read.replica_state.replica_epoch,
    )


def _expected_partition(row: Any) -> FetchPartition:
    return FetchPartition(
        index=row.partition,
        current_leader_epoch=row.current_leader_epoch,
        fetch_offset=row.fetch_offset,
        last_fetched_epoch=row.last_fetched_epoch,
        log_start_offset=row.log_start_offset,
        max_bytes=row.partition_max_bytes,
        replica_directory_id=row.replica_directory_id,
        high_watermark=row.high_watermark,
    )


@any_example
@given(message=drawn("fetch", "request"))
def test_requests_are_read_as_compiled(message: Any) -> None:
    for version in VERSIONS:
        body = codec.write_request(FETCH_KEY, version, message)
        assert read_fetch_request(version, memoryview(body)) == _expected(version, body)


@every_version
def test_damaged_requests_are_read_or_refused_as_compiled(version: int) -> None:
    rng = random.Random(version)
    schema = message_schema("fetch", version, "request")
    body = codec.write_request(FETCH_KEY, version, filled("fetch", "request", schema))
    for _ in range(examples(1_000)):
        _check_both_agree(version, damaged(body, rng))


@every_version
def test_requests_of_other_versions_are_read_or_refused_as_compiled(version: int) -> None:
    for other in VERSIONS:
        schema = message_schema("fetch", other, "request")
        body = codec.write_request(FETCH_KEY, other, filled("fetch", "request", schema))
        _check_both_agree(version, body)


def _check_both_agree(version: int, body: bytes) -> None:
    try:
        expected = _expected(version, body)
    except ProtocolError:
        with pytest.raises(ProtocolError):
            read_fetch_request(version, memoryview(body))
    else:
        assert read_fetch_request(version, memoryview(body)) == expected


@any_example
@given(response=drawn("fetch", "response"), cut=st.integers(0, 8))
def test_responses_are_written_as_compiled(response: Any, cut: int) -> None:
    _check_written_as_compiled(response, cut)


def _check_written_as_compiled(response: Any, cut: int) -> None:
    for version in VERSIONS:
        buffers = write_fetch_response(
            version,
            [
                FetchTopicResult(
                    topic.topic, topic.topic_id, [_row(row, cut) for row in topic.partitions]
                )
                for topic in response.responses
            ],
            throttle_time_ms=response.throttle_time_ms,
            error_code=response.error_code,
            session_id=response.session_id,
            node_endpoints=[
                NodeEndpoint(node.node_id, node.host, node.port, node.rack)
                for node in response.node_endpoints
            ],
        )
        assert b"".join(buffers) == codec.write_response(FETCH_KEY, version, response)


def _row(row: Any, cut: int) -> FetchPartitionResult:
    diverging = (row.diverging_epoch.epoch, row.diverging_epoch.end_offset)
    leader = (row.current_leader.leader_id, row.current_leader.leader_epoch)
    snapshot = (row.snapshot_id.end_offset, row.snapshot_id.epoch)
    aborted = row.aborted_transactions
    records = row.records
    return FetchPartitionResult(
        index=row.partition_index,
        error_code=row.error_code,
        high_watermark=row.high_watermark,
        last_stable_offset=row.last_stable_offset,
        log_start_offset=row.log_start_offset,
        aborted_transactions=aborted and [(a.producer_id, a.first_offset) for a in aborted],
        preferred_read_replica=row.preferred_read_replica,
        records=[records[:cut], records[cut:]] if cut and records is not None else records,
        diverging_epoch=None if diverging == (-1, -1) else diverging,
        current_leader=None if leader == (-1, -1) else leader,
        snapshot_id=None if snapshot == (-1, -1) else snapshot,
        error_message=row.error_message,
    )


@pytest.mark.parametrize("version", [4, 11, 12, 18])
def test_record_bytes_go_out_as_the_buffers_they_are(version: int) -> None:
    one, two, three = bytearray(b"one"), memoryview(b"two"), b"three"
    topic = FetchTopicResult(
        "topic",
        None,
        [
            FetchPartitionResult(0, records=one),
            FetchPartitionResult(1, records=None),
            FetchPartitionResult(2, records=b""),
            FetchPartitionResult(3, records=[two, three]),
        ],
    )
    buffers = write_fetch_response(version, [topic])
    assert [b for b in buffers if b is one or b is two or b is three] == [one, two, three]


def _follower_request(
    row_counts: tuple[int, ...], high_watermark: int = HIGH_WATERMARK_UNSUPPORTED
) -> bytes:
    topics = {
        UUID(int=number).bytes: [
            ((index, 2, 3 << 33, 4, 5 << 33, 6), high_watermark) for index in range(count)
        ]
        for number, count in enumerate(row_counts, 1)
    }
    fields = {"max_wait_ms": 9, "max_bytes": 10, "session_id": 11, "session_epoch": 12}
    return bytes(write_follower_request(topics, replica_id=7, replica_epoch=8 << 33, **fields))


@pytest.mark.parametrize("row_counts", [(), (1,), (2, 200), (1,) * 200])
@pytest.mark.parametrize("high_watermark", [HIGH_WATERMARK_UNSUPPORTED, 0, 2 << 33])
def test_a_follower_writes_its_request_as_compiled(
    row_counts: tuple[int, ...], high_watermark: int
) -> None:
    body = _follower_request(row_counts, high_watermark)
    fields = 2, 3 << 33, 4, 5 << 33, 6, None, high_watermark
    assert codec.write_request(FETCH_KEY, 18, codec.read_request(FETCH_KEY, 18, body)) == body
    topics = [
        FetchTopic(None, UUID(int=n), [FetchPartition(i, *fields) for i in range(count)])
        for n, count in enumerate(row_counts, 1)
    ]
    expected = FetchRequest(7, 9, 1, 10, 0, 11, 12, topics, replica_epoch=8 << 33)
    assert _expected(18, body) == read_fetch_request(18, body) == expected


def _with_each_byte_changed(body: bytes) -> list[bytes]:
    return [
        body[:at] + bytes([byte]) + body[at + 1 :]
        for at in range(len(body))
        for byte in (0, 1, 2, 3, 0x80, 0xFF)
    ]


@every_version
def test_a_damaged_request_of_a_follower_is_read_or_refused_as_compiled(version: int) -> None:
    for body in _with_each_byte_changed(_follower_request((1,))):
        _check_both_agree(version, body)


def _one_row_response(**fields: Any) -> Any:
    m = messages.fetch.response
    usual = {"high_watermark": 2, "last_stable_offset": 3, "log_start_offset": 4}
    usual |= {"partition_index": 1, "preferred_read_replica": 5}
    row = m.PartitionData(**{"aborted_transactions": None, "records": b"abc", **usual, **fields})
    topic = m.FetchableTopicResponse(topic="t", topic_id=UUID(int=6), partitions=(row,))
    return m.FetchResponse(throttle_time_ms=7, session_id=8, responses=(topic,))


@pytest.mark.parametrize(
    "fields",
    [
        *({"records": bytes(size)} for size in (0, 126, 127, 16382, 16383)),
        {"records": None},
        {"error_code": 6},
        {"aborted_transactions": ()},
        {"diverging_epoch": messages.fetch.response.EpochEndOffset(epoch=1, end_offset=0)},
        {"current_leader": messages.fetch.response.LeaderIdAndEpoch(leader_id=1, leader_epoch=2)},
        {"snapshot_id": messages.fetch.response.SnapshotId(end_offset=1, epoch=2)},
        {"error_message": "an object is missing"},
    ],
)
def test_a_response_of_one_row_is_written_and_read_as_compiled(fields: dict[str, Any]) -> None:
    response = _one_row_response(**fields)
    _check_written_as_compiled(response, 0)
    _check_follower_agrees(codec.write_response(FETCH_KEY, 18, response))


@any_example
@given(response=drawn("fetch", "response"))
def test_a_follower_reads_responses_as_compiled(response: Any) -> None:
    _check_follower_agrees(codec.write_response(FETCH_KEY, 18, response))


def test_a_follower_reads_or_refuses_damaged_responses_as_compiled() -> None:
    body = codec.write_response(FETCH_KEY, 18, _one_row_response())
    cut_short = [body[:size] for size in range(len(body))]
    for changed in (*_with_each_byte_changed(body), *cut_short, body + b"\0"):
        _check_follower_agrees(changed)


def _check_follower_agrees(body: bytes) -> None:
    try:
        expected = codec.read_response(FETCH_KEY, 18, body)
    except ProtocolError:
        with pytest.raises(ProtocolError):
            read_follower_response(memoryview(body))
        return
    response = read_follower_response(memoryview(body))
    assert (response.error_code, response.session_id) == (expected.error_code, expected.session_id)
    rows = [(t.topic_id, _row(row, 0)) for t in expected.responses for row in t.partitions]
    for _, row in rows:
        row.last_stable_offset = row.preferred_read_replica = -1
        row.aborted_transactions = row.current_leader = row.snapshot_id = None
        row.error_message = ""  # Only consumers read from remote storage.
        if row.diverging_epoch is not None and row.diverging_epoch[1] < 0:
            row.diverging_epoch = None
    assert response.rows == rows
