"""`fl.io.postgres` against a real PostgreSQL."""

import enum
import random
from collections import Counter
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import NamedTuple, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest

import flowlog as fl
from flowlog.client.topics import NewTopic
from flowlog.errors import ConfigError
from flowlog.io.postgres_source import connection, reading
from flowlog.io.postgres_source.progress import Range
from flowlog.streams.control.commands.rebuild.connector_checks import check_connectors
from flowlog.streams.errors import StateError
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster
from tests.io.databases.database import Database
from tests.io.databases.reader import SLOT, Item, Reader
from tests.servers.postgres import PostgresServer

servers = pytest.mark.servers


@pytest.fixture
def items(pg):
    pg.sql(
        "CREATE TABLE t (id int PRIMARY KEY, name text, other int); INSERT INTO t VALUES (1, 'a')"
    )
    with closing(Reader(pg)) as reader:
        yield reader


@servers
def test_rows_come_first_and_then_changes(pg, items):
    items.copy()
    assert items.take(1) == [(1, Item(1, "a"))]
    pg.sql("INSERT INTO t VALUES (2, NULL); UPDATE t SET name = 'b' WHERE id = 1")
    pg.sql("BEGIN; INSERT INTO t VALUES (9, 'undone'); ROLLBACK")
    items.stop()
    pg.sql("ALTER TABLE t DROP other, ADD more text; UPDATE t SET id = 3 WHERE id = 1")
    pg.sql("DELETE FROM t WHERE id = 2")
    expected = [(2, Item(2, None)), (1, Item(1, "b")), (1, None), (3, Item(3, "b")), (2, None)]
    assert items.take(5) == expected


@servers
def test_a_rebuild_learns_beside_the_live_reader_that_a_new_field_was_never_read(pg, items):
    items.copy()
    admin, topic = MemoryAdmin(MemoryCluster()), "shop-my-rows-positions"
    admin.create_topic(NewTopic(topic, 1))
    for name, position in items.positions.items():
        admin.append(topic, [(name.encode(), msgspec.json.encode(position), 0, None, None)])

    def check(value):
        app = fl.App("shop", version=2)
        app.table(app.source("my-rows", fl.io.postgres(pg.url, table="t", value=value)))
        check_connectors(admin, app.topology())

    check(Item)
    with pytest.raises(StateError, match="was read without its column 'other'"):
        check(TypedDict("Wider", {"id": int, "other": int}))
    pg.sql("INSERT INTO t VALUES (2, 'b')")
    assert [key for key, _ in items.take(2)] == [1, 2]


@servers
def test_a_table_of_fixed_columns_keeps_its_replica_identity(pg):
    pg.sql("CREATE TABLE t (n int, id int PRIMARY KEY, name text); INSERT INTO t VALUES (5, 1)")
    with closing(Reader(pg, TypedDict("Count", {"id": int, "n": int}))) as reader:
        reader.copy()
        pg.sql("UPDATE t SET n = 6; UPDATE t SET id = 2; DELETE FROM t")
        rows = [(key, value and value["n"]) for key, value in reader.take(5)]
    assert rows == [(1, 5), (1, 6), (1, None), (2, 6), (2, None)]
    assert pg.sql("SELECT relreplident FROM pg_class WHERE relname = 't'") == [("d",)]


class Mood(enum.Enum):
    GLAD = "glad"


class Detail(msgspec.Struct):
    price: Decimal


class Everything(msgspec.Struct, rename="upper"):
    id: UUID
    big: int
    ratio: float
    price: Decimal
    text: str
    flag: bool
    blob: bytes
    day: date
    hour: time
    at: datetime
    local: datetime
    span: timedelta
    mood: Mood
    moods: list[Mood]
    numbers: list[int | None]
    detail: Detail
    address: str
    positive: int
    nothing: str | None


@servers
def test_types_are_exact_in_the_snapshot_and_in_changes(pg):
    pg.sql(
        """ALTER DATABASE %s SET DateStyle = German; CREATE TYPE mood AS ENUM ('glad');
        CREATE DOMAIN positive AS int CHECK (VALUE > 0);
        CREATE TABLE "Odd""name%%" (id uuid PRIMARY KEY, big bigint, ratio float8, price numeric,
            text text, flag bool, blob bytea, day date, hour time, at timestamptz, local timestamp,
            span interval, mood mood, moods mood[], numbers int[], detail jsonb, address inet,
            positive positive, nothing text)"""  # noqa: UP031
        % pg.url.rpartition("/")[2]
    )
    price, at = Decimal("1234567890.12345678901234567890"), datetime(2026, 1, 2, 3, 4, 5, 6, UTC)
    plain = [UUID(int=1), 2**63 - 1, 0.1 + 0.2, price, "\\N\t\n\r\b\\é'", True, b"\0\\", at.date()]
    plain += [at.time(), at, at.replace(tzinfo=None), timedelta(400, 1, 2)]
    written = [*plain, "glad", "{glad}", [1, None], f'{{"price": {price}}}', "10.0.0.1", 1, None]
    pg.sql(f'INSERT INTO "Odd""name%%" VALUES ({", ".join(["%s"] * len(written))})', *written)
    rest = Mood.GLAD, [Mood.GLAD], [1, None], Detail(price), "10.0.0.1", 1, None
    with closing(Reader(pg, Everything, table='Odd"name%')) as reader:
        reader.copy()
        pg.sql('UPDATE "Odd""name%" SET big = big; DELETE FROM "Odd""name%"')
        row = UUID(int=1), Everything(*plain, *rest)
        assert (reader.take(3), reader.bad_rows) == ([row, row, (UUID(int=1), None)], [])


@servers
def test_an_array_of_json_keeps_its_digits_and_text_is_not_taken_for_base_64(pg):
    price = Decimal("1234567890.12345678901234567890")
    pg.sql("CREATE TABLE t (id int PRIMARY KEY, details jsonb[], raw text)")
    pg.sql("INSERT INTO t VALUES (1, ARRAY[%s::jsonb, NULL], 'null')", f'{{"price": {price}}}')

    class Row(TypedDict):
        id: int
        details: list[Detail | None]
        raw: bytes

    with closing(Reader(pg, Row)) as reader:
        assert reader.take(1) == [(1, {"id": 1, "details": [Detail(price), None], "raw": b"null"})]


class ItemModel(pydantic.BaseModel):
    id: int = pydantic.Field(alias="ID")
    name: str


class ItemTuple(NamedTuple):
    id: int
    name: str


@servers
@pytest.mark.parametrize("value", [ItemModel(ID=1, name="a"), ItemTuple(1, "a")], ids=repr)
def test_other_kinds_of_classes(pg, items, value):
    with closing(Reader(pg, type(value))) as reader:
        assert reader.take(1) == [(1, value)]


@servers
def test_a_row_that_does_not_fit_its_class_is_a_bad_row(pg):
    pg.sql("CREATE TABLE t (id int PRIMARY KEY, day date, span interval)")
    pg.sql("INSERT INTO t VALUES (1, 'infinity', '1s'), (2, '2026-01-01', '1 month')")
    with closing(Reader(pg, TypedDict("Row", {"id": int, "day": date, "span": timedelta}))) as r:
        r.copy()
        pg.sql("INSERT INTO t VALUES (3, NULL, '1s'), (4, '2026-01-01', '1s')")
        assert [key for key, _ in r.take(1)] == [4]
    assert [one.place for one in r.bad_rows] == ["t, key '1'", "t, key '2'", "t, key '3'"]


@servers
def test_an_update_has_the_large_value_that_it_left_alone(pg, items):
    first, second = (random.Random(seed).randbytes(50_000).hex() for seed in (1, 2))
    pg.sql("UPDATE t SET name = %s", first)
    items.copy()
    pg.sql("UPDATE t SET other = 1")
    pg.sql("UPDATE t SET name = %s", second)
    assert [item.name for _, item in items.take(3)] == [first, first, second]
    pg.sql("ALTER TABLE t REPLICA IDENTITY DEFAULT; UPDATE t SET other = 2")
    with pytest.raises(fl.io.ConnectorError, match="an update lacks 'name'"):
        items.take(1)


@servers
def test_a_short_text_column_may_become_one_with_large_values(pg):
    large = random.Random(1).randbytes(50_000).hex()
    pg.sql("CREATE TABLE t (id int PRIMARY KEY, name varchar(10), other int)")
    with closing(Reader(pg)) as reader:
        reader.copy()
        pg.sql("ALTER TABLE t ALTER name TYPE varchar(100000)")
        pg.sql("INSERT INTO t VALUES (1, %s)", large)
        pg.sql("UPDATE t SET other = 1")
        assert reader.take(2) == [(1, Item(1, large))] * 2


@servers
def test_an_update_that_cannot_show_a_change_of_the_key_stops_the_source(pg, items):
    items.copy()
    items.take(1)
    pg.sql(
        """UPDATE t SET other = 1; ALTER TABLE t ALTER other SET NOT NULL;
        CREATE UNIQUE INDEX by_other ON t (other);
        ALTER TABLE t REPLICA IDENTITY USING INDEX by_other; INSERT INTO t VALUES (2, 'b', 2);
        UPDATE t SET id = 3 WHERE id = 1"""
    )
    with pytest.raises(fl.io.ConnectorError, match="replica identity without its primary key"):
        items.take(3)
    assert items.records == [(1, Item(1, "a")), (2, Item(2, "b"))]


class Versioned(NamedTuple):
    shop: str
    till: int
    version: int


@servers
@pytest.mark.parametrize("seed", range(3))
def test_kills_during_the_snapshot_and_in_transactions_repeat_and_lose_nothing(
    pg, monkeypatch, seed
):
    """Each update adds 1, so a key's versions must rise by 1. Python would sort the keys otherwise."""
    monkeypatch.setattr(connection, "CHUNK_MESSAGES", 7)
    pg.sql(
        """CREATE TYPE shop AS ENUM ('z', 'm', 'a');
        CREATE TABLE t (shop shop, till int, version int, PRIMARY KEY (shop, till));
        INSERT INTO t SELECT unnest(enum_range(NULL::shop)), n, 0 FROM generate_series(1, 20) n"""
    )
    rng, attempts = random.Random(seed), 0
    update = "UPDATE t SET version = version + 1 WHERE till %% 5 = %s"
    with closing(Reader(pg, Versioned, key=("shop", "till"))) as reader, pg.connect() as slow:
        reader.until(lambda: reader.positions)
        for step in range(40):
            pg.sql(update, rng.randrange(4))
            slow.execute("COMMIT" if step % 4 == 3 else "BEGIN")
            slow.execute(update, [4])
            reader.step()
            attempts = max(attempts, len(reader.positions["progress"]["ranges"]))
            if rng.random() < 0.5:
                reader.step(commit=False)
                reader.stop()
        pg.sql("INSERT INTO t VALUES ('a', 0, 0)")
        reader.until(lambda: reader.records[-1][0] == ("a", 0))
    last = {}
    for key, row in reader.records:
        assert row.version == last.get(key, row.version - 1) + 1, key
        last[key] = row.version
    assert last == {(shop, till): n for shop, till, n in pg.sql("SELECT * FROM t")}
    assert attempts > 1


@servers
def test_a_bad_row_has_the_key_that_its_record_would_have(pg):
    pg.sql("CREATE TABLE t (shop text, till numeric, version int, PRIMARY KEY (shop, till))")
    pg.sql("INSERT INTO t VALUES ('a', 1, NULL), ('a', 1.5, 0)")
    with closing(Reader(pg, Versioned, key=("shop", "till"))) as reader:
        reader.copy()
    assert [bad.key for bad in reader.bad_rows] == [b'["a",1]', b"a, 1.5"]


@servers
def test_a_huge_transaction_comes_in_bounded_chunks(pg, items):
    items.copy()
    pg.sql("INSERT INTO t SELECT n, repeat('x', 10000) FROM generate_series(2, 1000) n")
    sizes = []
    while len(items.records) < 1000:
        sizes.append(len(items.step().records))
    assert max(sizes) <= connection.CHUNK_BYTES // 10_000 + 1
    assert Counter(key for key, _ in items.records) == Counter(range(1, 1001))


@servers
def test_the_slot_moves_only_after_a_commit_and_also_while_the_table_is_idle(
    pg, items, monkeypatch
):
    monkeypatch.setattr(reading, "IDLE_S", 0)
    monkeypatch.setattr(reading, "STATUS_S", 0)

    def is_past(lsn):
        return pg.sql("SELECT confirmed_flush_lsn >= %s FROM pg_replication_slots", lsn) == [
            (True,)
        ]

    items.take(1)
    [(lsn,)] = pg.sql("INSERT INTO t VALUES (2, 'b') RETURNING pg_current_wal_insert_lsn() + 1")
    while not items.step(commit=False).records:
        pass
    for _ in range(3):
        items.step(commit=False)
    assert not is_past(lsn)
    items.stop()
    assert items.take(1) == [(2, Item(2, "b"))]
    pg.sql("CREATE TABLE busy AS SELECT generate_series(1, 1000)")
    [(lsn,)] = pg.sql("SELECT pg_current_wal_lsn()")
    items.until(lambda: is_past(lsn))


@servers
@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ("TRUNCATE t", "was truncated"),
        ("ALTER TABLE t DROP name", "column 'name'"),
        ("ALTER TABLE t DROP name, ADD name text", "replaced its column 'name'"),
        ("ALTER TABLE t ALTER id TYPE bigint", "changed 'id' from integer to bigint"),
        (
            "ALTER TABLE t RENAME name TO x; UPDATE t SET x = 'b'; ALTER TABLE t RENAME x TO name",
            "lost its column 'name'",
        ),
        ("DROP TABLE t", "no table"),
        (f"DROP PUBLICATION {SLOT}", "publication"),
        (
            f"ALTER PUBLICATION {SLOT} DROP TABLE t; ALTER PUBLICATION {SLOT} ADD TABLE t",
            "out of publication",
        ),
    ],
)
def test_what_records_cannot_express_stops_the_source_for_good(
    pg, items, monkeypatch, change, problem
):
    monkeypatch.setattr(reading, "IDLE_S", 0)
    items.copy()
    pg.sql("INSERT INTO t VALUES (2, 'b')")
    items.take(2)
    pg.sql(change)
    for _ in range(2):
        with pytest.raises(fl.io.ConnectorError, match=problem):
            items.take(1)
        items.stop()


@servers
def test_a_slot_that_was_dropped_is_an_error(pg, items):
    items.copy()
    items.stop()
    pg.sql("SELECT pg_drop_replication_slot(%s)", SLOT)
    with pytest.raises(fl.io.ConnectorError, match=f"slot {SLOT} is gone"):
        items.step()
    items.stop()
    pg.sql("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", SLOT)
    with pytest.raises(fl.io.ConnectorError, match="past the source's position"):
        items.step()


@servers
def test_a_server_whose_log_ends_before_the_position_is_an_error(pg, items):
    """As after a restore from a copy of its disk, which has the slot too."""
    items.copy()
    items.stop()
    items.positions["progress"]["lsn"] += 1 << 32
    with pytest.raises(fl.io.ConnectorError, match="log ends before the source's position"):
        items.step()


@servers
@pytest.mark.parametrize(
    ("table", "problem"),
    [
        ("(id int, name text)", "needs a primary key"),
        ("(id int, name text PRIMARY KEY)", r"primary key of t is \(name\), not \(id\)"),
        ("(id int PRIMARY KEY)", "no column 'name'"),
        (
            "(id int PRIMARY KEY, name text); CREATE TABLE child () INHERITS (t)",
            "not a plain table",
        ),
    ],
)
def test_a_table_that_cannot_be_followed_is_left_alone(pg, table, problem):
    pg.sql(f"CREATE TABLE t {table}")
    with pytest.raises(fl.io.ConnectorError, match=problem):
        Reader(pg).step()
    assert pg.sql("SELECT FROM pg_publication UNION SELECT FROM pg_replication_slots") == []


@servers
def test_a_server_without_logical_replication_is_named():
    with (
        PostgresServer() as plain,
        pytest.raises(fl.io.ConnectorError, match="wal_level is replica"),
    ):
        Reader(Database(plain.url, None)).step()


def test_a_snapshot_sees_transactions_across_the_wrap_of_their_ids():
    seen = Range(2**32 + 5, frozenset([2**32 - 1, 2**32 + 3])).sees
    assert [xid for xid in (2**32 - 2, 2**32 - 1, 3, 4, 5, 6) if seen(xid)] == [2**32 - 2, 4]


@servers
def test_the_source_states_what_its_table_adds_to_the_class(pg):
    @dataclass
    class Sale:
        id: int
        prices: list[Decimal]
        at: datetime

    pg.sql("CREATE TABLE t (id numeric PRIMARY KEY, prices numeric(9,2)[], at timestamp)")
    pg.sql("INSERT INTO t VALUES (1, '{}', 'epoch'), (1.5, '{}', 'epoch')")
    with closing(Reader(pg, Sale)) as reader:
        key, prices, at = (one.type for one in reader.source.data_type().fields)
        reader.copy()
    assert (key.kind, prices.items[0].scale, at.has_zone) == ("int", 2, False)
    assert reader.records == [(1, Sale(1, [], datetime(1970, 1, 1)))]
    assert [str(bad.error) for bad in reader.bad_rows] == ["column 'id': 1.5 is not a whole number"]


def test_the_key_has_the_type_of_its_fields():
    def key_type(value, **options):
        return fl.io.postgres("postgresql://db/shop", table="t", value=value, **options).info.key

    assert key_type(Item) is int
    assert key_type(Versioned) is str
    assert key_type(Versioned, key=("shop", "till")) == tuple[str, int]
    with pytest.raises(ConfigError, match="does not name fields"):
        key_type(Item, key=int)


def _check_kills(pg, server, **sizes):
    def feed(numbers):
        pg.sql("INSERT INTO t SELECT generate_series(%s::int, %s)", numbers[0], numbers[-1])

    pg.sql("CREATE TABLE t (number int PRIMARY KEY)")
    source = fl.io.postgres(pg.url, table="t", value=fl.testing.Numbered)
    fl.testing.check_source(source, feed=feed, target=server, **sizes)


@servers
@pytest.mark.real_starts
def test_kills_leave_each_row_once(pg, server):
    _check_kills(pg, server, records=2_000, kills=3)


@pytest.mark.slow
def test_many_kills_leave_each_row_once(pg, server):
    _check_kills(pg, server, records=100_000, kills=20)
