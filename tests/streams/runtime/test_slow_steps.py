"""A worker that is slower than its input: small batches, turns, and paused partitions."""

import asyncio
from typing import Annotated

import pytest

import flowlog as fl
from flowlog.streams.runtime import intake, step_runner, task_loop, workload
from flowlog.streams.runtime.tasks.pace import Pace
from tests.streams.runtime.small_apps import FIRST, OTHER, SECOND, joining


@pytest.fixture
def slow_worker(start, monkeypatch):
    """Ten records count as a full poll."""
    monkeypatch.setattr(task_loop, "BATCH_RECORDS", 10)
    monkeypatch.setattr(workload, "BATCH_RECORDS", 10)
    monkeypatch.setattr(intake, "BATCH_RECORDS", 10)

    def slow_worker(record_s=2, **options):
        app = fl.App("app")

        @app.stream(app.topic("in", value=int), to="out")
        def slow(number: int) -> int:
            run.now_s += record_s
            return number

        run = start(app, FIRST, SECOND, **options)
        run.session.loop._poll_records = 1_000
        return run

    return slow_worker


def is_behind(run):
    return run.session.loop._restorer.has_busy_tasks


def test_a_slow_step_commits_and_polls_between_batches(slow_worker, monkeypatch):
    monkeypatch.setattr(step_runner, "EARLY_ROWS", 1)
    run = slow_worker(commit_interval_ms=10**9)
    run.step({FIRST: 20})
    assert (len(run.sent), run.committed[FIRST]) == (1, 0)
    for done in 1, 2:
        run.step()
        assert (len(run.sent), run.committed[FIRST]) == (done + 1, done)
        assert run.worker.machine.poll_wait_s == 0
    run.stop.set()
    run.session.loop.step()
    assert len(run.sent) == 3


def test_a_slow_task_with_enough_work_makes_way_for_the_records_of_others(slow_worker):
    run = slow_worker()
    run.step({FIRST: 11})
    for _ in range(5):
        run.step()
        assert (run.paused, is_behind(run)) == ({FIRST}, True)
    run.step()
    assert not run.paused


def test_a_paused_task_trusts_neither_its_last_record_nor_its_last_end_offset(slow_worker):
    run = slow_worker()
    run.step({FIRST: 11})
    resume, run.input.resume = run.input.resume, lambda parts: None  # The client is slow to resume.
    paused_s, inputs = run.now_s, run.task.inputs
    for _ in range(15):
        run.step(after_s=0.2)
        assert not inputs["in"].progress.is_silent
    assert (len(run.sent), inputs.is_idle) == (11, False)
    assert inputs["in"].progress.complete_s < paused_s
    resume([FIRST])
    for _ in range(2):
        run.step(after_s=0.2)
    assert (inputs.is_idle, inputs["in"].progress.complete_s > paused_s) == (True, True)


@pytest.mark.parametrize(("count", "is_paused"), [(300, False), (400, True)])
def test_a_paused_partition_has_work_for_seconds(slow_worker, count, is_paused):
    run = slow_worker(record_s=0.01)
    run.step({FIRST: count})
    run.step()
    assert bool(run.paused) == is_paused


def test_a_worker_whose_tasks_wait_is_not_behind(slow_worker):
    run = slow_worker()
    run.step({FIRST: 11})
    run.task.process = lambda *_, **__: 0
    run.step()
    run.step()
    assert (run.paused, is_behind(run)) == (set(), False)


def test_a_slow_join_keeps_fetching_its_table(start, monkeypatch):
    monkeypatch.setattr(intake, "BATCH_RECORDS", 2)
    run = start(joining(), FIRST, OTHER)
    run.task.process = lambda *_, **__: 0
    run.step({FIRST: 3, OTHER: 3})
    run.session.loop._intake.share_fetches(Pace())
    assert run.paused == {FIRST}


def test_large_records_are_enough_work_sooner(slow_worker, monkeypatch):
    monkeypatch.setattr(intake, "STOCK_BYTES", 3 * len(b"k1"))
    run = slow_worker()
    run.step({FIRST: 8, SECOND: 4})
    run.step()
    assert run.paused == {FIRST}


def test_a_pause_ends_with_its_task(slow_worker):
    run = slow_worker()
    run.step({FIRST: 11})
    run.step()
    assert run.paused == {FIRST}
    run.revoke(FIRST)
    run.assign(FIRST)
    assert not run.paused


def test_slow_tasks_take_turns(slow_worker):
    run = slow_worker()
    run.step({FIRST: 4, SECOND: 4})
    for _ in range(3):
        run.step()
    assert run.committed == {FIRST: 2, SECOND: 2}


def test_calls_of_a_slow_async_step_still_run_at_the_same_time(start):
    """Slow steps get few records at a time: so few that their calls would run one after the other."""
    app, together, done = fl.App("app"), asyncio.Barrier(3), []

    @app.stream(app.topic("in", value=int), concurrency=3)
    async def slow(number: int) -> None:
        async with asyncio.timeout(30):
            await together.wait()
        done.append(number)

    run = start(app, FIRST)
    pace = run.session.loop._steps.pace
    pace.note(run.task.id, 1, 1_000.0)
    pace.note(run.task.id, 1, 0.05)
    assert pace.limit(run.task.id) == 1
    run.write(FIRST, 3, row=(None, b"1", 5, None, None))
    run.step()
    assert done == [1, 1, 1]


def test_a_worker_does_not_spin_while_all_that_waits_does_so_for_others(start):
    run = start(joining(), FIRST, OTHER)
    run.hide(OTHER)
    run.step({FIRST: 2_000}, after_s=0.1)
    assert run.task.inputs.waiting("in") == 2_000, "a poll for a join takes more than a batch"
    for _ in range(4):
        run.step(after_s=0.2)
    assert run.worker.machine.poll_wait_s > 0


def test_a_partition_is_paused_while_too_many_records_wait(start, monkeypatch):
    monkeypatch.setattr(intake, "MANY_MESSAGES", 6)
    run = start(joining())
    commit_row = run.hide(OTHER)
    run.assign(FIRST, OTHER)
    for count, paused in (6, set()), (1, {FIRST}), (1, {FIRST}):
        run.step({FIRST: count}, after_s=0.1)
        assert run.paused == paused
    assert run.unready_reason() == "tables are being read from their topics"
    commit_row()
    for _ in range(4):
        run.step(after_s=0.1)
    assert (run.sent, run.paused) == ([("out", b"2")] * 8, set())


@pytest.mark.parametrize("kind", ["step", "table", "window"])
@pytest.mark.parametrize(
    ("on_error", "call_s", "batch_sizes"),
    [
        pytest.param("skip", 0.0, range(1_000, 2_001), id="quick calls share the encodings"),
        pytest.param("skip", 0.4, [1], id="slow calls keep batches short"),
        pytest.param("stop", 0.03, [1], id="only a commit encodes"),
    ],
)
def test_batches_grow_past_the_time_that_models_take_to_encode(
    start, kind, on_error, call_s, batch_sizes
):
    def encode(model):
        run.now_s += 0.03
        return bytes(model)

    Model = Annotated[bytearray, fl.serde(bytearray, encode=encode, decode=bytearray)]
    app = fl.App("app", on_error=on_error)
    numbers = app.topic("in", value=int)

    def learn(model: Model, number: int) -> Model:
        run.now_s += call_s
        return bytearray(1_000)

    def learn_in_step(number: int, model: fl.State[Model]) -> None:
        model.value = learn(model.value, number)

    if kind == "step":
        app.stream(numbers)(learn_in_step)
    else:
        window = fl.tumbling("1d", grace="1s") if kind == "window" else None
        app.table(numbers, window=window, init=bytearray)(learn)
    run = start(app, FIRST)
    pace = run.session.steps.pace
    for _ in range(8):
        run.step({FIRST: pace.limit(run.task.id)})
    assert pace.limit(run.task.id) in batch_sizes
