"""`ReplicaFetcher`: keeps this broker's follower replicas up to date by fetching from leaders.

Each leader gets one loop and one connection, for all its partitions. A diverging replica is
truncated to the point given in the fetch response (KIP-595). An error in one partition delays no
other. A long poll is interrupted when its broker becomes the leader of another partition, because
writes to that partition wait for this follower. Source: ReplicaFetcherThread and
AbstractFetcherThread in apache/kafka, core.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from operator import attrgetter
from typing import Any, Final
from uuid import UUID

import anyio
from anyio.abc import TaskGroup
from kio.schema.errors import ErrorCode

from flowlog.broker.peers import Address, Peer, PeerError, Peers
from flowlog.broker.storage.files.environment import NO_SPACE
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.clock import Clock
from flowlog.errors import KafkaError
from flowlog.logs import RARELY
from flowlog.wire import messages

from .partitions import Followed, Partitions
from .throttle import Throttle

FETCH, FETCH_VERSION = 1, 18
LIST_OFFSETS, LIST_OFFSETS_VERSION = 2, 11
MAX_WAIT_MS: Final = 500
MAX_BYTES: Final = 10 * 1024 * 1024
PARTITION_BYTES: Final = 4 * 1024 * 1024
TIMEOUT_S: Final = 10.0
RETRY_MS: Final = 1_000
FULL_DISK_MS: Final = 10_000
"""The pause on a full disk: long enough for the leader to drop this follower from the ISR."""
SOON_MS: Final = 20
"""The first pause after an error, which doubles: a new leader may not know yet that it leads."""
RECONNECT_S: Final = 0.2
LATEST, EARLIEST = -1, -2

_turn_of: Final = attrgetter("turn")

logger = logging.getLogger(__name__)


class ReplicaFetcher:
    """Runs from `run` until cancelled."""

    def __init__(
        self,
        node_id: int,
        partitions: Partitions,
        *,
        broker_epoch: Callable[[], int],
        address_of: Callable[[int], Address | None],
        group_commit: GroupCommit,
        clock: Clock,
        throttle: Throttle | None = None,
    ) -> None:
        self._node_id = node_id
        self._partitions = partitions
        self._broker_epoch = broker_epoch
        self._address_of = address_of
        self._group_commit = group_commit
        self._clock = clock
        self._throttle = throttle
        self._peers = Peers(f"broker-{node_id}-fetcher-0")
        self._running: set[int] = set()
        self._epochs: dict[tuple[UUID, int], int] = {}
        """The leader epochs that `follow` saw last."""
        self._long_polls: dict[int, anyio.CancelScope] = {}
        self._trimmed: dict[int, list[Followed]] = {}
        """By leader, the replicas whose new log start offset is not on disk yet."""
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
        known, self._epochs = self._epochs, {}
        for key, one in self._partitions.followed.items():
            self._epochs[key] = one.leader_epoch
            if known.get(key) != one.leader_epoch:
                one.retry_ms = one.backoff_ms = 0
                if one.leader in self._long_polls:
                    self._long_polls[one.leader].cancel()
        leaders = {followed.leader for followed in self._partitions.followed.values()}
        for leader in leaders - self._running - {-1}:
            self._running.add(leader)
            self._tasks.start_soon(self._replicate_from, leader)

    async def _replicate_from(self, leader: int) -> None:
        """Fetch from one broker for as long as it leads a partition that we follow."""
        is_answered = True
        try:
            while led := [
                one for one in self._partitions.followed.values() if one.leader == leader
            ]:
                if leader in self._trimmed:
                    await self._sync_all(
                        self._trimmed.pop(leader), self._partitions.directories.keep_log_start
                    )
                    continue
                address = self._address_of(leader)
                now_ms = self._clock.monotonic_ms()
                wanted = [one for one in led if one.retry_ms <= now_ms and self._max_bytes(one)]
                retries_ms = (one.retry_ms - now_ms for one in led if one.retry_ms > now_ms)
                wait_ms = min((MAX_WAIT_MS if is_answered else 0, *retries_ms))
                if address is None or not wanted:
                    await asyncio.sleep(min(RECONNECT_S, max(wait_ms, SOON_MS) / 1000))
                    continue
                if unflushed := [one for one in wanted if one.log.flusher.must_flush_before_ack]:
                    await self._sync_all(unflushed, self._group_commit.flush)
                    continue
                wanted.sort(key=_turn_of)
                try:
                    is_answered = await self._fetch(self._peers.at(address), wanted, wait_ms)
                except PeerError as error:
                    logger.info(
                        "replication from broker %d is stalled: %s", leader, error, extra=RARELY
                    )
                    await asyncio.sleep(RECONNECT_S)
        finally:
            self._running.discard(leader)

    async def _sync_all(
        self, unflushed: list[Followed], sync: Callable[[PartitionLog], Awaitable[None]]
    ) -> None:
        """A fetch acknowledges the log start and end offsets, so they are synced first."""

        async def flush(followed: Followed) -> None:
            try:
                await sync(followed.log)
            except (KafkaError, OSError) as error:
                self._back_off(followed, error)

        async with anyio.create_task_group() as flushes:
            for one in unflushed:
                flushes.start_soon(flush, one)

    async def _fetch(self, peer: Peer, wanted: list[Followed], wait_ms: int) -> bool:
        """Fetch once; False if interrupted. Only long polls can be, which ensures progress."""
        epochs = {(one.topic_id, one.index): one.leader_epoch for one in wanted}
        with anyio.CancelScope() as poll:
            if wait_ms:
                self._long_polls[wanted[0].leader] = poll
            request = self._request(wanted, wait_ms)
            response = await peer.call(FETCH, FETCH_VERSION, request, timeout_s=TIMEOUT_S)
        if poll.cancelled_caught:
            return False
        if response.error_code:
            raise PeerError(f"{peer.address}: {ErrorCode(response.error_code).name}")
        served, size_bytes = [], 0
        for topic in response.responses:
            for row in topic.partitions:
                key = topic.topic_id, row.partition_index
                followed = self._partitions.followed.get(key)
                if followed is None or followed.leader_epoch != epochs.get(key):
                    continue  # That broker is no longer the leader.
                if row.records:
                    served.append(followed)
                    size_bytes += len(row.records)
                try:
                    await self.take(peer, followed, row)
                    followed.backoff_ms = 0
                except (KafkaError, OSError) as error:
                    if isinstance(error, PeerError):
                        raise
                    self._back_off(followed, error)
        if size_bytes > MAX_BYTES // 2:  # There may have been no room for the last ones.
            last_turn = wanted[-1].turn
            for followed in served:
                followed.turn = last_turn + 1
        return True

    def _back_off(self, followed: Followed, error: Exception) -> None:
        followed.backoff_ms = min(2 * followed.backoff_ms or SOON_MS, RETRY_MS)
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
        return min(PARTITION_BYTES, throttle.available_bytes()) if throttle else PARTITION_BYTES

    def _request(self, wanted: list[Followed], wait_ms: int) -> Any:
        m = messages.fetch.request
        by_topic: dict[UUID, list[Any]] = {}
        for one in wanted:
            log = one.log
            by_topic.setdefault(one.topic_id, []).append(
                m.FetchPartition(
                    partition=one.index,
                    current_leader_epoch=one.leader_epoch,
                    fetch_offset=log.log_end_offset,
                    last_fetched_epoch=log.epochs.latest_epoch if log.epochs.entries else -1,
                    log_start_offset=log.log_start_offset,
                    partition_max_bytes=self._max_bytes(one),
                )
            )
        return m.FetchRequest(
            replica_state=m.ReplicaState(
                replica_id=self._node_id, replica_epoch=self._broker_epoch()
            ),
            max_wait_ms=wait_ms,
            min_bytes=1,
            max_bytes=MAX_BYTES,
            session_epoch=-1,
            topics=tuple(
                m.FetchTopic(topic_id=topic_id, partitions=tuple(rows))
                for topic_id, rows in by_topic.items()
            ),
            forgotten_topics_data=(),
            rack_id="",
        )

    async def take(self, peer: Peer, followed: Followed, row: Any) -> None:
        """Apply a fetch response to one replica. Raises KafkaError, OSError or PeerError."""
        log, error = followed.log, ErrorCode(row.error_code)
        if error is ErrorCode.offset_out_of_range:
            await self._handle_out_of_range(peer, followed)
            return
        if error is not ErrorCode.none:
            raise KafkaError(error)
        if row.diverging_epoch.end_offset >= 0:
            _, end_offset = log.epochs.end_offset_for(row.diverging_epoch.epoch, log.log_end_offset)
            end_offset = min(max(0, end_offset), row.diverging_epoch.end_offset)
            logger.info("%s is truncated from %d to %d", log.name, log.log_end_offset, end_offset)
            followed.truncate_to(end_offset)
            return
        if followed.is_copy and row.records and followed.would_skip_offsets(row.records):
            logger.warning("storage.copy: %s was compacted since, and is fetched again", log.name)
            followed.restart_at(row.log_start_offset)
            return
        if row.records:
            if throttle := self._throttle_of(followed):
                throttle.record(len(row.records))
            if log.log_start_offset == log.log_end_offset > 0:
                followed.align_with(row.records)
            log.append_as_follower(row.records, now_ms=self._clock.now_ms())
        high_watermark = min(row.high_watermark, log.log_end_offset)
        if high_watermark > followed.high_watermark:
            followed.advance(high_watermark)
        if row.log_start_offset > log.log_start_offset:
            log.delete_records_before(min(row.log_start_offset, followed.high_watermark))
            self._trimmed.setdefault(followed.leader, []).append(followed)
            if followed.reader is not None:
                followed.reader.wake_all()

    async def _handle_out_of_range(self, peer: Peer, followed: Followed) -> None:
        """Recover when the replica ends after the leader's log end or before its log start."""
        log = followed.log
        latest = await self._list_offset(peer, followed, LATEST)
        if latest < log.log_end_offset:
            followed.truncate_to(latest)
            return
        earliest = await self._list_offset(peer, followed, EARLIEST)
        logger.info("%s is reset to its leader's log start offset %d", log.name, earliest)
        followed.restart_at(earliest)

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
