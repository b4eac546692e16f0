"""The interface behind `app.connect`: sends and reads raw records. Any thread may use it.

It knows no types and no event loop. `kafka.py` and `memory.py` implement it.
"""

from __future__ import annotations

import os
import threading
import time
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import Future
from contextlib import AbstractContextManager, closing, nullcontext
from typing import Any, Final, Literal

from flowlog.base.background import in_background, new_future
from flowlog.client.bounded import ReadBounds
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.records import OutgoingRecord, ReceivedRecord
from flowlog.client.topics import TopicIdentity
from flowlog.errors import FlowlogError
from flowlog.streams.ports import Admin
from flowlog.streams.queries.local import QueryService
from flowlog.streams.topology.topology import Topology

from .attached import not_connected_error
from .following import POLL_S, Batch, Cursor, Follower, Offsets
from .line import Line
from .records import Sent

Start = Literal["now", "earliest"] | int | Mapping[Partition, int]
"""An int is a time in ms since 1970. Partitions that a mapping lacks are read from their start."""

READ_WAIT_S: Final = 70.0
"""A dead producer's transaction hides later records for a minute."""


class Connection(ABC):
    """A program's connection to its app's cluster.

    Unless a method says otherwise it blocks, and raises `ClientError` if the cluster is away.
    """

    is_test = False

    def __init__(self, topology: Topology, queries: QueryService, admin: Admin) -> None:
        self.admin = admin
        self.topology = topology
        self.queries = queries
        """Serves table queries while no worker runs in this process."""
        self.closed: Future[FlowlogError] = new_future()
        """Done once it closes; the result is the error that calls raise from then on."""
        self._process_id = os.getpid()
        self._lock = threading.RLock()
        self.aggregates: dict[object, Any] = {}
        """See `commands_of`."""
        self.send_lines = defaultdict[str, Line](Line)
        """By topic, for async sends."""
        self._followers: set[Follower] = set()
        self._starting: set[Future[None]] = set()

    # What a cluster provides

    @abstractmethod
    def send(self, topic: str, record: OutgoingRecord) -> Future[Sent]:
        """Queue a record; does not block. Records of one partition keep the order of the calls.

        The future is done when the record is acknowledged, or has failed. Its callbacks must not block.
        """

    @abstractmethod
    def identity(self, topic: str) -> TopicIdentity:
        """A topic's id and partition count, at most a few seconds old.

        It blocks only at the first call for a topic that the app does not declare.

        Raises:
            ClientError: TOPIC_NOT_FOUND.
        """

    def known_topic_id(self, topic: str) -> str:
        """A topic's id; "" if it is not known. It does not block."""
        return ""

    @abstractmethod
    def offsets(
        self, parts: Collection[Partition], at: Literal["now", "earliest"] | int
    ) -> Offsets:
        """Where committed records end, where they start, or the first offset at or after a time."""

    @abstractmethod
    def open_cursor(self, offsets: Offsets) -> Cursor:
        """A reader of these partitions, from these offsets."""

    @abstractmethod
    def now_ms(self) -> int:
        """The wall clock; does not block."""

    @abstractmethod
    def _release(self) -> None:
        """Finish the queued sends, and close the clients."""

    # Commands

    def administering(self) -> AbstractContextManager[object]:
        """The context in which a command changes the cluster through `admin`."""
        return nullcontext()

    def let_workers_run(self, duration_s: float) -> None:
        """Pause a command that waits for the workers."""
        time.sleep(duration_s)

    # Reading

    def partitions(self, topics: Collection[str]) -> list[Partition]:
        """All partitions of these topics. Blocks and raises as `identity`."""
        counts = {topic: self.identity(topic).partition_count for topic in topics}
        return [
            Partition(topic, number) for topic, count in counts.items() for number in range(count)
        ]

    def follow(
        self,
        topics: Collection[str],
        on_batch: Callable[[Batch], None],
        on_error: Callable[[Exception], None],
        *,
        start: Start = "now",
        check: Callable[[], None] = lambda: None,
    ) -> Follower:
        """Deliver committed records from a thread of its own. Returns once the start is pinned.

        A broker that is away is waited for. New partitions are read from their start.

        Args:
            on_batch: while it blocks, reading pauses; nothing is dropped.
            on_error: called at most once, as the last call. The causes: the connection closed, a
                topic was deleted, retention removed unread records, or `on_batch` raised.
            check: called after each poll, also an empty one. It may raise as `on_batch` does.
        """
        self.check_open()
        identities = {topic: self.identity(topic) for topic in topics}
        parts = self.partitions(topics)
        if isinstance(start, Mapping):
            offsets = self.offsets([part for part in parts if part not in start], "earliest")
            offsets |= {part: start[part] for part in parts if part in start}
        else:
            offsets = self.offsets(parts, start)
        cursor = self.open_cursor(offsets)
        follower = Follower(cursor, offsets, identities, self.identity, on_batch, on_error, check)
        with self._lock:
            self._followers = {other for other in self._followers if other.is_alive} | {follower}
            if self.closed.done():
                follower.stop(self.closed.result())
            follower.begin()
        return follower

    def begin_feed(self, start: Callable[[], None]) -> Future[None]:
        """Run a feed's blocking start in a thread; does not block."""
        pinned: Future[None] = new_future()
        self._starting.add(pinned)
        pinned.add_done_callback(self._starting.discard)
        started = in_background(start, "flowlog-subscribe")
        started.add_done_callback(lambda _: pinned.set_result(None))
        return started

    def starting_feeds(self) -> list[Future[None]]:
        """For each feed whose start is not yet pinned, a future that never fails."""
        return list(self._starting)

    def read(
        self, part: Partition, start: int | None = None, end: int | None = None
    ) -> Iterator[ReceivedRecord]:
        """The committed records at the offsets `[start, end)`.

        By default from the partition's start to where its committed records end at the first `next`.

        Raises:
            FlowlogError: FEED_OVERTAKEN, retention has removed some of them.
        """
        self.check_open()
        start = self.offsets([part], "earliest")[part] if start is None else start
        end = self.offsets([part], "now")[part] if end is None else end
        if start >= end:
            return
        with closing(self.open_cursor({part: start})) as cursor:
            bounds = ReadBounds({part: OffsetRange(start, end)}, READ_WAIT_S, None)
            problem = "its leader is away, or an open transaction hides the records"
            while bounds.left:
                self.check_open()
                started_s = time.monotonic()
                batch = cursor.poll(POLL_S)
                bounds.advance(part, batch.offsets.get(part, start))
                bounds.note_wait(time.monotonic() - started_s, problem)
                yield from (record for record in batch.records if record.offset < end)

    # The end

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a fork of the one that has its threads."""
        return self._process_id != os.getpid()

    def check_open(self) -> None:
        """Raises the reason why it is closed, if it is. Does not block."""
        if self.is_inherited:
            raise not_connected_error(self.topology.app, "was connected before this process forked")
        if self.closed.done():
            raise self.closed.result().with_traceback(None)

    def close(self, reason: FlowlogError | None = None) -> None:
        """Finish the queued sends and end all followers. Only the first call counts."""
        if self.is_inherited:
            return
        with self._lock:
            if self.closed.done():
                return
            reason = reason or not_connected_error(self.topology.app, "has closed its connection")
            self.closed.set_result(reason)
            followers = self._followers
            self._followers = set()
        for follower in followers:
            follower.stop(self.closed.result())
        self._release()
        for follower in followers:
            follower.join()
