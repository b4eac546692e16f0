"""`backfill=True`: reads already processed records again, to fill tables that were added to an app.

`backfill_ranges` tracks what each task needs.

It has a reader of its own, so the group's consumer stays where it is. That reader is open only while
there is something to read.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any, Final

from flowlog.client.offsets import Partition
from flowlog.streams.ports import BATCH_RECORDS, PartitionReader, TopicPart
from flowlog.streams.refusals import input_missing
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import END_UNKNOWN, TaskPosition

from .backfill_ranges import Backfills
from .barrier import Positions
from .job import IsOver, Job, JobTools, Need

log: Final = logging.getLogger("flowlog.streams.tasks")

POLL_S: Final = 0.01

_DELETED: Final = (
    "%s: offsets %d to %d of %s are deleted, so the backfill of %s lacks these records."
    " Check the topic's retention"
)
_COMPACTED: Final = (
    "%s: %s is compacted, so the backfill of %s may get only the last record of each key"
)


class BackfillJob(Job[Backfills]):
    """The job that reads earlier records, and hands them to the tasks that backfill."""

    name = "a backfill"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        self._reader: PartitionReader | None = None
        self._reading: dict[TopicPart, Backfills] = {}

    def join(self, task: Task, last: TaskPosition) -> Backfills:
        return Backfills(task, self._tools.task_context, last)

    def poll(self, shares: Sequence[Backfills]) -> Sequence[Backfills]:
        pending = [share for share in shares if share.pending]
        if self._reader is not None and not any(share.holds_input for share in pending):
            self.close()
        if pending:
            with self._asking_cluster():
                self._find_ends([share for share in pending if not share.holds_input])
        return [share for share in pending if share.pending]

    def need(self, share: Backfills) -> Need | None:
        if share.holds_input:
            return Need.TURN
        backfill = share.pending[0]
        has_all = (
            END_UNKNOWN
            < backfill.end_offset
            <= share.task.progress.processed_offset(backfill.topic)
        )
        return Need.NOTHING if has_all else None

    def run(self, shares: Sequence[Backfills], is_over: IsOver) -> bool:
        """One poll of the reader serves all tasks that read earlier records."""
        followers = [share for share in shares if not share.holds_input]
        for share in followers:
            self.step(share, is_over)
        wanted = {share.part: share for share in shares if share not in followers}
        with self._asking_cluster():
            self._read(wanted)
            return True
        return bool(followers)

    def step(self, share: Backfills, is_over: IsOver) -> bool:
        """End a backfill behind a repartition topic: the task has had all that its writers sent."""
        share.set_range(share.pending[0].end_offset, share.pending[0].end_offset)
        return True

    def close(self) -> None:
        if self._reader is not None:
            self._reader.close()
        self._reader = None
        self._reading = {}

    def _read(self, wanted: Mapping[TopicPart, Backfills]) -> None:
        try:
            if wanted != self._reading:
                self._assign(wanted)
            if self._reader is None or not self._reading:
                return
            polled = self._reader.poll(POLL_S, limit=BATCH_RECORDS)
            for part, share in list(self._reading.items()):
                self._give(share, part, polled.batches.get(part, ()), polled.ends.get(part, 0))
        except BaseException:
            self._reading = {}  # Some polled messages are not processed: read them again.
            raise

    def _assign(self, wanted: Mapping[TopicPart, Backfills]) -> None:
        self._reading = {}
        offsets = self._fit_ranges(wanted) if wanted else {}
        self._reader = self._reader or self._session_context.admin.open_reader()
        self._reader.assign(offsets)
        self._reading = {part: wanted[part] for part in offsets}

    def _fit_ranges(self, shares: Mapping[TopicPart, Backfills]) -> dict[TopicPart, int]:
        """Limit the backfills to what their partitions hold; return where the unfinished ones go on."""
        ranges = self._session_context.admin.offset_ranges([Partition(*part) for part in shares])
        offsets = {}
        for part, share in shares.items():
            backfill = share.pending[0]
            held = ranges[Partition(*part)]
            end = (
                held.end
                if backfill.end_offset == END_UNKNOWN
                else min(held.end, backfill.end_offset)
            )
            self._note_deleted(share, min(held.start, end))
            if (offset := max(backfill.offset, held.start)) < end:
                offsets[part] = offset
                if not backfill.offset:
                    self._note_start(share, Partition(*part))
            share.set_range(offset, end)
        return offsets

    def _note_deleted(self, share: Backfills, start_offset: int) -> None:
        backfill = share.pending[0]
        if backfill.offset < start_offset:
            place = Partition(*share.part)
            names = ", ".join(backfill.targets)
            topology = self._session_context.topics.topology
            if place.topic in topology.stream_topics() - topology.accepted_missing:
                raise input_missing(
                    place.topic,
                    f"offsets {backfill.offset} to {start_offset - 1} of {place} were deleted before the"
                    f" backfill of {names} had read them",
                    "remove the new table or sink",
                )
            log.warning(_DELETED, topology.app, backfill.offset, start_offset - 1, place, names)
            share.note_deleted(start_offset)

    def _note_start(self, share: Backfills, part: Partition) -> None:
        app = self._session_context.app
        names = ", ".join(share.pending[0].targets)
        log.info("%s: backfills %s from %s", app, names, part)
        if "compact" in self._session_context.admin.topic_settings(part.topic).get(
            "cleanup.policy", ""
        ):
            log.warning(_COMPACTED, app, part, names)

    def _give(
        self, share: Backfills, part: TopicPart, messages: Sequence[Any], seen_end: int
    ) -> None:
        task = share.task
        backfill = share.pending[0]
        place = Partition(*part)
        if not messages and seen_end <= backfill.offset:
            return
        if (messages[0].offset() if messages else seen_end) > backfill.offset + 1:  # 1: a marker
            start_offset = self._session_context.admin.offset_ranges([place])[place].start
            self._note_deleted(share, min(start_offset, backfill.end_offset))
        offset = max(seen_end, messages[-1].offset() + 1 if messages else 0)
        count = bisect_left(messages, backfill.end_offset, key=lambda message: message.offset())
        with self._steps.calling(task):
            share.process(messages[:count])
        share.set_range(offset, backfill.end_offset)
        if offset >= backfill.end_offset and self._reader is not None:
            log.info("%s: has backfilled %s from %s", task.app, ", ".join(backfill.targets), place)
            self._reader.unassign(part)
            del self._reading[part]
        self._steps.maybe_send(task)

    def _find_ends(self, shares: Collection[Backfills]) -> None:
        """Find where the backfills behind repartition topics end.

        Once its writers have committed their backfills, a repartition topic has all their records.
        """
        written = {
            Partition(backfill.topic, share.task.partition): share
            for share in shares
            if (backfill := share.pending[0]).end_offset == END_UNKNOWN
            if self._barriers.has_passed(
                ("backfill", backfill.topic), partial(self._is_written, backfill.topic)
            )
        }
        if written:
            for part, end_offset in self._session_context.quick_admin.end_offsets(written).items():
                written[part].set_range(0, end_offset)

    def _is_written(self, topic: str, positions: Positions) -> bool:
        writers = self._session_context.topics.topology.writers_of(topic)
        destinations = {
            name: [
                written.destination.name for written in writer.writes if written.topic.name == topic
            ]
            for writer in writers
            for name in writer.topics
        }
        return all(
            position.has_filled(destination)
            for (name, _), position in positions.items()
            for destination in destinations.get(name, ())
        )
