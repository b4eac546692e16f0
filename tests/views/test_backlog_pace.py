"""A view's later joins keep pace on a backlog that is older than the rows which it joins."""

import json
from contextlib import closing
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.runtime.memory.disk import Disk
from flowlog.streams.runtime.memory.worker import MemoryWorker
from flowlog.streams.topology.analysis.joined_rows import has_independent_writers
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster

DAY_MS = 86_400_000
ORDER_COUNT = 400
ONE_JOIN = "from orders o join customers c on o.customer = c.id"
TWO_JOINS = f"{ONE_JOIN} join products p on o.product = p.id"
THREE_JOINS = f"{TWO_JOINS} left join customers d on p.id = d.id"


@dataclass
class Order:
    customer: int
    product: int


@dataclass
class Named:
    id: int


def shop(orders="table", others="table"):
    app = fl.App("shop", wait="10s")
    getattr(app, orders)("orders", value=Order)
    for name in "customers", "products":
        getattr(app, others)(name, value=Named)
    return app


def write(cluster, topic, number, value, time_ms):
    row = str(number).encode(), json.dumps(value).encode(), time_ms, None, None
    cluster.write(topic, row, number % 2, None)


def read_slowly(log):
    read = log.read
    log.read = lambda offset, limit: read(offset, min(limit, 4))


def last_count(cluster, topic):
    messages = [message for number in (0, 1) for message in cluster.log(topic, number).read()[0]]
    return json.loads(messages[-1].value())["n"]


@pytest.mark.thorough
@pytest.mark.parametrize(("orders", "joins"), [("table", TWO_JOINS), ("topic", THREE_JOINS)])
@pytest.mark.parametrize("partitioned", [True, False])
def test_later_joins_do_not_wait_for_the_end_of_the_backlog(orders, joins, partitioned):
    app, cluster = shop(orders), MemoryCluster()
    options = {"keep_streams": True, "partitioned": partitioned}
    app.view("single", f"select count(*) as n {ONE_JOIN}", **options).to("single-out")
    app.view("several", f"select count(*) as n {joins}", **options).to("several-out")
    prepare_topics(MemoryAdmin(cluster), app.topology(), partitions=2)
    today_ms = cluster.clock.now_ms()
    for number in range(7):
        for topic in "customers", "products":
            write(cluster, topic, number, {"id": number}, today_ms + number)

    def work(step_count):
        for _ in range(step_count):
            cluster.clock.now_s += 0.125
            worker.step()

    with closing(MemoryWorker(app, cluster, Disk())) as worker:
        work(15)
        for number in range(ORDER_COUNT):
            order = {"customer": number % 7, "product": number % 5}
            write(cluster, "orders", number, order, today_ms - DAY_MS + number)
        for partition in 0, 1:
            read_slowly(cluster.log("orders", partition))
        work(40)
        single_count = last_count(cluster, "single-out")
        assert ORDER_COUNT / 2 < single_count < ORDER_COUNT
        assert last_count(cluster, "several-out") > 0.8 * single_count
        work(30)
        assert last_count(cluster, "several-out") == ORDER_COUNT


def independent_topics(app):
    topology = app.topology()
    names = [written.topic.name for part in topology.sub_topologies for written in part.writes]
    return [name for name in names if "-join-" in name and has_independent_writers(topology, name)]


@pytest.mark.parametrize("reader", ["sink", "step", "lookup", "own input"])
def test_rows_keep_their_order_for_the_apps_own_steps(reader):
    app = shop()
    view = app.view("joined", f"select o.customer {TWO_JOINS}", partitioned=True)
    view.to("out")
    if reader == "step":

        @app.stream(view)
        def copied(row: dict | None) -> dict | None:
            return row

        copied.to("copies")
    elif reader == "lookup":

        @app.join(app.topic("clicks", value=Named), view)
        def looked_up(click: Named, row: dict) -> Named:
            return click

        looked_up.to("copies")
    elif reader == "own input":
        app.topics["out"].count(name="changes")
    expected = ["shop-joined-join-2-left-repartition"] if reader == "sink" else []
    assert independent_topics(app) == expected


def test_a_view_that_is_a_stream_keeps_its_order():
    app = shop("topic", "topic")
    app.view("joined", f"select o.customer {TWO_JOINS}", keep_streams=True).to("out")
    assert independent_topics(app) == []
