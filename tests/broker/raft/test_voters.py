"""Who votes, as a node reads it from its log and its snapshots."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import UUID

import anyio
import pytest

from flowlog.base.clock import SystemClock
from flowlog.broker.cluster.image_follower import ImageFollower
from flowlog.broker.cluster.joining import find_cluster
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.control_records import Voter, VoterEndpoint
from flowlog.broker.node import Node
from flowlog.broker.peers import Address
from flowlog.broker.raft.machine import Key, VoterList
from flowlog.broker.raft.quorum import Quorum
from flowlog.broker.raft.voters import VoterHistory

pytestmark = pytest.mark.anyio


def voter(node_id: int, port: int = 9) -> Voter:
    return Voter(
        node_id, UUID(int=100 + node_id), (VoterEndpoint("CONTROLLER", "localhost", port),)
    )


def ids(voters: VoterList | Sequence[Voter]) -> list[int]:
    keys = voters.keys if isinstance(voters, VoterList) else voters
    return [one.node_id for one in keys]


def test_the_last_list_in_the_log_counts_and_is_taken_back_with_it() -> None:
    history = VoterHistory([Key(1)])
    assert (history.latest, history.voters) == (VoterList((Key(1),)), ())
    history.append(5, [voter(1), voter(2)])
    history.append(9, [voter(2)])
    assert (ids(history.latest), ids(history.latest.former)) == ([2], [1, 2])  # type: ignore[arg-type]
    assert [ids(history.at(offset)) for offset in (4, 5, 8, 9)] == [[], [1, 2], [1, 2], [2]]
    history.truncate_to(8)
    assert ids(history.latest) == [1, 2]
    history.truncate_to(4)
    assert history.latest == VoterList((Key(1),))


def test_a_snapshot_stands_for_all_lists_before() -> None:
    history = VoterHistory([Key(1)])
    history.begin(20, [voter(2), voter(3)])
    history.append(25, [voter(2)])
    history.forget_before(24)
    assert ids(history.at(24)) == [2, 3]
    history.forget_before(25)
    assert (ids(history.latest), history.latest.former) == ([2], ())


@asynccontextmanager
async def quorum_of_one(folder: Path, *, port: int = 9, **settings: str) -> AsyncIterator[Quorum]:
    """Node 1, which keeps the metadata by its settings alone, and leads."""
    properties = {
        "node.id": "1",
        "log.dirs": str(folder),
        "controller.quorum.voters": "1@127.0.0.1:9",
        **{name.replace("_", "."): value for name, value in settings.items()},
    }
    node = await Node.open(BrokerConfig.from_properties(properties), SystemClock())
    quorum = node.quorum
    assert quorum is not None
    quorum.endpoints = (VoterEndpoint("CONTROLLER", "127.0.0.1", port),)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(quorum.run, ImageFollower(node.controller))
        while not quorum.is_active:
            await quorum.wait_changed(1)
        yield quorum
        tasks.cancel_scope.cancel()
    node.close()


async def test_a_broker_that_two_others_have_joined_makes_three_copies(tmp_path: Path) -> None:
    """Its settings still name it alone."""
    async with quorum_of_one(tmp_path) as quorum:
        quorum._remember_voters("1@127.0.0.1:9,2@127.0.0.1:10,3@127.0.0.1:11")
    properties = {"log.dirs": str(tmp_path), "controller.quorum.voters": "1@127.0.0.1:9"}
    config = await find_cluster(BrokerConfig.from_properties(properties), None)
    assert config.integer("default.replication.factor") == 3


@pytest.mark.parametrize("snapshot_bytes", ["1000000", "200"], ids=["in the log", "in a snapshot"])
async def test_the_voters_survive_a_restart(tmp_path: Path, snapshot_bytes: str) -> None:
    often = {"metadata_log_max_record_bytes_between_snapshots": snapshot_bytes}
    async with quorum_of_one(tmp_path, **often) as quorum:
        assert quorum.voters == ()
        me = Voter(1, quorum.me.directory_id or UUID(int=0), voter(1).endpoints, 0, 1)
        await quorum.write_voters([me])
        while snapshot_bytes == "200" and quorum.snapshots.newest is None:
            await quorum.wait_changed(0.1)
    async with quorum_of_one(tmp_path, port=7) as quorum:
        assert quorum.voters == (me,)
        assert quorum.machine.voters == {1: quorum.me}
        assert quorum.addresses == {1: Address("127.0.0.1", 7)}
    remembered = (tmp_path / "meta.properties").read_text()
    assert "controller.quorum.voters=1@127.0.0.1:7" in remembered
