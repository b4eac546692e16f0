"""The source through crashes, restores, a lost slot and a failover."""

from contextlib import closing

import psycopg
import pytest

import flowlog as fl
from flowlog.io.postgres_source import connection, reading
from tests.io.databases.database import Database
from tests.io.databases.reader import SLOT, Item, Reader
from tests.servers.postgres import PostgresServer
from tests.waiting import wait_until

pytestmark = pytest.mark.servers

TABLE = "CREATE TABLE t (id int PRIMARY KEY, name text); INSERT INTO t VALUES (1, 'a')"


def database(url):
    return Database(
        url, lambda: psycopg.connect(url, autocommit=True, target_session_attrs="primary")
    )


@pytest.fixture
def reader(each_server, monkeypatch):
    """All tests use one database, which keeps the copies of the disk small."""
    monkeypatch.setattr(reading, "IDLE_S", 0.05)
    monkeypatch.setattr(connection, "WAIT_S", 0.02)
    pg = database(each_server.url)
    pg.sql(f"DROP TABLE IF EXISTS t; {TABLE}")
    with closing(Reader(pg)) as reader:
        reader.resync()
        reader.stop()
        yield reader


def write_log(pg, size_bytes):
    """Returns the LSN after it."""
    query = "SELECT pg_logical_emit_message(true, 'filler', repeat('x', %s)) - '0/0'"
    return pg.sql(query, size_bytes)[0][0]


def read_past(reader, lsn):
    reader.until(lambda: reader.positions["progress"]["lsn"] >= lsn)


@pytest.mark.parametrize(
    ("undone", "missed", "problem"),
    [
        ("INSERT INTO t VALUES (2, 'b')", "INSERT INTO t VALUES (2, 'c')", "lacks the last"),
        ("INSERT INTO t VALUES (2, 'b')", "", "lacks the last"),
        ("", "DELETE FROM t", "never read"),
        ("INSERT INTO t VALUES (2, 'b')", "", "timeline"),
    ],
)
def test_a_restore_is_noticed_after_its_log_has_passed_the_position(
    each_server, reader, undone, missed, problem
):
    pg = reader.db
    each_server.copy_disk()
    pg.sql(undone)
    read_past(reader, write_log(pg, 1_000_000))
    reader.stop()
    each_server.restore_disk(new_timeline=problem == "timeline")
    pg.sql(missed)
    while write_log(pg, 1_000_000) <= reader.positions["progress"]["lsn"]:
        pass
    reader.expect_missed(problem)


def test_a_restore_is_noticed_if_only_the_snapshot_has_read_the_change(each_server, reader):
    pg, reader.positions = reader.db, {}
    reader.until(lambda: reader.positions)
    reader.stop()
    each_server.copy_disk()
    pg.sql("INSERT INTO t VALUES (2, 'undone')")
    reader.copy()
    reader.stop()
    each_server.restore_disk()
    while write_log(pg, 100_000) <= reader.positions["progress"]["overlap_lsn"]:
        pass
    reader.expect_missed("other changes than the snapshot read")


@pytest.mark.parametrize("is_from_02b56778", [False, True])
def test_a_slot_that_falls_back_in_a_crash_is_no_restore(each_server, reader, is_from_02b56778):
    pg = reader.db
    pg.sql("SELECT pg_copy_logical_replication_slot(%s, 'earlier')", SLOT)
    for key in (2, 3):
        pg.sql("INSERT INTO t VALUES (%s)", key)
    read_past(reader, write_log(pg, 1000))
    reader.stop()
    each_server.kill()
    each_server.start()
    # Whether the server had saved the slot's last position is a matter of chance.
    pg.sql("SELECT pg_drop_replication_slot(%s)", SLOT)
    pg.sql("SELECT pg_copy_logical_replication_slot('earlier', %s)", SLOT)
    pg.sql("SELECT pg_drop_replication_slot('earlier'); INSERT INTO t VALUES (4)")
    if is_from_02b56778:
        for name, count in ("origin", 6), ("progress", 5):
            reader.positions[name] = dict(list(reader.positions[name].items())[:count])
    assert [key for key, _ in reader.take(3)] == [2, 3, 4]
    assert reader.positions["origin"]["publication"]


def test_another_server_is_noticed(reader):
    reader.positions["origin"]["system_id"] = "1"
    reader.expect_missed("another server")


def test_a_slot_holds_the_log_until_the_server_gives_it_up(reader):
    pg = reader.db
    write_log(pg, 1_000_000)
    reader.held_bytes.clear()
    reader.step(commit=False)
    assert reader.held_bytes[0] > 1_000_000
    pg.sql("ALTER SYSTEM SET max_slot_wal_keep_size = 0")
    pg.sql("SELECT pg_reload_conf()")

    def is_lost():
        pg.sql("UPDATE t SET name = 'b'; SELECT pg_switch_wal(); CHECKPOINT")
        return pg.sql("SELECT FROM pg_replication_slots WHERE wal_status = 'lost'")

    wait_until(is_lost, what="the loss of the slot")
    pg.sql("ALTER SYSTEM RESET max_slot_wal_keep_size")
    pg.sql("SELECT pg_reload_conf()")
    with pytest.raises((ConnectionError, fl.io.MissedChangesError)):  # The server ends its reader.
        reader.until(lambda: False)
    reader.stop()
    reader.expect_missed(f"slot {SLOT} is lost")


def test_the_source_goes_on_at_a_promoted_standby(monkeypatch):
    monkeypatch.setattr(reading, "IDLE_S", 0.05)
    settings = {"fsync": "off", "hot_standby_feedback": "on", "wal_receiver_status_interval": "1"}
    options = {"wal_level": "logical", "newest": True}
    with (
        PostgresServer(settings | {"synchronized_standby_slots": "standby"}, **options) as primary,
        PostgresServer(settings, standby_of=primary, **options) as standby,
    ):
        pg = database(
            standby.url.replace(f":{standby.port}/", f":{standby.port},127.0.0.1:{primary.port}/")
        )
        pg.sql(TABLE)
        with closing(Reader(pg)) as reader, psycopg.connect(standby.url, autocommit=True) as copy:

            def is_synced():
                pg.sql("SELECT pg_log_standby_snapshot()")
                read_past(reader, write_log(pg, 1))
                reader.step()
                copy.execute("SELECT pg_reload_conf()")  # Wakes the process that copies slots.
                query = "SELECT FROM pg_replication_slots WHERE synced AND NOT temporary"
                return copy.execute(query).rowcount

            reader.copy()
            assert pg.sql("SELECT slot_name FROM pg_replication_slots WHERE failover") == [(SLOT,)]
            with psycopg.connect(primary.url, autocommit=True, replication="database") as older:
                older.execute(
                    f"ALTER_REPLICATION_SLOT {SLOT} (FAILOVER false)"
                )  # As 02b56778 made it
            standby.sql("ALTER SYSTEM SET sync_replication_slots = on")
            wait_until(is_synced, what="the slot's copy", deadline_s=120)
            pg.sql("INSERT INTO t VALUES (2, 'read')")
            assert [key for key, _ in reader.take(2)] == [1, 2]
            reader.stop()
            pg.sql("INSERT INTO t VALUES (3, 'unread')")
            wait_until(lambda: standby.sql("SELECT id FROM t WHERE id = 3"), what="the standby")
            primary.kill()
            standby.promote()
            pg.sql("DELETE FROM t WHERE id = 1")
            assert reader.take(2) == [(3, Item(3, "unread")), (1, None)]
            assert reader.positions["progress"]["timeline"] == 2
