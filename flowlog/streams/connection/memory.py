"""The `Connection` inside `with app.test():`. A record is processed before its `send` returns."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager
from itertools import count
from typing import Any, Final, Literal, Protocol

from flowlog.base.background import new_future
from flowlog.client.offsets import Partition
from flowlog.client.records import OutgoingRecord, ReceivedRecord
from flowlog.client.topics import TopicIdentity
from flowlog.streams.partitioner import partition_of
from flowlog.streams.ports import Admin
from flowlog.streams.queries.local import QueryService
from flowlog.streams.records import Headers
from flowlog.streams.topology.topology import Topology

from .connection import Connection
from .following import Batch, Offsets
from .records import Sent

LOOK_S: Final = 0.005
"""How soon a reader sees what the test itself has sent."""


class Driver(Protocol):
    """The interface to the test driver, which runs the app and keeps its topics in memory."""

    @property
    def now_ms(self) -> int: ...

    def send_raw(
        self,
        topic: str,
        value: bytes | None,
        *,
        key: bytes | None,
        timestamp: int | None,
        headers: Headers | None,
        partition: int | None,
    ) -> None: ...

    def _run_worker(self) -> None: ...

    def _end_offsets(self, topic: str) -> list[int]: ...

    def _messages(self, topic: str, partition: int, offset: int) -> Sequence[Any]: ...


class MemoryConnection(Connection):
    """A `Connection` that sends records to a test driver's in-memory topics, and reads them."""

    is_test = True

    def __init__(
        self, topology: Topology, queries: QueryService, admin: Admin, driver: Driver
    ) -> None:
        super().__init__(topology, queries, admin)
        self._driver = driver
        self._changed = threading.Condition()
        self._turns = count()

    def send(self, topic: str, record: OutgoingRecord) -> Future[Sent]:
        """Write a record and process it.

        The future also has the error of a step whose policy is to stop.
        """
        self.check_open()
        future: Future[Sent] = new_future()
        try:
            with self._changed:
                sent = self._write(topic, record)
                self._changed.notify_all()
        except Exception as error:
            future.set_exception(error)
        else:
            future.set_result(sent)
        return future

    def identity(self, topic: str) -> TopicIdentity:
        return TopicIdentity(topic, len(self._driver._end_offsets(topic)))

    def offsets(
        self, parts: Collection[Partition], at: Literal["now", "earliest"] | int
    ) -> Offsets:
        return {part: self._offset(part, at) for part in parts}

    def open_cursor(self, offsets: Offsets) -> _MemoryCursor:
        return _MemoryCursor(self._driver, self._changed, dict(offsets))

    def begin_feed(self, start: Callable[[], None]) -> Future[None]:
        """Start a feed at once, so that the feed also gets what the test's driver sends next."""
        started = super().begin_feed(start)
        started.exception()
        return started

    def now_ms(self) -> int:
        return self._driver.now_ms

    def administering(self) -> AbstractContextManager[object]:
        return self._changed

    def let_workers_run(self, duration_s: float) -> None:
        self._driver._run_worker()

    def _release(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def _write(self, topic: str, record: OutgoingRecord) -> Sent:
        ends = self._driver._end_offsets(topic)
        partition = record.partition
        if partition is None and record.key is not None:
            partition = partition_of(record.key, len(ends))
        elif partition is None:
            partition = next(self._turns) % len(ends)
        self._driver.send_raw(
            topic,
            record.value,
            key=record.key,
            timestamp=record.timestamp_ms,
            headers=record.headers,
            partition=partition,
        )
        return Sent(partition, ends[partition])

    def _offset(self, part: Partition, at: Literal["now", "earliest"] | int) -> int:
        end = self._driver._end_offsets(part.topic)[part.number]
        if isinstance(at, str):
            return end if at == "now" else 0
        messages = self._driver._messages(part.topic, part.number, 0)
        return next((message.offset() for message in messages if message.timestamp()[1] >= at), end)


class _MemoryCursor:
    """A consumer of a test driver's in-memory topics."""

    def __init__(self, driver: Driver, changed: threading.Condition, offsets: Offsets) -> None:
        self._driver = driver
        self._changed = changed
        self._next = offsets

    def poll(self, timeout_s: float) -> Batch:
        batch = Batch()
        with self._changed:
            for part, offset in self._next.items():
                end = self._driver._end_offsets(part.topic)[part.number]
                if end > offset:
                    messages = self._driver._messages(part.topic, part.number, offset)
                    batch.records += (
                        ReceivedRecord.of(message) for message in messages if message.offset() < end
                    )
                    batch.offsets[part] = end
            if not batch.offsets:
                self._changed.wait(min(timeout_s, LOOK_S))
        self._next |= batch.offsets
        return batch

    def add(self, offsets: Offsets) -> None:
        self._next |= offsets

    def close(self) -> None:
        pass
