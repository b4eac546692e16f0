"""What the console cannot find out, it does not show as zero, as empty or as healthy.

Each test takes its own sample, and the routes see only that one.
"""

import socket
import threading
from contextlib import closing
from dataclasses import replace

import pytest

from flowlog.broker.embedded import Broker
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.groups import GroupSummary, alter_offsets
from flowlog.client.lag.unread import Unread
from flowlog.client.offsets import Partition
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import Address, ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.console import activities, sample
from flowlog.console.api import groups as group_routes
from flowlog.console.api.apps import show_app
from flowlog.console.api.brokers import list_brokers
from flowlog.console.api.home import _of_groups, _of_workers, home
from flowlog.console.api.letters import list_letters
from flowlog.console.api.topics import show_topic
from flowlog.console.context import Context
from flowlog.console.sample import GroupSample, Lag
from flowlog.console.sampler import _numbers
from flowlog.errors import FlowlogError
from flowlog.streams.activity.connector_status import ConnectorStatus
from flowlog.streams.activity.report import STUCK, TaskReport, WorkerReport
from flowlog.streams.activity.summary import WorkerActivity, summarize
from tests.console.world import broker_with_set_aside_records, write

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def cluster():
    """The app `shop` has read all of orders-0, and three records wait for it in orders-1."""
    with Broker() as broker:
        cluster = Cluster(ClientSettings(broker.bootstrap))
        create_topic(cluster, NewTopic("orders", 2))
        write(cluster, "orders", *[OutgoingRecord(None, b"1", partition=1)] * 3)
        parts = [Partition("orders", number) for number in (0, 1)]
        metadata = dict.fromkeys(parts, sample.APP_COMMIT)
        cluster.retry(lambda: alter_offsets(cluster, "shop", dict.fromkeys(parts, 0), metadata))
        yield cluster


def looking_at(cluster, change=lambda catalog: catalog):
    """A console that has sampled the cluster twice."""
    context = Context(cluster.settings, "auto", (), threading.Event())
    catalog = change(context.catalog.read())
    taken = sample.take_sample(cluster, catalog, sample.take_sample(cluster, catalog, None))
    context.sampler.latest = context.sampler.peek = lambda: taken
    return context


def refuse(*_):
    raise ClientError("no answer", code="TIMED_OUT")


def texts(context):
    return [one["text"] for one in home(context)["problems"]]


def test_a_lag_that_lacks_a_partition_is_unknown(cluster):
    def without_a_leader(catalog):
        first, second = catalog.topics["orders"]
        orders = first, second._replace(leader=None)
        return replace(catalog, topics={**catalog.topics, "orders": orders})

    whole, partial = looking_at(cluster), looking_at(cluster, without_a_leader)
    assert whole.sampler.latest().groups["shop"].lag().lag == 3
    group = partial.sampler.latest().groups["shop"]
    assert group.lag() == group.lag("orders") == Lag()
    assert [home(one)["knows_lags"] for one in (whole, partial)] == [True, False]


@pytest.mark.parametrize(
    ("lags", "detail"),
    [
        ({Partition("orders", 0): Unread(3, 1.0, False, 9)}, "There are 3 unread records."),
        ({Partition("orders", 0): Unread(0, 0.0, False, 9)}, "There are 0 unread records."),
        ({}, "Its lag is not known."),
    ],
)
def test_a_stopped_app_is_a_problem_whatever_its_lag(cluster, lags, detail):
    taken = looking_at(cluster).sampler.latest()
    groups = {"shop": replace(taken.groups["shop"], lags=lags)}
    [found] = _of_groups(replace(taken, groups=groups), groups)
    assert (found.text, found.detail) == ("The app shop is stopped", f"It has no worker. {detail}")


def test_the_lag_of_a_group_that_has_never_committed_is_unknown():
    assert GroupSample(GroupSummary("new", "stable", "consumer"), {}, {}, None).lag() == Lag()


def test_an_app_of_connectors_has_the_lag_of_all_its_sinks_or_none():
    def sink(name, lags):
        return {name: GroupSample(GroupSummary(name, "stable", ""), dict.fromkeys(lags), lags, 0)}

    groups = sink("shop.a-source", {})
    groups |= sink("shop.b-sink", {Partition("b", 0): Unread(2, 1.0, False, 9)})
    assert activities._without_steps("shop", groups).lag().lag == 2
    assert activities._without_steps("shop", groups | sink("shop.c-sink", {})).lag() == Lag()


@pytest.mark.parametrize("commits_of_groups", [refuse, lambda *_: {}], ids=["all", "one group"])
def test_an_app_whose_commits_cannot_be_read_is_not_called_absent(
    cluster, monkeypatch, commits_of_groups
):
    monkeypatch.setattr(sample, "commits_of_groups", commits_of_groups)
    context = looking_at(cluster)
    with pytest.raises(FlowlogError, match=r"no answer|cannot read the offsets of 'shop'"):
        show_app(context, "shop")
    assert home(context)["health"] != "ok"
    assert not home(context)["knows_lags"]
    assert show_topic(context, "orders")["groups_problem"]
    assert _numbers(context.sampler.latest()).get(("all_read", "")) is None


def test_groups_that_cannot_be_listed_are_not_none(cluster, monkeypatch):
    assert _numbers(looking_at(cluster).sampler.latest())["all_read", ""] == 0
    monkeypatch.setattr(sample, "list_groups", refuse)
    context = looking_at(cluster)
    shown = show_topic(context, "orders")
    assert (shown["groups"], shown["groups_problem"]) == (None, "no answer")
    assert _numbers(context.sampler.latest()).get(("all_read", "")) is None


def test_offsets_that_cannot_be_read_do_not_mean_that_nothing_is_written(cluster, monkeypatch):
    assert home(looking_at(cluster))["knows_rates"]
    monkeypatch.setattr(sample, "end_offsets", refuse)
    assert not home(looking_at(cluster))["knows_rates"]


def test_a_broker_that_is_dead_but_not_fenced_is_not_up(cluster):
    """Without a controller, nobody ever fences it."""

    def dead(catalog):
        [broker] = catalog.brokers
        return replace(catalog, brokers=(broker._replace(address=Address(*closed.getsockname())),))

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        context = looking_at(cluster, dead)
    assert [one["state"] for one in list_brokers(context)["brokers"]] == ["unreachable"]
    assert home(context)["broker_count"] == 0


def test_moves_that_cannot_be_listed_are_not_none(cluster, monkeypatch):
    assert list_brokers(looking_at(cluster))["moving"] == 0
    monkeypatch.setattr(sample.ClusterAdmin, "moves", refuse)
    assert list_brokers(looking_at(cluster))["moving"] is None


def test_voters_are_judged_by_the_clock_of_their_leader(cluster, monkeypatch):
    with closing(sample.ClusterAdmin(cluster.settings)) as admin:
        quorum = admin.quorum()
    leader = quorum.members[0]._replace(fetched_ms=100_000)
    others = leader._replace(node_id=8), leader._replace(node_id=9, fetched_ms=1)
    quorum = quorum._replace(members=(leader, *others))
    monkeypatch.setattr(sample.ClusterAdmin, "quorum", lambda _: quorum)
    context = looking_at(cluster)
    assert [text for text in texts(context) if "quorum" in text] == [
        "Node 9 is missing from the quorum"
    ]
    members = list_brokers(context)["quorum"]["members"]
    assert [one["is_away"] for one in members] == [False, False, True]


def test_records_that_are_set_aside_are_a_problem(tmp_path):
    with broker_with_set_aside_records(tmp_path) as bootstrap:
        context = looking_at(Cluster(ClientSettings(bootstrap)))
        assert "Records of clicks-0 are set aside" in texts(context)


def test_a_stuck_worker_and_a_failing_connector_are_problems(cluster):
    names = dict.fromkeys(("description", "guarantee", "topic", "group"), "")
    source = ConnectorStatus(name="db", kind="source", state="retrying", error="away", **names)
    report = WorkerReport(app="shop", run_id="1", unready_reason=STUCK, connectors=(source,))
    activity = summarize("shop", [WorkerActivity("m", "h", "h:1", "ok", report=report)])
    context = looking_at(cluster)
    context.activities.read = lambda _: activity
    assert texts(context)[:2] == ["A worker of shop is stuck", "The source db of shop is retrying"]


def test_without_a_worker_the_dead_letters_may_be_incomplete(cluster):
    assert list_letters(looking_at(cluster), "shop")["knows_topics"] is False


def test_members_that_cannot_be_read_leave_the_lag_and_the_home_page(cluster, monkeypatch):
    context = looking_at(cluster)
    context.activities.read = refuse
    monkeypatch.setattr(group_routes, "describe_group", refuse)
    assert "The workers of shop are not known" in texts(context)
    app, group = show_app(context, "shop"), group_routes.show_group(context, "shop")
    assert (app["state"], app["worker_count"], app["lag"]) == ("unknown", None, 3)
    assert (group["members"], group["problem"], group["lag"]) == (None, "no answer", 3)


def test_all_is_not_well_after_a_worker_has_dropped_late_records(cluster):
    context = looking_at(cluster)
    report = WorkerReport(app="shop", run_id="1", losses={"late": 3})
    activity = summarize("shop", [WorkerActivity("member", "host", "host:1", "ok", report=report)])
    context.activities.read = lambda *_: activity
    [problem] = (one for one in home(context)["problems"] if "lost data" in one["text"])
    assert "records came too late" in problem["detail"]


@pytest.mark.parametrize(("reason", "count"), [("source", 1), ("backlog", 0), ("", 0)])
def test_views_that_wait_for_a_source_are_not_called_well(reason, count):
    task = TaskReport(id="1_0", state="running", waits_for="the source orders", wait_reason=reason)
    report = WorkerReport(app="shop", run_id="run", tasks=(task,))
    worker = WorkerActivity("m", "h", "a", "ok", report=report)
    details = [finding.detail for finding in _of_workers(summarize("shop", [worker]), 0)]
    assert details == ["Their task waits for the source orders."] * count
