"""Exactly which findings a damaged file gives, and at which positions."""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Any

import pytest

from flowlog.broker.storage import lenient_scan as scan
from flowlog.broker.storage.files.file_system import read_file
from flowlog.broker.storage.inspect.findings import PartitionContext, Tally
from flowlog.broker.storage.inspect.partition_check import PartitionCheck
from flowlog.broker.storage.inspect.segment_check import (
    OFFSET_ENTRY,
    TIME_ENTRY,
    OffsetIndexCheck,
    TimeIndexCheck,
)
from flowlog.broker.storage.inspect.verify import data_directory_of
from tests.broker.storage.conftest import LogHome
from tests.broker.storage.small_logs import append, fail

from .conftest import PARTITION, Place


@pytest.mark.parametrize(
    ("kind", "entries", "odd_bytes", "certain", "if_whole"),
    [
        (OffsetIndexCheck, [(1, 100), (2, 200)], 3, [16], []),
        (OffsetIndexCheck, [(1, 100), (2, 199)], 0, [8], []),
        (OffsetIndexCheck, [(1, 100), (1, 200)], 0, [8, 8], []),
        (OffsetIndexCheck, [(1, 100), (2, 100)], 0, [8, 8], []),
        (OffsetIndexCheck, [(1, 100), (3, 300)], 0, [], [8]),
        (TimeIndexCheck, [(5, 0), (7, 2)], 3, [24], []),
        (TimeIndexCheck, [(5, 1), (7, 2)], 0, [0], []),
        (TimeIndexCheck, [(5, -1), (7, 2)], 0, [0], []),
        (TimeIndexCheck, [(5, 0), (7, 0)], 0, [12, 12], []),
        (TimeIndexCheck, [(7, 0), (7, 2)], 0, [0, 12], []),
        (TimeIndexCheck, [(5, 0), (6, 3)], 0, [], [12, 24]),
    ],
)
def test_each_wrong_index_entry_is_a_finding(
    memory_home: LogHome,
    kind: Any,
    entries: list[tuple[int, int]],
    odd_bytes: int,
    certain: list[int],
    if_whole: list[int],
) -> None:
    log = memory_home.open(log_start_offset=50)
    for timestamp_ms in 5, 5, 7:
        append(log, timestamp_ms)
    layout = OFFSET_ENTRY if kind is OffsetIndexCheck else TIME_ENTRY
    check = kind("", b"".join(layout.pack(*entry) for entry in entries) + bytes(odd_bytes), 50)
    found = [
        one for batch in scan.scan(log.segments.active.log, 300) for one in check.on_batch(batch)
    ]
    for is_whole, expected in (False, certain), (True, certain + if_whole):
        assert [one.position for one in (*found, *check.finish(is_whole=is_whole))] == expected


@pytest.mark.parametrize("chunk_bytes", [61, 150])
@pytest.mark.parametrize("field", [16, 65], ids=["magic", "record"])
def test_a_damaged_batch_is_one_finding_and_its_offsets_are_counted(
    place: Place, monkeypatch: pytest.MonkeyPatch, chunk_bytes: int, field: int
) -> None:
    monkeypatch.setattr(scan, "CHUNK_BYTES", chunk_bytes)
    logs, tally = place.names(".log"), Tally()
    place.flip(logs[0], field, 0)
    assert [one[:2] for one in place.findings(tally=tally)] == [(logs[0], 0)]
    assert (tally.partition_count, tally.segment_count, tally.batch_count) == (
        1,
        len(logs),
        21 if field == 16 else 22,
    )
    assert tally.size_bytes == sum(len(place.read(path)) for path in logs)
    assert (tally.lost, place.files.open_count) == ([(logs[0], 0, 1)], 0)


@pytest.mark.parametrize("operation", ["open", "read"])
def test_any_unreadable_file_is_named(place: Place, operation: str) -> None:
    for path in {path.rpartition(".")[2]: path for path in place.names("")}.values():
        with fail(place.files, operation, at=path):
            assert path in [one.path for one in place.findings() if "failed" in one.what]


@pytest.mark.parametrize("is_in_use", [True, False])
def test_files_may_come_and_go_only_while_the_log_is_in_use(place: Place, is_in_use: bool) -> None:
    def findings() -> list[str]:
        check = PartitionCheck(place.files, PARTITION, PartitionContext(is_in_use=is_in_use))
        return [one.path for one in check.findings()]

    for path in place.names(".snapshot")[0], place.names(".log")[-1]:
        with fail(place.files, "open", errno.ENOENT, at=path):
            assert findings() == ([] if is_in_use else [path])
    for suffix in ".index", ".log.swap", ".snapshot", ".log.5.cut", "-1.checkpoint":
        path = f"{PARTITION}/{99:020}{suffix}"
        place.write(path, place.read(place.names(".snapshot")[-1]))
        assert findings() == ([] if is_in_use or suffix.endswith(("cut", "checkpoint")) else [path])
        place.files.remove(path)


def test_real_files_are_read_but_links_and_folders_are_not(tmp_path: Path) -> None:
    (tmp_path / "meta.properties").write_bytes(b"abc")
    (tmp_path / "link").symlink_to("meta.properties")
    (tmp_path / "log").mkdir()
    files = scan.ReadOnlyFiles()
    assert {(e.name, e.size_bytes, e.is_directory) for e in files.list_dir(str(tmp_path))} == {
        ("meta.properties", 3, False),
        ("link", 15, False),
        ("log", 0, True),
    }
    assert read_file(files, f"{tmp_path}/meta.properties") == b"abc"
    assert data_directory_of(files, f"{tmp_path}/log/0.log") == str(tmp_path)
    for name in "link", "log":
        with pytest.raises(OSError, match=name):
            files.open(f"{tmp_path}/{name}")
