"""Makes a few rows enough for many steps of a job."""

from flowlog.streams.operators import foreign_key_join
from flowlog.streams.operators.operator import Operator
from flowlog.streams.runtime.jobs import backfill, due_results, scans, scheduler
from flowlog.streams.runtime.task_loop import TaskLoop
from flowlog.streams.state import indexing


def small_steps(monkeypatch):
    """A worker also commits after each step."""
    monkeypatch.setattr(scans, "BATCH_ROWS", 2)
    monkeypatch.setattr(backfill, "BATCH_RECORDS", 3)
    monkeypatch.setattr(indexing, "BUILD_ROWS", 1)
    monkeypatch.setattr(Operator, "step_rows", 2)
    monkeypatch.setattr(due_results, "CHUNK_ROWS", 2)
    monkeypatch.setattr(foreign_key_join, "PAGE_ROWS", 3)
    monkeypatch.setattr(scheduler, "WORK_S", 0)
    maybe_commit = TaskLoop._maybe_commit

    def commit_after_steps(loop, *, is_behind):
        if loop._scheduler.is_busy:
            loop._commit()
        maybe_commit(loop, is_behind=is_behind)

    monkeypatch.setattr(TaskLoop, "_maybe_commit", commit_after_steps)
