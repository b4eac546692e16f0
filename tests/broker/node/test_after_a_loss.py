"""Records were lost, and the operator went on: no record that is written afterwards is lost, too."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path
from typing import Any
from unittest.mock import patch

import anyio
import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.coordinators.lifecycle import Coordinators
from flowlog.errors import ConfigError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import messages
from tests.broker.disk_client import NOW_MS, create, produce, read
from tests.broker.local_broker import LocalBroker
from tests.broker.node.test_data_folders import (
    METADATA,
    NONE,
    RESTORE,
    START_ANEW,
    Running,
    new_producer,
    send_idempotently,
)
from tests.broker.raw_client import RawClient
from tests.broker.share_partitions.member import ACCEPT, jobs_again, jobs_in

pytestmark = [pytest.mark.anyio, pytest.mark.thorough]


@pytest.fixture
async def data(tmp_path: Path) -> Path:
    """A data directory with three records in the topic "a"."""
    async with Running(tmp_path / "data") as client:
        assert await create(client, "a") is NONE
        assert await produce(client, "a", b"0", b"1", b"2") is NONE
    return tmp_path / "data"


def partition_folder(data: Path) -> Path:
    [folder] = [path for path in data.glob("*-0") if path.name != METADATA]
    return folder


def segment_files(data: Path) -> set[Path]:
    return set(data.glob("*/*.log"))


def remove_partition(data: Path) -> None:
    shutil.rmtree(partition_folder(data))


def copy_of(data: Path) -> Path:
    """A backup; of a running broker it is what `kill -9` leaves."""
    return Path(shutil.copytree(data, data.with_name("copy")))


@pytest.mark.parametrize("count", [1, 5], ids=["shorter", "longer"])
async def test_checkpoints_of_a_lost_log_do_not_apply_to_the_new_one(
    data: Path, count: int
) -> None:
    m = messages.delete_records
    rows = (m.DeleteRecordsPartition(partition_index=0, offset=2),)
    trim = m.DeleteRecordsRequest(topics=(m.DeleteRecordsTopic(name="a", partitions=rows),))
    async with Running(data) as client:
        assert (await client.call(21, 2, trim)).topics[0].partitions[0].low_watermark == 2
    remove_partition(data)
    async with Running(data, settings=START_ANEW) as client:
        assert await produce(client, "a", *[b"new"] * count) is NONE
        killed = copy_of(data)
    async with Running(killed) as client:
        assert await read(client, "a") == [b"new"] * count


@pytest.mark.parametrize("how", ["removed", "damaged"])
async def test_a_new_metadata_log_survives_a_crash(data: Path, how: str) -> None:
    async with Running(data) as client:
        assert await create(client, "makes-the-old-log-longer", 50) is NONE
    log = data / METADATA / f"{0:020}.log"
    if how == "removed":
        log.unlink()
    else:
        content = bytearray(log.read_bytes())
        content[100] ^= 1
        log.write_bytes(content)
    async with Running(data, settings=START_ANEW | RESTORE):
        killed = copy_of(data)
    async with Running(killed) as client:
        assert await read(client, "a") == [b"0", b"1", b"2"]


async def test_a_backup_does_not_give_out_the_id_of_a_live_producer(data: Path) -> None:
    backup = copy_of(data)
    async with Running(data) as client:
        producer = await new_producer(client)
    async with Running(backup) as client:
        await send_idempotently(client, "a", b"new")
        await send_idempotently(client, "a", b"old", producer)
        assert await read(client, "a", start=3) == [b"new", b"old"]


async def leader_epoch(client: RawClient) -> int:
    answer = await client.call(3, 9, messages.metadata.MetadataRequest(topics=None))
    return int(answer.topics[0].partitions[0].leader_epoch)


async def end_of_epoch(client: RawClient, epoch: int) -> int:
    """What a consumer asks when it sees a new leader epoch."""
    m = messages.offset_for_leader_epoch
    rows = (m.OffsetForLeaderPartition(partition=0, leader_epoch=epoch),)
    topics = (m.OffsetForLeaderTopic(topic="a", partitions=rows),)
    answer = await client.call(23, 4, m.OffsetForLeaderEpochRequest(topics=topics))
    return int(answer.topics[0].partitions[0].end_offset)


@pytest.mark.parametrize(("lost", "end"), [("all", 0), ("the end", 3), ("nothing", 4)])
async def test_consumers_learn_where_the_old_records_end(data: Path, lost: str, end: int) -> None:
    backup = copy_of(data)
    async with Running(data) as client:
        assert await produce(client, "a", b"3") is NONE
        old = await leader_epoch(client)
    if lost == "all":
        remove_partition(data)
    elif lost == "the end":
        data = backup
    for settings in (START_ANEW, None):
        async with Running(data, settings=settings) as client:
            assert await leader_epoch(client) > old
            assert await end_of_epoch(client, old) == end
            assert await produce(client, "a", *[b"new"] * 9) is NONE
            assert await end_of_epoch(client, old) == end


async def test_a_leader_epoch_does_not_go_back_when_the_metadata_is_lost(data: Path) -> None:
    async with Running(data, settings=START_ANEW) as client:
        assert await produce(client, "a", b"3") is NONE
        old = await leader_epoch(client)
    shutil.rmtree(data / METADATA)
    async with Running(data, settings=START_ANEW | RESTORE) as client:
        assert await leader_epoch(client) > old


def restore(folder: Path, backup: Path) -> None:
    shutil.rmtree(folder)
    shutil.copytree(backup / folder.name, folder)


async def when_loaded(client: RawClient, key: int, version: int, request: Any) -> Any:
    loading = (ErrorCode.not_coordinator, ErrorCode.coordinator_load_in_progress)
    with anyio.fail_after(10):
        while (answer := await client.call(key, version, request)).error_code in loading:
            pass
    return answer


async def begin_transaction(client: RawClient) -> dict[str, int]:
    """Write one record to "a" in a transaction; return the producer."""
    await client.call(10, 3, messages.find_coordinator.FindCoordinatorRequest(key="t", key_type=1))
    init = messages.init_producer_id.InitProducerIdRequest(
        transactional_id="t", transaction_timeout_ms=600_000
    )
    given = await when_loaded(client, 22, 4, init)
    producer = {"producer_id": given.producer_id, "producer_epoch": given.producer_epoch}
    records = [Record(None, b"v", (), NOW_MS)]
    batch = build_batch(records, base_sequence=0, is_transactional=True, **producer)
    m = messages.produce
    rows = [m.PartitionProduceData(index=0, records=batch)]
    topics = [m.TopicProduceData(name="a", partition_data=rows)]
    request = m.ProduceRequest(transactional_id="t", acks=-1, topic_data=topics)
    assert not (await client.call(0, 12, request)).responses[0].partition_responses[0].error_code
    return producer


async def end_transaction(client: RawClient, producer: dict[str, int], *, commit: bool) -> Any:
    request = messages.end_txn.EndTxnRequest(transactional_id="t", committed=commit, **producer)
    return (await when_loaded(client, 26, 5, request)).error_code


async def aborted_offsets(client: RawClient) -> list[int]:
    m = messages.fetch
    rows = [m.FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1 << 20)]
    request = m.FetchRequest(isolation_level=1, topics=[m.FetchTopic(topic="a", partitions=rows)])
    row = (await client.call(1, 11, request)).responses[0].partitions[0]
    return [aborted.first_offset for aborted in row.aborted_transactions]


async def test_records_whose_abort_marker_was_lost_are_not_committed_later(data: Path) -> None:
    folder = partition_folder(data)
    async with Running(data) as client:
        producer = await begin_transaction(client)
        backup = copy_of(data)
        assert await end_transaction(client, producer, commit=False) is NONE
    restore(folder, backup)
    for settings in (START_ANEW, None):
        async with Running(data, settings=settings) as client:
            producer = await begin_transaction(client)
            assert await end_transaction(client, producer, commit=True) is NONE
            assert await aborted_offsets(client) == [3]


@pytest.mark.parametrize("is_lost", [True, False])
async def test_a_transaction_that_lost_records_cannot_commit(data: Path, is_lost: bool) -> None:
    folder = partition_folder(data)
    async with Running(data) as client:
        producer = await begin_transaction(client)
    if is_lost:
        shutil.rmtree(folder)
    async with Running(data, settings=START_ANEW if is_lost else None) as client:
        assert bool(await end_transaction(client, producer, commit=True)) == is_lost


@pytest.mark.parametrize("first_accepted", [0, 1])
async def test_a_share_group_gets_new_records_at_reused_offsets(
    tmp_path: Path, first_accepted: int
) -> None:
    data = tmp_path / "data"
    async with LocalBroker(data_dir=data) as broker, jobs_in(broker) as jobs:
        member = await jobs.member()
        jobs.write(b"0", b"1")
        backup = copy_of(data)
        jobs.write(b"2", b"3")
        await member.fetch()
        assert await member.say((first_accepted, 3, ACCEPT)) == 0
    restore(data / f"{jobs.topic_id}-0", backup)
    async with Running(data, settings=START_ANEW):
        pass
    async with LocalBroker(data_dir=data) as broker, jobs_again(broker, jobs) as jobs:
        jobs.write(b"new", b"new", b"new")
        member = await jobs.member()
        assert (await member.fetch()).offsets == [*range(first_accepted), 2, 3, 4]


async def test_partitions_that_older_metadata_lacks_are_served(data: Path) -> None:
    backup = copy_of(data)
    m = messages.create_partitions
    rows = [m.CreatePartitionsTopic(name="a", count=3, assignments=None)]
    async with Running(data) as client:
        await client.call(37, 3, m.CreatePartitionsRequest(topics=rows))
        assert await produce(client, "a", b"v", partition=2) is NONE
    restore(data / METADATA, backup)
    for settings in (START_ANEW, None):
        async with Running(data, settings=settings) as client:
            assert await read(client, "a", partition=2) == [b"v"]


async def test_a_missing_disk_is_noticed_without_the_list_of_its_partitions(data: Path) -> None:
    second = data.with_name("second")
    async with Running(data, second) as client:
        assert await create(client, "b") is NONE
        assert await produce(client, "b", b"v") is NONE
    (data / "partition-directories").unlink()
    with pytest.raises(ConfigError, match="second"):
        async with Running(data):
            pass
    async with Running(data, second) as client:
        assert await read(client, "b") == [b"v"]


@pytest.mark.parametrize("is_lost", [True, False])
async def test_a_transaction_that_its_coordinator_lost_is_aborted(
    data: Path, is_lost: bool
) -> None:
    before = segment_files(data)
    async with Running(data) as client:
        producer = await begin_transaction(client)
    if is_lost:
        [state] = segment_files(data) - before
        content = bytearray(state.read_bytes())
        content[-2] ^= 1
        state.write_bytes(content)
        await anyio.run_process(
            [sys.executable, "-m", "flowlog", "log", "salvage", data, "--execute"]
        )
    async with Running(data) as client:
        error = await end_transaction(client, producer, commit=True)
        assert await end_transaction(client, await begin_transaction(client), commit=True) is NONE
        assert await aborted_offsets(client) == ([3] if is_lost else [])
        assert error is (ErrorCode.producer_fenced if is_lost else NONE)


@pytest.mark.parametrize("later_epochs", [0, 1, 2])
async def test_a_producer_that_was_idle_in_the_backup_is_fenced(
    data: Path, later_epochs: int
) -> None:
    """It may be in the middle of a later transaction, whose first records are lost."""
    async with Running(data) as client:
        producer = await begin_transaction(client)
        assert await end_transaction(client, producer, commit=True) is NONE
    producer["producer_epoch"] += 1 + later_epochs
    async with Running(data, settings=START_ANEW) as client:
        request = messages.add_offsets_to_txn.AddOffsetsToTxnRequest(
            transactional_id="t", group_id="g", **producer
        )
        response = await when_loaded(client, 25, 3, request)
        assert response.error_code is ErrorCode.invalid_producer_id_mapping
        assert await end_transaction(client, await begin_transaction(client), commit=True) is NONE


async def test_no_append_follows_a_truncation_from_outside(data: Path) -> None:
    [segment] = partition_folder(data).glob("*.log")
    older = segment.read_bytes()
    async with Running(data) as client:
        assert await produce(client, "a", b"3") is NONE
        segment.write_bytes(older)
        assert await produce(client, "a", b"4") is ErrorCode.kafka_storage_error
        assert segment.read_bytes() == older


async def test_an_interrupted_start_after_a_loss_must_be_repeated(data: Path) -> None:
    """Groups were not rewound yet, and would skip the next records."""
    shutil.rmtree(partition_folder(data))
    with (
        patch.object(Coordinators, "load_after_loss", side_effect=InterruptedError),
        pytest.raises((InterruptedError, ExceptionGroup)),
    ):
        await Running(data, settings=START_ANEW).__aenter__()
    for _ in range(2):
        with pytest.raises(ConfigError, match="did not finish"):
            async with Running(data):
                pass
    for settings in START_ANEW, None:
        async with Running(data, settings=settings) as client:
            assert await produce(client, "a", b"new") is NONE
