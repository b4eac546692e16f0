"""The kit's checks of the rules pass a correct connector, and each catches a faulty one."""

from contextlib import nullcontext
from functools import partial

import pytest

import flowlog as fl
from flowlog.testing import Numbered
from tests.io.rotating import append


class Server:
    def __init__(self, fault):
        self.fault, self.is_away, self.kept, self.rows = fault, False, {}, {}

    def kill(self):
        self.is_away = True

    def start(self):
        self.is_away = False

    def connect(self):
        wrong = {"stops when away": fl.io.ConnectorError, "blames the row": fl.io.BadRowError}
        if self.is_away:
            raise wrong.get(self.fault, ConnectionError)("away")

    def diagnose(self, run):
        if self.fault == "creates in diagnose":
            self.kept["probe"] = 1
        yield fl.io.Diagnosis("ok", "connected")

    def resources(self, run):
        is_listed = self.kept and self.fault != "hides a resource"
        return [fl.io.OutsideResource("its own", self.remove)] if is_listed else []

    def remove(self):
        self.kept.clear()
        if self.fault == "removes the rows":
            self.rows.clear()


class DictSink(Server):
    info = fl.io.SinkInfo(kind="dict", description="a dict")

    def open(self, run):
        self.connect()
        return nullcontext(self)

    def stored_offsets(self):
        return dict(self.kept)

    def write(self, batch):
        rows = self.rows if self.fault == "keeps half a batch" else dict(self.rows)
        for row in batch.rows:
            if row.value == Numbered(-1):
                raise (OSError if self.fault == "retries a bad row" else fl.io.BadRowError)()
            if row.value or self.fault != "drops deletes":
                rows[row.key] = row.value
        self.rows = rows
        if self.fault != "stores no offset":
            self.kept[0] = batch.next_offset % 2 ** (32 if self.fault == "has 32 bits" else 64)

    def check(self):
        fl.testing.check_sink_rules(
            self,
            read=lambda: [one.number for one in self.rows.values() if one],
            table=True,
            footprint=lambda: self.kept,
            bad_number=-1,
            target=self,
        )


class ListSource(Server):
    info = fl.io.SourceInfo(description="a list", value=Numbered, has_snapshot=True)
    name, epoch, items = "log", 0, ()

    def feed(self, numbers):
        self.items += tuple(numbers)

    def read(self, run):
        self.connect()
        self.kept["slot"] = True
        if (
            run.positions.get("epoch", self.epoch) != self.epoch
            and self.fault != "ignores a restore"
        ):
            raise fl.io.MissedChangesError("restored")
        name = self.name if self.fault == "goes by the name" else "at"
        items = self.items[run.positions.get(name, 0) :]
        if run.is_resync and self.fault == "skips the new snapshot":
            items = ()
        bad = [fl.io.BadRow(ValueError(), "here") for one in items if one is None]
        if bad and self.fault == "raises at a bad item":
            raise bad[0].error
        yield fl.io.Chunk(
            [Numbered(one) for one in items if one is not None],
            {name: len(self.items), "epoch": self.epoch, "snapshot": True},
            [] if self.fault == "hides a bad item" else bad,
        )

    def check(self):
        fl.testing.check_source_rules(
            self,
            feed=self.feed,
            footprint=lambda: self.kept,
            feed_bad=lambda: self.feed([None]),
            rename=lambda: setattr(self, "name", "log.1"),
            lose_changes=lambda: setattr(self, "epoch", 1),
            target=self,
        )


@pytest.mark.parametrize(
    ("connector", "fault", "problem"),
    [
        (ListSource, "creates in diagnose", "do no harm.*diagnose"),
        (ListSource, "hides a resource", "do no harm.*has left"),
        (ListSource, "ignores a restore", "check the past.*MissedChangesError"),
        (ListSource, "skips the new snapshot", "check the past.*expected"),
        (ListSource, "goes by the name", "do not guess from names"),
        (ListSource, "raises at a bad item", "one bad item.*ValueError"),
        (ListSource, "hides a bad item", "one bad item.*dropped"),
        (ListSource, "stops when away", "class each error"),
        (DictSink, "hides a resource", "do no harm.*has left"),
        (DictSink, "removes the rows", "do no harm.*changed the rows"),
        (DictSink, "retries a bad row", "one bad item.*OSError"),
        (DictSink, "keeps half a batch", "one bad item.*expected"),
        (DictSink, "has 32 bits", "can be replayed"),
        (DictSink, "stores no offset", "no success.*stored offsets"),
        (DictSink, "drops deletes", "no success.*expected"),
        (DictSink, "blames the row", "class each error"),
    ],
)
def test_a_connector_passes_only_without_its_fault(connector, fault, problem):
    connector("").check()
    with pytest.raises(AssertionError, match=problem):
        connector(fault).check()


@pytest.mark.thorough
def test_the_parquet_sink_keeps_the_rules(tmp_path):
    parquet = pytest.importorskip("pyarrow.parquet")

    def read():
        return [
            n
            for one in tmp_path.glob("*.parquet")
            for n in parquet.read_table(one)["number"].to_pylist()
        ]

    fl.testing.check_sink_rules(fl.io.parquet(str(tmp_path)), read=read)
    assert sorted(read()) == [1, 2, 5, 6]


@pytest.mark.parametrize("source", [fl.io.tail, partial(fl.io.files, format="jsonl", settle="0s")])
def test_the_sources_of_files_keep_the_rules(tmp_path, source):
    path, is_log = tmp_path / "a.log", source is fl.io.tail

    def feed(numbers):
        target = path if is_log or not numbers.start else tmp_path / f"b{numbers.start:02}.log"
        append(target, "".join(f"{one}\n" for one in numbers))

    fl.testing.check_source_rules(
        source(tmp_path, value=int),
        feed=feed,
        number=int,
        feed_bad=lambda: append(path, "bad\n"),
        rename=lambda: path.rename(tmp_path / "a.log.1"),
    )
