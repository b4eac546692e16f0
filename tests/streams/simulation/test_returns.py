"""Tables and sinks that are removed for a while, on simulated workers."""

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError
from flowlog.testing.workers import WorkerSimulation
from tests.streams.life.outside import Database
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
    simulation.run_for(6)  # A killed worker leaves its group.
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


def copying(target=None, version=1, topic=None):
    app = fl.App("shop", partitions=1, version=version)
    rows = app.table("rows", key=str, value=int)
    if topic:
        rows.to(topic)
    if target:
        rows.to(target, name="copy")
    return app


@pytest.mark.parametrize("way", ["restart", "rebuild", "rollback"])
def test_a_sink_that_comes_back_is_refused_until_its_target_is_written_anew(way):
    target = Database(lambda: None)
    back = copying(target, 2 if way == "rebuild" else 1)
    with closing(WorkerSimulation(copying(target), 0, faults=CALM, runs_connectors=True)) as site:

        def write(**rows):
            for key, value in rows.items():
                site.write("rows", (key.encode(), value, 1_000, None, None))
            site.settle(3)

        def bring_back():
            if way == "restart":
                deploy(site, back)
            else:
                run(site, commands.rebuild(site, back, kind=way))

        site.exits = []
        site.start_workers(1)
        write(gone=b"1", changed=b"1")
        if way == "rollback":
            run(site, commands.rebuild(site, copying(version=2)))
        else:
            deploy(site, copying(topic="out" if way == "restart" else None))
        write(gone=None, changed=b"2")
        site.run_for(6)
        if way == "restart":  # This resync does not count: a worker without the sink takes it.
            run(site, commands.resync_sink(back, "copy"))
            site.settle(12)
        with pytest.raises(FlowlogError, match="has run without sink copy") as caught:
            bring_back()
        assert caught.value.try_command == "flowlog sink resync APP copy"
        site.exits.clear()
        run(site, commands.resync_sink(back, "copy"))
        bring_back()
        site.settle(12)
    assert dict(target.rows) == {"changed": 2}


@pytest.mark.parametrize("is_blank", [False, True])
def test_a_target_restored_to_before_the_sinks_absence_is_written_anew(is_blank):
    target = Database(lambda: None)
    app, blank = copying(target), target.dump()
    with closing(WorkerSimulation(app, 0, faults=CALM, runs_connectors=True)) as site:
        site.start_workers(1)
        site.write("rows", (b"gone", b"1", 1_000, None, None))
        site.settle(3)
        dump = blank if is_blank else target.dump()
        deploy(site, copying())
        site.write("rows", (b"gone", None, 1_000, None, None))
        site.write("rows", (b"new", b"2", 1_000, None, None))
        site.settle(6)

        def stop():
            site.stop_workers()
            site.run_for(20)

        def start():
            deploy(site, app)
            site.settle(12)

        stop()
        run(site, commands.resync_sink(app, "copy"))
        start()
        stop()
        target.restore(dump)
        with pytest.raises(FlowlogError, match="from before the app ran without the sink"):
            start()
        stop()
        run(site, commands.resync_sink(app, "copy"))
        start()
    assert dict(target.rows) == {"new": 2}


@pytest.mark.parametrize(("value", "backfill"), [(1, False), (0, False), (1, True)])
def test_a_sink_that_had_written_nothing_returns_and_gets_the_rows(value, backfill):
    def shop(target=None):
        app = fl.App("shop", partitions=1)
        positive = app.table("rows", key=str, value=int).filter(bool, name="positive")
        if target:
            positive.to(target, name="copy", backfill=backfill)
        return app

    app = shop(target := Database(lambda: None))
    with closing(WorkerSimulation(app, 0, faults=CALM, runs_connectors=True)) as site:
        site.exits = []
        site.start_workers(1)
        site.write("rows", (b"key", b"0", 1_000, None, None))
        site.settle(3)
        deploy(site, shop())
        for number in 2, value:
            site.write("rows", (b"key", b"%d" % number, 1_000, None, None))
        site.settle(6)
        deploy(site, app)
        site.settle(12)
    assert dict(target.rows) == ({"key": 1} if value else {})


@pytest.mark.parametrize("way", ["rolling", "resync"])
def test_a_sink_that_had_written_nothing_gets_each_row_once(way, caplog):
    def shop(target=None):
        app = fl.App("shop", partitions=4)
        rows = app.table("rows", key=str, value=int)
        if target:
            rows.to(target, name="copy")
        return app

    app, rows = shop(target := Database(lambda: None)), dict.fromkeys("abcdefghijkl", 1)
    with closing(WorkerSimulation(app, 0, faults=CALM, runs_connectors=True)) as site:
        site.start_workers(1)
        site.settle(3)
        site.deploy(shop())
        site.start_workers(2)
        for key in rows:
            site.write("rows", (key.encode(), b"1", 1_000, None, None))
        site.settle(6)
        if way == "resync":
            site.stop_workers()
            site.run_for(20)
            run(site, commands.resync_sink(app, "copy"))
            deploy(site, app)
        else:
            site.deploy(app, is_rolling=True)
        site.run_for(30)
        site.settle(12)
        deploy(site, app)
        assert len(site.cluster.read("shop-copy-sink")) == len(rows)
    assert dict(target.rows) == rows
    assert "is back" not in caplog.text


def test_a_sink_of_windows_that_had_written_nothing_returns_with_a_warning(caplog):
    def shop(target=None):
        app = fl.App("shop", partitions=1)
        counts = app.topic("in", key=str, value=int).count(name="counts", window=fl.tumbling("1s"))
        if target:
            counts.to(target, name="copy")
        return app

    app = shop(target := Database(lambda: None))
    with closing(WorkerSimulation(app, 0, faults=CALM, runs_connectors=True)) as site:
        deploy(site, app)
        count_once(site, shop())
        deploy(site, app)
        assert "Only a reset computes the windows that have expired" in caplog.text
        run(site, commands.resync_sink(app, "copy"))
        site.settle(12)
    assert list(dict(target.rows).values()) == [1]


def test_a_sink_that_was_added_late_and_wrote_nothing_returns_with_a_warning(caplog):
    def shop(target=None):
        app = fl.App("shop", partitions=1)
        rows = app.table("rows", key=str, value=int)
        if target:
            rows.to(target, name="copy")
        return app

    app = shop(target := Database(lambda: None))
    with closing(WorkerSimulation(shop(), 0, faults=CALM, runs_connectors=True)) as site:
        site.start_workers(1)
        site.write("rows", (b"old", b"1", 1_000, None, None))
        site.settle(3)
        for code in app, shop():
            deploy(site, code)
            site.settle(6)
        assert "is back" not in caplog.text
        deploy(site, app)
        site.write("rows", (b"new", b"2", 1_000, None, None))
        site.settle(12)
        assert "sink copy is back, and lacks the rows" in caplog.text
        assert dict(target.rows) == {"new": 2}
        run(site, commands.resync_sink(app, "copy"))
        site.settle(12)
    assert dict(target.rows) == {"old": 1, "new": 2}
