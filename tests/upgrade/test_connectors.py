"""Sources, sinks, schemas and dead letters go on from what a release stored."""

import json
import sqlite3
from collections import Counter
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from urllib.request import Request, urlopen

import psycopg
import pyarrow.parquet as pq
import pytest
from pyiceberg.catalog import load_catalog
from pyiceberg.exceptions import NoSuchTableError

from flowlog.base.ports import free_ports
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.streams.topology.graph.connectors import is_connector_group
from flowlog.streams.transports.direct.transport import admin_of
from tests.servers.postgres import PostgresServer
from tests.upgrade.releases import THIRD, TREE, WAIT_S, broker, flowlog, since, worker

PROGRAM = Path(__file__).parent / "stored" / "depot.py"
ORIGINS = ("files", "function", "postgres", "tail")


class Depot:
    """Feeds the sources of `stored/depot.py`, and reads its targets."""

    def __init__(self, home, database, catalog):
        self.home, self.database, self.catalog = home, database, catalog
        self.http = f"127.0.0.1:{free_ports(1)[0]}"
        database.sql("CREATE TABLE parcels (id int PRIMARY KEY, origin text)")

    @contextmanager
    def running(self, release):
        env = self.env = {"DEPOT": str(self.home), "DEPOT_DATABASE": self.database.url}
        env["FLOWLOG_REGISTRY"] = f"http://{self.http}"
        with (
            broker(release, self.home / "data", arguments=["--http", self.http]) as server,
            worker(release, PROGRAM, server.bootstrap, self.home / "worker", env) as self.worker,
        ):
            self.release, self.bootstrap = release, server.bootstrap
            yield
            self.worker.stop()

    def add(self, number):
        (self.home / f"counter-{number}").touch()
        (self.home / "next").write_text(f"id,origin\n{number},files\n")
        (self.home / "next").rename(self.home / f"{number}.csv")
        with (self.home / "parcels.log").open("a") as log:
            print(json.dumps({"id": number, "origin": "tail"}), file=log)
        self.database.sql(f"INSERT INTO parcels VALUES ({number}, 'postgres')")

    def check(self, numbers, *, replayed=()):
        """Wait until each target has these numbers of each source, once."""
        pairs = [(number, origin) for number in numbers for origin in ORIGINS]
        rows, totals = [], Counter()
        for number, origin in sorted([*pairs, *((2, origin) for origin in replayed)]):
            rows.append(
                (number, origin, Decimal(number) / 4, datetime(2026, 1, number, tzinfo=UTC))
            )
            totals[origin] += number
        wanted = {"postgres": rows, "parquet": rows, "iceberg": rows, "sqlite": totals}
        self.worker.wait_until(self._targets, wanted)

    def _targets(self):
        def rows(tables):
            return sorted(tuple(row.values()) for table in tables for row in table.to_pylist())

        with (
            psycopg.connect(self.database.url) as postgres,
            closing(sqlite3.connect(self.home / "totals.db")) as sqlite,
        ):
            try:
                return {
                    "postgres": sorted(postgres.execute("SELECT * FROM deliveries")),
                    "sqlite": dict(sqlite.execute("SELECT origin, total FROM totals")),
                    "parquet": rows(map(pq.read_table, self.home.glob("archive/*.parquet"))),
                    "iceberg": rows([self.catalog.load_table("depot.rows").scan().to_arrow()]),
                }
            except (psycopg.errors.UndefinedTable, sqlite3.OperationalError, NoSuchTableError) as e:
                return e

    def dlq(self, action, *arguments):
        return flowlog(self.release, "dlq", action, "depot", *arguments, "-b", self.bootstrap)

    def letters(self):
        """The id of each waiting letter, by its origin."""
        return {one["key"]: one["id"] for one in json.loads(self.dlq("list", "-o", "json"))}

    def registry(self, path, method="GET", **body):
        data = json.dumps(body).encode() if body else None
        headers = {"Content-Type": "application/json"}
        request = Request(f"http://{self.http}/{path}", data, headers, method=method)
        with urlopen(request, timeout=WAIT_S) as response:
            return json.load(response)


@pytest.mark.parametrize("release", since(THIRD))
def test_each_row_of_each_source_reaches_each_target_once(release, tmp_path):
    with (
        PostgresServer({"fsync": "off"}, wal_level="logical") as database,
        load_catalog("lake", uri=f"sqlite:///{tmp_path}/catalog.db") as catalog,
    ):
        depot = Depot(tmp_path, database, catalog)
        depot.add(1)
        with depot.running(release):
            depot.check([1])
            depot.add(2)  # Its records become dead letters.
            depot.add(3)
            depot.check([1, 3])
            letters = depot.letters()
            (tmp_path / "repaired").touch()
            depot.dlq("drop", letters.pop("files"), "--yes")
            depot.dlq("replay", letters.pop("tail"), "--yes")
            depot.check([1, 3], replayed=["tail"])
            depot.registry("config/parcels-value", "PUT", compatibility="FULL")
            [schema] = depot.registry("schemas")
        depot.add(4)
        with depot.running(TREE):
            depot.check([1, 3, 4], replayed=["tail"])
            assert depot.letters() == letters
            depot.dlq("replay", "--yes")
            depot.add(5)
            depot.check([1, 3, 4, 5], replayed=["tail", "function", "postgres"])
            assert depot.registry("schemas") == [schema]
            assert depot.registry("config/parcels-value")["compatibilityLevel"] == "FULL"
            added = depot.registry("subjects/other/versions", "POST", schema='"long"')
            assert added["id"] == schema["id"] + 1


@pytest.mark.slow
@pytest.mark.parametrize("release", since(THIRD))
def test_connectors_of_both_releases_share_their_groups(release, tmp_path):
    with (
        PostgresServer({"fsync": "off"}, wal_level="logical") as database,
        load_catalog("lake", uri=f"sqlite:///{tmp_path}/catalog.db") as catalog,
    ):
        depot = Depot(tmp_path, database, catalog)
        depot.add(1)
        with depot.running(release):
            depot.check([1])
            admin = admin_of(Cluster(ClientSettings(depot.bootstrap)))
            groups = list(filter(is_connector_group, admin.group_names()))
            assert len(groups) == 8

            def states():
                return {(one.state, len(one.members)) for one in map(admin.describe_group, groups)}

            with worker(TREE, PROGRAM, depot.bootstrap, tmp_path / "new", depot.env) as new:
                new.wait_until(states, {("stable", 2)})
                depot.add(2)  # Its records become dead letters.
                depot.add(3)
                depot.check([1, 3])
                depot.worker.stop()
                depot.worker = new
                depot.add(4)
                depot.check([1, 3, 4])
                assert "with the direct transport" in new.log
                new.stop()
