"""`ReplicaFetcher`: keeps this broker's follower replicas up to date by fetching from leaders.

Each leader gets one loop and one connection, for all its partitions. A diverging replica is
truncated to the point given in the fetch response (KIP-595). An error in one partition delays no
other. A long poll is interrupted when its broker becomes the leader of another partition, because
writes to that partition wait for this follower.

While all is well, a fetch session (KIP-227) continues without the loop: each response is applied
as it arrives, and the next request names only the partitions that were in it. An error or new
metadata ends the session, and the loop starts another.
Source: ReplicaFetcherThread and AbstractFetcherThread in apache/kafka, core.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from typing import Final, cast
from uuid import UUID

import anyio
from anyio.abc import TaskGroup
from kio.schema.errors import ErrorCode

from flowlog.base.backoff import Backoff
from flowlog.base.clock import Clock
from flowlog.base.logs import RARELY
from flowlog.broker.background_tasks import attempt, changing, retrying
from flowlog.broker.peers import PLAIN_DIALER, Address, Dialer, Peer, PeerError, Peers
from flowlog.broker.storage.files.environment import NO_SPACE
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.partition_log import RemotePart
from flowlog.errors import FlowlogError, KafkaError
from flowlog.records.batch import RecordBatchView
from flowlog.wire import follower_fetch, messages
from flowlog.wire.fetch import HIGH_WATERMARK_UNSUPPORTED, FetchPartitionResult
from flowlog.wire.follower_fetch import (
    FollowerResponse,
    Wanted,
    read_follower_response,
    write_follower_request,
)
from flowlog.wire.primitives import Buffer, ProtocolError
from flowlog.wire.stalled import StalledReplica

from .fetch_sessions import EPOCH_MAX, FINAL_EPOCH, INITIAL_EPOCH, NO_SESSION
from .forks import find_fork
from .last_copy import shared_end
from .partitions import Followed, Partitions
from .throttle import Throttle

LIST_OFFSETS = 2
LIST_OFFSETS_VERSION = 11
MAX_WAIT_MS: Final = 500
MAX_BYTES: Final = 10 * 1024 * 1024
PARTITION_BYTES: Final = 4 * 1024 * 1024
TIMEOUT_S: Final = 10.0
RETRY_MS: Final = 1_000
FULL_DISK_MS: Final = 10_000
"""The pause on a full disk: long enough for the leader to drop this follower from the ISR."""
SOON_MS: Final = 20
"""The first pause after an error, which doubles: a new leader may not know yet that it leads."""
STALLED_MS: Final = 3_000
RECONNECT_S: Final = 0.2
LATEST = -1
EARLIEST = -2
EARLIEST_LOCAL = -4
OUT_OF_RANGE: Final = ErrorCode.offset_out_of_range
MOVED: Final = ErrorCode.offset_moved_to_tiered_storage

FindRemotePart = Callable[[Followed, int], Awaitable[RemotePart]]
"""Finds the remote part of a replica, given its leader's local start. Raises FlowlogError."""

_turn_of: Final = attrgetter("turn")

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _Session:
    """Successive fetches of the same partitions from one leader."""

    session_id: int
    """At first that of the previous session, which the leader then closes."""
    epoch: int
    wait_ms: int
    leader_epochs: dict[tuple[UUID | None, int], int]
    """The partitions, each with the leader epoch in which it is fetched."""
    changed: list[Followed]
    """The partitions that the next request names."""
    is_over: bool = False
    error: str = ""
    """Why a whole response was of no use."""
    out_of_range: list[tuple[Followed, int]] = field(default_factory=list)
    """The replicas that end outside the leader's local log, each with its error code."""


class ReplicaFetcher:
    """The task that copies records from the leaders into this broker's follower replicas.

    It works while `run` runs.
    """

    def __init__(
        self,
        node_id: int,
        partitions: Partitions,
        *,
        broker_epoch: Callable[[], int],
        address_of: Callable[[int], Address | None],
        dialer: Dialer = PLAIN_DIALER,
        group_commit: GroupCommit,
        clock: Clock,
        throttle: Throttle | None = None,
        response_bytes: int = MAX_BYTES,
        partition_bytes: int = PARTITION_BYTES,
    ) -> None:
        self.find_remote_part: FindRemotePart | None = None
        """None if this broker has no remote storage."""
        self._response_bytes = response_bytes
        self._partition_bytes = partition_bytes
        self._node_id = node_id
        self._partitions = partitions
        self._broker_epoch = broker_epoch
        self._address_of = address_of
        self._group_commit = group_commit
        self._clock = clock
        self._throttle = throttle
        self._peers = Peers(f"broker-{node_id}-fetcher-0", dialer, may_interrupt=True)
        self._running: set[int] = set()
        self._epochs: dict[tuple[UUID, int], int] = {}
        """The leader epochs that `follow` saw last."""
        self._long_polls: dict[int, anyio.CancelScope] = {}
        self._sessions: dict[int, _Session] = {}
        """The latest with each leader."""
        self._last_turn = 0
        self._tasks: TaskGroup | None = None

    async def run(self) -> None:
        """Replicate until cancelled."""
        try:
            async with anyio.create_task_group() as self._tasks:
                self.follow()
                await anyio.sleep_forever()
        finally:
            self._tasks = None
            self._peers.close()

    def follow(self) -> None:
        """After a metadata change, fetch from every broker that leads a partition we follow."""
        if self._tasks is None:
            return
        for session in self._sessions.values():
            session.is_over = True
        known = self._epochs
        self._epochs = {}
        for key, replica in self._partitions.followed.items():
            self._epochs[key] = replica.leader_epoch
            if known.get(key) != replica.leader_epoch:
                replica.retry_ms = replica.backoff_ms = 0
                replica.failure = None
                if replica.leader in self._long_polls:
                    self._long_polls[replica.leader].cancel()
        leaders = {followed.leader for followed in self._partitions.followed.values()}
        for leader in leaders - self._running - {-1}:
            self._running.add(leader)
            self._tasks.start_soon(self._keep_replicating, leader)

    def stalled(self) -> list[StalledReplica]:
        """The replicas whose fetches have all failed for some seconds."""
        before_ms = self._clock.monotonic_ms() - STALLED_MS
        return [
            StalledReplica(replica.topic, replica.index, replica.leader, replica.failure[1])
            for replica in self._partitions.followed.values()
            if replica.failure and replica.failure[0] <= before_ms
        ]

    async def _keep_replicating(self, leader: int) -> None:
        try:
            await retrying(self._replicate_from, leader)
        finally:
            self._running.discard(leader)

    async def _replicate_from(self, leader: int) -> None:
        """Fetch from one broker for as long as it leads a partition that we follow."""
        is_answered = True
        while led := [
            replica for replica in self._partitions.followed.values() if replica.leader == leader
        ]:
            address = self._address_of(leader)
            now_ms = self._clock.monotonic_ms()
            wanted = [
                replica
                for replica in led
                if replica.retry_ms <= now_ms and self._max_bytes(replica)
            ]
            retries_ms = (replica.retry_ms - now_ms for replica in led if replica.retry_ms > now_ms)
            wait_ms = min((MAX_WAIT_MS if is_answered else 0, *retries_ms))
            if address is None or not wanted:
                self._note_failure(wanted, "it has no address for the inter-broker listener")
                await asyncio.sleep(min(RECONNECT_S, max(wait_ms, SOON_MS) / 1000))
                continue
            if trimmed := [replica for replica in wanted if replica.has_unsynced_start]:
                await self._sync_all(trimmed, self._sync_start)
                continue
            if unflushed := [
                replica for replica in wanted if replica.log.flusher.must_flush_before_ack
            ]:
                await self._sync_all(unflushed, self._sync_end)
                continue
            try:
                if unsure := [replica for replica in wanted if replica.may_be_forked]:
                    await self._compare_all(self._peers.at(address), leader, unsure)
                    continue
                is_steady = wait_ms == MAX_WAIT_MS and len(wanted) == len(led)
                session = self._begin_session(leader, wanted, wait_ms, is_steady=is_steady)
                is_answered = await self._fetch(self._peers.at(address), leader, session)
            except PeerError as error:
                self._note_failure(wanted, error)
                logger.info(
                    "replication from broker %d is stalled: %s", leader, error, extra=RARELY
                )
                await asyncio.sleep(RECONNECT_S)

    async def _compare_all(self, peer: Peer, leader: int, unsure: list[Followed]) -> None:
        """Set aside the records that differ from the leader's. Raises PeerError."""
        for replica in unsure:
            if replica.leader != leader:
                continue
            try:
                fork = await find_fork(replica.log, partial(self._batch_of_leader, peer, replica))
                if fork is None:
                    replica.may_be_forked = False
                else:
                    with changing(replica.log.name):
                        self._partitions.truncate(replica, fork, leader_end=fork, is_fork=True)
            except PeerError:
                raise
            except (KafkaError, OSError) as error:
                self._back_off(replica, error)

    async def _batch_of_leader(
        self, peer: Peer, followed: Followed, own: RecordBatchView
    ) -> FetchPartitionResult:
        """The leader's one batch at the offset of `own`. Raises KafkaError or PeerError."""
        key = (followed.topic_id, followed.index)
        epoch = followed.leader_epoch
        start_offset = followed.log.log_start_offset
        row = (followed.index, epoch, own.base_offset, own.leader_epoch, start_offset, 1)
        request = write_follower_request(
            {followed.topic_id.bytes: [(row, HIGH_WATERMARK_UNSUPPORTED)]},
            replica_id=self._node_id,
            replica_epoch=self._broker_epoch(),
            max_wait_ms=0,
            max_bytes=self._response_bytes,
            session_id=NO_SESSION,
            session_epoch=FINAL_EPOCH,
        )
        body = await peer.exchange(
            follower_fetch.API_KEY, follower_fetch.VERSION, request, timeout_s=TIMEOUT_S
        )
        if self._partitions.followed.get(key) is not followed or followed.leader_epoch != epoch:
            raise KafkaError(ErrorCode.fenced_leader_epoch)
        try:
            response = read_follower_response(bytes(body))
        except ProtocolError as error:
            raise PeerError(f"{peer.address}: {error}") from None
        if not response.rows:
            raise PeerError(f"{peer.address}: {ErrorCode(response.error_code).name}")
        return response.rows[0][1]

    async def _sync_all(
        self, unflushed: list[Followed], sync: Callable[[Followed], Awaitable[None]]
    ) -> None:
        """Sync the replicas concurrently, and back off from each that fails.

        A fetch acknowledges the log start and end offsets, so they are synced first.
        """

        async def flush(followed: Followed) -> None:
            try:
                await sync(followed)
            except (KafkaError, OSError) as error:
                self._back_off(followed, error)

        async with anyio.create_task_group() as flushes:
            for replica in unflushed:
                flushes.start_soon(flush, replica)

    async def _sync_start(self, followed: Followed) -> None:
        start_offset = followed.log.log_start_offset
        await self._partitions.directories.keep_log_start(followed.log)
        followed.has_unsynced_start = followed.log.log_start_offset != start_offset

    async def _sync_end(self, followed: Followed) -> None:
        await self._group_commit.flush(followed.log)

    def _begin_session(
        self, leader: int, wanted: list[Followed], wait_ms: int, *, is_steady: bool
    ) -> _Session:
        """Begin a fetch session with a leader.

        Unless all partitions are fetched without a pause or a throttle, it lasts for one fetch.
        """
        is_steady = is_steady and not any(map(self._throttle_of, wanted))
        previous = self._sessions.get(leader)
        session = self._sessions[leader] = _Session(
            NO_SESSION if previous is None else previous.session_id,
            INITIAL_EPOCH if is_steady else FINAL_EPOCH,
            wait_ms,
            {(replica.topic_id, replica.index): replica.leader_epoch for replica in wanted},
            sorted(wanted, key=_turn_of),
        )
        return session

    async def _fetch(self, peer: Peer, leader: int, session: _Session) -> bool:
        """Fetch until the session is over; False if interrupted.

        Only long polls can be, which ensures progress.
        """
        while not session.is_over:
            with anyio.CancelScope() as poll:
                if session.wait_ms:
                    self._long_polls[leader] = poll
                await peer.exchange(
                    follower_fetch.API_KEY,
                    follower_fetch.VERSION,
                    self._request(session),
                    timeout_s=TIMEOUT_S,
                    follow_up=partial(self._on_response, session),
                )
            if poll.cancelled_caught:
                return False
            if session.error:
                raise PeerError(f"{peer.address}: {session.error}")
            for followed, error_code in session.out_of_range:
                try:
                    if self._current(session, (followed.topic_id, followed.index)) is not followed:
                        continue
                    if error_code == MOVED:
                        await self._handle_moved(peer, followed)
                    else:
                        await self.handle_out_of_range(peer, followed)
                        followed.backoff_ms = 0
                except PeerError:
                    raise
                except (KafkaError, OSError) as error:
                    self._back_off(followed, error)
            if not session.is_over:
                await self._flush_changed(session)
        return True

    async def _flush_changed(self, session: _Session) -> None:
        """Flush what the next request acknowledges; end the session if anything changed meanwhile."""
        unflushed = [
            replica for replica in session.changed if replica.log.flusher.must_flush_before_ack
        ]
        await self._sync_all(unflushed, self._sync_end)
        for replica in session.changed:
            is_current = self._current(session, (replica.topic_id, replica.index)) is replica
            if not is_current or replica.log.flusher.must_flush_before_ack:
                session.is_over = True

    def _current(self, session: _Session, key: tuple[UUID | None, int]) -> Followed | None:
        """The replica, if it still has the leader epoch in which the session fetches it."""
        followed = self._partitions.followed.get(key)  # type: ignore[arg-type]  # None finds nothing
        if followed is None or followed.leader_epoch != session.leader_epochs.get(key):
            return None
        return followed

    def _on_response(self, session: _Session, body: memoryview) -> Buffer | None:
        """Apply a response; return the next request if that need not wait for anything."""
        try:
            response = read_follower_response(body)
        except ProtocolError as error:
            session.error = str(error)
            return None
        if response.error_code:
            session.error = ErrorCode(response.error_code).name
            return None
        session.session_id = response.session_id
        if session.session_id == NO_SESSION or session.epoch == FINAL_EPOCH:
            session.is_over = True
        session.epoch = session.epoch % EPOCH_MAX + 1
        session.changed = changed = []
        must_flush = False
        for topic_id, row in response.rows:
            followed = self._current(session, (topic_id, row.index))
            if followed is None:  # That broker is no longer the leader.
                session.is_over = True
            elif row.error_code and row.error_code in (OUT_OF_RANGE, MOVED):
                session.out_of_range.append((followed, row.error_code))
                session.is_over = True
            else:
                try:
                    with changing(followed.log.name):
                        self.take(followed, row)
                    followed.backoff_ms = 0
                    followed.failure = None
                except (KafkaError, OSError) as error:
                    self._back_off(followed, error)
                changed.append(followed)
                must_flush = must_flush or followed.log.flusher.must_flush_before_ack
                if row.diverging_epoch is not None or followed.has_unsynced_start:
                    session.is_over = True
        if len(body) > self._response_bytes // 2:  # There may have been no room for the last ones.
            self._fetch_last(session, response)
        return None if session.is_over or must_flush else self._request(session)

    def _fetch_last(self, session: _Session, response: FollowerResponse) -> None:
        """In the next session, the partitions that were served come after the others."""
        self._last_turn += 1
        for topic_id, row in response.rows:
            if row.records and (followed := self._current(session, (topic_id, row.index))):
                followed.turn = self._last_turn

    def _note_failure(self, replicas: list[Followed], reason: object) -> None:
        now_ms = self._clock.monotonic_ms()
        for replica in replicas:
            replica.failure = replica.failure[0] if replica.failure else now_ms, str(reason)

    def _back_off(self, followed: Followed, error: Exception) -> None:
        self._note_failure([followed], error)
        if (session := self._sessions.get(followed.leader)) is not None:
            session.is_over = True
        followed.backoff_ms = int(Backoff(SOON_MS, RETRY_MS).after(followed.backoff_ms))
        if isinstance(error, OSError) and error.errno in NO_SPACE:
            followed.backoff_ms = FULL_DISK_MS
        followed.retry_ms = self._clock.monotonic_ms() + followed.backoff_ms
        if followed.backoff_ms >= RETRY_MS:
            name = f"{followed.topic}-{followed.index}"
            logger.warning("replication of %s is stalled: %s", name, error, extra=RARELY)

    def _throttle_of(self, followed: Followed) -> Throttle | None:
        throttle = self._throttle
        if throttle and throttle.applies_to(followed.topic, followed.index, self._node_id):
            return throttle
        return None

    def _max_bytes(self, followed: Followed) -> int:
        """How much of a partition to ask for; 0 while its throttle allows nothing."""
        throttle = self._throttle_of(followed)
        limit = self._partition_bytes
        return min(limit, throttle.available_bytes()) if throttle else limit

    def _request(self, session: _Session) -> Buffer:
        may_be_throttled = session.epoch == FINAL_EPOCH
        topics: dict[bytes, list[Wanted]] = {}
        for replica in session.changed:
            log = replica.log
            row = (
                replica.index,
                replica.leader_epoch,
                log.log_end_offset,
                log.epochs.latest_epoch,
                log.log_start_offset,
                self._max_bytes(replica) if may_be_throttled else self._partition_bytes,
            )
            # A leader answers at once if the reported high watermark is old. That costs up to one
            # more fetch for each write, so it is reported only for consumers of this replica.
            is_read = (
                replica.reader is not None and self._clock.monotonic_ms() < replica.read_until_ms
            )
            high_watermark = replica.high_watermark if is_read else HIGH_WATERMARK_UNSUPPORTED
            topics.setdefault(replica.topic_id.bytes, []).append((row, high_watermark))
        return write_follower_request(
            topics,
            replica_id=self._node_id,
            replica_epoch=self._broker_epoch(),
            max_wait_ms=session.wait_ms,
            max_bytes=self._response_bytes,
            session_id=session.session_id,
            session_epoch=session.epoch,
        )

    def take(self, followed: Followed, row: FetchPartitionResult) -> None:
        """Apply a fetch response to one replica. Raises KafkaError or OSError."""
        log = followed.log
        if row.error_code:
            raise KafkaError(ErrorCode(row.error_code))
        if row.diverging_epoch is not None:
            epoch, leader_end = row.diverging_epoch
            end_offset = shared_end(
                log.epochs.entries, log.log_end_offset, leader_epoch=epoch, leader_end=leader_end
            )
            logger.info("%s is truncated from %d to %d", log.name, log.log_end_offset, end_offset)
            self._partitions.truncate(followed, end_offset, leader_end=leader_end)
            return
        records = cast(Buffer, row.records)
        if log.log_start_offset < min(row.log_start_offset, followed.high_watermark):
            self._follow_start(followed, row)  # The append may need the room that this makes.
        if followed.is_copy and records and followed.would_skip_offsets(records):
            logger.warning("storage.copy: %s was compacted since, and is fetched again", log.name)
            self._partitions.fetch_again(followed, row.log_start_offset)
            return
        if records:
            if throttle := self._throttle_of(followed):
                throttle.record(len(records))
            if log.log_start_offset == log.log_end_offset > 0:
                followed.align_with(records)
            now_ms = self._clock.now_ms()
            log.append_times.late_below = row.high_watermark
            log.append_as_follower(records, now_ms=now_ms, leader_epoch=followed.leader_epoch)
        high_watermark = min(row.high_watermark, log.log_end_offset)
        if high_watermark > followed.high_watermark:
            followed.advance(high_watermark)
        if row.log_start_offset > log.log_start_offset:
            self._follow_start(followed, row)

    def _follow_start(self, followed: Followed, row: FetchPartitionResult) -> None:
        followed.has_unsynced_start = True
        followed.log.delete_records_before(min(row.log_start_offset, followed.high_watermark))
        if followed.reader is not None:
            followed.reader.wake_all()

    async def handle_out_of_range(self, peer: Peer, followed: Followed) -> None:
        """Recover when the replica ends after the leader's log end or before its log start."""
        log = followed.log
        latest = await self._list_offset(peer, followed, LATEST)
        if latest < log.log_end_offset:
            with changing(log.name):
                self._partitions.truncate(followed, latest, leader_end=latest)
            return
        earliest = await self._list_offset(peer, followed, EARLIEST)
        logger.info("%s is reset to its leader's log start offset %d", log.name, earliest)
        with changing(log.name):
            if earliest < log.log_end_offset:  # The leader does not know this log's last epoch.
                self._partitions.fetch_again(followed, earliest)
            else:
                followed.restart_at(earliest)

    async def _handle_moved(self, peer: Peer, followed: Followed) -> None:
        """Skip the leader's remote part, in a task of its own: the store must delay no other replica."""
        if self.find_remote_part is None:
            raise KafkaError(MOVED, "its topic is tiered; start this broker with --remote-storage")
        if not followed.waits_for_store:
            start_offset = await self._list_offset(peer, followed, EARLIEST)
            skipped = range(start_offset, await self._list_offset(peer, followed, EARLIEST_LOCAL))
            if followed.log.log_end_offset not in skipped:
                return
            assert self._tasks is not None
            followed.waits_for_store = True
            self._tasks.start_soon(
                attempt, self._skip_remote_part, followed, followed.leader_epoch, skipped
            )
        reason = followed.failure[1] if followed.failure else "it waits for remote storage"
        raise KafkaError(MOVED, reason)

    async def _skip_remote_part(self, followed: Followed, epoch: int, skipped: range) -> None:
        assert self.find_remote_part is not None
        try:
            remote = await self.find_remote_part(followed, skipped.stop)
            log = followed.log
            key = (followed.topic_id, followed.index)
            is_current = self._partitions.followed.get(key) is followed
            if is_current and followed.leader_epoch == epoch and log.log_end_offset in skipped:
                logger.info(
                    "%s continues after its remote part, at %d", log.name, remote.end_offset
                )
                with changing(log.name):
                    followed.restart_after(remote, log_start_offset=skipped.start)
                followed.retry_ms = followed.backoff_ms = 0
        except (FlowlogError, KafkaError, OSError) as error:
            self._back_off(followed, error)
        finally:
            followed.waits_for_store = False

    async def _list_offset(self, peer: Peer, followed: Followed, timestamp: int) -> int:
        m = messages.list_offsets.request
        partition = m.ListOffsetsPartition(
            partition_index=followed.index,
            current_leader_epoch=followed.leader_epoch,
            timestamp=timestamp,
        )
        topic = m.ListOffsetsTopic(name=followed.topic, partitions=(partition,))
        request = m.ListOffsetsRequest(
            replica_id=self._node_id, isolation_level=0, topics=(topic,), timeout_ms=0
        )
        response = await peer.call(LIST_OFFSETS, LIST_OFFSETS_VERSION, request, timeout_s=TIMEOUT_S)
        row = response.topics[0].partitions[0]
        if row.error_code:
            raise KafkaError(ErrorCode(row.error_code))
        if followed.leader_epoch != partition.current_leader_epoch or (
            self._partitions.followed.get((followed.topic_id, followed.index)) is not followed
        ):
            raise KafkaError(ErrorCode.fenced_leader_epoch)  # The log may have moved on since.
        offset: int = row.offset
        return offset
