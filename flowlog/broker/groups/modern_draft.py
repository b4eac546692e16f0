"""Computes the next state of a *modern* group: a KIP-848 consumer group or a share group.

A *draft* collects the changes that one request or timeout causes. It ends in a *decision*: the
response, and the records to write to `__consumer_offsets`. The errors for members are here too.

Each record is replayed on a copy of the group's state as it is made, so every step sees what the
ones before it decided; the group itself changes when the runtime replays the records.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from kio.schema.errors import ErrorCode

from flowlog.base.lazy import LazyModule
from flowlog.broker.shard_runtime.machine import Decision, Now
from flowlog.errors import KafkaError

from .context import Topics
from .group import Rebalance
from .modern import UNSEEN, ModernGroup, Subscriber, Waiting
from .records.modern import (
    AssignmentRecord,
    EpochRecord,
    GroupEpoch,
    MemberRecord,
    ModernRecord,
    Target,
    TargetEpoch,
    TargetEpochRecord,
    TargetRecord,
)
from .records.types import GroupsRecord

if TYPE_CHECKING:
    import hashlib
else:
    hashlib = LazyModule("hashlib")

logger = logging.getLogger("flowlog.broker.groups")


class HeartbeatResult(NamedTuple):
    """The answer to a member's heartbeat; `assignment` is None where it has not changed."""

    error: ErrorCode
    message: str | None = None
    member_id: str | None = None
    member_epoch: int = 0
    interval_ms: int = 0
    assignment: Target | None = None


type HeartbeatDecision = Decision[HeartbeatResult, GroupsRecord]


class ModernDraft[M: Subscriber, A, Own]:
    """A working copy of a group's state, which collects changes and the records that produce them.

    `M` is the member metadata, `A` the current assignment, `Own` the record specific to this group type.
    """

    new_epoch_line: str
    """Log message format; takes the group id, the new epoch and the reason."""

    def __init__(self, group: ModernGroup[M, A, Own], now: Now) -> None:
        self.group = group
        self.group_id = group.group_id
        self.topics = group.context.topics
        self.now = now
        self.state = group.state.copy()
        self.records: list[GroupsRecord] = []  # also of a classic group that it replaces

    def add(self, record: ModernRecord[M, A] | Own) -> None:
        self.records.append(record)
        self.state.replay(record)

    # Members.

    def check_room(self, member_id: str, max_size: int) -> None:
        """Raises `KafkaError`: GROUP_MAX_SIZE_REACHED."""
        if len(self.state.members) >= max_size and member_id not in self.state.members:
            raise KafkaError(
                ErrorCode.group_max_size_reached,
                f"The {self.group.kind.value} group has reached its maximum capacity of "
                f"{max_size} members.",
            )

    def put_member(self, member_id: str, member: M) -> None:
        if self.state.members.get(member_id) != member:
            self.add(MemberRecord(self.group.kind, self.group_id, member_id, member))

    def put_assignment(self, member_id: str, current: A) -> None:
        if self.state.current.get(member_id) != current:
            self.add(AssignmentRecord(self.group.kind, self.group_id, member_id, current))

    def put_target(self, member_id: str, target: Target) -> None:
        if self.state.targets.get(member_id) != target:
            self.add(TargetRecord(self.group.kind, self.group_id, member_id, target))

    def remove_member(self, member_id: str) -> None:
        kind = self.group.kind
        group_id = self.group_id
        self.add(AssignmentRecord(kind, group_id, member_id, None))
        self.add(TargetRecord(kind, group_id, member_id, None))
        self.add(MemberRecord(kind, group_id, member_id, None))

    def extend_session(self, member_id: str, timeout_ms: int) -> None:
        deadline_ms = self.now.monotonic_ms + timeout_ms
        self.group.timers.start(member_id, Waiting.SESSION, deadline_ms)

    # Epochs.

    def metadata_hash(self) -> int:
        return metadata_hash(self.state.subscribed_topics(), self.topics)

    def put_epoch(self, epoch: int, metadata_hash: int) -> None:
        self.add(EpochRecord(self.group.kind, self.group_id, GroupEpoch(epoch, metadata_hash)))

    def put_target_epoch(self, epoch: int) -> None:
        """Record `epoch` as the epoch of the target assignment."""
        target_epoch = TargetEpoch(epoch, self.now.wall_ms)
        self.add(TargetEpochRecord(self.group.kind, self.group_id, target_epoch))

    def raise_epoch(self, reason: str) -> None:
        """Begin a rebalance: the target is recomputed, by the next heartbeat at the latest."""
        epoch = self.state.epoch + 1
        self.put_epoch(epoch, self.metadata_hash())
        self.group.rebalances.append(Rebalance(self.now.wall_ms, epoch - 1, reason))
        logger.info(self.new_epoch_line, self.group_id, epoch, reason)

    def make_target(self) -> None:
        """Recompute the target assignment if it is behind the group epoch."""
        if self.state.target_epoch == self.state.epoch:
            return
        for member_id, target in self.compute_target().items():
            self.put_target(member_id, target)
        self.put_target_epoch(self.state.epoch)

    def compute_target(self) -> Mapping[str, Target]:
        """Compute the target assignment, by member id."""
        raise NotImplementedError

    def decision(
        self,
        member_id: str,
        member_epoch: int,
        *,
        interval_ms: int = 0,
        assignment: Target | None = None,
    ) -> HeartbeatDecision:
        """Build the decision with the member's response.

        If the write fails, the next heartbeat checks the topics again.
        """
        group = self.group
        result = HeartbeatResult(
            ErrorCode.none, None, member_id, member_epoch, interval_ms, assignment
        )

        def on_written(error: ErrorCode, now: Now) -> None:
            if error is not ErrorCode.none:
                group.topics_version = UNSEEN

        return Decision(result, tuple(self.records), on_written if self.records else None)


def metadata_hash(names: Iterable[str], topics: Topics) -> int:
    """64 bits, signed, over id and partition count of each topic that exists; 0 for none.

    It changes when any of them does. Kafka stores a different hash in the same field, so a group
    migrated from Kafka rebalances once more.
    """
    digest = hashlib.blake2b(digest_size=8)
    is_empty = True
    for name in sorted(names):
        topic = topics.named(name)
        if topic is not None:
            is_empty = False
            digest.update(topic.topic_id.bytes + topic.partition_count.to_bytes(4, "big"))
    return 0 if is_empty else int.from_bytes(digest.digest(), "big", signed=True)


# Errors for members, with Kafka's messages.


def check_not_blank(**fields: str | None) -> None:
    """Raises `KafkaError`: INVALID_REQUEST."""
    for name, text in fields.items():
        if text is not None and not text.strip():
            raise invalid(f"{name} can't be empty.")


def invalid(text: str) -> KafkaError:
    return KafkaError(ErrorCode.invalid_request, text)


def fenced(kind: str, epoch: int, known: int, *, previous: str = "") -> KafkaError:
    """The error for a member whose epoch differs from the coordinator's."""
    word = "greater" if epoch > known else "smaller"
    return KafkaError(
        ErrorCode.fenced_member_epoch,
        f"The {kind} group member has a {word} member epoch ({epoch}) than the one known by the "
        f"group coordinator ({known}){previous}. "
        "The member must abandon all its partitions and rejoin.",
    )


def unknown_member(member_id: str, group_id: str) -> KafkaError:
    return KafkaError(
        ErrorCode.unknown_member_id, f"Member {member_id} is not a member of group {group_id}."
    )


def not_found(group_id: str) -> KafkaError:
    return KafkaError(ErrorCode.group_id_not_found, f"Group {group_id} not found.")


def not_of_kind(kind: str, group_id: str) -> KafkaError:
    return KafkaError(ErrorCode.group_id_not_found, f"Group {group_id} is not a {kind} group.")
