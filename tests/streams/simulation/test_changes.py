"""Code changes on simulated workers: what is refused, and what the advised commands lead to."""

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError
from flowlog.testing.workers import WorkerSimulation
from tests.io.test_connectors import ListSink
from tests.streams.simulation import commands
from tests.streams.simulation.test_resync import CALM, latest, start


def deriving(step=None, version=1):
    app = fl.App("shop", partitions=2, version=version)
    counts = app.topic("in", key=str, value=int).count(name="counts")
    if step:
        step(counts)
    return app


def filtered(counts):
    counts.filter(lambda n: n < 2, name="derived").to("out")


def regrouped(counts):
    counts.group_by(lambda n: n % 2, name="by", key=int).count(name="derived").to("out")


@pytest.mark.parametrize("step", [filtered, regrouped])
def test_a_derived_table_that_was_removed_does_not_start_on_its_old_rows(step):
    with deriving(step).test() as t:
        t.send("in", 1, key="a")
        t.deploy(deriving(step))
        t.deploy(deriving())
        t.send("in", 1, key="a")
        with pytest.raises(FlowlogError, match="has run without derived"):
            t.deploy(deriving(step))


def sinking(sink, below, **options):
    app = fl.App("shop", partitions=2)
    kept = app.topic("in", key=str, value=int).filter(lambda n: n < below, name="kept")
    kept.count(name="counts", **options).to(sink)
    return app


def deploy(simulation, app):
    simulation.deploy(app)
    simulation.start_workers(1)
    simulation.settle(3)


@pytest.mark.parametrize(("has_code", "window"), [(False, None), (True, fl.tumbling(1_000))])
def test_after_a_reset_the_sink_of_a_table_lacks_the_rows_that_are_gone(has_code, window):
    sink = ListSink()
    old, new = sinking(sink, 20, window=window), sinking(sink, 3, window=window)
    with closing(WorkerSimulation(old, 0, faults=CALM, runs_connectors=True)) as simulation:
        start(simulation)
        simulation.settle(3)
        assert len(latest(sink.rows)) >= 7
        simulation.stop_workers()
        simulation.finish(simulation.command(commands.reset(new, has_code=has_code)))
        deploy(simulation, new)
        places = {
            (x.key(), x.partition()) for x in simulation.cluster.read("shop-counts-list-sink")
        }
    assert list(latest(sink.rows).values()) == [1, 1, 1]
    assert len(places) == len(dict(places)) >= 7
