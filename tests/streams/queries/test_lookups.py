"""Lookups of a client whose requests go, without sockets, to the tasks of `app.test()`."""

import asyncio
import threading
from dataclasses import dataclass
from types import SimpleNamespace

import anyio
import pytest
from msgspec.structs import replace

import flowlog as fl
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.errors import TableMovingError
from flowlog.streams.partitioner import partition_of
from flowlog.streams.queries import query, remote
from flowlog.streams.queries.local import ReadOptions
from flowlog.streams.queries.remote import RoutedTables
from flowlog.web.client import AccessError
from tests.streams.queries.test_remote import idle_worker
from tests.waiting import stretched

PRICES = {f"item-{number}": number for number in range(40)}


class Shop:
    """Each of two partitions has its own address. `on_request` may change or hold up a request."""

    def __init__(self, test, prices):
        self.prices = prices
        self.requests = []
        self.on_request = lambda address, request: request
        self.owners = SimpleNamespace(
            get=lambda task_id: f"worker:{task_id.partition}",
            is_own=lambda *_, **__: True,
            has_moved=lambda _: False,
        )
        self.client = self._tables(test, dict)
        self._worker = self._tables(test, test._worker.running)

    def _tables(self, test, running):
        host = idle_worker()
        host.topology = test._worker.topology
        host.partition_count = lambda _: 2
        host.member_id = str
        host.owners = self.owners
        host.running = running
        return RoutedTables(host)

    def query_worker(self, _access, address, request, _timeout_s):
        self.requests.append(request)
        request = remote.decode_forwarded(remote._encode(self.on_request(address, request)))
        try:
            return remote._decode_page(remote._encode(self._worker.answer(request)))
        except FlowlogError as error:
            return str(error)

    def get_each(self, keys):
        async def program():
            calls = [self.prices.get(key, wait=0) for key in keys]
            return await asyncio.gather(*calls, return_exceptions=True)

        return asyncio.run(program())


@pytest.fixture
def shop(monkeypatch):
    app = fl.App("shop")
    prices = app.table("prices", value=int)
    with app.test(partitions=2) as test:
        for key, price in PRICES.items():
            test.send("prices", price, key=key)
        shop = Shop(test, prices)
        monkeypatch.setattr(remote, "query_worker", shop.query_worker)
        app.set_query_service(shop.client)
        yield shop


def test_lookups_wait_together_for_a_slow_worker_and_hold_up_no_others(shop):
    released = threading.Event()

    def hold_first_worker(address, request):
        assert address != "worker:0" or released.wait(stretched(60))
        return request

    shop.on_request = hold_first_worker
    keys = [key.encode() for key in PRICES]
    answers = {key: shop.client.ask_owner("prices", key, ReadOptions()) for key in keys}
    for partition in 1, 0:
        for key, answer in answers.items():
            if partition_of(key, 2) == partition:
                assert [row.key for row in answer.result(stretched(60)).rows] == [key]
        released.set()
    assert sum(0 in request.keys for request in shop.requests) <= 2


@pytest.mark.parametrize("page_bytes", [query.PAGE_BYTES, 20])
def test_get_many_keeps_the_order_of_its_keys_however_small_a_page_is(
    shop, monkeypatch, page_bytes
):
    monkeypatch.setattr(query, "PAGE_BYTES", page_bytes)
    keys = ["nothing", *reversed(PRICES), "item-3", ""]
    assert asyncio.run(shop.prices.get_many(keys)) == [PRICES.get(key) for key in keys]
    assert all(request.keys for request in shop.requests)


def test_a_key_is_found_where_another_partitioner_has_put_it(shop, monkeypatch):
    monkeypatch.setattr(shop.client, "_partitions_of", lambda *_: [0, 1])
    assert shop.get_each(PRICES) == list(PRICES.values())


def test_a_new_client_asks_for_only_one_key_alone(shop):
    known = shop.owners.get
    shop.owners.get = lambda _: None
    shop.owners.refresh = lambda: setattr(shop.owners, "get", known)
    assert asyncio.run(shop.prices.get_many(PRICES)) == list(PRICES.values())
    assert sum(not request.keys for request in shop.requests) == 1


def test_a_worker_that_knows_no_shared_requests_is_asked_for_each_key(shop):
    shop.on_request = lambda _, request: replace(request, keys={})
    assert shop.get_each([*PRICES, "nothing"]) == [*PRICES.values(), None]


def test_a_bad_key_or_row_fails_only_its_own_lookup(shop, monkeypatch):
    def fail_for_zero(state):
        if state == b"0":
            raise FlowlogError("the row is damaged")
        return state

    monkeypatch.setattr(shop.client.placed("prices").node, "result_of", fail_for_zero)
    wrong_type, damaged, *others = shop.get_each([7, *PRICES])
    assert isinstance(wrong_type, ConfigError)
    assert "the row is damaged" in str(damaged)
    assert others == list(PRICES.values())[1:]


def test_a_worker_gives_no_rows_of_a_task_that_it_has_lost(shop):
    shop.owners.is_own = lambda task_id, *_, **__: task_id.partition == 0
    for key, found in zip(PRICES, shop.get_each(PRICES), strict=True):
        if partition_of(key.encode(), 2) == 0:
            assert found == PRICES[key]
        else:
            assert isinstance(found, TableMovingError)
    with pytest.raises(TableMovingError):
        asyncio.run(shop.prices.get_many(PRICES, wait=0))


def test_a_refused_login_reaches_each_caller(shop):
    def refuse(*_):
        raise AccessError("wrong token", code="AUTH_FAILED")

    shop.on_request = refuse
    assert {type(found) for found in shop.get_each(PRICES)} == {AccessError}


def test_a_lookup_works_on_trio(shop):
    assert anyio.run(shop.prices.get, "item-7", backend="trio") == 7


@dataclass
class Added:
    amount: int


def test_all_that_has_get_has_get_many():
    app = fl.App("shop")
    prices = app.table("prices", value=int)
    rates = app.global_table("rates", value=int)
    sums = app.aggregate("sums", state=int)

    @sums.command
    def add(total: int, command: Added) -> Added:
        return command

    @sums.event
    def added(total: int, event: Added) -> int:
        return total + event.amount

    with app.test() as test, app.connect() as client:
        test.send("prices", 5, key="b")
        test.send("rates", 5, key="b")
        client.execute(sums, "b", Added(5))
        keys = ["a", "b"]
        assert asyncio.run(prices.get_many(keys)) == client.get_many(prices, keys) == [None, 5]
        assert test.table(prices).get_many(keys) == rates.get_many(keys) == [None, 5]
        assert asyncio.run(sums.get_many(iter(keys))) == client.get_many(sums, keys) == [0, 5]
        assert client.get_many(prices, []) == []
        with pytest.raises(ConfigError, match="takes several keys"):
            client.get_many(prices, "ab")
