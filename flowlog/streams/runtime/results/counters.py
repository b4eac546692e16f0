"""Counts the records of each step, and what became of them.

A task counts in a `Tally`, which is added to the worker's `Counters` when its work is committed. So
the counters never go back, and work that is done again after a rollback counts once.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final, Literal

from flowlog.streams.activity.report import ErrorReport
from flowlog.streams.topology.topology import TaskId

Outcome = Literal[
    "records", "late", "set_aside", "dropped", "unmatched", "skipped", "dead_letters", "newer_rows"
]

ERRORS_KEPT: Final = 10
"""For each step, so that one that always fails does not hide the errors of the others."""


@dataclass(frozen=True, slots=True)
class StepCounts:
    """The counts of one step in one task.

    records: that it got. None before the first.
    late: too late for its windows, whether they went to a `late=` topic or not.
    set_aside: with a time that is too far ahead.
    dropped: without a key, or without a value.
    unmatched: left out by an inner join with a table, which had no row for them.
    skipped, dead_letters: failed, and handled by `on_error=`.
    newer_rows: joined, by a lookup without `history=`, with a row that is newer than the record.
    """

    records: int | None = None
    late: int = 0
    set_aside: int = 0
    dropped: int = 0
    skipped: int = 0
    dead_letters: int = 0
    unmatched: int = 0
    newer_rows: int = 0


@dataclass(frozen=True, slots=True)
class TaskCounts:
    """The counts of the records that one task has committed in this worker.

    topics: how many records it has read of each. Those of repartition topics include watermark records.
    steps: by name, those that have counted anything. A record that cannot be decoded, or has no
        value, counts under its topic's name.
    """

    topics: Mapping[str, int] = field(default_factory=dict)
    steps: Mapping[str, StepCounts] = field(default_factory=dict)

    def total(self, outcome: Outcome) -> int:
        """The sum over all steps; for "records", over all topics."""
        if outcome == "records":
            return sum(self.topics.values())
        return sum(getattr(step, outcome) for step in self.steps.values())


class Tally:
    """Running counts of records by topic and step, with each step's last errors."""

    def __init__(self) -> None:
        self.topics: Counter[str] = Counter()
        self.steps: defaultdict[str, Counter[Outcome]] = defaultdict(Counter)
        self.errors: defaultdict[str, deque[ErrorReport]] = defaultdict(
            lambda: deque(maxlen=ERRORS_KEPT)
        )

    def move_to(self, total: Tally) -> None:
        """Add the counts to another tally, and start from zero."""
        total.topics.update(self.topics)
        self.topics.clear()
        for name, outcomes in self.steps.items():
            total.steps[name].update(outcomes)
            outcomes.clear()

    def frozen(self) -> TaskCounts:
        """A copy that other threads may read."""
        steps = {
            name: StepCounts(**{str(outcome): count for outcome, count in outcomes.items()})
            for name, outcomes in self.steps.items()
            if outcomes
        }
        return TaskCounts(MappingProxyType(dict(self.topics)), MappingProxyType(steps))


class Counters:
    """The counts of one worker since its start, also of the tasks that have moved away."""

    def __init__(self) -> None:
        self.commits = self.rollbacks = self.rebalances = self.restored = 0
        self.commit_s = 0.0
        self._errors: dict[str, tuple[ErrorReport, ...]] = {}
        self._totals: defaultdict[TaskId, Tally] = defaultdict(Tally)
        self._frozen: dict[TaskId, TaskCounts] = {}

    def commit(self, task: TaskId, tally: Tally) -> None:
        """Take over what a task has counted. Called by the task thread."""
        tally.move_to(self._totals[task])
        self._frozen[task] = self._totals[task].frozen()
        while tally.errors:
            step, errors = tally.errors.popitem()
            self._errors[step] = (*self._errors.get(step, ()), *errors)[-ERRORS_KEPT:]

    def note_commit(self, duration_s: float) -> None:
        """The worker has committed."""
        self.commits += 1
        self.commit_s += duration_s

    def last_errors(self) -> list[ErrorReport]:
        """The last committed errors of each step, newest first. Any thread may call it."""
        errors = (error for kept in self._errors.copy().values() for error in reversed(kept))
        return sorted(errors, key=lambda error: -error.at_ms)

    def snapshot(self) -> Mapping[TaskId, TaskCounts]:
        """The counts as of the last commit. Any thread may call it; the result never changes."""
        return MappingProxyType(self._frozen.copy())
