"""`ShareStateShard`: the pure state machine of one partition of `__share_group_state`.

It holds share groups' delivery states, fences stale writers, and decides which records to write.

A snapshot is written on initialisation and after a configured number of updates; in between, only
updates are written. Snapshots let earlier records be pruned, so idle share partitions get periodic
snapshots as long as there is something to prune.

Source: `ShareCoordinatorShard` in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.shard_runtime.machine import CoordinatorRecord, Decision, LogEntry, Now
from flowlog.broker.share_partitions.persister import (
    ACKNOWLEDGED,
    ARCHIVED,
    AVAILABLE,
    NO_EPOCH,
    UNINITIALIZED_START_OFFSET,
    UNKNOWN_COMPLETE_COUNT,
    SharePartitionKey,
    ShareState,
    ShareStateSummary,
    ShareStateUpdate,
    StateBatch,
)
from flowlog.errors import KafkaError

from . import records
from .records import SnapshotRecord, StateRecord, StoredState, StoredUpdate, UpdateRecord, combine

DELIVERY_STATES: Final = (AVAILABLE, ACKNOWLEDGED, ARCHIVED)
DELIVERY_COUNT_MAX: Final = 2**15 - 1


def uninitialized(key: SharePartitionKey) -> KafkaError:
    return KafkaError(
        ErrorCode.invalid_request,
        f"Group {key.group_id} has no state in partition {key.partition} of that topic: it has to "
        "be initialised first.",
    )


def check_leader_epoch(state: StoredState, leader_epoch: int) -> None:
    """NO_EPOCH passes."""
    if leader_epoch != NO_EPOCH and leader_epoch < state.leader_epoch:
        raise fenced_leader(state, leader_epoch)


def fenced_leader(state: StoredState, leader_epoch: int) -> KafkaError:
    return KafkaError(
        ErrorCode.fenced_leader_epoch,
        f"leader epoch {leader_epoch} is older than {state.leader_epoch}",
    )


def check_state_epoch(state: StoredState, state_epoch: int) -> None:
    """NO_EPOCH passes."""
    if state_epoch != NO_EPOCH and state_epoch < state.state_epoch:
        raise KafkaError(
            ErrorCode.fenced_state_epoch,
            f"state epoch {state_epoch} is older than {state.state_epoch}",
        )


def check_batches(batches: Iterable[StateBatch]) -> None:
    for batch in batches:
        if not (
            0 <= batch.first_offset <= batch.last_offset
            and batch.delivery_state in DELIVERY_STATES
            and 0 <= batch.delivery_count <= DELIVERY_COUNT_MAX
        ):
            raise KafkaError(ErrorCode.invalid_request, f"{batch} is invalid")


@dataclass(frozen=True, slots=True)
class ShareStateConfig:
    """The share coordinator's settings, whose keys all begin with `share.coordinator.`.

    Times are in milliseconds. Defaults are Kafka's.
    """

    partition_count: int = 50  # state.topic.num.partitions
    updates_per_snapshot: int = 500  # snapshot.update.records.per.snapshot
    prune_interval_ms: int = 300_000  # state.topic.prune.interval.ms
    cold_snapshot_interval_ms: int = 300_000  # cold.partition.snapshot.interval.ms


type PartitionExists = Callable[[UUID, int], bool]


class ShareStateShard:
    """The state machine of one share coordinator shard.

    `states` is the durable state, ordered by latest snapshot, oldest first.
    """

    def __init__(self, config: ShareStateConfig, partition_exists: PartitionExists) -> None:
        self.config = config
        self._partition_exists = partition_exists
        self.states: dict[SharePartitionKey, StoredState] = {}
        self._updates: dict[SharePartitionKey, int] = {}  # count since the latest snapshot
        self._snapshot_at: dict[SharePartitionKey, int] = {}  # how many records were before it
        self._record_count = 0
        self._cold_check_ms: int | None = None

    # The log.

    def encode(self, record: StateRecord) -> LogEntry:
        return records.encode(record)

    def decode(self, entry: LogEntry) -> StateRecord | None:
        return records.decode(entry) if isinstance(entry, CoordinatorRecord) else None

    def replay(self, record: StateRecord) -> None:
        key = record.key
        if isinstance(record, UpdateRecord):
            if key in self.states:  # else its snapshot is gone, and so is the group's progress
                self.states[key] = _updated(self.states[key], record.update)
                self._updates[key] += 1
        else:
            self.states.pop(key, None)
            self._snapshot_at.pop(key, None)
            self._updates.pop(key, None)
            if record.state is not None:
                self.states[key] = record.state
                self._snapshot_at[key] = self._record_count
                self._updates[key] = 0
        self._record_count += 1

    def on_loaded(self, now: Now) -> None:
        self._cold_check_ms = now.monotonic_ms + self.config.cold_snapshot_interval_ms

    def on_unloaded(self) -> None:
        self._cold_check_ms = None

    # Time.

    def next_deadline_ms(self) -> int | None:
        return self._cold_check_ms if self._has_superseded else None

    @property
    def _has_superseded(self) -> bool:
        """Whether anything but current snapshots follows the oldest current one in the log."""
        if not self._snapshot_at:
            return False
        oldest = next(iter(self._snapshot_at.values()))
        return self._record_count - oldest > len(self._snapshot_at)

    def on_timer(self, now: Now) -> Iterable[Decision[None, StateRecord]]:
        interval_ms = self.config.cold_snapshot_interval_ms
        if self._cold_check_ms is None or now.monotonic_ms < self._cold_check_ms:
            return
        self._cold_check_ms = now.monotonic_ms + interval_ms
        for key in list(self._cold(now.wall_ms - interval_ms)):
            state = self.states[key]
            again = state._replace(snapshot_epoch=state.snapshot_epoch + 1, written_ms=now.wall_ms)
            yield Decision(None, (SnapshotRecord(key, again),))

    def _cold(self, before_ms: int) -> Iterator[SharePartitionKey]:
        """The keys whose latest snapshot is no newer than `before_ms` (since 1970)."""
        for key in self._snapshot_at:
            if self.states[key].written_ms > before_ms:
                return
            yield key

    # Decisions. Each raises `KafkaError`, as `SharePersister` says.

    def initialize(
        self, key: SharePartitionKey, *, state_epoch: int, start_offset: int, now: Now
    ) -> Decision[None, StateRecord]:
        """Initialise or reset the state. Fenced leaders stay fenced."""
        before = self.states.get(key)
        if before is not None:
            check_state_epoch(before, state_epoch)
        self._check_partition(key)
        fresh = StoredState(
            snapshot_epoch=0 if before is None else before.snapshot_epoch + 1,
            state_epoch=state_epoch,
            leader_epoch=0 if before is None else before.leader_epoch,
            start_offset=start_offset,
            complete_count=UNKNOWN_COMPLETE_COUNT
            if start_offset == UNINITIALIZED_START_OFFSET
            else 0,
            created_ms=now.wall_ms,
            written_ms=now.wall_ms,
        )
        return Decision(None, (SnapshotRecord(key, fresh),))

    def write(
        self, key: SharePartitionKey, update: ShareStateUpdate, now: Now
    ) -> Decision[None, StateRecord]:
        check_batches(update.batches)
        state = self._initialized(key)
        check_leader_epoch(state, update.leader_epoch)
        check_state_epoch(state, update.state_epoch)
        self._check_partition(key)
        if _is_overtaken(update, state):
            update = update._replace(
                start_offset=state.start_offset, delivery_complete_count=state.complete_count
            )
        stored = StoredUpdate(
            state.snapshot_epoch,
            update.leader_epoch,
            update.start_offset,
            combine((), update.batches, update.start_offset),
            update.delivery_complete_count,
        )
        state_epoch = max(state.state_epoch, update.state_epoch)
        if state_epoch > state.state_epoch:  # an update record has no state epoch field
            return Decision(None, (_whole(key, state, stored, now, state_epoch=state_epoch),))
        return Decision(None, (self._record(key, state, stored, now),))

    def read(
        self, key: SharePartitionKey, leader_epoch: int, now: Now
    ) -> Decision[ShareState, StateRecord]:
        state = self._initialized(key)
        if leader_epoch < state.leader_epoch:
            raise fenced_leader(state, leader_epoch)
        self._check_partition(key)
        found = ShareState(state.state_epoch, state.start_offset, leader_epoch, state.batches)
        if leader_epoch == state.leader_epoch:
            return Decision(found)
        update = StoredUpdate(
            state.snapshot_epoch,
            leader_epoch,
            state.start_offset,
            complete_count=state.complete_count,
        )
        return Decision(found, (self._record(key, state, update, now),))

    def delete(self, key: SharePartitionKey) -> Decision[None, StateRecord]:
        return Decision(None, (SnapshotRecord(key, None),) if key in self.states else ())

    def forget_topic(self, topic_id: UUID) -> Decision[None, StateRecord]:
        """Delete every group's share state for a deleted topic."""
        gone = (key for key in self.states if key.topic_id == topic_id)
        return Decision(None, tuple(SnapshotRecord(key, None) for key in gone))

    def rewind_to_ends(
        self, ends: Mapping[tuple[UUID, int], int], now: Now
    ) -> Decision[None, StateRecord]:
        """Truncate states after partitions lost records, as new records reuse those offsets."""
        snapshots = []
        for key, state in self.states.items():
            end_offset = ends.get((key.topic_id, key.partition))
            used_to = state.batches[-1].last_offset + 1 if state.batches else state.start_offset
            if end_offset is not None and used_to > end_offset:
                snapshots.append(SnapshotRecord(key, _truncated(state, end_offset, now)))
        return Decision(None, tuple(snapshots))

    def summary(self, key: SharePartitionKey) -> ShareStateSummary:
        self._check_partition(key)
        state = self.states.get(key)
        if state is None:
            return ShareStateSummary(0, 0, UNINITIALIZED_START_OFFSET, UNKNOWN_COMPLETE_COUNT)
        return ShareStateSummary(
            state.state_epoch, state.leader_epoch, state.start_offset, state.complete_count
        )

    def _record(
        self, key: SharePartitionKey, state: StoredState, update: StoredUpdate, now: Now
    ) -> StateRecord:
        """An update record, or a snapshot once `updates_per_snapshot` is reached."""
        if self._updates[key] < self.config.updates_per_snapshot:
            return UpdateRecord(key, update)
        return _whole(key, state, update, now, state_epoch=state.state_epoch)

    def _initialized(self, key: SharePartitionKey) -> StoredState:
        state = self.states.get(key)
        if state is None:
            raise uninitialized(key)
        return state

    def _check_partition(self, key: SharePartitionKey) -> None:
        if key.partition < 0:
            raise KafkaError(ErrorCode.invalid_request, "The partition id cannot be negative.")
        if not self._partition_exists(key.topic_id, key.partition):
            raise KafkaError(ErrorCode.unknown_topic_or_partition)


def _is_overtaken(update: ShareStateUpdate, state: StoredState) -> bool:
    """Whether a later write of the same leader has moved the start offset further.

    The update's batches do no harm: `combine` keeps the higher delivery count and state.
    """
    return (
        update.state_epoch == state.state_epoch
        and update.leader_epoch == state.leader_epoch
        and 0 <= update.start_offset < state.start_offset
    )


def _updated(state: StoredState, update: StoredUpdate) -> StoredState:
    """The state with the update applied."""
    start_offset = update.start_offset
    if start_offset == UNINITIALIZED_START_OFFSET:
        start_offset = state.start_offset
    leader_epoch = update.leader_epoch
    return state._replace(
        leader_epoch=state.leader_epoch if leader_epoch == NO_EPOCH else leader_epoch,
        start_offset=start_offset,
        batches=combine(state.batches, update.batches, start_offset),
        complete_count=update.complete_count,
    )


def _truncated(state: StoredState, end_offset: int, now: Now) -> StoredState:
    batches = tuple(
        batch._replace(last_offset=min(batch.last_offset, end_offset - 1))
        for batch in state.batches
        if batch.first_offset < end_offset
    )
    complete = (batch for batch in batches if batch.delivery_state != AVAILABLE)
    return state._replace(
        snapshot_epoch=state.snapshot_epoch + 1,
        start_offset=min(state.start_offset, end_offset),
        batches=batches,
        complete_count=sum(batch.last_offset - batch.first_offset + 1 for batch in complete),
        written_ms=now.wall_ms,
    )


def _whole(
    key: SharePartitionKey,
    state: StoredState,
    update: StoredUpdate,
    now: Now,
    *,
    state_epoch: int,
) -> SnapshotRecord:
    whole = _updated(state, update)._replace(
        snapshot_epoch=state.snapshot_epoch + 1,
        state_epoch=state_epoch,
        created_ms=now.wall_ms,
        written_ms=now.wall_ms,
    )
    return SnapshotRecord(key, whole)
