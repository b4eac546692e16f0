"""A member of a cluster stops, on request or because it cannot go on, and starts again."""

from __future__ import annotations

import asyncio
import errno
from pathlib import Path
from uuid import UUID

import anyio
import pytest

from flowlog.base.clock import SystemClock
from flowlog.base.ports import free_port
from flowlog.broker.admin.topics import NewTopic
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.node import Node
from flowlog.broker.server import BrokerServer
from flowlog.errors import FlowlogError, StorageError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.broker.new_topics import create_topic
from tests.fakes.faulty_files import FaultyFiles
from tests.waiting import until

pytestmark = pytest.mark.anyio

BATCH = build_batch([Record(None, b"v", (), 1)])


def voter(folder: Path) -> BrokerServer:
    """Broker 1, on a new port each time."""
    address = f"127.0.0.1:{free_port(0)}"
    settings = {
        "listeners": address,
        "log.dirs": str(folder / "1"),
        "controller.quorum.voters": f"1@{address}",
    }
    return BrokerServer(BrokerConfig(settings))


def observer(folder: Path, of: BrokerServer, files: FaultyFiles | None = None) -> BrokerServer:
    """Broker 2, with two data directories."""
    settings = {
        "node.id": "2",
        "listeners": "127.0.0.1:0",
        "log.dirs": f"{folder}/2a,{folder}/2b",
        "controller.quorum.bootstrap.servers": f"127.0.0.1:{of.config.client_listeners[0].bound.port}",
    }
    return BrokerServer(BrokerConfig(settings), files=files)


async def test_after_a_clean_shutdown_a_replica_leads_without_an_unclean_election(
    tmp_path: Path,
) -> None:
    async with voter(tmp_path) as server:
        await create_topic(server._services.topics, NewTopic("t", 1, 1))
        server._services.partitions.find("t", 0).append(BATCH, now_ms=1)
    async with voter(tmp_path) as server:
        [partition] = server._services.metadata.topics["t"].partitions
    assert (partition.leader, partition.recovery_state) == (1, 0)


async def test_a_leader_whose_disk_fails_stops_and_its_follower_leads(tmp_path: Path) -> None:
    files = FaultyFiles()

    async def lead_on_a_failing_disk() -> None:
        async with observer(tmp_path, first, files) as second:
            await create_topic(first._services.topics, NewTopic("t", assignments=((0, (2, 1)),)))
            await until(lambda: second._services.partitions.of_topic("t"))
            files.fail_when(lambda _, path: OSError(errno.EIO, "EIO") if "/2b/" in path else None)
            with pytest.raises(StorageError):
                second._services.partitions.find("t", 0).append(BATCH, now_ms=1)
            await anyio.sleep(60)

    async with voter(tmp_path) as first:
        with pytest.raises(ExceptionGroup) as stopped:
            await lead_on_a_failing_disk()
        assert stopped.group_contains(FlowlogError, match="t-0.*EIO")
        await until(lambda: first._services.partitions.of_topic("t"))


async def test_a_broker_whose_quorum_task_ends_stops_with_an_error(tmp_path: Path) -> None:
    """A stray cancellation ends a task group without an exception."""

    async def serve() -> None:
        async with voter(tmp_path):
            [task] = [one for one in asyncio.all_tasks() if "Quorum._follow" in one.get_name()]
            task.cancel()
            await anyio.sleep(60)

    with pytest.raises(ExceptionGroup) as stopped:
        await serve()
    assert stopped.group_contains(RuntimeError, match="Quorum.run")


async def test_a_broker_that_starts_first_finds_its_voter_at_a_new_address(tmp_path: Path) -> None:
    async with voter(tmp_path) as first, observer(tmp_path, first):
        pass
    first = voter(tmp_path)
    second, has_served = observer(tmp_path, first), anyio.Event()

    async def start_late() -> None:
        await until(lambda: second._cluster)
        async with first:
            await has_served.wait()

    with anyio.fail_after(60):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(start_late)
            async with second:
                pass
            has_served.set()


async def test_a_broker_stops_when_its_task_is_cancelled_during_a_request(tmp_path: Path) -> None:
    async def serve() -> None:
        async with voter(tmp_path) as server:
            server._spawn(anyio.sleep, 600)
            tasks.cancel_scope.cancel()
            await anyio.sleep_forever()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(serve)


async def test_a_stop_before_the_partitions_are_opened_does_not_hide_a_hole(tmp_path: Path) -> None:
    """A power cut left the hole. Only opening the partition truncates the replica there."""
    async with voter(tmp_path) as server:
        config = server.config
    node = await Node.open(config, SystemClock())
    log = node.directory.create("t", UUID(int=700), 0)
    for _ in range(3):
        log.append_as_leader(BATCH, leader_epoch=0, now_ms=1)
    node.directory.close(clean=False)
    segment = anyio.Path(log.segments.active.log.path)
    data = await segment.read_bytes()
    await segment.write_bytes(data.replace(b"\x02v", b"\0\0", 1))
    for _ in range(2):
        node = await Node.open(config, SystemClock())
        has_damage = any(one.has_damage for one in node.directory.all())
        node.close()
        assert has_damage
