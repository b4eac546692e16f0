"""The states that a task goes through, and the events that its state forbids."""

import pytest

import flowlog as fl
from flowlog.streams.errors import ProcessingError
from flowlog.streams.runtime.steps.lifecycle import Lifecycle, TaskState
from tests.streams.runtime.test_async_steps import Bench, after_state, after_table, direct


@pytest.fixture
def states(monkeypatch):
    """Returns the names of the states that a task has entered since the last call."""
    entered, become = [], Lifecycle._become

    def note(lifecycle, state):
        become(lifecycle, state)
        entered.append((lifecycle, state.name))

    def take(task):
        names = [name for lifecycle, name in entered if lifecycle is task.lifecycle]
        entered.clear()
        return " ".join(names)

    monkeypatch.setattr(Lifecycle, "_become", note)
    return take


@pytest.mark.parametrize(
    ("shape", "during_call", "after_call"),
    [
        (after_state, "WAITING WAITING_COMMIT_DUE", "COMMIT_DUE FLUSHING RUNNING"),
        (after_table, "FLUSHING WAITING_IN_FLUSH", "FLUSHING RUNNING"),
    ],
)
def test_a_task_waits_for_a_call_that_it_cannot_store(
    monkeypatch, states, shape, during_call, after_call
):
    bench = Bench(monkeypatch, shape, may_store=False)
    states(bench.task)
    bench.send(2)
    bench.run(1)
    assert (states(bench.task), bench.results()) == (during_call, [])
    bench.run(2)
    assert states(bench.task).startswith(after_call)
    assert (bench.task.state, bench.results()) == (TaskState.RUNNING, [2])


def test_a_task_whose_calls_run_ahead_never_waits(monkeypatch, states):
    bench = Bench(monkeypatch, direct)
    bench.send(2)
    bench.run(3)
    assert (set(states(bench.task).split()), bench.results()) == ({"FLUSHING", "RUNNING"}, [2])


def test_a_task_runs_again_after_a_flush_that_has_failed():
    app = fl.App("app")
    numbers = app.topic("numbers", key=str, value=int)
    out = app.topic("out", key=str, value=int)

    @app.table(numbers)
    def latest(before: int, number: int) -> int:
        return number

    @app.stream(latest, to=out, on_error="stop")
    def inverse(number: int) -> int:
        return 6 // number

    with app.test() as t:
        [task] = t._worker.running().values()
        with pytest.raises(ProcessingError):
            t.send(numbers, 0, key="a")
        assert task.state is TaskState.RUNNING
    assert task.state is TaskState.CLOSED


def test_a_task_waits_until_the_last_of_its_steps_goes_on():
    lifecycle = Lifecycle()
    lifecycle.set_waiting("first", True)
    lifecycle.set_waiting("second", True)
    lifecycle.set_waiting("first", False)
    assert lifecycle.state is TaskState.WAITING
    lifecycle.set_waiting("second", False)
    assert lifecycle.state is TaskState.RUNNING


@pytest.mark.parametrize("event", ["begin_flush", "end_flush", "suspend", "resume"])
def test_a_task_in_the_middle_of_a_batch_is_neither_flushed_nor_suspended(event):
    lifecycle = Lifecycle()
    lifecycle.set_waiting("step", True)
    with pytest.raises(AssertionError, match="WAITING"):
        getattr(lifecycle, event)()
    assert lifecycle.state is TaskState.WAITING
