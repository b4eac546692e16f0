"""`Quorum`: this node's member of the metadata quorum, with disk, clock and network.

`RaftMachine` decides. This module persists its state before sending its messages, and applies
committed records, on leaders and followers alike. All of it runs on one event loop.

State is written on the event loop, so that nothing can leave the node before it. A node does not
exit when a sync hangs, because that would end all brokers that share the storage.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from typing import Any, Final, NamedTuple, Protocol
from uuid import UUID

import anyio
import anyio.to_thread
from anyio.abc import TaskGroup
from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.base.logs import RARELY
from flowlog.broker.config.listeners import CONTROLLER
from flowlog.broker.controller.control_records import (
    ControlRecord,
    KRaftVersion,
    KRaftVoters,
    LeaderChange,
    Voter,
    VoterEndpoint,
    control_batch,
    read_control_batch,
)
from flowlog.broker.controller.records import MetadataRecord, encode_record
from flowlog.broker.controller.snapshot import (
    Snapshot,
    SnapshotFolder,
    SnapshotId,
    decode_snapshot,
    encode_snapshot,
    read_voters,
)
from flowlog.broker.peers import (
    PLAIN_DIALER,
    Address,
    Dialer,
    Peer,
    PeerError,
    PeerGoneError,
    Peers,
)
from flowlog.broker.reachability import Reachability
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.partition_log import AppendOrigin, PartitionLog
from flowlog.errors import FlowlogError, KafkaError, StorageError
from flowlog.records.batch import Buffer, RecordBatchView, iter_batches
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.records.rewriting import assign_offset
from flowlog.wire.fetch import FetchPartition, FetchPartitionResult, FetchRequest

from .machine import (
    LOST,
    NEVER,
    NO_NODE,
    Answer,
    BeginEpoch,
    EndEpoch,
    Key,
    Message,
    Position,
    RaftMachine,
    State,
    Timeouts,
    Vote,
)
from .quorum_state import StateFile
from .requests import (
    FETCH,
    FETCH_BYTES,
    FETCH_SNAPSHOT,
    FETCH_VERSION,
    FETCH_WAIT_MS,
    fetch_request,
    request_for,
    snapshot_request,
)
from .succession import check_not_succeeded
from .voters import VoterHistory

FLUSH_WAIT_S: Final = 0.5
LEFT_BEHIND_MS: Final = 5_000
AWAY_MS: Final = 3_000
"""A node that has not followed a leader for this long may have missed that the others went back."""
REQUEST_S: Final = 2.0
RETRY_S: Final = 0.05
SLOW_START_MS: Final = 10_000
FORGOTTEN_MS: Final = 300_000
"""An observer that has not fetched for this long is considered gone."""

logger = logging.getLogger(__name__)


class ReplicaProgress(NamedTuple):
    """A node's progress in replicating the metadata; -1 if unknown. Times are wall-clock."""

    node_id: int
    is_voter: bool
    end_offset: int = -1
    fetched_ms: int = -1
    caught_up_ms: int = -1
    directory_id: UUID | None = None


class Follower(Protocol):
    """The interface of the object that builds a metadata image from committed records."""

    async def apply(self, batches: Sequence[RecordBatchView]) -> None:
        """Apply the next batches."""
        ...

    async def load(self, snapshot: Snapshot) -> None:
        """Replace the state with a snapshot, which covers all records before its end offset."""
        ...

    def snapshot(self, snapshot_id: SnapshotId) -> Snapshot | None:
        """A snapshot of the applied records; None in the middle of a transaction."""
        ...


class _Log:
    """The view of the metadata log that `RaftMachine` gets.

    Its end is that of what is on the disk.
    """

    def __init__(self, log: PartitionLog, snapshots: SnapshotFolder) -> None:
        self._log = log
        self._snapshots = snapshots

    def end(self) -> Position:
        offset = min(self._log.recovery_point, self._log.log_end_offset)
        return Position(self.epoch_before(offset), offset)

    def epoch_before(self, offset: int) -> int:
        """The epoch of the record before `offset`; at the log start, taken from the snapshot."""
        epoch = self._log.epochs.epoch_for_offset(offset - 1)
        return epoch if epoch > 0 else self._snapshots.epoch_before(offset)

    def end_offset_for(self, epoch: int) -> Position:
        log = self._log
        if epoch <= 0 or not log.epochs.entries:
            return Position(0, log.log_start_offset)
        if epoch > log.epochs.latest_epoch:
            return Position(log.epochs.latest_epoch, log.log_end_offset)
        return Position(*log.epochs.end_offset_for(epoch, log.log_end_offset))


class Quorum:
    """This node's member of the metadata quorum: drives `RaftMachine` with disk and network.

    Runs from `run` until cancelled. Handlers call its `on_` methods.
    """

    def __init__(
        self,
        me: Key,
        voters: Mapping[int, Address],
        log: PartitionLog,
        states: StateFile,
        snapshots: SnapshotFolder,
        *,
        snapshot_bytes: int,
        cluster_id: str,
        group_commit: GroupCommit,
        clock: Clock,
        remember_voters: Callable[[str], None] = lambda _: None,
        bootstrap: Sequence[Address] = (),
        is_copy: bool = False,
        may_begin_cluster: bool = True,
        dialer: Dialer = PLAIN_DIALER,
        listener_name: str = CONTROLLER,
    ) -> None:
        """`voters` is the static list, used until the log has a voters record.

        After `snapshot_bytes` of new records, a snapshot replaces older ones. `remember_voters` is
        called with the committed voters, formatted as a static list. `bootstrap`: more nodes to
        ask for the leader, in case the voters have moved. `is_copy`: see `State`.
        `dialer` and `listener_name` are for the listener by which this node reaches the voters.
        """
        self.node_id = node_id = me.node_id
        self.reachability = Reachability()
        self.dialer = dialer = replace(dialer, reachability=self.reachability)
        self.listener_name = listener_name
        self.endpoints: tuple[VoterEndpoint, ...] = ()
        """Where this node is reached, once it listens."""
        self.local_address: Address | None = None
        """Where it reaches itself: behind NAT that is none of `endpoints`."""
        self._fixed = dict(voters)
        self._bootstrap = bootstrap
        self._named: dict[int, Address] = {}
        """Leader addresses as reported by other nodes; the voter set may be stale."""
        self._remember_voters = remember_voters
        self._remembered: tuple[Voter, ...] = ()
        self.cluster_id = cluster_id
        self.applied = 0
        """Exclusive: committed records below this offset have been applied."""
        self.log = log
        self.snapshots = snapshots
        self._snapshot_bytes = snapshot_bytes
        self._new_bytes = 0
        self._end = _Log(log, snapshots)
        self._voters = self._read_voters()
        keys = self._voters.latest.keys
        if len(keys) == 1 and keys[0].node_id == node_id and keys[0].directory_id:
            me = keys[0]  # The log is here, so this is that voter, though its folder was renamed.
        self.me = me
        self._states = states
        self._stored = states.read()
        committed = states.read_committed()
        # A backup of a running broker may have a log that is older than this offset.
        self._committed_before = committed if committed <= log.log_end_offset else 0
        """What was committed when this node last ran."""
        latest_epoch = self._end.epoch_before(log.log_end_offset)
        if len(keys) == 1 and self._stored.epoch < latest_epoch:
            self._stored = State(latest_epoch)  # A standalone broker keeps no state file.
        if is_copy and not self._stored.is_new:
            self._stored = self._stored._replace(is_copy=True)
        self._group_commit = group_commit
        self._clock = clock
        self._peers = Peers(f"raft-client-{node_id}", dialer)
        self._fetching = Peers(f"raft-client-{node_id}", dialer)
        self._changed = asyncio.Event()
        self._seen: object = None
        self._timer_ms = 0.0
        """What `_run_timers` sleeps until."""
        self._tasks: TaskGroup | None = None
        self._led_epoch = 0
        # For `is_left_behind`: the oldest reported high watermark that is not on this disk,
        # and when it came.
        self._commit_offset = -1
        self._commit_ms = 0.0
        self._compared_until_ms = -1.0
        """After this time, the last batch is compared with the leader's before more is appended."""
        self._fetched_high_watermark: int | None = None
        """The high watermark of the last fetch.

        Not adopted yet, because the records that came with it are being flushed.
        """
        self._applied_as_of_ms = NEVER
        self._awaited: tuple[int, float] | None = None
        """A leader's high watermark that is not applied yet, and when this node asked for it."""
        self._calls: dict[anyio.CancelScope, Address] = {}
        self.former_leader_id = NO_NODE
        """The last leader that was another node."""
        self.machine = RaftMachine(
            me,
            self._voters.latest,
            self._end,
            self._stored,
            now_ms=clock.monotonic_ms(),
            draw=random.randint,
            may_begin_cluster=may_begin_cluster,
        )

    # Public state

    @property
    def leader_epoch(self) -> int:
        return self.machine.epoch

    @property
    def leader_id(self) -> int:
        """-1 while this node knows of no leader."""
        return self.machine.leader_id

    @property
    def is_active(self) -> bool:
        """Whether this node leads, and knows all that earlier leaders have committed."""
        return self.machine.is_leader and self.applied > self.machine.epoch_start_offset

    @property
    def has_caught_up(self) -> bool:
        """Whether the image is at least as new as the partitions' logs on this node's disk."""
        applied = Position(self._end.epoch_before(self.applied), self.applied)
        return self.applied > 0 and self.machine.has_caught_up(applied)

    @property
    def is_left_behind(self) -> bool:
        """Whether this follower is still flushing what the others committed long ago."""
        is_behind = self.log.recovery_point < min(self._commit_offset, self.log.log_end_offset)
        return is_behind and self._now_ms() > self._commit_ms + LEFT_BEHIND_MS

    @property
    def applied_as_of_ms(self) -> float:
        """The image has all that was committed before this monotonic time."""
        if self.is_active:  # A fetch also counts while it waits here.
            return self.machine.majority_fetched_ms() - FETCH_WAIT_MS
        if self._awaited is not None and self._awaited[0] <= self.applied:
            self._applied_as_of_ms = self._awaited[1]
            self._awaited = None
        return self._applied_as_of_ms

    @property
    def unopposed_until_ms(self) -> float:
        """If this node leads, the others elect no successor before this monotonic time."""
        return self.applied_as_of_ms + Timeouts().fetch_ms

    @property
    def is_majority_stopped(self) -> bool:
        """Whether so many voters refuse connections that the rest can elect no leader."""
        failures = self.reachability.failures()
        addresses = self.addresses
        refusing = [at for at in addresses.values() if at in failures and failures[at].is_refused]
        return 2 * len(refusing) >= len(addresses)

    @property
    def is_running(self) -> bool:
        return self._tasks is not None and not self._tasks.cancel_scope.cancel_called

    @property
    def voters(self) -> tuple[Voter, ...]:
        """The voters in the log, with directories and addresses; empty under the static list."""
        return self._voters.voters

    @property
    def addresses(self) -> dict[int, Address]:
        """The voters' addresses, by node id."""
        if not self.voters:
            found = dict(self._fixed)
        else:
            found = {
                voter.node_id: at for voter in self.voters if (at := self.pick(voter.endpoints))
            }
        if self.node_id in found and (self.voters or len(found) == 1):
            found[self.node_id] = self.own_address or found[self.node_id]
        return found

    @property
    def own_address(self) -> Address | None:
        """Where others reach this node; None if it does not know that."""
        return self.pick(self.endpoints) or self._fixed.get(self.node_id)

    def pick(self, endpoints: Sequence[Any]) -> Address | None:
        """Of a node's listeners, the one that this node connects to: by name, or else the first."""
        named = [
            endpoint for endpoint in endpoints if endpoint.name == self.listener_name
        ] or endpoints
        return Address(named[0].host, named[0].port) if named else None

    def leader_address_on(self, listener_name: str) -> Address | None:
        """The leader's address for a node that came by this listener.

        The addresses differ while a cluster changes listeners.
        """
        if listener_name == self.listener_name:
            return self.leader_address
        listed = (voter.endpoints for voter in self.voters if voter.node_id == self.leader_id)
        endpoints = self.endpoints if self.leader_id == self.node_id else next(listed, ())
        return next(
            (Address(*endpoint[1:]) for endpoint in endpoints if endpoint.name == listener_name),
            None,
        )

    @property
    def leader_address(self) -> Address | None:
        """Where the leader is, if there is one."""
        listed = self.addresses.get(self.leader_id) or self._fixed.get(self.leader_id)
        if self.leader_id == self.node_id:
            return self.own_address or listed
        return self._named.get(self.leader_id) or listed

    @property
    def address_to_call(self) -> Address | None:
        """Where this node sends requests for the leader, if there is one."""
        own = self.local_address if self.leader_id == self.node_id else None
        return own or self.leader_address

    def progress(self) -> list[ReplicaProgress]:
        """The progress of all voters and observers; a follower knows nothing about other nodes."""
        machine = self.machine
        now_ms = self._clock.now_ms()
        ahead_ms = now_ms - self._now_ms()
        voters = {
            key.node_id: ReplicaProgress(key.node_id, True, directory_id=key.directory_id)
            for _, key in sorted(machine.voters.items())
        }
        others: dict[int, ReplicaProgress] = {}
        for key, seen in sorted(machine.progress.items(), key=lambda item: item[1].fetched_ms):
            row = ReplicaProgress(
                key.node_id,
                machine.voters.get(key.node_id) == key,
                seen.offset,
                _wall(seen.fetched_ms, ahead_ms),
                _wall(seen.caught_up_ms, ahead_ms),
                None if key.directory_id == LOST else key.directory_id or seen.directory_id,
            )
            if row.is_voter:
                voters[key.node_id] = row
                others.pop(key.node_id, None)  # An earlier folder of the same node.
            elif now_ms - ahead_ms - seen.fetched_ms < FORGOTTEN_MS:
                others[key.node_id] = row
        if machine.is_leader:
            rows = voters if machine.is_voter else others
            end_offset = self.log.log_end_offset
            directory_id = self.me.directory_id
            rows[self.node_id] = ReplicaProgress(
                self.node_id, machine.is_voter, end_offset, now_ms, now_ms, directory_id
            )
        return [*voters.values(), *others.values()]

    async def wait_changed(self, timeout_s: float) -> None:
        """Return when something has changed: the leader, the log's end, what is committed or applied."""
        with anyio.move_on_after(timeout_s):
            await self._changed.wait()

    async def wait_caught_up(self) -> None:
        """Wait for `has_caught_up`, and say what may be wrong if that takes long."""
        logger.info("waiting for a majority of the nodes %s", sorted(self.addresses))
        warn_ms = self._now_ms() + SLOW_START_MS
        while not self.has_caught_up:
            await self.wait_changed(1)
            if self._now_ms() > warn_ms:
                logger.warning(
                    "still waiting for the voters %s. Start those that are down. If they have new"
                    " addresses, pass those to every node with --voters; if they were replaced,"
                    " --join a broker that runs. %s",
                    _voters_text(self.addresses),
                    _who_is_needed(self._stored),
                    extra=RARELY,
                )

    def _note_change(self) -> None:
        """Wake waiters only on a real change, or two parked fetches wake each other forever."""
        machine = self.machine
        seen = (
            machine.state,
            machine.role,
            machine.high_watermark,
            self.log.log_end_offset,
            self.applied,
        )
        if seen != self._seen or machine.next_timer_ms() < self._timer_ms:
            self._seen = seen
            changed = self._changed
            self._changed = asyncio.Event()
            changed.set()

    # Running

    async def run(self, follower: Follower) -> None:
        """Take part until cancelled; `follower` is given every batch once, in order."""
        try:
            async with anyio.create_task_group() as self._tasks:
                self._apply_voters()
                self._tasks.start_soon(self._run_timers)
                self._tasks.start_soon(self._follow)
                await self._apply(follower)
        finally:
            self._tasks = None
            self.machine.resign(self._now_ms())  # Ends the writes that wait for their commit.
            self._note_change()
            self._peers.close()
            self._fetching.close()

    def resign(self) -> None:
        """Let another node lead, before this one stops."""
        self.machine.resign(self._now_ms())
        self._settle()

    def _now_ms(self) -> float:
        return self._clock.monotonic_ms()

    async def _run_timers(self) -> None:
        while True:
            self._timer_ms = self.machine.next_timer_ms()
            wait_ms = self._timer_ms - self._now_ms()
            if wait_ms > 0:
                await self.wait_changed(min(wait_ms, 1_000) / 1000)
            if self.machine.next_timer_ms() <= self._now_ms():
                self.machine.on_timer(self._now_ms())
                self._settle()

    def _settle(self) -> None:
        """After each call to the machine, persist its state and then send its messages."""
        machine = self.machine
        if machine.state != self._stored:
            before_ms = self._now_ms()
            self._states.write(machine.state, kraft_version=1 if self.voters else 0)
            machine.on_stored(self._now_ms() - before_ms)
            if machine.state.leader_id not in (NO_NODE, self._stored.leader_id):
                logger.info("node %d leads epoch %d", machine.state.leader_id, machine.epoch)
                for call, address in self._calls.items():
                    if address != self.address_to_call:
                        call.cancel()
            if self._stored.leader_id not in (NO_NODE, self.node_id):
                self.former_leader_id = self._stored.leader_id
            self._stored = machine.state
        if machine.is_leader and self._led_epoch != machine.epoch:
            self._led_epoch = machine.epoch
            self._write_leader_change()
        outbox = machine.outbox
        machine.outbox = []
        if self._tasks is not None and self.is_running:
            for node_id, message in outbox:
                for address in self._addresses_of(node_id):
                    self._tasks.start_soon(self._send, node_id, address, message)
        self._note_change()

    def _write_leader_change(self) -> None:
        """Write the epoch's first record; committing it commits those of all earlier epochs."""
        self.machine.epoch_start_offset = self.log.log_end_offset  # It sees only flushed records.
        voters = tuple(self.machine.voters)
        change = LeaderChange(self.node_id, voters, voters)
        self._write(control_batch([change], timestamp_ms=self._clock.now_ms()))
        if self._tasks is not None:
            self._tasks.start_soon(self._flush)

    def _write(self, batch: bytes) -> int:
        """Append a batch as leader; return the offset after it."""
        result = self.log.append_as_leader(
            batch,
            leader_epoch=self.machine.epoch,
            now_ms=self._clock.now_ms(),
            origin=AppendOrigin.COORDINATOR,
        )
        self._note_change()
        return result.last_offset + 1

    async def _flush(self) -> None:
        await self._group_commit.wait_flushed(self.log, self.log.log_end_offset)
        self.machine.advance()
        self._settle()

    # Messages

    async def call_leader(
        self, peer: Peer, api_key: int, version: int, request: Any, *, timeout_s: float
    ) -> Any:
        """As `Peer.call`, but fails as soon as another node is elected: a dead machine is silent."""
        with anyio.CancelScope() as call:
            self._calls[call] = peer.address
            try:
                return await peer.call(api_key, version, request, timeout_s=timeout_s)
            finally:
                del self._calls[call]
        raise PeerError(f"{peer.address} is not the leader any more")

    def _addresses_of(self, node_id: int) -> list[Address]:
        """Where another voter may be. If a majority has moved, only the settings know where to."""
        if node_id == self.node_id:  # Our own id, with a lost directory.
            return []
        known = dict.fromkeys((self.addresses.get(node_id), self._fixed.get(node_id)))
        return [address for address in known if address and address != self.own_address]

    async def _send(self, node_id: int, address: Address, message: Message) -> None:
        try:
            answer = await self._call(self._peers.at(address), node_id, message)
        except PeerError as error:
            logger.debug("%s to node %d: %s", type(message).__name__, node_id, error)
            return
        if isinstance(message, Vote):
            self.machine.on_vote_answer(node_id, message, answer, self._now_ms())
        else:
            self.machine.on_answer(answer, self._now_ms())
        self._settle()

    async def _call(self, peer: Peer, node_id: int, message: Message) -> Answer:
        here = self.endpoints if self.machine.is_leader else ()
        api_key, version, request = request_for(self.cluster_id, node_id, message, here)
        timeout_s = REQUEST_S + self.machine.extra_wait_ms / 1000
        response = await peer.call(api_key, version, request, timeout_s=timeout_s)
        await self._check_cluster(peer, request, response.error_code)
        if response.error_code or not response.topics:
            return Answer(ErrorCode(response.error_code), 0, NO_NODE)
        row = response.topics[0].partitions[0]
        return Answer(
            ErrorCode(row.error_code),
            row.leader_epoch,
            row.leader_id,
            getattr(row, "vote_granted", False),
        )

    async def _check_cluster(self, peer: Peer, request: Any, error_code: int) -> None:
        """Check a response before it counts.

        Raises:
            FlowlogError: the peer is in a cluster that was recovered from this one.
            PeerError: the request had a provisional id that this node has given up; see `founding`.
        """
        if request.cluster_id not in (None, self.cluster_id):
            raise PeerError(f"{peer.address} has answered for another cluster id")
        if error_code == ErrorCode.inconsistent_cluster_id:
            await check_not_succeeded(peer, self.cluster_id, timeout_s=REQUEST_S)

    def on_vote(self, vote: Vote) -> Answer:
        answer = self.machine.on_vote(vote, self._now_ms())
        self._settle()
        return answer

    def on_begin_epoch(self, begin: BeginEpoch, leader: Address | None = None) -> Answer:
        """Handle BeginEpoch; `leader` is the address that the leader advertises."""
        if leader is not None and begin.epoch >= self.machine.epoch:
            self._named[begin.leader_id] = leader
        answer = self.machine.on_begin_epoch(begin, self._now_ms())
        self._settle()
        return answer

    def on_end_epoch(self, end: EndEpoch) -> Answer:
        answer = self.machine.on_end_epoch(end, self._now_ms())
        self._settle()
        return answer

    # Following

    async def _follow(self) -> None:
        """While not the leader, fetch from the leader or from any node that may know it."""
        silent: Address | None = None
        while True:
            if not self.machine.is_leader:
                await self._flush_fetched()
            others = self._others()
            if self.machine.is_leader or not others:
                await self.wait_changed(1)
                continue
            leader_id = self.machine.leader_id
            leader = None if leader_id == self.node_id else self.leader_address
            address = leader if leader and leader != silent else random.choice(others)
            try:
                has_all = await self._fetch(self._fetching.at(address))
                silent = None
            except PeerError as error:
                logger.debug("metadata: %s", error)
                has_all = False
                silent = address
                if isinstance(error, PeerGoneError) and address == leader:
                    self.machine.on_leader_gone(leader_id, self._now_ms())
                    self._settle()
            if not has_all:
                await asyncio.sleep(RETRY_S)

    async def _flush_fetched(self) -> None:
        """Flush the log, then adopt the high watermark that came with the last response.

        A slow flush does not hold up the next fetch. That brings nothing new, but shows both nodes
        that the other is alive.
        """
        log = self.log
        if log.recovery_point < log.log_end_offset:
            with anyio.move_on_after(FLUSH_WAIT_S):
                await self._group_commit.wait_flushed(log, log.log_end_offset)
        if log.recovery_point >= log.log_end_offset and self._fetched_high_watermark is not None:
            self.machine.learn_high_watermark(self._fetched_high_watermark)
            self._fetched_high_watermark = None
            self._note_change()

    def _others(self) -> list[Address]:
        """Nodes that may know who leads; the list in the log may have old addresses."""
        known = chain(self.addresses.items(), self._fixed.items(), self._named.items())
        others = [address for node_id, address in known if node_id != self.node_id]
        return [*others, *self._bootstrap]

    async def _fetch(self, peer: Peer) -> bool:
        """Fetch once, from the end of what is on disk; return whether to fetch again immediately."""
        log = self.log
        epoch = self.machine.epoch
        position = self._end.end()
        me = Key(self.node_id, self._directory_id)
        request = fetch_request(self.cluster_id, me, epoch, position, self.machine.high_watermark)
        asked_ms = self._now_ms()
        response = await self.call_leader(peer, FETCH, FETCH_VERSION, request, timeout_s=REQUEST_S)
        await self._check_cluster(peer, request, response.error_code)
        if response.error_code or not response.responses:
            return False
        row = response.responses[0].partitions[0]
        leader = row.current_leader
        answer = Answer(ErrorCode(row.error_code), leader.leader_epoch, leader.leader_id)
        for node in response.node_endpoints:
            self._named[node.node_id] = Address(node.host, node.port)
        is_good = self.machine.on_fetched(answer, self._now_ms())
        self._settle()
        if is_good and self._commit_offset <= log.recovery_point:
            self._commit_offset = row.high_watermark
            self._commit_ms = self._now_ms()
        if is_good and row.high_watermark >= 0 and self._awaited is None:
            self._awaited = row.high_watermark, asked_ms
        if not is_good or log.log_end_offset != position.offset:
            return answer.error is ErrorCode.none
        if row.snapshot_id.end_offset >= 0:
            snapshot_id = SnapshotId(row.snapshot_id.end_offset, row.snapshot_id.epoch)
            return await self._fetch_snapshot(peer, snapshot_id, answer)
        if row.diverging_epoch.end_offset >= 0:
            known = log.epochs.end_offset_for(row.diverging_epoch.epoch, log.log_end_offset)
            end_offset = min(max(0, known[1]), row.diverging_epoch.end_offset)
            self._check_keeps_committed(answer.leader_id, end_offset)
            logger.info("metadata log truncated from %d to %d", position.offset, end_offset)
            log.truncate_to(end_offset)
            self._voters.truncate_to(end_offset)
            self._apply_voters()
            return True
        if self._now_ms() > self._compared_until_ms:
            if not await self._compare_last_batch(peer, answer):
                return False
            if (self.machine.epoch, log.log_end_offset) != (answer.epoch, position.offset):
                return True
        self._compared_until_ms = self._now_ms() + AWAY_MS
        if row.records:
            log.append_as_follower(row.records, now_ms=self._clock.now_ms())
            if self._note_voters(self._voters, iter_batches(row.records)):
                self._apply_voters()
        self._fetched_high_watermark = row.high_watermark
        return True

    async def _compare_last_batch(self, peer: Peer, answer: Answer) -> bool:
        """Raise FlowlogError if the leader has other records at our last offset and epoch.

        Voters that started from old folders can use an epoch a second time. False: no answer.
        """
        log = self.log
        if log.log_start_offset == log.log_end_offset:
            return True
        own = RecordBatchView(log.reader.read(log.log_end_offset - 1, max_bytes=0))
        me = Key(self.node_id, self._directory_id)
        start = Position(own.leader_epoch, own.base_offset)
        request = fetch_request(self.cluster_id, me, answer.epoch, start, -1)
        response = await self.call_leader(peer, FETCH, FETCH_VERSION, request, timeout_s=REQUEST_S)
        if response.error_code or not response.responses:
            return False
        row = response.responses[0].partitions[0]
        if row.snapshot_id.end_offset > log.log_end_offset:  # Ours is gone there: take its history.
            snapshot_id = SnapshotId(row.snapshot_id.end_offset, row.snapshot_id.epoch)
            return await self._fetch_snapshot(peer, snapshot_id, answer)
        other = next(iter_batches(row.records or b""), own)
        if (other.base_offset, other.crc) != (own.base_offset, own.crc):
            raise _went_back(answer.leader_id, f"has other metadata at offset {own.last_offset}")
        return not row.error_code

    async def _fetch_snapshot(self, peer: Peer, snapshot_id: SnapshotId, answer: Answer) -> bool:
        """Fetch the leader's snapshot, because its log starts after the end of this one."""
        self._check_keeps_committed(answer.leader_id, snapshot_id.end_offset)
        encoded = bytearray()
        size = 1
        while len(encoded) < size:
            request = snapshot_request(
                self.cluster_id, self.me, snapshot_id, answer.epoch, len(encoded)
            )
            response = await peer.call(FETCH_SNAPSHOT, 1, request, timeout_s=REQUEST_S)
            if response.error_code or not response.topics:
                return False
            row = response.topics[0].partitions[0]
            if row.error_code or not row.unaligned_records:
                return False
            if not self.machine.on_fetched(answer, self._now_ms()):
                return False
            encoded += row.unaligned_records
            size = row.size
        snapshot = decode_snapshot(snapshot_id, bytes(encoded))  # Raises StorageError: damaged.
        self.snapshots.write(snapshot_id, bytes(encoded))
        self.log.truncate_fully_and_start_at(snapshot_id.end_offset)
        self._voters.begin(snapshot_id.end_offset, snapshot.voters)
        self._apply_voters()
        logger.info("metadata up to %d loaded from a snapshot", snapshot_id.end_offset)
        self._note_change()
        return True

    def _check_keeps_committed(self, leader_id: int, end_offset: int) -> None:
        """Raise FlowlogError if following this leader would discard committed metadata."""
        committed = max(self.applied, self._committed_before)
        if end_offset < committed:
            offsets = f"offsets {end_offset} to {committed - 1}"
            raise _went_back(leader_id, f"lacks committed metadata ({offsets})")

    # Voters

    @property
    def _directory_id(self) -> UUID | None:
        """The directory id to fetch with: `LOST`, which does not count, until it is trusted."""
        return self.me.directory_id if self.machine.state.is_trusted else LOST

    def _read_voters(self) -> VoterHistory:
        """Read the voters from the newest snapshot and the log after it. Raises StorageError."""
        history = VoterHistory(map(Key, self._fixed))
        newest = self.snapshots.newest
        start_offset = 0
        if newest is not None:
            history.begin(newest.end_offset, read_voters(newest, self.snapshots.read(newest)))
            start_offset = newest.end_offset
        self._note_voters(history, self.log.reader.batches(start_offset))
        return history

    def _note_voters(self, history: VoterHistory, batches: Iterable[RecordBatchView]) -> bool:
        """Add the batches' voters records to `history`; return whether there were any."""
        has_any = False
        for batch in batches:
            for record in read_control_batch(batch) if batch.is_control else ():
                if isinstance(record, KRaftVoters):
                    history.append(batch.next_offset, record.voters)
                    has_any = True
        return has_any

    def _apply_voters(self) -> None:
        """Apply the latest voter set, after the log was opened or its voters records changed."""
        self.machine.set_voters(self._voters.latest)
        if self.voters:
            logger.info("the metadata quorum's voters are %s", sorted(self.addresses))
        self._settle()

    def _remember_committed_voters(self) -> None:
        """Store the voters once their record is committed and flushed: until then it may be lost."""
        is_kept = self._voters.latest.end_offset <= min(self.applied, self.log.recovery_point)
        if is_kept and self.voters != self._remembered:
            self._remembered = self.voters
            self._remember_voters(_voters_text(self.addresses))

    async def write_voters(self, voters: Sequence[Voter]) -> None:
        """Write a new voter set; return once it is committed.

        Raises:
            KafkaError: NOT_CONTROLLER: another node leads, and its log shows the outcome.
            StorageError: the disk refused it.
        """
        records: list[ControlRecord] = [KRaftVoters(tuple(voters))]
        if not self.voters:
            records.insert(0, KRaftVersion(1))
        epoch = self.machine.epoch
        end_offset = self._write(control_batch(records, timestamp_ms=self._clock.now_ms()))
        self._voters.append(end_offset, voters)
        self._apply_voters()
        await self._flush()
        await self._wait_in_epoch(epoch, lambda: self.machine.high_watermark >= end_offset)

    # Leading

    async def on_fetch(self, request: FetchRequest, wanted: FetchPartition) -> FetchPartitionResult:
        """Handle a metadata fetch from a voter or an observer."""
        deadline_ms = self._now_ms() + min(request.max_wait_ms, FETCH_WAIT_MS)
        position = Position(wanted.last_fetched_epoch, wanted.fetch_offset)
        replica = Key(request.replica_id, wanted.replica_directory_id)
        if wanted.current_leader_epoch == self.machine.epoch and self._needs_snapshot(position):
            assert self.snapshots.newest is not None
            self.machine.note_alive(replica, self._now_ms())
            row = FetchPartitionResult(wanted.index, snapshot_id=self.snapshots.newest)
            row.current_leader = self.machine.leader_id, self.machine.epoch
            row.high_watermark = self.machine.reported_high_watermark
            row.log_start_offset = self.log.log_start_offset
            return row
        while True:
            outcome = self.machine.on_fetch(
                replica, wanted.current_leader_epoch, position, self._now_ms()
            )
            self._settle()
            row = FetchPartitionResult(wanted.index, outcome.error)
            row.current_leader = self.machine.leader_id, self.machine.epoch
            if outcome.error is not ErrorCode.none:
                return row
            row.high_watermark = self.machine.reported_high_watermark
            row.log_start_offset = self.log.log_start_offset
            if outcome.diverging is not None:
                row.diverging_epoch = outcome.diverging
                return row
            has_more = wanted.fetch_offset < self.log.log_end_offset
            if has_more:
                row.records = self._read_for_follower(wanted.fetch_offset)
                return row
            left_ms = deadline_ms - self._now_ms()
            if row.high_watermark > wanted.high_watermark or left_ms <= 0:
                return row
            await self.wait_changed(left_ms / 1000)

    def _read_for_follower(self, offset: int) -> bytes:
        """Read batches, and set their leader epochs from the log's epoch cache.

        No checksum covers a stored epoch. With a damaged one, the follower would seem to diverge.
        """
        buffers: list[Buffer] = []
        for stored in iter_batches(self.log.reader.read(offset, max_bytes=FETCH_BYTES)):
            batch = RecordBatchView(stored.encoded)
            known = self.log.epochs.epoch_for_offset(batch.base_offset)
            epoch = known if known >= 0 else batch.leader_epoch
            buffers += assign_offset(batch, base_offset=batch.base_offset, leader_epoch=epoch)
        return b"".join(buffers)

    def _needs_snapshot(self, position: Position) -> bool:
        """Whether a follower needs the snapshot: this log cannot continue from its position."""
        start = Position(
            self._end.epoch_before(self.log.log_start_offset), self.log.log_start_offset
        )
        if not self.machine.is_leader or self.snapshots.newest is None or start.offset == 0:
            return False
        return (
            position.offset < start.offset
            or position.epoch < start.epoch
            or (position.offset == start.offset and position.epoch != start.epoch)
        )

    async def append(self, records: Sequence[MetadataRecord]) -> None:
        """Write records; return once they are committed and applied.

        Raises:
            KafkaError: NOT_CONTROLLER: another node leads. What became of the records shows in what is
                committed next.
            StorageError: the disk refused them.
        """
        if not self.is_active:
            raise KafkaError(ErrorCode.not_controller)
        epoch = self.machine.epoch
        now_ms = self._clock.now_ms()
        values = [Record(None, encode_record(record), timestamp_ms=now_ms) for record in records]
        try:
            end_offset = self._write(build_batch(values))
            await self._flush_unless_committed(end_offset)
        except StorageError:
            if not self.machine.is_alone:
                self.resign()  # A controller that cannot write would elect no partition leaders.
            raise
        await self._wait_in_epoch(epoch, lambda: self.applied >= end_offset)

    async def _flush_unless_committed(self, end_offset: int) -> None:
        """Flush the log, but stop waiting once the records below `end_offset` are committed.

        If this disk hangs, the others may commit without it. Raises StorageError.
        """
        while self.machine.high_watermark < end_offset:
            with anyio.move_on_after(FLUSH_WAIT_S):
                await self._flush()
                return

    async def _wait_in_epoch(self, epoch: int, is_done: Callable[[], bool]) -> None:
        """Wait for a write. Raises KafkaError in a later epoch, where its offsets may be reused."""
        while not is_done() or self.machine.epoch != epoch:
            if self.machine.epoch != epoch or not self.machine.is_leader:
                raise KafkaError(ErrorCode.not_controller)
            await self.wait_changed(1)

    async def _apply(self, follower: Follower) -> None:
        """Pass committed batches to `follower`."""
        while True:
            if self.applied < self.log.log_start_offset:
                await self._load_snapshot(follower)
            self._remember_committed_voters()
            end_offset = self.machine.high_watermark
            if end_offset <= self.applied:
                await self.wait_changed(1)
                continue
            data = self.log.reader.read(self.applied, end_offset=end_offset, max_bytes=FETCH_BYTES)
            batches = [batch for batch in iter_batches(data) if batch.next_offset <= end_offset]
            await follower.apply(batches)
            self.applied = batches[-1].next_offset
            if self.applied > self._committed_before:
                self._states.note_committed(min(self.applied, self.log.recovery_point))
            self._note_change()
            self._new_bytes += len(data)
            is_flushed = self.applied <= self.log.recovery_point  # A leader's disk may lag.
            if is_flushed and self._new_bytes >= self._snapshot_bytes:
                await self._take_snapshot(follower)

    async def _load_snapshot(self, follower: Follower) -> None:
        newest = self.snapshots.newest
        if newest is None or newest.end_offset < self.log.log_start_offset:
            raise StorageError(
                f"the metadata up to {self.log.log_start_offset} is missing: its snapshot is gone. "
                "Start this broker with an empty data folder, and it replicates everything from the others"
            )
        await follower.load(decode_snapshot(newest, self.snapshots.read(newest)))
        self.applied = newest.end_offset
        self._note_change()

    async def _take_snapshot(self, follower: Follower) -> None:
        """Snapshot the applied state, and delete the records before the previous snapshot."""
        snapshot_id = SnapshotId(self.applied, self._end.epoch_before(self.applied))
        snapshot = follower.snapshot(snapshot_id)
        if snapshot is None:
            return
        self._new_bytes = 0
        snapshot = replace(snapshot, voters=self._voters.at(snapshot_id.end_offset))
        encoded = await anyio.to_thread.run_sync(encode_snapshot, snapshot)
        await anyio.to_thread.run_sync(self.snapshots.write, snapshot_id, encoded)
        if len(self.snapshots.ids) > 1:
            self.snapshots.keep_newest(2)
            self.log.delete_records_before(self.snapshots.ids[0].end_offset)
            self.log.apply_retention(self._clock.now_ms(), self.applied)
            self._voters.forget_before(self.log.log_start_offset)


def _who_is_needed(state: State) -> str:
    if state.is_copy:
        return "All are needed: see storage.copy above"
    if state.is_new:
        return (
            "This node's folder is new: it needs all others, or a majority with their old folders"
        )
    return (
        "A majority is needed; a voter with a new folder does not count. If most folders are lost"
        " for good, see flowlog cluster recover"
    )


def _went_back(leader_id: int, finding: str) -> FlowlogError:
    return FlowlogError(
        f"node {leader_id} leads, but {finding}. The others may have lost topics and records that"
        " this broker has",
        code="STORAGE",
        hint="a broker was probably started from an old folder or a disk snapshot. To keep what"
        " is here, stop all brokers and start that one from its latest folder; empty the"
        " others that ran meanwhile. To give it up, start this broker with an empty folder",
    )


def _voters_text(addresses: Mapping[int, Address]) -> str:
    return ",".join(f"{node}@{at}" for node, at in sorted(addresses.items()))


def _wall(monotonic_ms: float, ahead_ms: float) -> int:
    return -1 if monotonic_ms == NEVER else int(monotonic_ms + ahead_ms)
