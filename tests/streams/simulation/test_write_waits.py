"""A wait for a write ends only when the table shows it, whichever workers run the tasks, and beside faults."""

from contextlib import closing
from functools import partial
from operator import eq
from types import SimpleNamespace

import pytest

from flowlog.client.offsets import Partition
from flowlog.streams.errors import NotHereError
from flowlog.streams.partitioner import partition_of
from flowlog.streams.queries.local import ReadOptions
from flowlog.streams.queries.query import Page
from flowlog.streams.queries.reading import Reader
from flowlog.streams.queries.write_tokens import Write
from flowlog.streams.runtime.serving import write_progress
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import Backfill, DueResults, TaskPosition
from flowlog.streams.topology.analysis.ways import Ways
from flowlog.testing.workers import WorkerSimulation
from tests.streams.ordering_shop import OrderingShop, Place, Visit
from tests.streams.simulation.commands import repartition, reset
from tests.streams.simulation.test_calls_beside import hang_payments
from tests.views import large_change

pytestmark = pytest.mark.thorough


class Callers:
    """Programs that write, and then wait at some worker until each table behind the write shows it."""

    def __init__(self, monkeypatch, shop, simulation):
        self._shop, self._simulation = shop, simulation
        clock = SimpleNamespace(monotonic=simulation.cluster.clock.monotonic_s)
        monkeypatch.setattr(write_progress, "time", clock)
        self._order_count = self._visit_count = 0
        self._progress = {}
        self.waits = []
        self.skipped = set()

    def order(self):
        shop, self._order_count = self._shop, self._order_count + 1
        key, count = f"o{self._order_count}", self._order_count
        command = shop.orders._node.model.commands.encode(Place(f"c{count}"))
        write = self.write(shop.orders.commands.name, key, command)._replace(is_decided=True)
        for table in shop.per_order, shop.states:
            self.expect(write, table, key, lambda row: row == 1)
        for table in shop.per_customer, shop.told, shop.paid:
            self.expect(write, table, f"c{count}", lambda row: row == 1)
        return write

    def visit(self):
        shop, self._visit_count = self._shop, self._visit_count + 1
        count = self._visit_count
        write = self.write(
            shop.visits.name, "k", shop.visits.value_serde.encode(Visit(f"c{count}"))
        )
        self.expect(write, shop.per_visitor, f"c{count}", lambda row: row == 1)
        self.expect(write, shop.view, f"c{count}", lambda row: row is not None)
        self.expect(write, shop.gathered, "all", lambda row: row and row["total"] >= count)

    def write(self, topic, key, value):
        simulation = self._simulation
        number = partition_of(key.encode(), simulation.admin.partition_counts()[topic])
        [offset] = simulation.admin.end_offsets([Partition(topic, number)]).values()
        simulation.write(
            topic, (key.encode(), value, simulation.cluster.clock.now_ms(), None, None)
        )
        return Write(topic, number, offset)

    def expect(self, write, table, key, is_shown):
        if table.name not in self.skipped:
            wait = SimpleNamespace(
                write=write, table=table, key=key, is_shown=is_shown, session=None
            )
            self.waits.append(wait)

    def run_for(self, duration_s):
        for _ in range(round(duration_s / 0.02)):
            self._simulation.run_for(0.02)
            self.look()

    def finish(self):
        for _ in range(300):
            if self.waits:
                self.run_for(0.5)
        assert not [(wait.table.name, wait.missing) for wait in self.waits]

    def look(self):
        if sessions := self._simulation.sessions():
            for _ in range(3):
                self.waits = [wait for wait in self.waits if not self._has_ended(wait, sessions)]
                for session in self._progress.keys() & set(sessions):
                    self._progress[session].send_requests(lambda: None)

    def read_partition(self, *arguments):
        """The simulated cluster's background requests pass on only a `ClientError`."""
        try:
            return self._simulation.tables.read_partition(*arguments)
        except NotHereError:
            return Page([])

    def _has_ended(self, wait, sessions):
        tables = self._simulation.tables
        if wait.session not in sessions:
            session = wait.session = self._simulation.random.choice(sessions)
            if session not in self._progress:
                self._progress[session] = write_progress.WriteProgress(session, self)
            key = wait.table._as_node().state_key_serde.encode(wait.key)
            partitions = tables._partitions_of(wait.table.name, key)
            wait.steps = self._progress[session].follow(wait.write, wait.table.name, partitions)
        wait.missing = next(wait.steps, None)
        if wait.missing is not None:
            return False
        try:
            [row] = Reader(wait.table._as_node(), tables).values([wait.key], ReadOptions())
        except NotHereError:
            return False
        assert wait.is_shown(row), (wait.table.name, wait.key, row)
        return True


@pytest.fixture(params=range(6))
def world(request, monkeypatch):
    shop, seed = OrderingShop(), request.param
    with closing(WorkerSimulation(shop.app, seed)) as simulation:
        simulation.start_workers(1 + seed % 3)
        simulation.wait_for_group()
        yield shop, simulation, Callers(monkeypatch, shop, simulation)


def test_each_table_shows_a_write_when_its_wait_ends(world):
    _, simulation, callers = world
    for number in range(12):
        callers.order()
        callers.visit()
        if number % 4 == 1:
            simulation.fail_next_commit()
        callers.run_for(simulation.random.choice((0.02, 0.1, 0.5)))
        simulation.start_workers(1)
    callers.finish()


def test_only_the_table_behind_a_call_waits_while_it_hangs(monkeypatch, world):
    _, _, callers = world
    hang_payments(monkeypatch)
    for _ in range(4):
        callers.order()
        callers.run_for(0.5)
    callers.run_for(10)
    left = [(wait.table.name, wait.missing.partition(" behind")[0]) for wait in callers.waits]
    assert left == [("paid", "the calls of pay")] * 4


def test_a_wait_across_a_reset_ends_when_the_events_are_replayed(world):
    shop, simulation, callers = world
    callers.skipped = {"paid"}
    for _ in range(6):
        callers.order()
    waits = list(callers.waits)
    callers.finish()
    simulation.settle()
    simulation.stop_workers()
    simulation.run_for(60)  # A killed worker leaves the group.
    simulation.finish(simulation.command(reset(shop.app)))
    for wait in waits:
        wait.session = None
    # A reset sends no command again, so only a new order has a way to the other aggregate.
    callers.waits = [wait for wait in waits if wait.table is not shop.told]
    callers.order()
    simulation.start_workers(2)
    callers.finish()


def test_a_wait_follows_the_routers_after_a_repartitioning(world):
    shop, simulation, callers = world
    callers.visit()
    callers.finish()
    simulation.settle()
    simulation.stop_workers()
    simulation.run_for(60)  # A killed worker leaves the group.
    simulation.finish(simulation.command(repartition(shop.app, 6)))
    simulation.start_workers(2)
    for _ in range(4):
        callers.visit()
        callers.order()
    callers.finish()


def test_a_wait_asks_only_for_the_partitions_of_the_write_and_of_the_key(monkeypatch, world):
    shop, _, callers = world
    asked, ask = set(), write_progress._SharedRequest.ask

    def note(request, keys, pause_s):
        asked.update(key for key in keys if isinstance(key, Partition))
        return ask(request, keys, pause_s)

    monkeypatch.setattr(write_progress._SharedRequest, "ask", note)
    callers.skipped = {"paid", shop.told.name}
    write = callers.order()
    callers.finish()
    of_key = Partition("shop-per_customer-repartition", partition_of(b"c1", 3))
    assert asked - {Partition(write.topic, write.partition)} == {of_key}


def test_a_wait_passes_several_repartition_topics(world):
    shop, _, callers = world
    callers.skipped = {"paid", shop.told.name}
    for count in 1, 2, 3:
        callers.expect(callers.order(), shop.total, "all", partial(eq, count))
        callers.finish()


@pytest.mark.parametrize("seed", range(3))
def test_a_view_that_needs_several_commits_for_a_change_is_waited_for(monkeypatch, seed):
    app, priced = large_change.shop()
    with large_change.running(app, seed) as simulation:
        callers = Callers(monkeypatch, None, simulation)
        write = callers.write("rates", "eur", b'{"currency": "eur", "rate": 2}')
        for number in range(large_change.ORDERS):
            callers.expect(write, priced, number, lambda row: row["rate"] == 2)
        positions, written = [], Task.written

        def look_after_commit(task, position, now_s):
            written(task, position, now_s)
            positions.append(position)
            callers.look()

        monkeypatch.setattr(Task, "written", look_after_commit)
        callers.finish()
        assert any(position.due for position in positions)


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({}, ""),
        ({"loading": ("shop-orders-events",)}, "a worker to start or load"),
        ({"due": (DueResults("shares", 0, 0, 0),)}, "the results of shares"),
        ({"stores": ("orders",)}, "the backfill of per_order"),
        ({"backfills": (Backfill("t", ("per_order",), 0, 9),)}, "the backfill of per_order"),
    ],
)
def test_a_commit_past_the_write_does_not_count_while_its_task_owes_rows(fields, words):
    part = Partition("shop-orders-commands", 0)
    [[leg]] = Ways(OrderingShop().app.topology()).find(part.topic, "per_order")
    position = TaskPosition(**{"stores": ("orders", "per_order")} | fields)
    missing = write_progress._missing(leg, part, write_progress._Commit(5, position), 5)
    assert (words in missing, bool(missing)) == (True, bool(words))
