"""Backups while logs are compacted, trimmed, truncated and replaced."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from flowlog.backup import copying, taking
from flowlog.backup.copying import read_run
from flowlog.backup.cut import CutTaker
from flowlog.backup.manifest import Manifest
from flowlog.broker.embedded import Broker
from flowlog.errors import FlowlogError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.streams.api.connectors import _SINK_TOPIC_CONFIG
from flowlog.streams.topology.graph.names import definition_topic
from tests.backup.site import Site, after_next_cut, numbered, read, table
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

COMPACT = ("cleanup.policy=compact", "min.cleanable.dirty.ratio=0", "delete.retention.ms=0")


def create_table(site: Site) -> None:
    settings = (*COMPACT, "segment.ms=1")
    site.run("topics", "create", "table", *(word for one in settings for word in ("-c", one)))


def compact_away(site: Site, key: bytes, value: bytes | None) -> None:
    """Write other records until the cleaner has removed this one."""

    def is_gone() -> bool:
        site.send("table", [("filler", "filler")])
        return (key, value) not in [(row.key, row.value) for row in read(site.bootstrap, "table")]

    wait_until(is_gone, what="compacted", deadline_s=120)


def names(manifest: Manifest) -> set[str]:
    return {piece.name for one in manifest.partitions for piece in one.pieces}


def test_an_increment_copies_only_what_is_new_and_each_backup_stands_for_its_time(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(copying, "FETCH_BYTES", 200)
    monkeypatch.setattr(copying, "PIECE_BYTES", 300)
    first, before = site.back_up(), read(site.bootstrap, "events")
    assert len(names(first)) > 1
    assert names(site.back_up()) == names(first)
    site.send("events", numbered(10, 12))
    third = site.back_up()

    [new] = [one for one in third.partitions[0].pieces if one.name not in names(first)]
    assert (new.start_offset, new.end_offset) == (10, 12)
    assert not names(site.back_up(is_full=True)) & names(third)
    assert not site.notices
    with site.restored(1) as old, site.restored(3) as newer:
        assert read(old, "events") == before
        assert read(newer, "events") == read(site.bootstrap, "events")


def test_a_key_stays_deleted_whose_tombstone_came_and_went_between_backups(site: Site) -> None:
    create_table(site)
    site.send("table", [("gone", "1"), ("kept", "1"), ("last", "1")])
    site.back_up()
    site.send("table", [("gone", None)])
    compact_away(site, b"gone", None)
    site.back_up()

    with site.restored() as bootstrap:
        assert table(read(bootstrap, "table")).keys() == {b"kept", b"last", b"filler"}


def test_a_cleaner_that_runs_after_the_cut_costs_no_key(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_table(site)
    site.send("table", [("key", "at the cut"), ("other", "1")])

    def lose_the_hold(brokers: CutTaker) -> None:
        brokers.hold_cleaners(False)
        site.send("table", [("key", "later")])
        compact_away(site, b"key", b"at the cut")

    after_next_cut(monkeypatch, lose_the_hold)
    site.back_up()

    assert site.was_told("table-0 was compacted")
    with site.restored() as bootstrap:
        assert table(read(bootstrap, "table"))[b"key"] == b"later"


def test_the_cleaner_waits_for_a_backup(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    create_table(site)
    site.send("table", [("key", "at the cut")])

    def overwrite(_: CutTaker) -> None:
        for number in range(60):
            site.send("table", [("key", f"later {number}")])
            assert read(site.bootstrap, "table")[0].value == b"at the cut"

    after_next_cut(monkeypatch, overwrite)
    site.back_up()

    compact_away(site, b"key", b"at the cut")
    with site.restored() as bootstrap:
        assert table(read(bootstrap, "table")) == {b"key": b"at the cut"}


def test_records_that_are_deleted_during_or_between_backups(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    def trim(offset: int) -> None:
        site.run("topics", "trim", "events", "--before", str(offset), "--execute")

    after_next_cut(monkeypatch, lambda _: trim(3))
    site.back_up()
    assert site.was_told("deleted before they were copied")
    trim(6)
    site.back_up()
    site.send("events", numbered(10, 15))
    trim(15)
    site.back_up()
    assert site.was_told("offsets 10 to 14 of events-0 were deleted before a backup had them")

    for number, offsets in enumerate((range(3, 11), range(6, 11), [15]), 1):
        with site.restored(number) as bootstrap:
            Site(bootstrap, site.folder).send("events", [("key", "next")])
            assert [row.offset for row in read(bootstrap, "events")] == list(offsets)


def test_topics_that_are_deleted_made_anew_or_widened(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.run("topics", "create", "gone", "wide")
    site.back_up()
    site.run("topics", "delete", "gone", "--yes")
    site.run("topics", "partitions", "wide", "2")

    def make_anew(_: CutTaker) -> None:
        site.run("topics", "delete", "events", "--yes")
        site.run("topics", "create", "events")
        site.send("events", numbered(50, 62))

    after_next_cut(monkeypatch, make_anew)
    manifest = site.back_up()

    assert {one.name for one in manifest.partitions} == {"events-0", "wide-0", "wide-1"}
    for text in ("gone was deleted", "events was made anew", "wide-1 was added"):
        assert site.was_told(text)
    with site.restored() as bootstrap:
        assert read(bootstrap, "events") == read(site.bootstrap, "events")


@pytest.mark.parametrize("count", [1, 5, 9], ids=["shorter", "as long", "longer"])
def test_a_log_that_lost_its_end_is_copied_anew(tmp_path: Path, count: int) -> None:
    with Broker(data_dir=tmp_path / "broker") as broker:
        site = Site(broker.bootstrap, tmp_path)
        site.run("topics", "create", "events")
        site.send("events", numbered(0, 5))
    shutil.copytree(tmp_path / "broker", tmp_path / "old")
    for folder, records in ("broker", numbered(5, 10)), ("old", numbered(100, 100 + count)):
        with Broker(data_dir=tmp_path / folder) as broker:
            site.bootstrap = broker.bootstrap
            site.send("events", records)
            site.back_up()
            expected = read(broker.bootstrap, "events")

    assert site.was_told("events-0 was truncated or rewritten")
    with site.restored() as bootstrap:
        assert read(bootstrap, "events") == expected


def test_a_backup_that_is_always_disturbed_gives_up_with_the_cause(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(taking, "ATTEMPTS", 1)
    after_next_cut(monkeypatch, lambda _: site.run("topics", "delete", "events", "--yes"))

    with pytest.raises(FlowlogError, match="events-0: unknown topic id") as raised:
        site.back_up()

    assert raised.value.code == "BACKUP_FAILED"
    assert site.target.numbers() == []


def test_a_run_has_whole_batches_below_the_end_and_knows_of_gaps() -> None:
    def batches(*offsets: int) -> memoryview:
        records = [Record(b"key", b"value")] * 2
        return memoryview(b"".join(build_batch(records, base_offset=at) for at in offsets))

    def summary(records: memoryview, offset: int, end_offset: int) -> object:
        run = read_run(records, offset, end_offset=end_offset)
        return run and (len(run.batches) // len(batches(0)), run.end_offset, run.is_dense)

    assert summary(batches(0, 2, 4), 1, 4) == (2, 4, True)
    assert summary(batches(0, 2)[:-1], 0, 4) == (1, 2, True)
    assert summary(batches(0)[:-1], 0, 4) is None
    assert summary(batches(0, 4), 0, 6) == (2, 6, False)
    assert summary(batches(8), 0, 6) == (0, 6, False)
    with pytest.raises(ValueError, match="checksum"):
        summary(memoryview(bytes(batches(0))[:-1] + b"!"), 0, 2)
    with pytest.raises(ValueError, match="out of order"):
        summary(batches(0, 1), 0, 6)


def test_only_results_that_a_sink_has_written_and_deleted_raise_no_alarm(site: Site) -> None:
    kept = [f"--config={key}={value}" for key, value in _SINK_TOPIC_CONFIG.items()]
    of_users = {"kitchen-sink": kept, "shop-sink": kept, "shop-kitchen-sink": []}
    topics = {"shop-totals-sink": kept, **of_users}
    for topic, flags in {definition_topic("shop.v2"): [], **topics}.items():
        site.run("topics", "create", topic, *flags)
    site.back_up()
    for topic in topics:
        site.send(topic, numbered(0, 5))
        site.run("topics", "trim", topic, "--before", "5", "--execute")
    site.back_up()
    assert set(site.notices) == {
        f"offsets 0 to 4 of {topic}-0 were deleted before a backup had them" for topic in of_users
    }
