"""A staged output of `fl.io.sql` shows all of a run's rows at once, or none."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.streams.connectors.clearing import StagedOutputLostError
from tests.io.databases.database import Database, MySqlDatabase
from tests.io.databases.sinking import opened, run_of, send, write
from tests.process import Process

OWN = [run_of().id]
servers = pytest.mark.servers
with_ddl = pytest.mark.parametrize("db", ["lite", pytest.param("pg", marks=servers)], indirect=True)
on_servers = pytest.mark.parametrize("db", ["pg", "mariadb"], indirect=True)


@dataclass
class Wider:
    value: int
    note: str


@contextmanager
def staged_file(db, replaced_ids=OWN, shared=None, *, table="t", **options):
    """A staged output and its open writer."""
    run, shared = run_of(**options), {} if shared is None else shared
    sink = fl.io.sql(db.url, table=table)
    with (
        sink.stage_output(run, replaced_ids, shared) as staged_output,
        staged_output.open(run) as writer,
    ):
        yield staged_output, writer


def fill(db, **options):
    with opened(db, **options) as writer:
        write(writer, ("old", 1))


def rows_of(db, table="t"):
    return sorted(db.sql(f"SELECT key, value FROM {table}"))


@pytest.mark.parametrize("is_table", [True, False])
@pytest.mark.parametrize(("replaced_ids", "kept"), [(OWN, []), (None, [("old", 1)])])
def test_readers_see_the_old_rows_until_the_staged_output_is_published(
    db, is_table, replaced_ids, kept
):
    fill(db, is_table=is_table)
    for is_published in False, True:
        with staged_file(db, replaced_ids, is_table=is_table) as (staged_output, writer):
            write(writer, ("a", 2))
            with staged_output.open(run_of(is_table=is_table)) as later:
                assert later.stored_offsets() == {0: 1 + len(kept)}
                write(later, ("b", 3))
            assert rows_of(db) == [("old", 1)]
            if is_published:
                staged_output.publish()
    assert rows_of(db) == [("a", 2), ("b", 3), *kept]
    with opened(db, is_table=is_table) as writer:
        assert writer.stored_offsets() == {0: 2 + len(kept)}


def test_sqlite_lets_readers_in_while_a_staged_output_outgrows_its_cache(lite):
    fill(lite)
    with staged_file(lite) as (_, writer):
        write(writer, *((f"{one:01000}", one) for one in range(3000)))
        assert rows_of(lite) == [("old", 1)]


@with_ddl
def test_a_table_gets_other_columns_only_with_its_new_rows(db):
    fill(db)
    for is_published in False, True:
        assert db.sql("SELECT * FROM t") == [("old", 1)]
        with staged_file(db, value_type=Wider) as (staged_output, writer):
            write(writer, ("a", Wider(2, "new")))
            if is_published:
                staged_output.publish()
    assert db.sql("SELECT * FROM t") == [("a", 2, "new")]


def test_mysql_adds_a_column_before_the_staged_output_and_creates_a_dropped_table(my):
    fill(my)
    with staged_file(my, value_type=Wider) as (_, writer):
        write(writer, ("a", Wider(2, "lost")))
    assert rows_of(my) == [("old", 1)]
    my.sql("DROP TABLE t")
    with staged_file(my, value_type=Wider) as (staged_output, writer):
        write(writer, ("a", Wider(2, "new")))
        staged_output.publish()
    assert my.sql("SELECT * FROM t") == [("a", 2, "new")]


def test_mysql_does_not_commit_a_staged_output_to_create_a_table(my):
    my.sql("CREATE TABLE t (key text PRIMARY KEY, value bigint UNIQUE)")
    fill(my)
    run = run_of()
    with fl.io.sql(my.url, table="t").stage_output(run, None, {}) as staged_output:
        staged_output.transaction.begin()
        my.sql("DROP TABLE flowlog_postponed")
        with staged_output.open(run) as writer:
            write(writer, ("old", None))
            with pytest.raises(fl.io.BadRowError):
                send(writer, ("a", 2), ("b", 2))
    assert rows_of(my) == [("old", 1)]


def test_bad_rows_and_postponed_rows_leave_the_rest_of_the_staged_output(db):
    db.sql("CREATE TABLE t (key text PRIMARY KEY, value bigint UNIQUE CHECK (value > 0))")
    fill(db)
    with staged_file(db) as (staged_output, writer):
        assert send(writer, ("a", 1), ("b", 2), is_last_try=True) == {}
        with pytest.raises(fl.io.BadRowError):
            write(writer, ("c", 3), ("bad", -1))
        assert send(writer, ("a", 2)) == {"a": 2}
        assert send(writer, ("b", 1)) == {}
        assert rows_of(db) == [("old", 1)]
        staged_output.publish()
    assert rows_of(db) == [("a", 2), ("b", 1)]


@servers
def test_a_deferred_constraint_is_checked_at_the_end_of_each_batch(pg):
    pg.sql("""
        CREATE TABLE t (key text PRIMARY KEY, value text REFERENCES t DEFERRABLE INITIALLY DEFERRED)
    """)
    with staged_file(pg, value_type=str) as (staged_output, writer):
        write(writer, ("a", "b"), ("b", "b"))
        with pytest.raises(fl.io.BadRowError):
            write(writer, ("c", "nobody"))
        write(writer, ("b", None), ("a", "a"))
        staged_output.publish()
    assert rows_of(pg) == [("a", "a")]


def test_sinks_write_one_database_and_one_table_side_by_side(db):
    places = {"one": "t", "two": "t", "three": "u"}
    runs = {name: run_of(is_table=False, sink=name) for name in places}
    for name, table in places.items():
        fill(db, is_table=False, sink=name, table=table)

    def write_rows(name):
        with staged_outputs[name].open(runs[name]) as writer:
            for number in range(5):
                write(writer, (name, number))

    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        staged_outputs, shared, ids = {}, {}, [one.id for one in runs.values()]
        for name, table in places.items():
            url = db.url.replace("/shop.db", "/./shop.db") if name == "two" else db.url
            staged_outputs[name] = stack.enter_context(
                fl.io.sql(url, table=table).stage_output(runs[name], ids, shared)
            )
        list(pool.map(write_rows, places))
        for staged_output in staged_outputs.values():
            staged_output.publish()
    assert rows_of(db) == [(name, number) for name in ("one", "two") for number in range(5)]
    assert rows_of(db, "u") == [("three", number) for number in range(5)]


@servers
@on_servers
def test_a_staged_output_keeps_no_other_sink_from_opening_and_writing(db):
    with staged_file(db, key_type=int | float) as (_, writer):
        write(writer, (1.5, 1))
        with opened(db, key_type=int | float, table="u", sink="other") as other:
            write(other, (1.5, 2))
    assert rows_of(db, "u") == [(1.5, 2)]


@servers
@on_servers
def test_a_staged_output_may_be_idle_for_longer_than_a_batch(db):
    with staged_file(db) as (staged_output, writer):
        write(writer, ("a", 1))
        is_mysql = isinstance(db, MySqlDatabase)
        query = "SELECT @@wait_timeout" if is_mysql else "SHOW idle_in_transaction_session_timeout"
        assert staged_output.transaction.begin().exec_driver_sql(query).scalar() in (28800, "0")


def end_transaction(db, writer):
    """In the way that each database has."""
    if isinstance(db, MySqlDatabase):
        query = "SELECT id FROM information_schema.processlist WHERE db = database()"
        for (number,) in db.sql(f"{query} AND command = 'Sleep'"):
            db.sql(f"KILL {number}")
    elif db.url.startswith("postgres"):
        db.sql("""
            SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity
            WHERE datname = current_database() AND application_name = 'flowlog'
        """)
    else:
        with pytest.raises(StagedOutputLostError, match="NOT NULL"):
            write(writer, ("a", Wider(1, None)))


@pytest.mark.parametrize("first", ["write", "publish"])
def test_an_error_that_ends_the_transaction_loses_every_staged_output_in_it(db, first):
    if db.url.startswith("sqlite"):
        db.sql("CREATE TABLE u (key text PRIMARY KEY, value bigint, note text)")
        db.sql("""
            CREATE TRIGGER no BEFORE INSERT ON u WHEN new.note IS NULL
            BEGIN SELECT RAISE(ROLLBACK, 'NOT NULL'); END
        """)
    fill(db)
    run, other_run, shared = run_of(), run_of(Wider, sink="other"), {}
    with (
        fl.io.sql(db.url, table="t").stage_output(run, OWN, shared) as staged_output,
        fl.io.sql(db.url, table="u").stage_output(other_run, None, shared) as other,
        staged_output.open(run) as writer,
        other.open(other_run) as other_writer,
    ):
        write(writer, ("a", 2))
        end_transaction(db, other_writer)
        uses = [lambda: write(writer, ("b", 3)), staged_output.open(run).__enter__, other.publish]
        for use in (*(uses if first == "write" else uses[::-1]), staged_output.publish):
            with pytest.raises(StagedOutputLostError):
                use()
    assert rows_of(db) == [("old", 1)]
    with staged_file(db, OWN, shared) as (staged_output, writer):
        write(writer, ("a", 2))
        staged_output.publish()
    assert rows_of(db) == [("a", 2)]


def test_a_deadlock_of_mysql_loses_the_staged_output(my):
    """The server rolls back the smaller transaction, and would begin another without a word."""
    fill(my)
    my.sql("CREATE TABLE big (number bigint)")
    with staged_file(my, None) as (staged_output, writer), closing(my.connect()) as other:
        write(writer, ("a", 2))
        other.begin()
        other.query(f"INSERT INTO big VALUES {', '.join(['(1)'] * 100)}")
        other.query("""UPDATE t SET value = 5 WHERE "key" = 'old'""")
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(other.query, """DELETE FROM t WHERE "key" = 'a'""")
            with pytest.raises(StagedOutputLostError, match="Deadlock"):
                write(writer, ("old", 3))
            waiting.result()
        with pytest.raises(StagedOutputLostError):
            staged_output.publish()
    assert rows_of(my) == [("old", 1)]


def hold_staged_output(url):
    with staged_file(Database(url, None)) as (_, writer):
        write(writer, ("lost", 2))
        print("written", flush=True)
        sys.stdin.read()


@pytest.mark.thorough
def test_a_killed_process_leaves_the_old_rows_and_no_lock(db):
    fill(db)
    code = f"from tests.io.databases.test_sql_staged_outputs import hold_staged_output; hold_staged_output({db.url!r})"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with Process([sys.executable, "-c", code], **pipes) as process:
        line = process.stdout.readline()
        process.kill()
    assert (line, rows_of(db)) == (b"written\n", [("old", 1)])
    with staged_file(db) as (staged_output, writer):
        write(writer, ("a", 2))
        staged_output.publish()
    assert rows_of(db) == [("a", 2)]
