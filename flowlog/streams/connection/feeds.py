"""Feeds: the iterators that `topic.subscribe` and `table.changes` return.

A background consumer thread, the follower, fetches batches, and the feed yields their items.

Only a few batches are buffered. A slow reader pauses its follower and misses nothing.
A feed's start is *pinned* once the offsets from which it reads are fixed.
"""

from __future__ import annotations

import logging
import threading
import time
import weakref
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from typing import Any, Final, NamedTuple, Protocol, Self

from flowlog.base.awaiting import result_of, settled
from flowlog.base.background import in_background, new_future
from flowlog.client.errors import TOPIC_NOT_FOUND, ClientError
from flowlog.errors import FlowlogError
from flowlog.registry.errors import RegistryError
from flowlog.registry.waiting import Pending, without_blocking
from flowlog.streams.durations import Duration, to_ms

from .connection import Connection, Start
from .following import POLL_S, Batch, Follower, Offsets

log: Final = logging.getLogger("flowlog.streams.connection")


CHUNKS_MAX: Final = 4
LOOK_S: Final = 0.25
"""How often a feed looks for a topic that does not exist yet."""


class Chunk(NamedTuple):
    """A batch that the consumer thread passes to a feed.

    It has items that are not yet decoded, and the offsets that have advanced with them.
    """

    items: Sequence[Any]
    offsets: Offsets


class Source(Protocol):
    """A feed's input: a topic, where to start in it, and which records to pass on."""

    topic: str
    behind_max_ms: float
    """A reader that stays behind for longer may miss something."""
    is_made_by_worker: bool
    """Whether the topic is missing until the app's first worker has started."""
    is_all_news: bool
    """Set before `start` if the feed has waited for that worker."""

    def find_topic(self) -> str:
        """Bring `topic` up to date before `start`, as a table's is that of the live version; may block."""
        ...

    def start(self, connection: Connection) -> Start:
        """Where to read from; may block."""
        ...

    def check(self) -> None:
        """Called often, also while nothing arrives. It raises to end the feed."""
        ...

    def take(self, batch: Batch) -> Chunk | None:
        """What the reader gets of a batch. The first one is empty, and has the start offsets."""
        ...


class Pipe:
    """A bounded queue that passes chunks from the consumer thread to one feed's reader."""

    def __init__(self, connection: Connection, source: Source) -> None:
        self._connection = connection
        self._source = source
        self._chunks: deque[Chunk] = deque()
        self._lock = threading.Condition()
        self._arrival: Future[None] = new_future()
        self._error: Exception | None = None
        self._is_closed = False
        self._is_begun = threading.Event()
        self._behind_since_ms: int | None = None
        self._follower: Follower | None = None
        self.started = connection.begin_feed(self._start)
        """Done when the start is pinned, or has failed."""

    @property
    def is_closed(self) -> bool:
        """Whether the reader has closed it."""
        return self._is_closed

    def take(self) -> Chunk | Future[None]:
        """The next chunk, or what to wait for. After the last chunk, raises what ended the feed."""
        with self._lock:
            if self._chunks:
                self._lock.notify()
                return self._chunks.popleft()
            if self._error is not None:
                raise self._error
            self._behind_since_ms = None
            if self._arrival.done() and not self._is_closed:
                self._arrival = new_future()
            return self._arrival

    def close(self) -> None:
        """Stop reading; does not block."""
        self._is_closed = True
        if self._follower is not None:
            self._follower.stop()
        self._announce()

    def _start(self) -> None:
        try:
            if self._source.is_made_by_worker and self._lacks_topic():
                app = self._connection.topology.app
                topic = self._source.topic
                log.warning("%s: a feed waits for the first worker, which creates %s", app, topic)
                in_background(self._start_with_topic, "flowlog-subscribe")
            else:
                self._follow(self._source.start(self._connection))
        except Exception as error:
            self._fail(error)
            raise

    def _start_with_topic(self) -> None:
        try:
            while self._lacks_topic():
                wait([self._connection.closed], LOOK_S)
                self._connection.check_open()
                if self._is_closed:
                    return
            self._source.is_all_news = True
            start = self._source.start(self._connection)
            self._follow("earliest" if start == "now" else start)
        except Exception as error:
            self._fail(error)

    def _lacks_topic(self) -> bool:
        topic = self._source.find_topic()
        try:
            self._connection.identity(topic)
        except ClientError as error:
            if error.code != TOPIC_NOT_FOUND:
                raise
            return True
        return False

    def _follow(self, start: Start) -> None:
        try:
            topics = [self._source.topic]
            self._follower = self._connection.follow(
                topics, self._on_batch, self._fail, start=start, check=self._source.check
            )
            self._put(self._source.take(Batch([], dict(self._follower.start))))
        finally:
            self._is_begun.set()
        if self._is_closed:
            self._follower.stop()

    def _on_batch(self, batch: Batch) -> None:
        self._is_begun.wait()
        with self._lock:
            while len(self._chunks) >= CHUNKS_MAX and not self._is_closed:
                self._connection.check_open()
                self._behind_since_ms = self._behind_since_ms or self._connection.now_ms()
                self._lock.wait(POLL_S)
            since_ms = self._behind_since_ms
        if since_ms and self._connection.now_ms() - since_ms > self._source.behind_max_ms:
            raise FlowlogError(
                f"the reader of {self._source.topic} is so far behind that it may miss deletes",
                code="FEED_OVERTAKEN",
                hint="start again with snapshot=True",
            )
        self._put(self._source.take(batch))

    def _put(self, chunk: Chunk | None) -> None:
        if chunk is not None:
            self._chunks.append(chunk)
            self._announce()

    def _fail(self, error: Exception) -> None:
        self._error = error
        self._announce()

    def _announce(self) -> None:
        with self._lock:
            if not self._arrival.done():
                self._arrival.set_result(None)


class _Items[T]:
    """The base of `Feed` and `BlockingFeed`, which buffers items and decodes them to type T."""

    def __init__(self, connection: Connection, source: Source, decode: Callable[[Any], T]) -> None:
        self._pipe = Pipe(connection, source)
        self._decode = decode
        self._items: deque[Any] = deque()
        weakref.finalize(self, self._pipe.close)  # A loop that is left by `break` drops its feed.

    def close(self) -> None:
        """End the feed, and a loop over it."""
        self._pipe.close()

    def _fill(self) -> Future[None] | None:
        """What to wait for; None if there is an item or the feed is closed."""
        while not self._items and not self._pipe.is_closed:
            chunk_or_arrival = self._pipe.take()
            if isinstance(chunk_or_arrival, Future):
                return chunk_or_arrival
            self._items.extend(chunk_or_arrival.items)
        return None

    def _next(self) -> T:
        """Decode the next item. If the registry fails or has yet to answer, the item stays queued."""
        item = self._items.popleft()
        try:
            return self._decode(item)
        except RegistryError, Pending:
            self._items.appendleft(item)
            raise


class Feed[T](_Items[T], AsyncIterator[T]):
    """An async iterator of records or changes, for `async for`.

    `async with` waits until the feed's start is pinned, and closes the feed at the end.

    An item that cannot be decoded raises; the next call goes on behind it.
    """

    async def __anext__(self) -> T:
        while True:
            while arrival := self._fill():
                await result_of(arrival)
            if self._pipe.is_closed:
                raise StopAsyncIteration
            try:
                return without_blocking(self._next)
            except Pending as pending:
                await settled(pending.done)

    async def __aenter__(self) -> Self:
        await result_of(self._pipe.started)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class BlockingFeed[T](_Items[T], Iterator[T]):
    """A blocking iterator of records or changes: like `Feed`, but for `for` and `with`."""

    def __init__(
        self,
        connection: Connection,
        source: Source,
        decode: Callable[[Any], T],
        timeout: Duration | None,
    ) -> None:
        """`timeout`: a wait for the next item raises TimeoutError after this long."""
        self._timeout_s = None if timeout is None else to_ms(timeout) / 1000
        super().__init__(connection, source, decode)
        self._pipe.started.result()

    def __next__(self) -> T:
        deadline_s = None if self._timeout_s is None else time.monotonic() + self._timeout_s
        while arrival := self._fill():
            left_s = None if deadline_s is None else max(0.0, deadline_s - time.monotonic())
            if not wait([arrival], left_s).done:
                raise TimeoutError(f"the feed had nothing new for {self._timeout_s:g} s")
        if self._pipe.is_closed:
            raise StopIteration
        return self._next()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
