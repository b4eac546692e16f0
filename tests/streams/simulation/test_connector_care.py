"""A source's resync, the removal of connectors, and connectors that get nothing done."""

import gzip
import sys
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.streams.control.commands.forget.forget_plan import plan_forget
from flowlog.streams.control.commands.source_resync import _spares
from flowlog.streams.control.planning.change_plan import doubts
from flowlog.streams.control.resources.inventory import take_inventory
from flowlog.streams.errors import StateError
from flowlog.streams.runtime.connectors import resnapshot
from tests.streams.simulation import commands
from tests.streams.simulation.mirror import Mirror

pytestmark = pytest.mark.thorough


@pytest.fixture
def mirror():
    with Mirror() as mirror:
        mirror.work(a=1, b=2, c=3)
        yield mirror


def hint_of_stop(mirror, text):
    with pytest.raises(fl.io.ConnectorError, match=text) as raised:
        mirror.work()
    mirror.stop()
    return raised.value.hint


def test_the_hint_after_missed_changes_repairs_the_table(mirror):
    mirror.stop()
    mirror.upstream.rows, mirror.upstream.is_restored = {"a": 5, "c": 3}, True
    assert "flowlog source resync FILE.py rows" in hint_of_stop(mirror, "restored")
    mirror.run(commands.resync_source(mirror.app, "rows"))
    mirror.work(d=4)
    assert mirror.sinks["copy"].table == {"a": 5, "c": 3, "d": 4}
    assert mirror.statuses()["rows"].held_bytes == 1


def test_a_bad_row_of_the_snapshot_has_not_vanished(mirror):
    for rows, expected in ({"a": "text", "c": 4}, {"a": 1, "c": 4}), ({}, {}):
        mirror.upstream.rows = rows
        mirror.run(commands.resync_source(mirror.app, "rows"))
        mirror.work()
        assert mirror.sinks["copy"].table == expected


@pytest.mark.parametrize(
    ("table", "spared"), [("rows", ["b"]), ("by-value", ["b"]), ("other", ["a"])]
)
def test_an_erasure_holds_up_only_the_sources_of_its_keys(table, spared):
    app = fl.App("shop")
    first = app.topic("a", value=str)
    first.count(name="rows")
    first.by(lambda value: value, name="value").count(name="by-value")
    app.topic("b", value=str).count(name="other")
    request = plan_forget(app.topology(), "k", lambda _: b"k", [table]).request
    assert [topic for topic in ("a", "b", "later") if _spares(request, topic)] == spared


@pytest.mark.parametrize("call", ["end_offsets", "offset_ranges"])
def test_a_resync_does_not_trust_the_end_offsets_of_a_deposed_leader(mirror, monkeypatch, call):
    admin_type, parts = type(mirror.admin), mirror.admin.partitions(["rows"])
    ask = getattr(admin_type, call)
    stale = [ask(mirror.admin, parts)]
    mirror.work(d=4)

    def answer(admin, parts):
        is_resync = sys._getframe(1).f_globals["__name__"] == resnapshot.__name__
        return stale.pop() if stale and is_resync else ask(admin, parts)

    monkeypatch.setattr(admin_type, call, answer)
    del mirror.upstream.rows["d"]
    mirror.run(commands.resync_source(mirror.app, "rows"))
    mirror.work()
    assert not stale
    assert [key for key, value in mirror.sinks["copy"].rows if value is None] == ["d"]


def test_the_snapshot_after_deleted_positions_removes_vanished_rows(mirror):
    mirror.stop()
    del mirror.upstream.rows["b"]
    mirror.cluster.delete_topic("mirror-rows-positions")
    mirror.work()
    assert mirror.sinks["copy"].table == {"a": 1, "c": 3}


@pytest.mark.parametrize("on_error", [fl.dlq(), "skip", "stop"])
def test_a_damaged_file_follows_on_error_and_is_counted(tmp_path, on_error):
    class Importer(Mirror):
        def version(self, number):
            app = fl.App("mirror", on_error=on_error)
            files = fl.io.files(tmp_path, value=int, settle="0s")
            app.source("rows", files).to(self.sinks["archive"])
            return app

    (tmp_path / "a.jsonl.gz").write_bytes(gzip.compress(b"1\n")[:-8] + bytes(8))
    (tmp_path / "b.jsonl").write_text("2\n")
    with Importer() as importer:
        if on_error == "stop":
            assert hint_of_stop(importer, "is damaged") == "replace it"
            return
        importer.work()
        status = importer.statuses()["rows"]
        assert (status.unreadable, status.skipped + status.dead_letters) == (1, 1)
        assert importer.sinks["archive"].values == [2]


def test_a_resync_after_an_erasure_needs_a_confirmation(mirror):
    mirror.run(commands.forget(mirror.app, "a"))
    with pytest.raises(StateError, match="bring their rows back"):
        mirror.run(commands.resync_source(mirror.app, "rows"))
    del mirror.upstream.rows["a"]
    mirror.run(commands.resync_source(mirror.app, "rows", is_erased_at_source=True))
    mirror.work()
    assert mirror.sinks["copy"].table == {"b": 2, "c": 3}


@pytest.mark.parametrize("name", ["rows", "copy", "journal", "archive"])
def test_a_removed_connector_stops_until_its_hint_is_followed(mirror, name):
    remove = commands.remove_connector(mirror.app, name)
    with pytest.raises(StateError, match="a worker runs"):
        mirror.run(remove)
    mirror.stop()
    assert [len(mirror.run(remove).resources) for _ in range(2)] == [1, 0]
    mirror.upstream.change(a=None, d=4)
    hint = hint_of_stop(mirror, "it was removed")
    if name == "rows":
        mirror.run(commands.resync_source(mirror.app, name))
    else:
        if is_emptied := "--emptied" in hint:
            mirror.sinks[name].rows.clear()
        options = {"is_emptied": is_emptied, "accepts_gap": "--accept-gap" in hint}
        mirror.run(commands.resync_sink(mirror.app, name, **options))
    mirror.work()
    assert mirror.sinks["copy"].table == {"b": 2, "c": 3, "d": 4}
    if name in ("journal", "archive"):
        assert mirror.sinks[name].values == [1, 2, 3, 4]


def test_a_removed_source_without_a_snapshot_goes_on_once_the_gap_is_accepted(mirror):
    mirror.stop()
    mirror.upstream.info = replace(mirror.upstream.info, has_snapshot=False)
    mirror.run(commands.remove_connector(mirror.app, "rows"))
    assert hint_of_stop(mirror, "it was removed").endswith("--accept-gap")
    with pytest.raises(StateError, match="cannot take a snapshot"):
        mirror.run(commands.resync_source(mirror.app, "rows"))
    mirror.run(commands.resync_source(mirror.app, "rows", accepts_gap=True))
    mirror.upstream.slot = []
    mirror.work(d=4)
    assert mirror.sinks["archive"].values == [1, 2, 3, 4]


def test_connectors_that_have_left_the_code_are_named_until_they_are_removed(mirror):
    app = fl.App("mirror", partitions=2)
    app.table(app.topic("rows", value=int))
    for of_other_app in "mirror-eu-rows-positions", "mirror-eu-copy-sink":
        mirror.cluster.create_topic(of_other_app, 1)

    def left():
        found = doubts(app.topology(), take_inventory(mirror.admin, "mirror", app.topology()))
        return [one.partition(" is no longer in the code")[0] for one in found]

    assert left() == ["sink copy", "sink journal", "source rows"]
    mirror.stop()
    for name in "rows", "copy":
        mirror.run(commands.remove_connector(mirror.app, name))
    assert left() == ["sink journal"]


def test_a_write_without_an_effect_stops_the_worker_and_loses_nothing(mirror):
    sink = mirror.sinks["archive"]
    sink.write = lambda batch: None
    mirror.upstream.change(d=4)
    with pytest.raises(fl.io.ConnectorError, match="a write had no effect"):
        mirror.run_for(70)
    mirror.stop()
    del sink.write
    mirror.work()
    assert sink.values == [1, 2, 3, 4]


def test_a_writer_may_read_its_offsets_only_when_it_is_opened(mirror):
    mirror.stop()
    sink = mirror.sinks["archive"]
    sink.open = lambda run: nullcontext(
        SimpleNamespace(write=sink.write, stored_offsets=sink.stored_offsets().copy)
    )
    mirror.work(d=4, e=5, f=6)
    assert sink.values == [1, 2, 3, 4, 5, 6]


def test_a_source_that_fails_soon_after_each_start_is_shown_as_failing():
    def read(run):
        yield from 20 * [fl.io.Chunk()]
        raise ConnectionError("away")

    with Mirror(sinks=["journal"]) as mirror:
        mirror.upstream.read = read
        mirror.start_workers(1)
        mirror.run_for(40)
        while mirror.statuses()["rows"].state != "running":
            mirror.run_for(0.05)
        assert mirror.statuses()["rows"].failing_s > 20
        del mirror.upstream.read
        mirror.upstream.change(a=1)
        while not mirror.statuses()["rows"].records:
            mirror.run_for(0.1)
        assert mirror.statuses()["rows"].failing_s == 0
