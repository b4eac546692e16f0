"""Adds up the workers' record counts for the summary of `flowlog run` and `App.run_once`.

A *recompute* deletes an app's state after its code or files have changed, and processes the input again.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection
from itertools import product

from flowlog.streams.losses import MEANINGS
from flowlog.streams.runtime.results.counters import Outcome
from flowlog.streams.runtime.worker import Worker

from .summary import RunSummary

_OUTCOMES: dict[Outcome, str] = {
    "late": "late",
    "skipped": "failed",
    "dead_letters": "failed",
    "set_aside": "failed",
    "dropped": "dropped",
    "unmatched": "unmatched",
}
_LACKS_LATE_ROWS = "rows that came late are missing from the results"


class RunCounts:
    """The counts of all workers of a run.

    A run has several workers if it finds out only on its way that it has to recompute.
    """

    def __init__(self) -> None:
        self._own: set[str] = set()
        self._of_steps = defaultdict[str, Counter[str]](Counter)
        self._of_sources = defaultdict[str, Counter[str]](Counter)

    def add(self, worker: Worker, losses: Counter[str]) -> None:
        """Add the counts of a worker that has stopped."""
        self._own.update(topic.name for topic in worker.last_topology.internal_topics)
        self._of_steps["losses"] += losses
        for task in worker.counters.snapshot().values():
            self._of_steps["read"].update(task.topics)
            for name, step in task.steps.items():
                for outcome, line in _OUTCOMES.items():
                    self._of_steps[line][name] += getattr(step, outcome)
        for status in worker.connectors.statuses():
            if status.kind != "source":
                continue
            self._of_sources["read"][status.name] += status.records
            self._of_sources["failed"][status.name] += status.skipped + status.dead_letters
            self._of_sources["repeated"][status.name] += worker.connectors.orders[
                status.name
            ].repeated_count

    def start_over(self, sources: Collection[str]) -> None:
        """Drop the counts that a recompute repeats.

        The steps get all records again, and these sources read all rows again.
        """
        self._of_steps.clear()
        for counts, name in product(self._of_sources.values(), sources):
            del counts[name]

    def summary(self, last: Worker, *, lacks_late_rows: bool) -> RunSummary:
        steps = self._of_steps
        sources = self._of_sources
        statuses = last.connectors.statuses()
        sinks = [status for status in statuses if status.kind == "sink"]
        of_sinks = Counter({sink.name: sink.skipped + sink.dead_letters for sink in sinks})
        late = +steps["late"]
        # Offsets are usually moved on purpose, so that does not fail a run.
        kinds = [kind for kind in steps["losses"] if kind != "offsets"]
        losses = [MEANINGS[kind] for kind in kinds if not (late and kind == "late")]
        if lacks_late_rows and not late and not losses:
            losses.append(_LACKS_LATE_ROWS)
        read = {name: count for name, count in steps["read"].items() if name not in self._own}
        return RunSummary(
            read=read | sources["read"],
            written={sink.name: sink.records for sink in sinks},
            late=dict(late),
            failed=dict(steps["failed"] + sources["failed"] + of_sinks),
            unreadable={status.name: status.unreadable for status in statuses if status.unreadable},
            dropped=dict(+steps["dropped"]),
            unmatched=dict(+steps["unmatched"]),
            repeated_keys=dict(+sources["repeated"]),
            losses=tuple(losses),
            has_closed_windows=False,
        )
