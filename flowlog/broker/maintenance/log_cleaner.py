"""`LogCleaner`: finds the log that needs compaction most, and has it cleaned.

`CleanerProcess` does the cleaning in a separate process. This module chooses the log, flushes it
first, and swaps in each cleaned group of segments, with a few renames and two directory syncs.
Source: LogCleaner and LogCleanerManager in apache/kafka.
"""

from __future__ import annotations

import logging
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final

import anyio
from anyio.lowlevel import checkpoint

from flowlog.base.clock import Clock
from flowlog.broker.admin.topics import OFFSETS_TOPIC
from flowlog.broker.background_tasks import changing
from flowlog.broker.node import Node
from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.partitions import Followed
from flowlog.broker.retention_holds import HeldOffsets
from flowlog.broker.storage.compaction.plan import (
    DirtyRange,
    find_dirty,
    is_due,
    plan_cleaning,
    roll_if_overdue,
)
from flowlog.broker.storage.compaction.swap import swap_in
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.segment_policy import NOT_HELD
from flowlog.errors import KafkaError, StorageError

from .cleaner_process import CleanerProcess, CleaningFailedError

logger = logging.getLogger(__name__)

OFFSETS_MARKERS_KEPT_MS: Final = 60_000
"""How long the offsets topic keeps the marker of a transaction that has no records left.

A coordinator loads every marker, and a day has 864,000 of a worker's. A replica that is out of sync
holds back their removal.
"""


@dataclass(frozen=True, slots=True)
class _Candidate:
    """A log that is due for compaction, with the range to clean."""

    log: PartitionLog
    dirty: DirtyRange
    generation: int
    held_from: int

    @property
    def is_truncated(self) -> bool:
        """Whether the log was truncated since it was chosen, as a follower's can be."""
        return self.log.flusher.generation != self.generation


class LogCleaner:
    """The task that compacts the logs of one broker, one at a time, dirtiest first."""

    def __init__(self, node: Node, clock: Clock) -> None:
        config = node.config
        self._node = node
        self._clock = clock
        self._process = CleanerProcess()
        self._backoff_s = config.integer("log.cleaner.backoff.ms") / 1000
        self._map_bytes = config.integer("log.cleaner.dedupe.buffer.size")
        rate = config.number("log.cleaner.io.max.bytes.per.second")
        self._bytes_per_second = int(min(rate, 2**62))
        self._failed: dict[PartitionLog, str] = {}
        """The last error of each log that failed to clean, so that retries do not log it again."""

    async def run(self) -> None:
        """Look for work every `log.cleaner.backoff.ms`, until cancelled."""
        try:
            while True:
                await anyio.sleep(self._backoff_s)
                await self.clean_all()
                await self._process.stop()
        finally:
            await self._process.kill()

    async def clean_all(self) -> None:
        """Clean every log that is due, each at most once, unless a backup holds them."""
        due = await self._due_partitions()
        held = await self._node.holds.look_up(partition.log for partition in due)
        for partition in due:
            if self._node.backups.holds:
                return
            if (chosen := self._candidate(partition, held.for_compaction(partition.log))) is None:
                continue
            try:
                await self._clean(chosen, held)
                self._failed.pop(chosen.log, None)
            except (CleaningFailedError, OSError, KafkaError) as error:
                if not (chosen.log.is_closed or chosen.is_truncated):  # Else its files are gone.
                    self._log_failure(chosen.log, str(error))

    async def _due_partitions(self) -> list[Partition | Followed]:
        """The dirtiest first, as if none were held. One search serves a whole round."""
        due: list[tuple[DirtyRange, Partition | Followed]] = []
        for partition in self._node.partitions.local_replicas():
            if partition.log.config.is_compacted:
                if (found := self._candidate(partition)) is not None:
                    due.append((found.dirty, partition))
                await checkpoint()  # requests go first
        return [
            replica for _, replica in sorted(due, key=lambda pair: _need(pair[0]), reverse=True)
        ]

    def _candidate(
        self, partition: Partition | Followed, held_from: int = NOT_HELD
    ) -> _Candidate | None:
        log = partition.log
        if not log.config.is_compacted or log.has_remote_part:
            return None
        dirty = self._due_range(partition, held_from)
        return None if dirty is None else _Candidate(log, dirty, log.flusher.generation, held_from)

    def _due_range(self, partition: Partition | Followed, held_from: int) -> DirtyRange | None:
        log = partition.log
        now_ms = self._expiry_ms()
        try:
            roll_if_overdue(log, now_ms)
            dirty = find_dirty(log, partition.last_stable_offset, now_ms, held_from=held_from)
        except (StorageError, KafkaError) as error:
            self._log_failure(log, str(error))
            return None
        return dirty if dirty is not None and is_due(dirty, log.config) else None

    def _expiry_ms(self) -> int:
        clock = self._clock
        return self._node.expiry.at(now_ms=clock.now_ms(), monotonic_ms=clock.monotonic_ms())

    async def _clean(self, chosen: _Candidate, held: HeldOffsets) -> None:
        """Clean one log and record the offset it is cleaned to.

        Raises:
            CleaningFailedError, StorageError, KafkaError: cleaning failed; the log is intact.
        """
        log = chosen.log
        started_ms = self._clock.monotonic_ms()
        expiry_ms = self._expiry_ms()
        if log.recovery_point < chosen.dirty.first_uncleanable_offset:
            await self._node.group_commit.flush(log)
        await self._node.directory.write_checkpoints()
        if chosen.is_truncated:
            return
        job = plan_cleaning(
            log,
            chosen.dirty,
            now_ms=expiry_ms,  # Decides which tombstones have expired.
            map_bytes=self._map_bytes,
            bytes_per_second=self._bytes_per_second,
            keeps_expired=not self._node.partitions.are_all_in_sync(log),
            markers_kept_ms=OFFSETS_MARKERS_KEPT_MS if log.topic == OFFSETS_TOPIC else None,
        )
        before_bytes = after_bytes = 0
        cleaned_to = log.cleaned_to
        async with aclosing(self._process.clean(job)) as groups:
            async for group in groups:
                is_newly_held = held.for_compaction(log) < chosen.held_from
                is_stale = chosen.is_truncated or is_newly_held or bool(self._node.backups.holds)
                with changing(log.name):
                    is_swapped = swap_in(log, group, is_stale=is_stale)
                if not is_swapped:
                    await self._process.kill()  # Its segments are gone, or somebody needs them.
                    return
                self._node.backups.note_cleaning(log)
                before_bytes += group.size_before_bytes
                after_bytes += group.size_bytes
                cleaned_to = group.cleaned_end_offset
        if not chosen.is_truncated:
            log.cleaned_to = cleaned_to
        seconds = max(1, self._clock.monotonic_ms() - started_ms) / 1000
        logger.info(
            "compacted %s up to offset %d: %.1f MB became %.1f MB in %.1f s",
            log.name,
            cleaned_to,
            before_bytes / 1e6,
            after_bytes / 1e6,
            seconds,
        )

    def _log_failure(self, log: PartitionLog, what: str) -> None:
        if self._failed.get(log) != what:
            self._failed[log] = what
            logger.warning("storage.compaction: %s is not compacted: %s", log.name, what)


def _need(dirty: DirtyRange) -> tuple[bool, float]:
    return dirty.is_overdue, dirty.ratio
