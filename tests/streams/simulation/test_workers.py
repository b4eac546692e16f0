"""Random apps on several workers with faults give the results of a batch computation."""

import pytest

from flowlog.streams.progress.upstream import Upstream
from flowlog.streams.runtime.committer import Committer
from flowlog.streams.runtime.restoring.changelog import Restoring
from flowlog.streams.runtime.tasks.task_set import TaskSet
from tests.streams.simulation.runs import problem, run


@pytest.mark.parametrize("seed", range(20))
def test_a_random_app_gives_the_batch_results(seed):
    outcome = run(seed)
    assert not outcome.differences, str(outcome)


def test_a_seed_gives_the_same_run():
    first, second = run(3).simulation, run(3).simulation
    assert (first.events, first.cluster.change_count) == (
        second.events,
        second.cluster.change_count,
    )


def write_stores_first(flush):
    def planted(self, tasks, started_s):
        flush(self, tasks, started_s)
        for task in tasks:
            task.written()

    return planted


def skip_rows(apply):
    return lambda self, messages: apply(self, messages[2:] or messages)


PLANTED = {
    "stores are written before the commit": (Committer, "_flush", write_stores_first),
    "a rollback keeps the tasks": (TaskSet, "roll_back", lambda _: lambda self: None),
    "a restore skips rows": (Restoring, "apply", skip_rows),
    "stale marks are trusted": (Upstream, "doubt", lambda _: lambda *_: None),
}


@pytest.mark.thorough
@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_is_found(monkeypatch, bug):
    owner, name, plant = PLANTED[bug]
    monkeypatch.setattr(owner, name, plant(getattr(owner, name)))
    assert any(map(problem, range(100)))
