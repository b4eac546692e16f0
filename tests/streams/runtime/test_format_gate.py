"""When an upgraded app begins a new format. A worker with `OLD_LAYOUTS` stands for an earlier release."""

from contextlib import closing

import pytest
from msgspec.structs import replace

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.errors import FlowlogError
from flowlog.streams import formats
from flowlog.streams.control.commands.finish_upgrade import finish_upgrade
from flowlog.streams.runtime import format_gate
from flowlog.streams.runtime.format_gate import OLD_LAYOUTS
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.testing.workers import WorkerSimulation
from tests.streams.simulation.test_resync import CALM

WAIT_S, NEXT = 60, formats.NEWEST_FORMAT + 1


def visits(*, has_sessions=True):
    app = fl.App("app", partitions=2)
    clicks = app.topic("clicks", key=str, value=int)
    clicks.count(name="clicked")
    app.topic("idle", key=str, value=int).to("copy")
    if has_sessions:
        clicks.count(name="visits", window=fl.session("5s"))
    return app


class Site:
    def __init__(self, simulation, monkeypatch):
        self.simulation, self._monkeypatch = simulation, monkeypatch
        self.admin, self.run_for = simulation.admin, simulation.run_for

    def restart(self, *, is_old=False, app=None):
        self._monkeypatch.setenv(OLD_LAYOUTS, "1" * is_old)
        self.simulation.deploy(app or visits())
        self.simulation.start_workers(1)
        self.simulation.settle(0.5)

    def click(self):
        """The formats of the commits afterwards."""
        self.simulation.write("clicks", (b"a", b"1", 20_000, None, None))
        self.simulation.settle(0.5)
        return {one.format for one in self.admin.positions("app").values()}

    def allows(self, number):
        [session] = self.simulation.sessions()
        return session.context.formats.allows(number)


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(format_gate, "UPGRADE_WAIT_MS", 1_000 * WAIT_S)
    with closing(WorkerSimulation(visits(), 0, faults=CALM)) as simulation:
        yield Site(simulation, monkeypatch)


def test_a_new_app_does_not_wait_even_if_it_gets_a_use_for_the_format_later(site):
    site.restart(app=visits(has_sessions=False))
    assert site.click() == {2}
    site.restart()
    assert site.click() == {5}


def test_a_gathered_view_runs_at_once_and_its_format_begins_after_the_wait(site):
    def made(*, has_view):
        app = visits(has_sessions=False)
        app.table("sizes", value=int)
        if has_view:
            app.view("most", "select max(value) as most from sizes", backfill=True)
        return app

    site.restart(is_old=True, app=made(has_view=False))
    site.restart(app=made(has_view=True))
    assert max(site.click()) < formats.PACKED_FORMAT
    assert ("app-flowlog-views-repartition", 0) in site.admin.positions("app")
    site.run_for(WAIT_S + 6)
    assert site.click() == {formats.VIEWS_FORMAT}


def test_a_sorter_stores_packs_only_after_the_wait(site):
    def rows_after_a_burst():
        for _ in range(100):
            site.simulation.write("clicks", (b"a", b"1", 20_000, None, None))
        site.simulation.settle(0.5)
        tasks = [x for one in site.simulation.sessions() for x in one.tasks.running.values()]
        stores = [task.stores.get("sorted") for task in tasks]
        return sum(len(list(one.scan(b"", None))) for one in stores if one)

    app = fl.App("app", partitions=2)
    app.topic("clicks", key=str, value=int).in_order(grace="1h", name="sorted").to("sorted")
    site.restart(is_old=True, app=app)
    assert site.click() == {2}
    site.restart(app=app)
    assert rows_after_a_burst() == 101
    site.run_for(WAIT_S + 6)
    assert rows_after_a_burst() == 102
    assert site.click() == {6}


@pytest.mark.thorough
def test_the_wait_outlasts_restarts_and_begins_again_when_an_earlier_worker_returns(site, caplog):
    caplog.set_level("INFO")
    for _ in range(2):
        site.restart(is_old=True)
        assert site.click() == {2}
        site.restart()
        site.run_for(0.6 * WAIT_S)
        assert site.click() == {2}
    assert "begin in 1m, and then" in caplog.text
    site.restart()
    site.run_for(0.5 * WAIT_S)
    assert site.click() == {5}
    assert site.allows(5)


@pytest.mark.thorough
def test_the_command_ends_the_wait_of_one_upgrade(site):
    with pytest.raises(FlowlogError, match="app has no commits"):
        finish_upgrade(site.admin, "app")
    for _ in range(2):
        site.restart(is_old=True)
        assert site.click() == {2}
        with pytest.raises(FlowlogError, match="has made the last commit of"):
            finish_upgrade(site.admin, "app")
        site.restart()
        site.run_for(6)
        assert site.click() == {2}
        finish_upgrade(site.admin, "app")
        site.run_for(8)
        assert site.click() == {5}


@pytest.mark.thorough
def test_no_format_begins_while_a_task_has_an_earlier_worker(site, monkeypatch):
    positions, changes = MemoryAdmin.positions, {"reads": 0, "layouts": 0, "format": 2}

    def with_other_worker(admin, group):
        found = positions(admin, group)
        return found | {("idle", 0): replace(found["idle", 0], **changes)}

    site.restart(is_old=True)
    monkeypatch.setattr(MemoryAdmin, "positions", with_other_worker)
    site.restart()
    site.run_for(2 * WAIT_S)
    assert site.click() == {2}
    changes["reads"] = 5  # Until that task has the number, an earlier release could start it.
    site.run_for(6)
    assert site.click() == {2, 5}
    assert not site.allows(5)
    changes["format"] = 5
    site.run_for(1)
    assert site.allows(5)


@pytest.mark.thorough
def test_a_later_format_waits_too_and_then_locks_this_release_out_for_good(site, monkeypatch):
    site.restart()
    assert site.click() == {5}
    with monkeypatch.context() as later_release:
        later_release.setattr(formats, "NEWEST_FORMAT", NEXT)
        site.restart()
        assert (site.allows(5), site.allows(NEXT)) == (True, False)
        site.run_for(WAIT_S)
        assert not site.allows(NEXT)
        site.run_for(1)
        assert site.allows(NEXT)
        site.restart()  # This worker does not ask.
        assert site.click() == {NEXT}
        site.simulation.stop_workers()
    with pytest.raises(formats.NewerFormatError):
        site.admin.positions("app")


@pytest.mark.thorough
def test_a_run_with_a_broker_of_its_own_does_not_wait(tmp_path, monkeypatch):
    for switch, number in ("1", 2), ("", 5):
        monkeypatch.setenv(OLD_LAYOUTS, switch)
        visits().run_once(data_dir=tmp_path)
        with fl.Broker(data_dir=tmp_path / "broker") as broker:
            positions = admin_of(Cluster(ClientSettings(broker.bootstrap))).positions("app")
        assert {one.format for one in positions.values()} == {number}
