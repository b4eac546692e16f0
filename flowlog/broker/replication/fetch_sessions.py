"""Consumers' fetch sessions (KIP-227), with which a Fetch and its response carry only changes.

A broker's sessions are created here, looked up by id and epoch, and evicted when unused.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from typing import Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.errors import KafkaError
from flowlog.wire.fetch import (
    FetchPartition,
    FetchPartitionResult,
    FetchRequest,
    FetchTopic,
    FetchTopicResult,
    ForgottenTopic,
)

FINAL_EPOCH: Final = -1
INITIAL_EPOCH: Final = 0
EPOCH_MAX: Final = 2**31 - 1

NO_REPLICA: Final = -1

TopicKey = str | UUID | None  # a name up to Fetch 12, an id after it
_SentOffsets = tuple[int, int, int]  # high watermark, last stable offset, log start
_NOTHING: Final[_SentOffsets] = (-1, -1, -1)


class FetchSession:
    """A fetch session: the partitions of one client, in the order in which they are read."""

    __slots__ = (
        "_sent",
        "_wanted",
        "epoch",
        "last_used_ms",
        "owner",
        "session_id",
        "uses_topic_ids",
    )

    def __init__(
        self, session_id: int, request: FetchRequest, now_ms: int, owner: str = ""
    ) -> None:
        self.session_id = session_id
        self.owner = owner
        self.epoch = INITIAL_EPOCH + 1  # what the next request must carry
        self.last_used_ms = now_ms
        self.uses_topic_ids = uses_topic_ids(request)
        self._wanted: dict[TopicKey, dict[int, FetchPartition]] = {}
        self._sent: dict[tuple[TopicKey, int], _SentOffsets] = {}
        self.update(request)

    def __len__(self) -> int:
        """How many partitions it has."""
        return sum(map(len, self._wanted.values()))

    def advance(self) -> None:
        """Move to the next session epoch, wrapping around after the last."""
        self.epoch = self.epoch + 1 if self.epoch < EPOCH_MAX else INITIAL_EPOCH + 1

    def update(self, request: FetchRequest) -> None:
        """Take in the partitions that the request adds, changes or forgets."""
        for topic in request.topics:
            rows = self._wanted.setdefault(_key(topic), {})
            for wanted in topic.partitions:
                rows[wanted.index] = wanted
        for forgotten in request.forgotten_topics:
            key = _key(forgotten)
            rows = self._wanted.get(key, {})
            for index in forgotten.partitions:
                rows.pop(index, None)
                self._sent.pop((key, index), None)
            if not rows:
                self._wanted.pop(key, None)

    def topics(self) -> list[FetchTopic]:
        """The partitions to read now, by topic."""
        return [
            FetchTopic(key, None, list(rows.values()))
            if isinstance(key, str)
            else FetchTopic(None, key, list(rows.values()))
            for key, rows in self._wanted.items()
        ]

    def changes(self, topics: Iterable[FetchTopicResult]) -> list[FetchTopicResult]:
        """Reduce a full response to what changed for the client, and remember it as sent.

        Partitions that gave records are read last next time, so that none is starved.
        """
        changed: list[FetchTopicResult] = []
        for topic in topics:
            key = _key(topic)
            rows = [row for row in topic.partitions if self._has_changed(key, row)]
            if rows:
                changed.append(FetchTopicResult(topic.name, topic.topic_id, rows))
                self._read_later(key, [row.index for row in rows if row.records])
        return changed

    def _has_changed(self, key: TopicKey, row: FetchPartitionResult) -> bool:
        offsets = (row.high_watermark, row.last_stable_offset, row.log_start_offset)
        is_error = (
            row.error_code != 0
            or row.diverging_epoch is not None
            or row.preferred_read_replica != NO_REPLICA
        )
        before = self._sent.get((key, row.index), _NOTHING)
        # Always send the partition after an error: the client may have reset it.
        self._sent[key, row.index] = _NOTHING if is_error else offsets
        return is_error or bool(row.records) or offsets != before

    def _read_later(self, key: TopicKey, indexes: Sequence[int]) -> None:
        if not indexes or key not in self._wanted:
            return
        rows = self._wanted.pop(key)
        for index in indexes:
            if index in rows:
                rows[index] = rows.pop(index)
        self._wanted[key] = rows


def uses_topic_ids(request: FetchRequest) -> bool:
    """Whether the request names its topics by id (Fetch 13 and later); False where it names none."""
    topics: list[FetchTopic | ForgottenTopic] = [*request.topics, *request.forgotten_topics]
    return any(topic.name is None for topic in topics)


def _key(topic: FetchTopic | ForgottenTopic | FetchTopicResult) -> TopicKey:
    return topic.topic_id if topic.name is None else topic.name


NO_SESSION: Final = 0
UNUSED_MS: Final = 120_000
"""How long a session must be unused before it can be evicted for another client."""


class FetchSessions:
    """A broker's fetch sessions, at most `slots_max` of them.

    A client that gets none continues with full fetches.
    """

    def __init__(
        self,
        *,
        slots_max: int,
        clock: Clock,
        draw_id: Callable[[], int],
        partitions_max: Callable[[], int],
    ) -> None:
        """`draw_id` gives a random number from 1 to 2^31 - 1."""
        self._slots_max = slots_max
        self._clock = clock
        self._draw_id = draw_id
        self._partitions_max = partitions_max
        self._sessions: OrderedDict[int, FetchSession] = OrderedDict()  # least recently used first

    def __len__(self) -> int:
        return len(self._sessions)

    def session_of(self, request: FetchRequest, principal: str = "") -> FetchSession | None:
        """The session that the request opens or continues; None for a fetch without one.

        A session exists only for the principal that opened it.

        Raises:
            KafkaError: FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH or
                FETCH_SESSION_TOPIC_ID_ERROR; the client then starts over with a full fetch.
        """
        session = self._sessions.get(request.session_id)
        if session is not None and session.owner != principal:
            session = None
        if request.session_epoch not in (FINAL_EPOCH, INITIAL_EPOCH):
            return self._continue(session, request)
        if session is not None:
            del self._sessions[session.session_id]
        return self._open(request, principal) if request.session_epoch == INITIAL_EPOCH else None

    def _open(self, request: FetchRequest, principal: str) -> FetchSession | None:
        now_ms = self._clock.monotonic_ms()
        if not request.topics or not self._has_room(now_ms):
            return None
        session_id = self._draw_id()
        while session_id in self._sessions:
            session_id = self._draw_id()
        session = self._sessions[session_id] = FetchSession(session_id, request, now_ms, principal)
        return session

    def _has_room(self, now_ms: int) -> bool:
        if len(self._sessions) < self._slots_max:
            return True
        oldest = next(iter(self._sessions.values()), None)
        if oldest is None or now_ms - oldest.last_used_ms < UNUSED_MS:
            return False
        del self._sessions[oldest.session_id]
        return True

    def _continue(self, session: FetchSession | None, request: FetchRequest) -> FetchSession | None:
        if session is None:
            raise KafkaError(ErrorCode.fetch_session_id_not_found)
        if request.session_epoch != session.epoch:
            raise KafkaError(ErrorCode.invalid_fetch_session_epoch)
        names_topics = bool(request.topics or request.forgotten_topics)
        if names_topics and uses_topic_ids(request) != session.uses_topic_ids:
            raise KafkaError(ErrorCode.fetch_session_topic_id_error)
        session.update(request)
        size = len(session)
        if not size:
            del self._sessions[session.session_id]
            return None
        if size > self._partitions_max():  # It has accumulated nonexistent partitions.
            del self._sessions[session.session_id]
            raise KafkaError(ErrorCode.fetch_session_id_not_found)
        session.advance()
        session.last_used_ms = self._clock.monotonic_ms()
        self._sessions.move_to_end(session.session_id)
        return session
