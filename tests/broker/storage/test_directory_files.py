"""What a data directory records about its logs, including those that it does not serve."""

from __future__ import annotations

import errno
from uuid import UUID

import pytest

from flowlog.broker.storage import directory_files as df
from flowlog.broker.storage import written_logs
from flowlog.broker.storage.files.environment import DirectoryHealth
from flowlog.broker.storage.files.file_system import read_file, write_file
from flowlog.broker.storage.files.text_formats import encode_checkpoint, encode_topic_id
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.broker.storage.log_manager import LogManager
from flowlog.broker.storage.log_places import LogPlaces
from flowlog.broker.storage.written_logs import WrittenLogs
from flowlog.errors import ConfigError, StorageError
from tests.broker.storage.conftest import LogHome
from tests.broker.storage.small_logs import abort, append, fail, operations
from tests.fakes.files import MemoryFiles

KEY = UUID(int=7), 0


def checkpointed(files: MemoryFiles, path: str = "/data") -> df.LogCheckpoint:
    return df.LogCheckpoints(files, path, DirectoryHealth(path, files)).of(KEY)


@pytest.mark.parametrize(
    "steps", ["", "offline", "aside", "offline aside", "aside back", "delete", "offline delete"]
)
def test_checkpoints_last_as_long_as_the_files_of_a_log(steps: str) -> None:
    files = MemoryFiles()
    directory = LogDirectory.open("/data", files=files)
    log = directory.create("orders", *KEY)
    append(log, 1, 1, 1, 1)
    log.flush()
    log.log_start_offset, log.checkpointed_high_watermark, log.cleaned_to = 1, 3, 2
    actions = {
        "offline": lambda *key: directory.take_offline(*key, "old"),
        "aside": directory.set_aside,
        "back": directory.restore_stray,
        "delete": directory.delete,
    }
    for step in steps.split():
        actions[step](*KEY)
    assert log.is_closed == bool(steps)
    assert directory.has(*KEY) != steps.endswith(("aside", "delete"))
    expected = df.LogCheckpoint() if "delete" in steps else df.LogCheckpoint(4, 1, 3, 2)
    for _ in range(2):
        assert [stray.identity.topic for stray in directory.strays.values()] == [
            "orders"
        ] * steps.endswith("aside")
        directory.close()
        assert (checkpointed(files), files.open_count) == (expected, 0)
        directory = LogDirectory.open("/data", files=files)


def test_renames_and_the_end_of_the_clean_marker_are_durable() -> None:
    files = MemoryFiles()
    LogDirectory.open("/data", files=files).close()
    with operations(files, "remove", "rename", "sync_dir") as done:
        directory = LogDirectory.open("/data", files=files)
        append(directory.create("orders", *KEY), 1)
        directory.set_aside(*KEY)
        directory.restore_stray(*KEY)
    assert [line.split()[0] for line in done[::2]] == ["remove", "rename", "rename"]
    assert done[1::2] == ["sync_dir data"] * 3
    with fail(files, "rename"), pytest.raises(StorageError):
        directory.set_aside(*KEY)
    assert directory.has(*KEY)
    for refused in directory.write_checkpoints, lambda: directory.create("orders", KEY[0], 1):
        with pytest.raises(StorageError):
            refused()


@pytest.mark.anyio
async def test_the_place_of_a_log_is_recorded_as_it_changes() -> None:
    files = MemoryFiles()
    manager = LogManager.open(["/data", "/more"], files=files)
    log = manager.create("orders", *KEY)

    def flushed_to(path: str = "/data") -> int | None:
        place = LogPlaces(files, path, starts_anew=False).place_of(KEY)
        assert place is None or (place.directory_id, place.log_id) == (
            manager.directory_id,
            log.log_id,
        )
        return place and place.flushed_to

    await manager.write_checkpoints()
    assert flushed_to() is None
    append(log, 1, 1)
    log.flush()
    assert flushed_to() == 0
    await manager.write_checkpoints()
    assert (flushed_to(), flushed_to("/more")) == (2, 2)
    with operations(files, "write", "sync") as done:
        await manager.write_checkpoints()
        assert done == []
        log.truncate_to(0)
    assert "sync partition-directories.new" in done
    assert (flushed_to(), checkpointed(files).recovery_point) == (0, 0)
    append(log, 1)
    with fail(files, "write", at="/data/partition-directories"), pytest.raises(StorageError):
        manager.close()
    assert manager.statuses() == [("/data", True), ("/more", False)]
    assert (files.open_count, df.read_clean_marker(files, "/more")) == (0, {})


def test_files_of_earlier_versions_are_read_and_damaged_ones_refused() -> None:
    files = MemoryFiles()
    write_file(files, f"/{df.DIRECTORY_IDS}", encode_checkpoint([["id"]]))
    write_file(files, f"/{df.PLACES}", encode_checkpoint([[encode_topic_id(KEY[0]), 0, "id", 5]]))
    write_file(files, f"/{df.META_PROPERTIES}", b"# note\n\nversion=1\nnode.id=1\ncluster.id=a=b\n")
    assert df.read_directories(files, "") == {"id": ""}
    assert df.read_places(files, "") == {KEY: ("id", 5, "")}
    identity = df.open_identity(files, "", cluster_id="a=b", node_id=1)
    assert identity["directory.id"]
    assert df.read_identity(files, "") == identity
    for entry in files.list_dir("/"):
        write_file(files, f"/{entry.name}", b"damaged")
    for read in df.read_directories, df.read_places, df.read_identity:
        with pytest.raises(ConfigError):
            read(files, "")


def test_written_logs_appends_changes_until_it_is_too_long(
    memory_home: LogHome, monkeypatch: pytest.MonkeyPatch
) -> None:
    files, log = memory_home.files, memory_home.open()
    written = WrittenLogs(files, "/written")

    def noted() -> list[str]:
        written.note([log])
        text = read_file(files, "/written").decode()
        return text.replace(f"{encode_topic_id(KEY[0])} 0 ", "").splitlines()

    written.begin([log])
    assert noted() == ["1 1 1", "0 0:0"]
    append(log, 1)
    assert noted()[2:] == ["1"]
    for producer_id in 1, 2:
        log.roll()
        abort(log, producer_id)
        noted()
    assert noted()[3:] == ["3 +0:100,1:178", "5 +1:178a34,3:178"]
    assert WrittenLogs(files, "/written").found == {KEY: (5, "0:100,1:178a34,3:178")}
    monkeypatch.setattr(written_logs, "GROWTH_MIN_BYTES", 0)
    assert noted() == noted() == ["1 1 2", "5 0:100,1:178a34,3:178"]
    written.forget(log)
    assert WrittenLogs(files, "/written").found == {KEY: (0, "")}


@pytest.mark.parametrize("failing", ["/written", "/copy"])
def test_written_logs_is_removed_rather_than_left_out_of_date(
    memory_home: LogHome, failing: str
) -> None:
    files, log = memory_home.files, memory_home.open()
    written = WrittenLogs(files, "/written")
    written.copy_to("/copy")
    written.begin([log])
    with fail(files, "write", errno.ENOSPC, at=failing):
        written.forget(log)
    assert (files.exists("/written"), files.exists("/copy")) == (failing == "/copy", False)
    written.note([log])
    assert WrittenLogs(files, "/written").found == {KEY: (0, "0:0")}
    written.begin([log])
    assert files.exists("/copy") == (failing == "/written")


def test_only_a_longer_copy_of_written_logs_marks_the_directory_as_older(
    memory_home: LogHome,
) -> None:
    files, log = memory_home.files, memory_home.open()
    written = WrittenLogs(files, "/written")
    written.copy_to("/copy")
    written.begin([log])
    older = read_file(files, "/written")
    append(log, 1)
    written.note([log])
    for is_older in False, True:
        found = WrittenLogs(files, "/written", copies=["/copy"])
        assert (found.is_older_copy, found.found[KEY].end_offset) == (is_older, 1)
        write_file(files, "/written", older)
