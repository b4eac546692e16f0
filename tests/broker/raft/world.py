"""A quorum in one thread, from one seed: virtual time, and a network and nodes that fail.

Nodes run the real `RaftMachine` over logs in memory. A log keeps what was synced; a crash loses the
rest. Invariants are checked after every step.

The first nodes vote by a fixed list. `change_voters` does what an operator might do: it takes voters away
and has others vote, whatever else goes wrong meanwhile.
"""

from __future__ import annotations

import heapq
import itertools
import random
from bisect import bisect_right
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from operator import itemgetter
from typing import Any
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.control_records import KRaftVoters, Voter
from flowlog.broker.raft.machine import (
    LOST,
    Answer,
    BeginEpoch,
    EndEpoch,
    Key,
    Message,
    Position,
    RaftMachine,
    Role,
    State,
    Vote,
    VoterList,
)
from flowlog.broker.raft.voters import VoterHistory
from flowlog.errors import KafkaError

FETCH_EVERY_MS = 100
REPLACED_AFTER_MS = 1_000
DUPLICATE_MAX_MS = 400
Entry = tuple[int, Any]
"""Epoch and value."""


class MemoryLog:
    """Entries by offset, of which the last ones may not be on the disk yet."""

    def __init__(self) -> None:
        self.entries: list[Entry] = []
        self.synced = 0

    def end(self) -> Position:
        """Only what is on the disk counts."""
        synced = min(self.synced, len(self.entries))
        return Position(self.entries[synced - 1][0] if synced else 0, synced)

    def sync(self) -> None:
        self.synced = len(self.entries)

    def lose_power(self, random: random.Random) -> None:
        """Of what was not synced the first so many are there, and recovery syncs those."""
        self.synced = min(self.synced, len(self.entries))
        del self.entries[random.randint(self.synced, len(self.entries)) :]
        self.sync()

    def last(self) -> Position:
        """The end of all that was appended."""
        return Position(self.entries[-1][0] if self.entries else 0, len(self.entries))

    def voters(self, fixed: Iterable[Key]) -> VoterList:
        """Who votes, as the records say."""
        history = VoterHistory(fixed)
        for offset, (_, value) in enumerate(self.entries):
            if isinstance(value, KRaftVoters):
                history.append(offset + 1, value.voters)
        return history.latest

    def end_offset_for(self, epoch: int) -> Position:
        count = bisect_right(self.entries, epoch, key=itemgetter(0))
        return Position(self.entries[count - 1][0] if count else 0, count)


@dataclass
class Node:
    """A process that can stop and start."""

    key: Key
    fixed: tuple[Key, ...]
    """Who votes as long as the log names nobody."""
    log: MemoryLog = field(default_factory=MemoryLog)
    state: State = field(default_factory=lambda: State(is_new=True))
    machine: RaftMachine | None = None
    committed: int = 0
    fetch_number: int = 0
    tick_ms: float = float("inf")
    not_before_ms: float = 0.0
    """A new disk takes a while."""
    paused_until_ms: float = 0.0
    clock_rate: float = 1.0
    votes: dict[int, int] = field(default_factory=dict)
    """By epoch, as the world has seen them."""

    def voters(self) -> VoterList:
        """Who votes, as this node knows it."""
        return self.log.voters(self.fixed)

    @property
    def fetches_as(self) -> Key:
        return Key(self.key.node_id, LOST) if not self.state.is_trusted else self.key


class World:
    """Events in the order of their time."""

    def __init__(
        self,
        seed: int,
        *,
        node_count: int = 3,
        voter_count: int | None = None,
        machine: type[RaftMachine] = RaftMachine,
    ) -> None:
        """Of the nodes behind the first `voter_count` (None: all) none votes at the beginning."""
        self.random = random.Random(seed)
        self.now_ms = 0.0
        self._folders = itertools.count(100)
        fixed = tuple(Key(i) for i in range(1, (voter_count or node_count) + 1))
        self.nodes = {i: Node(self._new_key(i), fixed) for i in range(1, node_count + 1)}
        self.cut: set[tuple[int, int]] = set()
        self.loss = 0.0
        self.duplication = 0.0
        self.delay_max_ms = 20
        self.sync_max_ms = 5
        self.leaders: dict[int, int] = {}
        self.truth: list[Entry] = []
        """Everything that any node called committed."""
        self.appended = itertools.count(1)
        self.changes = 0
        """Of the voters, committed or not."""
        self._lost_logs: list[MemoryLog] = []
        """Of replaced folders: their acknowledgements may still be under way."""
        self._machine = machine
        self._events: list[tuple[float, int, Node | None, Callable[[], None]]] = []
        self._numbers = itertools.count()
        for node_id in self.nodes:
            self.start(node_id)

    # Nodes

    def time_of(self, node: Node) -> float:
        """What its monotonic clock shows."""
        return self.now_ms * node.clock_rate

    def _new_key(self, node_id: int) -> Key:
        """A node with an empty data folder."""
        return Key(node_id, UUID(int=next(self._folders)))

    def start(self, node_id: int) -> None:
        node = self.nodes[node_id]
        if self.now_ms < node.not_before_ms:
            self._later(node.not_before_ms - self.now_ms, lambda: self._start_late(node_id))
            return
        node.tick_ms = float("inf")
        node.machine = self._machine(
            node.key,
            node.voters(),
            node.log,
            node.state,
            now_ms=self.time_of(node),
            draw=self.random.randint,
        )
        self._after(node)
        self._later(self.random.random() * FETCH_EVERY_MS, lambda: self._fetch(node_id), node)

    def _start_late(self, node_id: int) -> None:
        if self.nodes[node_id].machine is None:
            self.start(node_id)

    def crash(self, node_id: int) -> None:
        self.nodes[node_id].machine = None
        self.nodes[node_id].paused_until_ms = 0
        self.nodes[node_id].log.lose_power(self.random)

    def wipe(self, node_id: int) -> None:
        """A node loses its folder, unless another is still getting over that, or nothing is there.

        Or it loses only what it knows of the metadata, and is the same voter as before.
        """
        if self.truth and not self._has_lost_any():
            self.crash(node_id)
            self._lost_logs.append(self.nodes[node_id].log)
            key = self.nodes[node_id].key if self.random.random() < 0.5 else self._new_key(node_id)
            self.nodes[node_id] = Node(
                key,
                self._told_voters(),
                not_before_ms=self.now_ms + REPLACED_AFTER_MS,
            )

    def back_up(self, node_id: int) -> Node:
        """The node as it would start from a copy of its folder that is made now."""
        node, log = self.nodes[node_id], MemoryLog()
        log.entries = node.log.entries[: node.log.synced]
        log.sync()
        return Node(node.key, node.fixed, log, node.state._replace(is_copy=not node.state.is_new))

    def restore(self, backup: Node) -> None:
        """A node gets an old copy of its folder, unless another is still getting over a loss."""
        if self.truth and not self._has_lost_any():
            self._replace(backup)

    def move_all(self) -> None:
        """All folders are copied to other machines, unless several nodes are new."""
        if sum(node.state.is_new for node in self.nodes.values()) > 1:
            return
        for node_id in self.nodes:
            self._replace(self.back_up(node_id))

    def _replace(self, node: Node) -> None:
        self.crash(node.key.node_id)
        self._lost_logs.append(self.nodes[node.key.node_id].log)
        self.nodes[node.key.node_id] = replace(node, not_before_ms=self.now_ms + REPLACED_AFTER_MS)

    def _told_voters(self) -> tuple[Key, ...]:
        """What a new node hears from the others."""
        records = [value for _, value in self.truth if isinstance(value, KRaftVoters)]
        if records:
            return tuple(Key(voter.node_id) for voter in records[-1].voters)
        return next(iter(self.nodes.values())).fixed

    def _has_lost_any(self) -> bool:
        """Whether a node is new, or a voter has gone for good, or could not be done without."""
        if self._is_any_new():
            return True
        lists = [node.voters() for node in self.nodes.values()]
        return any(len(one.keys) < 3 or self._gone(one.keys) for one in lists)

    def _is_any_new(self) -> bool:
        return not all(node.state.is_trusted for node in self.nodes.values())

    def _gone(self, voters: Iterable[Key]) -> list[Key]:
        """Those whose folders are lost."""
        return [key for key in voters if key.directory_id and self.nodes[key.node_id].key != key]

    def change_voters(self) -> None:
        """Whoever leads is told to do without a voter, or to take one in; one that is gone goes first."""
        for node in self.nodes.values():
            machine = node.machine
            if machine is None or machine.role is not Role.LEADER:
                continue
            gone = self._gone(machine.voters.values())
            if self._is_any_new() and not gone:
                continue  # Without others a voter that has forgotten all could not get over that.
            others = [other.key for other in self.nodes.values()]
            key = self.random.choice(gone or others)
            try:
                if gone or key.node_id in machine.voters:
                    keys = machine.without_voter(key, self.time_of(node))
                else:
                    keys = machine.with_voter(key, self.time_of(node))
            except KafkaError:
                continue
            voters = tuple(Voter(key.node_id, key.directory_id or LOST, ()) for key in keys)
            self.write(node, machine, KRaftVoters(voters))
            machine.set_voters(node.voters())
            self.changes += 1
            self._after(node)

    def _read_voters(self, node: Node) -> None:
        """What a shell does when records were appended or cut away."""
        assert node.machine is not None
        latest = node.voters()
        if latest != node.machine.voter_list:
            node.machine.set_voters(latest)

    def _after(self, node: Node) -> None:
        """What a shell does after each call: state to the disk, then messages."""
        machine = node.machine
        assert machine is not None
        assert machine.epoch >= node.state.epoch, "an epoch went back"
        node.state = machine.state
        if (voted := node.state.voted) is not None:
            first = node.votes.setdefault(machine.epoch, voted.node_id)
            assert first == voted.node_id, f"two votes of one node in epoch {machine.epoch}"
        if machine.role is Role.LEADER:
            known = self.leaders.setdefault(machine.epoch, node.key.node_id)
            assert known == node.key.node_id, f"two leaders in epoch {machine.epoch}"
            if not node.log.entries or node.log.entries[-1][0] < machine.epoch:
                self.write(node, machine, 0)
        self._commit(node, machine)
        outbox, machine.outbox = machine.outbox, []
        for receiver, message in outbox:
            self._send(node.key.node_id, receiver, message)
        due_ms = max(machine.next_timer_ms() / node.clock_rate, self.now_ms)
        if due_ms < node.tick_ms or node.tick_ms < self.now_ms:
            node.tick_ms = due_ms
            self._later(due_ms - self.now_ms, lambda: self._tick(node, machine, due_ms), node)

    def _tick(self, node: Node, machine: RaftMachine, due_ms: float) -> None:
        if node.machine is not machine or node.tick_ms != due_ms:
            return
        node.tick_ms = float("inf")
        if machine.next_timer_ms() / node.clock_rate <= self.now_ms:
            machine.on_timer(max(self.time_of(node), machine.next_timer_ms()))  # Despite rounding.
        self._after(node)

    def _commit(self, node: Node, machine: RaftMachine) -> None:
        high_watermark = machine.high_watermark
        assert high_watermark <= len(node.log.entries), "committed, and not there"
        if high_watermark > node.committed:
            node.committed = high_watermark
        committed = node.log.entries[: node.committed]
        shared = min(len(committed), len(self.truth))
        assert committed[:shared] == self.truth[:shared], "two histories"
        if len(committed) > len(self.truth):
            self.truth = committed
            logs = (*self._lost_logs, *(one.log for one in self.nodes.values()))
            copies = sum(log.entries[: log.synced][: len(committed)] == committed for log in logs)
            assert copies > len(machine.voters) // 2, "committed, and not on a majority's disks"

    def write(self, node: Node, machine: RaftMachine, value: Any) -> int:
        """A leader appends, and counts it once it is synced; the offset behind it."""

        def sync() -> None:
            if node.machine is machine:
                node.log.sync()
                machine.advance()
                self._after(node)

        node.log.entries.append((machine.epoch, value))
        self._later(self.random.random() * self.sync_max_ms, sync, node)
        return len(node.log.entries)

    def append(self) -> None:
        """Whoever leads takes a record."""
        for node in self.nodes.values():
            if node.machine is not None and node.machine.role is Role.LEADER:
                self.write(node, node.machine, next(self.appended))

    # Network

    def _later(self, delay_ms: float, act: Callable[[], None], node: Node | None = None) -> None:
        """`node`: who does it; not while it is paused."""
        heapq.heappush(self._events, (self.now_ms + delay_ms, next(self._numbers), node, act))

    def _carry(self, sender: int, receiver: int, deliver: Callable[[], None]) -> None:
        """Each message has its own delay, so they overtake each other."""
        node = self.nodes[receiver]

        def arrive() -> None:
            if (sender, receiver) not in self.cut and self.nodes[receiver].machine is not None:
                deliver()

        if self.random.random() >= self.loss:
            self._later(self.random.random() * self.delay_max_ms, arrive, node)
            if self.duplication and self.random.random() < self.duplication:
                self._later(self.random.random() * DUPLICATE_MAX_MS, arrive, node)

    def _send(self, sender: int, receiver: int, message: Message) -> None:
        asked_by = self.nodes[sender].machine

        def deliver() -> None:
            node = self.nodes[receiver]
            machine = node.machine
            assert machine is not None
            match message:
                case Vote():
                    answer = machine.on_vote(message, self.time_of(node))
                case BeginEpoch():
                    answer = machine.on_begin_epoch(message, self.time_of(node))
                case EndEpoch():
                    answer = machine.on_end_epoch(message, self.time_of(node))
            self._after(node)
            self._carry(receiver, sender, lambda: hear(answer))

        def hear(answer: Answer) -> None:
            node = self.nodes[sender]
            if node.machine is None or node.machine is not asked_by:
                return
            if isinstance(message, Vote):
                node.machine.on_vote_answer(receiver, message, answer, self.time_of(node))
            else:
                node.machine.on_answer(answer, self.time_of(node))
            self._after(node)

        self._carry(sender, receiver, deliver)

    def _fetch(self, node_id: int) -> None:
        """Each node that follows asks its leader for more every so often, one request at a time."""
        node = self.nodes[node_id]
        machine = node.machine
        if machine is None:
            return
        self._later(FETCH_EVERY_MS, lambda: machine is node.machine and self._fetch(node_id), node)
        leader_id = machine.leader_id
        if machine.role is Role.LEADER:
            return
        if leader_id not in self.nodes or leader_id == node_id:
            leader_id = self.random.choice([i for i in self.nodes if i != node_id])
        node.fetch_number += 1
        number, epoch, position = node.fetch_number, machine.epoch, node.log.last()
        replica = node.fetches_as

        def deliver() -> None:
            leader = self.nodes[leader_id]
            assert leader.machine is not None
            told = leader.machine.on_fetch(replica, epoch, position, self.time_of(leader))
            self._after(leader)
            answer = Answer(told.error, leader.machine.epoch, leader.machine.leader_id)
            entries = list(leader.log.entries[position.offset : position.offset + 3])
            if told.error is not ErrorCode.none or told.diverging is not None:
                entries = []
            high_watermark = leader.machine.high_watermark
            self._carry(
                leader_id,
                node_id,
                lambda: take(answer, told.diverging, entries, high_watermark),
            )

        def take(
            answer: Answer, diverging: Position | None, entries: list[Entry], high_watermark: int
        ) -> None:
            if node.machine is not machine or number != node.fetch_number:
                return
            if machine.on_fetched(answer, self.time_of(node)) and node.log.last() == position:
                if diverging is not None:
                    end = min(node.log.end_offset_for(diverging.epoch).offset, diverging.offset)
                    assert end >= node.committed, "what was committed is cut away"
                    del node.log.entries[end:]
                    self._read_voters(node)
                else:
                    node.log.entries += entries
                    if any(isinstance(value, KRaftVoters) for _, value in entries):
                        self._read_voters(node)
                    node.log.sync()
                    machine.learn_high_watermark(high_watermark)
            self._after(node)

        self._carry(node_id, leader_id, deliver)

    # Running

    def run(self, duration_ms: float) -> None:
        until_ms = self.now_ms + duration_ms
        while self._events and self._events[0][0] <= until_ms:
            self.now_ms, _, node, act = heapq.heappop(self._events)
            if node is not None and node.paused_until_ms > self.now_ms:
                self._later(node.paused_until_ms - self.now_ms + self.random.random(), act, node)
            else:
                act()
        self.now_ms = until_ms

    def disturb(self) -> None:
        """One fault, or the end of some."""
        node_id = self.random.choice(list(self.nodes))
        match self.random.randrange(10):
            case 0:
                self.crash(node_id)
            case 1 | 2:
                if self.nodes[node_id].machine is None:
                    self.start(node_id)
            case 3:
                other = self.random.choice(list(self.nodes))
                self.cut.add((node_id, other))  # One way only.
            case 4:
                for other in self.nodes:
                    self.cut |= {(node_id, other), (other, node_id)}
            case 5:
                self.cut.clear()
            case 6:
                self.loss = self.random.choice((0, 0, 0.1, 0.4))
                self.delay_max_ms = self.random.choice((1, 20, 400))
                self.sync_max_ms = self.random.choice((1, 20, 800))
            case 7:
                self.wipe(node_id)
            case 8:
                self.crash(node_id)  # It is back before anybody knows.
                self.start(node_id)
            case 9:
                self._restart_in_an_election(node_id)

    def _restart_in_an_election(self, voter: int) -> None:
        """Others ask for its vote at the same time, and it has to remember who has it."""
        self.delay_max_ms = 400
        for node_id in self.nodes:
            self.crash(node_id)
            self.start(node_id)
        for _ in range(30):
            self.run(self.random.randrange(150))
            self.crash(voter)
            self.start(voter)

    def heal(self) -> None:
        self.cut.clear()
        self.duplication = 0.0
        self.loss, self.delay_max_ms, self.sync_max_ms = 0.0, 20, 5
        for node_id, node in self.nodes.items():
            if node.machine is None:
                self.start(node_id)
