"""`fl.io.sql` against SQLite, and a real PostgreSQL, MariaDB and MySQL."""

import enum
import random
import traceback
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from typing import TypedDict
from uuid import UUID

import pytest

import flowlog as fl
from flowlog.base.ports import free_ports
from flowlog.errors import ConfigError
from tests.io.databases.database import Database, MySqlDatabase
from tests.io.databases.sinking import batch, opened, problems, write

NOON = datetime(2026, 1, 1, 12, 0, 0, 123456, tzinfo=UTC)


class Colour(enum.Enum):
    RED = "red"


@dataclass
class Everything:
    number: int
    ratio: float
    text: str
    flag: bool
    blob: bytes
    price: Decimal
    day: date
    hour: time
    at: datetime
    token: UUID
    colour: Colour
    parts: list[int]
    note: str | None


@pytest.mark.parametrize("is_table", [True, False])
def test_each_kind_of_value_arrives_exactly(db, is_table):
    text, price = "a\t\\N\n'é", Decimal("12345678901234567890.123456789")
    first = (2**63 - 1, 0.1, text, True, b"\0\\")
    typed = (price, NOON.date(), NOON.time(), NOON, UUID(int=1))
    with opened(db, Everything, is_table=is_table) as writer:
        write(writer, ("007", Everything(*first, *typed, Colour.RED, [1], None)))
    expected = ("007", *first, *typed, "red", [1], None)
    if db.url.startswith("sqlite"):
        texts = [str(one).removesuffix("+00:00") for one in typed]
        expected = ("007", *first, *texts, "red", "[1]", None)
    elif isinstance(db, MySqlDatabase):
        times = timedelta(hours=12, microseconds=123456), NOON.replace(tzinfo=None)
        expected = ("007", *first, *typed[:2], *times, str(typed[-1]), "red", "[1]", None)
    assert db.sql("SELECT * FROM t") == [expected]


def test_a_table_follows_random_upserts_and_deletes(db):
    rng, model = random.Random(1), {}
    with opened(db, key_type=tuple[str, int], key=("shop", "till")) as writer:
        for _ in range(20):
            keys = [(rng.choice("ab"), rng.randrange(4)) for _ in range(rng.randrange(12))]
            pairs = [(key, rng.choice([None, rng.randrange(99)])) for key in keys]
            write(writer, *pairs)
            model = {key: one for key, one in (model | dict(pairs)).items() if one is not None}
            assert {(a, b): c for a, b, c in db.sql("SELECT shop, till, value FROM t")} == model


def test_rows_that_are_all_key_are_deleted_too(db):
    with opened(db, TypedDict("Tag", {"id": str}), key="id") as writer:
        write(writer, ("a", {"id": "a"}))
        write(writer, ("a", None), ("b", {"id": "b"}))
    assert db.sql("SELECT * FROM t") == [("b",)]


def test_a_writer_with_an_old_offset_stores_nothing(db):
    with opened(db, is_table=False) as old, opened(db, is_table=False) as new:
        for stored in None, 1:
            new.write(batch([("a", 1)], stored))
            with pytest.raises(RuntimeError, match="another worker"):
                old.write(batch([("a", 2)], stored))
        assert old.stored_offsets() == {0: 2}
    assert db.sql("SELECT * FROM t") == [("a", 1), ("a", 1)]


@pytest.mark.parametrize("is_table", [True, False])
def test_names_are_taken_as_written(db, is_table):
    name = 'Sel"ect %s :a ?; --'
    with opened(db, TypedDict("Odd", {name: str}), table=name, is_table=is_table, key="Order") as w:
        write(w, ("b", None), (name, {name: name}))
    table = '"' + name.replace('"', '""') + '"'
    assert (name, name) in db.sql(f'SELECT "Order", {table} FROM {table}')


def _refuses(db, column, value_type, good, bad):
    db.sql(f"CREATE TABLE t (key text PRIMARY KEY, value {column})")
    for is_table in True, False:
        with opened(db, value_type, is_table=is_table) as writer:
            before = writer.stored_offsets(), db.sql("SELECT * FROM t")
            with pytest.raises(fl.io.BadRowError):
                write(writer, ("a", good), ("b", bad))
            assert (writer.stored_offsets(), db.sql("SELECT * FROM t")) == before
            write(writer, (str(is_table), good))


@pytest.mark.parametrize(
    "case",
    [
        ("text", str, "a", "a\0b"),
        ("text", str, "a", "\ud800"),
        ("bigint", int, 1, 2**63),
        ("bigint CHECK (value > 0)", int, 1, 0),
    ],
    ids=ascii,
)
def test_a_refused_row_stores_nothing(db, case):
    if (
        isinstance(db, MySqlDatabase) and case[3] == "a\0b"
    ):  # It keeps NUL, but its text is Latin-1.
        case = (*case[:3], "\N{SNOWMAN}")
    _refuses(db, *case)


@pytest.mark.parametrize(
    "case",
    [
        ("smallint", int, 1, 40_000),
        ("int unsigned", int, 1, -1),
        ("bigint", int, 1, 1.5),
        ("varchar(2)", str, "ab", "ab "),
        ("char(5)", str, "ab", "ab "),
        ("char(2)", str, "ab", "abc"),
        ("tinytext", str, "a ", "a" * 255 + " "),
        ("longtext", str, "a" * 300_000, "a" * 3_000_000),
        ("enum('it''s', 'b')", str, "it's", "B"),
        ("binary(2)", bytes, b"ab", b"a"),
        ("decimal(5,2)", Decimal, Decimal("1.500"), Decimal("1.505")),
        ("decimal(5,2)", Decimal, Decimal("1E+2"), Decimal("NaN")),
        ("double", float, 5e-324, float("inf")),
        ("datetime", datetime, NOON.replace(microsecond=0), NOON),
        ("timestamp(6)", datetime, NOON, NOON.replace(year=1960)),
        ("time(6)", time, NOON.time(), NOON.timetz()),
    ],
    ids=lambda case: case[0],
)
def test_mysql_rounds_and_cuts_nothing(my, case):
    _refuses(my, *case)


def test_a_timestamp_is_the_same_instant_whatever_the_servers_zone(my):
    my.sql("CREATE TABLE t (key text PRIMARY KEY, value timestamp(6))")
    with opened(my, datetime) as writer:
        write(writer, ("a", ONE_IN_PARIS))
    assert my.sql("SELECT unix_timestamp(value) FROM t") == [(Decimal(str(NOON.timestamp())),)]


def test_a_new_table_keeps_similar_keys_apart(db):
    rows = [(key, at) for at, key in enumerate(["a", "A", "a ", "ä", "\N{CAT}", "\N{DOG}", "\\'"])]
    with opened(db) as writer:
        write(writer, *rows)
        write(writer, ("a", None))
    assert db.sql("SELECT * FROM t ORDER BY value") == rows[1:]


def test_a_collation_never_lets_one_key_change_the_row_of_another(my):
    my.sql("CREATE TABLE t (key text PRIMARY KEY, value bigint)")
    assert "may ignore case" in problems(my)
    with opened(my) as writer:
        write(writer, ("a", 1))
        for rows in [("A", 2)], [("a ", 2)], [("b", 2), ("B", 2)], [("\N{CAT}", 2)]:
            with pytest.raises(fl.io.BadRowError):
                write(writer, *rows)
        write(writer, ("A", None))
        assert my.sql("SELECT * FROM t") == [("a", 1)]
        write(writer, ("A", 3), ("a", None))
    assert my.sql("SELECT * FROM t") == [("A", 3)]


def test_an_engine_without_transactions_is_refused_and_nothing_is_left(my):
    my.sql("CREATE TABLE t (key text PRIMARY KEY, value bigint) ENGINE = MyISAM")
    with pytest.raises(fl.io.ConnectorError, match="MyISAM") as raised, opened(my):
        pass
    assert my.sql("SHOW TABLES") == [("t",)]
    my.sql(raised.value.hint.partition("run: ")[2])
    with opened(my) as writer:
        write(writer, ("a", 1))
    assert my.sql("SELECT * FROM t") == [("a", 1)]


def test_mysql_logs_in_over_tls_and_checks_the_certificate_and_the_rights(my):
    with opened(my):
        pass
    my.sql("CREATE USER ann@'127.0.0.1' IDENTIFIED BY 'sécret' REQUIRE SSL")
    my.sql("GRANT SELECT, INSERT, UPDATE ON * TO ann@'127.0.0.1'")
    url, ca = my.url.replace("root", "ann:sécret"), f"?ssl_ca={my.server.keys.ca}"
    for good in url + ca, f"{url}?ssl_mode=required", url:
        assert problems(Database(good, None)) == "the user lacks the right DELETE for table t"
    for bad, reason in [
        (f"{url}?ssl_mode=disabled", "Access denied"),
        (f"{url}?ssl_mode=verify_ca", "certificate verify failed"),
        (url.replace("127.0.0.1", "localhost") + ca, "mismatch"),
    ]:
        with pytest.raises(ConnectionError, match=reason):
            problems(Database(bad, None))
    my.sql("DROP TABLE t")
    assert "lacks the right CREATE" in problems(Database(url, None))


@pytest.mark.servers
@pytest.mark.parametrize(
    "case",
    [
        ("smallint", int, 1, 40_000),
        ("bigint", int, 1, 1.5),
        ("varchar(2)", str, "ab", "ab "),
        ("numeric(5,2)", Decimal, Decimal("1.500"), Decimal("1.505")),
        ("numeric(5,2)", Decimal, Decimal("0.000"), Decimal("0.00001")),
        ("numeric(5,2)", float, 1.5, 0.1 + 0.2),
        ("numeric(5)", Decimal, Decimal("1E+2"), Decimal("0.5")),
        ("timestamp(3)", datetime, NOON.replace(microsecond=1000), NOON),
        ("real", float, 0.1, 0.1 + 0.2),
        ("real", float, 3.4028235e38, 1e39),
        ("numeric(5,2)[]", list[Decimal], [Decimal("1.5")], [Decimal("1.505")]),
        ("interval(0)", timedelta, timedelta(-1, 5), timedelta(0, 0, 1)),
        ("timetz", time, NOON.timetz(), NOON.time()),
        ("time", time, NOON.time(), NOON.timetz()),
        ("jsonb", list[str], ["a"], ["\0"]),
    ],
    ids=ascii,
)
def test_postgres_rounds_and_cuts_nothing(pg, case):
    _refuses(pg, *case)


def test_a_numeric_column_of_sqlite_takes_the_decimals_that_it_keeps(lite):
    _refuses(lite, "decimal(20,2)", Decimal, Decimal("9.50"), Decimal("90071992547409.93"))
    assert lite.sql("SELECT max(value) FROM t") == [(9.5,)]


def test_sqlite_does_not_turn_nan_into_null(lite):
    _refuses(lite, "real", float, 1.5, float("nan"))


@pytest.mark.parametrize(
    ("columns", "value_type", "problem"),
    [
        ("key text PRIMARY KEY", int, "no column 'value'"),
        ("key text PRIMARY KEY, value integer", str, "'value' .* cannot hold text"),
        ("key text PRIMARY KEY, value real", Decimal, "'value' .* cannot hold decimal"),
        ("key text PRIMARY KEY, value bigint, more text NOT NULL", int, "'more' .* needs a value"),
        ("key text, value bigint", int, r"no primary key or unique index on \(key\)"),
    ],
)
def test_a_table_that_does_not_fit_is_refused(db, columns, value_type, problem):
    db.sql(f"CREATE TABLE t ({columns})")
    with pytest.raises(fl.io.ConnectorError, match=problem) as raised, opened(db, value_type):
        pass
    assert "no column" not in problem or raised.value.hint.startswith("if the field was renamed")


@pytest.mark.parametrize(
    ("change", "problem"),
    [("ALTER TABLE t DROP COLUMN value", "no column 'value'"), ("DROP TABLE t", "is gone")],
)
def test_a_change_of_the_table_is_noticed_while_running_and_at_a_start(db, change, problem):
    with opened(db) as writer:
        write(writer, ("a", 1))
        db.sql(change)
        with pytest.raises(fl.io.ConnectorError, match=problem):
            write(writer, ("a", 2))
    with pytest.raises(fl.io.ConnectorError, match=problem), opened(db):
        pass


@pytest.mark.servers
def test_a_column_that_is_narrowed_while_running_rounds_nothing(pg):
    pg.sql("CREATE SCHEMA other")
    with opened(pg, Decimal, schema="other") as writer:
        write(writer, ("a", Decimal("1.5")))
        pg.sql("ALTER TABLE other.t ALTER value TYPE numeric(5,1), ADD extra int DEFAULT 7")
        with pytest.raises(fl.io.BadRowError, match=r"'value': 1\.55 would be rounded"):
            write(writer, ("a", Decimal("1.55")))
        write(writer, ("a", Decimal("2.5")))
    assert pg.sql("SELECT * FROM other.t") == [("a", Decimal("2.5"), 7)]


def test_a_server_that_is_away_is_an_error_to_retry_without_the_password():
    url = f"postgresql://me:s3%40cret@127.0.0.1:{free_ports(1)[0]}/shop?password=s3cret"
    with pytest.raises(ConnectionError) as caught, opened(Database(url, None)):
        pass
    sink = fl.io.sql(url, table="t")
    assert "cret" not in f"{traceback.format_exception(caught.value)} {sink} {sink.info}"


@pytest.mark.parametrize(
    ("url", "problem"),
    [
        ("postgresql://me:se@cret@db/shop", "not valid"),
        ("postgresql://me:se/cret@db/shop", "not valid"),
        ("postgresql://me:1/cret@db/shop", "not valid"),
        ("postgresql://me:se?cret@db/shop", "not valid"),
        ("host=db password=secret", "not valid"),
        ("oracle://me:secret@db/shop", "not to oracle"),
        ("mysql://me:secret@db", "no database"),
        ("mysql://me:secret@db/shop?sslmode=require", "option sslmode"),
        ("mysql://me:secret@db/shop?ssl_mode=yes", "not valid"),
        ("postgresql+asyncpg://me:secret@db/shop", "driver asyncpg"),
        ("sqlite://", "in memory"),
    ],
)
def test_a_url_that_cannot_be_used_is_refused_without_its_password(url, problem):
    with pytest.raises(ConfigError, match=problem) as caught:
        fl.io.sql(url, table="t")
    assert "cret" not in str(caught.value)


def _check_kills(db, target, *, table, **sizes):
    def read():
        return [number for (number,) in db.sql("SELECT number FROM t")]

    with opened(db, fl.testing.Numbered, is_table=table):
        pass
    sink = fl.io.sql(db.url, table="t")
    fl.testing.check_sink(sink, read=read, table=table, target=target, **sizes)


@pytest.mark.thorough
@pytest.mark.real_starts
def test_kills_leave_each_row_once_in_sqlite(lite):
    _check_kills(lite, None, table=True, records=1_000, kills=2)


@pytest.mark.servers
def test_kills_leave_each_row_once_in_postgres(pg, server):
    _check_kills(pg, server, table=False, records=2_000, kills=3)


@pytest.mark.slow
@pytest.mark.parametrize("table", [False, True])
def test_many_kills_leave_each_row_once_in_postgres(pg, server, table):
    _check_kills(pg, server, table=table, records=100_000, kills=20)


@pytest.mark.slow
@pytest.mark.parametrize("table", [False, True])
@pytest.mark.parametrize("kind", ["mariadb", "mysql"])
def test_kills_leave_each_row_once_in_mysql(kind, table, request):
    my = request.getfixturevalue(kind)
    _check_kills(my, my.server, table=table, records=10_000, kills=4)


ONE_IN_PARIS = datetime.fromisoformat("2026-01-01T13:00:00.123456+01:00")


@pytest.mark.parametrize(
    ("kind", "first", "second"),
    [
        (datetime, NOON, ONE_IN_PARIS),
        (tuple[str, datetime], ("a", ONE_IN_PARIS), ("a", NOON)),
        (Decimal, Decimal("10.5"), Decimal("10.50")),
    ],
)
def test_two_keys_of_the_app_never_share_a_row(db, kind, first, second):
    if kind is Decimal:
        db.sql("CREATE TABLE t (key numeric(9,2) PRIMARY KEY, value bigint)")
    refused = partial(pytest.raises, fl.io.BadRowError, match="two keys in the app")
    with opened(db, key_type=kind) as writer:
        with refused():
            write(writer, (second, 9), (first, 9))
        write(writer, (first, 0), (first, 1))
    with opened(db, key_type=kind) as writer:
        with refused():
            write(writer, (second, 9))
        write(writer, (second, None))
        assert db.sql("SELECT value FROM t") == [(1,)]
        write(writer, (first, None), (second, 2))
        assert db.sql("SELECT value FROM t") == [(2,)]
        with refused():
            write(writer, (first, 9))
        write(writer, (second, None))
    assert db.sql("SELECT * FROM t") == db.sql("SELECT * FROM flowlog_keys") == []


@pytest.mark.servers
def test_a_user_who_may_not_create_the_table_of_keys_still_writes(pg, caplog):
    with opened(pg, key_type=Decimal) as writer:
        write(writer, (Decimal("1.50"), 1))
    pg.sql(
        "DROP TABLE flowlog_keys; CREATE ROLE narrow; GRANT ALL ON t, flowlog_offsets TO narrow;"
        " REVOKE CREATE ON SCHEMA public FROM PUBLIC"
    )
    with opened(Database(f"{pg.url}?options=-crole%3Dnarrow", None), key_type=Decimal) as writer:
        write(writer, (Decimal("1.50"), 2))
    assert pg.sql("SELECT value FROM t") == [(2,)]
    assert "may overwrite each other" in caplog.text


def test_decimals_as_text_in_sqlite_stay_apart_and_have_a_warning(lite, caplog):
    with opened(lite, key_type=Decimal) as writer:
        assert (hint := 'CAST("key" AS REAL)') in caplog.text
        write(writer, (Decimal("10.5"), 2), (Decimal("10.50"), 3), (Decimal(9), 1))
    assert lite.sql(f"SELECT value FROM t ORDER BY {hint}, value") == [(1,), (2,), (3,)]
