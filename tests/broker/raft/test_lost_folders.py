"""What a node of the quorum makes of its folder: what is lost there must not count in elections."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.node import Node
from flowlog.broker.raft.machine import Key, State
from flowlog.broker.storage.partition_log import AppendOrigin
from flowlog.clock import SystemClock
from flowlog.records.builder import build_batch
from flowlog.records.record import Record

pytestmark = pytest.mark.anyio

VOTED = State(4, voted=Key(2))


async def open_node(folder: Path) -> Node:
    properties = {
        "node.id": "1",
        "log.dirs": str(folder),
        "controller.quorum.voters": "1@127.0.0.1:9,2@127.0.0.1:10,3@127.0.0.1:11",
    }
    return await Node.open(BrokerConfig.from_properties(properties), SystemClock())


async def live_once(folder: Path) -> Path:
    """Take part, store some metadata, and end; the metadata's folder."""
    node = await open_node(folder)
    assert node.quorum is not None
    assert node.quorum.machine.state.is_new
    node.quorum._states.write(VOTED, kraft_version=0)
    log = node.quorum.log
    for _ in range(3):
        batch = build_batch([Record(None, b"metadata" * 100, timestamp_ms=1)])
        log.append_as_leader(batch, leader_epoch=4, now_ms=1, origin=AppendOrigin.COORDINATOR)
    log.flush()
    await node.directory.write_checkpoints()
    node.directory.close(clean=False)
    return Path(log.directory)


async def state_after(folder: Path) -> tuple[State, int]:
    """What the next start begins with, and up to where it has metadata."""
    node = await open_node(folder)
    assert node.quorum is not None
    found = node.quorum.machine.state, node.quorum.log.log_end_offset
    node.close()
    return found


async def test_a_vote_and_the_metadata_survive_a_crash(tmp_path: Path) -> None:
    await live_once(tmp_path)
    assert await state_after(tmp_path) == (VOTED, 3)


async def test_without_its_vote_a_node_does_not_count(tmp_path: Path) -> None:
    folder = await live_once(tmp_path)
    (folder / "quorum-state").write_text("{")
    state, end_offset = await state_after(tmp_path)
    assert (state.is_new, end_offset) == (True, 3)


async def test_a_damaged_metadata_log_is_kept_and_begun_anew(tmp_path: Path) -> None:
    folder = await live_once(tmp_path)
    [segment] = folder.glob("*.log")
    os.truncate(segment, segment.stat().st_size // 2)
    state, end_offset = await state_after(tmp_path)
    assert (state.is_new, end_offset) == (True, 0)
    assert "metadata" in _bytes_in(tmp_path), "what was left of it was deleted"


def _bytes_in(folder: Path) -> str:
    return "".join(path.read_text("latin1") for path in folder.rglob("*.log"))


@pytest.mark.parametrize("is_copy", [True, False])
async def test_a_copy_stays_one_when_its_damaged_metadata_log_is_replaced(
    tmp_path: Path, is_copy: bool
) -> None:
    folder = tmp_path / "data"
    [segment] = (await live_once(folder)).glob("*.log")
    content = bytearray(segment.read_bytes())
    content[100] ^= 1
    segment.write_bytes(content)
    if is_copy:
        folder = shutil.copytree(folder, tmp_path / "copy")
    for _ in range(2):
        node = await open_node(folder)
        node.close()
        assert node.quorum is not None
        assert node.quorum.machine.state.is_new
        assert node.stamp.is_copy == is_copy
