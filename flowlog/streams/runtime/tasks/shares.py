"""The state that long-running jobs, such as backfills and migrations, keep in each task.

That state is the job's *share*. It may pause the task's input, time or queries. See `jobs.job`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.graph.nodes import Node

if TYPE_CHECKING:
    from .task import Task


class Share:
    """One job's part of one task. It ends with the task, as does the work that is not committed.

    It is made before the task has its steps. After a change of what it holds back, it calls
    `Shares.refresh`.
    """

    holds_input = False
    """Whether the task takes no input, and fires no timers."""
    holds_time = False
    """Whether the task's stream time stands still too, so that only jobs change its stores."""
    holds_handover = False
    """Whether the next version of the app has to wait before it takes over the task."""
    has_input_ended = False
    """Whether no more input will come, so that `emit=fl.every(...)` holds nothing back."""
    incomplete: frozenset[str] = frozenset()
    """The tables that must not be queried."""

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

    def start(self) -> None:
        """The task has its steps, and is about to run."""

    def receive(self, topic: str, messages: Sequence[Any]) -> Sequence[Any]:
        """Fetched messages as the task's steps get them."""
        return messages

    def flush(self) -> None:
        """The task's steps are flushed: add the job's own rows to the outputs."""

    def position_fields(self) -> Mapping[str, Any]:
        """The fields of `TaskPosition` that the next commit gets from this job."""
        return {}

    def written(self) -> None:
        """A commit is durable."""


S = TypeVar("S", bound=Share)

JoinJobs = Callable[["Task", TaskPosition], Sequence[Share]]
"""Makes the shares of a new task from its last commit."""


class Shares:
    """All shares of one task, and the sum of what they hold back. Other threads may read the sum."""

    def __init__(self, task: Task, shares: Sequence[Share]) -> None:
        self.all = tuple(shares)
        self._task = task
        self._add_up()

    def of(self, kind: type[S]) -> S:
        """The share of one job."""
        return next(share for share in self.all if isinstance(share, kind))

    @property
    def is_filling(self) -> bool:
        return any(share.is_filling for share in self.all)

    def start(self) -> None:
        for share in self.all:
            share.start()
        self.refresh()

    def refresh(self) -> None:
        """Apply what the shares hold back now."""
        self._add_up()
        self._task.progress.is_held = self.holds_time
        self._task.pipeline.set_times(self.held_times, self.end_times)

    def receive(self, topic: str, messages: Sequence[Any]) -> Sequence[Any]:
        for share in self.all:
            messages = share.receive(topic, messages)
        return messages

    def flush(self) -> None:
        for share in self.all:
            share.flush()

    def position_fields(self) -> dict[str, Any]:
        fields: dict[str, Any] = {}
        for share in self.all:
            fields.update(share.position_fields())
        return fields

    def written(self) -> None:
        for share in self.all:
            share.written()

    def _add_up(self) -> None:
        self.holds_input = any(share.holds_input for share in self.all)
        self.holds_time = any(share.holds_time for share in self.all)
        self.holds_handover = any(share.holds_handover for share in self.all)
        self.has_input_ended = any(share.has_input_ended for share in self.all)
        self.incomplete = frozenset[str]().union(*(share.incomplete for share in self.all))
        held_times: dict[Node, int] = {}
        for share in self.all:
            for node, time_ms in share.held_times().items():
                held_times[node] = min(time_ms, held_times.get(node, time_ms))
        self.held_times = held_times
        self.end_times = {
            node: time_ms for share in self.all for node, time_ms in share.end_times().items()
        }
