"""`flowlog app forget` under traffic and faults, and the commands that read history afterwards."""

import json
from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.control.logs.erasure_log import ErasureLog
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.transports.memory.machine import Killed
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.simulation.commands import forget, rebuild, repartition, reset, rollback
from tests.streams.simulation.shop import Shop
from tests.streams.test_erasable_aggregates import diary

pytestmark = pytest.mark.thorough

CHOSEN = "direct", "one-exchange", "two-exchanges"
SEEDS = [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 30))]


def customer(order: int) -> str:
    return str(order % 2)


def product(order: int) -> str:
    return str(order % 3)


def lists(version=1):
    """Each table lists the orders of a key. Customers and products have the same names."""
    app = fl.App("shop", version=version, partitions=2)
    orders = app.topic("orders", key=str, value=int)

    @app.stream(orders.group_by(product, name="by-product"))
    def numbered(order: int, count: fl.State[int]) -> int:
        count.value = (count.value or 0) + 1
        return order

    def add(known: list[int], order: int) -> list[int]:
        return sorted([*known, order])

    app.table(orders, name="direct")(add)
    app.table(orders, by=customer, name="one-exchange")(add)
    app.table(numbered, by=customer, name="two-exchanges")(add).to("out")
    app.table(orders, by=product, name="products")(add)
    return app


def rows(simulation, topic):
    last = {x.key(): x.value() for x in simulation.cluster.read(topic) if x.key() != INPUTS_KEY}
    return {key.decode(): json.loads(value) for key, value in last.items() if value is not None}


def run(simulation, command):
    return simulation.finish(simulation.command(command))


def stop(simulation):
    simulation.stop_workers()
    simulation.run_for(60)  # Killed workers leave the group.


def grow(simulation, app):
    stop(simulation)
    run(simulation, repartition(app, 4))
    simulation.start_workers(2)
    simulation.settle()


@pytest.mark.parametrize("seed", SEEDS)
def test_all_tables_have_exactly_the_records_after_the_cut_also_when_recomputed(seed):
    app, sold, bounds = lists(), [], []
    with closing(WorkerSimulation(app, seed)) as simulation:

        def sell():
            sold.append(order := len(sold))
            simulation.write(
                "orders", (customer(order).encode(), b"%d" % order, 10_000, None, None)
            )

        def command(admin):
            admin.clock.sleep(1)
            bounds.append(len(sold))
            forget(app, "1", CHOSEN)(admin)
            bounds.append(len(sold))

        simulation.start_workers(2)
        simulation.settle(0.5)
        if seed % 3 == 1:
            grow(simulation, app)
        for n in range(100):
            simulation.plan(n / 20, sell)
        running = simulation.command(command)
        if fault_count := seed % 5:
            simulation.disturb(4, fault_count)
        simulation.finish(running)
        sell(), sell()
        simulation.settle()

        [cut] = ErasureLog(simulation.admin, "shop").read().cuts
        own = [x for x in simulation.cluster.read("orders") if x.key() == b"1"]
        new = [int(x.value()) for x in own if x.offset() >= cut.ends["orders"][1][x.partition()]]
        assert bounds[0] <= new[0] <= bounds[1] + 1

        def check(name):
            for topic in "out", *(f"{name}-{table}-changelog" for table in CHOSEN):
                assert rows(simulation, topic) == {"0": sold[::2], "1": new}, topic
            assert rows(simulation, f"{name}-products-changelog")["1"] == sold[1::3]

        check("shop")
        if seed % 3 == 2:
            grow(simulation, app)
        if seed % 2:
            run(simulation, rebuild(simulation, app := lists(2)))
        else:
            stop(simulation)
            run(simulation, reset(app))
            simulation.start_workers(1)
        simulation.settle()
        check(app.topology().app)


@pytest.mark.parametrize("changes", [1, 2, 3, 4])
def test_a_killed_command_is_run_again_and_the_sink_gets_the_delete(changes):
    with Shop(changes, failing={3, 4}) as shop:  # Order 3 is ada's, and order 4 is bob's.
        shop.sell(6)
        shop.settle()
        killed = shop.simulation.command(forget(shop.app, "ada"), dies_after=changes)
        shop.simulation.settle()
        assert isinstance(killed.outcome.exception(), Killed)
        shop.run(forget(shop.app, "ada"))
        shop.run(forget(shop.app, "odd", ["totals"]))
        shop.simulation.settle()
        assert [letter.key for letter in shop.open_letters("shop")] == [b"bob"]
        assert dict(shop.totals.rows) == {"odd": None, "even": 8}
        assert rows(shop.simulation, "shop-rates-changelog") == {"bob": 1, "cy": 1}


@pytest.mark.parametrize("seed", SEEDS[1:10])
def test_a_rebuild_reads_the_events_that_were_not_erased(seed):
    with closing(
        WorkerSimulation(diary().app, seed, faults=Faults(slows_workers=False))
    ) as simulation:

        def say():
            for key in b"ada", b"bob":
                now_ms = simulation.cluster.clock.now_ms()
                simulation.write(
                    "diary-notes-commands", (key, b'{"type":"Say","text":"x"}', now_ms, None, None)
                )

        simulation.start_workers(2)
        say()
        simulation.settle(0.5)
        say()
        running = simulation.command(forget(diary().app, "ada"))
        simulation.disturb(3, 3)
        simulation.finish(running)
        say()
        simulation.settle()
        if seed % 2:
            grow(simulation, diary().app)
        run(simulation, rebuild(simulation, diary(version=2).app))
        say()
        simulation.settle()
        assert rows(simulation, "diary.v2-counts-changelog") == {"ada": 2, "bob": 4}
        assert len([x for x in simulation.cluster.read("diary-notes-secrets") if x.value()]) == 3


@pytest.mark.parametrize("tables", [(), ("two-exchanges",)])
def test_a_rollback_brings_no_old_record_back_and_keeps_the_new_ones(tables):
    with closing(WorkerSimulation(lists(), 0)) as simulation:

        def sell(*orders):
            for order in orders:
                row = customer(order).encode(), b"%d" % order, 10_000, None, None
                simulation.write("orders", row)
            simulation.settle()

        simulation.start_workers(1)
        sell(0, 1)
        run(simulation, rebuild(simulation, lists(2), tables=tables))
        sell(2, 3)
        run(simulation, forget(lists(2), "1", CHOSEN))
        sell(4, 5)
        run(simulation, rollback(simulation, lists()))
        sell(6, 7)
        for topic in "out", *(f"shop-{table}-changelog" for table in CHOSEN):
            assert rows(simulation, topic) == {"0": [0, 2, 4, 6], "1": [5, 7]}, topic
