"""Group commit: one fsync covers every producer that arrived before it started.

The first waiter begins a flush in a worker thread; waiters that arrive while it runs are served by
the next one, which begins as soon as this one ends. So with any number of producers a log has one
fsync under way, and each waits for two at most.

No waiter owns a flush, so cancelling one does not affect the others. Everything runs in event loop
callbacks, because a task would cost more than the rest of a small request.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from flowlog.broker.durations import Durations
from flowlog.errors import StorageError

from .flush_threads import FlushThreads, OnEnd
from .log_flusher import FlushJob
from .partition_log import PartitionLog

STALLED_S: Final = 5.0

_Waiting = deque[tuple[int, OnEnd]]


class GroupCommit:
    """A scheduler that flushes a broker's logs in threads, with one fsync for many waiters.

    It runs on one event loop.
    """

    def __init__(self) -> None:
        self._rounds: dict[PartitionLog, _Waiting] = {}
        """For each log being flushed, its waiters and the offsets they wait for."""
        self._began_s: dict[PartitionLog, float] = {}
        self.durations = Durations()
        self._idle = asyncio.Event()
        self._idle.set()
        self._threads = FlushThreads()

    async def wait_flushed(self, log: PartitionLog, offset: int) -> None:
        """Return once every record below `offset` is on the disk.

        Raises:
            StorageError: a sync failed, for this caller or an earlier one; the directory is
                offline, and nothing of this may be acknowledged.
            KafkaError: the log was deleted meanwhile.
        """
        while log.recovery_point < offset:
            if log.log_end_offset < offset:
                raise StorageError(f"{log.name} was truncated below {offset} before it was flushed")
            done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self.request(log, offset, partial(_resolve, done))
            await done

    def request(self, log: PartitionLog, offset: int, on_flushed: OnEnd) -> None:
        """Have the records below `offset` flushed, and call back once they are, or are truncated.

        Raises as `wait_flushed` if the flush cannot begin.
        """
        waiting = self._rounds.get(log)
        if waiting is None:
            self._begin(log, up_to=offset)
            waiting = self._rounds[log] = deque()
        waiting.append((offset, on_flushed))

    async def flush(self, log: PartitionLog) -> None:
        """Flush everything that the log has now. Raises as `wait_flushed`."""
        await self.wait_flushed(log, log.log_end_offset)

    async def flush_sealed(self, log: PartitionLog) -> None:
        """Flush the sealed segments. Raises as `wait_flushed`."""
        await self.wait_flushed(log, log.segments.active.base_offset)

    async def flush_many(self, logs: Iterable[PartitionLog]) -> None:
        """Flush these logs at once. One that cannot be flushed fails its next write."""
        flushes = (self.flush(log) for log in logs if log.recovery_point < log.log_end_offset)
        await asyncio.gather(*flushes, return_exceptions=True)

    def stalled(self) -> dict[PartitionLog, float]:
        """The logs whose flush has been running for more than `STALLED_S`, and for how long."""
        now_s = asyncio.get_running_loop().time()
        return {
            log: now_s - began_s
            for log, began_s in self._began_s.items()
            if now_s - began_s > STALLED_S
        }

    async def close(self) -> None:
        """Return when no flush is under way; none may begin any more."""
        await self._idle.wait()
        self._threads.close()

    def _begin(self, log: PartitionLog, *, up_to: int | None = None) -> None:
        job = log.flusher.begin(up_to=up_to)
        self._idle.clear()
        self._began_s[log] = asyncio.get_running_loop().time()
        self._threads.start(job.run, partial(self._end, log, job))

    def _end(self, log: PartitionLog, job: FlushJob, sync_error: Exception | None) -> None:
        """Wake the waiters that the job covered, and start another flush if any remain."""
        self.durations.add(asyncio.get_running_loop().time() - self._began_s[log])
        waiting = self._rounds[log]
        flushed: list[OnEnd] = []
        failure = None
        try:
            _finish(log, job, sync_error)
            while waiting and not log.recovery_point < waiting[0][0] <= log.log_end_offset:
                flushed.append(waiting.popleft()[1])
            if waiting:
                self._begin(log)
        except Exception as error:
            failure = error
        if failure is not None or not waiting:
            del self._rounds[log], self._began_s[log]
            if not self._rounds:
                self._idle.set()
        for on_flushed in flushed:  # Last, because they may request the next flush.
            on_flushed(None)
        for _, on_flushed in waiting if failure is not None else ():
            on_flushed(failure)


def _finish(log: PartitionLog, job: FlushJob, error: Exception | None) -> None:
    if error is None:
        log.flusher.finish(job)
    elif isinstance(error, OSError):
        raise log.flusher.fail(job, error) from error
    else:
        log.flusher.abandon(job)
        raise error


def _resolve(done: asyncio.Future[None], error: Exception | None) -> None:
    if done.done():  # Its waiter was cancelled.
        return
    if error is None:
        done.set_result(None)
    else:
        done.set_exception(error)


CLOSING_THREADS: Final = 8
CLOSING_JOBS: Final = 64
"""Flushes under way at once while closing: each pins descriptors."""


def flush_all(logs: Iterable[PartitionLog]) -> None:
    """Flush the logs that need it, skipping those whose files were removed.

    Raises OSError; then the directory is offline.
    """
    to_flush = [log for log in logs if _prepare_close(log)]
    with ThreadPoolExecutor(CLOSING_THREADS) as threads:
        for start in range(0, len(to_flush), CLOSING_JOBS):
            batch = to_flush[start : start + CLOSING_JOBS]
            jobs = [log.flusher.begin() for log in batch]
            results = [threads.submit(job.run) for job in jobs]
            for log, job, result in zip(batch, jobs, results, strict=True):
                error = result.exception()
                if isinstance(error, OSError):
                    log.flusher.fail(job, error)
                    if log.environment.health.is_external_removal(error):
                        continue
                    raise error
                log.flusher.finish(job)


def _prepare_close(log: PartitionLog) -> bool:
    try:
        return log.prepare_close()
    except StorageError as error:
        if log.environment.health.is_external_removal(error):
            return False
        raise
