"""A target with a second unique column converges, and only a true duplicate is a bad row."""

import random
from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.control.commands.connector_removal import prepare_removal
from flowlog.streams.control.commands.driver import run_command
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.runtime.connectors.sinking import _SinkFeeder
from flowlog.testing.workers import WorkerSimulation
from tests.io.databases.database import Database
from tests.io.databases.sinking import opened, send
from tests.streams.simulation import commands

servers, slow = pytest.mark.servers, pytest.mark.slow
TABLE = "CREATE TABLE t (key text PRIMARY KEY, value text UNIQUE NOT NULL, note text)"


def rows_of(db):
    return dict(db.sql("SELECT key, value FROM t"))


def check_random_changes(db, values, rounds=3):
    rng, model = random.Random(1), {}
    with opened(db, type(values[0])) as writer:
        for at in range(rounds):
            keys = rng.sample([f"k{n}" for n in range(22)], 20) if at % 2 == 0 else list(model)
            new = dict(zip(keys, rng.sample(values, 20), strict=True))
            changes = list((dict.fromkeys(model) | new).items())
            rng.shuffle(changes)
            db.sql("UPDATE t SET note = 'kept'")
            for start in range(0, len(changes), 8):
                left = send(writer, *changes[start : start + 8])
                assert rows_of(db).items() <= model.items() | new.items()
            assert (left, rows_of(db)) == ({}, new)
            kept = db.sql("SELECT key FROM t WHERE note = 'kept'")
            assert {key for (key,) in kept} == model.keys() & new.keys()
            model = new


def test_rows_get_new_ids_and_swap_values_and_keep_their_other_columns(db):
    db.sql(TABLE)
    check_random_changes(db, [f"{n}@example.com" for n in range(20)])


@pytest.mark.parametrize("db", ["lite", pytest.param("pg", marks=servers)], indirect=True)
def test_the_unique_index_may_have_an_expression_and_the_column_a_check(db):
    db.sql(TABLE.replace("UNIQUE", "CHECK (length(value) = 12)"))
    db.sql("CREATE UNIQUE INDEX i ON t (lower(value))")
    check_random_changes(db, [f"customer-{n:03}" for n in range(20)])


@servers
@pytest.mark.parametrize(
    "column", ["int UNIQUE", "int CHECK (value < 20) UNIQUE INITIALLY DEFERRED"]
)
def test_numbers_swap_too_and_a_deferrable_constraint_needs_no_placeholder(pg, column):
    pg.sql(TABLE.replace("text UNIQUE", column))
    check_random_changes(pg, range(20))


def test_a_duplicate_waits_until_its_key_changes_and_holds_up_no_swap(db):
    db.sql(TABLE)
    with opened(db, str) as writer:
        send(writer, ("a", "x"), ("b", "y"))
        assert send(writer, ("c", "x"), ("a", "y"), ("b", "x")) == {"c": "x"}
    with opened(db, str) as writer:
        assert send(writer, ("c", None), ("b", None)) == {}
    assert rows_of(db) == {"a": "y"}


def test_a_swap_with_a_refused_row_leaves_no_placeholder(lite):
    lite.sql(TABLE.replace("NOT NULL", "CHECK (key || value <> 'ay')"))
    with opened(lite, str) as writer:
        send(writer, ("a", "x"), ("b", "y"))
        assert send(writer, ("b", "x"), ("a", "y")) == {"a": "y", "b": "x"}
    assert rows_of(lite) == {"a": "x", "b": "y"}


def test_a_postponed_row_never_replaces_what_an_earlier_release_wrote_since(lite):
    lite.sql(TABLE)
    with opened(lite, str) as writer:
        send(writer, ("a", "x"), ("b", "x"))
        lite.sql("UPDATE t SET key = 'b', value = 'newer'")
        lite.sql("UPDATE flowlog_offsets SET next_offset = 5 WHERE partition = 0")
        assert send(writer) == {"b": "x"}
    assert rows_of(lite) == {"b": "newer"}


@servers
@pytest.mark.parametrize("has_table", [False, True])
def test_a_user_who_may_not_postpone_rows_still_writes(pg, caplog, has_table):
    pg.sql(TABLE)
    with opened(pg, str, sink="other") as writer:
        send(writer, ("a", "x"), ("b", "x" if has_table else None))
    role = f"narrow{has_table:d}"
    pg.sql(f"CREATE ROLE {role}; GRANT ALL ON t, flowlog_offsets TO {role}")
    pg.sql("REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    with opened(Database(f"{pg.url}?options=-crole%3D{role}", None), str) as writer:
        with pytest.raises(fl.io.BadRowError, match="must be unique"):
            send(writer, ("c", "x"))
        send(writer, ("c", "x"), ("a", "y"))
    assert rows_of(pg) == {"a": "y", "c": "x"}
    assert "flowlog_postponed" in caplog.text


@pytest.mark.parametrize(
    ("db", "key", "index", "twin"),
    [
        ("lite", "text COLLATE NOCASE", "key", "A"),
        ("lite", "text", "key COLLATE RTRIM", "a "),
        pytest.param("pg", "citext", "key", "A", marks=servers),
        pytest.param("pg", "text COLLATE loose", "key", "A", marks=servers),
        pytest.param("pg", "text", "key COLLATE loose", "A", marks=servers),
    ],
    indirect=["db"],
)
def test_keys_that_only_the_target_finds_equal_do_not_share_a_row(db, key, index, twin):
    if key == "citext":
        db.sql("CREATE EXTENSION citext")
    elif "loose" in key + index:
        options = "provider = icu, locale = 'und-u-ks-level2', deterministic = false"
        db.sql(f"CREATE COLLATION loose ({options})")
    db.sql(f"CREATE TABLE t (key {key}, value text)")
    db.sql(f"CREATE UNIQUE INDEX i ON t ({index})")
    with opened(db, str) as writer:
        send(writer, ("a", "w"))
        send(writer, ("a", "x"))
        assert send(writer, (twin, "y")) == {twin: "y"}
        assert (send(writer, (twin, None)), rows_of(db)) == ({}, {"a": "x"})
        send(writer, (twin, "z"))
        assert (send(writer, ("a", None)), rows_of(db)) == ({}, {twin: "z"})


@servers
@pytest.mark.parametrize("value", ["x", None])
@pytest.mark.parametrize(
    ("column_type", "usual", "other"),
    [
        ("character(4)", "ab", "ab "),
        ("inet", "10.0.0.1", "10.0.0.1/32"),
        ("cidr", "10.0.0.0/8", "10/8"),
        ("macaddr", "08:00:2b:01:02:03", "08-00-2B-01-02-03"),
        ("interval", "01:00:00", "60 minutes"),
    ],
)
def test_a_key_that_postgresql_respells_gives_a_warning(
    pg, caplog, column_type, usual, other, value
):
    pg.sql(f"CREATE TABLE t (key {column_type} PRIMARY KEY, value text)")
    with opened(pg, str) as writer:
        send(writer, (usual, "w"))
        assert "changes the spelling" not in caplog.text
        send(writer, (other, value))
        send(writer, (other, value))
    assert caplog.text.count("changes the spelling") == 1


def users_app(db):
    db.sql(TABLE)
    app = fl.App("users", partitions=3, on_error=fl.dlq())
    emails = app.topic("emails", key=str, value=str)
    app.table(emails).to(fl.io.sql(db.url, table="t"), name="copy")
    return app, emails


FIRST = {f"old{n}": f"{n}@example.com" for n in range(20)}
RENAMED = {f"new{n}": f"{n}@example.com" for n in range(20)}
SWAPPED = {f"new{n}": f"{n ^ 1}@example.com" for n in range(20)}


@pytest.mark.parametrize(
    "seed", [pytest.param(n, marks=slow if n else pytest.mark.thorough) for n in range(20)]
)
def test_workers_converge_despite_faults_and_only_the_duplicate_is_a_letter(lite, seed):
    with closing(WorkerSimulation(users_app(lite)[0], seed, runs_connectors=True)) as simulation:
        simulation.start_workers(2)
        for changes, expected in [
            (FIRST, FIRST),
            (RENAMED | dict.fromkeys(FIRST), RENAMED),
            (SWAPPED | {"twin": "0@example.com"}, SWAPPED),
        ]:
            for key, value in changes.items():
                row = key.encode(), value and value.encode(), 1, None, None
                delay_s = simulation.random.uniform(0, 4)
                simulation.plan(delay_s, lambda row=row: simulation.write("emails", row))
            simulation.disturb(15, fault_count=4)
            simulation.start_workers(2)
            simulation.settle(quiet_s=15)
            assert rows_of(lite) == expected
        letters = AppLetters(simulation.admin, "users", None)
        assert {one.key for one in letters.read()} == {b"twin"}
        simulation.write("emails", (b"new1", None, 1, None, None))
        simulation.settle()
        letters.replay(letters.read(), 30)
        simulation.settle()
        assert rows_of(lite)["twin"] == "0@example.com"
    assert lite.sql("SELECT * FROM flowlog_postponed") == []


@pytest.mark.thorough
def test_caught_up_waits_for_postponed_rows(lite, tmp_path, monkeypatch, caplog):
    app, emails = users_app(lite)
    grace = "flowlog.streams.runtime.connectors.postponed_rows.GRACE_S"
    monkeypatch.setattr(grace, 600)
    with fl.Broker() as broker, app.running(broker.bootstrap, state_dir=str(tmp_path)) as client:
        for rows in RENAMED, SWAPPED:
            for key, value in rows.items():
                client.send(emails, value, key=key)
            client.caught_up()
            assert rows_of(lite) == rows
        monkeypatch.setattr(grace, 0)
        client.send(emails, "0@example.com", key="twin")
        client.caught_up()
        assert "the row with the key (new1) has the same (value)" in caplog.text


@pytest.mark.thorough
@pytest.mark.parametrize("event", ["forget", "reset", "resync", "shared resync", "remove"])
def test_a_postponed_row_does_not_outlive_its_key(lite, monkeypatch, event):
    def work(**rows):
        for key, value in rows.items():
            simulation.write("emails", (key.encode(), value and value.encode(), 1, None, None))
        simulation.start_workers(1)
        simulation.run_for(8)

    def run(command):
        simulation.finish(simulation.command(command))

    monkeypatch.setattr("flowlog.streams.runtime.connectors.postponed_rows.GRACE_S", 600)
    app, _ = users_app(lite)
    with closing(WorkerSimulation(app, 0, runs_connectors=True)) as simulation:
        work(a="x")
        work(twin="x")
        assert lite.sql("SELECT count(*) FROM flowlog_postponed") == [(1,)]
        with monkeypatch.context() as patch:  # The sink does not get to the delete.
            patch.setattr(_SinkFeeder, "_take", lambda *_: None)
            if event == "forget":
                run(commands.forget(app, "twin"))
                work()
                assert lite.sql("SELECT * FROM flowlog_postponed") == []
            work(twin=None, a="y")
            simulation.stop_workers()
            simulation.run_for(20)
        if event == "reset":
            run(commands.reset(app))
        elif event == "remove":
            run_command(prepare_removal(simulation.admin, app.topology().connectors[0]))
            assert lite.sql("SELECT * FROM flowlog_postponed") == []
        elif event == "shared resync":
            with opened(lite, str, sink="other") as writer:
                send(writer, ("a", None), ("other", "z"))
        if event not in ("forget", "reset"):
            run(commands.resync_sink(app, "copy", is_emptied=event == "shared resync"))
        work()
        simulation.settle()
    assert lite.sql("SELECT key, value FROM t WHERE key <> 'other'") == [("a", "y")]
    assert lite.sql("SELECT * FROM flowlog_postponed") == []
