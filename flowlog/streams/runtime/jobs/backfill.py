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

    def poll(self, holds: Sequence[Backfills]) -> Sequence[Backfills]:
        pending = [hold for hold in holds if hold.pending]
        if self._reader is not None and not any(hold.holds_input for hold in pending):
            self.close()
        if pending:
            with self._asking_cluster():
                self._find_ends([hold for hold in pending if not hold.holds_input])
        return [hold for hold in pending if hold.pending]

    def need(self, hold: Backfills) -> Need | None:
        if hold.holds_input:
            return Need.TURN
        backfill = hold.pending[0]
        has_all = (
            END_UNKNOWN < backfill.end_offset <= hold.task.progress.processed_offset(backfill.topic)
        )
        return Need.NOTHING if has_all else None

    def run(self, holds: Sequence[Backfills], is_over: IsOver) -> bool:
        """One poll of the reader serves all tasks that read earlier records."""
        followers = [hold for hold in holds if not hold.holds_input]
        for hold in followers:
            self.step(hold, is_over)
        wanted = {hold.part: hold for hold in holds if hold not in followers}
        with self._asking_cluster():
            self._read(wanted)
            return True
        return bool(followers)

    def step(self, hold: Backfills, is_over: IsOver) -> bool:
        """End a backfill behind a repartition topic: the task has had all that its writers sent."""
        hold.set_range(hold.pending[0].end_offset, hold.pending[0].end_offset)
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
            for part, hold in list(self._reading.items()):
                self._give(hold, part, polled.batches.get(part, ()), polled.ends.get(part, 0))
        except BaseException:
            self._reading = {}  # Some polled messages are not processed: read them again.
            raise

    def _assign(self, wanted: Mapping[TopicPart, Backfills]) -> None:
        self._reading = {}
        offsets = self._fit_ranges(wanted) if wanted else {}
        self._reader = self._reader or self._session_context.admin.open_reader()
        self._reader.assign(offsets)
        self._reading = {part: wanted[part] for part in offsets}

    def _fit_ranges(self, holds: Mapping[TopicPart, Backfills]) -> dict[TopicPart, int]:
        """Limit the backfills to what their partitions hold; return where the unfinished ones go on."""
        ranges = self._session_context.admin.offset_ranges([Partition(*part) for part in holds])
        offsets = {}
        for part, hold in holds.items():
            backfill = hold.pending[0]
            held = ranges[Partition(*part)]
            end = (
                held.end
                if backfill.end_offset == END_UNKNOWN
                else min(held.end, backfill.end_offset)
            )
            self._note_deleted(hold, min(held.start, end))
            if (offset := max(backfill.offset, held.start)) < end:
                offsets[part] = offset
                if not backfill.offset:
                    self._note_start(hold, Partition(*part))
            hold.set_range(offset, end)
        return offsets

    def _note_deleted(self, hold: Backfills, start_offset: int) -> None:
        backfill = hold.pending[0]
        if backfill.offset < start_offset:
            place = Partition(*hold.part)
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
            hold.note_deleted(start_offset)

    def _note_start(self, hold: Backfills, part: Partition) -> None:
        app = self._session_context.app
        names = ", ".join(hold.pending[0].targets)
        log.info("%s: backfills %s from %s", app, names, part)
        if "compact" in self._session_context.admin.topic_settings(part.topic).get(
            "cleanup.policy", ""
        ):
            log.warning(_COMPACTED, app, part, names)

    def _give(
        self, hold: Backfills, part: TopicPart, messages: Sequence[Any], seen_end: int
    ) -> None:
        task = hold.task
        backfill = hold.pending[0]
        place = Partition(*part)
        if not messages and seen_end <= backfill.offset:
            return
        if (messages[0].offset() if messages else seen_end) > backfill.offset + 1:  # 1: a marker
            start_offset = self._session_context.admin.offset_ranges([place])[place].start
            self._note_deleted(hold, min(start_offset, backfill.end_offset))
        offset = max(seen_end, messages[-1].offset() + 1 if messages else 0)
        count = bisect_left(messages, backfill.end_offset, key=lambda message: message.offset())
        with self._steps.calling(task):
            hold.process(messages[:count])
        hold.set_range(offset, backfill.end_offset)
        if offset >= backfill.end_offset and self._reader is not None:
            log.info("%s: has backfilled %s from %s", task.app, ", ".join(backfill.targets), place)
            self._reader.unassign(part)
            del self._reading[part]
        self._steps.maybe_send(task)

    def _find_ends(self, holds: Collection[Backfills]) -> None:
        """Find where the backfills behind repartition topics end.

        Once its writers have committed their backfills, a repartition topic has all their records.
        """
        written = {
            Partition(backfill.topic, hold.task.partition): hold
            for hold in holds
            if (backfill := hold.pending[0]).end_offset == END_UNKNOWN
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
