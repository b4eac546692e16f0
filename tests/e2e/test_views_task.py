"""The one task of the gathered views on real clusters: which worker gets it, and which ACLs it needs."""

from contextlib import ExitStack, closing
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.acls import Acl, Operation, Pattern, Permission, Resource
from flowlog.client.acls import AclAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.control.resources.app_acls import app_acls, table_acls
from flowlog.streams.topology.graph.names import gather_topic
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.login_node import LOGIN, node_with_logins
from tests.e2e.running_worker import RunningWorker, producing
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

SIZES = {"1": {"value": 1, "n": 2}}


def shop(name="shop", **options):
    app = fl.App(name, partitions=3)
    app.table(f"{name}-in", value=int)
    query = f'select value, count(*) as n from "{name}-in" group by all'
    return app, app.view("sizes", query, **options)


def fill(worker, bootstrap, name="shop"):
    with producing(bootstrap) as producer:
        for key in "ab":
            producer.produce(f"{name}-in", "1", key)
    worker.wait_until(lambda: rows_of(worker) == SIZES, "computed")


def rows_of(worker):
    answer = worker.ask("/v1/tables/sizes")
    return answer == 503 or {str(row["key"]): row["value"] for row in answer["entries"]}


def is_gathered(worker):
    return worker.worker.last_topology.view_plans["sizes"].is_gathered


def test_with_the_range_assignor_it_goes_to_the_worker_with_the_fewest_tasks(each_broker, tmp_path):
    name, bootstrap = f"views-{uuid4().hex[:8]}", each_broker.bootstrap
    admin, classic = admin_of(Cluster(ClientSettings(bootstrap))), {"group.protocol": "classic"}

    def shares():
        return sorted([part.topic for part in member.partitions] for member in admin.members(name))

    with ExitStack() as stack:
        for number in "12":
            worker = RunningWorker(
                shop(name)[0], bootstrap, tmp_path / number, transport="direct", **classic
            )
            stack.enter_context(worker)
        wanted = [[gather_topic(name), f"{name}-in"], [f"{name}-in"] * 2]
        wait_until(lambda: list(map(sorted, shares())) == wanted, "shared", explain=shares)
        fill(worker, bootstrap, name)
        member = worker.worker._session.context.input.member_id()
        others = [one for one in admin.members(name) if one.member_id != member]
        foreseen = worker.worker._session._next_tasks.on_joining(others, member)
        assert foreseen == set(worker.worker._session.tasks.running)


@pytest.fixture
def node(tmp_path):
    with node_with_logins(BrokerProcess, tmp_path / "broker", "shop", "reader") as node:
        yield node


def grant(node, acls):
    with closing(AclAdmin(ClientSettings(node.bootstrap))) as admin:
        admin.add(acls)


def read_as_reader(node):
    app, sizes = shop()
    with app.connect(node.login_address, settings=LOGIN | {"sasl.username": "reader"}) as client:
        return client.get(sizes, 1)


def test_the_granted_acls_cover_gathered_views(node, tmp_path):
    grant(node, app_acls("shop", principal="User:shop", host="*"))
    grant(node, table_acls("shop", ["sizes"], principal="User:reader", inputs=["shop-in"]))
    with RunningWorker(shop()[0], node.login_address, tmp_path / "state", **LOGIN) as worker:
        fill(worker, node.bootstrap)
        assert is_gathered(worker)
        assert read_as_reader(node) == SIZES["1"]


def test_acls_for_the_topics_of_the_partitioned_plan_keep_a_new_view_partitioned(
    node, tmp_path, caplog
):
    own = [topic.name for topic in shop(partitioned=True)[0].topology().internal_topics]
    logs = "in", "flowlog-definition-changelog", "flowlog-types-changelog"
    logs += "flowlog-failures-changelog", "flowlog-resync-changelog", "dlq-replays"
    names = [(name, Pattern.LITERAL) for name in (*own, *(f"shop-{log}" for log in logs))]
    for user in "User:shop", "User:reader":
        granted = app_acls("shop", principal=user, host="*")
        grant(node, [acl for acl in granted if acl.resource_type != Resource.TOPIC])
        grant(
            node,
            [
                Acl(Resource.TOPIC, *name, user, "*", Operation.ALL, Permission.ALLOW)
                for name in (*names, ("shop.", Pattern.PREFIXED))
            ],
        )
    with RunningWorker(shop()[0], node.login_address, tmp_path / "state", **LOGIN) as worker:
        fill(worker, node.bootstrap)
        assert not is_gathered(worker)
        assert read_as_reader(node) == SIZES["1"]
    assert "the ACLs do not allow the topic shop-flowlog-views-repartition" in caplog.text


@pytest.mark.parametrize("partitioned", [True, False])
def test_topics_that_a_script_makes_choose_the_plan_only_of_a_new_view(
    partitioned, flowlog_broker, tmp_path
):
    name, bootstrap = f"views-{uuid4().hex[:8]}", flowlog_broker.bootstrap
    cluster = Cluster(ClientSettings(bootstrap))
    create_topic(cluster, NewTopic(f"{name}-in", 3, 1, {"cleanup.policy": "compact"}))
    for plan in partitioned, not partitioned:
        document = shop(name, partitioned=plan)[0].topology().describe()
        counts = admin_of(cluster).partition_counts()
        for topic in document["internal_topics"]:
            if topic["name"] not in counts:
                count = topic.get("partitions") or max(map(counts.get, topic["partitions_like"]))
                counts[topic["name"]] = count
                create_topic(cluster, NewTopic(topic["name"], count, 1, topic["config"]))
        with RunningWorker(shop(name)[0], bootstrap, tmp_path / "state") as worker:
            fill(worker, bootstrap, name)
            assert is_gathered(worker) != partitioned
