"""A staged output that replaces a table's rows changes only what sinks have written."""

from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID, uuid4

import pytest

import flowlog as fl
from flowlog.io.sql_sink import sqlite
from tests.io.databases.database import Database, MySqlDatabase
from tests.io.databases.sinking import opened, run_of, send, write


@dataclass
class Wider:
    value: int
    extra: int | None


@dataclass
class Renamed:
    amount: int


KINDS = (
    *("50%", 0.1 + 0.2, True, b"\xff", Decimal("1.50"), UUID(int=1)),
    *(datetime(2026, 1, 1, tzinfo=UTC), date(2026, 1, 1), time(1, 2), timedelta(days=1, seconds=1)),
)


@contextmanager
def replacing(db, value_type=int, *, agreed=None, **options):
    """`agreed`: a list, to which it adds each risk that it is asked about. Without one, it refuses."""
    run = run_of(value_type, **options)
    with fl.io.sql(db.url, table="t").stage_output(run, [run.id], {}) as staged_output:
        if agreed is not None:
            staged_output.ask_with(lambda losses: agreed.extend(losses.risks))
        with staged_output.open(run) as writer:
            yield writer
        staged_output.publish()


def run(db, *pairs, **options):
    """Replace the rows. The types are those of the first pair."""
    with replacing(db, **types_of(*pairs[0]), **options) as writer:
        write(writer, *pairs)


def types_of(key, value):
    key_type = tuple[*map(type, key)] if isinstance(key, tuple) else type(key)
    return {"key_type": key_type, "value_type": type(value)}


def create_with_id(db, columns):
    serial = "integer" if db.url.startswith("sqlite") else "serial"
    db.sql(f"CREATE TABLE t (id {serial} PRIMARY KEY, {columns}, note text)")


def added_count(db):
    return fl.io.sql(db.url, table="t").describe_target(run_of(), [run_of().id]).added_count


def test_a_key_keeps_its_id_and_note_and_only_the_keys_that_are_gone_are_deleted(db):
    create_with_id(db, "key text UNIQUE, value bigint CHECK (value > 0)")
    run(db, ("gone", 1), ("back", 2), ("kept", 3), ("deleted", 4))
    db.sql("UPDATE t SET note = key")
    ids = dict(db.sql("SELECT key, id FROM t"))
    with replacing(db, agreed=(agreed := [])) as writer:
        write(writer, ("new", 5), ("kept", 30), ("back", None), ("deleted", 40), ("brief", 1))
        with pytest.raises(fl.io.BadRowError):
            write(writer, ("gone", 1), ("kept", None), ("bad", -1))
        write(writer, ("back", 20), ("deleted", None), ("brief", None))
    rows = db.sql("SELECT key, value, note FROM t ORDER BY key")
    assert rows == [("back", 20, "back"), ("kept", 30, "kept"), ("new", 5, None)]
    assert set(db.sql("SELECT key, id FROM t WHERE note IS NOT NULL")) < set(ids.items())
    assert agreed == ["delete 2 rows of table \"t\" with values in 'note'"]
    assert added_count(db) == 0


@pytest.mark.parametrize("is_table", [True, False])
def test_rows_with_values_of_every_kind_are_recognized(db, is_table):
    gone = ("gone", *KINDS[1:])
    run(db, (KINDS, {"b": 1, "a": [2]}), (gone, {}), is_table=is_table)
    db.sql("ALTER TABLE t ADD note text")
    if isinstance(db, MySqlDatabase) and not is_table:
        db.sql("ALTER TABLE t ADD id serial PRIMARY KEY")
    db.sql("UPDATE t SET note = 'mine'")
    run(db, (KINDS, {"b": 1, "a": [2]}), is_table=is_table, agreed=(agreed := []))
    assert agreed == ["delete 1 row of table \"t\" with values in 'note'"]
    assert db.sql("SELECT key_0, note FROM t") == [("50%", "mine")]


def test_the_unchanged_rows_of_a_stream_keep_their_ids_and_notes(db):
    create_with_id(db, "key text, value bigint CHECK (value > 0)")
    run(db, ("a", 9), ("b", 1), ("b", 1), ("b", 1), is_table=False)
    db.sql("UPDATE t SET note = 'mine'")
    with replacing(db, is_table=False, agreed=(agreed := [])) as writer:
        with pytest.raises(fl.io.BadRowError):
            write(writer, ("b", 1), ("a", 9), ("bad", -1))
        write(writer, ("a", 90), ("b", 1), ("b", 1))
    assert db.sql("SELECT value FROM t ORDER BY id") == [(1,), (1,), (90,)]
    assert db.sql("SELECT id FROM t WHERE note = 'mine' ORDER BY id") == [(2,), (3,)]
    assert agreed == ["delete 2 rows of table \"t\" with values in 'note'"]
    assert added_count(db) == 0


def test_a_corrected_row_of_a_stream_takes_over_its_unique_value(db):
    create_with_id(db, "key text UNIQUE, value bigint")
    run(db, ("a", 9), ("b", 1), is_table=False)
    run(db, ("a", 90), ("b", 1), is_table=False)
    assert db.sql("SELECT key, value FROM t ORDER BY id") == [("b", 1), ("a", 90)]


def test_a_key_that_is_gone_gives_up_its_unique_value_at_the_last_try(db):
    create_with_id(db, "key text UNIQUE, value bigint UNIQUE")
    run(db, ("gone", 1), ("kept", 2))
    with replacing(db) as writer:
        assert send(writer, ("kept", 1)) == {"kept": 1}
        assert send(writer, is_last_try=True) == {}
    assert db.sql("SELECT id, key, value FROM t") == [(2, "kept", 1)]


@pytest.mark.servers
@pytest.mark.parametrize("db", ["pg", "mariadb"], indirect=True)
def test_a_foreign_key_stops_a_replacement_only_if_its_row_is_gone(db):
    db.sql("CREATE TABLE t (key bigint PRIMARY KEY, value bigint)")
    db.sql("CREATE TABLE invoices (shop bigint, FOREIGN KEY (shop) REFERENCES t (key))")
    run(db, (1, 1), (2, 2))
    db.sql("INSERT INTO invoices VALUES (1)")
    run(db, (1, 10))
    with pytest.raises(fl.io.ConnectorError, match=r"no longer among the results.*invoices"):
        run(db, (3, 3))
    assert db.sql("SELECT * FROM t") == [(1, 10)]
    db.sql("DELETE FROM invoices")
    run(db, (3, 3))
    assert db.sql("SELECT * FROM t") == [(3, 3)]


def test_a_row_whose_key_a_trigger_changes_is_not_taken_for_gone(my):
    run(my, (2, 1), (4, 1))
    my.sql("CREATE TRIGGER twice BEFORE INSERT ON t FOR EACH ROW SET new.key = 2 * new.key")
    sink_run = run_of(key_type=int)
    with fl.io.sql(my.url, table="t").stage_output(sink_run, [sink_run.id], {}) as staged_output:
        with (
            staged_output.open(sink_run) as writer,
            pytest.raises(RuntimeError, match="under its key"),
        ):
            write(writer, (1, 10))
        with staged_output.open(sink_run) as writer:
            write(writer, (1, 10))
        staged_output.publish()
    assert my.sql("SELECT * FROM t") == [(2, 10)]


@pytest.mark.servers
def test_an_administrators_table_keeps_its_security_when_it_gets_a_column(pg):
    role = f"shop{uuid4().hex}"
    pg.sql(f"""
        CREATE ROLE {role}; CREATE ROLE {role}_owner;
        CREATE TABLE t (key text PRIMARY KEY, value bigint); ALTER TABLE t OWNER TO {role}_owner;
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON t USING (key = current_user);
        GRANT SELECT ON t TO {role}; CREATE INDEX mine ON t (value);
        CREATE TRIGGER same BEFORE UPDATE ON t FOR EACH ROW
            EXECUTE FUNCTION suppress_redundant_updates_trigger()
    """)
    catalog = "SELECT oid, relowner, relacl, relhastriggers FROM pg_class WHERE relname IN ('t', 'mine') ORDER BY 1"
    before = pg.sql(catalog)
    run(pg, (role, 1), ("other", 2))
    run(pg, (role, Wider(1, 10)), ("other", Wider(2, None)))
    assert pg.sql(catalog) == before
    with closing(pg.connect()) as shop:
        shop.execute(f"SET ROLE {role}")
        assert shop.execute("SELECT value, extra FROM t").fetchall() == [(1, 10)]


@pytest.mark.parametrize("by_run", [True, False], ids=["after a run", "after a worker"])
@pytest.mark.parametrize(
    ("before", "after", "row"),
    [
        pytest.param(("a", 1), ("a", Wider(2, 3)), ("a", 2, 3), id="added"),
        pytest.param(("a", 1), ("a", Renamed(2)), ("a", 2), id="renamed"),
        pytest.param(("a", 1), ("a", 0.5), ("a", 0.5), id="int to float"),
        pytest.param(("a", "x"), ("a", 2), ("a", 2), id="text to int"),
        pytest.param(("a", 1), (7, 2), (7, 2), id="type of the key"),
        pytest.param((7, 1), (("a", "b"), 2), ("a", "b", 2), id="longer key"),
        pytest.param((("a", "b", "c"), 1), (("a", "b"), 2), ("a", "b", 2), id="shorter key"),
    ],
)
def test_the_sinks_own_table_follows_the_code(db, by_run, before, after, row):
    if by_run:
        run(db, before)
    else:
        with opened(db, **types_of(*before)) as writer:
            write(writer, before)
    names = db.dicts("SELECT * FROM t")[0].keys()
    run(db, after)
    [found] = db.dicts("SELECT * FROM t")
    assert sorted(repr(one) for one in found.values() if one is not None) == sorted(map(repr, row))
    assert found.keys() >= names
    run(db, before)
    assert db.sql("SELECT value FROM t") == [(before[1],)]


def test_a_workers_table_gets_another_key_and_loses_an_optional_field_at_once(db):
    with opened(db, **types_of("a", Wider(1, 2))) as writer:
        write(writer, ("a", Wider(1, 2)))
    run(db, (7, 3))
    assert db.sql("SELECT key, value FROM t") == [(7, 3)]


def test_a_table_becomes_a_stream_and_a_table_again(db):
    run(db, ("a", 1))
    run(db, ("a", 2), ("a", 3), is_table=False)
    assert sorted(db.sql("SELECT * FROM t")) == [("a", 2), ("a", 3)]
    run(db, ("a", 4))
    assert db.sql("SELECT * FROM t") == [("a", 4)]


def test_a_removed_figure_leaves_no_old_values_and_the_users_column_stays(db):
    run(db, ("a", Wider(1, 2)))
    db.sql("ALTER TABLE t ADD note text")
    db.sql("UPDATE t SET note = 'mine'")
    run(db, ("a", 3))
    assert db.sql("SELECT * FROM t") == [("a", 3, None, "mine")]
    run(db, ("a", 0.5))
    with pytest.raises(fl.io.ConnectorError, match=r"1 row .* with values in 'note'"):
        run(db, (7, 0.5))
    assert db.sql("SELECT * FROM t") == [("a", 0.5, None, "mine")]
    run(db, (7, 0.5), agreed=[])
    assert db.sql("SELECT * FROM t") == [(7, 0.5, None, None)]


def test_an_index_outlasts_another_key_and_the_removal_of_its_field(db):
    run(db, ("a", 1))
    db.sql("CREATE INDEX mine ON t (value)")
    run(db, (7, 1))
    run(db, (7, Renamed(2)))
    assert db.sql("SELECT * FROM t") == [(7, None, 2)]
    assert "mine" in db.index_names("t")


@pytest.mark.parametrize("pair", [(7, 1), ("a", 0.5)], ids=["key", "type"])
def test_sqlite_never_declares_a_users_table_again(lite, pair):
    lite.sql("CREATE TABLE t (key text PRIMARY KEY, value bigint CHECK (value > 0))")
    run(lite, ("a", 1))
    with pytest.raises(fl.io.ConnectorError, match="SQLite cannot change"):
        run(lite, pair)
    assert lite.sql("SELECT * FROM t") == [("a", 1)]


def test_sqlite_takes_back_another_type_with_its_staged_output(lite):
    run(lite, ("a", 1))
    lite.sql("CREATE INDEX mine ON t (value)")
    with pytest.raises(KeyboardInterrupt), replacing(lite, str):
        raise KeyboardInterrupt
    with opened(lite) as writer:
        write(writer, ("b", 2))
    run(lite, ("a", "01"))
    assert lite.sql("SELECT value FROM t") == [("01",)]
    assert lite.sql("PRAGMA integrity_check") == [("ok",)]


def test_sqlite_waits_for_a_reader_and_then_gives_a_hint_that_works(lite, monkeypatch):
    impatient = Database(f"{lite.url}?timeout=0", lite.connect)
    run(lite, ("a", 1))
    with closing(lite.connect()) as reader:

        def begin_reading():
            reader.execute("BEGIN")
            reader.execute("SELECT * FROM t").fetchall()

        begin_reading()
        assert added_count(impatient) == 0
        monkeypatch.setattr(sqlite.log, "warning", lambda *_: reader.rollback())
        run(impatient, ("a", 2))

        begin_reading()
        monkeypatch.setattr(sqlite, "LOCKED_S", 0)
        with pytest.raises(fl.io.ConnectorError, match="another program has locked") as refusal:
            run(impatient, ("a", 3))
        reader.rollback()
        assert lite.sql("SELECT value FROM t") == [(2,)]

        assert "PRAGMA journal_mode = WAL" in refusal.value.hint
        reader.execute("PRAGMA journal_mode = WAL")
        begin_reading()
        run(impatient, ("a", 3))
    assert lite.sql("SELECT value FROM t") == [(3,)]
