"""What a partition calls committed, and whom it wakes."""

from __future__ import annotations

import anyio
import pytest
import trio
import trio.testing
from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import PartitionImage
from flowlog.broker.replication import partition as partition_module
from flowlog.broker.replication.partition import READ_COMMITTED, FetchWaiter, Partition
from flowlog.broker.replication.replicas import Replicas
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.errors import KafkaError
from flowlog.records.batch import RecordBatchView
from flowlog.records.builder import build_batch
from flowlog.records.markers import ControlType, EndTransactionMarker, read_end_marker
from flowlog.records.record import Record

from .world import NOW_MS, TOPIC_ID, TransactionalWriter, partition_of

pytestmark = pytest.mark.anyio


def batch(count: int = 1) -> bytes:
    return build_batch([Record(key=None, value=b"v", timestamp_ms=NOW_MS)] * count)


def test_with_one_copy_a_record_is_committed_once_the_log_has_it(directory: LogDirectory) -> None:
    partition = partition_of(directory, LogConfig())
    result = partition.append(batch(3), now_ms=NOW_MS)
    assert partition.is_committed(result.last_offset + 1)
    assert partition.readable_end(READ_COMMITTED) == 3


async def test_with_a_flush_before_each_answer_nobody_reads_or_hears_before_the_disk(
    directory: LogDirectory,
) -> None:
    partition = partition_of(directory, LogConfig(flush_messages=1))
    partition.append(batch(), now_ms=NOW_MS)
    assert not partition.is_committed(1)
    assert partition.high_watermark == 0
    await partition.wait_committed(1)
    assert partition.log.recovery_point == 1
    assert partition.high_watermark == 1


async def test_a_waiting_fetch_wakes_when_enough_bytes_have_come_and_not_before(
    directory: LogDirectory,
) -> None:
    partition = partition_of(directory, LogConfig())
    waiter = FetchWaiter(2 * len(batch()))
    partition.watch(waiter)
    partition.append(batch(), now_ms=NOW_MS)
    assert not waiter.is_awake
    partition.append(batch(), now_ms=NOW_MS)
    assert waiter.is_awake
    with anyio.fail_after(1):
        await waiter.wait(timeout_ms=60_000)


@pytest.mark.parametrize(
    "anyio_backend", [("trio", {"clock": trio.testing.MockClock(autojump_threshold=0)})]
)
async def test_a_fetch_waits_as_long_as_it_said(anyio_backend: object) -> None:
    began_s = anyio.current_time()
    await FetchWaiter(1).wait(timeout_ms=60_000)
    assert anyio.current_time() - began_s == pytest.approx(60)


def test_a_fetch_waiting_on_a_deleted_partition_wakes_at_once(directory: LogDirectory) -> None:
    partition = partition_of(directory, LogConfig())
    waiter = FetchWaiter(10**6)
    partition.watch(waiter)
    partition.wake_all()
    assert waiter.is_awake


@pytest.mark.parametrize(
    ("epoch", "error"),
    [(2, ErrorCode.fenced_leader_epoch), (4, ErrorCode.unknown_leader_epoch)],
    ids=["an older view", "a newer view"],
)
def test_a_client_with_another_view_of_the_leader_is_told(
    directory: LogDirectory, epoch: int, error: ErrorCode
) -> None:
    partition = partition_of(directory, LogConfig())
    partition.check_leader_epoch(3)
    partition.check_leader_epoch(-1)
    with pytest.raises(KafkaError) as caught:
        partition.check_leader_epoch(epoch)
    assert caught.value.error_code is error


def test_an_epoch_ends_where_the_next_one_begins(directory: LogDirectory) -> None:
    partition = partition_of(directory, LogConfig())
    partition.append(batch(2), now_ms=NOW_MS)
    partition.leader_epoch = 5
    partition.append(batch(1), now_ms=NOW_MS)
    assert partition.end_offset_for(3) == (3, 2)
    assert partition.end_offset_for(4) == (3, 2)
    assert partition.end_offset_for(5) == (5, 3)
    assert partition.end_offset_for(9) == (-1, -1)


def test_a_coordinators_marker_is_one_control_record_and_may_be_fenced(
    directory: LogDirectory,
) -> None:
    partition = partition_of(directory, LogConfig())

    def end(epoch: int, coordinator_epoch: int = 5) -> int:
        return partition.append_marker(
            producer_id=9,
            producer_epoch=epoch,
            committed=False,
            coordinator_epoch=coordinator_epoch,
            transaction_version=1,
            now_ms=NOW_MS,
        )

    assert end(epoch=4) == 1
    assert partition.is_committed(1)
    view = RecordBatchView(partition.log.reader.read(0, max_bytes=1000))
    assert (view.producer_id, view.producer_epoch, view.leader_epoch) == (9, 4, 3)
    assert (view.is_control, view.is_transactional) == (True, True)
    assert read_end_marker(view) == EndTransactionMarker(ControlType.ABORT, 5)
    with pytest.raises(KafkaError) as caught:
        end(epoch=3)
    assert caught.value.error_code is ErrorCode.invalid_producer_epoch
    with pytest.raises(KafkaError) as caught:
        end(epoch=4, coordinator_epoch=4)
    assert caught.value.error_code is ErrorCode.transaction_coordinator_fenced
    assert partition.log.log_end_offset == 1


def test_readers_of_committed_records_wait_for_the_marker_and_others_do_not(
    directory: LogDirectory,
) -> None:
    partition = partition_of(directory, LogConfig())
    committed, uncommitted = FetchWaiter(1, reads_committed=True), FetchWaiter(1)
    for waiter in (committed, uncommitted):
        partition.watch(waiter)
    writer = TransactionalWriter(producer_id=9)
    partition.append(writer.batch(0), now_ms=NOW_MS)
    partition.append(batch(), now_ms=NOW_MS)
    assert (uncommitted.is_awake, committed.is_awake) == (True, False)
    assert (partition.high_watermark, partition.last_stable_offset) == (2, 0)
    writer.end(partition, committed=True)
    assert committed.is_awake
    assert partition.last_stable_offset == 3


def test_a_marker_of_one_transaction_wakes_nobody_while_an_older_one_is_open(
    directory: LogDirectory,
) -> None:
    partition = partition_of(directory, LogConfig())
    waiter = FetchWaiter(1, reads_committed=True)
    older, newer = TransactionalWriter(producer_id=8), TransactionalWriter(producer_id=9)
    partition.append(older.batch(0), now_ms=NOW_MS)
    partition.append(newer.batch(0), now_ms=NOW_MS)
    partition.watch(waiter)
    newer.end(partition, committed=True)
    assert not waiter.is_awake
    older.end(partition, committed=False)
    assert waiter.is_awake


async def test_a_marker_counts_when_the_disk_has_it(directory: LogDirectory) -> None:
    partition = partition_of(directory, LogConfig(flush_messages=1))
    writer = TransactionalWriter(producer_id=9)
    partition.append(writer.batch(0), now_ms=NOW_MS)
    await partition.wait_committed(1)
    end_offset = writer.end(partition, committed=True)
    assert not partition.is_committed(end_offset)
    assert partition.last_stable_offset == 1, (
        "the only replica shows the records without their marker"
    )
    await partition.wait_committed(end_offset)
    assert partition.last_stable_offset == end_offset


def test_records_that_are_read_come_with_what_was_aborted_of_them(directory: LogDirectory) -> None:
    partition = partition_of(directory, LogConfig())
    for producer_id in (8, 9):
        writer = TransactionalWriter(producer_id)
        partition.append(writer.batch(0), now_ms=NOW_MS)
        writer.end(partition, committed=False)
    one_batch = partition.log.reader.read(0, max_bytes=1)
    assert partition.aborted_transactions(0, one_batch) == [(8, 0)]
    assert partition.aborted_transactions(0, b"") == []
    everything = partition.log.reader.read(1, max_bytes=10_000)
    assert partition.aborted_transactions(1, everything) == [(8, 0), (9, 2)]
    assert partition.aborted_transactions(2, partition.log.reader.read(2, max_bytes=1)) == [(9, 2)]


def led_with_followers(directory: LogDirectory, config: LogConfig | None = None) -> Partition:
    """A new leader, which was a follower and knows less of what is committed than consumers do."""
    log = directory.create("clicks", TOPIC_ID, 0, config or LogConfig())
    log.append_as_leader(batch(5), leader_epoch=2, now_ms=NOW_MS)
    image = PartitionImage(0, (1, 2), (1, 2), 1, 3, 0)
    return Partition(
        "clicks",
        TOPIC_ID,
        0,
        log,
        leader_epoch=3,
        group_commit=GroupCommit(),
        replicas=Replicas(1, image, log.log_end_offset, 0),
        high_watermark=2,
    )


def test_a_new_leader_names_no_end_before_it_knows_what_was_committed(
    directory: LogDirectory,
) -> None:
    partition = led_with_followers(directory)
    with pytest.raises(KafkaError) as caught:
        partition.check_knows_committed()
    assert caught.value.error_code is ErrorCode.offset_not_available
    partition.on_replica_fetch(2, 5, 1, broker_epoch=7)
    partition.check_knows_committed()
    assert partition.high_watermark == 5


def test_who_has_no_copy_as_far_as_the_leader_knows_is_told(directory: LogDirectory) -> None:
    partition = led_with_followers(directory)
    with pytest.raises(KafkaError) as caught:
        partition.on_replica_fetch(3, 5, 1, broker_epoch=7)
    assert caught.value.error_code is ErrorCode.unknown_leader_epoch


async def test_with_a_flush_before_each_answer_followers_do_not_stand_in_for_the_disk(
    directory: LogDirectory,
) -> None:
    partition = led_with_followers(directory, LogConfig(flush_messages=1))
    partition.on_replica_fetch(2, 5, 1, broker_epoch=7)
    assert partition.high_watermark == 2
    with anyio.fail_after(10):
        await partition.wait_committed(5)
    assert partition.high_watermark == 5
    partition.append(batch(), now_ms=NOW_MS)
    partition.on_replica_fetch(2, 6, 2, broker_epoch=7)
    assert partition.high_watermark == 5


async def test_a_producer_hears_in_time_that_followers_do_not_take_its_records(
    directory: LogDirectory,
) -> None:
    partition = led_with_followers(directory)
    with anyio.fail_after(10), pytest.raises(KafkaError) as caught:
        await partition.wait_committed(5, timeout_ms=1)
    assert caught.value.error_code is ErrorCode.request_timed_out


async def test_nobody_is_waited_for_who_has_the_records_already(
    directory: LogDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(partition_module, "REPLICAS_WAIT_MS", 60_000)
    partition = led_with_followers(directory, LogConfig(flush_messages=1))
    partition.on_replica_fetch(2, 5, 1, broker_epoch=7)
    with anyio.fail_after(20):
        await partition.wait_committed(5)


@pytest.mark.parametrize("anyio_backend", [("trio", {"clock": trio.testing.MockClock()})])
async def test_what_was_committed_in_time_is_acknowledged_however_late_its_producer_is_woken(
    directory: LogDirectory,
) -> None:
    partition = led_with_followers(directory)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(lambda: partition.wait_committed(5, timeout_ms=500))
        await anyio.wait_all_tasks_blocked()
        partition.on_replica_fetch(2, 5, 1, broker_epoch=7)
        clock = trio.lowlevel.current_clock()
        assert isinstance(clock, trio.testing.MockClock)
        clock.jump(1)


@pytest.mark.parametrize(
    "anyio_backend", [("trio", {"clock": trio.testing.MockClock(autojump_threshold=0)})]
)
async def test_a_producer_waits_for_followers_as_long_as_it_said(directory: LogDirectory) -> None:
    partition = led_with_followers(directory)
    began_s = anyio.current_time()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(lambda: partition.wait_committed(5, timeout_ms=10_000))
        await anyio.sleep(5.5)
        partition.on_replica_fetch(2, 5, 1, broker_epoch=7)
    assert anyio.current_time() - began_s == pytest.approx(5.5), (
        "and hears at once that they have them"
    )


def test_a_former_leader_appends_nothing(directory: LogDirectory) -> None:
    """Coordinators and waiting requests may still hold it, but its log is a follower's now."""
    partition = partition_of(directory, LogConfig())
    partition.resign()
    with pytest.raises(KafkaError) as records:
        partition.append(batch(), now_ms=NOW_MS)
    with pytest.raises(KafkaError) as marker:
        TransactionalWriter(7).end(partition, committed=True)
    assert records.value.error_code is marker.value.error_code is ErrorCode.not_leader_or_follower
    assert partition.log.log_end_offset == 0


def test_the_marker_of_the_last_transaction_does_not_refuse_the_next(
    directory: LogDirectory,
) -> None:
    """EndTxn is answered before the markers are written, so the next batch can come first."""
    partition = partition_of(directory, LogConfig())
    first = TransactionalWriter(7).batch(0, epoch=1)
    verification = partition.begin_verification(RecordBatchView(first), is_implicit=True)
    partition.append_marker(
        producer_id=7,
        producer_epoch=1,
        committed=True,
        coordinator_epoch=0,
        transaction_version=2,
        now_ms=NOW_MS,
    )
    assert partition.append(first, now_ms=NOW_MS, verification=verification).base_offset == 1
