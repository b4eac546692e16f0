"""Logs that differ at the same offset and leader epoch."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kio.schema.errors import ErrorCode

from flowlog.broker.replication.forks import find_fork
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.errors import KafkaError
from flowlog.records.batch import RecordBatchView
from flowlog.records.builder import build_batch, seal
from flowlog.records.record import Record
from flowlog.wire.fetch import FetchPartitionResult

from .test_partitions import CLICKS, ME, OTHER, Broker
from .world import run_at_once

SIZES = st.lists(st.integers(1, 4), max_size=8)


def batch(value: bytes, count: int, offset: int = 0, epoch: int = 5) -> bytes:
    return build_batch([Record(None, value, (), 1)] * count, base_offset=offset, leader_epoch=epoch)


def log_of(*parts: tuple[bytes, list[int]]) -> PartitionLog:
    log = Broker(OTHER, ME).partitions.followed[CLICKS, 0].log
    for value, sizes in parts:
        for size in sizes:
            log.append_as_follower(batch(value, size, log.log_end_offset), now_ms=1)
    return log


def fork_after(**answer: object) -> int | None:
    """Of a log with one batch of two records."""

    async def fetch_at(_: RecordBatchView) -> FetchPartitionResult:
        return FetchPartitionResult(0, **{"error_code": 0, **answer})

    found: list[int | None] = []

    async def find() -> None:
        found.append(await find_fork(log_of((b"own", [2])), fetch_at))

    run_at_once(find())
    return found[0]


@given(shared=SIZES, own=SIZES, other=SIZES)
def test_the_first_batch_that_differs_is_found(
    shared: list[int], own: list[int], other: list[int]
) -> None:
    follower = log_of((b"shared", shared), (b"own", own))
    leader = log_of((b"shared", shared), (b"other", [*other, 40]))

    async def fetch_at(wanted: RecordBatchView) -> FetchPartitionResult:
        records = leader.reader.read(wanted.base_offset, max_bytes=0)
        return FetchPartitionResult(0, 0, records=records)

    async def check() -> None:
        assert await find_fork(follower, fetch_at) == (sum(shared) if own else None)

    run_at_once(check())


def test_a_batch_that_the_leader_has_rewritten_or_lacks_is_no_fork() -> None:
    compacted = bytearray(batch(b"own", 1))
    compacted[26] = 1  # The last offset delta.
    seal(compacted)
    assert fork_after(records=batch(b"other", 2)) == 0
    assert fork_after(records=bytes(compacted)) is None
    assert fork_after(records=batch(b"other", 2, offset=2)) is None
    assert fork_after(error_code=ErrorCode.offset_out_of_range) is None
    assert fork_after(error_code=ErrorCode.corrupt_message) is None


def test_a_tail_of_another_epoch_is_left_to_the_next_fetch() -> None:
    assert fork_after(records=batch(b"other", 2, epoch=6)) is None
    assert fork_after(diverging_epoch=(4, 0)) is None


def test_a_broker_that_does_not_lead_is_asked_again() -> None:
    with pytest.raises(KafkaError):
        fork_after(error_code=ErrorCode.not_leader_or_follower)
