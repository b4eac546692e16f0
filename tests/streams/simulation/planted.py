"""Bugs that the simulation must find. Each replaces a piece of one function's source."""

import inspect
import textwrap
from contextlib import contextmanager
from dataclasses import dataclass
from pkgutil import resolve_name


@dataclass(frozen=True)
class Bug:
    """`seed`: one that has found it. The search starts there. None: no seed is known."""

    function: str
    right: str
    wrong: str
    seed: int | None = 9

    def compiled(self):
        """The function, and its code with the bug. Fails if the right code is gone."""
        function = resolve_name(f"flowlog.streams.{self.function}")
        function = function.fget if isinstance(function, property) else function
        source = textwrap.dedent(inspect.getsource(function))
        assert source.count(self.right) == 1, f"{self.function} has changed: plant the bug anew"
        made = {}
        source = "from __future__ import annotations\n" + source.replace(self.right, self.wrong)
        exec(source, function.__globals__, made)
        wrong = made[function.__name__]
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
        "runtime.committer:Committer.roll_back", "links.output.roll_back()", "pass"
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
        "runtime.restoring.restorer:_Running.apply", "records[-1].offset() + 1", "self._end", 6
    ),
    "a task resumes although another worker has run it": Bug(
        "runtime.tasks.task_set:TaskSet._start",
        "suspended.committed_offsets == offsets",
        "True",
        None,
    ),
    # Progress
    "stale marks are trusted": Bug(
        "runtime.tasks.backlogs:detect_backlogs", "doubt(behind, ", "doubt((), ", 85
    ),
    "an idle mark is trusted although later marks are unread": Bug(
        "progress.writers:Writers.catch_up_to", "= end_offset", "= 0", 172
    ),
    "an open transaction counts as the end of the input": Bug(
        "progress.input_progress:InputProgress.sample",
        "high_watermark if limit is None else min(high_watermark, limit)",
        "0",
    ),
    "a commit forgets which writer's records are processed": Bug(
        "progress.merged_input:MergedInput.pack_done", "if end > offset and", "if False and"
    ),
    "records are sorted up to the fastest writer": Bug(
        "progress.writers:Writers._sum_up",
        "self.until_ms = until_ms",
        "self.until_ms = max(row.until_ms for row in self.rows)",
    ),
}
