"""The Parquet sink, in a folder and on a real S3 server."""

import contextlib
import io
import itertools
import uuid
from pathlib import Path

import msgspec
import pyarrow.parquet as pq
import pytest

import flowlog as fl
from flowlog.base.object_store.bucket import BucketStore
from flowlog.base.object_store.folder import FolderStore
from flowlog.errors import ConfigError
from tests.io.lake import LATEST, NOTHING, Everything, batch_of, numbers, run_of
from tests.io.permissions import without_privileges
from tests.servers.s3 import BUCKET, S3Server

STEPS = "create", "sizes", "move", "delete"


class InFolder:
    store, server = FolderStore, None

    def __init__(self, path):
        self.path = path

    def sink(self, **options):
        return fl.io.parquet(self.path, **options)

    def files(self, suffix=".parquet"):
        return sorted(one for one in self.path.rglob(f"*{suffix}") if one.is_file())

    read = staticmethod(Path.read_bytes)
    delete = staticmethod(Path.unlink)


class OnS3:
    store = BucketStore

    def __init__(self, server):
        self.server, self.prefix, self.read = server, f"a b+ü/{uuid.uuid4()}/", server.read

    def sink(self, **options):
        return fl.io.parquet(f"s3://{BUCKET}/{self.prefix}", s3=self.server.settings, **options)

    def files(self, suffix=".parquet"):
        return sorted(one for one in self.server.keys(self.prefix) if one.endswith(suffix))

    def delete(self, key):
        self.server.client.delete_object(Bucket=BUCKET, Key=key)


@pytest.fixture(scope="module")
def server():
    with S3Server() as server:
        yield server


@pytest.fixture(params=["folder", pytest.param("s3", marks=pytest.mark.servers)])
def place(request, tmp_path):
    if request.param == "folder":
        return InFolder(tmp_path / "new" / "folder")
    return OnS3(request.getfixturevalue("server"))


def rows_in(place):
    files = [pq.ParquetFile(io.BytesIO(place.read(one))) for one in place.files()]
    return [row for file in files for row in file.read().to_pylist()]


def values_in(place, name="value"):
    return sorted(row[name] for row in rows_in(place))


def test_values_and_offsets_come_back_exactly(place):
    values = [Everything(), NOTHING, LATEST]
    with place.sink(key=()).open(run_of(Everything)) as writer:
        assert writer.stored_offsets() == {}
        writer.write(batch_of(None, [("k", one) for one in values]))
        writer.write(batch_of(None, [], partition=1))
    with place.sink(key=()).open(run_of(Everything)) as writer:
        assert writer.stored_offsets() == {0: 3, 1: 1}
    with place.sink(key=()).open(run_of(Everything, sink_id="app/other/1")) as writer:
        assert writer.stored_offsets() == {}
    assert [Everything(**row) for row in rows_in(place)] == values
    assert len(place.files()) == 1


def test_a_table_is_written_as_its_changes(place):
    with place.sink().open(run_of(is_table=True)) as writer:
        writer.write(batch_of(None, [("a", 1), ("a", None)]))
    assert rows_in(place) == [
        {"key": "a", "value": 1, "_offset": 0, "_deleted": False},
        {"key": "a", "value": None, "_offset": 1, "_deleted": True},
    ]


def test_a_staged_output_replaces_the_files_and_their_columns(place):
    with place.sink().open(run_of()) as writer:
        writer.write(numbers(None, 1))
        writer.write(numbers(1, 2))
    with place.sink().stage_output(run := run_of(str), [run.id], {}) as staged_output:
        with staged_output.open(run) as writer:
            writer.write(batch_of(None, [("k", "new")]))
        assert values_in(place) == [0, 1]
        staged_output.publish()
    with place.sink().open(run) as writer:
        assert (writer.stored_offsets(), values_in(place)) == ({0: 1}, ["new"])
    assert not place.files(".staged")


class KilledError(Exception):
    pass


def before_step(patch, store, number, action):
    """Call `action` once, before the store's call with this number."""
    count = itertools.count()

    def wrapped(original):
        def step(*arguments):
            if next(count) == number:
                action()
            return original(*arguments)

        return step

    for name in STEPS:
        patch.setattr(store, name, wrapped(getattr(store, name)))


@pytest.mark.parametrize("step", range(4))
@pytest.mark.parametrize(("fate", "later_files"), [("killed", 1), ("paused", 1), ("paused", 4)])
def test_a_writer_that_stops_at_any_step_repeats_nothing_though_files_are_taken_away(
    place, monkeypatch, step, fate, later_files
):
    taken, ends = [], []

    def take_files():
        taken.extend(values_in(place))
        for file in place.files():
            place.delete(file)

    def take_over():
        take_files()
        with place.sink().open(run_of()) as successor:
            offset = successor.stored_offsets()[0]
            for end in range(20, 20 + later_files):
                successor.write(numbers(offset, end))
                offset = end
        ends.append(offset)
        take_files()
        if fate == "killed":
            raise KilledError

    with place.sink().open(run_of()) as writer:
        writer.write(numbers(None, 5))
        before_step(monkeypatch, place.store, step, take_over)
        with contextlib.suppress(KilledError, RuntimeError):
            writer.write(numbers(5, 10))
    with place.sink().open(run_of()) as writer:
        assert [writer.stored_offsets()[0]] == ends
        writer.write(numbers(ends[0], 30))
    take_files()

    assert sorted(taken) == list(range(30))
    assert not place.files(".staged")
    assert len(place.files(".commit")) <= 3


def test_without_its_commits_a_sink_goes_on_after_its_newest_file(place):
    with place.sink().open(run_of()) as writer:
        writer.write(numbers(None, 9))
        writer.write(numbers(9, 11))
    for file in place.files(".commit"):
        place.delete(file)
    with place.sink().open(run_of()) as writer:
        assert writer.stored_offsets() == {0: 11}


def test_a_refused_row_stores_nothing(place):
    with place.sink().open(run_of()) as writer:
        with pytest.raises(fl.io.BadRowError):
            writer.write(batch_of(None, [("a", 1), ("a", 2**63)]))
        assert (writer.stored_offsets(), place.files()) == ({}, [])


def test_changed_columns_are_named_until_the_owner_accepts_them(place):
    after = run_of(msgspec.defstruct("After", [("a", str), ("c", int)]))
    with place.sink().open(run_of(msgspec.defstruct("Before", [("a", int), ("b", int)]))):
        pass
    changes = "'a' is int64 there, but string here; 'c' is missing there.*'b' is int64 there"
    with pytest.raises(fl.io.ConnectorError, match=changes), place.sink().open(after):
        pass
    place.delete(*place.files("columns.json"))
    with place.sink().open(after) as writer:
        assert writer.stored_offsets() == {}


@pytest.mark.thorough
def test_readers_do_not_see_a_file_that_is_not_committed(tmp_path, monkeypatch):
    import duckdb

    seen = []

    def read():
        query = f"select value from '{tmp_path}/**/*.parquet'"
        with duckdb.connect(config={"autoinstall_known_extensions": False}) as db:
            seen.append([value for (value,) in db.sql(query).fetchall()])
        seen.append(pq.read_table(tmp_path)["value"].to_pylist())

    with fl.io.parquet(tmp_path).open(run_of()) as writer:
        writer.write(numbers(None, 2))
        before_step(monkeypatch, FolderStore, 1, read)
        writer.write(numbers(2, 4))
    assert seen == [[0, 1], [0, 1]]


@pytest.mark.parametrize(
    ("path", "options", "text"),
    [
        ("s3://me:hunter2@bucket/a", {}, "neither a folder nor s3"),
        ("gs://bucket/a", {}, "neither a folder nor s3"),
        (Path("s3://bucket/a"), {}, "neither a folder nor s3"),
        ("s3://b", {"s3": {"endpoint_url": "http://me:hunter2@127.0.0.1"}}, "endpoint_url"),
        ("s3://b", {"s3": {"secret": "hunter2"}}, "has no 'secret'"),
        ("s3://b", {"s3": {"aws_secret_access_key": "hunter2"}}, "needs both"),
        ("out", {"s3": {}}, "does not begin with s3"),
        ("", {}, "needs a path"),
        ("out", {"max_rows": 0}, "max_rows"),
        ("out", {"decimals": {"price": (2, 12)}}, "decimals="),
    ],
)
def test_mistakes_are_reported_when_the_sink_is_made(path, options, text):
    with pytest.raises(ConfigError, match=text) as caught:
        fl.io.parquet(path, **options)
    assert "hunter2" not in f"{caught.value} {caught.value.hint}"


def test_a_store_that_overwrites_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr("os.link", lambda source, target: source.replace(target))
    sink = fl.io.parquet(tmp_path)
    with pytest.raises(fl.io.ConnectorError, match="ignores If-None-Match"), sink.open(run_of()):
        pass


def test_a_file_is_no_folder(tmp_path):
    (tmp_path / "out").touch()
    sink = fl.io.parquet(tmp_path / "out")
    with pytest.raises(fl.io.ConnectorError, match="is not a folder"), sink.open(run_of()):
        pass


@pytest.mark.servers
@pytest.mark.parametrize(
    ("bucket", "secret", "code"),
    [
        ("missing", None, "NoSuchBucket"),
        ("Not_Valid", None, "NoSuchBucket"),
        ("b" * 300, None, "Invalid bucket name"),
        (BUCKET, "hunter2", "SignatureDoesNotMatch"),
    ],
)
def test_a_wrong_bucket_or_secret_stops_the_worker(server, bucket, secret, code):
    secret = secret or server.settings["aws_secret_access_key"]
    sink = fl.io.parquet(f"s3://{bucket}", s3=server.settings | {"aws_secret_access_key": secret})
    with pytest.raises(fl.io.ConnectorError, match=code) as caught, sink.open(run_of()):
        pass
    assert secret not in f"{caught.value} {sink!r}"
    with pytest.raises(fl.io.ConnectorError, match=code):
        list(sink.diagnose(run_of()))


def test_a_diagnosis_checks_the_columns_and_writes_nothing(place):
    sink, run = place.sink(), run_of(is_table=True)
    assert [one.status for one in sink.diagnose(run)] == ["ok"]
    assert place.files("") == []
    with sink.open(run) as writer:
        writer.write(numbers(None, 1))
    files = place.files("")
    assert [one.status for one in sink.diagnose(run)] == ["ok", "ok"]
    assert list(sink.diagnose(run_of(is_table=True, sink_id="other")))[-1].status == "warning"
    with pytest.raises(fl.io.ConnectorError, match="other columns"):
        list(sink.diagnose(run_of(str, is_table=True)))
    assert place.files("") == files


def test_a_folder_without_the_right_to_write_stops_the_worker(tmp_path):
    (tmp_path / "closed").mkdir(0o555)
    sink = fl.io.parquet(tmp_path / "closed" / "sales")
    with without_privileges():
        with pytest.raises(fl.io.ConnectorError, match="not writable"):
            list(sink.diagnose(run_of()))
        with pytest.raises(fl.io.ConnectorError, match="denied"), sink.open(run_of()):
            pass


def check_kills(place, **options):
    sink = place.sink(max_age="100ms")
    fl.testing.check_sink(
        sink, read=lambda: values_in(place, "number"), target=place.server, **options
    )


@pytest.mark.thorough
@pytest.mark.real_starts
def test_a_folder_has_each_record_once_after_kills(tmp_path):
    check_kills(InFolder(tmp_path), records=1000, kills=2)


@pytest.mark.servers
def test_s3_has_each_record_once_after_kills(server):
    check_kills(OnS3(server), records=1000, kills=3)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["folder", "s3"])
def test_each_record_is_there_once_after_twenty_kills(kind, request, tmp_path):
    place = InFolder(tmp_path) if kind == "folder" else OnS3(request.getfixturevalue("server"))
    check_kills(place, records=100_000, kills=20)
