"""An app with many views fits Kafka's default limit for the metadata of a commit."""

import random
from dataclasses import dataclass

import pytest
from msgspec.json import encode
from msgspec.structs import replace

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.settings import ClientSettings
from flowlog.streams.stored.positions import TaskPosition, decode_position, encode_position
from tests.e2e.running_worker import RunningWorker, producing

KAFKA_LIMIT = 4_096
WORDS = [
    "revenue",
    "daily",
    "weekly",
    "orders",
    "region",
    "product",
    "margin",
    "churn",
    "active",
    "top",
    "net",
    "per",
    "share",
]


@dataclass
class Order:
    customer: str
    total: int


@dataclass
class Customer:
    id: str
    region: str


def view_names(count):
    rng = random.Random(count)
    return ["_".join([*rng.sample(WORDS, 3), str(number)]) for number in range(count)]


def wide_app(count):
    app = fl.App("analytics", partitions=2)
    app.table("orders", key=str, value=Order)
    app.table("customers", key=str, value=Customer)
    joined = "select region, sum(total) as total from orders join customers c on customer = c.id"
    views = [
        app.view(name, f"{joined} where total > {number} group by all")
        for number, name in enumerate(view_names(count))
    ]
    return app, views


def test_the_commits_of_200_views_fit_once_they_are_compressed():
    rng, sent = random.Random(0), {}
    for name in view_names(200):  # Each view's filter has let another record through last.
        sent[f"analytics-{name}-join-1-left-repartition"] = 18 * 10**11 + rng.randrange(60_000)
        sent[f"analytics-{name}-join-1-right-repartition"] = 18 * 10**11
    position = TaskPosition(sent=sent, stores=("customers", "orders"))
    position = replace(position, routed={"orders": {0: 5}})
    assert len(metadata := encode_position(position)) < KAFKA_LIMIT - 300
    assert decode_position(metadata) == position
    assert "orders" in encode_position(replace(position, sent={})), "a short commit stays readable"


def test_the_commit_of_400_gathered_views_fits_once_its_names_are_abbreviated():
    [part] = (part for part in wide_app(1)[0].topology().sub_topologies if part.exchanges)
    suffixes = [node.name.removeprefix(view_names(1)[0]) for node in part.stores[1:]]
    stores = tuple(sorted(view + suffix for view in view_names(400) for suffix in suffixes))
    position = TaskPosition(stores=stores, exchanges=("a b", "a b 1", "é"))
    assert len(metadata := encode_position(position)) < KAFKA_LIMIT - 500
    assert decode_position(metadata) == position


def test_a_commit_of_just_the_limit_leaves_room_for_a_clients_last_byte():
    position = TaskPosition(stores=("",))
    name = "t" * (KAFKA_LIMIT - len(encode_position(position)))
    assert len(encode_position(replace(position, stores=(name,)))) < KAFKA_LIMIT


@pytest.mark.thorough
def test_a_wide_app_goes_on_from_its_compressed_commits():
    app, views = wide_app(80)
    with app.test() as t:
        t.send("customers", Customer("a", "eu"), key="a")
        t.send("orders", Order("a", 20), key="1")
        commits = [encode_position(x.committed_position) for x in t._worker.running().values()]
        assert max(map(len, commits)) <= KAFKA_LIMIT
        assert any('"zip"' in one for one in commits)
        t.restart(wipe_state=True)
        t.send("orders", Order("a", 100), key="2")
        assert [t.table(one)["eu"]["total"] for one in views] == [120] * 20 + [100] * 60


@pytest.mark.kafka
@pytest.mark.slow
def test_200_gathered_views_run_on_kafkas_default_settings(kafka, tmp_path):
    (app, _), first, *_, last = wide_app(200), *view_names(200)

    def totals():
        return [[row["total"] for row in worker.table(view).values()] for view in (first, last)]

    for total, wanted in (20, [[20], []]), (1_000, [[1_020], [1_000]]):  # The second one restores.
        with RunningWorker(app, kafka.bootstrap, tmp_path / str(total)) as worker:
            with producing(kafka.bootstrap) as producer:
                producer.produce("customers", encode(Customer("a", "eu")), "a")
                producer.produce("orders", encode(Order("a", total)), str(total))
            worker.wait_until(lambda wanted=wanted: totals() == wanted, "computed")
    commits = committed_entries(Cluster(ClientSettings(kafka.bootstrap)), "analytics")
    assert max(len(commit.metadata) for commit in commits) < KAFKA_LIMIT - 1_000
