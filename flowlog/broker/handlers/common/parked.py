"""Produce and Fetch requests that wait for the disk, for replication or for records, as in Kafka's purgatory.

Such a *parked* request is woken by its partitions, and needs no asyncio task.

Every replicated write waits for followers, and their fetches wait for it. A task with an event and a
timeout would cost more than all the rest of such a request.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Iterable
from time import monotonic
from typing import Any, Final

from flowlog.broker.replication.partition import Partition

DISK_CHECK_S: Final = 0.05


class Parked[R]:
    """A delayed request, due when it is woken or after its timeout.

    The connection then calls `answer`, which returns the response, of type `R`.
    """

    __slots__ = ("_partitions", "answer", "deadline_s", "is_due", "on_due")

    reads_committed = False

    def __init__(
        self, partitions: list[Partition], answer: Callable[[], R], *, timeout_ms: int
    ) -> None:
        self.answer = answer
        self.is_due = False
        self.on_due: Callable[[], object] | None = None
        self._partitions = partitions
        self.deadline_s = monotonic() + timeout_ms / 1000

    def on_readable(self, size_bytes: int) -> None:
        self.end_wait()

    def wake(self) -> None:
        self.end_wait()

    def end_wait(self) -> None:
        """Mark the request as due, even if it is not ready."""
        self.is_due = True
        for partition in self._partitions:
            partition.unwatch(self)
        if self.on_due is not None:
            self.on_due()
            self.on_due = None

    def seconds_left(self) -> float:
        """How much longer it may wait."""
        return self.deadline_s - monotonic()

    def end_after_passes(self, count: int) -> None:
        """End the wait once the event loop has polled its sockets so many more times."""
        if count:
            asyncio.get_running_loop().call_soon(self.end_after_passes, count - 1)
        else:
            self.end_wait()

    def __await__(self) -> Generator[Any, None, R]:
        """Wait until the request is due, and answer it; for a request that has a task already."""
        due = asyncio.Event()
        waiter = ParkedWaiter(due.set)
        waiter.wait(self)
        try:
            yield from due.wait().__await__()
        finally:
            waiter.close()
            self.end_wait()
        return self.answer()


class ParkedProduce[R](Parked[R]):
    """A write that is due once each of its batches may be acknowledged, or has failed.

    With acks=all a batch must be committed, and with acks=1 only kept by its leader.
    """

    __slots__ = ("_needs_all", "_pending")

    def watch(self, appended: Iterable[tuple[Partition, int, object]], *, needs_all: bool) -> bool:
        """Sync these partitions, and wait for their end offsets; return False if there is no need to."""
        self._needs_all = needs_all
        self._pending = []
        for partition, end_offset, _ in appended:
            partition.start_flush()
            if self._must_wait(partition, end_offset):
                self._pending.append((partition, end_offset))
                self._partitions.append(partition)
                if needs_all:
                    partition.watch(self)
                else:
                    partition.watch_flushes(self)
        return bool(self._pending)

    def seconds_left(self) -> float:
        """The timeout is for followers, as in Kafka. This broker's own disk is always waited for."""
        needs_disk = any(
            partition.kept_offset < end_offset and self._must_wait(partition, end_offset)
            for partition, end_offset in self._pending
        )
        return max(super().seconds_left(), DISK_CHECK_S * needs_disk)

    def _must_wait(self, partition: Partition, end_offset: int) -> bool:
        reached = partition.high_watermark if self._needs_all else partition.kept_offset
        return reached < end_offset and partition.is_led_here and partition.flush_error is None

    def on_readable(self, size_bytes: int) -> None:
        pending = self._pending
        while pending:
            if self._must_wait(*pending[-1]):
                return
            pending.pop()
        self.end_wait()

    def wake(self) -> None:
        self.on_readable(0)


class ParkedFetch[R](Parked[R]):
    """A consumer's fetch: due once enough bytes are readable, or a partition has moved."""

    __slots__ = ("_missing_bytes", "reads_committed")

    def watch(self, missing_bytes: int, *, reads_committed: bool) -> None:
        """Wait for `missing_bytes` more to become readable in the partitions.

        With `reads_committed`, only records below the last stable offset count.
        """
        self._missing_bytes = missing_bytes
        self.reads_committed = reads_committed
        for partition in self._partitions:
            partition.watch(self)

    def on_readable(self, size_bytes: int) -> None:
        self._missing_bytes -= size_bytes
        if self._missing_bytes <= 0:
            self.end_wait()


class ParkedWaiter:
    """A waiter for one parked request after the other, which calls back when each is due.

    The requests share a timer, because few time out.
    """

    __slots__ = ("_callback", "_loop", "_parked", "_timer", "_timer_s")

    def __init__(self, callback: Callable[[], None]) -> None:
        """`callback` is scheduled on the event loop when one is due, never run inside a request."""
        self._callback = callback
        self._loop = asyncio.get_running_loop()
        self._parked: Parked[Any] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = 0.0

    def wait(self, parked: Parked[Any]) -> None:
        if parked.is_due:
            self._on_due()
            return
        self._parked = parked
        parked.on_due = self._on_due
        if self._timer is None or parked.deadline_s < self._timer_s:
            self._check_deadline()

    def close(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_due(self) -> None:
        self._parked = None
        self._loop.call_soon(self._callback)

    def _check_deadline(self) -> None:
        self.close()
        if self._parked is None:
            return
        left_s = self._parked.seconds_left()
        self._timer_s = monotonic() + left_s
        if left_s > 0:  # uvloop rounds to milliseconds, and would call back too early.
            self._timer = self._loop.call_later(left_s + 0.001, self._check_deadline)
        else:
            self._parked.end_wait()
