"""Restores stores from their changelogs in a thread of its own, while other tasks run."""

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

from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.ports import Admin, TopicPart, Transport, Work
from flowlog.streams.refusals import trimmed_changelog
from flowlog.streams.state.store import Store
from flowlog.streams.stored.changelog import (
    Restoring,
    start_over,
    start_over_if_misread,
    start_over_if_stale,
)
from flowlog.streams.stored.restore_start import start_in
from flowlog.streams.topology.nodes import StoreNode
from flowlog.streams.topology.topology import TaskId

from .start_search import last_commits

log: Final = logging.getLogger("flowlog.streams.restore")

BATCH_RECORDS: Final = 5_000
POLL_S: Final = 0.02  # the longest wait for a batch to fill
THROTTLED_RECORDS: Final = 1_000  # no other thread runs while the client makes a batch
THROTTLED_SLEEP_RATIO: Final = 4.0  # a restore's ratio of sleep to work while tasks are busy
IN_ORDER: Final = 0.9
MANY_RECORDS: Final = 50_000  # bulk load threshold; a bulk load reopens the store twice
_RETRY_PAUSE_S: Final = 0.2


@dataclass(frozen=True, slots=True)
class StoreToRestore:
    """A store and its changelog partition. `accepts_gap`: the changelog may lack its first records."""

    node: StoreNode
    store: Store
    changelog: Partition
    accepts_gap: bool = False


@dataclass(slots=True, eq=False)
class RestoreJob:
    """The stores of one task."""

    task_id: TaskId
    stream_time_ms: int
    stores: list[StoreToRestore]
    restored_count: int = 0
    remaining_count: int = 0
    start_offsets: dict[Partition, int] = field(default_factory=dict)
    """Of the changelogs that name one; see `restore_start`."""
    error: Exception | None = None
    cancelled: threading.Event = field(default_factory=threading.Event)
    finished: threading.Event = field(default_factory=threading.Event)
    _claim: threading.Lock = field(default_factory=threading.Lock)

    def claim(self) -> bool:
        """Whether the caller is the first to want the stores: the restorer, or who cancels."""
        return self._claim.acquire(blocking=False)


class Restorer:
    """Runs restore jobs; `finished_jobs` returns the completed ones."""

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
        """Retry for as long as any of the jobs is wanted."""
        while jobs := [job for job in jobs if not job.cancelled.is_set()]:
            try:
                return self._admin.offset_ranges([s.changelog for j in jobs for s in j.stores])
            except ClientError as error:
                if not is_transient(error):
                    raise
                log.warning("restore delayed: %s", error)
                yield _RETRY_PAUSE_S
        return {}

    def _restore(self, jobs: Sequence[RestoreJob]) -> Work:
        started_s = self._clock.monotonic_s()
        ranges = yield from self._ranges(jobs)
        jobs = [job for job in jobs if not job.cancelled.is_set() and job.claim()]
        yield from self._find_starts(jobs, ranges)
        running: dict[TopicPart, _Running] = {}
        for job in jobs:
            for item in job.stores:
                one = _Running(job, item, ranges[item.changelog], self._clock.now_ms())
                if one.is_done():
                    one.finish()
                else:
                    running[item.changelog.topic, item.changelog.number] = one
            job.remaining_count = sum(one.remaining for one in running.values() if one.job is job)
        for job in jobs:
            if not any(one.job is job for one in running.values()):
                self._finish(job)
        if running:
            yield from self._read(running)
        seconds = self._clock.monotonic_s() - started_s
        count = sum(job.restored_count for job in jobs)
        if count and seconds:
            log.info("restored %d records in %.2f s (%.0f/s)", count, seconds, count / seconds)

    def _find_starts(
        self, jobs: Sequence[RestoreJob], ranges: dict[Partition, OffsetRange]
    ) -> Work:
        owners = {item.changelog: (job, item.store) for job in jobs for item in job.stores}
        found = yield from last_commits(
            self._admin,
            {part: ranges[part] for part in owners},
            lambda part: owners[part][0].cancelled.is_set(),
        )
        for part, message in found.items():
            job, store = owners[part]
            job.start_offsets[part] = start_in(message, store.position().changelog_id, part.number)

    def _read(self, running: dict[TopicPart, _Running]) -> Work:
        with closing(self._admin.open_reader(is_strict=True)) as reader:
            reader.assign({part: one.start_offset for part, one in running.items()})
            while running:
                started_s = self._clock.thread_time_s()
                limit = THROTTLED_RECORDS if self.has_busy_tasks else BATCH_RECORDS
                polled = reader.poll(POLL_S, limit=limit)
                for part, one in list(running.items()):
                    one.apply(polled.batches.get(part, []), polled.ends.get(part))
                    if one.is_done() or one.job.cancelled.is_set():
                        reader.unassign(part)
                        del running[part]
                        if not one.job.cancelled.is_set():
                            one.finish()
                        if not any(other.job is one.job for other in running.values()):
                            self._finish(one.job)
                # Leave the interpreter lock to the running tasks.
                ratio = THROTTLED_SLEEP_RATIO if self.has_busy_tasks else 0
                yield (self._clock.thread_time_s() - started_s) * ratio


class _Running:
    """One store's restore in progress."""

    def __init__(
        self, job: RestoreJob, item: StoreToRestore, log_range: OffsetRange, now_ms: int
    ) -> None:
        self.job = job
        self._item = item
        self._end = log_range.end
        self._started_ms = now_ms
        start_over_if_misread(item.store, item.node, now_ms)
        missing_count = log_range.end - item.store.position().changelog_offset
        if missing_count < 0:
            log.warning("%s ends before its store's offset: rebuilding the store", item.changelog)
            start_over(item.store, self._started_ms)
        elif missing_count > 1:  # A commit writes at least two rows, so one is its marker.
            start_over_if_stale(item.store, item.node.name, self._started_ms)
        first_offset = job.start_offsets.get(item.changelog, 0)
        if first_offset > item.store.position().changelog_offset:
            start_over(item.store, self._started_ms)  # It would miss the deletes in between.
        if log_range.start > max(item.store.position().changelog_offset, first_offset):
            reason = (
                f"{item.changelog} starts at offset {log_range.start}, so table {item.node.name}"
                " lacks the rows that were last written before that"
            )
            if not item.accepts_gap:
                raise trimmed_changelog(item.changelog.topic, reason)
            log.warning("%s", reason)
        self._at = max(item.store.position().changelog_offset, log_range.start, first_offset)
        self.start_offset = self._at
        self._restoring = Restoring(item.node, item.store, job.stream_time_ms)
        self._may_load = self.remaining >= MANY_RECORDS and item.node.layout.log_form is None

    @property
    def remaining(self) -> int:
        """How many records are left, at most."""
        return max(0, self._end - self._at)

    def is_done(self) -> bool:
        """Whether the end is reached."""
        return self._at >= self._end

    def apply(self, records: list[Any], stable_offset: int | None) -> None:
        """Apply changelog records. `stable_offset`: the reader has reported this end."""
        if records:
            self._at = max(self._at, records[-1].offset() + 1)
            if self._at > self._end:
                records = [message for message in records if message.offset() < self._end]
        if self._may_load and records:
            self._may_load = False
            if not are_in_order([record.key() for record in records]):
                self._item.store.begin_load()
        self._restoring.apply(records)
        self.job.restored_count += len(records)
        self.job.remaining_count = max(0, self.job.remaining_count - len(records))
        if stable_offset is not None:
            self._note_end(stable_offset)

    def finish(self) -> None:
        """Note the store as complete."""
        self._restoring.finish(self._end, self._started_ms)
        self._item.store.end_load()

    def _note_end(self, stable_offset: int) -> None:
        """Committed rows may follow the last stable offset."""
        self._at = max(self._at, stable_offset)  # past markers and compacted records
        if not self.is_done():
            log.warning(
                "restore of %s waits for an open transaction at offset %d; see flowlog txn list",
                self._item.changelog,
                self._at,
            )


def are_in_order(keys: Sequence[bytes | None]) -> bool:
    """Whether the keys mostly ascend; a store writes such keys fast without a bulk load."""
    known = [key for key in keys if key is not None]
    return sum(a < b for a, b in pairwise(known)) >= IN_ORDER * (len(known) - 1)
