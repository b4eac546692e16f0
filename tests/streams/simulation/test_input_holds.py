"""Only the current inputs of a live or building version, and of its sinks, are held."""

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.cli.diagnose.doctor.held_input import check_group
from flowlog.streams.transports.memory.admin import MemoryAdmin
from tests.streams.control.bench import failing
from tests.streams.simulation import commands
from tests.streams.simulation.mirror import PickyTarget
from tests.streams.simulation.test_absence import BUILT_IN
from tests.streams.simulation.test_input_gaps import Site, summing

DAY_S = 86_400


class HoldingSite(Site):
    def __init__(self, app):
        super().__init__(app, runs_connectors=True)
        self.cluster.keeps_unread_records, self.cluster.defaults = True, BUILT_IN

    def held(self):
        return {name: set(group.held) for name, group in self.cluster.groups.items() if group.held}

    def restart(self, app):
        self.deploy(app)
        self.run_for(6)
        self.work()


@pytest.fixture
def site():
    with closing(HoldingSite(summing())) as site:
        site.work(1)
        yield site


def with_sink(site):
    app = summing()
    app.topics["in"].to(PickyTarget(site), name="copy")
    return app


def test_an_input_is_held_while_the_code_reads_it_and_a_global_table_never(site):
    app = summing()
    app.topic("more", value=int).to("copies")
    app.global_table("rates", value=int)
    site.restart(app)
    assert site.held() == {"a": {"in", "more"}}
    site.restart(summing())
    assert site.held() == {"a": {"in"}}


def test_an_app_that_has_no_tasks_left_holds_nothing(site):
    site.deploy(fl.App("a"))
    site.run_for(6)
    site.start_workers(1)
    site.run_for(1)
    assert site.held() == {}


def test_a_worker_that_fails_before_it_joins_leaves_no_hold():
    app = summing()

    @app.resource
    def database() -> dict:
        raise ValueError("no database")

    with closing(HoldingSite(app)) as site:
        with pytest.raises(Exception, match="no database"):
            site.work()
        assert site.held() == {}


def test_a_reset_releases_the_input_until_the_next_start(site):
    site.stop()
    site.run(commands.reset(summing()))
    assert site.held() == {}
    site.work()
    assert site.held() == {"a": {"in"}}


def test_the_hold_follows_a_rebuild_and_its_rollback(site):
    site.run(commands.rebuild(site, summing(2), holds=True))
    assert site.held() == {"a": {"in"}, "a.v2": {"in"}}
    site.run(commands.promote(site, summing(2)))
    assert site.held() == {"a.v2": {"in"}}
    site.run(commands.rollback(site, summing()))
    assert site.held() == {"a": {"in"}}


def test_an_output_that_a_rebuild_adds_to_a_table_is_compacted(site):
    app = summing(2)
    app.topics["in"].count(name="seen").to("counts")
    site.run(commands.rebuild(site, app))
    assert site.admin.topic_settings("counts")["cleanup.policy"] == "compact"


def test_an_aborted_rebuild_holds_nothing(site):
    site.run(commands.rebuild(site, summing(2), holds=True))
    site.run(commands.abort(site, summing(2)))
    assert site.held() == {"a": {"in"}}


def test_an_aborted_rollback_holds_nothing(site):
    site.run(commands.rebuild(site, summing(2)))
    rollback = site.command(commands.rollback(site, summing()))
    for _ in range(200):
        if "a" not in site.held():
            site.run_for(0.02)
    rollback.kill()
    assert site.held().keys() == {"a", "a.v2"}
    site.run(commands.abort(site, summing()))
    assert site.held() == {"a.v2": {"in"}}


@pytest.mark.parametrize("how", ["command", "deploy"])
def test_a_sink_holds_its_topic_until_it_is_removed(site, how):
    site.admin.set_held_topics("a.eu.copy-sink", ["in"])  # of the app a.eu
    site.admin.set_offsets("a.eu.copy-sink", dict.fromkeys(site.admin.partitions(["in"]), 0), {})
    site.restart(app := with_sink(site))
    assert site.held()["a.copy-sink"] == {"in"}
    if how == "command":
        site.stop()
        site.run(commands.remove_connector(app, "copy"))
    else:
        site.restart(summing())
    assert site.held().keys() == {"a", "a.eu.copy-sink"}


@pytest.mark.parametrize("request_name", ["held_topics", "set_held_topics"])
def test_a_worker_that_may_not_hold_its_input_warns_and_runs(request_name, monkeypatch, caplog):
    monkeypatch.setattr(MemoryAdmin, request_name, failing("NOT_ALLOWED"))
    with closing(HoldingSite(summing())) as site:
        assert site.work(1) == 1
    assert "retention may delete records that group a has not read" in caplog.text


def test_a_cluster_without_holds_gets_no_request_for_one(monkeypatch, caplog):
    monkeypatch.setattr(MemoryAdmin, "set_held_topics", failing("INVALID_CONFIG"))
    with closing(Site(summing())) as site:
        assert site.work(1) == 1
    assert caplog.text == ""


@pytest.mark.parametrize(
    ("unread", "days", "settings", "is_named"),
    [
        ([2], 8, {}, True),
        ([2], 6, {}, False),
        ([], 8, {}, False),
        ([2], 8, {"retention.ms": "1000"}, False),
        ([2], 8, {"cleanup.policy": "compact"}, False),
    ],
)
def test_the_doctor_names_a_hold_beyond_the_retention(site, unread, days, settings, is_named):
    site.stop()
    site.send(*unread)
    site.admin.alter_topic("in", settings)
    site.cluster.clock.advance(days * DAY_S)
    commands_to_try = [finding.try_command for finding in check_group(site.admin, "a")]
    assert commands_to_try == ["flowlog groups delete a"] * is_named
