"""A staged output destroys only what is recorded as its sink's own, and asks before it destroys any other value."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, make_dataclass
from threading import Barrier

import pytest

import flowlog as fl
from tests.io.databases.sinking import opened, run_of, send, write
from tests.io.databases.test_sql_replacing import (
    Renamed,
    Wider,
    added_count,
    create_with_id,
    replacing,
    run,
)
from tests.io.databases.test_sql_shared import restricted

servers = pytest.mark.servers
on_servers = pytest.mark.parametrize("db", ["pg", "mariadb"], indirect=True)


@dataclass
class Noted:
    value: int
    note: str


@dataclass
class Pair:
    value: int
    tax: int


def refused(risk):
    return pytest.raises(fl.io.ConnectorError, match=f"replacing the rows would .*{risk}")


@contextmanager
def replacing_all(db, *sinks, is_table=True):
    """The writers of sinks that replace their rows together. Each is a table and a value's type."""
    runs = [
        run_of(value_type, is_table=is_table, sink=f"sink{place}")
        for place, (_, value_type) in enumerate(sinks)
    ]
    with ExitStack() as stack:
        ids, shared = [one.id for one in runs], {}
        staged_outputs = [
            stack.enter_context(fl.io.sql(db.url, table=table).stage_output(one, ids, shared))
            for (table, _), one in zip(sinks, runs, strict=True)
        ]
        yield [
            stack.enter_context(staged_output.open(one))
            for staged_output, one in zip(staged_outputs, runs, strict=True)
        ]
        for staged_output in staged_outputs:
            staged_output.publish()


def work(db, *pairs, **options):
    with opened(db, type(pairs[0][1]), **options) as writer:
        write(writer, *pairs)


def erase_record(db):
    """Leave the table as the workers of 0.5.0 do."""
    db.sql('DELETE FROM flowlog_offsets WHERE "partition" = -2')
    db.sql('UPDATE flowlog_offsets SET next_offset = 0 WHERE "partition" = -1')


# The record


@servers
@on_servers
@pytest.mark.parametrize("is_recorded", [True, False])
def test_a_required_column_of_a_migration_stays(db, is_recorded):
    work(db, ("a", 1))
    if not is_recorded:
        erase_record(db)
    db.sql("ALTER TABLE t ADD owner varchar(9) NOT NULL DEFAULT 'ada'")
    db.sql("ALTER TABLE t ALTER owner DROP DEFAULT")
    with pytest.raises(fl.io.ConnectorError, match=r"'owner' .* needs a value") as refusal:
        run(db, ("a", Wider(2, 3)))
    assert db.sql("SELECT * FROM t") == [("a", 1, "ada")]
    assert "give it a default" in refusal.value.hint
    db.sql("ALTER TABLE t ALTER owner SET DEFAULT 'nobody'")
    run(db, ("a", 2))
    assert db.sql("SELECT * FROM t") == [("a", 2, "ada")]


@pytest.mark.parametrize("is_table", [True, False])
def test_a_worker_keeps_the_record_of_a_run_and_empties_nothing(db, is_table):
    run(db, ("a", Wider(1, 2)), is_table=is_table)
    db.sql("INSERT INTO t VALUES ('mine', 0, 0)")
    work(db, ("b", 3), is_table=is_table)
    assert db.sql("SELECT extra FROM t WHERE key = 'a'") == [(2,)]
    with refused("others have added"):
        run(db, ("a", 4), is_table=is_table)
    db.sql("DELETE FROM t WHERE key = 'mine'")
    run(db, ("a", 4), is_table=is_table)
    assert db.sql("SELECT * FROM t") == [("a", 4, None)]


def test_rows_that_nobody_has_counted_are_upserted_unasked_and_deleted_only_with_consent(db):
    work(db, ("a", 1), ("b", 2))
    erase_record(db)
    work(db, ("c", 3))
    with refused("delete 2 rows .* not recorded as its own"):
        run(db, ("a", 10))
    with refused("overwrite 3 rows .* not recorded as its own"):
        run(db, ("a", "x"), ("b", "y"), ("c", "z"))
    assert db.sql("SELECT value FROM t ORDER BY 1") == [(1,), (2,), (3,)]
    run(db, ("a", 10), ("b", 20), ("c", 30))
    run(db, ("a", 10))
    assert db.sql("SELECT * FROM t") == [("a", 10)]


def test_another_type_asks_before_it_empties_a_row_of_others(db):
    run(db, ("a", "x"))
    db.sql("INSERT INTO t VALUES ('mine', 'y')")
    with refused("others have added"):
        run(db, ("a", 1))
    assert db.sql("SELECT value FROM t ORDER BY 1") == [("x",), ("y",)]


@servers
@on_servers
def test_a_row_that_is_added_during_a_staged_output_does_not_become_the_sinks_own(db):
    run(db, ("a", 1))
    with replacing(db) as writer:
        write(writer, ("a", 2), ("b", 3))
        db.sql("INSERT INTO t VALUES ('mine', 0)")
    assert added_count(db) == 1


@servers
@on_servers
def test_a_key_that_two_workers_add_at_once_counts_once(db):
    db.sql("CREATE TABLE t (key bigint PRIMARY KEY, value bigint, amount bigint)")
    barrier = Barrier(2, timeout=60)

    def add_keys(value):
        with opened(db, type(value), key_type=int, sink=type(value).__name__) as writer:
            for key in range(20):
                barrier.wait()
                write(writer, (key, value))

    with ThreadPoolExecutor() as pool:
        list(pool.map(add_keys, [1, Renamed(2)]))
    db.sql("INSERT INTO t VALUES (99, 0, 0)")
    assert added_count(db) == 1


def test_a_new_field_asks_only_if_its_column_has_values(db):
    run(db, ("a", 1))
    db.sql("ALTER TABLE t ADD note text")
    db.sql("UPDATE t SET note = 'mine'")
    with refused("overwrite 1 value in 'note'"):
        run(db, ("a", Noted(1, "new")))
    assert db.sql("SELECT note FROM t") == [("mine",)]
    db.sql("UPDATE t SET note = NULL")
    run(db, ("a", Noted(1, "new")))
    assert db.sql("SELECT note FROM t") == [("new",)]


def test_an_emptied_column_is_free_for_notes_and_for_its_field_with_another_type(db):
    run(db, ("a", Pair(1, 2)))
    run(db, ("a", 1))
    db.sql("UPDATE t SET tax = 7")
    run(db, ("a", 2))
    assert db.sql("SELECT * FROM t") == [("a", 2, 7)]
    db.sql("UPDATE t SET tax = NULL")
    run(db, ("a", make_dataclass("Text", [("value", int), ("tax", str)])(3, "low")))
    assert db.sql("SELECT * FROM t") == [("a", 3, "low")]


def test_a_new_table_does_not_inherit_the_record_of_a_dropped_one(db):
    work(db, ("a", Noted(1, "old")))
    db.sql("DROP TABLE t")
    work(db, ("a", 1), sink="other")
    db.sql("ALTER TABLE t ADD note text")
    db.sql("UPDATE t SET note = 'mine'")
    run(db, ("a", 2))
    assert db.sql("SELECT * FROM t") == [("a", 2, "mine")]


# Values in the rows that go


@pytest.mark.parametrize("is_table", [True, False])
def test_ids_times_and_defaults_go_with_their_row_but_a_changed_default_asks(db, is_table):
    create_with_id(
        db,
        "key text UNIQUE, value bigint, since timestamp DEFAULT current_timestamp,"
        " state varchar(9) NOT NULL DEFAULT '50%', twice bigint GENERATED ALWAYS AS (2 * value) STORED",
    )
    run(db, ("a", 1), ("b", 2), ("c", 3), is_table=is_table)
    db.sql("UPDATE t SET state = 'seen' WHERE key = 'b'")
    run(db, ("a", 1), ("b", 2), is_table=is_table)
    with refused("delete 1 row .* with values in 'state'$"):
        run(db, ("a", 1), is_table=is_table)
    assert db.sql("SELECT id, state FROM t ORDER BY 1") == [(1, "50%"), (2, "seen")]


def test_a_due_date_that_somebody_has_changed_asks(db):
    due = {"sqlite": "date('now', '+30 days')", "postgresql": "current_date + 30"}.get(
        db.url.partition(":")[0], "current_date + interval 30 day"
    )
    create_with_id(db, f"key text UNIQUE, value bigint, due date DEFAULT ({due})")
    run(db, ("a", 1), ("b", 2))
    db.sql("UPDATE t SET due = '2031-05-05' WHERE key = 'b'")
    with refused("delete 1 row .* with values in 'due'$"):
        run(db, ("a", 1))


def test_a_row_that_a_trigger_only_marks_as_deleted_is_no_loss(lite):
    lite.sql("CREATE TABLE t (key text PRIMARY KEY, value bigint, state text DEFAULT open)")
    lite.sql("""
        CREATE TRIGGER soft BEFORE DELETE ON t
        BEGIN UPDATE t SET state = 'gone' WHERE key = old.key; SELECT RAISE(IGNORE); END
    """)
    run(lite, ("a", 1), ("b", 2))
    for _ in range(2):
        run(lite, ("a", 1))
    assert lite.sql("SELECT state FROM t ORDER BY key") == [("open",), ("gone",)]


def test_two_sinks_that_fill_different_columns_keep_ids_and_notes(db):
    create_with_id(db, "key text UNIQUE, value bigint, amount bigint")
    with replacing_all(db, ("t", int), ("t", Renamed)) as (values, amounts):
        write(values, ("a", 1), ("b", 2), ("c", 3), ("gone", 4))
        write(amounts, *((key, Renamed(5)) for key in ("a", "b", "c", "gone")))
    db.sql("UPDATE t SET note = key WHERE key <> 'gone'")
    with replacing_all(db, ("t", int), ("t", Renamed)) as (values, amounts):
        write(values, ("a", 10), ("b", 2), ("c", 3))
        write(amounts, ("a", Renamed(5)), ("c", Renamed(6)))
        write(values, ("c", None))
    rows = db.sql("SELECT id, value, amount, note FROM t ORDER BY id")
    assert rows == [(1, 10, 5, "a"), (2, 2, None, "b"), (3, None, 6, "c")]
    assert added_count(db) == 0


def test_two_streams_that_fill_different_columns_keep_ids_and_notes(db):
    create_with_id(db, "key text, value bigint, amount bigint")
    for corrected in 2, 20:
        with replacing_all(db, ("t", int), ("t", Renamed), is_table=False) as (values, amounts):
            write(amounts, ("a", Renamed(1)))
            write(values, ("a", None), ("b", corrected))
        if corrected == 2:
            db.sql("UPDATE t SET note = 'mine' WHERE id < 3")
    rows = db.sql("SELECT key, value, amount, note FROM t ORDER BY id")
    assert rows == [("a", None, 1, "mine"), ("a", None, None, "mine"), ("b", 20, None, None)]


def test_a_streams_rows_keep_ids_and_notes_under_a_unique_index_with_another_column(db):
    create_with_id(db, "tenant int DEFAULT 1, key varchar(9), value bigint")
    db.sql("CREATE UNIQUE INDEX mixed ON t (tenant, key)")
    run(db, ("a", 1), ("b", 2), is_table=False)
    db.sql("UPDATE t SET note = 'mine' WHERE key = 'b'")
    with replacing(db, is_table=False) as writer:
        write(writer, ("a", 10))
        with pytest.raises(fl.io.BadRowError):
            write(writer, ("a", 11))
        write(writer, ("b", 2))
    assert db.sql("SELECT value, note FROM t ORDER BY id") == [(2, "mine"), (10, None)]
    assert db.sql("SELECT id FROM t WHERE key = 'b'") == [(2,)]


@pytest.mark.parametrize("db", ["lite", pytest.param("pg", marks=servers)], indirect=True)
def test_an_unchanged_row_that_has_to_make_room_asks_for_its_id(db):
    create_with_id(db, "key text, value bigint")
    db.sql("CREATE UNIQUE INDEX loose ON t (lower(key))")
    run(db, ("a", 1), ("b", 2), is_table=False)
    with refused("delete 1 row .* cannot match .* 'id'"), replacing(db, is_table=False) as writer:
        write(writer, ("A", 1))
        write(writer, ("b", 2))
    run(db, ("A", 1), ("b", 2), is_table=False)
    assert db.sql("SELECT id FROM t WHERE key = 'b'") == [(2,)]


def test_rows_that_cannot_be_matched_ask_only_for_values_of_others(my):
    run(my, ("a", 1), is_table=False)
    my.sql("ALTER TABLE t ADD note text")
    run(my, ("a", 1), is_table=False)
    my.sql("UPDATE t SET note = 'mine'")
    with refused("with values in 'note'"):
        run(my, ("a", 1), is_table=False)
    assert my.sql("SELECT note FROM t") == [("mine",)]


# Changed fields


def test_a_removed_field_breaks_no_view_and_no_trigger(db):
    run(db, ("a", Pair(1, 2)))
    db.sql('CREATE VIEW taxes AS SELECT "tax" FROM t')
    db.sql("CREATE TABLE seen (tax bigint)")
    body = "BEGIN INSERT INTO seen VALUES (new.tax); END"
    if db.is_postgres:
        code = body.replace("END", "RETURN NULL; END")
        db.sql(f"CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS '{code}'")
        body = "EXECUTE FUNCTION f()"
    db.sql(f"CREATE TRIGGER log AFTER UPDATE ON t FOR EACH ROW {body}")
    run(db, ("a", 1))
    assert db.sql("SELECT * FROM taxes") == [(None,)]
    db.sql("UPDATE t SET tax = 9")
    assert db.sql("SELECT max(tax) FROM seen") == [(9,)]


def test_a_stream_with_add_columns_gets_its_new_column_before_its_rows_are_matched(db):
    create_with_id(db, "key text, value bigint")
    run(db, ("a", 1), is_table=False)
    db.sql("UPDATE t SET note = 'mine'")
    sink_run = run_of(Wider, is_table=False)
    with fl.io.sql(db.url, table="t", add_columns=True).stage_output(
        sink_run, [sink_run.id], {}
    ) as staged_output:
        with staged_output.open(sink_run) as writer:
            write(writer, ("a", Wider(1, None)))
        staged_output.publish()
    assert db.sql("SELECT * FROM t") == [(1, "a", 1, "mine", None)]


def test_a_field_may_change_the_case_of_its_name(db):
    run(db, ("a", 1))
    run(db, ("a", make_dataclass("Upper", [("Value", int)])(2)))
    assert db.sql('SELECT "Value" FROM t') == [(2,)]
    run(db, ("a", 3))
    assert db.sql("SELECT value FROM t") == [(3,)]


def test_mysql_keeps_the_comment_of_a_column_that_it_changes(my):
    my.sql("""CREATE TABLE t (key text PRIMARY KEY, value bigint NOT NULL COMMENT 'one, NOT NULL',
        tax bigint NOT NULL COMMENT 'it''s 50%')""")
    run(my, ("a", Pair(1, 2)))
    run(my, ("a", "x"))
    columns = [(row[3], row[-1]) for row in my.sql("SHOW FULL COLUMNS FROM t")[1:]]
    assert columns == [("YES", "one, NOT NULL"), ("YES", "it's 50%")]


def test_mysql_changes_a_column_to_json_and_back(my):
    for value in "no json", {"a": 1}, "no json":
        run(my, ("a", value))
    assert my.sql("SELECT value FROM t") == [("no json",)]


@pytest.mark.parametrize("ending", ["", "WITHOUT ROWID", "STRICT"])
def test_sqlite_changes_nothing_but_not_null_in_a_users_table(lite, ending):
    declaration = f"""CREATE TABLE t ( -- a comment, with a comma (
        key text PRIMARY KEY, value int NOT NULL,
        [tax] int /* NOT NULL */ CHECK (tax IS NOT NULL OR value > 0){{}},
        note text NOT NULL DEFAULT 'a, b)', twice int AS (2 * value)) {ending}""".strip()
    lite.sql(declaration.format(" not null ON CONFLICT FAIL"))
    run(lite, ("a", Pair(1, 2)))
    lite.sql("UPDATE t SET note = '007'")
    run(lite, ("a", 3))
    assert lite.sql("SELECT sql FROM sqlite_master WHERE name = 't'") == [(declaration.format(""),)]
    assert lite.sql("SELECT * FROM t") == [("a", 3, None, "007", 6)]


def test_sqlite_gives_out_no_id_again_after_a_removed_field(lite):
    lite.sql("""CREATE TABLE t (id integer PRIMARY KEY AUTOINCREMENT, key text UNIQUE, value bigint,
        tax bigint NOT NULL)""")
    run(lite, ("a", Pair(1, 2)), ("b", Pair(1, 2)))
    run(lite, ("a", Pair(1, 2)))
    run(lite, ("a", 1), ("c", 1))
    assert lite.sql("SELECT id, key FROM t") == [(1, "a"), (3, "c")]


@pytest.fixture
def defensive(lite, monkeypatch):
    """SQLite as Apple builds it. That mode ignores one pragma."""
    connect = sqlite3.dbapi2.connect

    def connect_defensively(*arguments, **options):
        connection = connect(*arguments, **options)
        connection.setconfig(sqlite3.SQLITE_DBCONFIG_DEFENSIVE, True)
        return connection

    monkeypatch.setattr(sqlite3.dbapi2, "connect", connect_defensively)
    return lite


def test_a_field_gets_another_type_in_sqlites_defensive_mode(defensive):
    run(defensive, ("gone", 0), ("a", 1))
    defensive.sql("ALTER TABLE t ADD note text")
    defensive.sql("UPDATE t SET note = 'mine' WHERE key = 'a'")
    run(defensive, ("a", 1))
    run(defensive, ("a", "01"))
    assert defensive.sql("SELECT rowid, * FROM t") == [(2, "a", "01", "mine")]


# Foreign keys


@servers
@on_servers
@pytest.mark.parametrize("is_table", [True, False])
@pytest.mark.parametrize("rule", ["CASCADE", "SET NULL"])
def test_a_cascading_foreign_key_asks_only_if_it_refers_to_a_row_that_goes(db, is_table, rule):
    db.sql("CREATE TABLE t (key varchar(9) PRIMARY KEY, value bigint)")
    db.sql(
        f"CREATE TABLE visits (k varchar(9), FOREIGN KEY (k) REFERENCES t (key) ON DELETE {rule})"
    )
    run(db, ("north", 1), ("suoth", 2), is_table=is_table)
    db.sql("INSERT INTO visits VALUES ('north')")
    run(db, ("north", 1), ("south", 2), is_table=is_table)
    assert db.sql("SELECT key FROM t ORDER BY 1") == [("north",), ("south",)]
    with refused("delete 1 row .* to which rows of visits refer"):
        run(db, ("south", 2), is_table=is_table)
    assert db.sql("SELECT k FROM visits") == [("north",)]
    run(db, ("south", 2), is_table=is_table, agreed=[])
    assert db.sql("SELECT key FROM t") == [("south",)]


@servers
def test_a_cascade_into_a_table_that_the_user_may_not_read_asks(pg):
    user = restricted(pg, "ALL")
    pg.sql("CREATE TABLE secret (k text REFERENCES t ON DELETE CASCADE)")
    run(user, ("a", 1), ("b", 2))
    run(user, ("a", 1), ("b", 3))
    with refused("any rows of secret"):
        run(user, ("a", 1))


@servers
def test_a_removed_field_to_which_a_foreign_key_refers_asks(pg):
    run(pg, ("a", Pair(1, 2)))
    pg.sql("""ALTER TABLE t ADD UNIQUE (tax);
        CREATE TABLE rates (tax bigint REFERENCES t (tax) ON UPDATE CASCADE); INSERT INTO rates VALUES (2)""")
    with refused("empty 'tax' .* to which rates refers"):
        run(pg, ("a", 1))
    assert pg.sql("SELECT * FROM rates") == [(2,)]


@servers
@pytest.mark.parametrize("rule", ["NO ACTION", "CASCADE"])
def test_children_may_come_before_their_parents_if_the_foreign_key_is_deferred(pg, rule):
    pg.sql(f"""
        CREATE TABLE t (key text PRIMARY KEY, value bigint UNIQUE DEFERRABLE INITIALLY DEFERRED);
        CREATE TABLE children (key text PRIMARY KEY,
            value text REFERENCES t ON DELETE {rule} DEFERRABLE INITIALLY DEFERRED)
    """)
    tables = ("t", int), ("children", str)
    for name in "ada", "bob":
        with replacing_all(pg, *tables) as (parents, children):
            write(children, (f"{name}'s", name))
            write(parents, ("one", 1))
            assert send(parents, ("twin", 1)) == {"twin": 1}
            write(parents, (name, ord(name[0])), ("twin", None))
    with (
        pytest.raises(fl.io.ConnectorError, match="violates foreign key"),
        replacing_all(pg, *tables) as (parents, children),
    ):
        write(children, ("orphan", "nobody"))
    assert pg.sql("SELECT * FROM children") == [("bob's", "bob")]


# Ids


@pytest.mark.parametrize("is_primary", [True, False])
def test_only_new_rows_take_ids(db, is_primary):
    columns = "key text UNIQUE, value bigint"
    if db.is_sqlite:
        columns += ", id integer PRIMARY KEY AUTOINCREMENT"
    elif db.is_postgres:
        columns += (
            ", id serial PRIMARY KEY" if is_primary else ", id int GENERATED ALWAYS AS IDENTITY"
        )
    else:
        columns += f", id int AUTO_INCREMENT, {'UNIQUE' if is_primary else 'INDEX'} (id)"
    db.sql(f"CREATE TABLE t ({columns})")
    with opened(db) as writer:
        for value in 1, 2:
            write(writer, *((f"k{number}", value) for number in range(100)))
        write(writer, ("k0", 3), ("new", 3), ("k1", 3))
    assert db.sql("SELECT count(*), max(id), sum(value) FROM t") == [(101, 101, 205)]
