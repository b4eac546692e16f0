"""The worker's part of `flowlog app forget`, which erases a key from an app's state.

It takes the tasks through the phases that `stored.erasures` lists.

A request's *cut* is the offsets that divide the key's old records from its new ones.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from flowlog.client.offsets import Partition
from flowlog.streams.control.logs.erasure_log import ErasureLog, input_ends, partitions_behind
from flowlog.streams.errors import StateError
from flowlog.streams.runtime.steps.old_records import take_erasure_epochs
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.erased_keys import ErasedKeys
from flowlog.streams.stored.erasures import Erasure, ErasureProgress
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.upkeep.key_lineage import late_writers

from .erasing import RowSearch, drop_calls, erase_rows
from .job import IsOver, Job, JobTools, Need, follow


class ErasureHold(TaskHold):
    """The job's state in one task: its progress in erasures.

    It holds the input while the task is behind or has paused, and the time during a search.

    A task behind an outbox does not wait for its calls, whose service may be away. It drops those of the key,
    and takes the results of no others during the search.
    """

    def __init__(self, task: Task, erased: ErasedKeys, progress: ErasureProgress) -> None:
        super().__init__(task)
        self._erased = erased
        self.progress = self.goal = progress
        self.search: RowSearch | None = None
        self.holds_input = self.has_erasures  # until the first poll

    def start(self) -> None:
        self.waits_for_calls = not self.task.pipeline.old_records.aggregate

    @property
    def has_erasures(self) -> bool:
        return bool(self.progress.number or self._erased.requests)

    def receive(self, topic: str, messages: Sequence[Any]) -> Sequence[Any]:
        is_tagged = self.has_erasures and topic not in self.task.external_topics
        return take_erasure_epochs(messages) if is_tagged else messages

    def position_fields(self) -> Mapping[str, Any]:
        return {"erasure": self.progress}

    def hold(self, *, holds_input: bool) -> None:
        wanted = holds_input, self.search is not None
        if wanted != (self.holds_input, self.holds_time):
            self.holds_input, self.holds_time = wanted
            self.holds_steps = self.holds_time and not self.waits_for_calls
            self.task.holds.refresh()


class ErasureJob(Job[ErasureHold]):
    """The job that follows the erasure log, and deletes the erased keys' rows from the tasks."""

    name = "an erasure"

    def __init__(self, tools: JobTools) -> None:
        """Read the log, so that no task starts without it."""
        super().__init__(tools)
        self._log = ErasureLog(tools.session_context.admin, tools.session_context.app).read()
        self._erased = tools.task_context.erased
        self._deleted_number = 0
        """The last erasure whose deletes all tasks have committed."""
        self._take_entries()

    def join(self, task: Task, last: TaskPosition) -> ErasureHold:
        return ErasureHold(task, self._erased, last.erasure)

    def poll(self, holds: Sequence[ErasureHold]) -> Sequence[ErasureHold]:
        """Read the erasure log, and set each task's goal. Raises StateError: ERASURES_LOST."""
        committed_number = max([hold.progress.number for hold in holds], default=0)
        with self._asking_cluster():
            self._follow(max(committed_number, self._session_context.guard.last_erasure))
        self._take_entries()
        if not (committed_number or self._erased.requests):
            return ()
        for hold in holds:
            self._set_goal(hold)
        return [hold for hold in holds if hold.holds_input or self._log.unfinished]

    def need(self, hold: ErasureHold) -> Need | None:
        if (
            hold.waits_for_calls and hold.task.calls.has_records
        ):  # Their results may still make rows.
            return None
        return Need.COMMIT if hold.goal.number and hold.progress < hold.goal else None

    def step(self, hold: ErasureHold, is_over: IsOver) -> bool:
        task = hold.task
        keys = self._keys_to_erase(hold)
        if hold.search is None or hold.search.keys_by_step != keys:
            hold.search = RowSearch(task, keys)
            hold.hold(holds_input=True)
        if not hold.search.advance(is_over):
            return True
        if not self._has_offsets(task):
            return False
        search = hold.search
        hold.search = None
        if not hold.waits_for_calls:
            hold.hold(holds_input=True)
            drop_calls(task, keys)
        with self._steps.calling(task):
            erase_rows(task, search)
        hold.progress = hold.goal
        task.progress.needs_commit = True
        return True

    def catch_up(self, topics: Collection[str]) -> None:
        if self._log.part.topic in topics:
            self._log.read()

    def close(self) -> None:
        self._log.close()

    def _follow(self, committed_number: int) -> None:
        follow(self._log)
        if not self._is_whole(self._log, committed_number) and not self._is_whole(
            self._log.read(), committed_number
        ):
            raise StateError(
                f"{self._log.part.topic} lacks an erasure that {self._session_context.app} has carried out",
                code="ERASURES_LOST",
                hint="restore the topic, or run flowlog app forget again for each erased key",
            )
        if (
            self._log.unfinished
            and self._session_context.guard.role.is_live
            and self._barriers.may_ask()
        ):
            self._check_tasks(self._log.unfinished[0])

    def _is_whole(self, erasures: ErasureLog, committed_number: int) -> bool:
        known = self._erased.requests[:1]
        return committed_number <= _last_number(erasures.requests) and known in (
            [],
            erasures.requests[:1],
        )

    def _take_entries(self) -> None:
        erased = self._erased
        for request in self._log.requests[len(erased.requests) : len(self._log.cuts) + 1]:
            erased.add(request)
        erased.cuts += self._log.cuts[len(erased.cuts) :]

    def _check_tasks(self, request: Erasure) -> None:
        """Find out how far all tasks are, and end the erasure if they have paused."""
        admin = self._session_context.quick_admin
        topics = self._session_context.topics
        names = topics.topology.source_topics()
        positions = self._barriers.positions()
        parts = [Partition(name, number) for name in names for number in range(topics.counts[name])]
        if not partitions_behind(parts, positions, ErasureProgress(request.number)):
            self._deleted_number = request.number
        if not partitions_behind(
            parts, positions, ErasureProgress(request.number, has_paused=True)
        ):
            own = {topic.name for topic in topics.topology.internal_topics}
            offsets = {
                part: positions[part.topic, part.number].offset
                for part in parts
                if part.topic not in own
            }
            sinks = (
                connector for connector in topics.topology.connectors if connector.kind == "sink"
            )
            late = late_writers(topics.topology)
            if written := admin.partitions({*late, *(sink.topic.name for sink in sinks)}):
                offsets = {**admin.end_offsets(written), **offsets}
            if request in self._log.read().unfinished:
                self._log.finish(request, input_ends(admin, offsets))
                self._log.read()

    def _set_goal(self, hold: ErasureHold) -> None:
        erased = self._erased
        is_live = self._session_context.guard.role.is_live
        progress = hold.progress
        goal = ErasureProgress(erased.current_erasure_epoch, has_paused=True)
        if (request := erased.in_progress) and is_live:
            # A task behind a repartition topic pauses at once if it makes calls. Otherwise a hanging
            # call could keep it from pausing, while all other tasks wait for it.
            pauses_at_once = bool(hold.task.calls.queues) and not hold.task.external_topics
            goal = ErasureProgress(
                request.number, pauses_at_once or request.number == self._deleted_number
            )
        is_behind = goal.number > 0 and hold.task.committed_position.erasure < goal
        has_no_cut = progress.has_paused and progress.number > erased.current_erasure_epoch
        is_unknown = progress.number > _last_number(erased.requests)
        hold.goal = goal
        if not is_behind:
            hold.search = None
        hold.hold(
            holds_input=is_behind or has_no_cut or is_unknown or bool(request and not is_live)
        )

    def _keys_to_erase(self, hold: ErasureHold) -> dict[str, set[bytes]]:
        """The keys by step. An ended erasure has left rows only in the versions that were not
        running.
        """
        erased = self._erased
        keys = defaultdict[str, set[bytes]](set)
        for request in erased.requests:
            has_rows = request is erased.in_progress or hold.task.app in request.others
            if has_rows and hold.progress.number < request.number <= hold.goal.number:
                for name, key in erased.keys_of(request).items():
                    keys[name].add(key)
        return dict(keys)

    def _has_offsets(self, task: Task) -> bool:
        """Without an offset a task could not commit, so it starts at the end of its unread topics."""
        unread = set(task.topics) - task.next_offsets.keys()
        if not (unread and self._erased.in_progress):
            return True
        with self._asking_cluster():
            parts = [Partition(name, task.partition) for name in unread]
            for part, end in self._session_context.admin.stable_offsets(parts).items():
                waiting = task.inputs[part.topic].peek(0, 1)
                task.next_offsets[part.topic] = waiting[0].offset() if waiting else end
            return True
        return False


def _last_number(requests: list[Erasure]) -> int:
    return requests[-1].number if requests else 0
