"""Scenarios of a rebuild on simulated workers, reduced from the seeds that found them."""

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.ports import BY_KEY
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.simulation import commands

WINDOWS = {
    "no window": None,
    "tumbling": fl.tumbling(1_000),
    "hopping": fl.hopping(1_000, every=500),
    "session": fl.session(500),
    "sliding": fl.sliding(1_000, grace=200),
}
LATE_RECORD = (b"z", 1), (b"a", 2), (b"z", 100), (b"a", 3), (b"z", 101)


def limited_counts(version, window):
    app = fl.App("clicks", version=version)
    options = {} if window is None else {"window": window}
    counts = app.topic("clicks", value=str).count(name="counts", emit=fl.every(30), **options)
    counts.to(app.topic("out", key=str if window is None else fl.Windowed[str], value=int))
    return app


def updates(window, *, is_rebuilt, records=LATE_RECORD):
    """The live version takes a record at a time, and the new one reads them all at once."""
    old = limited_counts(1, window)
    with closing(WorkerSimulation(old, 0, faults=Faults(slows_workers=False))) as simulation:
        simulation.start_workers(1)
        for key, time_ms in records:
            simulation.write("clicks", (key, b"", 5_000 + time_ms, None, None))
            simulation.settle(0.25)
        if is_rebuilt:
            rebuild = commands.rebuild(simulation, limited_counts(2, window))
            simulation.finish(simulation.command(rebuild))
            simulation.settle()
        simulation.write("clicks", (b"z", b"", 20_000, None, None))
        simulation.settle(0.25)
        records = simulation.cluster.read("out")
    return [(one.key(), one.value()) for one in records if one.key().startswith(b"a")]


@pytest.mark.parametrize("kind", WINDOWS)
def test_an_update_that_only_the_old_version_holds_back_is_not_lost(kind):
    expected = updates(WINDOWS[kind], is_rebuilt=False)
    assert b"2" in dict(expected).values()
    assert updates(WINDOWS[kind], is_rebuilt=True) == expected


@pytest.mark.parametrize("kind", WINDOWS)
def test_an_update_that_both_versions_hold_back_is_written_once(kind):
    found = updates(WINDOWS[kind], is_rebuilt=True, records=[(b"z", 1), (b"a", 2)])
    assert found
    assert len(found) == len(set(found))


def priced_orders(version):
    app = fl.App("prices", version=version, partitions=2)
    orders = app.topic("orders", value=int).repartition(name="moved")
    prices = app.table("prices", value=int)

    @app.join(orders, prices, history="1h", to=app.topic("out", value=int))
    def priced(order: int, price: int) -> int:
        return price

    return app


@pytest.mark.parametrize("late_worker", range(2))
def test_a_join_gets_its_rows_although_one_worker_stops_later(late_worker):
    """Both workers read orders, and one of them joins them all."""
    faults = Faults(slows_workers=False)
    with closing(WorkerSimulation(priced_orders(1), 0, faults=faults)) as simulation:
        prices, versions = [], VersionLog(simulation.admin, "prices")

        def sell():
            prices.append(price := b"%d" % len(prices))
            simulation.write("prices", (b"a", price, 10 * len(prices), None, None))
            simulation.write(
                "orders", (b"a", b"1", 10 * len(prices) + 1, None, None), len(prices) % 2
            )

        simulation.start_workers(2)
        sell()
        simulation.settle()
        command = simulation.command(commands.rebuild(simulation, priced_orders(2)))
        while versions.refresh().step != "stopping":
            assert len(prices) < 1_000, "the new version does not catch up"
            sell()
            simulation.run_for(0.1)
        simulation._slots[late_worker].due_s += 2
        for _ in range(20):
            sell()
            simulation.run_for(0.1)
        simulation.finish(command)
        simulation.settle()
        assert sorted(one.value() for one in simulation.cluster.read("out")) == sorted(prices)


JOINS = {
    "tables": {"how": "outer"},
    "foreign key": {"fk": lambda number: f"k{number}", "how": "left"},
    "streams": {"within": 50},
    "outer streams": {"within": 50, "how": "outer"},
}


def joined_sides(version, kind, moved):
    """The sides in `moved` reach the join through a repartition topic."""
    app, sides = fl.App("pairs", version=version, partitions=2), []
    for name in "left", "right":
        side = app.topic(name, key=str, value=int)
        side = side.repartition(name=f"moved-{name}") if name in moved else side
        sides.append(side if "streams" in kind else side.to_table(name=f"{name}-rows"))

    @app.join(*sides, to=app.topic("out", key=str, value=str), **JOINS[kind])
    def paired(left: int | None, right: int | None) -> str:
        return f"{left} {right}"

    return app


@pytest.mark.thorough
@pytest.mark.parametrize("late_worker", [0, pytest.param(1, marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    "moved", ["left", *(pytest.param(x, marks=pytest.mark.slow) for x in ("", "left right"))]
)
@pytest.mark.parametrize("kind", JOINS)
def test_each_pair_is_joined_although_its_sides_stop_at_uneven_offsets(kind, moved, late_worker):
    old, new = (joined_sides(version, kind, moved) for version in (1, 2))
    with closing(WorkerSimulation(old, 0, faults=Faults(slows_workers=False))) as simulation:
        pairs, versions = [], VersionLog(simulation.admin, "pairs")

        def send_pair():
            number = len(pairs)
            pairs.append(b"%d %d" % (number, number))
            for side, topic in enumerate(("left", "right")):
                row = b"k%d" % number, b"%d" % number, 1_000 + 100 * number, None, None
                simulation.write(topic, row, side if topic in moved else BY_KEY)
            simulation.run_for(0.1)

        simulation.start_workers(2)
        simulation.settle()
        command = simulation.command(commands.rebuild(simulation, new))
        while versions.refresh().step != "stopping":
            assert len(pairs) < 1_000, "the new version does not catch up"
            send_pair()
        simulation._slots[late_worker].due_s += 2
        for _ in range(25):
            send_pair()
        simulation.finish(command)
        simulation.settle()
        results = [(one.key(), one.value()) for one in simulation.cluster.read("out")]
        if "streams" not in kind:
            results = dict(results).items()
        assert sorted(value for _, value in results) == sorted(pairs)


def test_a_new_join_may_bring_a_table_into_the_task_of_a_window():
    """In the live version, the table has a task and a stream time of its own."""

    def shop(version):
        app = fl.App("shop", version=version, partitions=1)
        orders, names = app.topic("orders", value=int), app.table("names", value=int)
        orders.count(name="seen", window=fl.tumbling(1_000), emit="close").to("out")
        if version == 2:
            app.join(orders, names, name="named")(lambda order, _: order)
        return app

    with closing(WorkerSimulation(shop(1), 0, faults=Faults(slows_workers=False))) as simulation:
        simulation.start_workers(1)
        for topic, time_ms in ("names", 1_000), ("orders", 5_000), ("orders", 6_000):
            simulation.write(topic, (b"a", b"1", time_ms, None, None))
        simulation.settle()
        simulation.finish(simulation.command(commands.rebuild(simulation, shop(2))))
        simulation.write("orders", (b"a", b"1", 9_000, None, None))
        simulation.settle()
        assert [one.value() for one in simulation.cluster.read("out")] == [b"1", b"1"]
