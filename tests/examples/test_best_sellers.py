"""The example against a real PostgreSQL, whose own answer to the view's query must come out of psql."""

import subprocess
import sys

import pytest

import flowlog as fl
from flowlog.base.ports import free_port
from tests.examples.test_small_examples import load
from tests.process import Process
from tests.servers.postgres import PostgresServer, programs_folder
from tests.waiting import wait_until

TABLES = """
CREATE TABLE customers (id int PRIMARY KEY, country text NOT NULL);
CREATE TABLE products (id int PRIMARY KEY, name text NOT NULL, price numeric NOT NULL);
CREATE TABLE orders (id bigint PRIMARY KEY, customer int NOT NULL, product int NOT NULL, quantity int NOT NULL);
INSERT INTO customers SELECT n, (ARRAY['NO', 'PT'])[n % 2 + 1] FROM generate_series(0, 6) n;
INSERT INTO products SELECT n, 'item ' || n, 1.25 + n FROM generate_series(0, 4) n;
INSERT INTO orders SELECT n, n % 7, n % 5, n % 4 + 1 FROM generate_series(1, 60) n
"""
CHANGES = """
UPDATE products SET price = 99.95 WHERE id = 0;
UPDATE customers SET country = 'JP' WHERE id = 3;
DELETE FROM orders WHERE product = 4
"""
BATCH = """
SELECT country, place, name, revenue FROM (
    SELECT country, name, sum(quantity * price) AS revenue,
        row_number() OVER (PARTITION BY country ORDER BY sum(quantity * price) DESC, name) AS place
    FROM orders JOIN customers c ON c.id = customer JOIN products p ON p.id = product
    GROUP BY country, name) ranked
WHERE place <= 3 ORDER BY 1, 2
"""
READ = "SELECT country, place, product, round(revenue, 2) FROM store.best_sellers ORDER BY 1, 2"


def psql(url):
    command = [programs_folder() / "psql", "-XAt", "-c", READ, url]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return done.stdout.splitlines()


@pytest.mark.servers
@pytest.mark.slow
def test_psql_reads_the_ranking_as_the_tables_change(tmp_path, monkeypatch):
    with PostgresServer(wal_level="logical") as server, fl.Broker() as broker:
        server.sql(TABLES)
        monkeypatch.setenv("DATABASE_URL", server.url)
        http = f"127.0.0.1:{free_port()}"
        command = [sys.executable, "-m", "flowlog", "sql", "-b", broker.bootstrap]
        command += ["--listen", "127.0.0.1:0", "--dialect", "postgres"]
        with (
            load("best_sellers").app.running(broker.bootstrap, state_dir=str(tmp_path), http=http),
            Process(command, stdout=subprocess.PIPE, text=True) as port,
        ):
            try:
                url, first = port.stdout.readline().split()[-1], server.sql(BATCH)
                wait_until(lambda: psql(url) == first, what="the first ranking", deadline_s=20)
                server.sql(CHANGES)
                second = server.sql(BATCH)
                wait_until(lambda: psql(url) == second, what="the new ranking", deadline_s=20)
            finally:
                port.terminate()
    assert (len(first), len(second)) == (6, 9)
