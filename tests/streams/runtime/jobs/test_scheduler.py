"""The scheduler with a job that the product does not have, and the rules of its table."""

import re
from pathlib import Path

import pytest

import flowlog as fl
from flowlog.streams.runtime import session, task_loop
from flowlog.streams.runtime.jobs.erasure import ErasureJob
from flowlog.streams.runtime.jobs.job import Job, Need
from flowlog.streams.runtime.jobs.table import JOBS
from flowlog.streams.runtime.tasks import task
from flowlog.streams.runtime.tasks.holds import TaskHold


class Audit(TaskHold):
    """Reads a table row by row, and holds the input and the queries until it has read all."""

    def __init__(self, task):
        super().__init__(task)
        self.next_key, self.holds_input, self.incomplete = b"", True, frozenset({"counts"})


def audit_job(seen):
    class AuditJob(Job[Audit]):
        name = "an audit"

        def join(self, task, last):
            return Audit(task)

        def poll(self, holds):
            return [one for one in holds if one.holds_input]

        def need(self, hold):
            return Need.COMMIT

        def step(self, hold, is_over):
            assert hold.task.is_at_commit
            assert not hold.task.serves("counts")
            for key, _ in hold.task.stores["counts"].scan(hold.next_key, None):
                seen.append(key.decode())
                hold.next_key = key + b"\0"
                return True
            hold.holds_input, hold.incomplete = False, frozenset()
            hold.task.holds.refresh()
            return True

    return AuditJob


def counting():
    app = fl.App("words", partitions=1)
    words = app.topic("words", key=str, value=int)
    return app, words, words.count(name="counts")


def test_a_new_job_holds_a_task_until_it_has_taken_all_its_steps(monkeypatch):
    seen, (app, words, counts) = [], counting()
    monkeypatch.setattr(session, "JOBS", {**JOBS, audit_job(seen): ()})
    with app.test() as t:
        for key in "cab":
            t.send(words, 1, key=key)
        t._worker.start()
        t._worker.write("words", (b"new", b"1", 1, None, None))
        t._worker.run()
        assert seen == ["a", "b", "c"]
        assert dict(t.table(counts).items()) == {"a": 1, "b": 1, "c": 1, "new": 1}


@pytest.mark.parametrize(("waits", "audited"), [(True, ["a", "b", "c"]), (False, ["a", "b"])])
def test_a_job_waits_for_those_that_the_table_names(waits, audited, monkeypatch):
    seen, (app, words, counts) = [], counting()
    audit = audit_job(seen)
    monkeypatch.setattr(session, "JOBS", {audit: (), **JOBS, ErasureJob: (audit,) * waits})
    with app.test() as t:
        for key in "cab":
            t.send(words, 1, key=key)
        t._worker.start()
        t.forget("c")
        assert seen == audited
        assert dict(t.table(counts).items()) == {"a": 1, "b": 1}


def test_no_jobs_wait_for_each_other():
    order = list(JOBS)
    assert all(order.index(one) < order.index(job) for job in JOBS for one in JOBS[job])


@pytest.mark.parametrize("module", [task_loop, task])
def test_the_loop_and_the_task_name_no_kind_of_job(module):
    source = Path(module.__file__).read_text()
    assert re.findall(r"backfill|histor|migrat|resync|eras|letter|index(?!\()", source, re.I) == []
