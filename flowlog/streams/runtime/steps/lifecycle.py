"""The states of a task, and the legal transitions between them.

                SUSPENDED
                    ^
                    | suspend, resume
                    v
    +---------> RUNNING <--------------> WAITING <-------------+
    |               |                       |                  |
    |               |   a commit leaves     |                  |
    |               v     the task out      v                  |
    |           COMMIT_DUE <-----------> WAITING_COMMIT_DUE    | the flush
    | the flush     |                                          | fails
    | begins,       | the flush begins                         |
    | or ends       v                                          |
    +---------> FLUSHING <-------------> WAITING_IN_FLUSH -----+

    Any state leads to CLOSED.

A task moves to the right when one of its steps has to wait for async calls, and back when none waits.
It then stands still in the middle of a batch or a flush, while the worker's other tasks go on. Most
async steps need not wait, because a commit can store their records. A task without async steps only
moves along the outer left edge.

A task exists only once its stores are restored, and a rollback replaces it with a new one.

Source: `Task.State` in apache/kafka, streams. As there, uncommitted work is no state of its own.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from enum import Enum, auto
from typing import Final

from flowlog.streams.topology.graph.nodes import Node


class TaskState(Enum):
    """The state of a task, which says whether it may take input, and whether it may be committed."""

    RUNNING = auto()
    """The task takes input, fires timers, and lets jobs run records through its steps."""
    WAITING = auto()
    """A batch waits for async calls. The task's time stands still, and it cannot be committed."""
    WAITING_COMMIT_DUE = auto()
    """Likewise, and a commit has left the task out."""
    COMMIT_DUE = auto()
    """That batch has ended. The task takes no new input before a commit, or it might never get one.

    If it is leaving, it still takes the messages whose calls have started.
    """
    FLUSHING = auto()
    """The steps emit their changes for a commit."""
    WAITING_IN_FLUSH = auto()
    """Those changes wait for async calls. Only another flush may go on with them."""
    SUSPENDED = auto()
    """A rebalance has revoked its partitions, and may return them. All its work is committed."""
    CLOSED = auto()

    # By identity, because `Enum` hashes in Python, and the loop looks states up in each pass.
    __hash__ = object.__hash__

    @property
    def is_waiting(self) -> bool:
        """Whether a step waits for async calls, in the middle of a batch or a flush."""
        return self in _AFTER_WAIT

    @property
    def is_flushing(self) -> bool:
        """Whether a flush has begun, and has not ended."""
        return self in (FLUSHING, WAITING_IN_FLUSH)

    @property
    def owes_commit(self) -> bool:
        """Whether the task takes no more input before its next commit."""
        return self in (COMMIT_DUE, WAITING_COMMIT_DUE, FLUSHING, WAITING_IN_FLUSH)


RUNNING: Final = TaskState.RUNNING
WAITING: Final = TaskState.WAITING
WAITING_COMMIT_DUE: Final = TaskState.WAITING_COMMIT_DUE
COMMIT_DUE: Final = TaskState.COMMIT_DUE
FLUSHING: Final = TaskState.FLUSHING
WAITING_IN_FLUSH: Final = TaskState.WAITING_IN_FLUSH
SUSPENDED: Final = TaskState.SUSPENDED
CLOSED: Final = TaskState.CLOSED

TRANSITIONS: Final[Mapping[TaskState, Set[TaskState]]] = {
    RUNNING: {WAITING, COMMIT_DUE, FLUSHING, SUSPENDED, CLOSED},
    WAITING: {RUNNING, WAITING_COMMIT_DUE, CLOSED},
    WAITING_COMMIT_DUE: {COMMIT_DUE, CLOSED},
    COMMIT_DUE: {WAITING_COMMIT_DUE, FLUSHING, CLOSED},
    FLUSHING: {WAITING_IN_FLUSH, RUNNING, CLOSED},
    WAITING_IN_FLUSH: {FLUSHING, WAITING, CLOSED},
    SUSPENDED: {RUNNING, CLOSED},
    CLOSED: set(),
}

_IN_WAIT: Final[Mapping[TaskState, TaskState]] = {
    RUNNING: WAITING,
    COMMIT_DUE: WAITING_COMMIT_DUE,
    FLUSHING: WAITING_IN_FLUSH,
}
_AFTER_WAIT: Final = {waiting: before for before, waiting in _IN_WAIT.items()}


class Lifecycle:
    """The state of one task, with a method for each event that changes it.

    Only the task thread changes it. Each method raises AssertionError in a state that forbids its event.
    """

    def __init__(self) -> None:
        self.state = RUNNING
        self.waiting_steps: set[Node] = set()
        """The steps that wait for async calls. The steps after the first of them get no turn."""

    def set_waiting(self, step: Node, is_waiting: bool) -> None:
        """Note whether a step waits for its async calls."""
        steps = self.waiting_steps
        if is_waiting:
            if not steps:
                self._become(_IN_WAIT.get(self.state, WAITING))
            steps.add(step)
        elif step in steps:
            steps.remove(step)
            if not steps:
                self._become(_AFTER_WAIT.get(self.state, RUNNING))

    def miss_commit(self) -> None:
        """Note that a commit has gone ahead without the task."""
        if not self.state.owes_commit:
            self._become(WAITING_COMMIT_DUE if self.state is WAITING else COMMIT_DUE)

    def begin_flush(self) -> None:
        self._become(FLUSHING)

    def end_flush(self) -> None:
        """Note that the flush is complete, or has failed."""
        assert self.state.is_flushing, self.state
        self._become(RUNNING if self.state is FLUSHING else WAITING)

    def suspend(self) -> None:
        self._become(SUSPENDED)

    def resume(self) -> None:
        assert self.state is SUSPENDED, self.state
        self._become(RUNNING)

    def close(self) -> None:
        if self.state is not CLOSED:
            self._become(CLOSED)

    def _become(self, state: TaskState) -> None:
        assert state in TRANSITIONS[self.state], f"a task that is {self.state} cannot be {state}"
        self.state = state
