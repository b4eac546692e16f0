"""The connector test kit passes correct connectors, and catches wrong ones."""

import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

import flowlog as fl
from flowlog.testing import Numbered

pytestmark = pytest.mark.thorough


@dataclass
class SqliteSink:
    path: Path
    fences: bool = True
    opening_s: float = 0
    """How long each opening but the first takes."""
    info = fl.io.SinkInfo(kind="sqlite", description="a file")

    @contextmanager
    def open(self, run):
        self.is_table = run.is_table
        if self.path.exists():
            time.sleep(self.opening_s)  # the slowness under test
        with closing(self.connect()) as self.db:
            yield self

    def connect(self):
        db = sqlite3.connect(self.path, timeout=30)
        db.execute("create table if not exists rows (key, number)")
        db.execute("create index if not exists keys on rows (key)")
        db.execute("create table if not exists offsets (part primary key, next)")
        return db

    def stored_offsets(self):
        return dict(self.db.execute("select * from offsets"))

    def write(self, batch):
        with self.db as db:
            db.execute("begin immediate")
            if self.fences and self.stored_offsets().get(batch.partition) != batch.stored_offset:
                raise RuntimeError("another worker has written")
            for row in batch.rows:
                if self.is_table:
                    db.execute("delete from rows where key = ?", [row.key])
                if row.value is not None:
                    db.execute("insert into rows values (?, ?)", [row.key, row.value.number])
            db.execute("replace into offsets values (?, ?)", [batch.partition, batch.next_offset])

    def read(self):
        with closing(self.connect()) as db:
            return [number for (number,) in db.execute("select number from rows")]


def counter(path, *, position_error=0):
    """A source that counts up to the size of a file, and its feed."""
    path.touch()

    def numbers(position: int | None) -> Iterator[tuple[Numbered, int]]:
        at = position or 0
        while True:
            while at < path.stat().st_size:
                at += 1
                yield Numbered(at - 1), at + position_error
            time.sleep(0.01)

    def feed(portion):
        with path.open("ab") as file:
            file.write(bytes(len(portion)))

    return numbers, feed


def test_a_correct_sink_of_a_table_passes(tmp_path):
    sink = SqliteSink(tmp_path / "db")
    report = fl.testing.check_sink(sink, read=sink.read, table=True, records=1000, kills=4)
    assert {fault.split()[0] for fault in report.faults} == {"worker", "zombie", "broker"}


@pytest.mark.parametrize("opening_s", [0, 9])
def test_a_sink_that_lets_a_zombie_write_is_caught(tmp_path, opening_s):
    sink = SqliteSink(tmp_path / "db", fences=False, opening_s=opening_s)
    with pytest.raises(AssertionError, match=r"not exactly once: \d+ repeated.*\nseed=7;"):
        fl.testing.check_sink(sink, read=sink.read, records=300, kills=2, seed=7)


class LockingSink(SqliteSink):
    @contextmanager
    def open(self, run):
        with closing(sqlite3.connect(f"{self.path}.lock")) as lock:
            lock.execute("begin exclusive")
            with super().open(run) as writer:
                yield writer


@pytest.mark.slow
def test_the_check_says_so_if_no_successor_could_overtake_a_zombie(tmp_path):
    sink = LockingSink(tmp_path / "db", fences=False)
    with pytest.warns(UserWarning, match="could not show that a paused worker"):
        report = fl.testing.check_sink(sink, read=sink.read, records=300, kills=2, timeout="30s")
    assert len(report.not_shown) == 1


def test_a_correct_source_passes(tmp_path):
    source, feed = counter(tmp_path / "count")
    assert fl.testing.check_source(source, feed=feed, records=1000, kills=2).repeated == 0


def test_a_source_with_a_wrong_position_is_caught(tmp_path):
    source, feed = counter(tmp_path / "count", position_error=-1)
    with pytest.raises(AssertionError, match="not exactly once: 1 repeated"):
        fl.testing.check_source(source, feed=feed, records=100, kills=1)


@pytest.mark.slow
def test_a_source_that_hangs_is_shown_where_it_waits():
    def waits_for_ever(position: int | None) -> Iterator[tuple[Numbered, int]]:
        time.sleep(3600)  # the hang under test; the kit ends the process
        yield Numbered(0), 1

    with pytest.raises(AssertionError, match=r"(?s)waited 15 s for the rec.* in waits_for_ever"):
        fl.testing.check_source(waits_for_ever, feed=len, records=10, kills=1, timeout="15s")


@pytest.mark.slow
def test_the_runtime_is_exactly_once_over_twenty_kills(tmp_path):
    sink, (source, feed) = SqliteSink(tmp_path / "db"), counter(tmp_path / "count")
    fl.testing.check_sink(sink, read=sink.read, records=100_000, kills=20)
    fl.testing.check_source(source, feed=feed, records=100_000, kills=20)
