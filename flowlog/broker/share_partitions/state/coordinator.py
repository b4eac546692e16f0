"""`ShareStateCoordinator`: stores and serves the delivery states of share partitions.

This `SharePersister` does the I/O for pure state machines, the *shards*. There is one for each partition
of `__share_group_state`, which is created on first use.

A *share partition* is one partition of a topic as one share group sees it.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from uuid import UUID

import anyio
from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.broker.admin.topics import SHARE_STATE_TOPIC
from flowlog.broker.background_tasks import retrying
from flowlog.broker.shard_runtime.machine import CommitLog, CoordinatorRecord, LogEntry
from flowlog.broker.shard_runtime.runtime import Decide, ShardRuntime, result_of
from flowlog.broker.shard_runtime.shards import Coordinator, Shards
from flowlog.broker.share_partitions.persister import (
    SharePartitionKey,
    ShareState,
    ShareStateSummary,
    ShareStateUpdate,
    check_group_id,
)
from flowlog.broker.storage.files.text_formats import decode_topic_id, encode_topic_id
from flowlog.errors import KafkaError

from .records import SNAPSHOT
from .shard import PartitionExists, ShareStateConfig, ShareStateShard

_KIND_SIZE = 2


class SnapshotOffsets:
    """The log offset of each state's latest snapshot."""

    def __init__(self) -> None:
        self._last: dict[bytes, int] = {}  # by the key without its kind, oldest first

    def note(self, entry: LogEntry, offset: int) -> None:
        """Track an entry that is in the log at this offset."""
        if not isinstance(entry, CoordinatorRecord):
            return
        if int.from_bytes(entry.key[:_KIND_SIZE], "big") != SNAPSHOT:
            return
        name = entry.key[_KIND_SIZE:]
        self._last.pop(name, None)
        if entry.value is not None:
            self._last[name] = offset

    def superseded_before(self, end_offset: int) -> int:
        """The offset (exclusive) before which all records are obsolete; at most `end_offset`."""
        return next(iter(self._last.values()), end_offset)


class PrunableLog:
    """A wrapper of a shard's log that tracks each state's latest snapshot.

    So older records can be deleted.

    Its records are dense: one entry, one offset.
    """

    def __init__(self, log: CommitLog, first_offset: Callable[[], int]) -> None:
        """`first_offset`: returns the offset of `log.read_all`'s first entry; called on read."""
        self._log = log
        self._first_offset = first_offset
        self._end_offset = 0
        self._snapshots = SnapshotOffsets()

    @property
    def end_offset(self) -> int:
        return self._log.end_offset

    def append(self, entries: Sequence[LogEntry]) -> int:
        end_offset = self._log.append(entries)
        for offset, entry in enumerate(entries, end_offset - len(entries)):
            self._snapshots.note(entry, offset)
        self._end_offset = end_offset
        return end_offset

    def is_committed(self, end_offset: int) -> bool:
        return self._log.is_committed(end_offset)

    async def wait_committed(self, end_offset: int) -> None:
        await self._log.wait_committed(end_offset)

    def read_all(self) -> Iterator[LogEntry]:
        self._end_offset = self._first_offset()
        for entry in self._log.read_all():
            self._snapshots.note(entry, self._end_offset)
            self._end_offset += 1
            yield entry

    @property
    def superseded_before(self) -> int:
        """The offset (exclusive) before which the log may be deleted; at most what is committed."""
        offset = self._snapshots.superseded_before(self._end_offset)
        return offset if self._log.is_committed(offset) else 0


logger = logging.getLogger(__name__)


def coordinator_key(key: SharePartitionKey) -> str:
    """The FindCoordinator key: `group:topic id:partition`. Raises KafkaError."""
    check_group_id(key.group_id)
    return f"{key.group_id}:{encode_topic_id(key.topic_id)}:{key.partition}"


def is_coordinator_key(text: str) -> bool:
    """Whether `text` is a share partition key. The group id may contain colons."""
    parts = text.rsplit(":", 2)
    if len(parts) < 3 or not parts[0].strip() or not parts[2].isdecimal():
        return False
    try:
        decode_topic_id(parts[1])
    except ValueError:
        return False
    return True


class ShareStateCoordinator(Coordinator[ShareStateShard]):
    """The coordinator of the share partition states assigned to this broker."""

    def __init__(
        self,
        config: ShareStateConfig,
        clock: Clock,
        open_log: Callable[[int], PrunableLog],
        *,
        partition_exists: PartitionExists,
        ensure_topic: Callable[[], Awaitable[None]],
        delete_before: Callable[[int, int], None],
        partition_count: Callable[[], int | None] = lambda: None,
    ) -> None:
        """Args:
        partition_exists: whether a topic that has the id has that partition.
        ensure_topic: makes `__share_group_state` unless it is there; returns with it loading.
        delete_before: deletes a partition's records before an offset (exclusive).
        """
        self.config = config
        self._ensure_topic = ensure_topic
        self._delete_before = delete_before
        self._logs: dict[int, PrunableLog] = {}
        self._reset_listeners: list[Callable[[SharePartitionKey], None]] = []

        def open_prunable(index: int) -> CommitLog:
            log = self._logs[index] = open_log(index)
            return log

        shards = Shards(
            SHARE_STATE_TOPIC,
            clock=clock,
            new_machine=lambda: ShareStateShard(config, partition_exists),
            open_log=open_prunable,
        )
        super().__init__(shards, partition_count, config.partition_count)

    def add_reset_listener(self, listener: Callable[[SharePartitionKey], None]) -> None:
        """Call `listener` after each state reinitialisation or deletion is committed."""
        self._reset_listeners.append(listener)

    # Lifecycle.

    async def run(self) -> None:
        """Serve timers and commits, and delete superseded records, until cancelled."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._shards.run)
            await retrying(self._prune_regularly)

    async def _prune_regularly(self) -> None:
        while True:
            await anyio.sleep(self.config.prune_interval_ms / 1000)
            self.prune()

    def prune(self) -> None:
        """Delete superseded records from the log of every shard that is served."""
        for partition, log in self._logs.items():
            with suppress(KafkaError):
                self._shards.get(partition)
                try:
                    self._delete_before(partition, log.superseded_before)
                except OSError as error:
                    logger.warning(
                        "%s-%d cannot be pruned: %s", SHARE_STATE_TOPIC, partition, error
                    )

    async def topic_deleted(self, topic_id: UUID) -> None:
        """Delete every group's share state for a deleted topic."""
        for shard in self._shards:
            await shard.wait_loaded()
            with suppress(KafkaError):
                shard.check_active()
                decision = shard.machine.forget_topic(topic_id)
                await result_of(shard.write(decision))
                for record in decision.records:
                    self._notify(record.key)

    async def rewind_to_ends(self, ends: Mapping[tuple[UUID, int], int]) -> None:
        """Truncate states that exceed `ends`, the log end offsets by topic id and index."""
        for shard in self._shards:
            with suppress(KafkaError):
                decision = shard.machine.rewind_to_ends(ends, shard.now())
                await result_of(shard.write(decision))
                for record in decision.records:
                    logger.warning(
                        "groups.anew: share group %s resumes at the end of %s-%d", *record.key
                    )

    # `SharePersister`.

    async def initialize(
        self, key: SharePartitionKey, *, state_epoch: int, start_offset: int
    ) -> None:
        await self._execute(
            key,
            lambda shard, now: shard.initialize(
                key, state_epoch=state_epoch, start_offset=start_offset, now=now
            ),
        )
        self._notify(key)

    async def read(self, key: SharePartitionKey, *, leader_epoch: int) -> ShareState:
        return await self._execute(key, lambda shard, now: shard.read(key, leader_epoch, now))

    async def write(self, key: SharePartitionKey, update: ShareStateUpdate) -> None:
        await self._execute(key, lambda shard, now: shard.write(key, update, now))

    async def delete(self, key: SharePartitionKey) -> None:
        await self._execute(key, lambda shard, _: shard.delete(key))
        self._notify(key)

    async def summary(self, key: SharePartitionKey, *, leader_epoch: int) -> ShareStateSummary:
        shard = await self._loaded_shard(key)
        return await result_of(shard.read(shard.machine.summary(key)))

    # Internals.

    async def _execute[R](self, key: SharePartitionKey, decide: Decide[ShareStateShard, R]) -> R:
        shard = await self._loaded_shard(key)
        return await result_of(shard.execute(decide))

    async def _loaded_shard(self, key: SharePartitionKey) -> ShardRuntime[ShareStateShard]:
        """Wait for the state's shard to load; does not suspend if it is already loaded."""
        index = self.partition_for(coordinator_key(key))
        try:
            return self._shards.get(index)
        except KafkaError as error:
            if error.error_code is ErrorCode.not_coordinator:
                await self._ensure_topic()
        await self._shards.wait_loaded(index)
        return self._shards.get(index)

    def _notify(self, key: SharePartitionKey) -> None:
        for listener in self._reset_listeners:
            listener(key)
