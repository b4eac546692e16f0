"""Records that are read from their file piece by piece stay the same, or an error says otherwise."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.stored_records import StoredRecords
from flowlog.errors import StorageError

COUNT = 20
NOW_MS = 1_700_000_000_000


def stored(log: PartitionLog, start_offset: int = 0) -> StoredRecords:
    found = log.reader.maybe_read(start_offset, max_bytes=1 << 20, read_max_bytes=0)
    assert isinstance(found, StoredRecords)
    return found


def drain(records: StoredRecords, piece_bytes: int = 7) -> bytes:
    pieces = []
    while records:
        pieces.append(records.read(piece_bytes))
    records.close()
    return b"".join(pieces)


@pytest.fixture
def log(home: Any, make_batch: Callable[..., bytes]) -> PartitionLog:
    log = home.open(open_files_max=4)
    for number in range(COUNT):
        log.append_as_leader(make_batch(size=number), leader_epoch=0, now_ms=NOW_MS)
    return log


def test_pieces_add_up_to_what_one_read_gives(log: PartitionLog) -> None:
    whole = log.reader.read(3, max_bytes=1 << 20)
    records = stored(log, 3)
    assert len(records) == len(whole)
    assert records.end_offset_bound == COUNT
    assert drain(records) == whole


def test_a_log_that_is_deleted_meanwhile_is_read_to_the_end(log: PartitionLog) -> None:
    whole = log.reader.read(0, max_bytes=1 << 20)
    records = stored(log)
    first = records.read(10)
    for segment in log.segments:
        segment.remove()
    assert first + drain(records) == whole


def test_a_log_that_is_cut_meanwhile_gives_an_error_and_no_other_records(
    log: PartitionLog, make_batch: Callable[..., bytes]
) -> None:
    records = stored(log)
    records.read(10)
    log.truncate_to(0)
    for _ in range(COUNT):
        log.append_as_leader(make_batch(size=9), leader_epoch=0, now_ms=NOW_MS)
    with pytest.raises(StorageError):
        records.read(10)


def test_files_are_kept_open_for_few_and_the_others_get_less(log: PartitionLog) -> None:
    pool = log.environment.pool
    records = stored(log)
    assert pool.pinned_count == 1
    pool._max_open = 2
    short = log.reader.maybe_read(0, max_bytes=1 << 20, read_max_bytes=100)
    assert isinstance(short, bytes)
    assert 0 < len(short) <= 100
    del records
    assert pool.pinned_count == 0
