"""`to_arrow`, `to_polars` and `to_pandas`, on a broker and under `app.test()`."""

from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from uuid import uuid4

import polars as pl
import pytest

import flowlog as fl
from flowlog.client.records import OutgoingRecord
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.control.logs.type_log import publish_loaded_type
from flowlog.streams.testing import START_MS
from flowlog.streams.transports.direct.transport import admin_of
from tests.frames.logs import cluster_of, producer_of
from tests.io.driving import Driver
from tests.io.test_files import parquet_of

LARGE = 2**63 - 1


@dataclass
class Sale:
    item: str
    count: int
    price: Decimal = Decimal(1)


@pytest.fixture
def app():
    return fl.App(f"app-{uuid4().hex[:8]}", partitions=2)


@pytest.fixture(params=["test", "broker"])
def connect(request, app):
    @contextmanager
    def in_test():
        with app.test(partitions=2), app.connect() as client:
            yield client

    if request.param == "test":
        return in_test
    return lambda: app.connect(request.getfixturevalue("flowlog_broker").bootstrap)


def topic_of(app, **types):
    topic = app.topic(f"{app.name}-in", config={"retention.ms": "-1"}, **types)
    topic.to(f"{app.name}-copy")
    return topic


def test_a_topic_has_its_declared_types_also_when_it_is_empty(app, connect):
    sales = topic_of(app, key=int, value=Sale)
    with connect() as client:
        empty = client.to_polars(sales)
        at = client.send(sales, Sale("2026-01-01", LARGE), key=7, timestamp=5, headers=[("h", b"")])
        client.send(sales, fl.Tombstone, key=7, timestamp=6)
        frame, table = client.to_polars(sales), client.to_pandas(sales)
        spans = [{"since": 6}, {"until": 6}, {"since": 7}]
        assert [client.to_arrow(sales, **one)["_offset"].to_pylist() for one in spans] == [
            [1],
            [0],
            [],
        ]

    assert (len(empty), empty.schema) == (0, frame.schema)
    assert frame.row(0, named=True) == {
        "item": "2026-01-01",
        "count": LARGE,
        "price": 1,
        "_key": 7,
        "_timestamp": datetime(1970, 1, 1, 0, 0, 0, 5000, UTC),
        "_partition": at.partition,
        "_offset": 0,
        "_headers": [{"key": "h", "value": b""}],
        "_deleted": False,
    }
    assert frame.select("count", "_key", "_deleted").row(1) == (None, 7, True)
    assert str(table["count"][0]) == str(LARGE)


def test_the_columns_of_dicts_come_from_all_values(app, connect):
    events = topic_of(app, value=dict)
    with connect() as client:
        for value in {"a": 1}, {"a": 1.5, "b": [True]}:
            client.send(events, value, key="k")
        assert client.to_polars(events).select("a", "b").rows() == [(1, None), (1.5, [True])]


def test_dicts_from_parquet_have_the_numbers_of_their_file(app, flowlog_broker, tmp_path):
    price = Decimal("90071992547409.93")
    row = {"zip": "10115", "price": price, "line": {"taxes": [price]}, "took": timedelta(1)}
    (tmp_path / "a.parquet").write_bytes(parquet_of(**{name: [one] for name, one in row.items()}))
    source, rows = fl.io.files(tmp_path, value=dict, settle="0s"), topic_of(app, value=dict)
    with app.connect(flowlog_broker.bootstrap) as client:
        client.send(rows, Driver(source).poll()[0], key="k")
        publish_loaded_type(admin_of(cluster_of(flowlog_broker)), rows.name, source.data_type())
        assert client.to_polars(rows).select(*row).to_dicts() == [row]


@pytest.mark.parametrize("bad", [b'{"item":"a"}', b'{"item":"a","count":1,"price":"1e-19"}'])
def test_an_invalid_record_is_an_error_or_a_warning(app, flowlog_broker, caplog, bad):
    sales = topic_of(app, value=Sale)
    with app.connect(flowlog_broker.bootstrap) as client:
        client.send(sales, Sale("a", 1), key="k")
        client._connection.send(sales.name, OutgoingRecord(key=b"k", value=bad)).result()
        client.send(sales, Sale("b", 2), key="k")
        with pytest.raises(FlowlogError, match=f"cannot read offset 1 of {sales.name}-") as raised:
            client.to_arrow(sales)
        assert raised.value.code == "INVALID_RECORD"
        assert client.to_arrow(sales, skip_invalid=True)["item"].to_pylist() == ["a", "b"]
    assert "1 invalid rows are left out; the first is offset 1" in caplog.text


def test_only_committed_records_are_read(app, flowlog_broker, caplog):
    numbers = topic_of(app, value=int)
    producer = producer_of(flowlog_broker, **{"transactional.id": app.name})
    producer.init_transactions(60)
    with app.connect(flowlog_broker.bootstrap) as client:
        for number, end in enumerate(["abort_transaction", "commit_transaction", "flush"]):
            producer.begin_transaction()
            producer.produce(numbers.name, str(number), partition=0)
            producer.flush(60)
            getattr(producer, end)(60)
        assert client.to_arrow(numbers)["value"].to_pylist() == [1]
    producer.abort_transaction(60)
    assert "an open transaction hides" in caplog.text


@pytest.mark.parametrize("kind", [fl.avro, fl.msgpack])
def test_a_topic_is_read_in_its_format(app, kind):
    sales = topic_of(app, value=kind(Sale))
    with app.test(), app.connect() as client:
        client.send(sales, Sale("a", 1), key="k")
        assert client.to_polars(sales).select("item", "count", "_key").rows() == [("a", 1, "k")]


def test_tables_give_a_row_for_each_key_or_window(app):
    sales = app.topic("sales", key=int, value=Sale)
    stats = app.table(sales, by=lambda sale: sale.item, name="stats", agg=fl.agg(n=fl.count()))

    @app.table(sales, window=fl.tumbling("1m"))
    def counts(total: int, sale: Sale) -> int:
        return total + sale.count

    with app.test(partitions=2) as t, app.connect() as client:
        assert client.to_polars(counts).schema["value"] == pl.Int64
        for minute, key in (0, 1), (0, 1), (1, 1), (1, 2):
            t.send(sales, Sale("a", 2), key=key, timestamp=START_MS + minute * 60_000)
        assert client.to_polars(stats).select("_key", "n").rows() == [("a", 4)]
        minute = (pl.col("_window_start").dt.epoch("ms") - START_MS) // 60_000
        windows = client.to_polars(counts).select("_key", minute, "value", "_closed")
        assert sorted(windows.rows()) == [(1, 0, 4, True), (1, 1, 2, False), (2, 1, 2, False)]
        assert len(client.to_arrow(counts, since=START_MS + 60_000)) == 2
        with pytest.raises(ConfigError, match="has no windows"):
            client.to_arrow(stats, since="-1h")
        with pytest.raises(ConfigError, match="as an object, not the name 'sales'"):
            client.to_polars("sales")
        with pytest.raises(ConfigError, match="not a topic or a table"):
            client.to_arrow(fl.App("other").topic("sales", value=Sale))


def test_a_field_of_dicts_with_mixed_types_is_text_with_a_warning(app, caplog):
    zips = topic_of(app, value=dict)
    with app.test(), app.connect() as client:
        for one in 10115, "10115":
            client.send(zips, {"zip": one})
        assert client.to_polars(zips)["zip"].to_list() == ["10115", "10115"]
    assert f"zip of {zips.name} has mixed types (number, text)" in caplog.text
