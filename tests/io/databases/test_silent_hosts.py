"""The SQL sink and the PostgreSQL source in a network that drops packets without resets."""

from contextlib import closing

import psycopg
import pytest

from flowlog.base.background import in_background
from flowlog.io.databases.urls import DatabaseUrl
from flowlog.io.postgres_source import reading
from flowlog.io.sql_sink import mysql_connection
from flowlog.io.sql_sink.offsets import StoredOffsets
from tests.io.databases.database import Database, MySqlDatabase, postgres_database
from tests.io.databases.reader import Item, Reader
from tests.io.databases.sinking import opened, write
from tests.servers.firewall import own_network, shorten_keepalives
from tests.servers.mariadb import MariaDbServer
from tests.servers.postgres import PostgresServer
from tests.waiting import stretched, wait_until

servers = pytest.mark.servers
WAIT_S = 20
"""Five times the shortened deadline, and less than any other that could end the wait."""
MANY_ROWS = [(str(number), 1000 * "x") for number in range(20_000)]
"""More than the buffers of a connection hold."""


@pytest.fixture(scope="module")
def network():
    with own_network() as firewall:
        yield firewall


@pytest.fixture
def firewall(network, monkeypatch):
    shorten_keepalives(monkeypatch)
    return network


@pytest.fixture(scope="module")
def server(network):
    settings = {"fsync": "off", "wal_sender_timeout": "0"}
    with PostgresServer(settings, wal_level="logical") as server:
        yield server


@pytest.fixture(scope="module")
def mariadb_server(network):
    with MariaDbServer() as server:
        yield server


@pytest.fixture
def pg(server):
    database = postgres_database(server)
    database.port = server.port
    return database


@pytest.fixture
def mariadb(mariadb_server):
    database = MySqlDatabase(mariadb_server)
    database.port = mariadb_server.port
    return database


def started(work):
    """Run it in a thread, so that a wait without a deadline fails the test."""
    future = in_background(work, "test")
    return lambda: future.result(stretched(WAIT_S))


def expect_named_error(result, port):
    with pytest.raises(ConnectionError, match=f"127.0.0.1:{port}"):
        result()


def stay_full_beyond_the_deadline(firewall, pg):
    """Wait for a full window, and then until two silent connections have timed out in turn."""
    wait_until(lambda: firewall.has_full_window(pg.port), what="a full window")
    for _ in range(2):
        with psycopg.connect(pg.url, **DatabaseUrl(pg.url).postgres_settings()) as witness:
            firewall.drop(witness.execute("SELECT inet_client_port()").fetchone()[0])
            with pytest.raises(psycopg.OperationalError):
                witness.execute("SELECT")


@servers
@pytest.mark.parametrize("db", ["pg", "mariadb"], indirect=True)
def test_a_sink_notices_that_its_statement_is_not_acknowledged(firewall, db, caplog):
    def write_twice():
        with opened(db) as writer:
            write(writer, ("a", 1))
            firewall.forget(db.port)
            write(writer, ("a", 2))

    expect_named_error(started(write_twice), db.port)
    assert "Traceback" not in caplog.text
    with opened(db) as writer:
        write(writer, ("a", 2))
    assert db.sql("SELECT * FROM t") == [("a", 2)]


@servers
@pytest.mark.parametrize("db", ["pg", "mariadb"], indirect=True)
def test_the_next_owner_of_a_sink_gets_the_locks_of_a_vanished_worker(firewall, db, monkeypatch):
    monkeypatch.setattr(mysql_connection, "_PAUSE_MAX_S", 4)
    move = StoredOffsets.move

    def move_and_vanish(offsets, batch):
        monkeypatch.setattr(StoredOffsets, "move", move)
        move(offsets, batch)
        firewall.forget(db.port)

    def write_one(value):
        with opened(db) as writer:
            write(writer, ("a", value))

    write_one(1)
    monkeypatch.setattr(StoredOffsets, "move", move_and_vanish)
    expect_named_error(started(lambda: write_one(2)), db.port)
    started(lambda: write_one(3))()
    assert db.sql("SELECT * FROM t") == [("a", 3)]


def append(pg, rows):
    with opened(pg, str, is_table=False) as writer:
        write(writer, *rows)


@pytest.fixture
def lock(pg):
    """A connection with a lock for which each new row of the table `t` waits."""
    append(pg, [])
    pg.sql("""
        CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NEW; END';
        CREATE TRIGGER wait BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION wait()""")
    with closing(pg.connect()) as connection:
        connection.execute("SELECT pg_advisory_lock(1)")
        yield connection


@servers
def test_a_sink_waits_for_a_live_server_that_reads_no_rows(firewall, pg, lock):
    result = started(lambda: append(pg, MANY_ROWS))
    stay_full_beyond_the_deadline(firewall, pg)
    lock.close()
    result()
    assert pg.sql("SELECT count(*) FROM t") == [(len(MANY_ROWS),)]


@servers
def test_both_sides_notice_a_cut_in_the_middle_of_a_copy(firewall, pg, lock):
    result = started(lambda: append(pg, MANY_ROWS))
    blocked = "SELECT client_port FROM pg_stat_activity WHERE wait_event = 'advisory'"
    [(port,)] = wait_until(lambda: pg.sql(blocked), what="a blocked COPY")
    wait_until(lambda: firewall.has_full_window(pg.port), what="a full window")
    firewall.drop(port)
    lock.close()
    expect_named_error(result, pg.port)
    started(lambda: append(pg, [("a", "next owner")]))()
    assert pg.sql("SELECT value FROM t") == [("next owner",)]


@servers
def test_the_sink_changes_the_servers_settings_only_within_its_transactions(firewall, pg):
    """A pool may give the session to another program afterwards. The URL's own value stays."""
    show = "SELECT current_setting('tcp_user_timeout'), current_setting('tcp_keepalives_count')"
    own = Database(f"{pg.url}?options=-c%20tcp_keepalives_count%3D7", pg.connect)
    with opened(own) as writer:
        driver = writer._connection.connection.driver_connection
        with writer._transaction():
            assert driver.execute(show).fetchone() == ("4000", "7")
        assert driver.execute(show).fetchone() == ("0", "7")


@pytest.mark.parametrize(
    ("query", "added"),
    [("", "25000"), ("keepalives_count=20", "110000"), ("tcp_user_timeout=0", None)],
)
def test_the_timeouts_in_a_url_win(query, added):
    settings = DatabaseUrl(f"postgresql://host/shop?{query}").postgres_settings()
    assert settings.get("tcp_user_timeout") == added
    assert query.partition("=")[0] not in settings


@pytest.fixture
def reader(pg):
    pg.sql("CREATE TABLE t (id int PRIMARY KEY, name text)")
    yield (reader := Reader(pg, slot=pg.url.rpartition("/")[2]))
    if reader.chunks is not None and not reader.chunks.gi_running:
        reader.chunks.close()


def fill(pg):
    pg.sql(f"INSERT INTO t SELECT n, repeat('x', 1000) FROM generate_series(1, {len(MANY_ROWS)}) n")


def expect_stop(reader):
    expect_named_error(started(lambda: reader.until(lambda: False)), reader.db.port)
    reader.chunks = None


def take_with_retries(reader, count):
    def step():
        try:
            reader.step()
        except ConnectionError:  # The slot is still in use.
            reader.chunks = None

    wait_until(lambda: len(reader.records) >= count, deadline_s=WAIT_S, step=step)
    return reader.take(count)


@servers
def test_a_source_notices_a_silent_server_and_gets_its_slot_back(firewall, pg, reader, monkeypatch):
    monkeypatch.setattr(reading, "IDLE_S", 0.2)  # No connection is then idle for a keepalive.
    reader.copy()
    pg.sql("INSERT INTO t VALUES (1, 'before')")
    reader.take(1)
    firewall.forget(pg.port)
    pg.sql("INSERT INTO t VALUES (2, 'after')")
    expect_stop(reader)
    assert take_with_retries(reader, 1) == [(2, Item(2, "after"))]


@servers
def test_a_source_notices_a_silent_server_during_its_snapshot(firewall, pg, reader):
    fill(pg)
    reader.until(lambda: reader.records)
    firewall.forget(pg.port)
    expect_stop(reader)
    keys = [key for key, _ in take_with_retries(reader, len(MANY_ROWS))]
    assert keys == list(range(1, len(MANY_ROWS) + 1))


@servers
def test_a_source_notices_a_silent_server_while_it_creates_its_slot(firewall, pg, reader):
    with closing(pg.connect()) as older:
        older.execute("BEGIN; SELECT pg_current_xact_id()")
        reader.until(lambda: pg.sql("SELECT FROM pg_locks WHERE NOT granted"))
        ports = pg.sql(
            "SELECT client_port FROM pg_stat_activity WHERE application_name = 'flowlog'"
        )
        for (port,) in ports:
            firewall.drop(port)
        expect_stop(reader)
    pg.sql("INSERT INTO t VALUES (1, 'one')")
    assert take_with_retries(reader, 1) == [(1, Item(1, "one"))]


@servers
def test_a_snapshot_waits_for_a_live_worker_that_reads_no_rows(firewall, pg, reader):
    fill(pg)
    reader.until(lambda: reader.records)
    stay_full_beyond_the_deadline(firewall, pg)
    assert len(reader.take(len(MANY_ROWS))) == len(MANY_ROWS)
