"""Reads with `after=`: in a test, in a worker's process, through a client, and over HTTP."""

import asyncio
import json
import pickle
import threading
from contextlib import ExitStack
from dataclasses import dataclass
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.connection.commands import Outcome
from flowlog.streams.queries import version_tables
from flowlog.streams.queries.client import QueryClient
from flowlog.streams.queries.write_tokens import write_of
from flowlog.streams.runtime.tasks.task import Task
from tests.e2e.running_worker import RunningWorker
from tests.streams.ordering_shop import OrderingShop, Place, Visit
from tests.waiting import stretched

WAIT = round(stretched(30) * 1000)


def check_blocking_reads(shop, client, customer):
    """Each read follows a write of its own, so that none profits from the wait of another."""
    count = 0

    def order():
        nonlocal count
        count += 1
        return {"after": client.execute(shop.orders, customer, Place(customer)), "wait": WAIT}

    def visit():
        return {"after": client.send(shop.visits, Visit(customer), key="k").token, "wait": WAIT}

    for table in shop.per_order, shop.states, shop.per_customer, shop.told, shop.customers:
        assert client.get(table, customer, **order()) == count
    assert client.get_many(shop.per_customer, [customer, "nobody"], **order()) == [count, None]
    assert client.ask(shop.per_customer, customer, stale_ok=True, **order()).value == count
    assert dict(client.scan(shop.per_customer, **order()))[customer] == count
    assert dict(client.find(shop.by_count, **order()))[customer] == count
    assert client.top(shop.best, **order()) == [(customer, count)]
    assert client.get(shop.total, "all", **order()) == count
    assert client.get(shop.per_visitor, customer, **visit()) == 1
    assert client.windows(shop.daily, customer, **visit())[0].value == 2
    assert client.get(shop.view, customer, **visit())["n"] == 3
    assert client.get(shop.gathered, "all", **visit())["total"] == 4


async def check_async_reads(shop, customer):
    count = 0

    async def order():
        nonlocal count
        count += 1
        return {"after": await shop.orders.execute(customer, Place(customer)), "wait": WAIT}

    async def visit():
        return {"after": await shop.visits.send(Visit(customer), key="k"), "wait": WAIT}

    for table in shop.per_order, shop.per_customer, shop.paid, shop.customers:
        assert await table.get(customer, **await order()) == count
    for table in shop.per_customer, shop.customers:
        assert await table.get_many([customer], **await order()) == [count]
    assert [row async for row in shop.per_customer.scan(**await order())] == [(customer, count)]
    assert [row async for row in shop.by_count.find(**await order())] == [(customer, count)]
    assert await shop.best.get(**await order()) == [(customer, count)]
    assert (await shop.daily.windows(customer, **await visit()))[0].value == 1
    assert [window.value async for _, window in shop.daily.scan(**await visit())] == [2]


def test_reads_in_a_test_take_the_write():
    shop = OrderingShop()
    with shop.app.test(), shop.app.connect() as client:
        check_blocking_reads(shop, client, "ada")
    with shop.app.test():
        asyncio.run(check_async_reads(shop, "ada"))


def test_the_results_of_writes_keep_their_shape():
    shop = OrderingShop()
    with shop.app.test(partitions=1), shop.app.connect() as client:
        partition, offset = sent = client.send(shop.visits, Visit("ada"), key="k")
        assert sent == (partition, offset)
        assert repr(sent) == f"Sent(partition={partition}, offset=0)"
        assert pickle.loads(pickle.dumps(sent)).token == f"r~shop-visits~{partition}~0~"
        outcome = client.execute(shop.orders, "o", Place("ada"))
        assert outcome == Outcome(outcome.events, 1, 1)


@pytest.mark.parametrize(
    ("after", "words"),
    [
        ("", "not the token"),
        ("0.YQ", "not the token"),
        ((0, 0), "not the token"),
        ("r~shop-visits~0~" + "9" * 5000 + "~", "not the token"),
        ("r~elsewhere~0~0~", "does not reach table per_visitor"),
        ("c~shop-orders-commands~0~0~", "does not reach table per_visitor"),
        ("r~shop-visits~99~0~", "reads no partition shop-visits-99"),
        ("r~shop-visits~0~99~", "ends at offset 0"),
    ],
    ids=lambda given: str(given)[:30],
)
def test_a_token_that_the_table_will_never_show_is_refused(after, words):
    shop = OrderingShop()
    with shop.app.test(), shop.app.connect() as client, pytest.raises(ConfigError, match=words):
        client.get(shop.per_visitor, "ada", after=after, wait=WAIT)


def test_a_step_that_holds_results_until_time_passes_is_named_and_open_windows_are_read():
    app = fl.App("app")
    visits = app.topic("visits", key=str, value=Visit)
    hours = visits.count(name="hours", window=fl.tumbling("1h"), emit="close")
    closed = hours.group_by(lambda _: "all", name="to-all").count(name="closed")
    rows = visits.count(name="open", window=fl.tumbling("1h")).to_table(name="rows")
    with app.test(), app.connect() as client:
        sent = client.send(visits, Visit("ada"), key="ada")
        assert [count for _, count in client.scan(rows, after=sent)] == [1]
        with pytest.raises(ConfigError, match="only through hours, which holds its results back"):
            client.get(closed, "all", after=sent)


@dataclass
class City:
    name: str


def test_both_sides_of_a_join_of_tables_reach_it_and_a_table_that_is_looked_up_does_not():
    app = fl.App("app", partitions=2)
    visits = app.table("visits", key=str, value=Visit)
    cities = app.table("cities", key=str, value=City)

    @app.join(visits, cities, on="customer")
    def located(visit: Visit, city: City) -> str:
        return city.name

    @app.join(app.topic("clicks", key=str, value=int), cities)
    def clicked(click: int, city: City) -> str:
        return city.name

    clicks = clicked.count(name="click-counts")
    with app.test(), app.connect() as client:
        assert client.get(located, "v", after=client.send(visits, Visit("ada"), key="v")) is None
        sent = client.send(cities, City("Rome"), key="ada")
        assert client.get(located, "v", after=sent) == "Rome"
        assert client.get(cities, "ada", after=sent) == City("Rome")
        with pytest.raises(ConfigError, match="does not reach"):
            client.get(clicks, "ada", after=sent)


def test_a_topic_that_a_pattern_matches_reaches_its_tables():
    app = fl.App("app", partitions=2)
    counts = app.topics_matching("visits-.*", key=str, value=Visit).by("customer").count(name="n")
    with app.test(partitions=1) as t, app.connect() as client:
        t.send("visits-eu", Visit("ada"), key="k")
        assert client.get(counts, "ada", after="r~visits-eu~0~0~") == 1


class Served:
    """Workers in threads, each with an app of its own, and a client."""

    def __init__(self, stack, bootstrap, folder, count, **options):
        name = f"shop-{uuid4().hex[:8]}"
        self.shops = [OrderingShop(name) for _ in range(count)]
        self.workers = [
            stack.enter_context(RunningWorker(shop.app, bootstrap, folder / str(at), **options))
            for at, shop in enumerate(self.shops)
        ]
        stack.callback(self.let_pay, may_pay=True)
        for worker in self.workers:
            worker.wait_until(worker.worker.running, "with tasks")
        self.shop, self.bootstrap = OrderingShop(name), bootstrap
        self.client = stack.enter_context(self.shop.app.connect(bootstrap))

    def let_pay(self, *, may_pay):
        for shop in self.shops:
            shop.may_pay.set() if may_pay else shop.may_pay.clear()

    def order(self, customer, key="o", **options):
        return self.client.execute(self.shop.orders, key, Place(customer), timeout=WAIT, **options)

    def ask(self, path, body=None):
        request = Request(f"http://{self.workers[-1].worker.own_address}/v1/{path}", body)
        try:
            with build_opener(ProxyHandler({})).open(request, timeout=WAIT / 1000) as answer:
                return answer.status, json.load(answer)
        except HTTPError as error:
            with error:
                return error.code, json.load(error)


@pytest.fixture
def serve(flowlog_broker, tmp_path):
    with ExitStack() as stack:
        yield lambda count, **options: Served(
            stack, flowlog_broker.bootstrap, tmp_path, count, **options
        )


@pytest.mark.thorough
@pytest.mark.parametrize("transport", [None, "librdkafka"])
def test_a_client_of_two_workers_reads_its_writes_while_all_payments_hang(serve, transport):
    served = serve(2, transport=transport, standbys=True)
    served.let_pay(may_pay=False)
    check_blocking_reads(served.shop, served.client, "ada")
    outcome = served.order("ada", key="ada")
    with pytest.raises(
        FlowlogError, match="table paid does not show the write after 1 s"
    ) as caught:
        served.client.get(served.shop.paid, "ada", after=outcome, wait="1s")
    assert caught.value.code == "TIMED_OUT"
    assert "waiting for the calls of pay" in str(caught.value)
    served.let_pay(may_pay=True)
    assert served.client.get(served.shop.paid, "ada", after=outcome, wait=WAIT) == outcome.version


@pytest.mark.thorough
def test_forget_returns_while_the_payments_of_other_orders_hang(serve):
    served = serve(1)
    shop, client = served.shop, served.client
    assert client.get(shop.paid, "ada", after=served.order("ada", key="o1"), wait=WAIT) == 1
    served.let_pay(may_pay=False)
    assert client.get(shop.total, "all", after=served.order("bob", key="o2"), wait=WAIT) == 2
    client.forget("ada", tables=[shop.per_customer], timeout=WAIT)
    assert client.get(shop.total, "all") == 1
    assert client.get(shop.paid, "bob") is None


@pytest.mark.thorough
def test_the_first_waits_of_a_client_ask_for_the_partitions_once(serve, monkeypatch):
    served, fetches, fetch = serve(1), [], QueryClient._fetch_counts
    outcome = served.order("ada")
    monkeypatch.setattr(QueryClient, "_fetch_counts", lambda own: fetches.append(1) or fetch(own))
    monkeypatch.setattr(version_tables, "ROUTING_WAIT_S", WAIT / 1000)
    shop = OrderingShop(served.shop.app.name)

    async def read():
        async with shop.app.connect(served.bootstrap):
            reads = (shop.per_customer.get("ada", after=outcome, wait=WAIT) for _ in range(20))
            return await asyncio.gather(*reads)

    assert (asyncio.run(read()), len(fetches)) == ([1] * 20, 1)


@pytest.mark.thorough
def test_many_callers_in_the_process_of_a_worker_without_a_port(flowlog_broker, tmp_path):
    shop = OrderingShop(f"shop-{uuid4().hex[:8]}")

    async def call(customer):
        outcome = await shop.orders.execute(customer, Place(customer), timeout=WAIT)
        return await shop.per_customer.get(customer, after=outcome, wait=WAIT)

    async def program():
        async with shop.app.running(flowlog_broker.bootstrap, state_dir=str(tmp_path), http=None):
            await check_async_reads(shop, "ada")
            shop.may_pay.clear()
            try:
                customers = [f"c{number}" for number in range(2_000)]
                assert await asyncio.gather(*map(call, customers)) == [1] * len(customers)
            finally:
                shop.may_pay.set()

    asyncio.run(program())


@pytest.mark.thorough
def test_each_route_waits_for_a_token_and_says_why_it_cannot(serve, monkeypatch):
    served = serve(1)
    served.let_pay(may_pay=False)
    routes = [
        ("tables/per_customer", None),
        ("indexes/per_customer/by-count", None),
        ("rankings/per_customer/best", None),
        ("lookups/per_customer", b'{"keys": ["ada"]}'),
        ("tables/per_customer/ada", None),
    ]
    for count, (path, body) in enumerate(routes, 1):
        token = served.order("ada").token
        _, answer = served.ask(f"{path}?after={token}&wait=30s&stale_ok=true", body)
        assert (answer.get("entries", [answer])[0]["value"], answer.get("warnings")) == (
            count,
            None,
        )
        for wrong in "nonsense", "c~", token[:-8] + "00000000", "r~elsewhere~0~0~":
            assert served.ask(f"{path}?after={wrong}", body)[0] == 400, (path, wrong)
    status, answer = served.ask(f"tables/paid/ada?after={token}&wait=300ms")
    assert (status, "waiting for the calls of pay" in answer["error"]) == (503, True)

    first, repeated = served.order("bob", id="once"), served.order("bob", id="once")
    assert write_of(repeated).offset > write_of(first).offset
    assert served.client.get(served.shop.per_customer, "bob", after=repeated, wait=WAIT) == 1
    unknown = write_of(served.order("bob"))._replace(offset=-1).token
    assert served.client.get(served.shop.per_customer, "bob", after=unknown, wait=WAIT) == 2
    with pytest.raises(ConfigError, match="does not reach table per_visitor"):
        served.client.get(served.shop.per_visitor, "bob", after=first)


@pytest.mark.thorough
def test_a_commit_counts_only_once_its_worker_has_written_the_store(serve, monkeypatch):
    served, may_write, written = serve(2), threading.Event(), Task.written
    served.client.get(served.shop.per_order, "o", after=served.order("ada"), wait=WAIT)
    topic = served.shop.orders.commands.name

    def write_later(task, *arguments):
        if task.next_offsets.get(topic) != task.committed_offsets.get(topic):
            may_write.wait(WAIT / 1000)
        written(task, *arguments)

    monkeypatch.setattr(Task, "written", write_later)
    try:
        token = served.order("ada").token
        for _ in served.workers:
            served.workers.reverse()
            status, answer = served.ask(f"tables/per_order/o?after={token}&wait=1s&stale_ok=true")
            assert (status, "does not show the write" in answer.get("error", "")) == (503, True)
    finally:
        may_write.set()
    assert served.ask(f"tables/per_order/o?after={token}&wait=30s")[1]["value"] == 2
