"""A rebuild does not switch if records fail in the new version that did not fail in the live one."""

from contextlib import closing, contextmanager, nullcontext
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.errors import StateError
from flowlog.streams.topology.graph.names import failure_topic
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.migrations.earlier_data import as_of_02b56778
from tests.streams.simulation import commands
from tests.streams.simulation.shop import Shop

pytestmark = pytest.mark.thorough

POLICIES = pytest.mark.parametrize("on_error", [fl.dlq(), "skip"], ids=["dlq", "skip"])


def rebuild(simulation, app, **options):
    simulation.finish(simulation.command(commands.rebuild(simulation, app, **options)))
    simulation.settle()


@POLICIES
def test_as_many_failures_of_other_records_keep_the_old_version(on_error):
    with Shop(0, on_error=on_error, failing={1, 2, 3}) as shop:
        shop.sell(6)
        shop.settle()
        shop.failing[2] = {3, 4, 5}
        with pytest.raises(StateError, match=r"in shop: 2 in checked \(ValueError") as caught:
            rebuild(shop.simulation, shop.version(2), workers=2)
        assert caught.value.code == "REBUILD_FAILURES"
        shop.sell(2)
        shop.settle()
        shop.check_totals("shop", without={1, 2, 3})
        assert (shop.own_topics(), shop.open_letters("shop.v2")) == ({"shop"}, [])


@POLICIES
def test_a_record_that_always_failed_is_no_new_failure_in_any_later_version(on_error):
    with Shop(0, on_error=on_error, failing={2}) as shop:
        shop.failing[1].add(3)
        shop.sell(4)
        shop.settle()
        for version in 2, 3:
            rebuild(shop.simulation, shop.version(version))
        shop.check_totals("shop.v3", without={2})


def test_an_accepted_failure_can_be_replayed_and_is_new_if_it_then_fails_again():
    with Shop(0) as shop:
        shop.sell(4)
        shop.settle()
        shop.failing[2], shop.failing[3] = {3}, {3}
        rebuild(shop.simulation, shop.version(2), accepts_failures=True)
        shop.check_totals("shop.v2", without={3})
        shop.failing[2].clear()
        shop.letters.replay(shop.open_letters("shop.v2"), 30)
        shop.settle()
        shop.check_totals("shop.v2")
        shop.check_ledger()
        with pytest.raises(StateError, match="1 in checked"):
            rebuild(shop.simulation, shop.version(3))


@contextmanager
def having_read(app, topic, value):
    with closing(WorkerSimulation(app, 0, faults=Faults(slows_workers=False))) as simulation:
        simulation.start_workers(1)
        for number in range(10):
            row = b"k%d" % (number % 3), value, 1_700_000_000_000 + 500 * number, None, None
            simulation.write(topic, row)
            simulation.settle(0.25)
        yield simulation


@dataclass
class Order:
    cents: int


@dataclass
class TaxedOrder:
    cents: int
    tax: int


def fail(value: object) -> int:
    raise ValueError("no")


@pytest.mark.parametrize("on_error", ["skip", fl.dlq()], ids=["skip", "dlq"])
@pytest.mark.parametrize(
    ("failing", "problem"),
    [({2}, ""), ({2, 9}, "did not fail in shop: 1 in"), (range(6), "are not known to have failed")],
    ids=["as before", "a later record too", "most records"],
)
def test_a_record_that_an_earlier_release_has_skipped_is_no_new_failure(
    on_error, failing, problem, caplog
):
    def counting(version, on_error, failing):
        app = fl.App("shop", version=version, on_error=on_error, partitions=1)
        numbers = app.topic("numbers", value=int)
        numbers.filter(lambda n: n not in failing or fail(n), name="good").count(name="n").to("out")
        return app

    old = counting(1, "skip", {2})
    with closing(WorkerSimulation(old, 0, faults=Faults(slows_workers=False))) as simulation:
        admin, simulation.cluster.trims = simulation.admin, True

        def send(*numbers):
            for number in numbers:
                simulation.write(
                    "numbers", (b"k", b"%d" % number, admin.clock.now_ms(), None, None)
                )
            simulation.settle(0.5)

        simulation.start_workers(1)
        send(*range(6))
        # The release 02b56778 wrote no notes, and definitions without outputs.
        admin.delete_records(admin.end_offsets(admin.partitions([failure_topic("shop")])))
        simulation.stop_workers()
        simulation.run_for(120)
        as_of_02b56778(admin, simulation.cluster, "shop")
        simulation.start_workers(1)
        send()
        send(9)

        with pytest.raises(StateError, match=problem) if problem else nullcontext():
            rebuild(simulation, counting(2, on_error, failing))
        assert VersionLog(admin, "shop").refresh().live == (1 if problem else 2)
        assert ("before its notes began: 1" in caplog.text) == (not problem)
        if not problem and on_error != "skip":
            assert len(AppLetters(admin, "shop", None).read()) == 1


def test_a_new_required_field_stops_the_switch():
    def counting(version, kind):
        app = fl.App("shop", version=version, on_error=fl.dlq())
        app.topic("orders", value=kind).filter(bool, name="some").count(name="counts")
        return app

    with having_read(counting(1, Order), "orders", b'{"cents":1}') as simulation:
        with pytest.raises(StateError, match=r"10 in \w+ .*missing required field `tax`"):
            rebuild(simulation, counting(2, TaxedOrder))
        assert VersionLog(simulation.admin, "shop").refresh().live == 1


@POLICIES
@pytest.mark.parametrize("place", ["repartition", "table", "window", "renamed", "other branch"])
def test_an_earlier_failure_is_recognized_wherever_it_is(place, on_error):
    def failing(version):
        app = fl.App("shop", version=version, on_error=on_error, partitions=2)
        source = app.topic("orders", value=Order)
        if place == "repartition":

            @app.table(source.repartition(name="moved"))
            def totals(total: int, order: Order) -> int:
                return fail(order)

        elif place in ("table", "window"):
            options = {"window": fl.tumbling(1_000)} if place == "window" else {}
            app.stream(source.count(name="counts", **options))(fail).by(str, name="again").count(
                name="n"
            )
        else:
            app.stream(source, name=f"step{version}")(fail).count(name="n")
        if place == "other branch":
            source.filter(bool, name=f"step{3 - version}").to("out")
        return app

    with having_read(failing(1), "orders", b'{"cents":1}') as simulation:
        if place == "other branch":
            with pytest.raises(StateError, match="10 in step2"):
                rebuild(simulation, failing(2))
        else:
            rebuild(simulation, failing(2))
            assert simulation.cluster.read(failure_topic("shop.v2"))
