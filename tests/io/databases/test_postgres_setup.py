"""What the source keeps in the server follows its configuration, and nothing is left behind."""

import logging
from contextlib import closing
from typing import TypedDict

import pytest

import flowlog as fl
from flowlog.io.postgres_source import connection, slots
from tests.io.databases.database import Database
from tests.io.databases.reader import SLOT, Item, Reader

pytestmark = pytest.mark.servers

ROW_SECURITY = "ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"
FILL_SLOTS = "SELECT pg_create_physical_replication_slot('s' || n) FROM generate_series(1, 10) n"


@pytest.fixture
def reader(pg, monkeypatch):
    """Its user owns the table, and is no superuser."""
    monkeypatch.setattr(connection, "WAIT_S", 0.02)
    user = pg.url.rpartition("/")[2]
    pg.sql(
        f"""CREATE TABLE t (id int PRIMARY KEY, name text); INSERT INTO t VALUES (1, 'a');
        CREATE USER {user} REPLICATION; ALTER TABLE t OWNER TO {user};
        GRANT CREATE ON DATABASE {user} TO {user}"""
    )
    with closing(Reader(Database(pg.url.replace("postgres@", f"{user}@"), pg.connect))) as reader:
        yield reader


def kept(pg):
    rows = pg.sql(
        """SELECT 'slot ' || slot_name FROM pg_replication_slots
        UNION SELECT 'publication ' || pubname FROM pg_publication
        UNION SELECT concat(relname, ' ', relreplident) FROM pg_class WHERE relreplident IN ('f', 'i')"""
    )
    return {text for (text,) in rows}


def remove(reader):
    reader.stop()
    for one in reader.source.resources(reader.run()) * 2:
        one.remove()


@pytest.mark.parametrize(
    ("cause", "problem"),
    [
        (ROW_SECURITY, "row security"),
        ("ALTER TABLE t OWNER TO postgres", "may not read"),
        ("ALTER TABLE t OWNER TO postgres; GRANT SELECT ON t TO PUBLIC", "owner|may not publish"),
        (FILL_SLOTS, "all 10 replication slots"),
        (f"SELECT pg_create_physical_replication_slot('{SLOT}')", "another database or program"),
        (f"CREATE PUBLICATION {SLOT} FOR TABLE t WHERE (id > 5)", "does not publish all"),
    ],
)
def test_a_refusal_is_diagnosed_and_leaves_nothing(pg, reader, cause, problem):
    pg.sql(cause)
    before = kept(pg)
    with pytest.raises(fl.io.ConnectorError, match=problem):
        list(reader.source.diagnose(reader.run()))
    with pytest.raises(fl.io.ConnectorError, match=problem):
        reader.copy()
    assert (kept(pg), reader.positions) == (before, {})


def test_a_slot_that_the_server_refuses_after_the_checks_leaves_nothing(pg, reader, monkeypatch):
    monkeypatch.setattr(slots, "check_room", lambda _: pg.sql(FILL_SLOTS))
    with pytest.raises(ConnectionError, match="slots are in use"):
        reader.copy()
    assert kept(pg) == {f"slot s{n}" for n in range(1, 11)}


def test_a_snapshot_that_is_refused_after_the_checks_leaves_nothing(pg, reader):
    reader.until(lambda: reader.positions)
    pg.sql(ROW_SECURITY)
    with pytest.raises(fl.io.ConnectorError, match="row security") as refusal:
        reader.copy()
    assert (kept(pg), reader.positions) == (set(), {})
    reader.stop()
    pg.sql(refusal.value.hint.partition("run: ")[2])
    assert reader.take(1) == [(1, Item(1, "a"))]


def test_the_last_source_that_is_removed_restores_the_identity(pg, reader, caplog):
    caplog.set_level(logging.INFO)
    pg.sql("ALTER TABLE t REPLICA IDENTITY USING INDEX t_pkey")
    with closing(Reader(pg, slot="second")) as second:
        reader.copy()
        reader.stop()
        second.copy()
        second.stop()
        assert f"slot {SLOT} was also created for shop/my-rows" in caplog.text
        remove(reader)
        assert kept(pg) == {"slot second", "publication second", "t f"}
        remove(second)
    assert kept(pg) == {"t i"}
    for change in (
        "IDENTITY FULL;",
        "CREATE PUB",
        "created slot",
        "dropped slot",
        "DROP PUB",
        "USING INDEX",
    ):
        assert change in caplog.text


def test_what_others_use_is_neither_taken_nor_removed(pg, reader, monkeypatch):
    monkeypatch.setattr(slots, "RELEASE_WAIT_S", 0)
    reader.copy()
    pg.sql(f"CREATE TABLE u (); ALTER PUBLICATION {SLOT} ADD TABLE u; DELETE FROM t")
    reader.take(2)
    namesake = reader.run("my_rows")
    namesake.positions.clear()
    with pytest.raises(fl.io.ConnectorError, match="belong to the source shop/my-rows"):
        next(reader.source.read(namesake))
    assert reader.source.resources(namesake) == []
    with pytest.raises(ConnectionError, match="is active"):
        reader.source.resources(reader.run())[0].remove()
    remove(reader)
    assert kept(pg) == {f"publication {SLOT}", "t f"}


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_new_slot_name_replaces_the_slot_without_a_gap(pg, reader, is_killed):
    reader.copy()
    reader.stop()
    reader.source = Reader(reader.db, slot="renamed").source
    key, seen = 1, []
    while ("renamed", "") not in seen:
        key += 1
        pg.sql("INSERT INTO t VALUES (%s)", key)
        reader.step()
        state = reader.positions["origin"]["slot"], reader.positions["origin"]["retired_slot"]
        if is_killed and state not in seen:
            reader.stop()
        seen.append(state)
    pg.sql("INSERT INTO t VALUES (%s)", key + 1)
    assert [one for one, _ in reader.take(key + 1)] == list(range(1, key + 2))
    assert kept(pg) == {"slot renamed", "publication renamed", "t f"}
    remove(reader)
    assert kept(pg) == set()


def test_a_resync_moves_the_publication_to_another_table(pg, reader):
    reader.copy()
    reader.stop()
    pg.sql("CREATE TABLE u (LIKE t INCLUDING ALL); INSERT INTO u VALUES (2, 'b')")
    reader.source = Reader(pg, table="u").source
    assert reader.resync() == {2: "b"}
    assert kept(pg) == {f"slot {SLOT}", f"publication {SLOT}", "u f"}
    pg.sql("DROP TABLE u")
    remove(reader)
    assert kept(pg) == set()


def test_a_diagnosis_changes_nothing_and_does_not_disturb_a_reader(pg, reader):
    def problems(reader):
        return [one.message for one in reader.source.diagnose(reader.run()) if one.status != "ok"]

    assert (problems(reader), kept(pg)) == ([], set())
    pg.sql("ALTER TABLE t ADD short numeric(9, 2), ADD long numeric")
    [rounds] = problems(Reader(pg, TypedDict("Row", {"id": int, "short": float, "long": float})))
    assert "'long' can have more digits" in rounds
    reader.copy()
    reader.step()
    assert problems(reader) == []
    pg.sql("DELETE FROM t; CREATE PUBLICATION theirs FOR TABLE t (id)")
    assert reader.take(2)[1] == (1, None)
    assert "refuses updates" in problems(reader)[0]


def test_the_source_keeps_the_rules_of_the_kit(pg, server):
    pg.sql("CREATE TABLE t (id serial PRIMARY KEY, name text)")
    fl.testing.check_source_rules(
        fl.io.postgres(pg.url, table="t", value=TypedDict("Row", {"id": int, "name": str})),
        feed=lambda numbers: pg.sql("INSERT INTO t (name) SELECT unnest(%s::int[])", list(numbers)),
        number=lambda row: int(row["name"]),
        footprint=lambda: kept(pg),
        feed_bad=lambda: pg.sql("INSERT INTO t (name) VALUES (NULL)"),
        lose_changes=lambda: pg.sql("SELECT pg_drop_replication_slot('flowlog_check_numbers')"),
        target=server,
        timeout="2m",
    )
