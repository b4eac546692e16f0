"""The example against a real PostgreSQL."""

from decimal import Decimal

import pyarrow.dataset
import pytest

import flowlog as fl
from tests.examples.test_small_examples import load
from tests.servers.postgres import PostgresServer
from tests.waiting import wait_until

TABLES = """
CREATE TABLE shops (id int PRIMARY KEY, region text NOT NULL);
CREATE TABLE sales (id bigint PRIMARY KEY, shop int, price numeric, sold_at timestamptz);
INSERT INTO shops SELECT n, 'north' FROM generate_series(1, 10000) n;
INSERT INTO sales SELECT n, 10001 - n, 0.10, now() - '1h'::interval FROM generate_series(1, 50) n
"""


@pytest.mark.servers
def test_old_and_new_sales_reach_postgres_and_parquet(tmp_path, monkeypatch):
    """The old sales need the shops that are copied last."""
    archive = tmp_path / "archive"
    with PostgresServer(wal_level="logical") as server, fl.Broker() as broker:
        server.sql(TABLES)
        monkeypatch.setenv("DATABASE_URL", server.url)
        monkeypatch.setenv("ARCHIVE", str(archive))
        example = load("shop_database")
        shops = example.shops

        def revenue(sale_count):
            query = "SELECT region, sales, total FROM revenue ORDER BY window_start, region"

            def is_complete():
                is_there = server.sql("SELECT to_regclass('revenue')") == ["revenue"]
                return is_there and server.sql("SELECT sum(sales) FROM revenue") == [
                    str(sale_count)
                ]

            wait_until(is_complete, what="revenue", deadline_s=90)
            return server.sql(query)

        with example.app.running(broker.bootstrap, state_dir=str(tmp_path), http=None) as client:
            assert revenue(50) == ["north|50|5.00"]
            server.sql("UPDATE shops SET region = 'south' WHERE id = 1")
            wait_until(lambda: client.get(shops, 1).region == "south", what="the shop's move")
            server.sql("INSERT INTO sales VALUES (51, 1, 9.90, now())")
            assert revenue(51) == ["north|50|5.00", "south|1|9.90"]
            client.caught_up()

    rows = pyarrow.dataset.dataset(archive).to_table().to_pylist()
    expected = [(n, "north", Decimal("0.10")) for n in range(1, 51)] + [
        (51, "south", Decimal("9.90"))
    ]
    assert sorted((row["id"], row["region"], row["price"]) for row in rows) == expected
