"""Backups and restores of tiered topics."""

import shutil
from types import SimpleNamespace

import pytest
from confluent_kafka import Producer

from flowlog.backup import copying, offloading
from flowlog.base.backoff import Backoff
from flowlog.base.object_store import ObjectStoreError
from flowlog.base.object_store.folder import FolderStore
from flowlog.broker.tiering import decisions
from flowlog.cli.main import main
from tests.backup.site import Site, after_next_cut, numbered, read
from tests.broker.tiering.operating import (
    CREATE,
    QUICK,
    objects,
    problems,
    tiered_broker,
    tiers,
    wait_offloaded,
)
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(copying, "FETCH_BYTES", 500)
    monkeypatch.setattr(copying, "PIECE_BYTES", 500)
    with tiered_broker(tmp_path / "broker", tmp_path / "remote") as broker:
        site = Site(broker.bootstrap, tmp_path)
        site.run(*CREATE)
        site.send("events", numbered(0, 100))
        wait_offloaded(site.bootstrap, 80)
        yield site


def restore(site, store):
    places = "--data-dir", site.folder / "new", "--remote-storage", site.folder / store
    return main(["restore", str(site.place), *map(str, places)])


def test_a_backup_needs_no_store_and_restores_as_an_ordinary_topic(site, capsys):
    site.back_up()
    site.send("events", numbered(100, 130))
    wait_offloaded(site.bootstrap, 110)
    second, rows = site.back_up(), read(site.bootstrap, "events")
    assert second.copied_bytes < second.size_bytes / 2
    site.run("topics", "delete", "events", "--yes")
    wait_until(lambda: not objects(site.folder / "remote"), what="the objects' deletion")
    assert main(["restore", str(site.place), "--data-dir", str(site.folder / "new")]) == 0
    assert "events was tiered" in capsys.readouterr().err
    with tiered_broker(site.folder / "new", None) as broker:
        assert read(broker.bootstrap, "events") == rows
    assert len(rows) == 130


def test_a_restore_uploads_as_it_goes_and_survives_failures(site, monkeypatch):
    site.run("topics", "trim", "events", "--before", "3", "--execute")
    size_bytes, rows = site.back_up().size_bytes, read(site.bootstrap, "events")
    replace, on_disk = FolderStore.replace, []

    def losing_replies(store, path, *arguments):
        version = replace(store, path, *arguments)
        if store.name.endswith("other") and path.endswith("head"):
            logs = (site.folder / "new" / path.split("/")[1]).glob("*.log")
            on_disk.append(sum(one.stat().st_size for one in logs))
            if len(on_disk) in (4, 8):  # The first failure ends the restore.
                raise ObjectStoreError("no reply", is_lasting=len(on_disk) == 4)
        return version

    with monkeypatch.context() as patch:
        patch.setattr(FolderStore, "replace", losing_replies)
        patch.setattr(offloading, "BACKOFF_S", Backoff(0.001, 0.001))
        patch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=size_bytes // 2))
        assert restore(site, "other") != 0
        left = objects(site.folder / "other")
        assert restore(site, "other") == 0
    assert left
    assert not left & objects(site.folder / "other")
    assert max(on_disk) < size_bytes / 3
    assert main(["log", "verify", str(site.folder / "new")]) == 0
    with tiered_broker(site.folder / "new", site.folder / "other") as broker:
        Site(broker.bootstrap, site.folder).send("events", numbered(100, 130))
        wait_offloaded(broker.bootstrap, 110)
        assert read(broker.bootstrap, "events")[:-30] == rows


def test_aborted_and_open_transactions_stay_hidden_after_a_restore(site):
    producer = Producer({"bootstrap.servers": site.bootstrap, "transactional.id": "payer"})
    producer.init_transactions(30)
    producer.list_topics("events", 30)
    for end in producer.abort_transaction, producer.commit_transaction, producer.flush:
        producer.begin_transaction()
        for _ in range(5):
            producer.produce("events", end.__name__.ljust(400))
            producer.flush(30)
        end(30)
    site.back_up()
    assert restore(site, "other") == 0
    with tiered_broker(site.folder / "new", site.folder / "other") as broker:
        wait_offloaded(broker.bootstrap, 116)
        values = [row.value.strip() for row in read(broker.bootstrap, "events")]
    assert values[100:] == [b"commit_transaction"] * 5


def test_a_restored_cluster_never_deletes_the_objects_of_the_original(site, capsys):
    site.back_up()
    before = objects(site.folder / "remote")
    assert restore(site, "remote") != 0
    assert "needs a new prefix" in capsys.readouterr().err
    assert restore(site, "other") == 0
    with tiered_broker(site.folder / "new", site.folder / "remote") as mistaken:
        Site(mistaken.bootstrap, site.folder).run("topics", "delete", "events", "--yes")
        wait_until(
            lambda: "belongs to cluster" in str(problems(mistaken.bootstrap)), what="refusal"
        )
    with tiered_broker(site.folder / "new", site.folder / "other"):
        wait_until(lambda: not objects(site.folder / "other"), what="its own objects' deletion")
    assert before <= objects(site.folder / "remote")
    assert len(read(site.bootstrap, "events")) == 100


def test_remote_records_expire_only_after_a_running_backup(site, monkeypatch):
    retained_from, due = decisions.retained_from, []

    def noting(*arguments, **options):
        due.append(retained_from(*arguments, **options))
        return due[-1]

    def expire(_):
        site.run("topics", "alter", "events", "-s", "retention.bytes=2000")
        wait_until(lambda: any(due), what="retention's turn")

    monkeypatch.setattr(decisions, "retained_from", noting)
    after_next_cut(monkeypatch, expire)
    [copy] = (one for one in site.back_up().partitions if one.topic == "events")
    assert (copy.start_offset, copy.end_offset, site.notices) == (0, 100, [])
    wait_until(lambda: tiers(site.bootstrap).remote_bytes < 4000, what="retention")


def test_a_long_check_interval_leaves_time_to_raise_the_retention_of_old_records(tmp_path):
    properties = QUICK | {"log.retention.check.interval.ms": "86400000"}
    with tiered_broker(tmp_path / "broker", tmp_path / "remote", properties) as broker:
        site = Site(broker.bootstrap, tmp_path)
        site.run(*CREATE, "-cretention.ms=1")
        for end in 30, 60:
            site.send("events", numbered(end - 30, end))
            wait_offloaded(site.bootstrap, end)
        assert len(read(site.bootstrap, "events")) == 60


def test_a_backup_names_a_missing_object(site, capsys):
    lost = min(objects(site.folder / "remote"))
    lost.unlink()
    assert main(["backup", str(site.place), "-b", site.bootstrap]) != 0
    assert lost.name in capsys.readouterr().err
