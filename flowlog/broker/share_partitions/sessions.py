"""Share sessions (KIP-932): a member names its partitions once, and is known by a growing epoch.

Pure. A session ends with the member's last request (epoch -1), its connection, or its membership;
the member's records are released then.

Source: `ShareSessionCache`, `SharePartitionManager.newContext` in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError

INITIAL_EPOCH: Final = 0
FINAL_EPOCH: Final = -1
EPOCH_MAX: Final = 2**31 - 1


class TopicPartition(NamedTuple):
    """A partition by its topic's id."""

    topic_id: UUID
    partition: int


class ShareSession:
    """One member's share session. Once `is_closed`, it may acquire no more records."""

    __slots__ = (
        "_partitions",
        "connection",
        "epoch",
        "group_id",
        "is_closed",
        "member_id",
        "on_closed",
    )

    def __init__(self, group_id: str, member_id: str, connection: object) -> None:
        self.group_id = group_id
        self.member_id = member_id
        self.connection = connection
        self.epoch = INITIAL_EPOCH + 1  # what the next request must carry
        self.is_closed = False
        self.on_closed: Callable[[], None] | None = None
        """Set by a waiting fetch, so that closing the session wakes it."""
        self._partitions: dict[TopicPartition, None] = {}

    def update(self, added: Iterable[TopicPartition], gone: Iterable[TopicPartition] = ()) -> None:
        self._partitions.update(dict.fromkeys(added))
        for partition in gone:
            self._partitions.pop(partition, None)

    def close(self) -> None:
        self.is_closed = True
        if self.on_closed is not None:
            self.on_closed()

    def advance(self) -> None:
        """Increment the epoch after a valid request, wrapping around after `EPOCH_MAX`."""
        self.epoch = self.epoch + 1 if self.epoch < EPOCH_MAX else INITIAL_EPOCH + 1

    def partitions(self) -> list[TopicPartition]:
        """The partitions, in the order they were added."""
        return list(self._partitions)

    def in_turn(self) -> list[TopicPartition]:
        """The partitions, rotated by the epoch so that none is starved."""
        partitions = list(self._partitions)
        if not partitions:
            return partitions
        begin = self.epoch % len(partitions)
        return partitions[begin:] + partitions[:begin]


class ShareSessions:
    """Every share session of this broker, by group and member."""

    def __init__(self, sessions_max: int) -> None:
        self._sessions_max = sessions_max
        self._sessions: dict[tuple[str, str], ShareSession] = {}

    def __len__(self) -> int:
        return len(self._sessions)

    def has_group(self, group_id: str) -> bool:
        """Whether any member of the group has a session."""
        return any(session.group_id == group_id for session in self._sessions.values())

    def open(
        self,
        group_id: str,
        member_id: str,
        connection: object,
        partitions: Sequence[TopicPartition],
    ) -> ShareSession:
        """Open a session. Any previous one is closed, but the member keeps its records.

        Raises:
            KafkaError: SHARE_SESSION_LIMIT_REACHED.
        """
        key = group_id, member_id
        old = self._sessions.pop(key, None)
        if old is not None:
            old.close()
        if len(self._sessions) >= self._sessions_max:
            raise KafkaError(ErrorCode.share_session_limit_reached)
        session = self._sessions[key] = ShareSession(group_id, member_id, connection)
        session.update(partitions)
        return session

    def continue_session(self, group_id: str, member_id: str, epoch: int) -> ShareSession:
        """The session of a request that is neither its first nor its last.

        Raises:
            KafkaError: SHARE_SESSION_NOT_FOUND, INVALID_SHARE_SESSION_EPOCH.
        """
        session = self.find(group_id, member_id)
        if session.epoch != epoch:
            raise KafkaError(ErrorCode.invalid_share_session_epoch)
        session.advance()
        return session

    def find(self, group_id: str, member_id: str) -> ShareSession:
        """The member's session; raises KafkaError SHARE_SESSION_NOT_FOUND."""
        session = self._sessions.get((group_id, member_id))
        if session is None:
            raise KafkaError(ErrorCode.share_session_not_found)
        return session

    def close(self, session: ShareSession) -> None:
        """Close the session; does nothing if it is already closed."""
        session.close()
        key = session.group_id, session.member_id
        if self._sessions.get(key) is session:
            del self._sessions[key]

    def close_of_member(self, group_id: str, member_id: str) -> ShareSession | None:
        """Close and return the member's session, if it has one."""
        session = self._sessions.get((group_id, member_id))
        if session is not None:
            self.close(session)
        return session

    def close_of_connection(self, connection: object) -> list[ShareSession]:
        """Close and return the sessions of a lost connection."""
        closed = [known for known in self._sessions.values() if known.connection is connection]
        for session in closed:
            self.close(session)
        return closed
