"""A large change of a gathered view is held in memory while it fits, and on disk beyond that."""

import json
from contextlib import contextmanager
from itertools import batched
from unittest.mock import patch

import pytest

from flowlog.streams.operators.gathering.staged_rows import Hold, StagedRows
from flowlog.streams.queries.local import ReadOptions
from flowlog.streams.queries.query import Query
from flowlog.streams.runtime.jobs import due_results
from flowlog.streams.runtime.pacing import LivePacing
from flowlog.streams.state import budget
from flowlog.streams.state.budget import MemoryUse, StateMemory
from flowlog.streams.state.entry import Flushed, pack_value, unpack_value
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from tests.views.large_change import ORDERS, running, set_rate, shop

ROWS = "select o.number, r.rate from orders o join rates r on o.currency = r.currency"


@contextmanager
def workers(seed=1, sql=ROWS, **options):
    """Each pass of a worker's loop takes a change one row further. The app also counts clicks."""
    app, view = shop(sql)
    view.to("priced-out")
    app.topic("clicks", key=str, value=int).count(name="counts").to("counts-out")
    with (
        patch.object(due_results, "CHUNK_ROWS", 1),
        running(app, seed, deferred_rows=1_000, **options) as simulation,
    ):
        yield simulation


def views_task(simulation):
    tasks = (task for session in simulation.sessions() for task in session.tasks.running.values())
    return next((task for task in tasks if task.pipeline.views), None)


def run_until(simulation, is_reached):
    for _ in range(20_000):
        if is_reached():
            return
        simulation.run_for(0.001)
    pytest.fail("it has not happened")


def is_deferring(simulation):
    task = views_task(simulation)
    return task is not None and task.holds.defers_commit


def held_count(simulation):
    """How many rows have been written to the store of staged rows."""
    [topic] = (name for name in simulation.cluster.topics if "held" in name)
    rows = simulation.cluster.read(topic)
    return sum(row.key().startswith(b"r") and row.value() is not None for row in rows)


def published_rates(simulation):
    """The rate of each answer, which has every order once."""
    messages = sorted(
        simulation.cluster.read("priced-out"), key=lambda message: message.timestamp()
    )
    rates = []
    for answer in batched((json.loads(one.value()) for one in messages), ORDERS, strict=True):
        assert sorted(row["number"] for row in answer) == list(range(ORDERS))
        [rate] = {row["rate"] for row in answer}
        rates.append(rate)
    return rates


def rows_held_for(simulation, rate):
    before = held_count(simulation)
    set_rate(simulation, rate)
    simulation.settle(1)
    assert published_rates(simulation)[-1] == rate
    return held_count(simulation) - before


def test_a_change_that_fits_holds_only_its_first_step_on_disk():
    with workers() as simulation:
        assert 0 < rows_held_for(simulation, 2) <= 6
        memory = views_task(simulation).pipeline._task_context.memory
        assert all(use.step != "a large change" for use in memory._uses.values())


@pytest.mark.parametrize(
    ("owner", "name", "limit"),
    [
        (budget, "CHANGES_MAX_BYTES", 2_000),
        (due_results, "DEFERRED_ROWS_MAX", 5),
        (due_results, "DEFERRED_MAX_S", 0),
    ],
    ids=["bytes", "rows", "time"],
)
def test_a_change_that_does_not_fit_goes_to_disk_and_the_next_one_tries_again(owner, name, limit):
    with workers() as simulation:
        with patch.object(owner, name, limit), commit_in_each_pass():
            assert rows_held_for(simulation, 2) > ORDERS // 2
        with commit_in_each_pass():
            assert rows_held_for(simulation, 3) <= 6
        assert published_rates(simulation) == [1, 2, 3]


def commit_in_each_pass():
    return patch.object(LivePacing, "is_commit_due", lambda *_: True)


def test_uncommitted_changes_fit_into_what_the_budget_has_left_and_caches_give_way():
    memory, shrunk = StateMemory("16MB"), []
    memory.report("cache", MemoryUse("cache", 6 << 20, 1 << 20, lambda: shrunk.append(True)))
    assert memory.pin_changes("task", 5 << 20)
    assert shrunk
    assert memory.allowed_rows("cache", 1 << 20) == 2
    assert not memory.pin_changes("task", 7 << 20)
    memory.release("task")
    assert memory.used_bytes == 7 << 20


def test_other_tasks_of_the_worker_commit_and_queries_get_the_earlier_answer_meanwhile():
    with workers() as simulation, commit_in_each_pass():
        simulation.stop_workers()
        simulation.start_workers(1)
        simulation.settle(1)
        set_rate(simulation, 2)
        run_until(simulation, lambda: is_deferring(simulation))
        commit_number = views_task(simulation).committed_position.commit_number
        simulation.write("clicks", (b"ada", b"1", simulation.cluster.clock.now_ms(), None, None))
        run_until(simulation, lambda: simulation.cluster.read("counts-out"))
        assert is_deferring(simulation)
        assert views_task(simulation).committed_position.commit_number == commit_number
        rows = simulation.tables.scan(Query("priced", limit=100), ReadOptions())
        assert [json.loads(row.value)["rate"] for row in rows] == [1] * ORDERS
        simulation.settle(1)
        assert published_rates(simulation) == [1, 2]


@pytest.mark.parametrize("event", ["stop", "kill", "rebalance", "refused commit"])
@pytest.mark.parametrize("seed", range(2))
def test_a_change_is_published_once_whatever_interrupts_it(event, seed):
    with workers(seed) as simulation, commit_in_each_pass():
        set_rate(simulation, 2)
        run_until(simulation, lambda: is_deferring(simulation))
        task = views_task(simulation)
        if event == "rebalance":
            with patch.object(due_results, "CHUNK_ROWS", 0):  # The change stands still.
                simulation.start_workers(3)
                simulation.wait_for_group()
        elif event == "refused commit":
            [session] = (one for one in simulation.sessions() if task.id in one.tasks.running)
            session.committer.roll_back()
        else:
            for slot in simulation._slots:
                if slot.worker is not None:
                    (simulation._stop if event == "stop" else simulation._kill)(slot)
            simulation.start_workers(1)
        simulation.settle(1)
        assert published_rates(simulation) == [1, 2]
        if event != "rebalance":  # A task that finds a change in its store takes bounded steps.
            assert held_count(simulation) > ORDERS


def test_the_last_commit_replaces_staged_rows_and_emits_from_the_published_ones():
    table, store = MemoryStore(), MemoryStore()
    table.write([(key, pack_value(1, b"1")) for key in (b"a", b"b", b"c", b"d")], StorePosition())
    held = StagedRows(store, table, unpack_value, bytes.decode)
    held.may_publish_all = True

    def commit(rows, *, is_settled):
        flushed = Flushed()
        for key, old, new in rows:
            flushed.changes.append((key, new and pack_value(2, new)))
            flushed.changelog.append((key, new, 2))
            flushed.updates.append((key, None, 2, new, old))
        held.exchange(flushed, is_settled=is_settled)
        table.write(flushed.changes, StorePosition())
        store.write(held.flush().changes, StorePosition())
        held.written(0)
        assert len(flushed.changelog) == len(dict(flushed.changes))
        return sorted((key, old, new) for key, _, _, new, old in flushed.updates)

    assert not commit([(key, b"1", b"2") for key in (b"a", b"b", b"c", b"d")], is_settled=False)
    last = [(b"a", b"2", b"3"), (b"b", b"2", None), (b"c", b"2", b"1"), (b"e", None, b"3")]
    updates = [(b"a", b"1", b"3"), (b"b", b"1", None), (b"d", b"1", b"2"), (b"e", None, b"3")]
    assert commit(last, is_settled=True) == updates
    rows = {key: unpack_value(stored)[1] for key, stored in table.scan(b"", None)}
    assert rows == {b"a": b"3", b"c": b"1", b"d": b"2", b"e": b"3"}
    assert held.hold is Hold.NONE
    assert not list(store.scan(b"", None))
