"""`fl.io.sql` as a `ClearableSink`, for `flowlog dev` and `flowlog run`."""

import pytest

import flowlog as fl
from flowlog.streams.connectors.clearing import TargetFacts
from tests.io.databases.sinking import opened, run_of, write

OWN = [run_of().id]


def facts(db):
    return fl.io.sql(db.url, table="t").describe_target(run_of(), OWN)


def clear(db, value_type=int, *, may_drop=True):
    fl.io.sql(db.url, table="t").clear_target(run_of(value_type), OWN, may_drop=may_drop)


def test_a_cleared_table_opens_as_a_new_one_and_is_dropped_only_if_it_may_be_and_must_be(db):
    assert facts(db) == TargetFacts(is_local=True)
    clear(db)
    for value_type, may_drop in (int, True), (bytes, False):
        with opened(db) as writer:
            assert not writer.stored_offsets()
            write(writer, ("a", 1))
        assert facts(db) == TargetFacts(is_local=True, has_own_offsets=True)
        clear(db, value_type, may_drop=may_drop)
        assert (facts(db), db.sql("SELECT * FROM t")) == (TargetFacts(is_local=True), [])
    with opened(db) as writer:
        write(writer, ("a", 1))
    clear(db, bytes)
    with opened(db, bytes) as writer:
        write(writer, ("b", b"2"))
    assert db.sql("SELECT key FROM t") == [("b",)]


def test_a_table_that_no_sink_has_opened_is_not_dropped(db):
    db.sql("CREATE TABLE t (mine bigint)")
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
    assert facts(pg).is_shared
    with pytest.raises(fl.io.ConnectorError, match="foreign keys of u"):
        clear(pg)
    assert pg.sql("SELECT key FROM t JOIN u USING (key)") == [("a",)]
