"""Clients with older and newer code, while real workers rebuild their app and go back."""

import asyncio
import threading
import time
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from types import SimpleNamespace
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.streams.control.commands.rebuild.rebuild import Rebuild
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.queries import version_tables
from flowlog.streams.queries.query import PAGE_ROWS
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.web.client import AccessError
from tests.e2e.running_worker import RunningWorker
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.thorough

WAIT = round(stretched(30) * 1000)


@dataclass
class Order:
    customer: str
    amount: int


@dataclass
class Spent:
    total: int = 0


@dataclass
class SpentAndCounted:
    total: int = 0
    count: int = 0


@dataclass
class Cents:
    cents: int = 0


@dataclass
class Deposit:
    amount: int


@dataclass
class Deposited:
    amount: int


@dataclass
class Close:
    pass


@dataclass
class Closed:
    pass


def shop(name, version):
    """Version 2 counts amounts tenfold. It has another graph, other partitions and other types."""
    app = fl.App(name, version=version, partitions=2, wait="200ms")
    orders = app.topic(f"{name}-orders", value=Order)
    factor, parts = (1, {}) if version == 1 else (10, {})
    if version == 2:
        parts["fresh"] = orders.by("amount", name="by-amount").count(name="fresh")
        customers = orders.by("customer", name="by-buyer", partitions=3)
    else:
        customers = orders.by("customer", name="by-customer")
        parts["dropped"] = customers.count(name="dropped")
    row, renamed_row = (Spent, Spent) if version == 1 else (SpentAndCounted, Cents)

    def spend(state, order):
        return row(state.total + factor * order.amount)

    def rename(state, order):
        return renamed_row(order.amount)

    spend.__annotations__ = {"state": row, "order": Order, "return": row}
    rename.__annotations__ = {"state": renamed_row, "order": Order, "return": renamed_row}
    spent = app.table(customers, name="spent")(spend)
    renamed = app.table(customers, name="renamed")(rename)
    hourly = customers.count(name="hourly", window=fl.tumbling("1h"))
    resized = customers.count(name="resized", window=fl.tumbling(f"{version}h"))
    accounts = app.aggregate("accounts", state=renamed_row)
    balances = app.aggregate("balances", state=int)

    def deposited(state, event):
        return renamed_row(*(value + event.amount for value in vars(state).values()))

    deposited.__annotations__ = {"state": renamed_row, "event": Deposited, "return": renamed_row}
    accounts.event(deposited)

    def deposit(state, command: Deposit) -> Deposited:
        return Deposited(command.amount)

    accounts.command(deposit)
    balances.command(deposit)

    @balances.event
    def added(balance: int, event: Deposited) -> int:
        return balance + factor * event.amount

    if version == 2:

        @balances.command
        def close(balance: int, command: Close) -> Closed:
            return Closed()

        @balances.event
        def closed(balance: int, event: Closed) -> int:
            return 0

        parts["by_count"] = spent.index("count")
    return SimpleNamespace(
        app=app,
        orders=orders,
        spent=spent,
        renamed=renamed,
        hourly=hourly,
        resized=resized,
        accounts=accounts,
        balances=balances,
        by_total=spent.index("total"),
        best=spent.top(1, by="total"),
        busiest=hourly.top(1),
        busiest_resized=resized.top(1),
        **parts,
    )


def sales(name, version):
    """A view that gets other SQL and a further column, and is partitioned only in version 1."""
    app = fl.App(name, version=version, partitions=2)
    orders = app.topic(f"{name}-orders", value=Order)
    columns = "sum(amount) as total" if version == 1 else "sum(10 * amount) total, count(*) orders"
    sql = f'select customer, {columns} from "{orders.name}" group by customer'
    spent = app.view("spent", sql, partitioned=version == 1)
    counts = orders.by("customer", name="by-customer").count(name="counts")
    return SimpleNamespace(app=app, orders=orders, spent=spent, counts=counts)


class Deployment:
    """Workers in threads, and a client of each version. Each has an app object of its own."""

    def __init__(self, stack, bootstrap, folder, declare=shop):
        self._declare = declare
        self.name, self.bootstrap = f"shop-{uuid4().hex[:8]}", bootstrap
        self._stack, self._folder = stack, folder
        self.admin = admin_of(Cluster(ClientSettings(bootstrap)))
        self.workers = {}
        self.start_worker(1)
        self.old, self.new = self.connect(1), self.connect(2)

    def connect(self, version):
        code = self._declare(self.name, version)
        code.client = self._stack.enter_context(code.app.connect(self.bootstrap))
        return code

    def start_worker(self, version):
        code = self._declare(self.name, version)
        worker = RunningWorker(code.app, self.bootstrap, self._folder / uuid4().hex)
        self.workers[version], worker.code = worker, code
        worker.thread.start()  # A version that is being built does not get ready.
        self._stack.callback(worker.stop)

    def order(self, customer, amount):
        self.old.client.send(self.old.orders, Order(customer, amount), key=str(amount))

    def change_to(self, version, **options):
        @contextmanager
        def worker():
            if options.get("kind") != "promote":
                self.start_worker(version)
            yield time.sleep

        topology = self._declare(self.name, version).app.topology()
        rebuild = Rebuild(self.admin, topology, None, lambda _: None, **options)
        with rebuild.apply(rebuild.plan(), worker):
            pass


@pytest.fixture
def deployment(flowlog_broker, tmp_path):
    with ExitStack() as stack:
        deployment = Deployment(stack, flowlog_broker.bootstrap, tmp_path)
        for customer, amount in ("ada", 1), ("ada", 2), ("bob", 5):
            deployment.order(customer, amount)
        deployment.old.client.caught_up()
        yield deployment


@contextmanager
def refused(code, *words, live):
    with pytest.raises(fl.FlowlogError) as caught:
        yield
    assert caught.value.code == code, caught.value
    for word in (*words, f"version {live} of shop-", f"version {3 - live}"):
        assert word in str(caught.value)


def check_reads(code, factor):
    """Every kind of query gives the rows of the version with this factor."""
    client, totals = code.client, [("ada", 3 * factor), ("bob", 5 * factor)]

    def pairs(rows):
        return [(key, row.total) for key, row in rows]

    assert client.get(code.spent, "ada", wait=WAIT).total == 3 * factor
    bob, nobody = client.get_many(code.spent, ["bob", "nobody"])
    assert (bob.total, nobody) == (5 * factor, None)
    assert pairs(client.scan(code.spent)) == totals
    assert pairs(client.find(code.by_total, 5 * factor, wait=WAIT)) == totals[1:]
    assert pairs(client.top(code.best, wait=WAIT)) == totals[1:]
    assert sum(window.value for window in client.windows(code.hourly, "ada")) == 2
    assert len(client.top(code.busiest, wait=WAIT)) == 1
    assert client.to_arrow(code.spent)["total"].to_pylist() == [3 * factor, 5 * factor]
    with client.changes(code.spent, snapshot=True, timeout=WAIT) as feed:
        assert sorted(pairs([next(feed), next(feed)])) == totals

    async def read():
        assert (await code.spent.get("ada")).total == 3 * factor
        assert pairs([row async for row in code.spent.scan()]) == totals
        assert pairs(await code.best.get()) == totals[1:]
        await code.app.caught_up()

    asyncio.run(read())


def check_refusals(code, live):
    """What the live version lacks, or has in another form."""
    client, only_own = code.client, code.dropped if live == 2 else code.fresh
    with refused("NO_SUCH_TABLE", only_own.name, live=live):
        client.get(only_own, "ada" if live == 2 else 1)
    with refused("NO_SUCH_TABLE", only_own.name, live=live):
        client.changes(only_own)
    for call in (
        lambda: client.get(code.renamed, "ada"),
        lambda: asyncio.run(code.renamed.get("ada")),
        lambda: list(client.scan(code.renamed)),
        lambda: client.to_arrow(code.renamed),
        lambda: client.changes(code.renamed),
    ):
        with refused("STATE_TYPE_CHANGED", "table renamed", "was replaced by", live=live):
            call()
    with refused("STATE_TYPE_CHANGED", "table accounts", live=live):
        client.get(code.accounts, "ada")
    with refused("STATE_TYPE_CHANGED", "table resized", "other windows", live=live):
        client.top(code.busiest_resized)
    with refused("STATE_TYPE_CHANGED", "table resized", "windows", live=live):
        client.changes(code.resized)


def test_clients_of_both_versions_read_through_a_rebuild_and_a_rollback(deployment):
    old, new = deployment.old, deployment.new
    deployment.change_to(2, holds=True)
    middle = deployment.connect(2)
    for code in old, new, middle:
        check_reads(code, 1)
    check_refusals(new, live=1)
    with refused("NO_SUCH_INDEX", "index count of table spent", live=1):
        list(new.client.find(new.by_count, 0))
    beside_worker = deployment.workers[2].code
    with beside_worker.app.connect(deployment.bootstrap) as client:
        assert client.get(beside_worker.spent, "ada").total == 3
        assert asyncio.run(beside_worker.spent.get("ada")).total == 3
        assert beside_worker.spent.local["ada"].total == 30

    feeds = [code.client.changes(code.spent, timeout=WAIT) for code in (old, new)]
    rankings = [code.client.changes(code.best, timeout=WAIT) for code in (old, new)]
    assert [next(ranking)[0][1].total for ranking in rankings] == [5, 5]
    seen, is_done = {1: [], 2: []}, threading.Event()

    def keep_reading(code, totals):
        while not is_done.wait(0.01):
            try:
                totals.append(code.client.get(code.spent, "ada", wait=WAIT).total)
            except Exception as error:
                totals.append(error)

    readers = [
        threading.Thread(target=keep_reading, args=pair)
        for pair in zip((old, new), seen.values(), strict=True)
    ]
    for reader in readers:
        reader.start()
    try:
        deployment.change_to(2, kind="promote")
        wait_until(lambda: all(30 in totals for totals in seen.values()), what="the new rows")
    finally:
        is_done.set()
        for reader in readers:
            reader.join()
    for totals in seen.values():
        assert set(totals) == {3, 30}
        assert totals == sorted(totals)
    for feed in feeds:
        with refused("APP_REPLACED", "table spent", live=2):
            next(feed)
    assert [next(ranking)[0][1].total for ranking in rankings] == [50, 50]
    for code in old, new, middle:
        check_reads(code, 10)
    check_refusals(old, live=2)
    with refused("APP_REPLACED", "nothing is erased", live=2):
        old.client.forget("ada", tables=[old.spent])

    deployment.change_to(1, kind="rollback")
    for code in old, new, middle:
        check_reads(code, 1)


def test_writes_are_read_back_with_the_code_of_either_version(deployment):
    old, new = deployment.old, deployment.new
    with new.client.changes(new.spent, timeout=WAIT) as feed:
        new.client.send(new.orders, Order("cy", 7), key="7")
        new.client.caught_up()
        assert new.client.get(new.spent, "cy") == SpentAndCounted(7)
        assert next(feed) == ("cy", SpentAndCounted(7))
    assert new.client.execute(new.balances, "ada", Deposit(2)).state == 2
    assert new.client.execute(new.accounts, "ada", Deposit(2)).state == Cents(2)
    assert asyncio.run(new.accounts.execute("ada", Deposit(1))).state == Cents(3)
    with refused("COMMAND_FAILED", live=1):
        new.client.execute(new.balances, "ada", Close())

    deployment.change_to(2)
    deployment.order("cy", 1)
    old.client.caught_up()
    assert old.client.get(old.spent, "cy") == Spent(80)
    assert old.client.execute(old.balances, "ada", Deposit(1), timeout=WAIT).state == 30
    assert old.client.get(old.balances, "ada") == 30
    assert old.client.execute(old.accounts, "ada", Deposit(1)).state == Spent(4)
    events = [entry.event for entry in old.client.history(old.balances, "ada")]
    assert events == [Deposited(2), Deposited(1)]
    new.client.execute(new.balances, "ada", Close())
    with pytest.raises(ValueError, match=r"'Closed'.*version 2 of .* this code has version 1"):
        list(old.client.history(old.balances, "ada"))


def test_commands_do_not_keep_asking_a_worker_that_refuses_the_client(deployment, monkeypatch):
    new, asked = deployment.new, []

    def refuse(*arguments):
        asked.append(arguments)
        raise AccessError("it needs a token", code="AUTH_FAILED")

    monkeypatch.setattr(version_tables, "fetch_listing", refuse)
    assert [new.client.execute(new.balances, "ada", Deposit(1)).state for _ in range(3)] == [
        1,
        2,
        3,
    ]
    assert len(asked) == 1


def test_a_scan_by_key_goes_on_after_the_switch_and_a_search_says_so(deployment):
    old = deployment.old
    customers = [f"c{number:05}" for number in range(3 * PAGE_ROWS)]

    async def order_all():
        await asyncio.gather(*(old.orders.send(Order(name, 1), key=name) for name in customers))

    asyncio.run(order_all())
    old.client.caught_up()
    scan, search = iter(old.client.scan(old.spent, "c")), iter(old.client.find(old.by_total, 1))
    rows = [next(scan)]
    next(search)
    deployment.change_to(2, keep_ms=0)
    rows += scan
    assert [key for key, _ in rows] == customers
    assert (rows[0][1], rows[-1][1]) == (Spent(1), Spent(10))
    with pytest.raises(fl.NotHereError, match=r"v2 has become the live version during this read"):
        list(search)


def test_a_client_reads_copied_and_recomputed_tables_after_a_rebuild_of_one(
    flowlog_broker, tmp_path
):
    with ExitStack() as stack:
        deployment = Deployment(stack, flowlog_broker.bootstrap, tmp_path, sales)
        old = deployment.old
        deployment.order("ada", 2)
        old.client.caught_up()
        deployment.change_to(2, tables=["spent"])
        deployment.order("ada", 1)
        old.client.caught_up()
        assert old.client.get(old.counts, "ada") == 2
        assert old.client.get_many(old.spent, ["ada", "bob"]) == [
            {"customer": "ada", "total": 30},
            None,
        ]
        with old.client.changes(old.counts, snapshot=True, timeout=WAIT) as feed:
            assert next(feed) == ("ada", 2)


def test_a_replaced_worker_that_hangs_is_not_believed(deployment):
    old, worker = deployment.old, deployment.workers[1]
    log, goes_on = VersionLog(deployment.admin, deployment.name), threading.Event()
    log.propose(log.refresh().then(next=2, step="handover", rebuild="by hand"))
    watch = old.client._connection.live_tables.versions
    wait_until(lambda: watch.current() and not watch.is_own_for_sure(), what="the lease's end")
    assert old.client.get(old.spent, "ada") == Spent(3)
    guard = worker.worker._session.context.guard
    hangs = threading.Event()
    guard.poll = lambda: (hangs.set(), goes_on.wait())
    with closing(SimpleNamespace(close=goes_on.set)):
        wait_until(hangs.is_set, what="the worker to hang")
        log.propose(log.refresh().settled(live=2))
        assert worker.ask("/v1/tables/spent/ada")["value"] == {"total": 3}
        for call in (
            lambda: old.client.get(old.spent, "ada", wait=0),
            lambda: old.client.get(old.spent, "ada", wait=0, stale_ok=True),
        ):
            with refused("NOT_OWNER", "table 'spent'", live=2):
                call()


def test_caught_up_says_why_other_code_cannot_wait(deployment):
    new, goes_on = deployment.new, threading.Event()
    with closing(SimpleNamespace(close=goes_on.set)):
        hangs = threading.Event()
        guard = deployment.workers[1].worker._session.context.guard
        guard.poll = lambda: (hangs.set(), goes_on.wait())
        wait_until(hangs.is_set, what="the worker to hang")
        deployment.order("ada", 1)
        with refused("TIMED_OUT", f"{deployment.name}-orders-", live=1):
            new.client.caught_up(timeout="2s")


def test_a_write_is_waited_for_with_the_code_of_either_version_and_across_a_switch(deployment):
    old, new = deployment.old, deployment.new
    before = new.client.send(new.orders, Order("cy", 7), key="7")
    assert new.client.get(new.spent, "cy", after=before, wait=WAIT) == SpentAndCounted(7)
    deployment.change_to(2)
    assert old.client.get(old.spent, "cy", after=before, wait=WAIT) == Spent(70)
    later = old.client.send(old.orders, Order("cy", 1), key="1")
    assert old.client.get(old.spent, "cy", after=later, wait=WAIT) == Spent(80)
