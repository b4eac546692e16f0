"""Records were lost, and the operator went on: no record that is written afterwards is lost, too."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from flowlog.wire import messages

from .disk_client import create, produce, read
from .raw_client import RawClient
from .test_data_folders import (
    METADATA,
    NONE,
    RESTORE,
    START_ANEW,
    Running,
    new_producer,
    send_idempotently,
)

pytestmark = pytest.mark.anyio


@pytest.fixture
async def data(tmp_path: Path) -> Path:
    """A data directory with three records in the topic "a"."""
    async with Running(tmp_path / "data") as client:
        assert await create(client, "a") is NONE
        assert await produce(client, "a", b"0", b"1", b"2") is NONE
    return tmp_path / "data"


def remove_partition(data: Path) -> None:
    [folder] = [path for path in data.glob("*-0") if path.name != METADATA]
    shutil.rmtree(folder)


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
