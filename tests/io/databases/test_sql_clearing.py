"""`fl.io.sql` as a `ClearableSink`, for `flowlog dev` and `flowlog run`."""

from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pytest

import flowlog as fl
from flowlog.streams.connectors.clearing import Losses, TargetFacts
from tests.io.databases.sinking import opened, run_of, send, write

OWN = [run_of().id]


def facts(db):
    return fl.io.sql(db.url, table="t").describe_target(run_of(), OWN)


def clear(db, value_type=int):
    with fl.io.sql(db.url, table="t").stage_output(run_of(value_type), OWN, {}) as staged_output:
        with staged_output.open(run_of(value_type)):
            pass
        staged_output.publish()


def test_a_cleared_table_opens_as_a_new_one(db):
    assert facts(db) == TargetFacts(is_local=True)
    clear(db)
    for value_type in int, bytes:
        with opened(db) as writer:
            assert not writer.stored_offsets()
            write(writer, ("a", 1))
        assert facts(db) == TargetFacts(is_local=True, has_own_offsets=True)
        clear(db, value_type)
        assert (facts(db), db.sql("SELECT * FROM t")) == (TargetFacts(is_local=True), [])
    with opened(db, bytes) as writer:
        write(writer, ("b", b"2"))
    assert db.sql("SELECT key FROM t") == [("b",)]


def test_a_table_that_no_sink_has_opened_is_not_altered(db):
    db.sql("CREATE TABLE t (mine bigint)")
    with pytest.raises(fl.io.ConnectorError, match="has no column"):
        clear(db)
    assert db.sql("SELECT mine FROM t") == []


@pytest.mark.parametrize(("value", "offsets"), [(None, {0: 1}), (2, {})])
def test_the_offsets_of_another_sink_go_only_with_rows(db, value, offsets):
    with opened(db) as own, opened(db, sink="other") as other:
        write(own, ("a", None))
        write(other, ("b", value))
        assert facts(db).has_other_rows == (value is not None)
        clear(db)
        assert (own.stored_offsets(), other.stored_offsets()) == ({}, offsets)


@pytest.mark.servers
def test_rows_that_a_foreign_key_refers_to_are_not_deleted(pg):
    with opened(pg) as writer:
        write(writer, ("a", 1))
    pg.sql("CREATE TABLE u (key text REFERENCES t ON DELETE CASCADE); INSERT INTO u VALUES ('a')")
    with pytest.raises(fl.io.ConnectorError, match="to which rows of u refer"):
        clear(pg)
    assert pg.sql("SELECT key FROM t JOIN u USING (key)") == [("a",)]


def add_by_hand(db, key="mine", value=99):
    db.sql(f"INSERT INTO t (key, value) VALUES ('{key}', {value})")


@pytest.mark.parametrize("is_table", [True, False])
def test_rows_that_others_have_added_are_counted_until_the_table_is_cleared(db, is_table):
    with opened(db, is_table=is_table) as writer:
        write(writer, ("a", 1), ("b", 2), ("a", 3))
        assert facts(db).added_count == 0
        add_by_hand(db)
        write(writer, ("a", 4), ("c", 5))
    with opened(db, is_table=is_table) as writer:
        write(writer, ("a", None), ("never", None), ("b", 6), ("d", 7), ("e", 8))
    assert facts(db) == TargetFacts(is_local=True, has_own_offsets=True, added_count=1)
    run, asked = run_of(is_table=is_table), []
    with fl.io.sql(db.url, table="t").stage_output(run, OWN, {}) as staged_output:
        staged_output.ask_with(asked.append)
        with staged_output.open(run) as writer:
            write(writer, ("a", 1))
        staged_output.publish()
    assert asked == [Losses(added_count=1)]
    assert facts(db).added_count == 0
    add_by_hand(db)
    assert facts(db).added_count == 1


def test_keys_of_several_parts_and_kinds_are_counted(db):
    key_type = tuple[str, datetime, Decimal, UUID, bytes, float]
    key = "50%", datetime(2026, 1, 1, tzinfo=UTC), Decimal("1.5"), UUID(int=1), b"\xff", 0.1
    with opened(db, key_type=key_type) as writer:
        for value in 1, 2:
            write(writer, (key, value), (("other", *key[1:]), value))
        write(writer, (key, None))
    assert db.sql("SELECT next_offset - 1 FROM flowlog_offsets WHERE sink LIKE 'flowlog%'") == [
        (1,)
    ]


def test_a_postponed_row_counts_when_it_is_written_and_a_refused_row_never(db):
    db.sql("CREATE TABLE t (key text PRIMARY KEY, value bigint UNIQUE CHECK (value > 0))")
    add_by_hand(db)
    with opened(db) as writer:
        with pytest.raises(fl.io.BadRowError):
            write(writer, ("a", 1), ("bad", -1))
        write(writer, ("a", 1))
        assert send(writer, ("b", 1), ("c", 2)) == {"b": 1}
        assert facts(db).added_count == 1
        assert send(writer, ("a", 3)) == {}
    assert facts(db).added_count == 1


def test_the_count_begins_anew_with_a_resync(db):
    with opened(db) as writer:
        write(writer, ("a", 1), ("b", 2), ("c", 3))
        writer.start_over({0: 1})
        write(writer, ("e", 5))
        assert writer.may_start_over()
    assert facts(db).added_count == 0
    add_by_hand(db)
    assert facts(db).added_count == 1
