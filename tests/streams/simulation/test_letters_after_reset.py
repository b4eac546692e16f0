"""A reset keeps the letters of expired records. Their replays must not repeat a backfill."""

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.testing.workers import WorkerSimulation
from tests.streams.simulation import commands
from tests.streams.simulation.test_changes import ListSink, deploy
from tests.streams.simulation.test_resync import CALM

pytestmark = pytest.mark.thorough


def shop(*, fails, is_backfilled=True):
    app = fl.App("shop", partitions=1, on_error=fl.dlq())

    @app.stream(app.topic("in", key=str, value=int))
    def checked(number: int) -> int:
        if fails:
            raise ValueError(number)
        return number

    checked.count(name="first").to("first")
    if is_backfilled:
        checked.count(name="later", backfill=True).to("later")
        checked.to(ListSink(), name="copy", backfill=True)
    return app


@pytest.mark.parametrize("backfill_fails", [True, False])
def test_each_table_and_sink_gets_an_expired_record_once(backfill_fails):
    old = shop(fails=True, is_backfilled=False)
    with closing(WorkerSimulation(old, 0, faults=CALM)) as simulation:
        cluster = simulation.cluster
        simulation.write("in", (b"a", b"1", 1_000, None, None))
        deploy(simulation, old)
        deploy(simulation, new := shop(fails=backfill_fails))
        cluster.log("in", 0).start_offset = 1
        simulation.stop_workers()
        simulation.run_for(6)
        simulation.finish(simulation.command(commands.reset(new)))
        simulation.admin.delete_topic("later")
        for fails in True, False:  # A letter that fails again passes on what it knows.
            deploy(simulation, shop(fails=fails))
            letters = AppLetters(simulation.admin, "shop", None)
            letters.replay([one for one in letters.read() if not one.is_settled], 5)
            simulation.settle()
        for topic in "first", "later", "shop-copy-sink":
            assert [one.value() for one in cluster.read(topic)] == [b"1"], topic
