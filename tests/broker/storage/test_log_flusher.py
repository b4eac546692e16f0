"""Exactly what a flush syncs. Crash tests rarely notice one missing sync, and never a needless one."""

from __future__ import annotations

import errno

import pytest

from flowlog.broker.storage import log_flusher
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.errors import KafkaError, StorageError
from tests.broker.storage.conftest import LogHome
from tests.broker.storage.small_logs import abort, append, fail, operations

NEW = {"0.log", "leader-epoch-checkpoint.tmp", "partition.metadata", "log", "data"}
ROLLED = {"0.log", "0.index", "0.timeindex", "1.snapshot", "log"}


@pytest.fixture
def log(memory_home: LogHome) -> PartitionLog:
    """A new log with one unflushed record."""
    memory_home.files.open("/data/log/partition.metadata", create=True).close()
    log = memory_home.open()
    append(log, 1)
    return log


def flush(log: PartitionLog, up_to: int | None = None) -> set[str]:
    """The names that a flush syncs."""
    with operations(log.environment.files, "sync", "sync_dir") as done:
        job = log.flusher.begin(up_to=up_to)
        job.run()
        log.flusher.finish(job)
    assert log.environment.pool.pinned_count == 0
    return {line.split()[1] for line in done}


@pytest.mark.parametrize("pinned_max", [0, 1])
def test_a_flush_syncs_what_changed_and_nothing_else(
    log: PartitionLog, monkeypatch: pytest.MonkeyPatch, pinned_max: int
) -> None:
    monkeypatch.setattr(log_flusher, "PINNED_MAX", pinned_max)
    assert flush(log) == NEW
    assert flush(log) == set()
    log.roll()
    append(log, 1)
    assert (flush(log, up_to=1), log.recovery_point) == (ROLLED, 1)
    assert (flush(log, up_to=2), log.recovery_point) == ({"1.log"}, 2)
    assert (flush(log, up_to=1), log.recovery_point) == (set(), 2)
    log.delete_records_before(1)
    log.apply_retention(0, 2)
    assert flush(log) == {"leader-epoch-checkpoint.tmp", "log"}
    abort(log)
    assert log.prepare_close()
    assert flush(log) == {"1.log", "1.index", "1.timeindex", "1.txnindex", "4.snapshot", "log"}


@pytest.mark.parametrize("is_new", [True, False])
def test_a_postponed_flush_is_repeated_in_full(log: PartitionLog, is_new: bool) -> None:
    if not is_new:
        log.flush()
    log.roll()
    with fail(log.environment.files, "open", errno.EMFILE), pytest.raises(StorageError):
        log.flush()
    assert flush(log) == (ROLLED | NEW if is_new else ROLLED)


@pytest.mark.parametrize("operation", ["sync", "write", "sync_dir"])
def test_an_io_error_in_a_flush_is_final(log: PartitionLog, operation: str) -> None:
    log.roll()
    assert log.flusher.has_sealed
    with fail(log.environment.files, operation), pytest.raises(StorageError):
        log.flush()
    assert (log.recovery_point, log.environment.pool.pinned_count, log.flusher.has_sealed) == (
        0,
        0,
        False,
    )
    for refused in (
        log.flush,
        log.prepare_close,
        lambda: append(log, 1),
        lambda: log.reader.read(0, max_bytes=1),
        lambda: log.append_as_follower(b"", now_ms=0),
    ):
        with pytest.raises(StorageError):
            refused()
    assert log.apply_retention(2**62, 1) == 0


def test_a_closed_log_refuses_everything(log: PartitionLog) -> None:
    log.roll()
    log.drop_files()
    with operations(log.environment.files) as done:
        for refused in (
            log.flush,
            log.cut_at_damage,
            log.reader.max_timestamp,
            lambda: log.reader.find_offset_for_timestamp(0),
            lambda: log.reader.read(0, max_bytes=1),
            lambda: log.append_as_follower(b"", now_ms=0),
            lambda: log.truncate_to(0),
            lambda: log.truncate_fully_and_start_at(5),
        ):
            with pytest.raises(KafkaError):
                refused()
        log.close()
        assert log.apply_retention(2**62, 1) == 0
    assert (done, log.flusher.has_sealed, log.flusher.take_turn(2**63)) == ([], False, False)


@pytest.mark.parametrize("how", ["truncate_to", "take_back", "truncate_fully_and_start_at"])
def test_a_flush_does_not_cover_records_written_after_a_truncation(
    log: PartitionLog, how: str
) -> None:
    job = log.flusher.begin()
    job.run()
    with operations(log.environment.files, "truncate", "sync", "remove") as done:
        log.before_removal = lambda _: done.append("announced")
        getattr(log, how)(0)
    assert done[0] == "announced"
    assert done.index("truncate 0.log") < done.index("sync 0.log")
    assert (log.log_end_offset, log.epochs.entries) == (0, [])
    append(log, 1)
    log.flusher.finish(job)
    assert log.recovery_point == 0


@pytest.mark.parametrize("how", ["truncate_to", "take_back", "truncate_fully_and_start_at"])
def test_a_failed_truncation_takes_the_directory_offline(log: PartitionLog, how: str) -> None:
    with fail(log.environment.files, "truncate"), pytest.raises(StorageError):
        getattr(log, how)(0)
    assert log.environment.health.failure


def test_a_truncation_lowers_the_checkpoints_before_it_removes_files(log: PartitionLog) -> None:
    for _ in range(3):
        log.roll()
        append(log, 1)
    log.flush()
    log.cleaned_to = log.delete_records_before(3)
    with operations(log.environment.files, "remove", "truncate") as done:
        log.before_truncation = lambda _: done.append(
            f"{log.recovery_point} {log.cleaned_to} {log.log_start_offset}"
        )
        log.truncate_to(1)
    assert done[:3] == ["1 1 1", "remove 2.snapshot", "remove 3.snapshot"]
    assert [line for line in done if ".log" in line] == [
        "remove 3.log",
        "remove 2.log",
        "truncate 1.log",
    ]


def test_what_recovery_rescanned_is_synced_again(log: PartitionLog, memory_home: LogHome) -> None:
    for _ in range(2):
        log.roll()
        append(log, 1)
    log.close()
    assert flush(memory_home.open(is_clean=True, recovery_point=3)) == set()
    assert flush(memory_home.open(recovery_point=2)) == NEW - {"0.log"} | {
        "1.log",
        "1.index",
        "1.timeindex",
        "2.log",
    }


def test_timed_flushes_keep_their_interval(log: PartitionLog) -> None:
    log.config = LogConfig(flush_ms=10)
    assert [now for now in range(25) if log.flusher.take_turn(now)] == [10, 20]
    log.flush()
    assert not log.flusher.take_turn(99)
