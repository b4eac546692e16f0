"""A copy of a table is given up for the same reasons as an owner's, also while its worker runs."""

from contextlib import ExitStack, closing
from itertools import count

import pytest

import flowlog as fl
from flowlog.streams.errors import StateError
from flowlog.streams.runtime.restoring.standbys import POLL_INTERVAL_S
from flowlog.streams.runtime.warm_up import WarmUp
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.transports.memory.backup import MemoryBackup
from flowlog.testing.workers import Faults, WorkerSimulation

pytestmark = pytest.mark.thorough

CHANGELOG = "app-rows-changelog"


class Pair:
    """Two workers of an app that reads a topic as a table. The second has a copy of a partition."""

    def __init__(self, role, monkeypatch):
        app = fl.App("app", partitions=2)
        app.table("rows", key=str, value=int)
        app.global_table("rates", key=str, value=int)
        for seed in count(1, 2):  # These warm up however small the tables are.
            self.simulation = WorkerSimulation(app, seed, faults=Faults(False, False, False, False))
            if self.simulation.cluster.group("app").is_incremental:
                break
        self.cluster, self.close = self.simulation.cluster, self.simulation.close
        self.simulation._keeps_standbys = role == "standby"
        self.write("old", 6)
        self.simulation.start_workers(1)
        self.simulation.settle()
        self.may_join, step = role != "warm-up", WarmUp.step
        monkeypatch.setattr(WarmUp, "step", lambda one: self.may_join and step(one))
        self.simulation.start_workers(2)
        self.wait()
        self.owner, self.other = self.simulation._slots[:2]
        [self.partition] = (part.number for part in self.other.worker.session.standbys.offsets())

    def write(self, name, key_count, value=b"1", topic="rows"):
        for key in (b"%s%d" % (name.encode(), number) for number in range(key_count)):
            for partition in range(len(self.cluster.topics[topic])):
                self.simulation.write(
                    topic, (key + b"-%d" % partition, value, 5, None, None), partition
                )

    def wait(self):
        self.simulation.run_for(3 * POLL_INTERVAL_S)

    def copy_is_frozen(self):
        return self.simulation.frozen([self.other.worker.session])

    def copy(self):
        found = self.other.worker.session.standbys.standby_of("rows", self.partition)
        return found and found[0]

    def written_keys(self, topic="rows", partition=None):
        logs = self.cluster.topics[topic]
        logs = logs if partition is None else [logs[partition]]
        rows = {one.key(): one.value() for log in logs for one in log.read()[0]}
        return sorted(key for key, value in rows.items() if value is not None)

    def fail_over(self):
        self.may_join = True
        self.simulation._kill(self.owner)
        self.simulation.settle()

    def check(self):
        """The copy is right, and so is the table once its worker is the only one."""
        self.wait()
        if copy := self.copy():  # After a freeze, the worker may have got this task.
            assert keys_of(copy) == self.written_keys(partition=self.partition)
        self.fail_over()
        assert keys_on(self.other) == self.written_keys()


def keys_on(*slots):
    tasks = [task for slot in slots for task in slot.worker.session.tasks.running.values()]
    return sorted(key for task in tasks for key in keys_of(task.stores["rows"]))


def keys_of(store):
    return [key for key, _ in store.scan(b"", None)]


@pytest.fixture(params=["standby", "warm-up"])
def pair(request, monkeypatch):
    with closing(Pair(request.param, monkeypatch)) as found:
        yield found


@pytest.mark.parametrize("new_count", [0, 5, 20, 30], ids=["none", "fewer", "as many", "more"])
@pytest.mark.parametrize("meanwhile", ["runs", "is frozen", "is stopped"])
@pytest.mark.matrix
def test_a_copy_gives_up_the_commits_that_the_broker_has_lost(pair, meanwhile, new_count):
    simulation, before = pair.simulation, MemoryBackup(pair.cluster)
    pair.write("lost", 20)
    pair.wait()
    assert len(keys_of(pair.copy())) == 26
    with ExitStack() as stack:
        if meanwhile == "is frozen":
            stack.enter_context(pair.copy_is_frozen())
        elif meanwhile == "is stopped":
            simulation._stop(pair.other)
            stack.callback(simulation._start, pair.other)
        before.lose_later_writes(pair.cluster)
        pair.write("new", new_count)
        pair.wait()
        awake = [pair.owner, pair.other] if meanwhile == "runs" else [pair.owner]
        assert keys_on(*awake) == pair.written_keys()
    pair.check()


def test_a_copy_that_was_frozen_for_days_has_no_deleted_rows(pair):
    with pair.copy_is_frozen():
        pair.wait()
        pair.write("old", 3, None)
        pair.wait()
        pair.simulation.pass_days(2)
        pair.wait()
    pair.check()


def test_a_damaged_copy_is_made_again(pair):
    def close_and_recreate():
        store.clear()
        store.damage, store.is_open = "", False

    store = pair.copy()
    store.write([(b"garbled", b"row")], store.position())
    store.damage, store.close = "a bad block", close_and_recreate
    assert pair.copy() is None
    pair.wait()
    del store.close
    assert pair.copy() is store
    pair.check()


def test_no_copy_skips_records_that_were_deleted_from_its_changelog(pair):
    with pair.copy_is_frozen():
        pair.write("new", 3)
        pair.simulation.run_for(1)
        log = pair.cluster.log(CHANGELOG, pair.partition)
        log.start_offset = log.end_offset
    pair.wait()
    assert pair.copy() is None
    with pytest.raises(StateError, match="lacks the rows that were last written before"):
        pair.fail_over()


def test_a_sound_copy_is_kept_when_the_broker_and_the_owner_start_again(pair, monkeypatch):
    monkeypatch.setattr(MemoryStore, "clear", lambda store: pytest.fail("a store is emptied"))
    pair.write("new", 3)
    pair.wait()
    MemoryBackup(pair.cluster).lose_later_writes(pair.cluster)
    pair.write("newer", 3)
    pair.wait()
    assert pair.copy()
    pair.check()


def test_an_owner_finds_a_loss_however_often_its_task_has_moved_since(pair):
    """A commit names only the last few jumps of its numbers."""
    simulation, before = pair.simulation, MemoryBackup(pair.cluster)
    simulation._stop(pair.other)
    pair.write("lost", 2)
    pair.wait()
    simulation._stop(pair.owner)
    before.lose_later_writes(pair.cluster)
    for number in range(6):
        simulation._start(pair.other)
        pair.write(f"new{number}-", 2)
        simulation.settle()
        simulation._stop(pair.other)
    pair.owner, pair.other = pair.other, pair.owner
    simulation._start(pair.other)
    pair.check()


@pytest.mark.parametrize("accident", ["shorter", "as long", "longer", "days"])
def test_a_global_table_has_the_rows_of_its_topic_after_an_accident(pair, accident):
    before = MemoryBackup(pair.cluster)
    pair.write("lost", 4, topic="rates")
    pair.wait()
    with pair.copy_is_frozen():
        if accident == "days":
            pair.write("lost", 2, None, topic="rates")
            pair.simulation.pass_days(2)
            for log in pair.cluster.topics["rates"]:
                log.compact(deletes_before=log.end_offset)
        else:
            before.lose_later_writes(pair.cluster)
            pair.write("new", {"shorter": 2, "as long": 4, "longer": 6}[accident], topic="rates")
    pair.wait()
    rows = pair.other.worker.session.global_rows.of("rates")
    assert sorted(rows) == pair.written_keys("rates")
