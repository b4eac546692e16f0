"""What a node of the quorum makes of its folder: what is lost there must not count in elections."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from pathlib import Path
from uuid import UUID

import pytest
from kio.schema.errors import ErrorCode

from flowlog.base.clock import SystemClock
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.records import TopicRecord, encode_record
from flowlog.broker.node import Node
from flowlog.broker.raft.machine import EMPTY, Answer, Key, Role, State, Vote
from flowlog.broker.storage.directory_files import START_ANEW
from flowlog.broker.storage.directory_survey import DirectoriesError
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.partition_log import AppendOrigin
from flowlog.records.builder import build_batch
from flowlog.records.record import Record

pytestmark = pytest.mark.anyio

VOTED = State(4, voted=Key(2))


async def open_node(folder: Path, others: Mapping[str, str] | None = None) -> Node:
    properties = {
        "node.id": "1",
        "log.dirs": str(folder),
        "controller.quorum.voters": "1@127.0.0.1:9,2@127.0.0.1:10,3@127.0.0.1:11",
        **(others or {}),
    }
    return await Node.open(BrokerConfig.from_properties(properties), SystemClock())


async def live_once(folder: Path, *, has_partition: bool = False) -> Path:
    """Take part, store some metadata, and end; the metadata's folder."""
    node = await open_node(folder)
    if has_partition:
        partition = node.directory.create("clicks", UUID(int=7), 0, LogConfig())
        partition.append_as_leader(
            build_batch([Record(None, b"", (), 1)]), leader_epoch=0, now_ms=1
        )
    assert node.quorum is not None
    assert node.quorum.machine.state.is_new
    node.quorum._states.write(VOTED, kraft_version=0)
    log = node.quorum.log
    for _ in range(3):
        value = encode_record(TopicRecord(name="metadata" * 100, topic_id=UUID(int=7)))
        batch = build_batch([Record(None, value, timestamp_ms=1)])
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


@pytest.mark.parametrize(
    ("has_partition", "starts_anew", "begins"),
    [(True, "false", False), (True, "true", True), (False, "false", True)],
)
async def test_a_node_with_partitions_and_no_metadata_begins_no_new_cluster(
    tmp_path: Path, has_partition: bool, starts_anew: str, begins: bool
) -> None:
    [segment] = (await live_once(tmp_path, has_partition=has_partition)).glob("*.log")
    os.truncate(segment, segment.stat().st_size // 2)
    for _ in "damaged", "empty":
        node = await open_node(tmp_path, {START_ANEW: starts_anew})
        assert node.quorum is not None
        machine, pre_vote = node.quorum.machine, Vote(Key(2), 0, EMPTY, is_pre_vote=True)
        assert machine.on_vote(pre_vote, 0).is_granted == begins
        machine.on_timer(machine.next_timer_ms())
        for voter in 2, 3:
            machine.on_vote_answer(voter, pre_vote, Answer(ErrorCode.none, 0, -1, True), 0)
        assert (machine.role is Role.CANDIDATE) == begins
        node.close()


async def test_an_only_voter_with_partitions_and_damaged_metadata_does_not_start(
    tmp_path: Path,
) -> None:
    [segment] = (await live_once(tmp_path, has_partition=True)).glob("*.log")
    os.truncate(segment, segment.stat().st_size // 2)
    with pytest.raises(DirectoriesError, match="has partitions"):
        await open_node(tmp_path, {"controller.quorum.voters": "1@127.0.0.1:9"})
    assert segment.exists()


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
