"""The part of an archive whose apps read and write PostgreSQL, with a dump of its database.

A sink goes on in the loaded dump. A source cannot, because its position is in the first server's log: it
must notice that, and go on after a resync.
"""

import json

import psycopg

from tests.upgrade.golden.apps import stories
from tests.upgrade.golden.databases import dump, new_database
from tests.upgrade.golden.site import Site, for_each
from tests.upgrade.golden.stories.books import Views
from tests.upgrade.golden.stories.depot import Depot
from tests.upgrade.releases import EIGHTH, SEVENTH, WAIT_S

TABLES = "accounts", "orders", "payments"


class PostgresSite(Site):
    def __init__(self, archive, home, database, **options):
        super().__init__(archive, home, **options)
        self.database = database


def resync(story, *sources):
    with story.start_worker() as refused:
        assert refused.process.wait(WAIT_S) != 0
        assert "the table is on another server" in refused.log
    for source in sources:
        story.flowlog("source", "resync", story.path, source, "--yes")


class PostgresDepot(Depot):
    program, origins = "depot.py", (*Depot.origins, "postgres")

    def __init__(self, site):
        super().__init__(site)
        self.env["DEPOT_DATABASE"] = site.database.url

    def begin(self):
        self.site.database.sql("CREATE TABLE parcels (id int PRIMARY KEY, origin text)")
        super().begin()

    def prepare(self):
        resync(self, "rows")

    def add(self, number):
        super().add(number)
        self.site.database.sql(f"INSERT INTO parcels VALUES ({number}, 'postgres')")

    def delivered_at_start(self):
        """The new snapshot repeats the rows that the source had read."""
        return [*super().delivered_at_start(), *((number, "postgres") for number in (1, 2, 3))]

    def expected_outputs(self):
        wanted = super().expected_outputs()
        return wanted | {"postgres": wanted["parquet"]}

    def targets(self):
        with psycopg.connect(self.site.database.url) as database:
            exists = database.execute("SELECT to_regclass('deliveries')").fetchone()[0]
            rows = exists and sorted(database.execute("SELECT * FROM deliveries"))
        return super().targets() | {"postgres": rows}


class PostgresBank(Views):
    """Gathered views over three tables. 0.6.0 leaves an order that waits for its payment."""

    name, program, oldest = "bank", "postgres_bank.py", SEVENTH
    outputs = "out-total", "out-unpaid", "out-owed"

    def __init__(self, site):
        super().__init__(site)
        self.env, self.sql = {"BANK_DATABASE": site.database.url}, site.database.sql

    def begin(self):
        self.client.create(self.outputs)
        for table in TABLES:
            self.sql(f"CREATE TABLE {table} (id serial PRIMARY KEY, cents int NOT NULL)")
        self.sql("INSERT INTO accounts (cents) SELECT 100 FROM generate_series(1, 5)")
        with self.worker() as running:
            self.resume(running)
            running.stop()

    def interrupt(self):
        with self.worker(held=[]) as running:
            self.resume(running)
            self.hold("payments")
            self.transact()
            running.wait_until(lambda: self.unread_topics(TABLES), {"payments"})
            if self.archive.first == EIGHTH:
                running.wait_until(self.has_waiting_rows)
            running.stop()

    def prepare(self):
        resync(self, *TABLES)

    def resume(self, running):
        self.transact()
        self.check(running)

    def transact(self):
        self.sql(
            """UPDATE accounts SET cents = cents + CASE id WHEN 1 THEN -7 ELSE 7 END WHERE id < 3;
            WITH new AS (INSERT INTO orders (cents) VALUES (7) RETURNING *)
            INSERT INTO payments TABLE new"""
        )

    def has_waiting_rows(self):
        return any("offset" in x.get("tx", {}) for _, x in self.client.commits("bank"))

    def expected_tables(self):
        count = int(self.sql("SELECT count(*) FROM orders")[0])
        return {
            "total": [(500, 5)],
            "unpaid": [],
            "paid": [(count, 7 * count)],
            "owed": [(count, 0)],
        }

    def check_stopped(self):
        """The views of 0.6.0 have never shown half a transaction."""
        if self.archive.first == EIGHTH:
            shown = {(x.topic(), x.value()) for x in self.client.read(*self.outputs) if x.value()}
            cents = {(topic, json.loads(row).get("cents")) for topic, row in shown}
            assert cents == {("out-total", 500), ("out-owed", 0)}


APPS = PostgresDepot, PostgresBank


def make(archive, home):
    with new_database() as database:
        site = PostgresSite(archive, home, database, release=archive.first)
        with site.broker():
            for_each(stories(site, APPS), "begin")
        site.release = archive.last
        with site.broker():
            for_each(stories(site, APPS), "interrupt")
            site.check_records()
        dump(database, home)
