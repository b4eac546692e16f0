"""The coordinator's state of one KIP-848 consumer group, and who may commit or fetch its offsets.

`ConsumerState` is what the log stores. `ConsumerGroup` adds what is only in memory, such as timers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.context import GroupContext
from flowlog.broker.groups.group import EMPTY_STATE
from flowlog.broker.groups.modern import ModernGroup, ModernState, Waiting, put
from flowlog.broker.groups.records.consumer import (
    JOINING,
    LEAVE_FOR_NOW_EPOCH,
    CurrentAssignment,
    MemberMetadata,
    MemberState,
    RegexRecord,
    ResolvedRegex,
)
from flowlog.broker.groups.records.modern import (
    AssignmentRecord,
    MemberRecord,
    ModernRecord,
    each_partition,
)
from flowlog.broker.groups.records.types import CommittedOffset, GroupKind
from flowlog.broker.groups.requests import CommitRequest
from flowlog.broker.regex import MatchingTopics
from flowlog.broker.shard_runtime.machine import Now

Partition = tuple[UUID, int]
type ConsumerRecord = ModernRecord[MemberMetadata, CurrentAssignment] | RegexRecord


class ConsumerState(ModernState[MemberMetadata, CurrentAssignment, RegexRecord]):
    """The durable state of a consumer group.

    Adds static members, resolved regexes and partition owners to the common state.

    `owners` maps each partition to the one member that holds it or has yet to revoke it.
    """

    kind = GroupKind.CONSUMER
    joining = JOINING

    def __init__(self) -> None:
        super().__init__()
        self.regexes: dict[str, ResolvedRegex] = {}
        self.static_ids: dict[str, str] = {}  # member ids by instance id
        self.owners: dict[Partition, str] = {}
        self.classic_count = 0  # members that speak the classic protocol

    def copy(self) -> ConsumerState:
        copied = super().copy()
        copied.regexes = self.regexes.copy()
        copied.owners = self.owners.copy()
        copied.static_ids = self.static_ids.copy()
        copied.classic_count = self.classic_count
        return copied

    def topics_of(self, member: MemberMetadata) -> frozenset[str]:
        """The topics that the member subscribes to, by name or by regex."""
        resolved = self.regexes.get(member.regex)
        if resolved is None:
            return member.topics
        return member.topics | resolved.topics if member.topics else resolved.topics

    # Replay.

    def replay(self, record: ConsumerRecord) -> None:
        match record:
            case RegexRecord():
                put(self.regexes, record.regex, record.resolved)
                return
            case AssignmentRecord():
                self._note_owner(record.member_id, record.current)
            case MemberRecord():
                self._note_member(record.member_id, record.member)
        super().replay(record)

    def _note_member(self, member_id: str, metadata: MemberMetadata | None) -> None:
        before = self.members.get(member_id)
        if before is not None:
            self.classic_count -= before.classic is not None
            self._forget_instance(before.instance_id, member_id)
        if metadata is not None:
            self.classic_count += metadata.classic is not None
            if metadata.instance_id is not None:
                self.static_ids[metadata.instance_id] = member_id

    def _forget_instance(self, instance_id: str | None, member_id: str) -> None:
        """Drop the instance id's mapping, unless another member has taken it over."""
        if instance_id is not None and self.static_ids.get(instance_id) == member_id:
            del self.static_ids[instance_id]

    def _note_owner(self, member_id: str, current: CurrentAssignment | None) -> None:
        """Update `owners`. A compacted log may show the new owner before the revocation."""
        before = self.current.get(member_id)
        if before is not None:
            for partition in _partitions(before):
                if self.owners.get(partition) == member_id:
                    del self.owners[partition]
        if current is not None:
            for partition in _partitions(current):
                self.owners[partition] = member_id

    def own_tombstones(self, group_id: str) -> Iterable[RegexRecord]:
        return (RegexRecord(self.kind, group_id, regex, None) for regex in self.regexes)


def _partitions(current: CurrentAssignment) -> Iterator[Partition]:
    return chain(each_partition(current.assigned), each_partition(current.revoking))


NO_PARTITIONS: Final[Mapping[int, int]] = {}


class ConsumerGroup(ModernGroup[MemberMetadata, CurrentAssignment, RegexRecord]):
    """A KIP-848 consumer group, whose members commit offsets and revoke partitions before reassignment."""

    state: ConsumerState
    state_type = ConsumerState

    def __init__(self, group_id: str, context: GroupContext) -> None:
        super().__init__(group_id, context)
        self.matching_topics: dict[str, MatchingTopics] = {}  # by regular expression
        self.may_describe: dict[str, Callable[[str], bool]] = {}
        """By member id: the topics that a member with a regex subscription may know of."""

    @property
    def state_name(self) -> str:
        state = self.state
        if not state.members:
            return EMPTY_STATE
        if state.epoch > state.target_epoch:
            return "Assigning"
        return "Stable" if self._is_reconciled() else "Reconciling"

    def _is_reconciled(self) -> bool:
        state = self.state
        currents = map(state.held_by, state.members)
        return all(
            current.state is MemberState.STABLE and current.member_epoch == state.target_epoch
            for current in currents
        )

    @property
    def is_disposable(self) -> bool:
        return not self.state.members

    def offset_delete_error(self) -> ErrorCode:
        return ErrorCode.none

    def on_loaded(self, now: Now) -> None:
        """Restart every member's session timeout and any pending revocation timeout."""
        settings = self.context.settings(self.group_id)
        for member_id, member in self.state.members.items():
            session_ms = settings.consumer_session_timeout_ms
            if member.classic is not None:
                session_ms = member.classic.session_timeout_ms
            self.timers.start(member_id, Waiting.SESSION, now.monotonic_ms + session_ms)
            current = self.state.held_by(member_id)
            if current.member_epoch == LEAVE_FOR_NOW_EPOCH or member.classic is not None:
                continue
            if current.state is MemberState.UNREVOKED:
                deadline_ms = now.monotonic_ms + member.rebalance_timeout_ms
                self.timers.start(member_id, Waiting.REVOCATION, deadline_ms)

    # Offsets.

    def commit_error(self, commit: CommitRequest) -> ErrorCode:
        """Whether an OffsetCommit may be made; one stale partition refuses it all, as in Kafka."""
        epoch = commit.generation_id
        if epoch < 0 and not self.state.members:
            return ErrorCode.none
        if commit.is_transactional and commit.is_from_non_member:
            return ErrorCode.none
        member = self.state.members.get(commit.member_id)
        if member is None:
            return ErrorCode.unknown_member_id
        knows_epochs = commit.supports_group_not_found or commit.is_transactional
        if member.classic is None and not knows_epochs:
            return ErrorCode.unsupported_version
        current = self.state.held_by(commit.member_id)
        if epoch == current.member_epoch:
            return ErrorCode.none
        held_since = (self._held_since(current, row.topic, row.partition) for row in commit.rows)
        if epoch < current.member_epoch and all(
            since is not None and since <= epoch for since in held_since
        ):
            return ErrorCode.none
        return _stale(member)

    def _held_since(self, current: CurrentAssignment, topic: str, partition: int) -> int | None:
        """The epoch in which a member got a partition that it still holds (KIP-1251)."""
        found = self.context.topics.named(topic)
        if found is None:
            return None
        for owned in (current.assigned, current.revoking):
            since = owned.get(found.topic_id, NO_PARTITIONS).get(partition)
            if since is not None:
                return since
        return None

    def on_commit(self, commit: CommitRequest, now_ms: int) -> None:
        """A commit does not count as a heartbeat; heartbeats follow their own interval."""

    def fetch_error(self, member_id: str | None, member_epoch: int) -> ErrorCode:
        if member_id is None and member_epoch < 0:
            return ErrorCode.none
        member = self.state.members.get(member_id or "")
        if member is None:
            return ErrorCode.unknown_member_id
        if member_epoch != self.state.held_by(member_id or "").member_epoch:
            return _stale(member)
        return ErrorCode.none

    def unused_since_ms(self, committed: CommittedOffset) -> int | None:
        return committed.commit_timestamp_ms


def _stale(member: MemberMetadata) -> ErrorCode:
    is_new = member.classic is None
    return ErrorCode.stale_member_epoch if is_new else ErrorCode.illegal_generation
