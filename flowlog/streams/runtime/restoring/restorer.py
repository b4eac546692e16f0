"""Restores stores from their changelogs in a thread of its own, while other tasks run.

A worker has crashed. Its store on disk has commit 7, but has lost commit 8:

    changelog   ada=2  bob=1  end of 7 | ada=4  bob deleted  end of 8 | ada=5, aborted
    the store   ada=2, bob=1           | ada=4                        | ada=4

The store's `Follower` first finds the end of commit 7 again, which shows that the cluster still has
it. Then it applies commit 8. Aborted records are not read. The task starts once each of its stores
has reached the end that its changelog had when the restore began.

A new store reads the changelog from its beginning, or from its last rewrite; see `start_search`.
So does a store that cannot be trusted, after it is emptied; `follower` lists the reasons.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Generator, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf
from typing import Any, Final

from flowlog.base.text_values import plural
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.ports import Admin, PartitionReader, Polled, TopicPart, Transport, Work
from flowlog.streams.topology.topology import TaskId

from .follower import Follower, StoreToRestore
from .start_search import last_commits

log: Final = logging.getLogger("flowlog.streams.restore")

BATCH_RECORDS: Final = 5_000
POLL_S: Final = 0.02  # the longest wait for a batch to fill
THROTTLED_RECORDS: Final = 1_000  # no other thread runs while the client makes a batch
THROTTLED_SLEEP_RATIO: Final = 4.0  # a restore's ratio of sleep to work while tasks are busy
IN_ORDER: Final = 0.9
MANY_RECORDS: Final = 50_000  # bulk load threshold; a bulk load reopens the store twice
PROGRESS_S: Final = 10.0
_RETRY_PAUSE_S: Final = 0.2


@dataclass(slots=True, eq=False)
class RestoreJob:
    """A request to restore the stores of one task, and its progress."""

    task_id: TaskId
    stream_time_ms: int
    stores: list[StoreToRestore]
    times_ms: dict[str, int] = field(default_factory=dict)
    """By store, its own time, which may be behind the task's."""
    restored_count: int = 0
    remaining_count: int = 0
    start_offsets: dict[Partition, int] = field(default_factory=dict)
    """See `restore_start`."""
    error: Exception | None = None
    cancelled: threading.Event = field(default_factory=threading.Event)
    finished: threading.Event = field(default_factory=threading.Event)
    _claim: threading.Lock = field(default_factory=threading.Lock)

    def claim(self) -> bool:
        """Whether the caller is the first to want the stores: the restorer, or who cancels."""
        return self._claim.acquire(blocking=False)


class Restorer:
    """The part of a worker that restores stores in the background.

    `finished_jobs` returns the completed requests.
    """

    def __init__(self, transport: Transport, admin: Admin) -> None:
        self._clock = transport.clock
        self._admin = admin
        self._waiting: deque[Sequence[RestoreJob] | None] = deque()
        self._done: deque[RestoreJob] = deque()
        self.has_busy_tasks = False
        """Set by the worker while tasks have input and compete for the interpreter."""
        self._background = transport.start("flowlog-restore", self._work())

    def submit(self, jobs: Sequence[RestoreJob]) -> None:
        """Queue jobs to be restored together."""
        self._waiting.append(jobs)
        self._background.wake()

    def finished_jobs(self) -> Iterable[RestoreJob]:
        """The jobs finished since the last call; failed ones have `error` set."""
        while self._done:
            yield self._done.popleft()

    def cancel(self, job: RestoreJob) -> None:
        """Cancel a job and wait until it has released its stores."""
        job.cancelled.set()
        if not job.claim():
            self._background.wait_for(job.finished)

    def close(self) -> None:
        """End the thread; jobs must be cancelled before."""
        self._waiting.append(None)
        self._background.join()

    def _work(self) -> Work:
        while True:
            while not self._waiting:
                yield inf
            if (jobs := self._waiting.popleft()) is None:
                return
            try:
                yield from self._restore(jobs)
            except Exception as error:
                for failed in jobs:
                    failed.error = failed.error or error
            for done in jobs:
                if not done.finished.is_set():
                    self._finish(done)

    def _finish(self, job: RestoreJob) -> None:
        job.finished.set()
        self._done.append(job)

    def _ranges(
        self, jobs: Sequence[RestoreJob]
    ) -> Generator[float, None, dict[Partition, OffsetRange]]:
        """Fetch the changelogs' offsets. It retries for as long as any of the jobs is wanted."""
        while jobs := [job for job in jobs if not job.cancelled.is_set()]:
            try:
                return self._admin.offset_ranges(
                    [store.changelog for job in jobs for store in job.stores]
                )
            except ClientError as error:
                if not is_transient(error):
                    raise
                log.warning("restore delayed: %s", error)
                yield _RETRY_PAUSE_S
        return {}

    def _restore(self, jobs: Sequence[RestoreJob]) -> Work:
        started_s = self._clock.monotonic_s()
        asked_ms = self._clock.now_ms()
        ranges = yield from self._ranges(jobs)
        jobs = [job for job in jobs if not job.cancelled.is_set() and job.claim()]
        running = {
            (store.changelog.topic, store.changelog.number): _Running(job, store)
            for job in jobs
            for store in job.stores
        }
        yield from self._start(running, ranges, asked_ms)
        self._end_finished(running)
        if running:
            yield from self._read(running)
        seconds = self._clock.monotonic_s() - started_s
        count = sum(job.restored_count for job in jobs)
        if count and seconds:
            log.info("restored %d records in %.2f s (%.0f/s)", count, seconds, count / seconds)

    def _start(
        self, running: dict[TopicPart, _Running], ranges: dict[Partition, OffsetRange], now_ms: int
    ) -> Work:
        """Start the followers that need it. A cancelled job may have no ranges."""
        due = {
            restore.part: restore
            for restore in running.values()
            if restore.follower.needs_start and not restore.job.cancelled.is_set()
        }
        commits = yield from last_commits(
            self._admin,
            {part: ranges[part] for part in due},
            lambda part: due[part].job.cancelled.is_set(),
        )
        for part, restore in due.items():
            restore.follower.start(ranges[part], commits.get(part), now_ms)
            restore.job.start_offsets[part] = restore.follower.first_offset

    def _end_finished(self, running: dict[TopicPart, _Running]) -> list[TopicPart]:
        """Remove the stores that are restored or no longer wanted, and return their partitions."""
        remaining_counts = dict.fromkeys(_jobs_of(running), 0)
        ended = [
            part
            for part, restore in running.items()
            if restore.is_done or restore.job.cancelled.is_set()
        ]
        for restore in map(running.pop, ended):
            if not restore.job.cancelled.is_set():
                restore.follower.store.end_load()
        for restore in running.values():
            remaining_counts[restore.job] += restore.remaining
        unfinished = set(_jobs_of(running))
        for job, count in remaining_counts.items():
            job.remaining_count = count
            if job not in unfinished:
                self._finish(job)
        return ended

    def _read(self, running: dict[TopicPart, _Running]) -> Work:
        clock = self._clock
        next_report_s = clock.monotonic_s() + PROGRESS_S
        with closing(self._admin.open_reader(is_strict=True)) as reader:
            reader.assign(_next_offsets(running))
            while running:
                started_s = clock.thread_time_s()
                limit = THROTTLED_RECORDS if self.has_busy_tasks else BATCH_RECORDS
                self._apply(running, reader.poll(POLL_S, limit=limit))
                if is_due := clock.monotonic_s() >= next_report_s:
                    next_report_s = clock.monotonic_s() + PROGRESS_S
                    _log_progress(_jobs_of(running))
                if is_due or any(restore.follower.needs_start for restore in running.values()):
                    yield from self._check(running, reader)
                for part in self._end_finished(running):
                    reader.unassign(part)
                # Leave the interpreter lock to the running tasks.
                ratio = THROTTLED_SLEEP_RATIO if self.has_busy_tasks else 0
                yield (clock.thread_time_s() - started_s) * ratio

    def _apply(self, running: dict[TopicPart, _Running], polled: Polled) -> None:
        """Apply a poll to the stores.

        The stores of a task share a database, so none is loaded in bulk while another reads.
        """
        reading = {restore.job for restore in running.values() if restore.reads_store}
        for part, restore in running.items():
            records = polled.batches.get(part, [])
            stable_offset = polled.ends.get(part)
            if records and restore.job not in reading:
                restore.maybe_begin_load(records)
            if records or stable_offset is not None:
                restore.apply(records, stable_offset, self._clock.now_ms())

    def _check(self, running: dict[TopicPart, _Running], reader: PartitionReader) -> Work:
        """Compare the stores with their changelogs again."""
        asked_ms = self._clock.now_ms()
        ranges = yield from self._ranges(_jobs_of(running))
        for restore in running.values():
            if restore.part in ranges:
                restore.follower.watch(ranges[restore.part], asked_ms)
        if any(restore.follower.needs_start for restore in running.values()):
            yield from self._start(running, ranges, asked_ms)
            reader.assign(_next_offsets(running))


class _Running:
    """One store's restore in progress. It ends where the changelog ended at its start."""

    def __init__(self, job: RestoreJob, store: StoreToRestore) -> None:
        self.job = job
        self.part = store.changelog
        self.follower = Follower(store, job.times_ms.get(store.node.name, job.stream_time_ms))
        self.reads_store = store.node.layout.log_form is not None
        self._may_load = True

    @property
    def remaining(self) -> int:
        """How many records are left, at most."""
        return max(0, self.follower.end_offset - self.follower.next_offset)

    @property
    def is_done(self) -> bool:
        return not (self.remaining or self.follower.needs_start)

    def maybe_begin_load(self, records: Sequence[Any]) -> None:
        if self._may_load and self.remaining >= MANY_RECORDS:
            self._may_load = False
            if not are_in_order([record.key() for record in records]):
                self.follower.store.begin_load()

    def apply(self, records: list[Any], stable_offset: int | None, now_ms: int) -> None:
        """Apply the records below the restore's end.

        `stable_offset`: the reader has reported this end. Committed rows may follow it.
        """
        end = self.follower.end_offset
        if max(records[-1].offset() + 1 if records else 0, stable_offset or 0) >= end:
            records = [record for record in records if record.offset() < end]
            stable_offset = end
        self.job.restored_count += self.follower.take(records, stable_offset, now_ms)
        if stable_offset is not None and self.remaining and not self.follower.needs_start:
            log.warning(
                "restore of %s waits for an open transaction at offset %d; see flowlog txn list",
                self.part,
                self.follower.next_offset,
            )


def _jobs_of(running: dict[TopicPart, _Running]) -> list[RestoreJob]:
    return list(dict.fromkeys(restore.job for restore in running.values()))


def _next_offsets(running: dict[TopicPart, _Running]) -> dict[TopicPart, int]:
    return {part: restore.follower.next_offset for part, restore in running.items()}


def _log_progress(jobs: Sequence[RestoreJob]) -> None:
    log.info(
        "restoring the tables of %s: %d records are done, and at most %d are left",
        plural(len(jobs), "task"),
        sum(job.restored_count for job in jobs),
        sum(job.remaining_count for job in jobs),
    )


def are_in_order(keys: Sequence[bytes | None]) -> bool:
    """Whether the keys mostly ascend; a store writes such keys fast without a bulk load."""
    known = [key for key in keys if key is not None]
    return sum(key < next_key for key, next_key in pairwise(known)) >= IN_ORDER * (len(known) - 1)
