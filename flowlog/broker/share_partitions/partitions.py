"""`SharePartitions`: this broker's active share partitions and share sessions.

A *share partition* is one partition of a topic as one share group sees it.

The first fetch loads a share partition's state and, if there is no start offset yet, resolves and
writes one. It is unloaded when its state is reinitialised or deleted, the partition is removed, or
leadership moves. The next fetch loads it again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol
from uuid import UUID

import anyio
from anyio.abc import TaskGroup

from flowlog.base.clock import Clock
from flowlog.broker.background_tasks import attempt, retrying
from flowlog.broker.config.group_keys import ResetKind, ShareReset
from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.partitions import Partitions
from flowlog.broker.shard_runtime.machine import DeadlineQueue
from flowlog.broker.shard_runtime.shards import DeadlineTimer
from flowlog.broker.share_partitions.delivery.requests import Limits
from flowlog.broker.share_partitions.delivery.share_partition import SharePartition
from flowlog.broker.tiering.reader import RemoteReader, look_up_timestamp

from .persister import (
    UNINITIALIZED_START_OFFSET,
    SharePartitionKey,
    SharePersister,
    ShareStateUpdate,
)
from .runtime import SharePartitionRuntime
from .sessions import ShareSession, ShareSessions, TopicPartition


async def starting_offset(
    partition: Partition, reset: ShareReset, now_ms: int, remote: RemoteReader | None = None
) -> int:
    """The offset that share.auto.offset.reset means, at `now_ms` since 1970.

    If no record falls within a configured duration, the group starts at the high watermark.

    Raises:
        KafkaError: CORRUPT_MESSAGE: a batch needed for the lookup cannot be read.
            OFFSET_NOT_AVAILABLE: a new leader does not know the high watermark yet.
    """
    if reset.kind is ResetKind.EARLIEST:
        return partition.log.log_start_offset
    if reset.kind is ResetKind.BY_DURATION:
        found = await look_up_timestamp(partition.log, now_ms - reset.duration_ms, remote)
        if found is not None and found.offset < partition.high_watermark:
            return found.offset
    partition.check_knows_committed()
    return partition.high_watermark


class ShareSettings(NamedTuple):
    """A group's share settings, falling back to the broker's. Defaults are Kafka's."""

    limits: Limits = Limits()
    reset: ShareReset = ShareReset(ResetKind.LATEST)  # share.auto.offset.reset
    isolation_level: int = 0  # share.isolation.level, as Fetch has it on the wire


class ShareSettingsSource(Protocol):
    """A function that returns a share group's settings, given its id."""

    def __call__(self, group_id: str) -> ShareSettings: ...


_DEFAULTS: Final = ShareSettings()


def default_share_settings(group_id: str) -> ShareSettings:
    """Kafka's defaults for any group."""
    return _DEFAULTS


logger = logging.getLogger(__name__)


class SharePartitions:
    """This broker's loaded share partitions and its share sessions.

    The `run` task expires locks and performs background writes.
    """

    def __init__(
        self,
        partitions: Partitions,
        persister: SharePersister,
        clock: Clock,
        *,
        settings: ShareSettingsSource = default_share_settings,
        sessions_max: int = 2000,
        remote: RemoteReader | None = None,
    ) -> None:
        self.remote = remote
        self.clock = clock
        self.settings = settings
        self.sessions = ShareSessions(sessions_max)
        self.is_closing = False
        self._partitions = partitions
        self._persister = persister
        self._live: dict[SharePartitionKey, SharePartitionRuntime] = {}
        self._loading: dict[SharePartitionKey, anyio.Event] = {}
        self._resets: dict[SharePartitionKey, int] = {}
        """How often each state was reset while it was being loaded."""
        self._deadlines: DeadlineQueue[SharePartitionKey] = DeadlineQueue()
        self._timer = DeadlineTimer(clock, self._deadlines.next_deadline_ms)
        self._tasks: TaskGroup | None = None
        self.check_may_lead: Callable[[], None] = lambda: None
        """Raises KafkaError if clients should look for another leader."""

    # Share partitions.

    def find(self, key: SharePartitionKey) -> SharePartitionRuntime | None:
        """The share partition, if it is served and still the leader's.

        Raises:
            KafkaError: UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION, KAFKA_STORAGE_ERROR: the
                partition is not here.
        """
        self.check_may_lead()
        partition = self._partitions.find_by_id(key.topic_id, key.partition)
        live = self._live.get(key)
        if live is None:
            return None
        if live.partition is not partition or not live.is_led_here:
            live.mark_stale()
            return None
        return live

    def name(self, topic_id: UUID, index: int) -> str:
        """The partition's name for log lines."""
        return self._partitions.name(topic_id, index)

    async def load(self, key: SharePartitionKey) -> SharePartitionRuntime:
        """The share partition, read from its durable state where it is not served yet.

        Raises:
            KafkaError: as `find`, or as the persister says.
        """
        while True:
            live = self.find(key)
            if live is not None:
                return live
            loading = self._loading.get(key)
            if loading is None:
                return await self._load(key)
            await loading.wait()

    async def _load(self, key: SharePartitionKey) -> SharePartitionRuntime:
        loading = self._loading[key] = anyio.Event()
        try:
            while True:
                resets = self._resets[key] = 0
                live = await self._read(key)
                if self._resets[key] == resets:
                    self._live[key] = live
                    return live
        finally:
            del self._loading[key]
            self._resets.pop(key, None)
            loading.set()

    async def _read(self, key: SharePartitionKey) -> SharePartitionRuntime:
        partition = self._partitions.find_by_id(key.topic_id, key.partition)
        leader_epoch = partition.leader_epoch
        state = await self._persister.read(key, leader_epoch=leader_epoch)
        start_offset = state.start_offset
        if start_offset == UNINITIALIZED_START_OFFSET:
            start_offset = await self._begin(key, partition, state.state_epoch)
        return SharePartitionRuntime(
            key,
            partition,
            SharePartition(start_offset, state.batches),
            state_epoch=state.state_epoch,
            leader_epoch=leader_epoch,
            persister=self._persister,
            on_deadline=self._on_deadline,
            on_stale=self._on_stale,
        )

    async def _begin(self, key: SharePartitionKey, partition: Partition, state_epoch: int) -> int:
        """Resolve the start offset and write it at once, so a restart does not change it."""
        reset = self.settings(key.group_id).reset
        start_offset = await starting_offset(partition, reset, self.clock.now_ms(), self.remote)
        update = ShareStateUpdate(
            state_epoch, partition.leader_epoch, start_offset, delivery_complete_count=0
        )
        await self._persister.write(key, update)
        return start_offset

    def on_reset(self, key: SharePartitionKey) -> None:
        """Invalidate a share partition whose state was reinitialised or deleted."""
        if key in self._resets:
            self._resets[key] += 1
        live = self._live.get(key)
        if live is not None:
            live.mark_stale()

    def follow_leaders(self) -> None:
        """After a metadata change, drop share partitions whose leader or leader epoch changed."""
        for live in tuple(self._live.values()):
            if not live.is_led_here:
                live.mark_stale()

    def topic_deleted(self, topic_id: UUID) -> None:
        for key in [key for key in self._live if key.topic_id == topic_id]:
            self.on_reset(key)

    def _on_stale(self, live: SharePartitionRuntime) -> None:
        if self._live.get(live.key) is live:
            del self._live[live.key]

    # Sessions.

    def open_session(
        self,
        group_id: str,
        member_id: str,
        connection: object,
        partitions: Sequence[TopicPartition],
    ) -> ShareSession:
        """Like `ShareSessions.open`.

        A group's first session forces its states to reload: another broker may have reinitialised
        them while the group had no session here.
        """
        if not self.sessions.has_group(group_id):
            for live in [live for live in self._live.values() if live.key.group_id == group_id]:
                live.mark_stale()
        return self.sessions.open(group_id, member_id, connection, partitions)

    def end_session(self, session: ShareSession) -> None:
        """Close the session and release the member's records."""
        self.sessions.close(session)
        self._release(session)

    def member_lost(self, group_id: str, member_id: str) -> None:
        """Close a timed-out member's session and release its records."""
        session = self.sessions.close_of_member(group_id, member_id)
        if session is not None:
            self._release(session)

    def connection_lost(self, connection: object) -> None:
        """Close a lost connection's sessions and release their records."""
        for session in self.sessions.close_of_connection(connection):
            self._release(session)

    def _release(self, session: ShareSession) -> None:
        limits = self.settings(session.group_id).limits
        for topic_id, partition in session.partitions():
            live = self._live.get(SharePartitionKey(session.group_id, topic_id, partition))
            if live is not None and live.release(session.member_id, limits):
                self.flush_later(live)

    # Time.

    async def run(self) -> None:
        """Expire locks and run background writes until cancelled."""
        async with anyio.create_task_group() as tasks:
            self._tasks = tasks
            try:
                await retrying(self._serve_deadlines)
            finally:
                self._tasks = None

    async def _serve_deadlines(self) -> None:
        for loaded in self._live.values():  # An earlier run may have failed with deadlines in hand.
            self._on_deadline(loaded)
        while True:
            await self._timer.wait()
            now_ms = self.clock.monotonic_ms()
            for key in list(self._deadlines.pop_due(now_ms)):
                live = self._live.get(key)
                if live is not None:
                    if live.on_timer(self.settings(key.group_id).limits, now_ms):
                        self.flush_later(live)
                    self._on_deadline(live)

    def _on_deadline(self, live: SharePartitionRuntime) -> None:
        if self._live.get(live.key) is not live:
            return
        deadline_ms = live.next_deadline_ms()
        self._deadlines.schedule(live.key, deadline_ms)
        if deadline_ms is not None:
            self._timer.on_deadline(deadline_ms)

    def flush_later(self, live: SharePartitionRuntime) -> None:
        """Schedule a background write of changes that no request waits for."""
        if self._tasks is not None:
            self._tasks.start_soon(attempt, live.flush)

    def shutdown(self) -> None:
        """Wake all waiting fetches, because the broker is stopping."""
        self.is_closing = True
        for live in tuple(self._live.values()):
            live.wake()
