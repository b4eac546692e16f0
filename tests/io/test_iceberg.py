"""The Iceberg sink, with pyiceberg's SQL catalog."""

import errno
import random
from contextlib import closing, suppress
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import msgspec
import pytest
from pyiceberg import exceptions, types
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import NoSuchTableError
from pyiceberg.schema import Schema

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.io.iceberg_sink.catalog import Connection
from flowlog.io.iceberg_sink.errors import hint_if_lasting
from flowlog.streams.losses import noted_losses
from tests.io.lake import LATEST, NOTHING, Everything, batch_of, numbers, run_of
from tests.servers.postgres import PostgresServer
from tests.servers.s3 import BUCKET, S3Server

pytestmark = pytest.mark.thorough


class Lake:
    def __init__(self, folder, **more):
        uri = f"sqlite:///{folder}/catalog.db"
        self.properties = {"uri": uri, "warehouse": folder.as_uri()} | more
        self.catalog = SqlCatalog("lake", **self.properties)

    def close(self):
        self.catalog.close()

    def sink(self, **options):
        return fl.io.iceberg("lake", "shop.rows", properties=self.properties, **options)

    def create(self, *fields):
        self.catalog.create_namespace("shop")
        schema = Schema(*[types.NestedField(at, *one) for at, one in enumerate(fields, 1)])
        return self.catalog.create_table("shop.rows", schema)

    def table(self):
        return self.catalog.load_table("shop.rows")

    def rows(self):
        with suppress(NoSuchTableError):
            return self.table().scan().to_arrow().to_pylist()
        return []

    def values(self, name="value"):
        return sorted(row[name] for row in self.rows())


@pytest.fixture
def lake(tmp_path):
    with closing(Lake(tmp_path)) as lake:
        yield lake


def test_values_come_back_exactly_and_offsets_outlive_their_snapshots(lake):
    values = [Everything(), NOTHING, LATEST]
    with lake.sink(key=()).open(run_of(Everything)) as writer:
        writer.write(batch_of(None, [("k", one) for one in values]))
        writer.write(batch_of(None, [], partition=1))
    first = lake.table().snapshots()[0].snapshot_id
    lake.table().maintenance.expire_snapshots().by_id(first).commit()
    with lake.sink(key=()).open(run_of(Everything)) as writer:
        assert writer.stored_offsets() == {0: 3, 1: 1}
    assert [Everything(**row) for row in lake.rows()] == values


@pytest.mark.parametrize("is_partitioned", [False, True])
def test_a_table_is_upserted_and_deleted_by_key(lake, is_partitioned):
    rng, model, offset = random.Random(1), {}, None
    with lake.sink().open(run_of(key_type=tuple[str, int], is_table=True)) as writer:
        for step in range(12):
            if is_partitioned and step == 4:
                lake.table().update_spec().add_identity("key_0").commit()
            pairs = [
                ((rng.choice(["a", "ü" * 20]), rng.randrange(4)), rng.choice([None, step, -step]))
                for _ in range(rng.randrange(6))
            ]
            writer.write(batch := batch_of(offset, pairs))
            offset = batch.next_offset
            model = {key: one for key, one in (model | dict(pairs)).items() if one is not None}
            found = sorted(((row["key_0"], row["key_1"]), row["value"]) for row in lake.rows())
            assert found == sorted(model.items())


def test_a_key_may_have_every_kind_but_float_and_no_null(lake):
    fields = [one for one in msgspec.structs.fields(Everything) if one.name != "ratio"]
    key = msgspec.defstruct("Key", [(one.name, one.type, one.default) for one in fields])
    with lake.sink().open(run_of(key_type=key, is_table=True)) as writer:
        writer.write(batch_of(None, [(key(), 1), (key(flag=False), 2)]))
        writer.write(batch_of(2, [(key(), 3)]))
        with pytest.raises(fl.io.BadRowError, match="'text' needs a value"):
            writer.write(batch_of(3, [(key(text=None), None)]))
    assert lake.values() == [2, 3]
    run = run_of(key_type=float, is_table=True)
    with pytest.raises(fl.io.ConnectorError, match="is a float"), lake.sink().open(run):
        pass


def before_the_next_commit(patch, action):
    original = SqlCatalog.commit_table

    def commit_table(*arguments):
        patch.undo()
        action(lambda: original(*arguments))
        return original(*arguments)

    patch.setattr(SqlCatalog, "commit_table", commit_table)


@pytest.mark.parametrize("successor_end", [None, 3], ids=["sets a row aside", "writes"])
def test_a_paused_writer_commits_nothing_after_its_successor(lake, monkeypatch, successor_end):
    batch = numbers(None, successor_end or 0)
    with lake.sink().open(run_of()) as paused, lake.sink().open(run_of()) as successor:
        before_the_next_commit(monkeypatch, lambda _: successor.write(batch))
        for _ in range(2):
            with pytest.raises(ConnectionError, match="another worker has written partition 0"):
                paused.write(numbers(None, 5))
        assert paused.stored_offsets() == {0: batch.next_offset}
    assert lake.values() == [row.value for row in batch.rows]


def test_a_commit_that_is_sent_twice_counts_once(lake, monkeypatch):
    with lake.sink().open(run_of()) as writer:
        before_the_next_commit(monkeypatch, lambda send: send())
        with pytest.raises(ConnectionError):
            writer.write(numbers(None, 3))
        assert writer.stored_offsets() == {0: 3}
    assert lake.values() == [0, 1, 2]


def test_a_conflict_with_another_partition_is_retried(lake, monkeypatch):
    run = run_of(is_table=True)
    with lake.sink().open(run) as one, lake.sink().open(run) as other:
        one.write(batch_of(None, [("a", 1)]))
        other.write(batch_of(None, [("b", 2)], partition=1))
        rival = batch_of(1, [("b", 20)], partition=1)
        before_the_next_commit(monkeypatch, lambda _: other.write(rival))
        one.write(batch_of(1, [("a", 10)]))
        assert one.stored_offsets() == {0: 2, 1: 2}
    assert lake.values() == [10, 20]


class Sale(msgspec.Struct):
    count: int
    price: Decimal | None


def test_an_existing_table_keeps_its_types_and_its_other_columns(lake):
    lake.create(
        ("note", types.ListType(9, types.StringType(), False), False),
        ("price", types.DecimalType(6, 2), True),
        ("count", types.IntegerType(), False),
        ("key", types.StringType(), False),
    )
    price = Decimal("1.50")
    with lake.sink().open(run_of(Sale, is_table=True)) as writer:
        for bad in Sale(2**31, price), Sale(1, Decimal("1.505")), Sale(1, None):
            with pytest.raises(fl.io.BadRowError):
                writer.write(batch_of(None, [("a", bad)]))
        writer.write(batch_of(None, [("a", Sale(1, price)), ("b", Sale(2, price))]))
        writer.write(batch_of(2, [("a", Sale(3, price))]))
    assert lake.values("count") == [2, 3]
    assert lake.values("price") == [price, price]


def test_columns_that_do_not_fit_are_named(lake):
    lake.create(("count", types.DoubleType(), False), ("shop", types.StringType(), True))
    text = "'count' is double there, but int here; it has no column 'price'.*requires.*'shop'"
    with (
        pytest.raises(fl.io.ConnectorError, match=text) as raised,
        lake.sink(key=()).open(run_of(Sale)),
    ):
        pass
    assert raised.value.hint.startswith("if a field was renamed")


def test_no_secret_is_in_a_message(lake):
    sink = fl.io.iceberg("lake", "a.b", properties={"uri": "nonsense://me:hunter2@127.0.0.1"})
    with pytest.raises(fl.io.ConnectorError, match="nonsense") as caught, sink.open(run_of()):
        pass
    assert "hunter2" not in f"{caught.value} {sink!r}"

    secrets = {"credential": "me:hunter2", "s3.secret-access-key": "swordfish"}
    with (
        closing(Connection("lake", lake.properties | secrets)) as connection,
        pytest.raises(ConnectionError, match=r"OSError: \*\*\* \*\*\*$"),
        connection.mapped_errors(),
    ):
        raise OSError("hunter2 swordfish")


@pytest.mark.parametrize(("catalog", "table"), [("sqlite:///a.db", "a.b"), ("lake", "rows")])
def test_mistakes_are_reported_when_the_sink_is_made(catalog, table):
    with pytest.raises(ConfigError, match="name"):
        fl.io.iceberg(catalog, table)


def check_kills(lake, **options):
    fl.testing.check_sink(lake.sink(max_age="200ms"), read=lambda: lake.values("number"), **options)


@pytest.mark.slow
def test_a_table_is_right_after_kills(lake):
    check_kills(lake, table=True, records=1000, kills=2)


@pytest.fixture(scope="module")
def server():
    with S3Server() as server:
        yield server


def lake_on_s3(server, folder, bucket=BUCKET, secret=None):
    properties = {
        "warehouse": f"s3://{bucket}/{folder.name}",
        "s3.endpoint": server.settings["endpoint_url"],
        "s3.region": server.settings["region_name"],
        "s3.access-key-id": server.settings["aws_access_key_id"],
        "s3.secret-access-key": secret or server.settings["aws_secret_access_key"],
    }
    return closing(Lake(folder, **properties))


@pytest.mark.servers
def test_a_partitioned_table_on_s3_is_upserted(server, tmp_path):
    with lake_on_s3(server, tmp_path) as lake:
        sink, run = lake.sink(timestamp="at"), run_of(is_table=True)
        assert {one.status for one in sink.diagnose(run)} == {"ok"}
        assert server.keys(tmp_path.name) == []
        with sink.open(run) as writer:
            lake.table().update_spec().add_field("at", "day").add_field("key", "bucket[4]").commit()
            writer.write(batch_of(None, [("a", 1), ("b", 2)]))
            writer.write(batch_of(2, [("a", 3)]))
        assert lake.values() == [2, 3]


@pytest.mark.servers
@pytest.mark.parametrize(
    ("bucket", "secret", "reason"),
    [
        ("Not_Valid", None, "InvalidBucketName|NO_SUCH_BUCKET"),
        (BUCKET, "hunter2", "SIGNATURE_DOES"),
    ],
)
def test_a_wrong_bucket_or_secret_stops_the_worker(server, tmp_path, bucket, secret, reason):
    with lake_on_s3(server, tmp_path, bucket, secret) as lake:
        with pytest.raises(fl.io.ConnectorError, match=reason):
            list(lake.sink().diagnose(run_of()))
        with pytest.raises(fl.io.ConnectorError, match=reason), lake.sink().open(run_of()):
            pass


class Visit(msgspec.Struct):
    at: datetime


@pytest.mark.parametrize(
    ("column", "transform"),
    [("at", "day"), ("at", "hour"), ("key", "bucket[4]"), ("key", "truncate[1]")],
)
def test_rows_are_replaced_in_a_table_with_computed_partitions(lake, column, transform):
    first, second = (Visit(datetime(2026, 1, day, tzinfo=UTC)) for day in (1, 2))
    with lake.sink().open(run_of(Visit, is_table=True)) as writer:
        lake.table().update_spec().add_field(column, transform).commit()
        writer.write(batch_of(None, [(key, first) for key in ("ax", "bx", "cx", "dx")]))
        writer.write(batch_of(4, [("ax", second), ("bx", None)]))
    days = sorted((row["key"], row["at"].day) for row in lake.rows())
    assert days == [("ax", 2), ("cx", 1), ("dx", 1)]
    assert lake.table().inspect.partitions().num_rows > 1


@pytest.mark.parametrize(
    ("error", "stops"),
    [
        (exceptions.BadRequestError(), True),
        (exceptions.UnauthorizedError(), True),
        (exceptions.OAuthError("invalid_client: unknown"), True),
        (OSError(errno.EROFS, "read-only"), True),
        (exceptions.AuthorizationExpiredError(), False),
        (exceptions.CommitStateUnknownException(), False),
        (exceptions.TooManyRequestsError(), False),
        (OSError(errno.ENOSPC, "full"), False),
        (OSError("AWS Error SLOW_DOWN during PutObject operation"), False),
    ],
)
def test_only_errors_that_last_stop_the_worker(error, stops):
    assert (hint_if_lasting(error) is not None) == stops


@pytest.mark.servers
def test_a_postgres_catalog_that_refuses_the_user_stops_the_worker(lake):
    def check(password, database, error, text):
        uri = f"postgresql+psycopg://ann:{password}@127.0.0.1:{server.port}/{database}"
        lake.properties["uri"] = uri
        with pytest.raises(error, match=text), lake.sink().open(run_of()):
            pass

    with PostgresServer({"fsync": "off"}) as server:
        server.sql("CREATE USER ann PASSWORD 'right'")
        SqlCatalog("lake", uri=server.url.replace(":", "+psycopg:", 1)).close()
        rules = Path(server.sql("SHOW hba_file")[0])
        rules.write_text(f"host all ann 127.0.0.1/32 scram-sha-256\n{rules.read_text()}")
        server.stop()
        check("right", "postgres", ConnectionError, "OperationalError")
        server.start()
        check("wrong", "postgres", fl.io.ConnectorError, "authentication failed")
        check("right", "absent", fl.io.ConnectorError, "does not exist")
        check("right", "postgres", fl.io.ConnectorError, "permission denied")


@pytest.mark.parametrize("name", ["uri", "warehouse"])
def test_a_catalog_or_warehouse_below_a_file_stops_the_worker(lake, tmp_path, name):
    lake.properties[name] = lake.properties[name].removesuffix("/catalog.db") + "/catalog.db/a/b"
    with pytest.raises(fl.io.ConnectorError), lake.sink().open(run_of()):
        pass


def test_a_diagnosis_checks_the_columns_and_creates_nothing(tmp_path):
    properties = {"uri": f"sqlite:///{tmp_path}/catalog", "warehouse": tmp_path.as_uri()}
    sink = fl.io.iceberg("lake", "shop.rows", properties=properties)
    assert [one.status for one in sink.diagnose(run_of())] == ["ok", "ok"]
    assert list(tmp_path.iterdir()) == []
    (tmp_path / "catalog").touch()
    assert [one.status for one in sink.diagnose(run_of())] == ["ok", "ok"]
    assert (tmp_path / "catalog").read_bytes() == b""
    with fl.io.iceberg("lake", "shop.rows", properties=properties, timestamp="at").open(run_of()):
        assert [one.status for one in sink.diagnose(run_of())] == ["ok", "ok"]
    assert "sets 'at' to null" in list(sink.diagnose(run_of(is_table=True)))[-1].message
    with pytest.raises(fl.io.ConnectorError, match="'value' is long there"):
        list(sink.diagnose(run_of(str)))


def test_a_rollback_is_warned_of_once(lake, caplog):
    with lake.sink().open(run_of()) as writer:
        for offset in range(4):
            if offset == 2:
                first = lake.table().snapshots()[0].snapshot_id
                lake.table().manage_snapshots().rollback_to_snapshot(first).commit()
                before = noted_losses()
                writer.stored_offsets()  # An idle sink calls only this.
                assert noted_losses() - before == {"target": 1}
            writer.write(numbers(offset or None, offset + 1))
            assert caplog.text.count("was rolled back") == (offset >= 2)


@pytest.mark.slow
@pytest.mark.parametrize("table", [False, True], ids=["stream", "table"])
def test_each_record_is_there_once_after_twenty_kills(lake, table):
    check_kills(lake, table=table, records=100_000, kills=20)


def test_two_keys_of_the_app_do_not_share_a_row(tmp_path, caplog):
    properties = {"uri": f"sqlite:///{tmp_path}/catalog", "warehouse": tmp_path.as_uri()}
    sink = fl.io.iceberg("lake", "shop.rates", properties=properties)
    with sink.open(run_of(key_type=Decimal, is_table=True)) as writer:
        writer.write(batch_of(None, [(Decimal("10.5"), 1)]))
        with pytest.raises(fl.io.BadRowError, match="two keys in the app"):
            writer.write(batch_of(1, [(Decimal("10.50"), 2)]))
        writer.write(batch_of(1, [(Decimal("10.5"), None)]))
        writer.write(batch_of(2, [(Decimal("10.50"), 2)]))
    assert "cannot notice every such pair" in caplog.text


def test_the_writer_names_the_sinks_that_have_appended_until_the_table_is_emptied(lake):
    with lake.sink().open(run_of()) as writer:
        writer.write(batch_of(None, [("a", 1)]))
        assert writer.appending_sinks() == {run_of().id}
        lake.table().delete()
        assert not writer.appending_sinks()
