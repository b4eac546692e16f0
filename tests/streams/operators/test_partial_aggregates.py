"""Partial aggregates that are in a repartition topic while the app or its time changes."""

from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.records.native import codec
from flowlog.streams.operators.partial_aggregates import is_partial_aggregate
from flowlog.streams.runtime.tasks.pace import OneByOne
from tests.streams.sandbox import Sandbox

pytestmark = pytest.mark.skipif(codec is None, reason="needs the native codec")

START_MS = 1_600_000_000_000
COUNT = 100


@dataclass
class Sale:
    shop: str
    cents: int


def shops(*, late=None, **columns):
    app = fl.App("app", partitions=1)
    agg = fl.agg(sales=fl.count(), **columns)
    options = {"window": fl.tumbling("1m"), "late": late}
    sales = app.topic("sales", value=Sale)
    app.table_of_shops = app.table(sales, name="shops", by="shop", agg=agg, **options)
    return app


@pytest.fixture(autouse=True)
def _large_batches(monkeypatch):
    monkeypatch.setattr(OneByOne, "limit", lambda *_, **__: COUNT)


def write_only(driver):
    """Let only the first task take some sales. Returns the records that it has sent on."""
    worker = Sandbox.of(driver)
    worker.start()
    for number in range(COUNT):
        worker.write("sales", (None, b'{"shop":"x","cents":2}', START_MS + number, None, None))
    worker.process(min(worker.running().values(), key=lambda task: task.id), limit=COUNT)
    worker.commit()
    return [one for one in worker.topic("app-shops-repartition")[0] if one.key()]


def rows(driver):
    return [one.value for one in driver.table(driver._app.table_of_shops).windows("x")]


def test_a_batch_of_one_key_travels_as_one_partial_aggregate():
    with shops(cents=fl.sum("cents")).test() as driver:
        assert list(map(is_partial_aggregate, write_only(driver))) == [True]
        driver.restart()
        assert rows(driver) == [{"sales": COUNT, "cents": 2 * COUNT}]


def test_a_table_with_late_gets_each_record():
    with shops(late="late").test() as driver:
        assert len(write_only(driver)) == COUNT


@pytest.mark.parametrize(
    ("edit", "row"),
    [
        ({}, {"sales": COUNT}),
        ({"late": "late"}, {"sales": COUNT}),
        ({"last": fl.last("cents")}, {"sales": COUNT, "last": None}),
        ({"last": fl.latest("cents")}, {"sales": COUNT, "last": None}),
    ],
)
def test_code_that_makes_no_partial_aggregates_takes_those_of_the_code_before_it(edit, row):
    with shops(cents=fl.sum("cents")).test() as driver:
        write_only(driver)
        driver.deploy(shops(**edit))
        assert rows(driver) == [row]


@pytest.mark.parametrize("late", [None, "late"])
def test_a_late_partial_aggregate_counts_as_all_its_records(late, caplog):
    with shops().test() as driver:
        [aggregate] = write_only(driver)
        driver.deploy(shops(late=late))
        driver.send("sales", Sale("x", 1), timestamp=START_MS + 600_000)
        worker = Sandbox.of(driver)
        worker.write(
            aggregate.topic(), (b"x", b"", aggregate.timestamp()[1], aggregate.headers(), None)
        )
        driver.restart()
        assert rows(driver) == [{"sales": COUNT}, {"sales": 1}]
    assert f"late records dropped so far: {COUNT}." in caplog.text


def test_an_erasure_takes_a_partial_aggregate_that_is_in_flight():
    with shops().test() as driver:
        write_only(driver)
        driver.forget("x", tables=["shops"])
        driver.send("sales", Sale("x", 1), timestamp=START_MS)
        assert rows(driver) == [{"sales": 1}]


def test_a_step_that_begins_to_share_the_topic_leaves_the_partial_aggregates_to_their_table():
    shared = fl.App("app", partitions=1)
    keyed = shared.topic("sales", value=Sale).by("shop", name="shops")
    options = {"name": "shops", "agg": fl.agg(sales=fl.count()), "window": fl.tumbling("1m")}
    shared.table_of_shops = shared.table(keyed, **options)
    keyed.count(name="others")
    with shops().test() as driver:
        write_only(driver)
        driver.deploy(shared)
        assert rows(driver) == [{"sales": COUNT}]


def test_a_session_spans_the_records_of_a_partial_aggregate_whose_first_record_is_late():
    app = fl.App("app", partitions=1)
    options = {"by": "shop", "window": fl.session("1m", grace="1s"), "emit": "close"}
    table = app.table(app.topic("sales", value=Sale), name="shops", agg=fl.count(), **options)
    with app.test() as driver:
        worker = Sandbox.of(driver)
        other = b"y", b'{"shop":"y","cents":2}', START_MS + 61_000 + COUNT // 2, None, None
        worker.write("app-shops-repartition", other)
        driver.restart()
        assert list(map(is_partial_aggregate, write_only(driver))) == [False, False, True]
        driver.restart()
        [session] = driver.table(table).windows("x")
    assert (session.start, session.end) == (START_MS + 1, START_MS + COUNT - 1)
    assert session.value == COUNT - 1
