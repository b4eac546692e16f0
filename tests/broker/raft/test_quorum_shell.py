"""`Quorum`, the machine's shell."""

from __future__ import annotations

import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock, patch

import anyio
import pytest

from flowlog.base.clock import SystemClock
from flowlog.broker.cluster.image_follower import ImageFollower
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.records import NoOpRecord
from flowlog.broker.node import Node
from flowlog.broker.raft.machine import Key, Position
from flowlog.broker.raft.quorum import Quorum
from flowlog.errors import KafkaError, StorageError
from flowlog.wire.fetch import FetchPartition, FetchRequest
from tests.fakes.clock import ManualClock

pytestmark = pytest.mark.anyio


async def test_fetches_that_wait_for_news_do_not_wake_each_other(tmp_path: Path) -> None:
    properties = {
        "node.id": "1",
        "log.dirs": str(tmp_path),
        "controller.quorum.voters": "1@127.0.0.1:9",
    }
    node = await Node.open(BrokerConfig.from_properties(properties), SystemClock())
    quorum = node.quorum
    assert quorum is not None
    machine = quorum.machine

    async def follow(node_id: int) -> None:
        end = quorum.log.log_end_offset
        wanted = FetchPartition(0, machine.epoch, end, machine.epoch, 0, 1_000)
        wanted.high_watermark = machine.high_watermark
        await quorum.on_fetch(FetchRequest(node_id, 300, 0, 1_000, 0), wanted)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(quorum.run, ImageFollower(node.controller))
        while quorum.applied < 1:
            await quorum.wait_changed(1)
        with patch.object(machine, "on_fetch", wraps=machine.on_fetch) as on_fetch:
            async with anyio.create_task_group() as followers:
                followers.start_soon(follow, 2)
                followers.start_soon(follow, 3)
        tasks.cancel_scope.cancel()
    node.close()
    assert on_fetch.call_count < 10


@asynccontextmanager
async def one_of_three(folder: Path) -> AsyncIterator[Quorum]:
    """A running voter whose clock stands still. It sends nothing to the others."""
    voters = ",".join(f"{node_id}@127.0.0.1:{node_id}" for node_id in (1, 2, 3))
    config = BrokerConfig({"log.dirs": str(folder), "controller.quorum.voters": voters})
    node = await Node.open(config, ManualClock())
    assert node.quorum is not None
    with patch.multiple(node.quorum, _send=AsyncMock(), _follow=AsyncMock()), anyio.fail_after(60):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(node.quorum.run, ImageFollower(node.controller))
            await anyio.wait_all_tasks_blocked()
            yield node.quorum
            tasks.cancel_scope.cancel()
    await node.group_commit.close()
    node.close()


def elect(quorum: Quorum) -> None:
    quorum.machine._become_candidate(quorum._now_ms())
    quorum.machine._lead(quorum._now_ms())
    quorum._settle()


def acknowledge(quorum: Quorum, position: Position) -> None:
    for node_id in (2, 3):
        quorum.machine.on_fetch(Key(node_id), quorum.leader_epoch, position, quorum._now_ms())
    quorum._settle()


async def activate(quorum: Quorum) -> None:
    elect(quorum)
    acknowledge(quorum, Position(1, 1))
    while not quorum.is_active:
        await quorum.wait_changed(1)


async def test_a_write_ends_when_the_quorum_stops(tmp_path: Path) -> None:
    """The controller shields its writes from cancellation, so the broker would never exit."""

    async def write() -> None:
        with anyio.fail_after(60), pytest.raises(KafkaError):
            await quorum.append([NoOpRecord()])

    async with anyio.create_task_group() as writers, one_of_three(tmp_path) as quorum:
        await activate(quorum)
        writers.start_soon(write)
        await anyio.wait_all_tasks_blocked()


@pytest.mark.parametrize("step", ["_write", "_flush"])
async def test_a_leader_that_cannot_store_metadata_resigns(tmp_path: Path, step: str) -> None:
    async with one_of_three(tmp_path) as quorum:
        await activate(quorum)
        full = StorageError(errno.ENOSPC, "no space")
        with patch.object(quorum, step, side_effect=full), pytest.raises(StorageError):
            await quorum.append([NoOpRecord()])
        assert not quorum.machine.is_leader


async def test_unflushed_records_of_an_earlier_epoch_commit_only_with_a_new_one(
    tmp_path: Path,
) -> None:
    async with one_of_three(tmp_path) as quorum:
        elect(quorum)
        elect(quorum)  # Before the record of epoch 1 is flushed.
        acknowledge(quorum, Position(1, 1))
        assert quorum.machine.high_watermark == -1
        acknowledge(quorum, Position(2, 2))
        assert quorum.machine.high_watermark == 2
