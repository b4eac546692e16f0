"""A new worker copies the tables of its tasks while their owners go on."""

from contextlib import closing
from itertools import count

import pytest

import flowlog as fl
from flowlog.streams.runtime import warm_up
from flowlog.streams.runtime.readiness import unready_reason
from flowlog.streams.runtime.restoring.standbys import Standbys
from flowlog.testing.workers import Faults, WorkerSimulation

KEYS = 60


@pytest.fixture
def simulation():
    app = fl.App("app", partitions=6)
    app.topic("in", value=int).count(name="seen")
    for seed in count(1, 2):
        with closing(WorkerSimulation(app, seed, faults=Faults(False, False))) as found:
            if found.cluster.group("app").is_incremental and not found._keeps_standbys:
                for number in range(KEYS):
                    found.write("in", (b"%d" % number, b"1", 5, None, None))
                found.start_workers(1)
                found.settle()
                yield found
                return


def join(simulation, worker_count):
    """The new worker's session, once it has its tasks and has counted each key once."""
    before = simulation.sessions()
    simulation.start_workers(worker_count)
    simulation.settle()
    [new] = [one for one in simulation.sessions() if one not in before]
    assert len(new.tasks.running) == 6 // worker_count
    stores = [t.stores["seen"] for one in simulation.sessions() for t in one.tasks.running.values()]
    assert sum(len(list(store.scan(b"", None))) for store in stores) == KEYS
    return new


def test_the_tasks_of_a_new_worker_need_no_restore(simulation):
    assert [join(simulation, count).tasks.restored_count for count in (2, 3)] == [0, 0]
    simulation.run_for(warm_up.HANDOVER_S + 5)
    assert not any(one.standbys.offsets() for one in simulation.sessions())


def test_little_state_is_not_copied_first(simulation):
    simulation._warm_up_records = 10 * KEYS
    assert join(simulation, 2).tasks.restored_count


def test_a_worker_that_cannot_open_its_copies_joins_without_them(simulation, monkeypatch):
    def refuse(standbys, node, partition):
        attempts.append(partition)

    attempts = []
    monkeypatch.setattr(Standbys, "_open", refuse)
    assert join(simulation, 2).tasks.restored_count
    assert len(attempts) == 1


@pytest.mark.parametrize("ending", ["the owner leaves", "the time is over"])
def test_a_copy_that_does_not_catch_up_is_given_up(simulation, monkeypatch, ending):
    monkeypatch.setattr(Standbys, "_apply", lambda standbys, polled: None)
    monkeypatch.setattr(warm_up, "WARM_UP_MAX_S", 20 if ending == "the time is over" else 600)
    [old] = [slot for slot in simulation._slots if slot.worker]
    simulation.start_workers(2)
    simulation.run_for(10)
    [new] = [one for one in simulation.sessions() if one is not old.worker.session]
    assert "copies the tables" in unready_reason(new)
    assert len(old.worker.session.tasks.running) == 6
    if ending == "the owner leaves":
        simulation._end(old)
    simulation.run_for(15)
    assert len(new.tasks.running) == (6 if ending == "the owner leaves" else 3)
