"""The source notices changes in the catalog that hide rows from it, and follows partitions."""

from contextlib import closing

import psycopg
import pytest

from flowlog.io.postgres_source import connection, reading
from tests.io.databases.database import Database
from tests.io.databases.reader import SLOT, Item, Reader

PLAIN = "CREATE TABLE t (id int PRIMARY KEY, name text)"
ENUM = """CREATE TYPE letter AS ENUM ('a', 'later'); CREATE DOMAIN word AS letter;
CREATE TABLE t (id int PRIMARY KEY, name word)"""
PARTITIONED = f"""{PLAIN} PARTITION BY RANGE (id);
CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10);
CREATE TABLE middle PARTITION OF t FOR VALUES FROM (10) TO (20) PARTITION BY HASH (id);
CREATE TABLE leaf (name text, id int NOT NULL);
ALTER TABLE middle ATTACH PARTITION leaf FOR VALUES WITH (MODULUS 1, REMAINDER 0)"""
HIGH = "CREATE TABLE high (name text, id int PRIMARY KEY)"
ATTACH = "ALTER TABLE t ATTACH PARTITION high FOR VALUES FROM (20) TO (99)"
ALTER = f"ALTER PUBLICATION {SLOT}"
FOR_ALL = f"CREATE PUBLICATION {SLOT} FOR ALL TABLES"
SCHEMA = "TABLES IN SCHEMA public"
HIDDEN = "DELETE FROM t WHERE id = 11"
CASES = {
    "recreated": (PLAIN, f"DROP TABLE t; {PLAIN}", "not the table that was read"),
    "taken out": (PLAIN, f"{ALTER} DROP TABLE t; {HIDDEN}", "does not publish"),
    "put back": (PLAIN, f"{ALTER} DROP TABLE t; {HIDDEN}; {ALTER} ADD TABLE t", "out of pub"),
    "filtered": (
        PLAIN,
        f"{ALTER} SET TABLE t WHERE (id < 5); {HIDDEN}; {ALTER} SET TABLE t",
        "out of pub",
    ),
    "inserts only": (
        PLAIN,
        f"{ALTER} SET (publish = 'insert'); {HIDDEN}; {ALTER} SET (publish = 'insert, update, delete, truncate')",
        "was altered",
    ),
    "new publication": (
        f"{PLAIN}; {FOR_ALL}",
        f"DROP PUBLICATION {SLOT}; {HIDDEN}; {FOR_ALL}",
        "publication",
    ),
    "schema put back": (
        f"{PLAIN}; CREATE PUBLICATION {SLOT} FOR {SCHEMA}",
        f"{ALTER} DROP {SCHEMA}; {HIDDEN}; {ALTER} ADD {SCHEMA}",
        "out of pub",
    ),
    "rewritten": (PLAIN, "ALTER TABLE t ALTER name TYPE text USING upper(name)", "was rewritten"),
    "enum": (ENUM, "ALTER TYPE letter RENAME VALUE 'a' TO 'b'", "'a' was renamed to 'b'"),
    "truncated": (PARTITIONED, "TRUNCATE leaf", "partition that was truncated"),
    "dropped": (PARTITIONED, "DROP TABLE leaf", "detached or dropped"),
    "attached again": (
        PARTITIONED,
        "ALTER TABLE t DETACH PARTITION middle; DELETE FROM leaf; ALTER TABLE t ATTACH PARTITION middle DEFAULT",
        "detached or dropped",
    ),
    "short-lived": (
        PARTITIONED,
        f"{HIGH}; {ATTACH}; INSERT INTO t VALUES (20); DROP TABLE high",
        "detached or dropped",
    ),
    "attached with rows": (
        PARTITIONED,
        f"{HIGH}; INSERT INTO high VALUES ('x', 20); {ATTACH}; INSERT INTO t VALUES (21)",
        "high was attached to t with rows",
    ),
    "via root": (PARTITIONED, f"{ALTER} SET (publish_via_partition_root)", "via_partition_root"),
}


@pytest.fixture
def pg(each_server):
    """All tests use one database, which is much faster than one each."""
    pg = Database(each_server.url, lambda: psycopg.connect(each_server.url, autocommit=True))
    pg.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
    pg.sql(f"DROP PUBLICATION IF EXISTS {SLOT}; DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    return pg


@pytest.fixture
def reader(pg, monkeypatch):
    monkeypatch.setattr(reading, "IDLE_S", 0.05)
    monkeypatch.setattr(connection, "WAIT_S", 0.02)
    with closing(Reader(pg)) as reader:
        yield reader


def start(reader, table):
    reader.db.sql(f"{table}; INSERT INTO t VALUES (1, 'a')")
    reader.copy()
    reader.db.sql("INSERT INTO t VALUES (11, 'a')")
    assert reader.take(2) == [(1, Item(1, "a")), (11, Item(11, "a"))]


@pytest.mark.parametrize(
    "is_away",
    [pytest.param(False, marks=pytest.mark.servers), pytest.param(True, marks=pytest.mark.slow)],
)
@pytest.mark.parametrize("case", CASES)
def test_a_hidden_change_stops_the_source_until_a_resync(pg, reader, case, is_away):
    table, change, problem = CASES[case]
    start(reader, table)
    if is_away:
        reader.stop()
    pg.sql(change)
    reader.expect_missed(problem)


@pytest.mark.servers
def test_maintenance_does_not_stop_the_source(pg, reader):
    start(reader, ENUM)
    changes = [
        "VACUUM (FULL, FREEZE) t, pg_publication, pg_attribute",
        "ALTER TABLE t ALTER name SET NOT NULL; ALTER TYPE letter ADD VALUE 'z'",
        "ALTER TABLE t ADD other float DEFAULT random()",
        f"CREATE TABLE u (id int); {ALTER} ADD TABLE u; INSERT INTO u VALUES (1); TRUNCATE u",
        f"{ALTER} SET TABLE t",
        f"{ALTER} OWNER TO pg_monitor",
    ]
    for key, change in enumerate(changes, 20):
        reader.stop()
        pg.sql(change)
        pg.sql("INSERT INTO t VALUES (%s, 'a')", key)
        assert reader.take(1) == [(key, Item(key, "a"))]


@pytest.mark.servers
def test_rows_move_between_partitions_and_into_new_ones(pg, reader, monkeypatch):
    monkeypatch.setattr(connection, "CHUNK_MESSAGES", 3)
    start(reader, PARTITIONED)
    pg.sql("VACUUM FULL t")
    pg.sql("UPDATE t SET id = 12 WHERE id = 1")
    assert reader.take(2) == [(1, None), (12, Item(12, "a"))]
    pg.sql(
        f"{HIGH}; {ATTACH}; INSERT INTO t SELECT generate_series(20, 25); DELETE FROM t WHERE id = 20"
    )
    keys = [key for key, _ in reader.take(1)]
    pg.sql("INSERT INTO t VALUES (26)")  # The count has not seen this row.
    while len(keys) < 8:
        reader.stop()
        keys += [key for key, _ in reader.take(1)]
    assert keys == [20, 21, 22, 23, 24, 25, 20, 26]
    reader.stop()
    pg.sql("CREATE TABLE rest PARTITION OF t DEFAULT; INSERT INTO t VALUES (100, 'b')")
    assert reader.take(1) == [(100, Item(100, "b"))]
    reader.until(lambda: not reader.positions["progress"]["new_partitions"])
    full = "SELECT relname FROM pg_class WHERE relreplident = 'f' ORDER BY 1"
    assert pg.sql(full) == [("high",), ("leaf",), ("low",), ("rest",)]
    reader.stop()
    for one in reader.source.resources(reader.run()):
        one.remove()
    assert pg.sql(full) == []


@pytest.mark.servers
@pytest.mark.parametrize("late_row", ["", "read", "unread"])
def test_only_a_partition_that_is_still_empty_may_be_dropped(pg, reader, late_row):
    start(reader, PARTITIONED)
    pg.sql("DELETE FROM leaf")
    assert reader.take(1) == [(11, None)]
    [(oid,)] = pg.sql("SELECT 'leaf'::regclass::oid")
    reader.until(lambda: oid in reader.positions["progress"]["empty_partitions"])
    if late_row:
        pg.sql("INSERT INTO t VALUES (12)")
    if late_row == "read":
        reader.take(1)
    reader.stop()
    pg.sql("DROP TABLE middle; INSERT INTO t VALUES (2, 'b')")
    if late_row:
        reader.expect_missed("detached or dropped")
    else:
        assert reader.take(1) == [(2, Item(2, "b"))]
