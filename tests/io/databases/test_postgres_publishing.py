"""The source never makes a table's own writes fail. The server is the judge, in two versions."""

import itertools
import re
from contextlib import closing, suppress

import psycopg
import pytest

import flowlog as fl
from flowlog.io.postgres_source import catalog, publishing
from tests.io.databases.database import Database
from tests.io.databases.reader import SLOT, Item, Reader

pytestmark = pytest.mark.servers

TABLE = """
CREATE TABLE parent (id int PRIMARY KEY, name text, other int NOT NULL) PARTITION BY RANGE (id);
CREATE TABLE t PARTITION OF parent DEFAULT;
CREATE UNIQUE INDEX by_other ON t (other) INCLUDE (id);
INSERT INTO t VALUES (1, 'a', 1)
"""
STORED = "ALTER TABLE parent ADD twice int GENERATED ALWAYS AS (other * 2) STORED"
VIRTUAL = "ALTER TABLE parent ADD twice int GENERATED ALWAYS AS (other * 2) VIRTUAL"
COLUMN_LIST = "CREATE PUBLICATION theirs FOR TABLE t (id, other)"
IDENTITIES = ["DEFAULT", "FULL", "NOTHING", "USING INDEX by_other", "USING INDEX t_pkey"]
PUBLICATIONS = [
    "theirs",
    "theirs FOR TABLE t",
    "theirs FOR TABLE t WITH (publish_generated_columns = stored)",
    "theirs FOR TABLE t (id, name, other)",
    "theirs FOR TABLE t (id) WITH (publish = 'insert')",
    "theirs FOR TABLE t (id) WITH (publish = 'delete')",
    "theirs FOR TABLE t WHERE (other > 0)",
    "theirs FOR TABLE t (id, other) WHERE (id > 0)",
    "theirs FOR TABLE parent",
    "theirs FOR TABLE parent (id, other) WITH (publish_via_partition_root)",
    "theirs FOR TABLES IN SCHEMA public",
    "theirs FOR ALL TABLES",
    "theirs FOR ALL TABLES WITH (publish_via_partition_root)",
    f"{SLOT} FOR TABLE t",
    f"{SLOT} FOR TABLE t (id, name)",
]
WRITES = {"UPDATE t SET name = 'x'", "DELETE FROM t"}


@pytest.fixture
def server(each_server):
    return each_server


def allowed_writes(connection):
    allowed = set()
    for statement in WRITES:
        with suppress(psycopg.DatabaseError), connection.transaction(force_rollback=True):
            connection.execute(statement)
            allowed.add(statement)
    return allowed


def test_no_combination_of_identity_columns_and_publication_loses_a_write(pg):
    pg.sql(TABLE)
    with pg.connect() as db:
        for case in itertools.product(IDENTITIES, ["", STORED, VIRTUAL], PUBLICATIONS):
            if db.info.server_version < 180_000 and re.search("VIRTUAL|publish_gen", str(case)):
                continue
            with db.transaction(force_rollback=True):
                db.execute(
                    "ALTER TABLE t REPLICA IDENTITY {}; {}; CREATE PUBLICATION {}".format(*case)
                )
                before = allowed_writes(db)
                table = catalog.describe(db, ["t"], ["id", "name"], ["id"])
                try:
                    publishing.plan(db, table, SLOT, "shop/my-rows").apply(db)
                except fl.io.ConnectorError:
                    assert case[0] in ("FULL", "NOTHING", "USING INDEX by_other"), case
                    continue
                assert allowed_writes(db) >= before, case
                if not db.execute("SELECT FROM pg_class WHERE relreplident = 'f'").rowcount:
                    assert case[0] in ("DEFAULT", "USING INDEX t_pkey"), case
                    db.execute("ALTER TABLE t REPLICA IDENTITY FULL")
                    assert allowed_writes(db) != WRITES, f"FULL was possible: {case}"


@pytest.mark.parametrize("change", [COLUMN_LIST, STORED])
def test_the_table_is_followed_after_the_owner_has_run_the_hint(pg, change):
    user = pg.url.rpartition("/")[2]
    pg.sql(f"{TABLE}; {change}; CREATE USER {user} REPLICATION; GRANT SELECT ON t TO {user}")
    with closing(Reader(Database(pg.url.replace("postgres@", f"{user}@"), pg.connect))) as reader:
        with pytest.raises(fl.io.ConnectorError) as refusal:
            reader.copy()
        reader.stop()
        pg.sql(refusal.value.hint.partition("run: ")[2])
        reader.copy()
        pg.sql("UPDATE t SET name = 'b'; DELETE FROM t")
        assert reader.take(3) == [(1, Item(1, "a")), (1, Item(1, "b")), (1, None)]


def test_without_the_full_identity_a_missing_large_value_stops_the_source(pg, caplog):
    large = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 999) n)"
    pg.sql(f"{TABLE}; {COLUMN_LIST}; UPDATE t SET name = {large}")
    with closing(Reader(pg)) as reader:
        reader.copy()
        assert "publication theirs has a column list" in caplog.text
        pg.sql("UPDATE t SET other = 2")
        with pytest.raises(fl.io.ConnectorError, match="an update lacks 'name'"):
            reader.take(2)


def test_a_stored_generated_column_may_be_added_later(pg):
    pg.sql(TABLE)
    with closing(Reader(pg)) as reader:
        reader.copy()
        pg.sql(f"{STORED}; UPDATE t SET name = 'b'")
        assert reader.take(2)[1] == (1, Item(1, "b"))


@pytest.mark.parametrize("change", [COLUMN_LIST, "ALTER TABLE t REPLICA IDENTITY NOTHING"])
def test_a_later_change_that_breaks_updates_is_logged_with_its_remedy(pg, change, caplog):
    pg.sql(TABLE)
    with closing(Reader(pg)) as reader:
        reader.copy()
        reader.stop()
        pg.sql(change)
        reader.until(lambda: "refuses updates" in caplog.text)
        pg.sql(re.findall("run (ALTER TABLE .*)", caplog.text)[0])
        pg.sql("UPDATE t SET name = 'b'")
        assert reader.take(2)[1] == (1, Item(1, "b"))
