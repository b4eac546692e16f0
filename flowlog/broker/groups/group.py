"""`Group`: the interface and supporting types common to all group types.

Each type has its own folder (`classic`, `consumer`, `share`); code common to the two newer ones is
in `modern`. A type plugs into the shard in three places: its records in `records.codec`, their
replay in `shard.RULES`, and its timers in `shard.ON_TIMER`.

A *shard* is a coordinator's state for one partition of its internal topic.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.records.types import GroupKind

if TYPE_CHECKING:
    from flowlog.broker.groups.records.types import CommittedOffset

    from .requests import CommitRequest


EMPTY_STATE = "Empty"


class GroupListing(NamedTuple):
    """A line in the list of groups."""

    group_id: str
    protocol_type: str
    state: str  # as clients see it; filters ignore its case
    group_type: str


class Group(Protocol):
    """One group of any kind, in memory. Deadlines are on the monotonic clock."""

    group_id: str

    @property
    def kind(self) -> GroupKind: ...

    def listing(self) -> GroupListing: ...

    def next_deadline_ms(self) -> int | None:
        """The group's next timer deadline, or None if it has none.

        Heartbeats and commits may only move it later, so that they need not tell the shard.
        """
        ...

    # Deleting.

    @property
    def is_disposable(self) -> bool:
        """Whether it has no members and is deleted with its last offset."""
        ...

    def delete_error(self) -> ErrorCode:
        """Whether DeleteGroups may remove it: `none` or NON_EMPTY_GROUP."""
        ...

    def tombstones(self) -> Iterable[Any]:
        """The records that remove it from the log, apart from its offsets."""
        ...

    # Offsets.

    def commit_error(self, commit: CommitRequest) -> ErrorCode:
        """Whether a member, or a tool, may commit offsets now."""
        ...

    def on_commit(self, commit: CommitRequest, now_ms: int) -> None:
        """A commit was accepted; where the protocol says so it counts as a heartbeat."""
        ...

    def fetch_error(self, member_id: str | None, member_epoch: int) -> ErrorCode:
        """Whether a member, or (None, -1) anybody, may read the offsets."""
        ...

    def offset_delete_error(self) -> ErrorCode:
        """Whether OffsetDelete may remove single offsets."""
        ...

    def is_subscribed_to(self, topic: str) -> bool:
        """Whether a member consumes the topic, so that its offsets must stay."""
        ...

    def unused_since_ms(self, committed: CommittedOffset) -> int | None:
        """When retention starts for an offset of an unsubscribed topic, in ms since 1970.

        None if the offset is still in use or its use is unknown.
        """
        ...


KEPT: Final = 20


class Rebalance(NamedTuple):
    """One rebalance: when it began, out of which generation, and why."""

    started_ms: int  # since 1970
    generation_id: int  # the one that ended
    reason: str


RebalanceHistory = deque[Rebalance]


def new_history() -> RebalanceHistory:
    """Oldest first; bounded."""
    return deque(maxlen=KEPT)
