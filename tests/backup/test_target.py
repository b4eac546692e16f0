"""Damaged, unfinished and foreign backups; the lock; pruning."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from flowlog.backup import manifest as formats
from flowlog.backup.errors import DamagedError
from flowlog.backup.restoring import restore
from flowlog.backup.target import Progress, Target
from flowlog.base.object_store.folder import FolderStore
from flowlog.base.object_store.places import open_store
from flowlog.broker.embedded import Broker
from flowlog.broker.storage.unfinished_restore import RESTORE_UNFINISHED
from flowlog.cli.main import main
from flowlog.errors import ConfigError, FlowlogError
from tests.backup.site import Site, after_next_cut, numbered, read

pytestmark = pytest.mark.thorough

Capture = pytest.CaptureFixture[str]


def flip(path: Path, position: int = -1) -> None:
    content = bytearray(path.read_bytes())
    content[position] ^= 1
    path.write_bytes(content)


def failure(capsys: Capture, *words: object) -> str:
    capsys.readouterr()
    assert main(list(map(str, words))) != 0
    return capsys.readouterr().err


def test_any_flipped_bit_is_found_by_verify_and_by_restore(site: Site) -> None:
    rng, manifest = random.Random(93), site.back_up()
    for name in (formats.manifest_path(1), *(file.path for file in manifest.files())):
        path = site.place / name
        for position in (7, 11, 15, *rng.sample(range(path.stat().st_size), 5)):
            flip(path, position)
            assert main(["backups", "verify", str(site.place)]) != 0, (name, position)
            with pytest.raises(FlowlogError, match=path.name):
                site.restore()
            flip(path, position)
    assert main(["backups", "verify", str(site.place), "--all"]) == 0


@pytest.mark.parametrize(
    ("harm", "cause"),
    [(Path.unlink, "is missing"), (lambda path: path.write_bytes(b"short"), "has 5 bytes")],
)
def test_a_lost_file_is_named_and_the_next_backup_does_without_it(
    site: Site, capsys: Capture, harm: Callable[[Path], None], cause: str
) -> None:
    [piece] = site.back_up().partitions[0].pieces
    harm(site.place / piece.path)

    assert cause in failure(capsys, "restore", site.place, "--data-dir", site.folder / "new")
    assert "events-0" in failure(capsys, "backups", "verify", site.place)
    assert site.target.verify(site.back_up(), Progress()) == []


def test_no_broker_starts_on_a_failed_restore_and_it_can_be_repeated(site: Site) -> None:
    manifest, folder = site.back_up(), site.folder / "new"
    piece = site.place / manifest.partitions[0].pieces[0].path
    flip(piece)
    with pytest.raises(DamagedError):
        restore(site.target, manifest, folder)
    with pytest.raises(ConfigError, match="has not finished"):
        Broker(data_dir=folder).start()

    flip(piece)
    restore(site.target, manifest, folder)
    with pytest.raises(ConfigError, match="is not empty"):
        restore(site.target, manifest, folder)
    with Broker(data_dir=folder) as broker:
        assert read(broker.bootstrap, "events") == read(site.bootstrap, "events")


def test_a_repeated_restore_deletes_nothing_that_others_have_put_there(site: Site) -> None:
    manifest, folder = site.back_up(), site.folder / "disk"
    folder.mkdir()
    (folder / RESTORE_UNFINISHED).touch()
    moved = Target(open_store(str(site.place.rename(folder / "backups"))))

    with pytest.raises(ConfigError, match="is not empty: it has 'backups'"):
        restore(moved, manifest, folder)
    assert moved.verify(manifest, Progress()) == []


def test_a_restore_reads_its_directory_as_a_broker_does(
    site: Site, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    site.back_up()
    monkeypatch.setenv("HOME", str(site.folder))
    monkeypatch.chdir(site.folder)
    assert main(["restore", "target", "--data-dir=~/new"]) == 0
    assert (site.folder / "new" / "meta.properties").exists()
    assert "is not empty" in failure(capsys, "restore", "target", "--data-dir", "new ")


def test_offsets_of_emptied_batches_at_the_end_stay_used(site: Site) -> None:
    manifest = site.back_up()
    longer = msgspec.structs.replace(manifest.partitions[0], end_offset=14)
    restore(site.target, msgspec.structs.replace(manifest, partitions=(longer,)), site.folder / "n")

    with Broker(data_dir=site.folder / "n") as broker:
        Site(broker.bootstrap, site.folder).send("events", numbered(0, 1))
        assert [row.offset for row in read(broker.bootstrap, "events")] == [*range(10), 14]


def test_an_interrupted_backup_is_invisible_and_harms_no_other(
    site: Site, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    publish = FolderStore.publish

    def die_before_the_manifest(folder: FolderStore, path: str, content: bytes) -> None:
        if path != formats.IDENTITY:
            raise KeyboardInterrupt
        publish(folder, path, content)

    def interrupt() -> None:
        with monkeypatch.context() as patch:
            patch.setattr(FolderStore, "publish", die_before_the_manifest)
            with pytest.raises(KeyboardInterrupt):
                site.back_up()

    interrupt()
    assert "unfinished" in failure(capsys, "restore", site.place, "--data-dir", site.folder / "n")
    good = site.back_up()
    site.send("events", numbered(10, 20))
    interrupt()

    assert site.target.manifest() == good
    assert site.target.prune(1, Progress(), apply=True).file_count == 4
    assert site.target.verify(good, Progress()) == []


def test_a_lost_newest_manifest_is_refused_unless_an_older_backup_is_named(
    site: Site, capsys: Capture
) -> None:
    site.back_up()
    site.send("events", numbered(10, 20))
    site.back_up()
    (site.place / formats.manifest_path(2)).unlink()
    files = site.target.store.sizes("data")
    restoring = ["restore", str(site.place), "--data-dir", str(site.folder / "new")]

    for words in (
        restoring,
        ["backups", "list", site.place],
        ["backups", "verify", site.place],
        ["backups", "verify", site.place, "--all"],
        ["backups", "prune", site.place, "--keep", 1, "--apply"],
    ):
        assert "00000002.json is missing, although backup 2" in failure(capsys, *words)
    assert site.target.store.sizes("data") == files
    assert "--backup 1" in failure(capsys, *restoring)
    assert main([*restoring, "--backup", "1"]) == 0

    assert site.back_up().number == 3
    assert site.was_told("00000002.json is missing")
    assert main(["backups", "verify", str(site.place), "--all"]) == 0
    assert [path.name for path in site.place.glob("*.newest")] == ["00000003.newest"]


def test_a_backup_that_ends_before_its_mark_is_the_newest(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise FlowlogError("no room")

    site.back_up()
    monkeypatch.setattr(site.target, "mark_newest", fail)
    unmarked = site.back_up()

    assert site.was_told("no room")
    assert site.target.manifest() == unmarked
    site.target.prune(1, Progress(), apply=True)
    assert site.target.numbers() == [2]


def test_the_folder_above_a_target_gets_a_hint(site: Site, capsys: Capture) -> None:
    site.back_up()
    (site.folder / "notes.txt").touch()
    for words in (["list"], ["prune", "--keep", "1"]):
        assert f"did you mean {site.place}?" in failure(capsys, "backups", *words, site.folder)


def test_the_lag_of_restored_records_is_a_lower_bound(site: Site, capsys: Capture) -> None:
    def notes(bootstrap: str) -> str:
        capsys.readouterr()
        assert main(["groups", "lag", "readers", "-b", bootstrap]) == 0
        return capsys.readouterr().err

    site.run("groups", "reset", "readers", "-t", "events", "--to", "4", "--execute")
    site.back_up()
    assert "may have waited longer" not in notes(site.bootstrap)
    with site.restored() as bootstrap:
        assert "may have waited longer" in notes(bootstrap)


def test_a_second_writer_is_refused(
    site: Site, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    errors = []

    def intrude(_: object) -> None:
        errors.append(failure(capsys, "backup", site.place, "-b", site.bootstrap))
        errors.append(failure(capsys, "backups", "prune", site.place, "--keep", 1, "--apply"))

    after_next_cut(monkeypatch, intrude)
    site.back_up()

    assert ["BACKUP_BUSY" in error for error in errors] == [True, True]
    assert site.target.numbers() == [1]


def test_targets_that_are_not_this_clusters_are_refused(site: Site, capsys: Capture) -> None:
    site.back_up()
    with site.restored() as bootstrap:
        assert "BACKUP_OF_OTHER_CLUSTER" in failure(capsys, "backup", site.place, "-b", bootstrap)
    assert "is not empty" in failure(capsys, "backup", site.folder, "-b", site.bootstrap)
    assert "neither a folder" in failure(capsys, "backup", "gs://bucket", "-b", site.bootstrap)
    assert "has no backup" in failure(capsys, "backups", "list", site.folder / "nothing")
    assert "no backup 7" in failure(capsys, "backups", "verify", site.place, "--backup", 7)
    (site.place / formats.manifest_path(2)).write_text('{"format": 2}')
    assert "has format 2" in failure(capsys, "backup", site.place, "-b", site.bootstrap)
    assert "has format 2" in failure(capsys, "backups", "prune", site.place, "--keep", 1)


def test_prune_keeps_what_the_newest_need_and_nothing_goes_if_that_is_damaged(
    site: Site, capsys: Capture
) -> None:
    site.back_up()
    shared = site.place / site.back_up(is_full=True).partitions[0].pieces[0].path
    site.send("events", numbered(10, 20))
    newest = site.back_up()
    prune = ["backups", "prune", str(site.place), "--keep", "1"]

    assert main(prune) == 0
    flip(shared)
    assert "wrong checksum" in failure(capsys, *prune, "--apply")
    flip(shared)
    assert site.target.numbers() == [1, 2, 3]
    assert main([*prune, "--apply"]) == 0

    capsys.readouterr()
    assert main(["backups", "list", str(site.place), "-o", "csv"]) == 0
    assert [line.split(",")[0] for line in capsys.readouterr().out.split()] == ["backup", "3"]
    assert site.target.store.sizes("data").keys() == {file.name for file in newest.files()}
    with site.restored() as bootstrap:
        assert read(bootstrap, "events") == read(site.bootstrap, "events")


def test_a_wiped_cluster_with_the_old_id_displaces_no_backup(site, capsys, monkeypatch):
    with Broker(properties={"cluster.id": site.back_up().cluster_id}) as broker:
        wiped = Site(broker.bootstrap, site.folder)
        wiped.run("topics", "create", "events")
        error = failure(capsys, "backup", site.place, "--full", "-b", wiped.bootstrap)
        assert "BACKUP_OF_OTHER_CLUSTER" in error
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(Target, "check_continued", lambda *_: None)
            wiped.back_up()
            wiped.back_up()
    assert "--backup 1" in failure(capsys, "backups", "prune", site.place, "--keep", 1, "--apply")
    assert site.target.numbers() == [1, 2, 3]


def test_a_cluster_whose_topics_were_all_deleted_is_still_the_same(site):
    site.back_up()
    site.run("topics", "delete", "events", "--yes")
    site.back_up()
    assert site.target.prune(1, Progress(), apply=True).numbers == [1]
