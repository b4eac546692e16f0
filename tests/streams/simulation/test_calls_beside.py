"""A call that hangs holds back only the topics and the times that its results can reach."""

import asyncio
from contextlib import closing
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.streams.partitioner import partition_of
from flowlog.streams.queries.local import ReadOptions
from flowlog.streams.queries.reading import Reader
from flowlog.streams.runtime.memory.calls import SteppedCalls
from flowlog.testing.workers import WorkerSimulation

PARTITIONS = 3


@dataclass
class Place:
    customer: str


@dataclass
class Placed:
    customer: str


@pytest.fixture(autouse=True)
def payments_hang(monkeypatch):
    hang_payments(monkeypatch)


def hang_payments(monkeypatch):
    """No call of the step `pay` ever ends."""
    check = SteppedCalls.check

    def check_others(self):
        hanging = [entry for entry in self._hidden if entry[1].caller.step.name == "pay"]
        self._hidden = [entry for entry in self._hidden if entry not in hanging]
        check(self)

    monkeypatch.setattr(SteppedCalls, "check", check_others)


class Shop:
    """Orders are paid in a step beside the table, unless `is_paid_first`."""

    def __init__(self, source, *, is_checked=False, is_paid_first=False):
        self.app = app = fl.App("shop", partitions=PARTITIONS, wait="1s")
        if source == "aggregate":
            orders = app.aggregate("orders", key=str, init=int, state=int)

            @orders.command
            def place(state: int, command: Place) -> Placed:
                return Placed(command.customer)

            @orders.event
            def placed(state: int, event: Placed) -> int:
                return state + 1

            self.events, self._topic = orders.events, orders.commands.name
            self._encode = lambda customer: orders._node.model.commands.encode(Place(customer))
        else:
            self.events = topic = app.topic("orders", key=str, value=Placed)
            self._topic = topic.name
            self._encode = lambda customer: topic.value_serde.encode(Placed(customer))

        async def call(event: Placed) -> Placed:
            await asyncio.sleep(0)
            return event

        paid = app.stream(self.events, name="pay", to="paid", independent=True)(call)
        shown = paid if is_paid_first else self.events
        if is_checked:
            shown = app.stream(shown, name="check", independent=True)(call)

        @app.table(shown, by="customer")
        def per_customer(count: int, event: Placed) -> int:
            return count + 1

        self.table = per_customer

    def order(self, simulation, partition, customer):
        keys = (b"o%d" % number for number in range(100))
        key = next(key for key in keys if partition_of(key, PARTITIONS) == partition)
        now_ms = simulation.cluster.clock.now_ms()
        simulation.write(self._topic, (key, self._encode(customer), now_ms, None, None))


def run(shop, seed):
    """Each partition gets an order, and then only one does. Returns the customers' counts."""
    with closing(WorkerSimulation(shop.app, seed)) as simulation:
        simulation.start_workers(1 + seed % 3)
        simulation.wait_for_group()
        for partition in range(PARTITIONS):
            shop.order(simulation, partition, "ada")
        for _ in range(3):
            simulation.run_for(3)
            shop.order(simulation, 0, "bob")
        simulation.run_for(20)
        assert not simulation.cluster.read("paid")
        reader = Reader(shop.table._as_node(), simulation.tables)
        return reader.values(["ada", "bob"], ReadOptions())


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("is_checked", [False, True], ids=["direct", "behind another call"])
@pytest.mark.parametrize("source", ["aggregate", "topic"])
def test_a_table_behind_by_gets_its_rows_while_a_call_beside_it_hangs(source, is_checked, seed):
    assert run(Shop(source, is_checked=is_checked), seed) == [PARTITIONS, 3]


@pytest.mark.parametrize("seed", range(3))
def test_a_table_behind_the_call_waits_for_it(seed):
    assert run(Shop("topic", is_paid_first=True), seed) == [None, None]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("by", [None, "customer"])
def test_idle_close_closes_the_windows_beside_a_call_that_hangs(by, seed):
    shop = Shop("topic")

    @shop.app.table(shop.events, by=by, window=fl.tumbling("1d"), idle_close="5s", emit="close")
    def per_day(count: int, event: Placed) -> int:
        return count + 1

    per_day.to("days")
    with closing(WorkerSimulation(shop.app, seed)) as simulation:
        simulation.start_workers(1 + seed)
        simulation.wait_for_group()
        shop.order(simulation, 0, "ada")
        simulation.run_for(30)
        assert [row.value() for row in simulation.cluster.read("days")] == [b"1"]
