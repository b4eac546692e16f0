"""Repairs of a SQL sink leave alone the tables that refer to its rows."""

from contextlib import closing
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.streams.errors import StateError
from tests.io.databases.sinking import run_of
from tests.io.databases.test_sql_shared import restricted
from tests.io.test_repair import Site

pytestmark = pytest.mark.servers


@pytest.mark.parametrize("db", ["pg", "mariadb"], indirect=True)
def test_neither_a_resync_nor_a_reset_cascades(db, caplog):
    db.sql("CREATE TABLE t (key varchar(9) PRIMARY KEY, value bigint)")
    db.sql(
        "CREATE TABLE notes (k varchar(9), FOREIGN KEY (k) REFERENCES t (key) ON DELETE CASCADE)"
    )
    both = "SELECT key, value FROM t JOIN notes ON k = key"
    with closing(Site(SimpleNamespace(sink=fl.io.sql(db.url, table="t")), "table")) as site:
        site.work(range(3))
        db.sql("INSERT INTO notes VALUES ('a')")
        db.sql("UPDATE t SET value = 0")
        site.resync()
        assert db.sql(both) == [("a", 3)]

        site.reset()
        site.work(range(1))
        assert db.sql(both) == [("a", 4)]
        assert "foreign keys of notes" in caplog.text
        with pytest.raises(StateError, match="could change notes"):
            site.resync()


def test_doctor_gives_the_statement_that_only_the_owner_may_run(pg):
    sink = fl.io.sql(restricted(pg, "ALL").url, table="t", add_columns=True)
    pg.sql("ALTER TABLE t DROP COLUMN value")
    [hint] = [one.hint for one in sink.diagnose(run_of()) if one.status != "ok"]
    pg.sql(hint.partition("run: ")[2])
    assert {one.status for one in sink.diagnose(run_of())} == {"ok"}
