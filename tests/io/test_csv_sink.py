"""`fl.io.csv` and `fl.io.jsonl`."""

import csv
import itertools
import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.io.csv_sink import stored
from flowlog.streams.connectors.clearing import StagedOutputLostError, TargetFacts
from tests.io.lake import NOTHING, Everything, batch_of, run_of
from tests.io.permissions import without_privileges

STREAM, TABLE = run_of(), run_of(is_table=True)
OWN = [STREAM.id]
both = pytest.mark.parametrize("run", [STREAM, TABLE], ids=["stream", "table"])


@pytest.fixture
def path(tmp_path):
    return tmp_path / "results" / "out.csv"


def write(opened, *pairs, partition=0):
    with opened as writer:
        if pairs:
            stored_offset = writer.stored_offsets().get(partition)
            writer.write(batch_of(stored_offset, pairs, partition=partition))
        return writer.stored_offsets()


def lines(path):
    return path.read_text().splitlines()


def numbers_in(path):
    if not path.exists():
        return []
    with path.open(newline="") as file:
        rows = map(json.loads, file) if path.suffix == ".jsonl" else csv.DictReader(file)
        return [int(row["number"]) for row in rows]


@contextmanager
def staged_file(path, run, replaced_ids, *pairs, shared=None):
    with fl.io.csv(path).stage_output(
        run, replaced_ids, {} if shared is None else shared
    ) as staged_output:
        write(staged_output.open(run), *pairs)
        yield staged_output


def test_each_kind_of_value_is_written_exactly(tmp_path):
    for sink in fl.io.csv(tmp_path / "csv", key=()), fl.io.jsonl(tmp_path / "jsonl", key=()):
        write(sink.open(run_of(Everything)), ("k", Everything()), ("k", NOTHING))
    assert (tmp_path / "csv").read_bytes().decode().split("\r\n") == [
        "whole,ratio,text,flag,raw,price,day,clock,at,ident",
        "-9223372036854775808,0.1,näme \0 🙂,true,/wA=,12345678901234567890.123456789012345678,"
        "0001-01-01,23:59:59.999999,2026-03-29T02:30:00.000001+05:30,"
        "ffffffff-ffff-ffff-ffff-fffffffffffe",
        ",,,,,,,,,",
        "",
    ]
    full, empty = (json.loads(one, parse_float=Decimal) for one in lines(tmp_path / "jsonl"))
    assert (full["price"], full["text"]) == (Everything().price, Everything().text)
    assert empty == dict.fromkeys(full)


@dataclass
class Reading:
    level: float
    tags: list[str]


def test_nan_is_not_null_and_a_list_is_json(tmp_path):
    for sink in fl.io.csv(tmp_path / "csv"), fl.io.jsonl(tmp_path / "jsonl"):
        write(sink.open(run_of(Reading)), ("k", Reading(float("nan"), ["a"])))
    assert lines(tmp_path / "csv") == ["key,level,tags", 'k,NaN,"[""a""]"']
    assert lines(tmp_path / "jsonl") == ['{"key":"k","level":NaN,"tags":["a"]}']


@pytest.mark.parametrize("keeps", [False, True])
def test_text_stays_text_and_a_formula_is_not_run(path, keeps):
    texts = ["=1+1", "@x", "-5", 'a,"b"\nc', "", "null"]
    sink = fl.io.csv(path, key=(), bom=True, keep_formulas=keeps)
    write(sink.open(run_of(str)), *(("k", one) for one in texts))
    with path.open(newline="") as file:
        cells = [cell for (cell,) in csv.reader(file)]
    assert cells == ["\ufeffvalue", *(texts[:2] if keeps else ["'=1+1", "'@x"]), *texts[2:]]


def test_a_table_has_its_current_rows_through_several_writers(path):
    sink = fl.io.csv(path, key="shop", timestamp="at")
    with sink.open(TABLE) as one, sink.open(TABLE) as other:
        assert lines(path) == ["shop,value,at"]
        path.chmod(0o640)
        one.write(batch_of(None, [("c", 1), ("two\nlines", 2), ("gone", 3)]))
        other.write(batch_of(None, [("a", 4)], partition=1))
        with path.open() as reader:
            one.write(batch_of(3, [("gone", None), ("c", 5), ("never", None)]))
            assert "gone" in reader.read()
        with pytest.raises(RuntimeError, match="another worker"):
            other.write(batch_of(3, [("c", 6)]))
        assert other.stored_offsets() == {0: 6, 1: 1}
    rows = [one.removesuffix(",1970-01-01T00:00:00Z") for one in lines(path)[1:]]
    assert (rows, path.stat().st_mode & 0o777) == (["a,4", "c,5", '"two', 'lines",2'], 0o640)


NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("key_type", "keys"),
    [
        (int, [-20, -3, 0, 9, 10, 2**60, 2**60 + 1]),
        (Decimal, [Decimal("9.5"), Decimal("10.50"), Decimal("10.5")]),
        (datetime, [NOON.astimezone(timezone(timedelta(hours=5))), NOON + timedelta(hours=1)]),
        (tuple[str, int], [("'=a", 1), ("=a", 1), ("a", 9), ("a", 10), ("a b", 1)]),
    ],
)
def test_a_table_is_sorted_by_its_keys_and_keeps_them_apart(path, key_type, keys):
    run = run_of(key_type=key_type, is_table=True)
    for at, key in reversed(list(enumerate(keys))):
        write(fl.io.csv(path).open(run), (key, at))
    assert [int(one.rpartition(",")[2]) for one in lines(path)[1:]] == list(range(len(keys)))


@both
def test_writers_of_several_partitions_take_turns(path, run):
    def write_rows(partition):
        with fl.io.csv(path).open(run) as writer:
            for at in range(5):
                writer.write(batch_of(at or None, [(f"{partition}{at}", 1)], partition=partition))

    with ThreadPoolExecutor() as pool:
        list(pool.map(write_rows, range(3)))
    assert sorted(lines(path)[1:]) == [f"{one}{at},1" for one in range(3) for at in range(5)]


@both
def test_a_bad_row_stores_nothing(path, run):
    with staged_file(path, run, None, ("a", 1)) as staged_output:
        with pytest.raises(fl.io.BadRowError):
            write(staged_output.open(run), ("b", 2), ("\ud800", 3))
        staged_output.publish()
    assert (write(fl.io.csv(path).open(run)), lines(path)[1:]) == ({0: 1}, ["a,1"])


class KilledError(Exception):
    pass


@both
def test_a_write_that_is_killed_at_any_step_is_whole_or_undone(tmp_path, monkeypatch, run):
    outcomes = set()
    for number in itertools.count():
        path, steps = tmp_path / f"{number}.csv", itertools.count()
        sink = fl.io.csv(path)

        def sync(_, number=number, steps=steps):
            if next(steps) >= number:
                raise KilledError

        monkeypatch.setattr(os, "fsync", lambda _: None)
        write(sink.open(run), ("a", 1))
        monkeypatch.setattr(os, "fsync", sync)
        try:
            write(sink.open(run), ("b", 2))
            break
        except KilledError:
            monkeypatch.setattr(os, "fsync", lambda _: None)
        assert sink.describe_target(run, OWN) == TargetFacts(is_local=True, has_own_offsets=True)
        outcomes.add((write(sink.open(run), ("c", 3))[0], *lines(path)[1:]))
        assert len(list(stored.StoredFile(path).folder.iterdir())) == 2 + run.is_table
    assert outcomes == {(2, "a,1", "c,3"), (3, "a,1", "b,2", "c,3")}


@pytest.mark.parametrize(
    ("tail", "is_own"), [(b"", True), (b"b,2\r\nc", True), (b"b,\0\0\0", True), (b"x,9\r\n", False)]
)
def test_half_an_append_is_cut_off_but_a_row_of_the_user_is_not(path, monkeypatch, tail, is_own):
    def die(*_):
        raise KilledError

    sink = fl.io.csv(path)
    write(sink.open(STREAM), ("a", 1))
    before = path.read_bytes()
    with monkeypatch.context() as patch:
        patch.setattr(stored.StoredFile, "_note", die)
        with pytest.raises(KilledError):
            write(sink.open(STREAM), ("b", 2), ("c", 3))
    path.write_bytes(before + tail)
    assert sink.describe_target(STREAM, OWN).has_other_rows != is_own
    if is_own:
        assert (write(sink.open(STREAM)), path.read_bytes()) == ({0: 1}, before)
    else:
        with pytest.raises(fl.io.ConnectorError, match="was changed"):
            write(sink.open(STREAM))
        assert path.read_bytes() == before + tail


@both
@pytest.mark.parametrize("is_own", [True, False])
def test_a_file_that_another_has_written_stays_until_it_is_moved_away(path, run, is_own):
    sink, text = fl.io.csv(path), b"key,value\r\na,7\r\n"
    path.parent.mkdir()
    if is_own:
        write(sink.open(run), ("a", 1))
    path.write_bytes(text)
    facts = TargetFacts(is_local=True, has_own_offsets=is_own, has_other_rows=True, added_count=1)
    assert sink.describe_target(run, OWN) == facts
    uses = sink.open(run).__enter__, staged_file(path, run, None).__enter__
    for use in (lambda: list(sink.diagnose(run)), *uses):
        with pytest.raises(fl.io.ConnectorError, match="changed" if is_own else "no sink") as found:
            use()
        assert "move or delete the file" in found.value.hint
    assert path.read_bytes() == text
    path.rename(path.with_name("mine.csv"))
    assert (write(sink.open(run), ("b", 2)), lines(path)) == ({0: 1}, ["key,value", "b,2"])


@both
def test_a_touched_file_is_still_the_sinks_and_a_deleted_one_begins_anew(path, run, caplog):
    sink = fl.io.csv(path)
    with sink.open(run) as writer:
        writer.write(batch_of(None, [("a", 1)]))
        os.utime(path, (1, 1))
        writer.write(batch_of(1, [("b", 2)]))
        path.unlink()
        assert sink.describe_target(run, OWN) == TargetFacts(is_local=True)
        with pytest.raises(RuntimeError):
            writer.write(batch_of(2, [("c", 3)]))
        assert (writer.stored_offsets(), lines(path)) == ({}, ["key,value"])
    assert "is gone" in caplog.text


def test_other_columns_are_refused_unless_the_file_has_no_rows_or_they_are_replaced(path):
    write(fl.io.csv(path, key="first").open(STREAM))
    write(fl.io.csv(path).open(STREAM), ("a", 1))
    for sink, run, problem in [
        (fl.io.csv(path, key="shop"), STREAM, "has the columns key, value, and not shop, value"),
        (fl.io.csv(path, bom=True), STREAM, "another bom="),
        (fl.io.csv(path), TABLE, "rows of a stream"),
    ]:
        with pytest.raises(fl.io.ConnectorError, match=problem):
            write(sink.open(run))
    with staged_file(path, run_of(Reading), OWN) as staged_output:
        staged_output.publish()
    assert lines(path) == ["key,level,tags"]


def test_the_facts_tell_of_other_sinks_until_their_rows_are_replaced(path):
    sink = fl.io.csv(path)
    assert sink.describe_target(STREAM, OWN) == TargetFacts(is_local=True)
    assert {one.status for one in sink.diagnose(STREAM)} == {"ok"}
    assert not path.parent.exists()
    write(sink.open(run_of(sink_id="app/sink/0")), ("a", 1))
    earlier = TargetFacts(is_local=True, has_other_rows=True, may_repeat_rows=True)
    assert sink.describe_target(STREAM, OWN) == earlier
    write(sink.open(run_of(sink_id="other/sink/1")), ("b", 2))
    assert sink.describe_target(STREAM, OWN) == replace(earlier, is_shared=True)
    with sink.open(STREAM) as writer:
        assert not writer.may_start_over()
    with staged_file(path, STREAM, OWN) as staged_output:
        staged_output.publish()
    assert (sink.describe_target(STREAM, OWN), lines(path)[1:]) == (TargetFacts(is_local=True), [])


@both
@pytest.mark.parametrize(("replaced_ids", "kept"), [(OWN, []), (None, ["a,1"])])
def test_readers_see_the_old_rows_until_a_staged_output_is_published(path, run, replaced_ids, kept):
    write(fl.io.csv(path).open(run), ("a", 1))
    for is_published in False, True:
        with staged_file(path, run, replaced_ids, ("b", 2)) as staged_output:
            assert write(staged_output.open(run), ("c", 3)) == {0: 2 + len(kept)}
            assert lines(path)[1:] == ["a,1"]
            if is_published:
                staged_output.publish()
    assert write(fl.io.csv(path).open(run), ("d", 4)) == {0: 3 + len(kept)}
    assert lines(path) == ["key,value", *kept, "b,2", "c,3", "d,4"]


def test_two_sinks_share_the_staged_output_of_a_file(path):
    other, shared = run_of(sink_id="app/other/1"), {}
    with (
        staged_file(path, STREAM, OWN, shared=shared) as one,
        staged_file(path, other, OWN, ("b", 2), shared=shared) as two,
    ):
        write(one.open(STREAM), ("a", 1))
        one.publish()
        two.publish()
    assert lines(path)[1:] == ["b,2", "a,1"]


def test_a_staged_output_is_lost_if_the_file_changes_meanwhile(path):
    write(fl.io.csv(path).open(TABLE), ("a", 1))
    with staged_file(path, TABLE, OWN, ("b", 2)) as staged_output:
        path.write_text("mine")
        with pytest.raises(StagedOutputLostError):
            staged_output.publish()
    assert lines(path) == ["mine"]


def test_an_append_neither_reads_nor_copies_the_earlier_rows(path, monkeypatch):
    write(fl.io.csv(path).open(STREAM), ("a", 1))
    monkeypatch.delattr(stored.StoredFile, "_crc")
    with path.open() as follower:
        fl.io.csv(path).describe_target(STREAM, OWN)
        with staged_file(path, STREAM, None, ("b", 2)) as staged_output:
            staged_output.publish()
        assert follower.read().splitlines() == ["key,value", "a,1", "b,2"]


def die_with_staged_output(path):
    with staged_file(Path(path), STREAM, OWN, ("b", 2)):
        os.kill(os.getpid(), signal.SIGKILL)


@pytest.mark.thorough
def test_a_process_that_is_killed_with_a_staged_output_leaves_nothing_of_it(path):
    write(fl.io.csv(path).open(STREAM), ("a", 1))
    files = {one: one.read_bytes() for one in path.parent.rglob("*") if one.is_file()}
    code = f"from tests.io.test_csv_sink import *; die_with_staged_output({str(path)!r})"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == -signal.SIGKILL
    assert {one: one.read_bytes() for one in path.parent.rglob("*") if one.is_file()} == files


def test_a_path_that_cannot_be_written_is_refused(tmp_path):
    for text in "", "-", "out/", "out.csv.gz", "s3://bucket/out.csv":
        with pytest.raises(ConfigError, match="one uncompressed file"):
            fl.io.csv(text)
    (tmp_path / "locked").mkdir(0o555)
    (tmp_path / "file").touch()
    problems = {"locked": "not a file", "file/a": "not a folder", "locked/a": "writable|denied"}
    for name, problem in problems.items():
        sink = fl.io.csv(tmp_path / name)
        with without_privileges():
            with pytest.raises(fl.io.ConnectorError, match=problem):
                list(sink.diagnose(STREAM))
            with pytest.raises(fl.io.ConnectorError, match=problem):
                write(sink.open(STREAM))


@pytest.mark.parametrize("table", [False, True])
@pytest.mark.parametrize("form", ["csv", "jsonl"])
def test_the_sink_follows_the_rules_for_connectors(tmp_path, form, table):
    path = tmp_path / f"out.{form}"
    fl.testing.check_sink_rules(
        getattr(fl.io, form)(path), read=lambda: numbers_in(path), table=table
    )


@pytest.mark.parametrize(
    "table",
    [pytest.param(False, marks=pytest.mark.thorough), pytest.param(True, marks=pytest.mark.slow)],
)
def test_the_file_has_each_record_once_after_kills(path, table):
    sink = fl.io.csv(path)
    fl.testing.check_sink(sink, read=lambda: numbers_in(path), table=table, records=1000, kills=2)
