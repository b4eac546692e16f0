"""The blocking client has each async call, with the same arguments and the same results."""

import asyncio
import inspect
from contextlib import ExitStack
from dataclasses import dataclass
from typing import get_overloads

import pytest

import flowlog as fl
from flowlog.streams.queries.reading import Reader, read_options

CLASSES = fl.App, fl.Topic, fl.Table, fl.WindowedTable, fl.GlobalTable
CLASSES += fl.Index, fl.Ranking, fl.Aggregate
ASYNC_RESULTS = "Feed[", "RankingFeed[", "Scan["
RENAMED = {(fl.Ranking, "get"): "top"}


def is_async(method):
    if inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method):
        return True
    return method.__annotations__.get("return", "").startswith(ASYNC_RESULTS)


ASYNC_CALLS = [
    (kind, name)
    for kind in CLASSES
    for name, method in inspect.getmembers(kind, inspect.isfunction)
    if not name.startswith("_") and is_async(method)
]


def parameters(function):
    return list(inspect.signature(function).parameters.values())[1:]


def shape(listed):
    return [(parameter.name, parameter.kind, parameter.default) for parameter in listed]


@pytest.mark.parametrize(("kind", "name"), ASYNC_CALLS)
def test_each_async_call_has_a_blocking_twin_with_its_parameters(kind, name):
    twin = getattr(fl.Client, RENAMED.get((kind, name), name))
    wanted = shape(parameters(getattr(kind, name)))
    if kind is fl.App:
        assert shape(parameters(twin)) == wanted
        return
    [form] = (
        form
        for form in get_overloads(twin) or [twin]
        if f" {kind.__name__}[" in f" {parameters(form)[0].annotation}"
    )
    if name in ("subscribe", "changes"):  # An async loop has asyncio's timeouts.
        wanted.append(("timeout", inspect.Parameter.KEYWORD_ONLY, None))
    assert shape(parameters(form)[1:]) == wanted
    assert set(wanted) <= set(shape(parameters(twin)))


def test_each_blocking_call_has_an_async_twin():
    twins = {RENAMED.get(call, call[1]) for call in ASYNC_CALLS}
    public = {name for name in vars(fl.Client) if not name.startswith("_")}
    assert public == twins | {"to_arrow", "to_pandas", "to_polars"}


async def listed(rows):
    return [row async for row in rows]


@pytest.fixture
def prices(app):
    return app.table("prices", value=int)


def test_a_table_gives_the_same_rows_to_both(app, prices):
    by_price = prices.index()
    with app.test(partitions=2), app.connect() as client:
        for item, price in {"tea": 3, "teapot": 20, "cup": 5, "jam": 4}.items():
            client.send(prices, price, key=item)
        for arguments, options, rows in [
            ((), {}, [("cup", 5), ("jam", 4), ("tea", 3), ("teapot", 20)]),
            (("tea",), {"limit": 1}, [("tea", 3)]),
            ((), {"from_key": "d", "to_key": "teapot"}, [("jam", 4), ("tea", 3)]),
        ]:
            assert list(client.scan(prices, *arguments, **options)) == rows
            assert asyncio.run(listed(prices.scan(*arguments, **options))) == rows
        for key, price in ("tea", 3), ("milk", None):
            assert client.ask(prices, key).value == price
            assert client.ask(prices, key) == asyncio.run(prices.ask(key))
        options = {"from_value": 4, "to_value": 20, "descending": True, "limit": 1}
        search = client.find(by_price, **options)
        assert list(search) == [("cup", 5)]
        assert list(client.find(by_price, after=search.cursor, **options)) == [("jam", 4)]


def test_a_windowed_table_gives_the_same_windows_to_both(app):
    clicks = app.topic("clicks", value=str)
    counts = clicks.count(name="counts", window=fl.tumbling("1m"))
    with app.test(partitions=2) as t, app.connect() as client:
        first, second, third = (t.now_ms + minute * 60_000 for minute in range(3))
        for key, time_ms in ("ada", first), ("bob", first), ("ada", second), ("ada", third):
            client.send(clicks, "/", key=key, timestamp=time_ms)
        for options, starts in [
            ({}, [first, second, third]),
            ({"since": second, "until": third}, [second]),
            ({"limit": 2}, [first, second]),
            ({"limit": 0}, []),
        ]:
            windows = client.windows(counts, "ada", **options)
            assert [window.start for window in windows] == starts
            assert windows == asyncio.run(counts.windows("ada", **options))
            assert client.ask(counts, "ada", **options) == asyncio.run(counts.ask("ada", **options))
            rows = list(client.scan(counts, "a", **options))
            assert rows == [("ada", window) for window in windows]
            assert rows == asyncio.run(listed(counts.scan("a", **options)))
        with pytest.raises(fl.ConfigError) as caught:
            client.get(counts, "ada")
        assert "client.windows" in caught.value.hint


def test_the_options_of_windows_are_refused_for_a_table_without_them(app, prices):
    with app.test(), app.connect() as client:
        for call in (
            lambda: client.scan(prices, since="-1h"),
            lambda: client.ask(prices, "tea", limit=1),
            lambda: client.windows(prices, "tea"),
        ):
            with pytest.raises(fl.ConfigError, match="windows"):
                call()


@pytest.mark.parametrize("declare", ["table", "global_table", "table of a topic"])
def test_a_row_is_sent_to_the_topic_of_its_table(app, connect, declare):
    topic = f"{app.name}-prices"
    if declare == "table of a topic":
        prices = app.table(app.topic(topic, value=int))
    else:
        prices = getattr(app, declare)(topic, value=int)
    with connect() as opened, ExitStack() as stack:
        client = opened if isinstance(opened, fl.Client) else stack.enter_context(app.connect())
        with client.subscribe(app.topics[topic], timeout="60s") as feed:
            client.send(prices, 3, key="tea")
            client.send(prices, None, key="tea")
            asyncio.run(prices.send(4, key="tea"))
            asyncio.run(prices.send(fl.Tombstone, key="tea"))
            assert [next(feed).value for _ in range(4)] == [3, None, 4, None]
        with pytest.raises(fl.ConfigError, match="is not a value"):
            client.send(prices, "three", key="tea")


def test_no_sender_writes_to_a_table_that_the_app_computes(app):
    counts = app.topic("clicks", value=str).count(name="counts")
    with app.test() as t, app.connect() as client:
        for send in t.send, client.send, lambda table, value: asyncio.run(table.send(value)):
            with pytest.raises(fl.ConfigError, match="is made by the app"):
                send(counts, 1)


def test_the_driver_has_a_public_name_that_pytest_does_not_collect(app):
    assert type(app.test()) is fl.TestDriver
    assert fl.TestDriver.__test__ is False


def test_a_read_of_an_aggregate_waits_for_as_long_as_it_is_told(app, monkeypatch):
    @dataclass
    class Add:
        amount: int

    totals = app.aggregate("totals", state=int)

    @totals.command
    def add(total: int, command: Add) -> Add:
        return command

    @totals.event
    def added(total: int, event: Add) -> int:
        return total + event.amount

    waits_s, read = [], Reader.values

    def spy(reader, keys, options):
        waits_s.append(options.wait_s)
        return read(reader, keys, options)

    with app.test() as t, app.connect() as client:
        t.execute(totals, "ada", Add(3))
        monkeypatch.setattr(Reader, "values", spy)
        assert client.get(totals, "ada", wait="11s") == 3
        assert client.get_many(totals, ["ada"], wait="12s") == [3]
        assert asyncio.run(totals.get("ada", wait="13s")) == 3
        assert asyncio.run(totals.get_many(["ada"], wait="14s")) == [3]
    assert waits_s == [11, 12, 13, 14]


def test_a_computed_row_that_cannot_be_read_is_not_blamed_on_a_producer(app, monkeypatch):
    counts = app.topic("clicks", value=str).count(name="counts")
    with app.test() as t, app.connect() as client:
        t.send("clicks", "/", key="ada")
        reader = Reader(counts._as_node(), client._queries())
        monkeypatch.setattr(reader, "_value_of", lambda stored: 1 / 0)
        with pytest.raises(fl.StateError) as caught:
            reader.values(["ada"], read_options("1s", False))
    assert "other classes than this program" in caught.value.hint
