"""A broker reports a clean shutdown only if it still has all of its records."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path
from uuid import UUID

import pytest

from flowlog.broker.controller.metadata_log import TOPIC, TOPIC_ID
from flowlog.broker.storage.directory_files import SHUTDOWN_EPOCH
from flowlog.broker.storage.log_manager import LogManager
from flowlog.records.builder import build_batch
from flowlog.records.record import Record

BATCH = build_batch([Record(None, b"v", (), 1)])


def open_logs(folder: Path) -> LogManager:
    return LogManager.open([folder / "a", folder / "b"])


def written(folder: Path) -> LogManager:
    """The metadata log is in `a`, and a partition in `b`."""
    logs = open_logs(folder)
    for log in (logs.create(TOPIC, TOPIC_ID, 0), logs.create("t", UUID(int=700), 0)) * 2:
        log.append_as_leader(BATCH, leader_epoch=0, now_ms=1)
    logs.create("empty", UUID(int=701), 0)
    return logs


def previous_epoch(folder: Path) -> int:
    logs = open_logs(folder)
    logs.close(clean=False)
    return logs.previous_broker_epoch


def segment(folder: Path) -> Path:
    return next(folder.glob("b/*/*.log"))


def test_a_clean_shutdown_is_reported_by_the_next_start_only(tmp_path: Path) -> None:
    written(tmp_path).close(broker_epoch=14)
    assert [previous_epoch(tmp_path), previous_epoch(tmp_path)] == [14, -1]


def test_a_shutdown_with_a_failed_directory_is_not_clean(tmp_path: Path) -> None:
    logs = written(tmp_path)
    logs.all()[-1].environment.health.take_offline(OSError("EIO"))
    logs.close(broker_epoch=14)
    assert previous_epoch(tmp_path) == -1


@pytest.mark.parametrize(
    "harm",
    [
        pytest.param(lambda at: os.truncate(segment(at), len(BATCH)), id="a segment is shorter"),
        pytest.param(lambda at: shutil.rmtree(segment(at).parent), id="a partition is gone"),
        pytest.param(lambda at: shutil.rmtree(at / "b"), id="a directory is gone"),
        pytest.param(lambda at: os.truncate(at / "a" / SHUTDOWN_EPOCH, 5), id="the file is torn"),
    ],
)
def test_a_loss_after_a_clean_shutdown_counts_as_a_crash(
    tmp_path: Path, harm: Callable[[Path], None]
) -> None:
    written(tmp_path).close(broker_epoch=14)
    harm(tmp_path)
    assert previous_epoch(tmp_path) == -1
