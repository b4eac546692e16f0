"""`GroupShard`: the group coordinator's state machine for one partition of `__consumer_offsets`.

It routes requests and timeouts to that partition's groups, and does no I/O: it returns a
`Decision`, which is a response with the records to write.

`stored` and `offsets` are durable, and only `replay` changes them; members, timers and parked
requests live in `groups`. A group exists from its first join or commit until a tombstone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.shard_runtime.machine import DeadlineQueue, Decision, LogEntry, Now
from flowlog.errors import KafkaError

from . import offsets
from .classic import joining, leaving
from .classic.group import ClassicGroup, from_stored
from .classic.joining import JoinDecision, SyncDecision, refuse
from .classic.leaving import LeaveDecision
from .classic.rebalancing import answer_all_parked, prepare
from .consumer import classic_members
from .consumer import heartbeat as consumer_heartbeats
from .consumer.draft import ConsumerDraft
from .consumer.group import ConsumerGroup
from .consumer.heartbeat import ConsumerHeartbeat
from .context import GroupContext
from .group import Group
from .modern_draft import HeartbeatDecision
from .offsets import OffsetStore
from .records import codec
from .records.modern import EpochRecord
from .records.types import (
    GroupKind,
    GroupRecord,
    GroupsRecord,
    OffsetRecord,
    StoredGroup,
    TransactionalOffset,
    TransactionEnd,
)
from .requests import (
    UNKNOWN_MEMBER_ID,
    Join,
    LeaveOutcome,
    LeaveResult,
    LeavingMember,
    Sync,
    SyncResult,
)
from .share import heartbeat as share_heartbeats
from .share.draft import ShareDraft
from .share.group import ShareGroup, ShareRecord
from .share.heartbeat import ShareHeartbeat

ON_TIMER: Final[Mapping[GroupKind, Callable[[Any, Now], Iterable[GroupsRecord]]]] = {
    GroupKind.CLASSIC: leaving.on_timer,
    GroupKind.CONSUMER: consumer_heartbeats.on_timer,
    GroupKind.SHARE: share_heartbeats.on_timer,
}
"""Timer handlers by group type; each returns the records to write in one decision."""


def replay_offset(shard: GroupShard, record: OffsetRecord) -> None:
    shard.offsets.replay(record)
    if record.committed is not None and record.group_id not in shard.groups:
        shard.groups[record.group_id] = ClassicGroup(record.group_id, shard.context.config)


def replay_transactional_offset(shard: GroupShard, record: TransactionalOffset) -> None:
    """Replay a pending offset. This creates the group, even if the transaction later aborts."""
    shard.offsets.replay_pending(record)
    group_id = record.offset.group_id
    if group_id not in shard.groups:
        shard.groups[group_id] = ClassicGroup(group_id, shard.context.config)


def replay_transaction_end(shard: GroupShard, record: TransactionEnd) -> None:
    shard.offsets.end_transaction(record.marker)


def replay_classic(shard: GroupShard, record: GroupRecord) -> None:
    """Replay a classic group's durable state; members are restored once the shard has loaded."""
    group_id = record.group_id
    if record.stored is None:
        shard.stored.pop(group_id, None)
        group = shard.groups.get(group_id)
        if group is not None and group.kind is GroupKind.CLASSIC:
            shard.forget(group_id)
        return
    shard.stored[group_id] = record.stored
    group = shard.groups.get(group_id)
    if group is None or group.kind is not GroupKind.CLASSIC:
        unwritten = shard.context.unwritten_groups.pop(group_id, None)
        if unwritten is not None:
            shard.groups[group_id] = unwritten


MODERN_GROUPS: Final[Mapping[GroupKind, type[ConsumerGroup] | type[ShareGroup]]] = {
    GroupKind.CONSUMER: ConsumerGroup,
    GroupKind.SHARE: ShareGroup,
}


def replay_modern(shard: GroupShard, record: Any) -> None:
    """A group's first record creates it; the tombstone of its epoch record deletes it."""
    group_id = record.group_id
    unwritten = shard.context.unwritten_groups
    group_type = MODERN_GROUPS[record.kind]
    group: Any = shard.groups.get(group_id)
    if not isinstance(group, group_type):
        if record[-1] is None:
            return  # a leftover tombstone of a deleted group
        group = unwritten.pop(group_id, None)
        if not isinstance(group, group_type):
            group = group_type(group_id, shard.context)
        shard.groups[group_id] = group
    group.replay(record)
    if isinstance(record, EpochRecord) and record.epoch is None:
        shard.forget(group_id)
        successor = unwritten.pop(group_id, None)
        if successor is not None and successor.kind is not record.kind:
            shard.groups[group_id] = successor


RULES: Final[Mapping[type, Callable[[Any, Any], None]]] = {
    OffsetRecord: replay_offset,
    TransactionalOffset: replay_transactional_offset,
    TransactionEnd: replay_transaction_end,
    GroupRecord: replay_classic,
    **dict.fromkeys((layout.record_type for layout in codec.FORMATS), replay_modern),
}


class GroupShard:
    """The state machine of one group coordinator shard."""

    def __init__(self, context: GroupContext) -> None:
        self.context = context
        self.config = context.config
        self.groups: dict[str, Group] = {}
        self.stored: dict[str, StoredGroup] = {}
        self.offsets = OffsetStore()
        self._deadlines: DeadlineQueue[str] = DeadlineQueue()
        self._retention_check_ms: int | None = None
        self._expiry = context.expiry

    # The log.

    def encode(self, record: GroupsRecord) -> LogEntry:
        return codec.encode(record)

    def decode(self, entry: LogEntry) -> GroupsRecord | None:
        return codec.decode(entry)

    def replay(self, record: GroupsRecord) -> None:
        RULES[type(record)](self, record)

    def forget(self, group_id: str) -> None:
        """Drop the group with its deadline, whatever its kind."""
        self.groups.pop(group_id, None)
        self._deadlines.schedule(group_id, None)

    def on_loaded(self, now: Now) -> None:
        for group_id in self.offsets.group_ids():
            self.groups.setdefault(group_id, ClassicGroup(group_id, self.config))
        for group_id, stored in self.stored.items():
            self.groups[group_id] = self._restored_group(group_id, stored, now)
        for group in self.groups.values():
            if isinstance(group, ConsumerGroup | ShareGroup):
                group.on_loaded(now)
            self._reschedule(group)
        self._retention_check_ms = (
            now.monotonic_ms + self.config.offsets_retention_check_interval_ms
        )
        self._expiry.at(now_ms=now.wall_ms, monotonic_ms=now.monotonic_ms)

    def _restored_group(self, group_id: str, stored: StoredGroup, now: Now) -> ClassicGroup:
        group = from_stored(group_id, stored, self.config, now)
        if len(group.members) > self.config.max_size:
            prepare(group, f"more than group.max.size={self.config.max_size} members", now)
        return group

    def on_unloaded(self) -> None:
        for group in self.groups.values():
            if isinstance(group, ClassicGroup):
                answer_all_parked(group, ErrorCode.not_coordinator)
        self.groups.clear()

    # Time.

    def next_deadline_ms(self) -> int | None:
        deadline_ms = self._deadlines.next_deadline_ms()
        if deadline_ms is None or self._retention_check_ms is None:
            return self._retention_check_ms if deadline_ms is None else deadline_ms
        return min(deadline_ms, self._retention_check_ms)

    def on_timer(self, now: Now) -> Iterable[Decision[None, GroupsRecord]]:
        for group_id in list(self._deadlines.pop_due(now.monotonic_ms)):
            group = self.groups[group_id]
            records = tuple(ON_TIMER[group.kind](group, now))
            yield self._with_deadline(group_id, Decision(None, records))
            self._reschedule_now(group_id)
        if self._retention_check_ms is not None and self._retention_check_ms <= now.monotonic_ms:
            interval_ms = self.config.offsets_retention_check_interval_ms
            self._retention_check_ms = now.monotonic_ms + interval_ms
            expiry_ms = self._expiry.at(now_ms=now.wall_ms, monotonic_ms=now.monotonic_ms)
            for group_id in tuple(self.groups):
                yield Decision(None, self._expired(self.groups[group_id], expiry_ms))

    def _expired(self, group: Group, now_ms: int) -> tuple[GroupsRecord, ...]:
        records = offsets.expired(
            group,
            self.offsets,
            now_ms=now_ms,
            retention_ms=self.config.offsets_retention_ms,
        )
        return () if records and self.context.settings(group.group_id).holds_topics else records

    def _reschedule(self, group: Group) -> None:
        self._deadlines.schedule(group.group_id, group.next_deadline_ms())

    def _reschedule_now(self, group_id: str) -> None:
        """Update the deadline of the group that currently has this id."""
        group = self.groups.get(group_id)
        if group is not None:
            self._reschedule(group)

    # Members.

    def join(self, request: Join, now: Now) -> JoinDecision:
        """Decide a JoinGroup. A new member creates its group, even if the join is rejected."""
        group = self.groups.get(request.group_id)
        if isinstance(group, ConsumerGroup):
            return self._join_consumer_group(group, request, now)
        if group is None:
            if request.member_id != UNKNOWN_MEMBER_ID:
                return refuse(request, ErrorCode.unknown_member_id)
            group = self.groups[request.group_id] = ClassicGroup(request.group_id, self.config)
            group.state_timestamp_ms = now.wall_ms
        if not isinstance(group, ClassicGroup):
            return refuse(request, ErrorCode.inconsistent_group_protocol)
        return self._with_deadline(group.group_id, joining.join(group, request, now))

    def _join_consumer_group(self, group: ConsumerGroup, request: Join, now: Now) -> JoinDecision:
        """Join a consumer group; an empty one becomes a classic group and keeps its offsets."""
        group_id = request.group_id
        if group.state.members:
            try:
                return self._with_deadline(
                    group_id, classic_members.join(ConsumerDraft(group, now), request)
                )
            except KafkaError as error:
                return refuse(request, error.error_code)
        if request.member_id != UNKNOWN_MEMBER_ID:
            return refuse(request, ErrorCode.unknown_member_id)
        classic = self.context.unwritten_groups[group_id] = ClassicGroup(group_id, self.config)
        classic.state_timestamp_ms = now.wall_ms
        decision = joining.join(classic, request, now)
        records = (*group.tombstones(), *decision.records)
        return self._with_deadline(group_id, decision._replace(records=records))

    def sync(self, request: Sync, now: Now) -> SyncDecision:
        group = self.groups.get(request.group_id)
        if isinstance(group, ConsumerGroup):
            try:
                return self._with_deadline(
                    group.group_id, Decision(classic_members.sync(group, request, now))
                )
            except KafkaError as error:
                return Decision(SyncResult(error.error_code))
        if not isinstance(group, ClassicGroup):
            return Decision(SyncResult(ErrorCode.unknown_member_id))
        return self._with_deadline(group.group_id, joining.sync(group, request, now))

    def heartbeat(
        self,
        group_id: str,
        member_id: str,
        group_instance_id: str | None,
        generation_id: int,
        now_ms: int,
    ) -> ErrorCode:
        """A heartbeat changes nothing durable, so there is nothing to write or wait for."""
        group = self.groups.get(group_id)
        if isinstance(group, ClassicGroup):
            return group.heartbeat(member_id, group_instance_id, generation_id, now_ms)
        if not isinstance(group, ConsumerGroup):
            return ErrorCode.unknown_member_id
        try:
            return classic_members.heartbeat(
                group, member_id, group_instance_id, generation_id, now_ms
            )
        except KafkaError as error:
            return error.error_code
        finally:
            self._reschedule(group)

    def leave(self, group_id: str, members: Sequence[LeavingMember], now: Now) -> LeaveDecision:
        group = self.groups.get(group_id)
        if isinstance(group, ClassicGroup):
            return self._with_deadline(group_id, leaving.leave(group, members, now))
        if isinstance(group, ConsumerGroup):
            return self._with_deadline(
                group_id, classic_members.leave(ConsumerDraft(group, now), members)
            )
        unknown = ErrorCode.unknown_member_id
        left = tuple(
            LeaveOutcome(member.member_id, member.group_instance_id, unknown) for member in members
        )
        return Decision(LeaveResult(ErrorCode.none, left))

    def consumer_heartbeat(self, request: ConsumerHeartbeat, now: Now) -> HeartbeatDecision:
        """Decide a ConsumerGroupHeartbeat; epoch 0 creates a missing group.

        Raises:
            KafkaError: the error to return to the member.
        """
        group = self.groups.get(request.group_id)
        if isinstance(group, ConsumerGroup):
            unchanged = consumer_heartbeats.unchanged_heartbeat(group, request, now.monotonic_ms)
            if unchanged is not None:
                return Decision(unchanged)
        with self._deciding():
            decision = consumer_heartbeats.decide(self.context, group, request, now)
            return self._with_deadline(request.group_id, decision)

    def share_heartbeat(self, request: ShareHeartbeat, now: Now) -> HeartbeatDecision:
        """Decide a ShareGroupHeartbeat; epoch 0 creates a missing group.

        Raises:
            KafkaError: the error to return to the member.
        """
        group = self.groups.get(request.group_id)
        if isinstance(group, ShareGroup):
            unchanged = share_heartbeats.unchanged_heartbeat(group, request, now.monotonic_ms)
            if unchanged is not None:
                return Decision(unchanged)
        with self._deciding():
            decision = share_heartbeats.decide(self.context, group, request, now)
            return self._with_deadline(request.group_id, decision)

    def decide_share_states(
        self, group_id: str, decide: Callable[[ShareDraft], Decision[None, ShareRecord]], now: Now
    ) -> Decision[None, ShareRecord]:
        """Decide a change to a group's share states; writing it creates a missing group.

        Raises:
            KafkaError: GROUP_ID_NOT_FOUND: it is of another kind.
        """
        group = self.groups.get(group_id)
        with self._deciding():
            draft = share_heartbeats.draft_for(self.context, group, group_id, now, creates=True)
            return self._with_deadline(group_id, decide(draft))

    @contextmanager
    def _deciding(self) -> Iterator[None]:
        """Discard newly created groups if the decision raises `KafkaError`."""
        try:
            yield
        except KafkaError:
            self.context.unwritten_groups.clear()
            raise

    def _with_deadline[R, Rec](self, group_id: str, decision: Decision[R, Rec]) -> Decision[R, Rec]:
        """Update the group's deadline, now and after the write's callback.

        Discard a new group when its first write fails.
        """
        self._reschedule_now(group_id)
        if not decision.records:
            return decision
        follow = decision.on_written

        def on_written(error: ErrorCode, now: Now) -> None:
            if follow is not None:
                follow(error, now)
            if error is not ErrorCode.none:
                self.context.unwritten_groups.pop(group_id, None)
            self._reschedule_now(group_id)

        return decision._replace(on_written=on_written)
