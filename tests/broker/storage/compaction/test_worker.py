"""The cleaning process: its lines on standard input and output, and what it leaves on disk."""

from __future__ import annotations

import io
import json
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from flowlog.broker.storage.compaction import cleaning, worker
from flowlog.broker.storage.compaction.job import CleanedGroup
from flowlog.broker.storage.compaction.plan import DirtyRange, plan_cleaning
from flowlog.broker.storage.compaction.swap import complete_swaps, swap_in
from flowlog.broker.storage.partition_log import PartitionLog
from tests.broker.storage.conftest import LogHome
from tests.broker.storage.small_logs import append, operations


@pytest.fixture
def log(memory_home: LogHome) -> PartitionLog:
    """Two sealed segments of three batches, each 100 bytes with the same key."""
    log = memory_home.open()
    for _ in range(2):
        for _ in range(3):
            append(log, 1)
        log.roll()
    log.flush()
    return log


def run(log: PartitionLog, swaps: int, **changes: int) -> list[Any]:
    """Send a job and confirm so many swaps; return the lines that the process has flushed."""
    job = plan_cleaning(
        log, DirtyRange(0, 6, 0, 600, False), now_ms=1, map_bytes=9_999, bytes_per_second=0
    )
    system, output = Mock(), io.BytesIO()
    system.stdin.buffer = io.BytesIO(
        msgspec.json.encode(msgspec.structs.replace(job, **changes)) + b"\n" * (1 + swaps)
    )
    system.stdout.buffer = io.BufferedWriter(output)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(worker, "sys", system)
        patch.setattr(worker, "os", system)
        patch.setattr(worker, "OsFiles", lambda: log.environment.files)
        worker.main()
    return [json.loads(line) for line in output.getvalue().splitlines()]


def leftovers(log: PartitionLog) -> list[str]:
    return [e.name for e in log.environment.files.list_dir(log.directory) if ".cleaned" in e.name]


@pytest.mark.parametrize("read_bytes", [61, 100, 170])
@pytest.mark.parametrize(
    ("changes", "groups"),
    [
        ({"segment_bytes": 300}, [([0, 3], 100, 600, 0, 6)]),
        ({"segment_bytes": 299}, [([0], 61, 300, 0, 3), ([3], 100, 300, 0, 6)]),
        ({"index_interval_bytes": 0, "segment_index_bytes": 2_400}, [([0, 3], 100, 600, 0, 6)]),
        (
            {"index_interval_bytes": 0, "segment_index_bytes": 2_399},
            [([0], 61, 300, 0, 3), ([3], 100, 300, 0, 6)],
        ),
        ({"first_uncleanable_offset": 3}, [([0], 100, 300, 0, 3)]),
        ({"map_bytes": 319, "first_dirty_offset": 1}, [([0], 200, 300, 0, 2)]),
    ],
)
def test_each_group_is_reported_and_then_the_end(
    log: PartitionLog,
    monkeypatch: pytest.MonkeyPatch,
    read_bytes: int,
    changes: dict[str, int],
    groups: list[Any],
) -> None:
    monkeypatch.setattr(cleaning, "READ_BYTES", read_bytes)
    monkeypatch.setattr(cleaning, "WRITE_BYTES", read_bytes)
    assert [tuple(line.values()) for line in run(log, len(groups), **changes)] == [
        *groups,
        ("", True),
    ]
    log.drop_files()
    files: Any = log.environment.files
    assert files.open_count == 0


def test_the_process_stops_if_a_swap_is_not_confirmed(log: PartitionLog) -> None:
    with pytest.raises(worker.ParentGoneError):
        run(log, 0)


@pytest.mark.parametrize("position", [99, 210, 211, 216])
def test_damage_ends_the_job_and_leaves_no_files(log: PartitionLog, position: int) -> None:
    log.segments[0].log.pwrite(b"\x01", position)
    [end] = run(log, 0, first_dirty_offset=3)
    assert " " in end["error"]
    assert leftovers(log) == []


def test_a_swap_syncs_the_directory_before_and_after_it_removes_old_segments(
    log: PartitionLog,
) -> None:
    group = msgspec.convert(run(log, 1)[0], CleanedGroup)
    with operations(log.environment.files, "rename", "remove", "sync_dir") as done:
        log.before_removal = lambda _: done.append("announce log")
        assert swap_in(log, group)
    assert [line for line in done if "log" in line] == [
        "announce log",
        "rename 0.log.cleaned",
        "sync_dir log",
        "remove 3.log",
        "sync_dir log",
        "rename 0.log.swap",
    ]
    assert (leftovers(log), log.snapshots.offsets, log.environment.pool.open_count) == ([], [6], 1)


@pytest.mark.parametrize(
    "change",
    [
        PartitionLog.drop_files,
        lambda log: log.apply_retention(2**62, 3),
        lambda log: log.truncate_to(1),
        lambda log: log.truncate_to(4),
        lambda log: (log.truncate_to(4), log.roll()),
    ],
)
def test_a_group_is_discarded_if_its_segments_have_changed(log: PartitionLog, change: Any) -> None:
    group = msgspec.convert(run(log, 1)[0], CleanedGroup)
    change(log)
    assert not swap_in(log, group, is_stale=log.flusher.generation > 0)
    assert leftovers(log) == []


def test_a_restart_completes_a_committed_swap(log: PartitionLog, memory_home: LogHome) -> None:
    run(log, 1)
    files, path = memory_home.files, log.segments[0].log.path
    files.rename(f"{path}.cleaned", f"{path}.swap")
    assert complete_swaps(log.environment, log.directory, files.list_dir(log.directory))
    assert not files.exists(log.segments[0].path(".timeindex"))
    assert [batch.base_offset for batch in memory_home.open(recovery_point=6).reader.batches()] == [
        5
    ]
