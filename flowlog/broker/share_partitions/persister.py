"""The interface between share partitions and their state storage (KIP-932).

A share partition is one partition of a topic as one share group sees it. Its state is the group's
progress (`start_offset`), the delivery state of the records from there on (`StateBatch`) and two
fencing epochs: the state epoch, which grows whenever the state is reinitialised, and the leader
epoch. What a method returns is committed in `__share_group_state`; it survives a crash.

A *shard* is a coordinator's state for one partition of its internal topic.

Source: `Persister` and `ShareCoordinatorShard` in apache/kafka.
"""

from __future__ import annotations

from typing import Final, NamedTuple, Protocol
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError

UNINITIALIZED_START_OFFSET: Final = -1
"""No start offset is set yet: the reader applies share.auto.offset.reset."""

NO_EPOCH: Final = -1
UNKNOWN_COMPLETE_COUNT: Final = -1

AVAILABLE: Final = 0
ACKNOWLEDGED: Final = 2
ARCHIVED: Final = 4

GROUP_ID_LENGTH_MAX: Final = 1000
"""The id is hashed, written and kept once for every partition of the group."""


def check_group_id(group_id: str) -> None:
    """Raises KafkaError INVALID_GROUP_ID."""
    if len(group_id) > GROUP_ID_LENGTH_MAX:
        message = f"A share group's id has at most {GROUP_ID_LENGTH_MAX} characters."
        raise KafkaError(ErrorCode.invalid_group_id, message)


class SharePartitionKey(NamedTuple):
    """The identity of a share partition: its group, topic and partition."""

    group_id: str
    topic_id: UUID
    partition: int


class StateBatch(NamedTuple):
    """A range of records with one delivery state and count. Both offsets are inclusive."""

    first_offset: int
    last_offset: int
    delivery_state: int  # AVAILABLE, ACKNOWLEDGED or ARCHIVED; a lock is never written
    delivery_count: int  # how often they have been delivered, at least 0


class ShareState(NamedTuple):
    """A share partition's loaded state. Batches do not overlap and ascend by offset."""

    state_epoch: int
    start_offset: int  # UNINITIALIZED_START_OFFSET before the first initialization or write
    leader_epoch: int
    batches: tuple[StateBatch, ...] = ()


class ShareStateUpdate(NamedTuple):
    """The changes since the last write, applied on top of the stored state.

    `delivery_complete_count` counts the records from the start offset on that need no further
    delivery (acknowledged, archived or gaps). It is used to compute the group's lag.
    """

    state_epoch: int
    leader_epoch: int
    start_offset: int = UNINITIALIZED_START_OFFSET  # then the start offset stays
    batches: tuple[StateBatch, ...] = ()
    delivery_complete_count: int = UNKNOWN_COMPLETE_COUNT


class ShareStateSummary(NamedTuple):
    """A share partition's state without its batches."""

    state_epoch: int
    leader_epoch: int
    start_offset: int
    delivery_complete_count: int


class SharePersister(Protocol):
    """The interface to the storage of share partitions' states.

    Every method raises `KafkaError`: UNKNOWN_TOPIC_OR_PARTITION for a partition that does not
    exist, COORDINATOR_LOAD_IN_PROGRESS, NOT_COORDINATOR or COORDINATOR_NOT_AVAILABLE while the
    state's shard is not served (worth another try), KAFKA_STORAGE_ERROR when it cannot be written.
    """

    async def initialize(
        self, key: SharePartitionKey, *, state_epoch: int, start_offset: int
    ) -> None:
        """Initialise or reset the state, without batches, unless `state_epoch` is stale.

        Raises:
            KafkaError: FENCED_STATE_EPOCH: `state_epoch` is older than the state's.
        """
        ...

    async def read(self, key: SharePartitionKey, *, leader_epoch: int) -> ShareState:
        """The state, for the leader of that epoch: from here on older leaders are fenced.

        Raises:
            KafkaError: INVALID_REQUEST: there is no state (the group's coordinator makes it before
                it assigns the partition); FENCED_LEADER_EPOCH: a newer leader has read or written.
        """
        ...

    async def write(self, key: SharePartitionKey, update: ShareStateUpdate) -> None:
        """Apply an update to the state; returns once it is committed.

        Updates of one partition are applied in the order in which `write` was called, whether or
        not earlier ones have been awaited.

        Raises:
            KafkaError: INVALID_REQUEST: there is no state, or none any more; FENCED_STATE_EPOCH,
                FENCED_LEADER_EPOCH: the state was reset, or a newer leader has taken over. This
                share partition must be read again, or given up.
        """
        ...

    async def delete(self, key: SharePartitionKey) -> None:
        """Delete the state; a missing state is not an error."""
        ...

    async def summary(self, key: SharePartitionKey, *, leader_epoch: int) -> ShareStateSummary:
        """The state without its batches; fences nobody.

        Without a state: epochs 0, UNINITIALIZED_START_OFFSET and UNKNOWN_COMPLETE_COUNT.
        """
        ...


_OF_PERSISTER: Final = {
    ErrorCode.not_coordinator: ErrorCode.coordinator_not_available,
    ErrorCode.coordinator_load_in_progress: ErrorCode.coordinator_not_available,
    ErrorCode.fenced_leader_epoch: ErrorCode.not_leader_or_follower,
    ErrorCode.fenced_state_epoch: ErrorCode.not_leader_or_follower,
}


def fetch_error(error: KafkaError) -> KafkaError:
    """Map a persister error to one that a consumer can handle."""
    code = _OF_PERSISTER.get(error.error_code)
    return error if code is None else KafkaError(code, error.message)
