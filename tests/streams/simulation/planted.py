"""Bugs that the simulation must find. Each replaces a piece of one function's source."""

import inspect
import textwrap
from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pkgutil import resolve_name

from tests.streams.simulation.runs import problem
from tests.streams.simulation.stalls import reader_was_away, stall_problem, writer_starts_late

SCHEDULES_MAX = 60
APP_SEEDS = range(155, 1_155)
"""Begin with a seed that shows the bug, because the search takes half a second for each other one."""


@dataclass(frozen=True)
class Bug:
    """A bug, and where to look for it.

    Any change to the workers shifts the timing and faults of a seed, but not its app and input. So
    the search keeps the app, and tries many schedules.

    seed: its app shows the bug in many schedules; `--refresh` finds one. None: try many apps.
    stall: a drive of `stalls`, for a bug that too few random schedules show.
    is_found: false if no known run shows the bug.
    """

    function: str
    right: str
    wrong: str
    seed: int | None = None
    stall: Callable | None = None
    is_found: bool = True

    def trials(self):
        """The runs to try. Each returns what went wrong, or ""."""
        if self.seed is None and self.stall is None:
            return [partial(problem, seed) for seed in APP_SEEDS]
        run = partial(stall_problem, self.stall) if self.stall else partial(problem, self.seed)
        return [partial(run, schedule) for schedule in range(SCHEDULES_MAX)]

    def compiled(self):
        """The function, and its code with the bug. Fails if the right code is gone."""
        function = resolve_name(f"flowlog.streams.{self.function}")
        function = function.fget if isinstance(function, property) else function
        source = textwrap.dedent(inspect.getsource(function))
        assert source.count(self.right) == 1, f"{self.function} has changed: plant the bug anew"
        made = {}
        body = textwrap.indent(source.replace(self.right, self.wrong), "    ")
        # Only in a class does a method that calls `super()` compile to the same kind of code.
        source = f"from __future__ import annotations\nclass Planted:\n{body}"
        exec(source, function.__globals__, made)
        wrong = vars(made["Planted"])[function.__name__]
        return function, (wrong.fget if isinstance(wrong, property) else wrong).__code__

    @contextmanager
    def planted(self):
        function, wrong = self.compiled()
        right, function.__code__ = function.__code__, wrong
        try:
            yield
        finally:
            function.__code__ = right


BUGS = {
    # The order of a commit
    "stores are written before the commit": Bug(
        "runtime.committer:Committer._commit",
        "self._steps.send(task)",
        "self._steps.send(task); task.pipeline.written(task._inputs_read(), task._stamp.number)",
    ),
    "a rollback leaves the transaction open": Bug(
        "runtime.committer:Committer.roll_back", "context.output.roll_back()", "pass"
    ),
    "a rollback keeps the state of the tasks": Bug(
        "runtime.committer:Committer.roll_back", "self._tasks.roll_back()", "pass"
    ),
    # Restore
    "a restore skips deletes": Bug(
        "stored.changelog:Restoring.apply",
        "rows.items()",
        "[row for row in rows.items() if row[1] is not None]",
        10,
    ),
    "a restore ends after its first batch": Bug(
        "runtime.restoring.restorer:_Running.apply", "records[-1].offset() + 1", "end", 15
    ),
    "a task resumes although another worker has run it": Bug(
        "runtime.tasks.task_set:TaskSet._start",
        "suspended.committed_offsets == offsets",
        "True",
        is_found=False,
    ),
    # Progress
    "a writer that says it is idle is believed": Bug(
        "progress.stream_time:StreamTime._silent_ms",
        "min(time_ms, writers.passed_ms)",
        "time_ms",
        stall=writer_starts_late,
    ),
    "a writer's commit counts before its records are read": Bug(
        "progress.writer_commits:WriterCommits._received",
        "commit.since_s < received_s",
        "True",
        stall=reader_was_away,
    ),
    "an open transaction counts as the end of the input": Bug(
        "progress.input_progress:InputProgress.sample",
        "self.ends.note(high_watermark,",
        "self.ends.note(self.fetched_offset,",
        31,
    ),
    "a commit forgets which writer's records are processed": Bug(
        "progress.merged_input:MergedInput.pack_done", "if end > offset and", "if False and"
    ),
    "records are sorted up to the fastest writer": Bug(
        "progress.writers:Writers.processed_ms",
        "return min(",
        "return max(",
        9,
    ),
}
