"""The metadata quorum under faults: one leader an epoch, one history, and progress once it can be."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from uuid import UUID

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.raft.machine import (
    Answer,
    Key,
    Position,
    RaftMachine,
    Role,
    State,
    Vote,
    VoterList,
)
from flowlog.errors import KafkaError
from tests.broker.raft.world import MemoryLog, World


def seeds(count: int) -> list[Any]:
    """The default run takes the first third."""
    thorough = [pytest.param(n, marks=pytest.mark.thorough) for n in range(count // 3, count)]
    return [*range(count // 3), *thorough]


def run_seed(seed: int, machine: type[RaftMachine] = RaftMachine) -> World:
    return tell(World(seed, node_count=3 if seed % 3 else 5, machine=machine))


def run_seed_with_changes(seed: int, machine: type[RaftMachine] = RaftMachine) -> World:
    """From one voter or three of five nodes on, voters come and go."""
    world = World(seed, node_count=5, voter_count=3 if seed % 3 else 1, machine=machine)
    return tell(world, changes_voters=True)


def run_seed_with_backups(seed: int, machine: type[RaftMachine] = RaftMachine) -> World:
    return tell(World(seed, node_count=3 if seed % 3 else 5, machine=machine), restores=True)


def tell(world: World, *, changes_voters: bool = False, restores: bool = False) -> World:
    backups = []
    if changes_voters:
        world.run(10_000)
        world.change_voters()
    for _ in range(40):
        world.disturb()
        if restores:
            backups.append(world.back_up(world.random.choice(list(world.nodes))))
            if world.random.random() < 0.3:
                world.restore(backups.pop(world.random.randrange(len(backups))))
            elif world.random.random() < 0.05:
                world.move_all()
        if changes_voters:
            for _ in range(world.random.randrange(4)):
                world.change_voters()
                world.run(world.random.choice((1, 20, 500)))
        for _ in range(world.random.randrange(4)):
            world.append()
            world.run(world.random.randrange(400))
        world.run(world.random.randrange(3_000))
    world.heal()
    world.run(15_000)
    before = len(world.truth)
    world.append()
    world.run(2_000)
    assert len(world.truth) > before, "a healed quorum does not go on"
    assert {node.committed for node in world.nodes.values()} == {len(world.truth)}
    return world


def run_seeds(
    count: int, run: Callable[[int, type[RaftMachine]], World], machine: type[RaftMachine]
) -> None:
    for seed in range(count):
        run(seed, machine)


@pytest.mark.matrix
@pytest.mark.parametrize("seed", seeds(60))
def test_a_quorum_has_one_history_whatever_happens(seed: int) -> None:
    run_seed(seed)


@pytest.mark.matrix
@pytest.mark.parametrize("seed", seeds(30))
def test_voters_come_and_go_whatever_happens(seed: int) -> None:
    assert run_seed_with_changes(seed).changes


@pytest.mark.matrix
@pytest.mark.parametrize("seed", seeds(20))
def test_old_copies_of_folders_change_no_history(seed: int) -> None:
    run_seed_with_backups(seed)


def test_three_nodes_elect_a_leader_and_commit() -> None:
    world = World(1)
    world.run(5_000)
    world.append()
    world.run(500)
    assert len(world.leaders) == 1
    assert {node.committed for node in world.nodes.values()} == {2}


def test_one_node_leads_at_once() -> None:
    machine = RaftMachine(
        Key(1), VoterList((Key(1),)), MemoryLog(), State(4, 1), now_ms=0, draw=max
    )
    assert (machine.role, machine.epoch) == (Role.LEADER, 5)


def test_records_of_an_earlier_leader_count_only_with_one_of_this_epoch() -> None:
    log = MemoryLog()
    log.entries = [(1, 1), (2, 2)]
    log.sync()
    me, other = Key(1), Key(2)
    machine = RaftMachine(me, VoterList((me, other)), log, State(2, voted=me), now_ms=0, draw=max)
    [(_, vote)] = machine.outbox
    assert isinstance(vote, Vote)
    machine.on_vote_answer(2, vote, Answer(ErrorCode.none, 2, -1, is_granted=True), 1)
    assert machine.is_leader
    machine.on_fetch(other, 2, Position(2, 2), 2)
    assert machine.high_watermark == -1
    log.entries.append((2, 0))
    log.sync()
    machine.on_fetch(other, 2, Position(2, 3), 3)
    assert machine.high_watermark == 3


class VotesTwice(RaftMachine):
    """It forgets whom it has voted for."""

    def _may_vote_for(self, candidate: Key) -> bool:
        return self.role in (Role.UNATTACHED, Role.PROSPECTIVE)


class CountsOneFollower(RaftMachine):
    """Its high watermark is that of the fastest replica."""

    def advance(self) -> None:
        if self.role is Role.LEADER:
            self.high_watermark = max(self.high_watermark, self._log.end().offset)


class IgnoresLogs(RaftMachine):
    """It votes for anybody, however short his log."""

    def on_vote(self, vote: Vote, now_ms: float):  # type: ignore[no-untyped-def]
        longest = Position(10**9, 10**9)
        return super().on_vote(Vote(vote.candidate, vote.epoch, longest, vote.is_pre_vote), now_ms)


class TrustsEmptyFolders(RaftMachine):
    """It takes part at once when it has lost its folder."""

    def __init__(self, me: Key, voters: Any, log: Any, state: State, **others: Any) -> None:
        super().__init__(me, voters, log, state._replace(is_new=False), **others)

    @property
    def _pre_votes_needed(self) -> int:
        return self._majority


@pytest.mark.parametrize("broken", [VotesTwice, CountsOneFollower, IgnoresLogs, TrustsEmptyFolders])
def test_the_world_notices_a_broken_machine(broken: type[RaftMachine]) -> None:
    with pytest.raises(AssertionError):
        run_seeds(400, run_seed, broken)


class TrustsCopies(RaftMachine):
    """It takes part at once when its folder is a copy."""

    def __init__(self, me: Key, voters: Any, log: Any, state: State, **others: Any) -> None:
        super().__init__(me, voters, log, state._replace(is_copy=False), **others)


@pytest.mark.thorough
def test_the_world_notices_a_machine_that_trusts_copies() -> None:
    with pytest.raises(AssertionError):
        run_seeds(400, run_seed_with_backups, TrustsCopies)


class CountsFormerVoters(RaftMachine):
    """Its majorities are those of the list before."""

    _former = 1

    def set_voters(self, voters: VoterList) -> None:
        self._former = len(self.voters)
        super().set_voters(voters)

    @property
    def _majority(self) -> int:
        return min(self._former // 2 + 1, len(self.voters))


class ChangesTwiceAtOnce(RaftMachine):
    """It does not wait until a change of the voters is committed."""

    @property
    def may_change_voters(self) -> bool:
        return True


@pytest.mark.parametrize(
    "broken", [CountsFormerVoters, pytest.param(ChangesTwiceAtOnce, marks=pytest.mark.thorough)]
)
def test_the_world_notices_wrong_changes_of_voters(broken: type[RaftMachine]) -> None:
    with pytest.raises(AssertionError):
        run_seeds(400, run_seed_with_changes, broken)


def leader_of_three() -> RaftMachine:
    """Node 1 leads 2 and 3, whose folders the log names; all is committed."""
    log = MemoryLog()
    log.entries = [(1, 0)]
    log.sync()
    keys = tuple(Key(node_id, UUID(int=100 + node_id)) for node_id in (1, 2, 3))
    machine = RaftMachine(
        keys[0], VoterList(keys, 1), log, State(1, voted=keys[0]), now_ms=0, draw=max
    )
    vote = machine.outbox[0][1]
    assert isinstance(vote, Vote)
    machine.on_vote_answer(2, vote, Answer(ErrorCode.none, 1, -1, is_granted=True), 1)
    log.entries.append((1, 0))
    log.sync()
    for key in keys[1:]:
        machine.on_fetch(key, 1, Position(1, 2), 2)
    assert machine.is_leader
    assert machine.high_watermark == 2
    return machine


def test_a_voter_is_its_number_and_its_folder() -> None:
    machine = leader_of_three()
    with pytest.raises(KafkaError, match="no voter has node id 2 and that directory id"):
        machine.without_voter(Key(2, UUID(int=7)), 3)
    assert machine.on_vote(
        Vote(Key(2), 5, Position(4, 9), is_pre_vote=False, voter=Key(1, UUID(int=7))), 3
    ) == Answer(ErrorCode.invalid_voter_key, 1, 1)


def test_only_who_has_caught_up_becomes_a_voter() -> None:
    machine, newcomer = leader_of_three(), Key(4, UUID(int=104))
    with pytest.raises(KafkaError, match="is not fetching the metadata log, or is behind"):
        machine.with_voter(newcomer, 3)
    machine.on_fetch(newcomer, 1, Position(1, 1), 3)
    with pytest.raises(KafkaError, match="or is behind"):
        machine.with_voter(newcomer, 4)
    machine.on_fetch(newcomer, 1, Position(1, 2), 5)
    assert [key.node_id for key in machine.with_voter(newcomer, 6)] == [1, 2, 3, 4]


def test_no_change_leaves_too_few_voters_to_decide_anything() -> None:
    machine, later_ms = leader_of_three(), 4_000
    machine.on_fetch(machine.voters[2], 1, Position(1, 2), later_ms)
    with pytest.raises(KafkaError, match="too few voters would be online"):
        machine.without_voter(machine.voters[2], later_ms)
    assert [key.node_id for key in machine.without_voter(machine.voters[3], later_ms)] == [1, 2]


def test_a_leader_that_is_taken_out_leads_until_that_is_committed() -> None:
    machine = leader_of_three()
    others = tuple(machine.without_voter(machine.me, 3))
    machine._log.entries.append((1, "voters"))  # type: ignore[attr-defined]
    machine.set_voters(VoterList(others, 3, tuple(machine.voters.values())))
    machine.on_fetch(others[0], 1, Position(1, 3), 4)
    machine.on_timer(5)
    assert machine.is_leader, "one of two is no majority"
    machine.on_fetch(others[1], 1, Position(1, 3), 6)
    machine.on_timer(7)
    assert machine.role is Role.RESIGNED


def test_a_dead_voter_of_a_fixed_list_can_be_taken_out() -> None:
    """Nobody knows its folder any more, and the others are named from then on."""
    machine = leader_of_three()
    second = machine.voters[2]
    machine.set_voters(VoterList((Key(1), Key(2), Key(3))))
    later_ms = 4_000
    machine.on_fetch(second, 1, Position(1, 2), later_ms)
    assert machine.without_voter(Key(3), later_ms) == [Key(1, UUID(int=101)), second]
    with pytest.raises(KafkaError, match="node 3 is offline"):
        machine.without_voter(Key(2), later_ms)


def test_a_silent_leader_is_replaced_by_the_first_election() -> None:
    """Neither a split vote nor a follower with a short log costs an election timeout."""
    for seed in range(30):
        world = World(seed)
        world.run(8_000)
        epoch = max(world.leaders)
        world.append()
        world.run(50)
        world.crash(world.leaders[epoch])
        world.run(2_500)
        assert max(world.leaders) == epoch + 1, seed


def test_an_error_that_names_the_lost_leader_does_not_call_off_the_election() -> None:
    world = World(0)
    world.run(8_000)
    epoch, leader_id = max(world.leaders.items())
    machine = world.nodes[leader_id % 3 + 1].machine
    assert machine is not None
    machine.on_timer(20_000)
    machine.on_fetched(Answer(ErrorCode.not_leader_or_follower, epoch, leader_id), 20_000)
    assert machine.role is Role.PROSPECTIVE
    assert machine.on_fetched(Answer(ErrorCode.none, epoch, leader_id), 20_000)
