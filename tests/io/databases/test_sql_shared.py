"""`fl.io.sql` on tables that others have set up: policies, triggers, columns, doctor and removal."""

from contextlib import closing
from decimal import Decimal
from uuid import uuid4

import pytest

import flowlog as fl
from tests.io.databases.database import Database
from tests.io.databases.sinking import opened, problems, run_of, write

servers = pytest.mark.servers
TABLE = "CREATE TABLE t (key text PRIMARY KEY, value bigint)"


def restricted(pg, *commands):
    """The database for a user who has policies only for these commands."""
    role = f"r{uuid4().hex}"
    pg.sql(
        f"{TABLE}; CREATE ROLE {role}; GRANT ALL ON t TO {role};"
        f" GRANT ALL ON SCHEMA public TO {role}; ALTER TABLE t ENABLE ROW LEVEL SECURITY"
    )
    for one in commands:
        clause = "WITH CHECK" if one == "INSERT" else "USING"
        pg.sql(f"CREATE POLICY may_{one} ON t FOR {one} TO {role} {clause} (true)")
    return Database(f"{pg.url}?options=-crole%3D{role}", None)


def add_trigger(pg, body):
    pg.sql(
        f"CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {body}; END';"
        " CREATE TRIGGER f BEFORE INSERT OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION f()"
    )


@servers
@pytest.mark.parametrize(("missing", "value"), [("DELETE", None), ("SELECT", None), ("UPDATE", 2)])
def test_a_missing_policy_stops_the_sink_until_it_is_there(pg, missing, value):
    user = restricted(pg, *{"SELECT", "INSERT", "UPDATE", "DELETE"} - {missing})
    pg.sql("INSERT INTO t VALUES ('a', 1)")
    assert f"no {missing} policy" in problems(user)
    with opened(user) as writer:
        with pytest.raises(fl.io.ConnectorError, match=r"no effect|row-level security"):
            write(writer, ("a", value))
        pg.sql(f"CREATE POLICY more ON t FOR {missing} USING (true)")
        write(writer, ("a", value), ("absent", None))
    assert pg.sql("SELECT max(value) FROM t") == [(value,)]
    assert not problems(user)


@servers
def test_appends_need_only_an_insert_policy(pg):
    with opened(restricted(pg, "INSERT"), is_table=False) as writer:
        write(writer, ("a", 1))
    assert pg.sql("SELECT * FROM t") == [("a", 1)]


@pytest.mark.parametrize("db", ["lite", pytest.param("pg", marks=servers)], indirect=True)
def test_a_change_that_a_trigger_skips_is_a_bad_row(db):
    db.sql(TABLE)
    if db.url.startswith("sqlite"):
        skip = "BEGIN SELECT RAISE(IGNORE); END"
        db.sql(f"CREATE TRIGGER i BEFORE INSERT ON t WHEN new.value < 0 {skip}")
        db.sql(f"CREATE TRIGGER d BEFORE DELETE ON t {skip}")
    else:
        add_trigger(db, "IF new.value > 0 THEN RETURN new; END IF; RETURN NULL")
    with opened(db) as table, opened(db, is_table=False) as stream:
        write(table, ("a", 1), ("absent", None))
        for writer, row in (table, ("a", -1)), (table, ("a", None)), (stream, ("b", -1)):
            with pytest.raises(fl.io.BadRowError, match="has skipped"):
                write(writer, ("c", 1), row)
    assert db.sql("SELECT * FROM t") == [("a", 1)]


@pytest.mark.parametrize("db", ["lite", pytest.param("pg", marks=servers)], indirect=True)
def test_a_trigger_may_route_rows_and_mark_them_as_deleted(db, caplog):
    db.sql(TABLE)
    db.sql("CREATE TABLE other (value bigint)")
    db.sql("INSERT INTO t VALUES ('a', 1), ('b', 2)")
    mark = "UPDATE t SET value = 0 WHERE key = old.key"
    route = "INSERT INTO other SELECT new.value WHERE new.value > 0"
    if db.url.startswith("sqlite"):
        db.sql(f"CREATE TRIGGER i BEFORE INSERT ON t BEGIN {route}; SELECT RAISE(IGNORE); END")
        db.sql(f"CREATE TRIGGER d BEFORE DELETE ON t BEGIN {mark}; SELECT RAISE(IGNORE); END")
    else:
        add_trigger(db, f"{mark}; {route}; RETURN NULL")
    with opened(db) as table, opened(db, is_table=False) as stream:
        write(table, ("a", None), ("b", None), ("absent", None), ("c", 3))
        write(stream, ("d", 4), ("e", 5))
        with pytest.raises(fl.io.BadRowError, match="has skipped"):
            write(table, ("a", None), ("f", 6), ("g", -1))
    db.sql("DELETE FROM flowlog_offsets WHERE partition = -1")  # As 02b56778 leaves it.
    with opened(db) as table:
        write(table, ("f", 6), ("g", -1))
    assert "may have dropped a row" in caplog.text
    assert db.sql("SELECT value FROM t") == [(0,), (0,)]
    assert db.sql("SELECT * FROM other ORDER BY 1") == [(3,), (4,), (5,), (6,)]


def test_an_audit_of_other_rows_does_not_hide_a_skipped_row(lite):
    lite.sql(TABLE)
    lite.sql("CREATE TABLE audit (key text)")
    lite.sql("CREATE TRIGGER a AFTER INSERT ON t BEGIN INSERT INTO audit VALUES (new.key); END")
    lite.sql("CREATE TRIGGER i BEFORE INSERT ON t WHEN new.value BEGIN SELECT RAISE(IGNORE); END")
    with opened(lite) as writer, pytest.raises(fl.io.BadRowError, match="has skipped"):
        write(writer, ("a", 0), ("b", 1))


@servers
def test_a_policy_that_may_hide_a_deleted_row_is_warned_of(pg, caplog):
    user = restricted(pg, "INSERT", "UPDATE", "DELETE")
    pg.sql("CREATE POLICY few ON t FOR SELECT USING (value > 0); INSERT INTO t VALUES ('a', 0)")
    assert "may hide rows" in problems(user)
    with opened(user) as writer:
        write(writer, ("a", None))
    assert "may hide rows" in caplog.text


@servers
def test_a_user_who_may_create_no_table_writes_and_resyncs(pg):
    with opened(pg, table="other"):
        pg.sql(
            "CREATE TABLE t (key numeric PRIMARY KEY, value bigint); CREATE ROLE plain;"
            " GRANT SELECT, INSERT, UPDATE ON t, flowlog_offsets TO plain;"
            " GRANT DELETE ON t TO plain; REVOKE CREATE ON SCHEMA public FROM PUBLIC"
        )
    with opened(Database(f"{pg.url}?options=-crole%3Dplain", None), key_type=Decimal) as writer:
        write(writer, (Decimal(1), 1))
        writer.start_over({0: 7})
        write(writer, (Decimal(2), 2), (Decimal(3), None))
    assert pg.sql("SELECT * FROM t") == [(2, 2)]


@servers
@pytest.mark.parametrize("is_table", [True, False])
def test_a_trigger_may_move_rows_to_a_child_table(pg, is_table):
    pg.sql(f"{TABLE}; CREATE TABLE child () INHERITS (t)")
    add_trigger(pg, "INSERT INTO child VALUES (new.*); RETURN NULL")
    with opened(pg, is_table=is_table) as writer:
        write(writer, ("a", 1))
    assert pg.sql("SELECT * FROM t") == [("a", 1)]


@servers
@pytest.mark.parametrize(("command", "value"), [("DELETE", None), ("INSERT", 2)])
def test_a_rule_that_drops_changes_stops_the_sink(pg, command, value):
    with opened(pg) as writer:
        write(writer, ("a", 1))
        pg.sql(f"CREATE RULE r AS ON {command} TO t DO INSTEAD NOTHING")
        with pytest.raises(fl.io.ConnectorError, match="no effect"):
            write(writer, ("a", value))


@servers
def test_a_deferrable_key_stops_with_the_servers_reason(pg):
    pg.sql("CREATE TABLE t (key text PRIMARY KEY DEFERRABLE, value bigint)")
    assert "deferrable" in problems(pg)
    with opened(pg) as writer, pytest.raises(fl.io.ConnectorError, match="not support deferrable"):
        write(writer, ("a", 1))


def test_a_column_is_added_once_the_hint_for_an_old_column_was_followed(db, caplog):
    caplog.set_level("INFO")
    db.sql("CREATE TABLE t (key text PRIMARY KEY, gone text NOT NULL)")
    db.sql("INSERT INTO t VALUES ('a', 'x')")
    with pytest.raises(fl.io.ConnectorError) as raised, opened(db, add_columns=True):
        pass
    assert db.sql("SELECT * FROM t") == [("a", "x")]
    db.sql(raised.value.hint.partition("run: ")[2])
    assert "lacks" not in problems(db, add_columns=True)
    with pytest.raises(fl.io.ConnectorError, match="no column 'value'"):
        problems(db)
    with opened(db, add_columns=True) as writer:
        write(writer, ("b", 1))
    assert db.sql("SELECT key, value FROM t ORDER BY 1") == [("a", None), ("b", 1)]
    assert 'ran ALTER TABLE "t" ADD COLUMN "value"' in caplog.text


@servers
@pytest.mark.parametrize("db", ["pg", "mariadb"], indirect=True)
def test_adding_a_column_gives_way_to_a_long_transaction(db):
    db.sql("CREATE TABLE t (key text PRIMARY KEY)")
    with closing(db.connect()) as other, other.cursor() as cursor:
        cursor.execute("BEGIN")
        cursor.execute("SELECT * FROM t")
        with pytest.raises(ConnectionError, match="timeout"), opened(db, add_columns=True):
            pass


def test_a_diagnosis_and_a_list_of_resources_create_nothing(db, tmp_path):
    assert not problems(db)
    assert not fl.io.sql(db.url, table="t").resources(run_of())
    assert not list(tmp_path.iterdir())
    db.sql("CREATE TABLE t (a int)")
    db.sql("CREATE TABLE flowlog_offsets (a int)")


@pytest.mark.parametrize("is_table", [True, False])
def test_the_sink_keeps_the_rules_of_the_kit(db, is_table):
    db.sql("CREATE TABLE t (key text PRIMARY KEY, number bigint CHECK (number > 0))")
    fl.testing.check_sink_rules(
        fl.io.sql(db.url, table="t"),
        read=lambda: [number for (number,) in db.sql("SELECT number FROM t")],
        table=is_table,
        bad_number=-1,
    )


def test_a_removal_leaves_the_rows_and_the_other_sinks(db):
    def remove(name):
        sink, run = fl.io.sql(db.url, table="t"), run_of(key_type=Decimal, sink=name)
        for resource in 2 * sink.resources(run):
            resource.remove()
        assert not sink.resources(run)

    for number, name in enumerate(["one", "one2"]):
        with opened(db, key_type=Decimal, sink=name) as writer:
            write(writer, (Decimal(number), number))
    remove("one")
    with opened(db, key_type=Decimal, sink="one2") as writer:
        assert (writer.stored_offsets(), writer.may_start_over()) == ({0: 1}, False)
    remove("one2")
    assert db.sql("SELECT * FROM flowlog_offsets") == db.sql("SELECT * FROM flowlog_keys") == []
    assert db.sql("SELECT count(*) FROM t") == [(2,)]


@pytest.mark.parametrize("is_gone", [False, True])
def test_starting_over_leaves_an_empty_table_and_the_new_offsets(db, is_gone):
    with opened(db) as writer:
        write(writer, ("a", 1))
        if is_gone:
            db.sql("DROP TABLE t")
        writer.start_over({0: 7})
        write(writer, ("b", 2))
        assert (db.sql("SELECT * FROM t"), writer.stored_offsets()) == ([("b", 2)], {0: 8})
