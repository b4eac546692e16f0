"""What the docs promise of each extra, as small programs: `python programs.py NAME [SERVER]`.

They run where nothing but flowlog and one extra is installed, so each imports its own libraries.
"""

import json
import os
import pty
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from urllib.request import Request, urlopen

import flowlog as fl

FLOWLOG = Path(sys.executable).with_name("flowlog")
WAIT_S = 180


@dataclass
class Sale:
    shop: str
    price: Decimal
    at: datetime


SALE = Sale("north", Decimal("1.5"), datetime(2026, 1, 2, tzinfo=UTC))


def shop(value=Sale):
    app = fl.App("shop", partitions=1)
    return app, app.topic("sales", value=value)


def flowlog(*arguments, **options):
    return subprocess.check_output([FLOWLOG, *arguments], text=True, timeout=WAIT_S, **options)


@contextmanager
def broker_with_a_sale():
    with fl.Broker(http="127.0.0.1:0") as broker:
        flowlog("topics", "create", "sales", "-b", broker.bootstrap)
        Path("in.csv").write_text("shop,price,at\nnorth,1.5,2026-01-02T00:00:00Z\n")
        flowlog("produce", "sales", "in.csv", "--format", "csv", "-b", broker.bootstrap)
        yield broker


def post(url, **body):
    request = Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urlopen(request, timeout=WAIT_S) as response:
        return json.load(response)


def write(sink, prepare=lambda: None):
    """Write the sale as a table's row, and then replace that row."""
    run = fl.io.SinkRun(
        id="s", topic="t", partitions=[0], key_type=str, value_type=Sale, is_table=True
    )
    with sink.open(run) as writer:
        prepare()
        assert not writer.stored_offsets()
        for offset in 0, 1:
            row = fl.io.SinkRow("k", SALE, 0, offset, ())
            writer.write(fl.io.SinkBatch(0, [row], offset or None, offset + 1))
        assert writer.stored_offsets() in ({0: 2}, None)


def first_value(source, feed=lambda: None):
    run = fl.io.SourceRun(app="shop", name="in", positions={}, wait=time.sleep)
    with closing(source.read(run)) as chunks:
        for chunk in chunks:
            assert not chunk.bad_rows
            for record in chunk.records:
                return record.value if isinstance(record, fl.Rec) else record
            if chunk.on_commit:
                chunk.on_commit()
            feed()
    raise AssertionError("the source has ended")


def read_as(method):
    app, sales = shop()
    with app.test() as t, app.connect() as client:
        t.send(sales, SALE)
        return getattr(client, method)(sales)


def check_format(serde, value, kind, schema, incompatible):
    app, sales = shop(serde)
    sales.filter(lambda one: True).to(copies := app.topic("copies", value=serde))
    with app.test() as t:
        t.send(sales, value)
        assert [one.value for one in t.read(copies)] == [value]
    with fl.Broker(http="127.0.0.1:0") as broker:
        url = broker.http_url.rstrip("/")
        assert post(f"{url}/subjects/s/versions", schemaType=kind, schema=schema)["id"]
        check = f"{url}/compatibility/subjects/s/versions/latest"
        assert not post(check, schemaType=kind, schema=incompatible)["is_compatible"]


def avro_in_apps_and_registry():
    check_format(fl.avro(Sale), SALE, "AVRO", '"long"', '"string"')


def json_schema_in_apps_and_registry():
    check_format(fl.json_schema(Sale), SALE, "JSON", '{"type": "integer"}', '{"type": "string"}')


def protobuf_in_apps_and_registry():
    from google.type.date_pb2 import Date

    text = 'syntax = "proto3"; import "google/type/date.proto"; message M { %s day = 1; }'
    schemas = text % "google.type.Date", text % "double"
    check_format(fl.protobuf(Date), Date(year=2026), "PROTOBUF", *schemas)


def queries_and_shell():
    with broker_with_a_sale() as broker:
        cluster = "-b", broker.bootstrap
        assert "north" in flowlog("sql", "select shop, _timestamp, now() from sales", *cluster)
        flowlog("sql", "from sales", "--file", "found.parquet", *cluster)
        assert Path("found.parquet").read_bytes().startswith(b"PAR1")
        keyboard, terminal = pty.openpty()
        os.write(keyboard, b"select upper(shop) from sales;\n.quit\n")
        assert "NORTH" in flowlog("sql", *cluster, stdin=terminal)
        page = post(f"{broker.http_url}/api/v1/query", sql="select shop from sales")
        assert page["rows"] == [["north"]]


def check_iceberg(**more):
    from pyiceberg.catalog import load_catalog

    properties = {"uri": "sqlite:///catalog.db", "warehouse": Path.cwd().as_uri()} | more

    def table():
        return load_catalog("lake", **properties).load_table("shop.sales")

    def partition():
        table().update_spec().add_field("at", "day").add_field("key", "bucket[4]").commit()

    write(fl.io.iceberg("lake", "shop.sales", properties=properties), partition)
    assert table().scan().to_arrow().to_pylist() == [{"key": "k", **vars(SALE)}]


def partitioned_iceberg():
    check_iceberg()


def iceberg_on_s3(s3):
    properties = {
        "s3.endpoint": s3["endpoint_url"],
        "s3.region": s3["region_name"],
        "s3.access-key-id": s3["aws_access_key_id"],
        "s3.secret-access-key": s3["aws_secret_access_key"],
    }
    check_iceberg(warehouse="s3://archive/lake", **properties)


def mqtt_source(mqtt):
    from paho.mqtt.publish import single

    def publish():
        single("heat", b"21", qos=1, hostname="127.0.0.1", port=int(mqtt.rpartition(":")[2]))

    assert first_value(fl.io.mqtt(mqtt, "heat", value=bytes), publish) == b"21"


def traces():
    """Without an SDK, no span is kept, but a record's trace goes on."""
    fl.tracing.enable()
    app, sales = shop()
    sales.filter(lambda one: True).to(copies := app.topic("copies", value=Sale))
    with app.test() as t:
        t.send(sales, SALE, headers=[("traceparent", b"00-%s-%s-01" % (b"a" * 32, b"b" * 16))])
        [copy] = t.read(copies)
    assert b"a" * 32 in dict(copy.headers)["traceparent"]


def to_pandas():
    assert read_as("to_pandas")["at"].tolist() == [SALE.at]


def parquet_connectors_and_to_arrow():
    write(fl.io.parquet("archive"))
    assert first_value(fl.io.files("archive/*.parquet", value=Sale, settle="0s")) == SALE
    assert read_as("to_arrow")["at"].to_pylist() == [SALE.at]


def parquet_commands():
    with broker_with_a_sale() as broker:
        flowlog("export", "sales", "out.parquet", "-b", broker.bootstrap)
        flowlog("topics", "create", "again", "-b", broker.bootstrap)
        flowlog("produce", "again", "out.parquet", "-b", broker.bootstrap)
        assert "north" in flowlog(
            "consume", "again", "--from", "start", "-e", "-b", broker.bootstrap
        )


def frame_steps_and_to_polars():
    import polars as pl

    app, sales = shop()
    copies = app.topic("copies", value=Sale)

    @app.stream(sales, to=copies)
    def northern(frame: pl.DataFrame) -> pl.DataFrame:
        return frame.filter(pl.col("shop") == "north")

    with app.test() as t:
        t.send(sales, SALE)
        assert [one.value for one in t.read(copies)] == [SALE]
    assert read_as("to_polars")["at"].to_list() == [SALE.at]


def postgres_sink_and_source(postgres):
    write(fl.io.sql(postgres, table="sales"))
    row = make_dataclass("Row", [("key", str)], bases=(Sale,))
    source = fl.io.postgres(postgres, table="sales", value=row, key="key")
    assert first_value(source) == row(key="k", **vars(SALE))


def mysql_sink(mariadb):
    write(fl.io.sql(mariadb, table="sales"))


def parquet_and_backups_on_s3(s3):
    write(fl.io.parquet("s3://archive/sales", s3=s3))
    os.environ.update(
        AWS_ENDPOINT_URL=s3["endpoint_url"],
        AWS_DEFAULT_REGION=s3["region_name"],
        AWS_ACCESS_KEY_ID=s3["aws_access_key_id"],
        AWS_SECRET_ACCESS_KEY=s3["aws_secret_access_key"],
    )
    with broker_with_a_sale() as broker:
        flowlog("backup", "s3://archive/backups", "--verify", "-b", broker.bootstrap)
    flowlog("restore", "s3://archive/backups", "--data-dir", "restored")
    with fl.Broker(data_dir="restored") as broker:
        assert "north" in flowlog(
            "consume", "sales", "--from", "start", "-e", "-b", broker.bootstrap
        )


def count_distinct():
    app, sales = shop()
    shops = app.table(sales, name="shops", agg=fl.agg(n=fl.count_distinct("shop")))
    with app.test() as t:
        for _ in range(2):
            t.send(sales, SALE, key="k")
        assert t.table(shops)["k"]["n"] == 1


def sqlite_sink():
    write(fl.io.sql("sqlite:///shop.db", table="sales"))
    assert sqlite3.connect("shop.db").execute("select shop from sales").fetchall() == [("north",)]


def flight_data():
    from flowlog.demo.flight_data import flights_of_2013

    assert sum(1 for _ in flights_of_2013()) == 336_776


PROMISES = {
    "avro": [avro_in_apps_and_registry],
    "duckdb": [queries_and_shell, parquet_connectors_and_to_arrow],
    "examples": [flight_data],
    "iceberg": [partitioned_iceberg, iceberg_on_s3, parquet_connectors_and_to_arrow],
    "jsonschema": [json_schema_in_apps_and_registry],
    "mqtt": [mqtt_source],
    "mysql": [mysql_sink, sqlite_sink],
    "otel": [traces],
    "pandas": [to_pandas],
    "parquet": [parquet_connectors_and_to_arrow, parquet_commands],
    "polars": [frame_steps_and_to_polars],
    "postgres": [postgres_sink_and_source, sqlite_sink],
    "protobuf": [protobuf_in_apps_and_registry],
    "s3": [parquet_and_backups_on_s3, parquet_connectors_and_to_arrow],
    "sketches": [count_distinct],
    "sql": [sqlite_sink],
}
"""A program's parameter names the fixture that gives it a server."""

if __name__ == "__main__":
    globals()[sys.argv[1]](*map(json.loads, sys.argv[2:]))
