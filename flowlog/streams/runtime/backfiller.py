"""Reads the earlier records that a worker's tasks need for their new tables; see `tasks.backfills`.

It has a reader of its own, so the group's consumer stays where it is. That reader is open only while
there is something to read.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Callable, Collection, Mapping, Sequence
from math import inf
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.streams.ports import BATCH_RECORDS, PartitionReader, TopicPart
from flowlog.streams.refusals import input_missing
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import END_UNKNOWN, TaskPosition

from .links import Links
from .step_runner import StepRunner

log: Final = logging.getLogger("flowlog.streams.tasks")

POLL_S: Final = 0.01
CHECK_S: Final = 0.25
"""How often it asks whether the writers of a repartition topic have finished."""

_DELETED: Final = (
    "%s: offsets %d to %d of %s are deleted, so the backfill of %s lacks these records."
    " Check the topic's retention"
)
_COMPACTED: Final = (
    "%s: %s is compacted, so the backfill of %s may get only the last record of each key"
)


class Backfiller:
    """Used by the task thread only."""

    def __init__(self, links: Links, steps: StepRunner) -> None:
        self._links = links
        self._steps = steps
        self._reader: PartitionReader | None = None
        self._reading: dict[TopicPart, Task] = {}
        self._next_check_s = -inf

    @property
    def is_reading(self) -> bool:
        """Whether `read` has more to do at once."""
        return bool(self._reading)

    def read(self, tasks: Collection[Task], free_tasks: Callable[[], Sequence[Task]]) -> None:
        """Give one batch to the tasks that wait for earlier records; see `Timekeeper.free_tasks`."""
        if not any(task.backfills.holds_input for task in tasks):
            self.close()
            return
        wanted = {
            task.backfills.part: task
            for task in free_tasks()
            if task.backfills.holds_input and not (task.calls.is_waiting or task.calls.owes_commit)
        }
        try:
            if wanted != self._reading:
                self._assign(wanted)
            if self._reader is None or not self._reading:
                return
            polled = self._reader.poll(POLL_S, limit=BATCH_RECORDS)
            for part, task in list(self._reading.items()):
                self._give(task, part, polled.batches.get(part, ()), polled.ends.get(part, 0))
        except BaseException as error:
            self._reading = {}  # Some polled messages are not processed: read them again.
            if not (isinstance(error, ClientError) and is_transient(error)):
                raise
            log.warning("%s: a backfill waits: %s", self._links.app, error, extra=RARELY)

    def follow(self, tasks: Collection[Task]) -> None:
        """End the backfills behind repartition topics that have all that their writers sent."""
        waiting = [t for t in tasks if t.backfills.pending and not t.backfills.holds_input]
        if not waiting:
            return
        if unknown := [t for t in waiting if t.backfills.pending[0].end_offset == END_UNKNOWN]:
            self._maybe_find_ends(unknown)
        for task in (task for task in waiting if task.backfills.pending):
            one = task.backfills.pending[0]
            if END_UNKNOWN < one.end_offset <= task.progress.processed_offset(one.topic):
                task.backfills.set_range(one.end_offset, one.end_offset)

    def close(self) -> None:
        """Close its reader."""
        if self._reader is not None:
            self._reader.close()
        self._reader, self._reading = None, {}

    def _assign(self, wanted: Mapping[TopicPart, Task]) -> None:
        self._reading = {}
        offsets = self._fit_ranges(wanted) if wanted else {}
        self._reader = self._reader or self._links.admin.open_reader()
        self._reader.assign(offsets)
        self._reading = {part: wanted[part] for part in offsets}

    def _fit_ranges(self, tasks: Mapping[TopicPart, Task]) -> dict[TopicPart, int]:
        """Limit the backfills to what their partitions hold; return where the unfinished ones go on."""
        ranges = self._links.admin.offset_ranges([Partition(*part) for part in tasks])
        offsets = {}
        for part, task in tasks.items():
            one, held = task.backfills.pending[0], ranges[Partition(*part)]
            end = held.end if one.end_offset == END_UNKNOWN else min(held.end, one.end_offset)
            self._note_deleted(task, min(held.start, end))
            if (offset := max(one.offset, held.start)) < end:
                offsets[part] = offset
                if not one.offset:
                    self._note_start(task, Partition(*part))
            task.backfills.set_range(offset, end)
        return offsets

    def _note_deleted(self, task: Task, start_offset: int) -> None:
        one = task.backfills.pending[0]
        if one.offset < start_offset:
            place, names = Partition(*task.backfills.part), ", ".join(one.targets)
            topology = self._links.topics.topology
            if place.topic in topology.stream_topics() - topology.accepted_missing:
                raise input_missing(
                    place.topic,
                    f"offsets {one.offset} to {start_offset - 1} of {place} were deleted before the"
                    f" backfill of {names} had read them",
                    "remove the new table or sink",
                )
            log.warning(_DELETED, task.app, one.offset, start_offset - 1, place, names)
            task.backfills.note_deleted(start_offset)

    def _note_start(self, task: Task, part: Partition) -> None:
        names = ", ".join(task.backfills.pending[0].targets)
        log.info("%s: backfills %s from %s", task.app, names, part)
        if "compact" in self._links.admin.topic_settings(part.topic).get("cleanup.policy", ""):
            log.warning(_COMPACTED, task.app, part, names)

    def _give(self, task: Task, part: TopicPart, messages: Sequence[Any], seen_end: int) -> None:
        one, place = task.backfills.pending[0], Partition(*part)
        if not messages and seen_end <= one.offset:
            return
        if (messages[0].offset() if messages else seen_end) > one.offset + 1:  # 1: a marker
            start_offset = self._links.admin.offset_ranges([place])[place].start
            self._note_deleted(task, min(start_offset, one.end_offset))
        offset = max(seen_end, messages[-1].offset() + 1 if messages else 0)
        count = bisect_left(messages, one.end_offset, key=lambda message: message.offset())
        with self._steps.calling(task):
            task.backfills.process(messages[:count])
        task.backfills.set_range(offset, one.end_offset)
        if offset >= one.end_offset and self._reader is not None:
            log.info("%s: has backfilled %s from %s", task.app, ", ".join(one.targets), place)
            self._reader.unassign(part)
            del self._reading[part]
        self._steps.maybe_send(task)

    def _maybe_find_ends(self, tasks: Sequence[Task]) -> None:
        """Once its writers have committed their backfills, a topic has all their records."""
        links = self._links
        if links.clock.monotonic_s() < self._next_check_s:
            return
        try:
            positions = links.quick_admin.positions(links.app)
            parts = {Partition(t.backfills.pending[0].topic, t.partition): t for t in tasks}
            done = [part for part in parts if self._is_written(part.topic, positions)]
            ends = links.quick_admin.end_offsets(done) if done else {}
        except ClientError as error:
            log.warning("%s: cannot follow a backfill: %s", links.app, error, extra=RARELY)
            ends = {}
        for part, end_offset in ends.items():
            parts[part].backfills.set_range(0, end_offset)
        if len(ends) < len(tasks):
            self._next_check_s = links.clock.monotonic_s() + CHECK_S

    def _is_written(self, topic: str, positions: Mapping[TopicPart, TaskPosition]) -> bool:
        writers = self._links.topics.topology.writers_of(topic)
        inputs = {name for writer in writers for name in writer.topics}
        return all(one.has_filled(topic) for part, one in positions.items() if part[0] in inputs)
