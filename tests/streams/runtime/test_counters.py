"""What a worker counts for each step."""

import dataclasses

import pytest

import flowlog as fl
from flowlog.streams.ports import CommitRefusedError
from flowlog.streams.runtime.results.counters import StepCounts
from flowlog.streams.topology.topology import TaskId

FIRST, TASK = ("in", 0), TaskId(0, 0)
ROWS = [
    (b"k", b"1", 100_000),
    (b"k", b"0", 100_000),  # skipped by `invert`
    (b"k", b"13", 100_000),  # a dead letter of `fetch`
    (b"k", b"x", 100_000),  # a dead letter: not a number
    (b"k", None, 100_000),
    (None, b"1", 100_000),
    (b"k", b"1", 5),  # late
]


def shop():
    app = fl.App("app", on_error="skip")
    numbers = app.topic("in", value=int)
    numbers.count(name="counts", window=fl.tumbling("1s"))

    @app.stream(numbers)
    def invert(number: int) -> float:
        return 1 / number

    @app.stream(numbers, on_error=fl.dlq())
    async def fetch(number: int) -> float:
        return 1 / (number - 13)

    return app


def write(run):
    for row in ROWS:
        run.write(FIRST, row=(*row, None, None))


def expected(times):
    return {
        "in": StepCounts(dropped=times, dead_letters=times),
        "counts": StepCounts(records=5 * times, late=times, dropped=times),
        "invert": StepCounts(records=5 * times, skipped=times),
        "fetch": StepCounts(records=5 * times, dead_letters=times),
    }


def counts_of(run):
    return run.session.tasks.counters.snapshot()[TASK]


def test_each_step_counts_its_records_by_outcome(start):
    run = start(shop(), FIRST)
    write(run)
    run.step(after_s=1)
    assert (counts_of(run).topics, counts_of(run).steps) == ({"in": 7}, expected(1))
    assert (counts_of(run).total("records"), counts_of(run).total("dead_letters")) == (7, 2)


def test_a_rollback_neither_resets_the_counts_nor_counts_records_twice(start):
    run = start(shop(), FIRST)
    write(run)
    run.step(after_s=1)
    task, run.refuses = run.task, CommitRefusedError("refused")
    write(run)
    run.step(after_s=1)
    assert run.task is not task
    assert counts_of(run).steps == expected(1)
    run.refuses = None
    for _ in range(2):
        run.step(after_s=1)
    assert (counts_of(run).topics, counts_of(run).steps) == ({"in": 14}, expected(2))


def test_the_counts_go_on_when_a_task_comes_back(start):
    run = start(shop(), FIRST)
    for _ in range(2):
        write(run)
        run.step(after_s=1)
        run.revoke(FIRST)
        run.assign(FIRST)
        run.step()
    assert counts_of(run).steps == expected(2)


def test_a_snapshot_never_changes(start):
    run = start(shop(), FIRST)
    write(run)
    run.step(after_s=1)
    snapshot = run.session.tasks.counters.snapshot()
    write(run)
    run.step(after_s=1)
    assert (snapshot[TASK].topics, snapshot[TASK].steps) == ({"in": 7}, expected(1))
    with pytest.raises(dataclasses.FrozenInstanceError):
        snapshot[TASK].steps["in"].late = 1
    with pytest.raises(TypeError):
        snapshot[TASK].steps["new"] = StepCounts()
