"""Tables that are removed for a while, on simulated workers."""

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError
from flowlog.testing.workers import WorkerSimulation
from tests.streams.simulation import commands
from tests.streams.simulation.test_changes import deploy, deriving, filtered, regrouped
from tests.streams.simulation.test_resync import CALM

pytestmark = pytest.mark.thorough


@pytest.fixture
def simulation():
    with closing(WorkerSimulation(deriving(), 0, faults=CALM)) as simulation:
        yield simulation


def count_once(simulation, app):
    deploy(simulation, app)
    simulation.write("in", (b"a", b"1", 1_000, None, None))
    simulation.settle()


def run(simulation, command):
    simulation.finish(simulation.command(command))


def test_a_rebuild_deletes_the_rows_that_went_while_the_table_was_removed(simulation):
    count_once(simulation, deriving(filtered))
    count_once(simulation, deriving())
    run(simulation, commands.rebuild(simulation, deriving(filtered, 2), tables=["derived"]))
    assert [one.value() for one in simulation.cluster.read("out")] == [b"1", None]


@pytest.mark.parametrize("step", [filtered, regrouped])
def test_a_reset_deletes_the_topics_of_a_removed_table(simulation, step):
    count_once(simulation, deriving(step))
    count_once(simulation, deriving())
    simulation.stop_workers()
    run(simulation, commands.reset(deriving()))
    assert not [one for one in simulation.cluster.topics if "derived" in one or "-by-" in one]


def test_a_rollback_advises_a_rebuild_if_a_kept_table_was_removed(simulation):
    def with_other(version):
        app = deriving(version=version)
        app.topic("more", key=str, value=int).count(name="other")
        return app

    count_once(simulation, with_other(1))
    run(simulation, commands.rebuild(simulation, with_other(2), tables=["other"]))
    later = fl.App("shop", partitions=2, version=2)
    later.topic("in", key=str, value=int).to("copy")
    count_once(simulation, later)
    with pytest.raises(FlowlogError, match="counts cannot be copied back") as caught:
        run(simulation, commands.rollback(simulation, with_other(1)))
    assert "version=3, and run flowlog app rebuild" in caught.value.hint
