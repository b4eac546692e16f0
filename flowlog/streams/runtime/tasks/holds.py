"""The one interface through which work in a task holds back its input, time, commits or queries.

Such work has a `TaskHold` in the task. Each long-running job, such as a backfill, has one in every task; see
`jobs.job`. Async steps and gathered views have one in the tasks that run them; see `step_holds`.
The task and the worker's loop ask `TaskHolds` for the sum, and need not know who holds what.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.graph.nodes import Node

if TYPE_CHECKING:
    from .task import Task


class TaskHold:
    """The state that a job, the async steps or the gathered views keep in one task.

    It ends with the task, as does the work that is not committed.

    A hold is made before the task has its steps, which start at the times that it holds. After a
    change of what it holds back, it calls `TaskHolds.refresh`. Holds that change with each record are polled instead.
    """

    holds_input = False
    """Whether the task takes no input, and fires no timers."""
    waits_for_calls = True
    """Whether the task's async steps must finish their waiting records while it holds the input."""
    holds_time = False
    """Whether the task's stream time stands still too, so that only jobs change its stores."""
    holds_steps = False
    """Whether no step may run, not even in a flush, because its store or its queue is not ready."""
    holds_handover = False
    """Whether the next version of the app has to wait before it takes over the task."""
    defers_commit = False
    """Whether the loop's own commits leave the task out, so that it sends nothing. Other commits include it."""
    has_input_ended = False
    """Whether no more input will come, so that `emit=fl.every(...)` holds nothing back."""
    incomplete: frozenset[str] = frozenset()
    """The tables that must not be queried."""
    is_polled = False
    """Whether the task asks it for the polled holds below. That costs time in each pass of the loop."""

    def __init__(self, task: Task) -> None:
        self.task = task

    @property
    def is_filling(self) -> bool:
        """Whether the task's tables or sinks still lack earlier rows."""
        return False

    def held_times(self) -> Mapping[Node, int]:
        """The steps whose time is behind the task's, because earlier records are still to come."""
        return {}

    def end_times(self) -> Mapping[Node, int]:
        """The steps whose time is ahead of the task's, because no more records will come."""
        return {}

    # Polled holds

    @property
    def pauses_input(self) -> bool:
        """Whether the task takes no input, and fires no timers. Unlike `holds_input`, jobs ignore it."""
        return False

    def allowed_count(self, topic: str, limit: int) -> int:
        """How many of a topic's next messages the task may take, at most `limit`."""
        return limit

    def limit_time(self, step: Node, stream_time_ms: int) -> int:
        """The time that a step's input has reached, if the task has this one."""
        return stream_time_ms

    @property
    def has_waiting_records(self) -> bool:
        """Whether it keeps records that the task has taken, so that `limit_time` may hold a step back."""
        return False

    @property
    def blocks_flush(self) -> bool:
        """Whether a flush that waits would only have to wait again, because its work has not ended."""
        return False

    @property
    def awaits_commit(self) -> bool:
        """Whether its work goes on only after a commit."""
        return False

    @property
    def owes_records(self) -> bool:
        """Whether results of earlier input are still to come."""
        return False

    def has_answer(self, table: str) -> bool:
        """Whether a table may be queried. Any thread may ask."""
        return True

    # Events of the task

    def start(self) -> None:
        """The task has its steps, and is about to run."""

    def receive(self, topic: str, messages: Sequence[Any]) -> Sequence[Any]:
        """Fetched messages as the task's steps get them."""
        return messages

    def flush(self) -> None:
        """The task's steps are flushed: add the hold's own rows to the outputs."""

    def position_fields(self) -> Mapping[str, Any]:
        """The fields of `TaskPosition` that the next commit gets from this hold."""
        return {}

    def written(self) -> None:
        """A commit is durable."""


MakeJobHolds = Callable[["Task", TaskPosition], Sequence[TaskHold]]
"""Makes the jobs' holds of a new task from its last commit."""


class TaskHolds:
    """All holds of one task, and the sum of what they hold back. Other threads may read the sum."""

    def __init__(self, task: Task, holds: Sequence[TaskHold]) -> None:
        self.all = tuple(holds)
        """The jobs' holds in the order of the jobs, and then those of the steps."""
        self.polled = [hold for hold in holds if hold.is_polled]
        self._task = task
        self._add_up()

    def of[S: TaskHold](self, kind: type[S]) -> S:
        """The hold of one job."""
        return next(hold for hold in self.all if isinstance(hold, kind))

    @property
    def is_filling(self) -> bool:
        return any(hold.is_filling for hold in self.all)

    def filling_stores(self) -> Collection[str]:
        """The stores that a job has yet to bring earlier rows to."""
        return self.incomplete if self.is_filling else ()

    @property
    def takes_input(self) -> bool:
        """Whether nothing holds or pauses the task's input."""
        if self.holds_input:
            return False
        return not (self.polled and any(hold.pauses_input for hold in self.polled))

    def allowed_count(self, topic: str, limit: int) -> int:
        for hold in self.polled:
            limit = hold.allowed_count(topic, limit)
        return limit

    def limit_time(self, step: Node, stream_time_ms: int) -> int:
        for hold in self.polled:
            stream_time_ms = hold.limit_time(step, stream_time_ms)
        return stream_time_ms

    @property
    def has_waiting_records(self) -> bool:
        return any(hold.has_waiting_records for hold in self.polled)

    @property
    def blocks_flush(self) -> bool:
        return any(hold.blocks_flush for hold in self.polled)

    @property
    def awaits_commit(self) -> bool:
        return bool(self.polled) and any(hold.awaits_commit for hold in self.polled)

    @property
    def owes_records(self) -> bool:
        """Whether a job or a step has records to come that need no further input."""
        if self.holds_input or self.is_filling:
            return True
        return any(hold.owes_records for hold in self.polled)

    def has_answer(self, table: str) -> bool:
        if table in self.incomplete:
            return False
        return all(hold.has_answer(table) for hold in self.polled)

    def start(self) -> None:
        """The task has its steps now."""
        for hold in self.all:
            hold.start()
        self.refresh()

    def refresh(self) -> None:
        """Apply what is held back now."""
        self._add_up()
        self._task.progress.is_held = self.holds_time
        self._task.time.apply_holds()

    def receive(self, topic: str, messages: Sequence[Any]) -> Sequence[Any]:
        for hold in self.all:
            messages = hold.receive(topic, messages)
        return messages

    def flush(self) -> None:
        for hold in self.all:
            hold.flush()

    def position_fields(self) -> dict[str, Any]:
        fields: dict[str, Any] = {}
        for hold in self.all:
            fields.update(hold.position_fields())
        return fields

    def written(self) -> None:
        for hold in self.all:
            hold.written()

    def _add_up(self) -> None:
        self.holds_input = any(hold.holds_input for hold in self.all)
        self.waits_for_calls = any(hold.holds_input and hold.waits_for_calls for hold in self.all)
        self.holds_time = any(hold.holds_time for hold in self.all)
        self.holds_steps = any(hold.holds_steps for hold in self.all)
        self.holds_handover = any(hold.holds_handover for hold in self.all)
        self.defers_commit = any(hold.defers_commit for hold in self.all)
        self.has_input_ended = any(hold.has_input_ended for hold in self.all)
        self.incomplete = frozenset[str]().union(*(hold.incomplete for hold in self.all))
        held_times: dict[Node, int] = {}
        for hold in self.all:
            for node, time_ms in hold.held_times().items():
                held_times[node] = min(time_ms, held_times.get(node, time_ms))
        self.held_times = held_times
        self.end_times = {
            node: time_ms for hold in self.all for node, time_ms in hold.end_times().items()
        }
