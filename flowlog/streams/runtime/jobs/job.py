"""The base class of *jobs*, such as backfills and migrations, and what a worker gives them.

A job is work on a worker's tasks that takes too long for one pass of its poll loop.

A job has a `TaskHold` in each task. That may pause the task's input, time or queries, and adds the
job's progress to the task's commits, so the job goes on wherever the task starts next. In each pass the
`Scheduler` polls the job before the tasks take input, and lets it take a bounded step afterwards.

A *recompute* deletes an app's state after its code or files have changed, and processes the input
again. A *session* is one membership of the worker in its app's group.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.errors import ClientError, is_transient
from flowlog.streams.control.logs.control_log import ControlLog
from flowlog.streams.ports import Transport
from flowlog.streams.runtime.session_context import SessionContext
from flowlog.streams.runtime.step_runner import StepRunner
from flowlog.streams.runtime.steps.task_context import TaskContext
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import OpenStore
from flowlog.streams.stored.kept_results import KeptResults
from flowlog.streams.stored.positions import TaskPosition

from .barrier import Barriers

log: Final = logging.getLogger("flowlog.streams.tasks")

IsOver = Callable[[], bool]
"""Whether a job has had its time in this pass."""


class Need(Enum):
    """The precondition of a job's next step: none, the task's turn to process input, or a commit."""

    NOTHING = auto()
    TURN = auto()
    """The step runs records through the task, so it takes the place of a batch of input."""
    COMMIT = auto()
    """The step reads the stores, so the task is committed right before it and right after it."""


@dataclass(slots=True)
class InputEnd:
    """The request to treat a worker's input as ended, and its progress.

    Any thread may make it; see `jobs.ending`. It outlasts the sessions.
    """

    is_requested: bool = False
    closes_steps: bool = True
    """If not, the input only counts as silent at once, because a later run goes on with it."""
    is_reached: bool = False
    """Whether all steps have closed, and all that followed from it is committed."""
    stops_clock: bool = False
    """Whether the clock of views is to stand still. `jobs.clock` then sets `clock_ms`."""
    clock_ms: int | None = None
    is_clock_reached: bool = False
    """Whether the running tasks have committed what changes up to then."""

    def is_pending(self) -> bool:
        """Whether the owner is waiting for the end."""
        return self.is_requested and not self.is_reached


@dataclass(slots=True)
class Backlog:
    """The options for processing the files that a worker starts with.

    `flowlog dev` and `flowlog run` give this object to `jobs.backlog`. It outlasts the sessions.

    kept: of a recompute that has not ended. The job calls `on_recomputed`, and then removes it.
    notes_late: the commits say whether a row of a file came too late.
    recomputes_late: a recompute follows then, so the steps do not warn.
    """

    kept: KeptResults | None = None
    on_recomputed: Callable[[], None] = lambda: None
    notes_late: bool = True
    recomputes_late: bool = True
    is_processed: bool = False
    has_late: bool = False
    """Whether a commit calls for that recompute."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobTools:
    """The dependencies that a session gives its jobs, such as Kafka clients and a way to open stores."""

    transport: Transport
    session_context: SessionContext
    task_context: TaskContext
    steps: StepRunner
    open_store: OpenStore
    barriers: Barriers
    input_end: InputEnd
    backlog: Backlog | None = None
    has_connectors: bool = False
    """False in tests that stand in for the app's sources."""


class Job[S: TaskHold](ABC):
    """The base class of a long-running job, such as a backfill. `S` is the type of its state in each task.

    An instance lasts for one session. Only the task thread calls it.
    """

    name: str
    """For the log, as in "an erasure"."""

    def __init__(self, tools: JobTools) -> None:
        self._tools = tools
        self._session_context = tools.session_context
        self._steps = tools.steps
        self._barriers = tools.barriers

    @abstractmethod
    def join(self, task: Task, last: TaskPosition) -> S:
        """The hold of a task that starts from this commit."""

    @abstractmethod
    def poll(self, holds: Sequence[S]) -> Sequence[S]:
        """Learn what the job's log and the other tasks say; return the holds that have work left."""

    @abstractmethod
    def need(self, hold: S) -> Need | None:
        """What the hold's next step needs; None while the hold waits for something else."""

    @abstractmethod
    def step(self, hold: S, is_over: IsOver) -> bool:
        """Do a bounded part of the hold's work. Returns False if it could do none."""

    def run(self, holds: Sequence[S], is_over: IsOver) -> bool:
        """Take a step for each of these holds while there is time; return whether any did work."""
        has_worked = False
        for hold in holds:
            has_worked |= self.step(hold, is_over)
            if has_worked and is_over():
                break
        return has_worked

    def catch_up(self, topics: Collection[str]) -> None:  # noqa: B027 - most jobs have no log
        """Read the job's log to its end if it is among these topics. Only a lockstep worker does."""

    def close(self) -> None:  # noqa: B027 - most jobs have no readers
        """Close its readers."""

    @contextmanager
    def _asking_cluster(self) -> Iterator[None]:
        """Leave the block if the cluster is away; a later pass tries again."""
        try:
            yield
        except ClientError as error:
            if not is_transient(error):
                raise
            log.warning(
                "%s: %s waits: %s", self._session_context.app, self.name, error, extra=RARELY
            )


def follow(requests: ControlLog[Any]) -> None:
    """Take what has arrived in a job's log. A log that cannot be read does not stop the worker."""
    try:
        requests.poll()
    except ClientError as error:
        log.warning("cannot read %s: %s", requests.part.topic, error, extra=RARELY)
