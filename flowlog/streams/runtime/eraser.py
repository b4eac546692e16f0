"""Takes a worker's tasks through the steps of an erasure, which `stored.erasures` lists."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Collection
from math import inf
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.streams.control.erasure_log import ErasureLog, input_ends, partitions_behind
from flowlog.streams.errors import StateError
from flowlog.streams.runtime.steps.surroundings import Surroundings
from flowlog.streams.runtime.tasks.erasing import erase_rows
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.erasures import Erasure, ErasureProgress

from .links import Links
from .step_runner import StepRunner

log: Final = logging.getLogger("flowlog.streams.erasure")

CHECK_S: Final = 0.1
"""How often it asks how far the other tasks are."""


class Eraser:
    """Used by the task thread only."""

    def __init__(self, links: Links, steps: StepRunner, around: Surroundings) -> None:
        """Read the log, so that no task starts without it."""
        self.log = ErasureLog(links.admin, links.app).read()
        self._links, self._steps, self._pulse = links, steps, around.pulse
        self._erased = around.erased
        self._deleted_number = 0
        """The last erasure whose deletes all tasks have committed."""
        self._next_check_s = -inf
        self._take_entries()

    def close(self) -> None:
        """Stop following the log."""
        self.log.close()

    @property
    def is_busy(self) -> bool:
        """Whether an erasure is in progress."""
        return bool(self.log.unfinished)

    def run(self, tasks: Collection[Task]) -> bool:
        """Call it before the tasks take input. Returns whether a commit is due at once.

        Raises:
            StateError: ERASURES_LOST.
        """
        committed_number = max((task.erasure.number for task in tasks), default=0)
        try:
            self._follow(max(committed_number, self._links.guard.last_erasure))
        except ClientError as error:
            if not is_transient(error):
                raise
            log.warning("%s: an erasure may wait: %s", self._links.app, error, extra=RARELY)
        self._take_entries()
        is_due = False
        for task in tasks:
            if self._erased.requests or task.erasure.number:
                is_due |= self._advance(task)
        return is_due

    def _follow(self, committed_number: int) -> None:
        try:
            self.log.poll()
        except ClientError as error:
            log.warning("cannot read %s: %s", self.log.part.topic, error, extra=RARELY)
        if not self._is_whole(self.log, committed_number) and not self._is_whole(
            self.log.read(), committed_number
        ):
            raise StateError(
                f"{self.log.part.topic} lacks an erasure that {self._links.app} has carried out",
                code="ERASURES_LOST",
                hint="restore the topic, or run flowlog app forget again for each erased key",
            )
        now_s = self._links.clock.monotonic_s()
        if self.is_busy and self._links.guard.role.is_live and now_s >= self._next_check_s:
            self._next_check_s = now_s + CHECK_S
            self._check_tasks(self.log.unfinished[0])

    def _is_whole(self, found: ErasureLog, committed_number: int) -> bool:
        known = self._erased.requests[:1]
        return committed_number <= _last_number(found.requests) and known in (
            [],
            found.requests[:1],
        )

    def _take_entries(self) -> None:
        erased = self._erased
        for request in self.log.requests[len(erased.requests) : len(self.log.cuts) + 1]:
            erased.add(request)
        erased.cuts += self.log.cuts[len(erased.cuts) :]

    def _check_tasks(self, request: Erasure) -> None:
        """Find out how far all tasks are, and end the erasure if they have paused."""
        admin, topics = self._links.quick_admin, self._links.topics
        names, positions = topics.topology.source_topics(), admin.positions(self._links.app)
        parts = [Partition(name, n) for name in names for n in range(topics.counts[name])]
        if not partitions_behind(parts, positions, ErasureProgress(request.number)):
            self._deleted_number = request.number
        if not partitions_behind(
            parts, positions, ErasureProgress(request.number, has_paused=True)
        ):
            own = {topic.name for topic in topics.topology.internal_topics}
            offsets = {p: positions[p.topic, p.number].offset for p in parts if p.topic not in own}
            sinks = (one for one in topics.topology.connectors if one.kind == "sink")
            if written := admin.partitions({one.topic.name for one in sinks}):
                offsets = {**admin.end_offsets(written), **offsets}
            if request in self.log.read().unfinished:
                self.log.finish(request, input_ends(admin, offsets))
                self.log.read()

    def _advance(self, task: Task) -> bool:
        if task.walks.holds_input:  # Its rows must stay as they are until the walk has ended.
            task.waits_for_erasure = True
            return False
        erased, is_live = self._erased, self._links.guard.role.is_live
        goal = ErasureProgress(erased.current_era, has_paused=True)
        if (request := erased.in_progress) and is_live:
            goal = ErasureProgress(request.number, request.number == self._deleted_number)
        if task.erasure < goal and goal.number and task.is_at_commit:
            self._erase(task, goal.number)
            task.erasure, task.progress.needs_commit = goal, True
        is_behind = task.committed_position.erasure < goal and goal.number > 0
        has_no_cut = task.erasure.has_paused and task.erasure.number > erased.current_era
        is_unknown = task.erasure.number > _last_number(erased.requests)
        task.waits_for_erasure = (
            is_behind or has_no_cut or is_unknown or bool(request and not is_live)
        )
        return is_behind

    def _erase(self, task: Task, until_number: int) -> None:
        """An erasure that has ended has left rows only in the versions that were not running."""
        erased, keys = self._erased, defaultdict[str, set[bytes]](set)
        for request in erased.requests:
            has_rows = request is erased.in_progress or task.app in request.others
            if has_rows and task.erasure.number < request.number <= until_number:
                for name, key in erased.keys_of(request).items():
                    keys[name].add(key)
        if erased.in_progress and (unread := set(task.topics) - task.next_offsets.keys()):
            # Without an offset the task could not commit. It starts at the end of these topics.
            ends = self._links.admin.stable_offsets(
                [Partition(name, task.partition) for name in unread]
            )
            for part, end in ends.items():
                waiting = task.inputs[part.topic].peek(0, 1)
                task.next_offsets[part.topic] = waiting[0].offset() if waiting else end
        with self._steps.calling(task):
            erase_rows(task, keys, self._pulse)


def _last_number(requests: list[Erasure]) -> int:
    return requests[-1].number if requests else 0
