"""Several `Quorum`s together. Time is virtual, so the delays here are exact on any machine."""

from __future__ import annotations

import asyncio
from asyncio import sleep
from collections.abc import Awaitable
from dataclasses import replace
from typing import Any
from unittest.mock import patch

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.controller.control_records import (
    KRaftVersion,
    KRaftVoters,
    VoterEndpoint,
    control_batch,
    read_control_batch,
)
from flowlog.broker.controller.records import ProducerIdsRecord
from flowlog.broker.peers import Address
from flowlog.broker.raft.machine import BeginEpoch
from flowlog.broker.raft.quorum import ReplicaProgress
from flowlog.broker.raft.quorum_state import StateFile
from flowlog.errors import FlowlogError, KafkaError, StorageError
from flowlog.records.batch import LEADER_EPOCH_POSITION
from flowlog.wire.fetch import FetchPartition, FetchPartitionResult, FetchRequest
from tests.broker.raft.network import Network, Node, address, simulated, voter

MOMENT_S = 0.02
"""A few round trips; shorter than any timeout or retry pause."""


async def assert_not_controller(write: Awaitable[None]) -> None:
    with pytest.raises(KafkaError) as raised:
        await write
    assert raised.value.error_code is ErrorCode.not_controller


async def fetch(
    node: Node, epoch: int, offset: int, leader_epoch: int | None = None
) -> FetchPartitionResult:
    """Fetch as observer 9, whose log ends at this epoch and offset."""
    wanted = FetchPartition(0, leader_epoch or node.quorum.leader_epoch, offset, epoch, 0, 1_000)
    return await node.quorum.on_fetch(FetchRequest(9, 0, 0, 1_000, 0), wanted)


@simulated
async def test_a_write_reaches_all_nodes_without_waiting_for_a_timer(network: Network) -> None:
    leader, follower, _ = nodes = await network.start_three()
    for count in 1, 2:
        await asyncio.wait_for(leader.append(7), MOMENT_S)
        assert leader.numbers == [7] * count
    await assert_not_controller(follower.append(8))
    await sleep(MOMENT_S)
    for node in nodes:
        assert (node.numbers, node.quorum.applied, node.quorum.log.recovery_point) == ([7, 7], 3, 3)
        assert node.quorum.has_caught_up
        assert node.quorum.leader_address == address(leader.id)
        assert (node.quorum.former_leader_id, node.remembered) == (-1, [])
    network.requests.clear()
    await sleep(1.1)
    assert len(network.requests) == 4, "an idle follower fetches twice a second"


@simulated
async def test_a_damaged_epoch_in_the_leaders_file_keeps_no_node_out(network: Network) -> None:
    leader, follower, _ = await network.start_three()
    segment = leader.quorum.log.segments.active
    position = segment.size_bytes + LEADER_EPOCH_POSITION
    await leader.append(7, 8)
    await sleep(MOMENT_S)
    segment.log.pwrite((leader.quorum.leader_epoch + 4).to_bytes(4), position)
    await network.crash(follower)
    emptied = network.start(follower.id)
    await sleep(3)
    await leader.append(9)
    await sleep(MOMENT_S)
    assert emptied.numbers == [7, 8, 9]
    assert emptied.quorum.log.epochs.entries == leader.quorum.log.epochs.entries


@simulated
async def test_a_write_waits_for_the_disks_of_a_majority(network: Network) -> None:
    leader, follower, third = await network.start_three()
    await network.crash(third)
    for leader.flush_s, follower.flush_s in (0.3, 0), (0, 0.3):
        applied = leader.quorum.applied
        write = asyncio.create_task(leader.append(7))
        await sleep(0.29)
        assert leader.quorum.applied == follower.quorum.applied == applied
        await asyncio.wait_for(write, MOMENT_S)
        await sleep(MOMENT_S)


@simulated
async def test_slow_disks_delay_a_write_and_cause_no_election(network: Network) -> None:
    leader, *followers = await network.start_three()
    epoch = leader.quorum.leader_epoch
    for follower in followers:
        follower.flush_s = 10
    write = asyncio.create_task(leader.append(7))
    await sleep(9.9)
    assert not write.done(), "a follower acknowledged what it had not flushed"
    await asyncio.wait_for(write, 1)
    assert (network.leader, leader.quorum.leader_epoch) == (leader, epoch)


@simulated
async def test_a_leader_with_a_slow_disk_waits_for_it_only_if_it_has_to(network: Network) -> None:
    leader, follower, _ = await network.start_three()
    leader.flush_s = 10
    await asyncio.wait_for(leader.append(1), 1)
    await sleep(10)
    await network.crash(follower)
    write = asyncio.create_task(leader.append(2))
    await sleep(9.9)
    assert not write.done(), "it was committed with one copy on disk"
    await asyncio.wait_for(write, 1)


@simulated
async def test_a_leader_resigns_when_its_slow_flush_fails(network: Network) -> None:
    leader, follower, _ = await network.start_three()
    await network.crash(follower)
    leader.flush_s = 10
    write = asyncio.create_task(leader.append(1))
    await sleep(2)
    with (
        patch.object(leader, "wait_flushed", side_effect=StorageError("failed")),
        pytest.raises(StorageError),
    ):
        await write
    assert not leader.quorum.is_active


@simulated
async def test_only_a_follower_much_slower_than_the_others_is_left_behind(network: Network) -> None:
    leader, first, second = await network.start_three()
    leader.flush_s, first.flush_s, second.flush_s = 7, 7, 15
    await leader.append(1)
    for wait_s, is_left_behind in (4, False), (2.5, True), (3, False):
        await sleep(wait_s)
        assert (first.quorum.is_left_behind, second.quorum.is_left_behind) == (
            False,
            is_left_behind,
        )


@simulated
async def test_a_new_node_with_a_slow_disk_becomes_trusted_under_load(network: Network) -> None:
    leader, follower, _ = await network.start_three()
    await network.crash(follower)
    new = network.start(follower.id)
    new.flush_s = 1.2
    for number in range(50):
        await leader.append(number)
        await sleep(0.1)
    assert new.quorum.machine.state.is_trusted


@simulated
async def test_a_leader_that_resigns_is_replaced_at_once(network: Network) -> None:
    old, *others = await network.start_three()
    old.quorum.resign()
    await sleep(0.1)
    assert network.leader in others
    assert [node.quorum.former_leader_id for node in (old, *others)] == [-1, old.id, old.id]


@simulated
async def test_a_crashed_leader_is_replaced_and_catches_up_later(network: Network) -> None:
    old, *_ = await network.start_three()
    await old.append(1)
    assert old.quorum.is_running
    files = await network.crash(old)
    assert not old.quorum.is_running
    await sleep(0.7)  # Less than the fetch timeout: connections are refused.
    await network.leader.append(2)
    back = network.start(old.id, files)
    assert not back.quorum.has_caught_up
    await sleep(0.1)
    assert (back.numbers, back.quorum.has_caught_up) == ([1, 2], True)


@simulated
async def test_one_election_is_enough_when_storing_a_vote_takes_seconds(network: Network) -> None:
    old, *_ = await network.start_three()
    write = StateFile.write

    def write_slowly(*arguments: Any, **options: Any) -> None:
        network.clock.now_s += 2.5
        write(*arguments, **options)

    epoch = old.quorum.leader_epoch
    await network.crash(old)
    with patch.object(StateFile, "write", write_slowly):
        await sleep(20)
    assert network.leader.quorum.leader_epoch == epoch + 1


@simulated
async def test_the_writes_of_an_isolated_leader_fail_and_are_truncated(network: Network) -> None:
    old, *_ = await network.start_three()
    await old.append(1)
    await sleep(MOMENT_S)
    network.isolated.add(old.id)
    writes = old.append(2), old.quorum.write_voters([voter(n) for n in (1, 2, 3, 4)])
    await asyncio.wait_for(asyncio.gather(*map(assert_not_controller, writes)), 3.1)
    await network.leader.append(3)
    network.isolated.clear()
    await sleep(2.2)
    assert (old.numbers, old.quorum.voters) == ([1, 3], ())
    assert list(old.quorum.machine.voters) == [1, 2, 3]


@simulated
async def test_a_write_fails_if_another_leader_commits_its_offsets(network: Network) -> None:
    """The old leader is still waiting for its disk when it catches up with the new one."""
    old, *_ = await network.start_three()
    network.isolated.add(old.id)
    old.flush_s = 7
    writes = old.append(1), old.quorum.write_voters([voter(n) for n in (1, 2, 3, 4)])
    failures = asyncio.gather(*map(assert_not_controller, writes))
    await sleep(3)
    old.flush_s = 0
    await network.leader.append(2, 3, 4)
    network.isolated.clear()
    await failures
    assert (old.numbers, old.quorum.voters) == ([2, 3, 4], ())
    assert old.remembered == [], "the next start would refuse the static list"


@simulated
async def test_a_change_may_be_larger_than_the_distance_between_snapshots(network: Network) -> None:
    network.snapshot_bytes = 400
    leader, follower, _ = await network.start_three()
    await leader.quorum.append([ProducerIdsRecord(0, 0, number) for number in range(100)])
    await sleep(1)
    assert follower.numbers == list(range(100))


@simulated
async def test_a_node_that_lost_its_data_loads_a_snapshot(network: Network) -> None:
    network.snapshot_bytes = 400
    leader, follower, _ = await network.start_three()
    voters = tuple(map(voter, (1, 2, 3)))
    await leader.quorum.write_voters(voters)
    await network.crash(follower)
    await leader.append(*range(16))
    older, newer = leader.quorum.snapshots.ids
    assert newer.end_offset - older.end_offset == 5, "so many records fill 400 bytes"
    assert 0 < leader.quorum.log.segments[0].base_offset <= older.end_offset
    files = None
    for _ in "fetched", "read from disk":
        follower = network.start(follower.id, files)
        await sleep(1.1)
        assert (follower.numbers, follower.quorum.voters) == (list(range(16)), voters)
        assert follower.quorum.log.log_start_offset == newer.end_offset
        assert follower.remembered == ["1@host:1,2@host:2,3@host:3"]
        assert not follower.quorum.machine.state.is_new
        files = await network.crash(follower)
    assert files is not None
    files.remove(f"/data/log/{newer.file_name}")
    with pytest.RaisesGroup(StorageError):
        await network.start(follower.id, files).task
    del network.nodes[follower.id]


@simulated
async def test_a_fetch_gets_records_a_diverging_epoch_or_a_snapshot(network: Network) -> None:
    network.snapshot_bytes = 400
    node = network.start(1, voters=[1])
    await sleep(MOMENT_S)
    await node.append(*range(12))
    older, newer = node.quorum.snapshots.ids
    start = older.end_offset

    def result(**fields: Any) -> FetchPartitionResult:
        return FetchPartitionResult(
            0, high_watermark=13, log_start_offset=start, current_leader=(1, 1), **fields
        )

    for epoch, offset in (1, start - 1), (0, start + 1), (2, start):
        assert await fetch(node, epoch, offset) == result(snapshot_id=newer)
    assert [row.node_id for row in node.quorum.progress()] == [1, 9]
    for epoch, offset in (1, 14), (2, start + 1):
        assert await fetch(node, epoch, offset) == result(diverging_epoch=(1, 13))
    assert (await fetch(node, 1, start)).records
    assert await fetch(node, 1, 13) == result()
    assert (await fetch(node, 0, 0, leader_epoch=2)).error_code == ErrorCode.unknown_leader_epoch
    node.quorum.resign()
    assert (await fetch(node, 0, 0)).error_code == ErrorCode.not_leader_or_follower


@simulated
async def test_a_node_stops_rather_than_truncate_committed_records(network: Network) -> None:
    leader, observer = network.start(1, voters=[1]), network.start(2, voters=[1])
    await sleep(0.1)
    await leader.append(1)
    await sleep(MOMENT_S)
    await network.crash(leader)
    network.start(1, voters=[1])
    with pytest.RaisesGroup(pytest.RaisesExc(FlowlogError, match="lacks committed metadata")):
        await network.nodes.pop(2).task
    assert observer.quorum.log.log_end_offset == 2


@simulated
async def test_an_observer_becomes_a_voter_and_replaces_the_leader(network: Network) -> None:
    first, second = network.start(1, voters=[1]), network.start(2, voters=[1])
    await sleep(0.1)
    for voters in [voter(1), voter(2)], [voter(2)]:
        await asyncio.wait_for(first.quorum.write_voters(voters), MOMENT_S)
        assert first.quorum.machine.high_watermark == first.quorum.log.log_end_offset
    written = [list(map(type, read_control_batch(b))) for b in first.quorum.log.reader.batches(1)]
    assert written == [[KRaftVersion, KRaftVoters], [KRaftVoters]]
    await sleep(0.2)
    await second.append(7)
    await sleep(MOMENT_S)
    assert first.numbers == [7]
    assert first.remembered == second.remembered == ["1@host:1,2@host:2", "2@host:2"]


@simulated
async def test_an_observer_finds_the_leader_through_any_voter(network: Network) -> None:
    leader, follower, _ = await network.start_three()
    await leader.append(7)
    observer = network.start(4, voters=[follower.id])
    await sleep(1.1)
    assert observer.numbers == [7]
    rows = leader.quorum.progress()
    assert [(*row[:3], row.directory_id) for row in rows] == [
        (n, n < 4, 2, voter(n).directory_id) for n in (1, 2, 3, 4)
    ]
    for row in rows:
        assert (
            network.clock.now_ms() - 600
            < row.caught_up_ms
            == row.fetched_ms
            <= network.clock.now_ms()
        )
    assert follower.quorum.progress() == [ReplicaProgress(n, True) for n in (1, 2, 3)]


@simulated
async def test_a_leader_forgets_observers_after_five_minutes(network: Network) -> None:
    node = network.start(1, voters=[1])
    await sleep(MOMENT_S)
    await fetch(node, 0, 0)
    now_s, row = network.clock.now_s, ReplicaProgress(9, False, 0, network.clock.now_ms())
    for later_s, rows in (299.999, [row]), (300, []), (0, [row]):
        network.clock.now_s = now_s + later_s
        assert node.quorum.progress()[1:] == rows


@simulated
async def test_advertised_addresses_replace_configured_ones(network: Network) -> None:
    quorum, moved = network.start(1).quorum, Address("moved", 2)
    assert quorum.leader_address is None
    quorum.on_begin_epoch(BeginEpoch(2, 5))
    assert quorum.leader_address == address(2)
    for epoch, advertised in (5, moved), (4, Address("stale", 2)), (5, None):
        quorum.on_begin_epoch(BeginEpoch(2, epoch), advertised)
        assert quorum.leader_address == moved
    for quorum.endpoints, own in ((), address(1)), ((VoterEndpoint("CONTROLLER", *moved),), moved):
        assert quorum.own_address == own
    assert quorum.addresses[1] == address(1), "the other static voters know only this one"
    alone = network.start(4, voters=[4]).quorum
    alone.endpoints = (VoterEndpoint("CONTROLLER", *moved),)
    assert alone.addresses == {4: moved}


@simulated
async def test_a_sole_voter_without_a_state_file_does_not_reuse_an_epoch(network: Network) -> None:
    node = network.start(1, voters=[1])
    await sleep(MOMENT_S)
    files = await network.crash(node)
    files.remove("/data/log/quorum-state")
    quorum = network.start(1, files, voters=[1]).quorum
    assert (quorum.leader_epoch, quorum.is_active) == (2, False)


@simulated
async def test_a_sole_voter_keeps_its_identity_when_its_directory_id_changes(
    network: Network,
) -> None:
    node = network.start(1, voters=[1])
    await sleep(MOMENT_S)
    earlier = replace(voter(1), directory_id=voter(9).directory_id)
    node.quorum._write(control_batch([KRaftVoters((earlier,))], timestamp_ms=1))
    node.quorum.log.flush()
    for node_id, directory_id in (1, earlier.directory_id), (2, voter(2).directory_id):
        files = await network.crash(node)
        node = network.start(node_id, files, voters=[1])
        assert node.quorum.me == (node_id, directory_id)


@simulated
async def test_a_write_fails_even_if_its_node_is_elected_again(network: Network) -> None:
    node = network.start(1, voters=[1])
    await sleep(MOMENT_S)
    node.flush_s = 5
    write = asyncio.create_task(node.append(1))
    await sleep(MOMENT_S)
    node.quorum.resign()
    await assert_not_controller(write)
    assert node.quorum.machine.is_leader
