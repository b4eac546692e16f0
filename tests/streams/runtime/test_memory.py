"""One budget holds for the caches, timers and input of a worker's tasks."""

import gc
import logging
import sys
from collections import OrderedDict, deque
from contextlib import closing
from dataclasses import dataclass
from functools import partial

import pytest

import flowlog as fl
from flowlog.streams.operators.operator import Operator
from flowlog.streams.runtime import intake, pacing, task_loop
from flowlog.streams.runtime.committer import Committer
from flowlog.streams.runtime.jobs import scheduler
from flowlog.streams.runtime.memory import lockstep, worker
from flowlog.streams.state import budget
from flowlog.streams.state.budget import MemoryUse, StateMemory
from flowlog.testing.workers import Faults, WorkerSimulation

OBJECTS_BYTES = 256 << 10


@pytest.fixture
def memory(monkeypatch):
    monkeypatch.setattr(budget, "MEMORY_MIN_BYTES", 0)
    shared = StateMemory(f"{2 * OBJECTS_BYTES >> 10}KB")
    for module in lockstep, worker:
        monkeypatch.setattr(module, "StateMemory", lambda: shared)
    return shared


def total(left: int, right: int) -> int:
    return left + right


def operator_of(t, name):
    stages = (x for task in t._worker.running().values() for x in task.pipeline.operator_stages)
    return next(one.operator for one in stages if one.node.name == name)


def size_of(objects):
    """The bytes of these objects and of all their data, without the stores."""
    seen, size_bytes = set(), 0
    while objects:
        one = objects.pop()
        is_own = type(one).__module__.startswith(
            ("flowlog.streams.operators", "flowlog.streams.state.e")
        )
        is_data = type(one) in (dict, list, set, tuple, bytes, bytearray, int, OrderedDict, deque)
        if id(one) not in seen and (is_own or is_data):
            seen.add(id(one))
            size_bytes += sys.getsizeof(one)
            objects += [*one, *one.values()] if type(one) is dict else gc.get_referents(one)
    return size_bytes


def send_keys(t, topic, numbers):
    for first in numbers[::50]:
        with t.backlog():
            for number in range(first, first + 50):
                t.send(topic, number, key=f"k{number}", timestamp=1_000 + number)


def test_a_busy_store_takes_what_idle_ones_leave_and_gives_it_back(memory):
    app = fl.App("app", partitions=1)
    for name in "abcdefgh":
        app.topic(name, key=str, value=int).count(name=f"{name}-counts")
    with app.test() as t:
        send_keys(t, "a", range(600))
        assert operator_of(t, "a-counts").cached_count() == 600 > 5 * memory.rows(300)
        send_keys(t, "b", range(350))
        assert operator_of(t, "a-counts").cached_count() < 600
        assert operator_of(t, "b-counts").cached_count() > 2 * memory.rows(300)
        assert memory.used_bytes <= OBJECTS_BYTES
    assert memory.used_bytes == 0


@pytest.mark.thorough
def test_the_objects_of_tables_windows_timers_and_joins_stay_within_the_budget(memory):
    app = fl.App("app", partitions=1)
    left, right = (app.topic(name, key=str, value=int) for name in ("left", "right"))
    left.count(name="counts")
    left.count(name="hops", window=fl.hopping("1h", every="1m"), emit="close")
    app.join(left, right, within="1h", name="both")(total).to("pairs")

    @app.stream(left)
    def waiting(number: int, ctx: fl.Ctx, state: fl.State[int]) -> None:
        ctx.timer("later", after="1h")

    @waiting.on_timer("later")
    def later(ctx: fl.Ctx) -> None:
        fired.append(ctx.key)

    fired = []
    with app.test() as t:
        send_keys(t, "left", range(3_000))
        stages = (x for task in t._worker.running().values() for x in task.pipeline.operator_stages)
        assert size_of([one.operator for one in stages]) < OBJECTS_BYTES
        assert memory.used_bytes <= OBJECTS_BYTES
        t.send("right", 0, key="k7", timestamp=2_000)
        assert [one.value for one in t.read_raw("pairs")] == [b"7"]
        t.send("left", 0, key="last", timestamp=7_200_000)
        assert fired == [f"k{number}" for number in range(3_000)]


@dataclass
class Number:
    n: int


GROWING_VIEWS = {
    "one partition": "select n, rank() over w, lead(n) over w from t window w as (order by n)",
    "a total": "select n from t where n + 2000 > (select -3 * min(n) from t)",
    "a median": "select n % 2, median(n) from t group by rollup (1)",
    "the clock": "select n from t where now() < timestamptz '2026-01-03' + interval (n) seconds",
}


@pytest.mark.thorough
@pytest.mark.parametrize("sql", GROWING_VIEWS.values(), ids=GROWING_VIEWS)
def test_a_view_stays_within_the_budget_while_all_its_rows_change(sql, memory, monkeypatch):
    def measured(committer, *arguments, **options):
        commit(committer, *arguments, **options)
        stages = (x for task in t._worker.running().values() for x in task.pipeline.operator_stages)
        sizes.append(size_of([one.operator for one in stages]))

    monkeypatch.setattr(Operator, "step_rows", 100)
    monkeypatch.setattr(scheduler, "WORK_S", 0)
    app, commit, sizes = fl.App("app", partitions=1), Committer.commit, []
    app.table("t", key=str, value=Number)
    view = app.view("v", sql)
    with app.test() as t:
        for first in range(0, 2_000, 100):
            with t.backlog():
                for n in range(first, first + 100):
                    t.send("t", Number(n), key=str(n))
        stores = [one for name, one in t._worker._stores.items() if name[0].startswith("v")]
        assert size_of([list(one.scan(b"", None)) for one in stores]) > 3 * OBJECTS_BYTES
        before = list(t.table(view).items())
        monkeypatch.setattr(Committer, "commit", measured)
        t.send("t", Number(-2_000), key="first")
        t.advance("3d")
        assert list(t.table(view).items()) != before
        assert max(sizes) < OBJECTS_BYTES
        assert memory.used_bytes <= OBJECTS_BYTES


def test_input_that_waits_is_paused_at_its_share(memory, monkeypatch):
    monkeypatch.setattr(intake, "KEPT_BYTES", 1_000)
    for name in "POLL_RECORDS", "COLUMN_POLL_RECORDS":
        monkeypatch.setattr(pacing, name, 40)
    app = fl.App("app", partitions=4)
    app.topic("in", key=str, value=int).count(name="counts").to("out")
    with closing(WorkerSimulation(app, 0, faults=Faults(slows_workers=False))) as simulation:
        for number in range(4_000):
            simulation.write("in", (b"k%d" % (number % 40), b"1", 1_000, None, None))
        with monkeypatch.context() as held:
            held.setattr(task_loop.TaskLoop, "_tasks_to_run", lambda _: [])
            simulation.start_workers(1)
            simulation.run_for(10)
            tasks = simulation.sessions()[0].tasks.running.values()
            most_bytes = sum(len(task.inputs["in"]) for task in tasks) * intake.MESSAGE_BYTES
        assert memory.input_max_bytes / 2 < most_bytes < 1.5 * memory.input_max_bytes
        simulation.settle(0.5)
        assert {x.key(): x.value() for x in simulation.cluster.read("out")} == {
            b"k%d" % n: b"100" for n in range(40)
        }


@pytest.mark.parametrize(
    ("pinned_bytes", "warns"), [(OBJECTS_BYTES // 2, False), (OBJECTS_BYTES + 1, True)]
)
def test_what_cannot_be_evicted_leaves_less_for_caches(memory, pinned_bytes, warns, caplog):
    caplog.set_level(logging.WARNING)
    memory.report(
        "visits", MemoryUse("visits", 0, pinned_bytes, partial(pytest.fail, "it has no cache"))
    )
    assert 0 < memory.allowed_rows("visits", 1_000) <= OBJECTS_BYTES // 2_000
    assert ("most of them in visits" in caplog.text) == warns


def test_keys_expire_in_bounded_steps_and_in_the_order_of_their_times(monkeypatch):
    monkeypatch.setattr(Operator, "step_rows", 7)
    app = fl.App("app", partitions=1)
    table = app.table(app.topic("in", key=str, value=int), name="counts", ttl="1h")(total)
    table.to("out")
    with app.test() as t:
        send_keys(t, "in", range(100))
        t.read_raw("out")
        operator, sizes = operator_of(t, "counts"), []
        flush = operator.flush
        operator.flush = lambda: (sizes.append(len((found := flush()).changes)), found)[1]
        t.send("in", 1, key="last", timestamp=7_200_000)
        expired = [one.key for one in t.read_raw("out") if one.value is None]
        assert expired == [b"k%d" % n for n in range(100)]
        assert max(sizes) <= 8
