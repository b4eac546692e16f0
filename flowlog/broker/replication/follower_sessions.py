"""Replication: what a leader remembers between the fetches of one follower (KIP-227).

The first fetch names all partitions; later ones name those that changed, and are answered with
those that changed. A fetch reads only the partitions that have work, so that a write costs the
same however many partitions are idle. A session ends with its connection.
Source: FetchSession in apache/kafka, core.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError
from flowlog.wire.fetch import FetchPartition, FetchPartitionResult, FetchRequest, FetchTopicResult

from .fetch_sessions import EPOCH_MAX, INITIAL_EPOCH, NO_SESSION, TopicKey
from .partition import AppendWatcher, Partition

SESSION_ID: Final = 1
"""A connection has one session at most, so the ids need not differ."""
REVIEW_MS: Final = 100
"""How often a fetch counts for the idle partitions too: it keeps the follower in their ISR."""


class SessionPartition:
    """One partition of a session. While idle it watches the log, and an append activates it.

    If the follower waits for its records to be committed, it watches the high watermark too.
    """

    __slots__ = ("_session", "name", "partition", "sent", "topic_id", "wanted")

    reads_committed = False

    def __init__(
        self,
        session: FollowerSession,
        name: str | None,
        topic_id: UUID | None,
        wanted: FetchPartition,
    ) -> None:
        self._session = session
        self.name = name
        self.topic_id = topic_id
        self.wanted = wanted
        self.partition: Partition | None = None
        """None until the fetch offset is accepted, and after an error."""
        self.sent: tuple[int, int] | None = None
        """The high watermark and log start offset that the follower knows."""

    def attach(self, partition: Partition | None) -> None:
        """Replace the partition, and stop watching the previous one."""
        if self.partition is not None:
            self.partition.unwatch_appends(self)
            self.partition.unwatch(self)
        self.partition = partition

    def is_news(self, high_watermark: int) -> bool:
        """Whether it is above what the follower has reported, and has not been sent yet."""
        is_sent = self.sent is not None and self.sent[0] == high_watermark
        return high_watermark > self.wanted.high_watermark and not is_sent

    def on_readable(self, size_bytes: int) -> None:
        """The high watermark has advanced."""
        assert self.partition is not None, "`attach` ends the watch"
        self.partition.unwatch(self)
        self.wake()

    def wake(self) -> None:
        """The log has changed."""
        session = self._session
        session.active[self] = None
        if session.waiter is not None:
            session.waiter.wake()


Row = tuple[SessionPartition, FetchPartitionResult]


class FollowerSession:
    """The partitions that a follower fetches. If it asks for no session, they last for one fetch."""

    __slots__ = ("_epoch", "_partitions", "_review_ms", "active", "session_id", "waiter")

    def __init__(self, request: FetchRequest) -> None:
        """`request` is a full fetch."""
        self.session_id = SESSION_ID if request.session_epoch == INITIAL_EPOCH else NO_SESSION
        self.active: dict[SessionPartition, None] = {}
        """The partitions to read, in order: the follower may lack something of them."""
        self.waiter: AppendWatcher | None = None
        """The fetch that waits for an append or a commit."""
        self._partitions: dict[tuple[TopicKey, int], SessionPartition] = {}
        self._epoch = INITIAL_EPOCH + 1
        self._review_ms = 0
        self._add(request)

    def update(self, request: FetchRequest, partitions_max: int) -> None:
        """Apply an incremental fetch.

        Raises:
            KafkaError: FETCH_SESSION_ID_NOT_FOUND or INVALID_FETCH_SESSION_EPOCH; the follower
                then starts over with a full fetch.
        """
        if not request.session_id == self.session_id == SESSION_ID:
            raise KafkaError(ErrorCode.fetch_session_id_not_found)
        if request.session_epoch != self._epoch:
            raise KafkaError(ErrorCode.invalid_fetch_session_epoch)
        self._epoch = self._epoch % EPOCH_MAX + 1
        self._add(request)
        for topic in request.forgotten_topics:
            for index in topic.partitions:
                if tracked := self._partitions.pop((topic.name or topic.topic_id, index), None):
                    tracked.attach(None)
                    self.active.pop(tracked, None)
        if len(self._partitions) > partitions_max:  # It has accumulated nonexistent partitions.
            self.close()
            raise KafkaError(ErrorCode.fetch_session_id_not_found)

    def _add(self, request: FetchRequest) -> None:
        for topic in request.topics:
            for wanted in topic.partitions:
                key = topic.name or topic.topic_id, wanted.index
                tracked = self._partitions.get(key)
                if tracked is None:
                    tracked = SessionPartition(self, topic.name, topic.topic_id, wanted)
                    self._partitions[key] = tracked
                tracked.wanted = wanted
                self.active[tracked] = None

    def maybe_review(self, now_ms: int) -> bool:
        """Make all partitions active if that is due; return whether it was."""
        if now_ms < self._review_ms:
            return False
        self._review_ms = now_ms + REVIEW_MS
        self.active.update(dict.fromkeys(self._partitions.values()))
        return True

    def changes(self, rows: Iterable[Row]) -> list[FetchTopicResult]:
        """Reduce the rows to what is new for the follower, and remember it as sent."""
        topics: list[FetchTopicResult] = []
        topic_rows: list[FetchPartitionResult] = []
        active = self.active
        previous = None
        for tracked, row in rows:
            offsets = row.high_watermark, row.log_start_offset
            if tracked.partition is None:
                tracked.sent = None
            elif row.records:
                tracked.sent = offsets
                # It is read last next time, so that none is starved.
                active[tracked] = active.pop(tracked)
            else:
                end_offset = tracked.partition.log.log_end_offset
                if tracked.wanted.fetch_offset == row.high_watermark == end_offset:
                    del active[tracked]
                if offsets == tracked.sent:
                    continue
                tracked.sent = offsets
            if (tracked.name, tracked.topic_id) != previous:
                previous = (tracked.name, tracked.topic_id)
                topic_rows = []
                topics.append(FetchTopicResult(tracked.name, tracked.topic_id, topic_rows))
            topic_rows.append(row)
        return topics

    def close(self) -> None:
        """Stop watching the partitions."""
        for tracked in self._partitions.values():
            tracked.attach(None)
        self._partitions.clear()
        self.active.clear()
        self.session_id = NO_SESSION
        self.waiter = None
