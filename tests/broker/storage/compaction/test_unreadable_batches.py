"""A batch that an earlier version stored unread stops a compaction, which says where it is."""

from __future__ import annotations

import uuid

import pytest

from flowlog.broker.storage.compaction.cleaning import clean
from flowlog.broker.storage.compaction.plan import find_dirty, plan_cleaning
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.broker.storage.partition_log import AppendOrigin
from flowlog.records.batch import CorruptBatchError
from tests.fakes.files import MemoryFiles
from tests.records.malformed import GOOD, NOW_MS, RECORDS

CONFIG = LogConfig(cleanup_policy=frozenset({"compact"}), min_cleanable_dirty_ratio=0.0)


def test_the_offsets_of_an_unreadable_batch_are_named() -> None:
    files = MemoryFiles()
    log = LogDirectory.open("/data", files=files).create("clicks", uuid.UUID(int=1), 0, CONFIG)
    for batch in (GOOD, RECORDS["the last record cut short"], GOOD):
        log.append_as_leader(batch, leader_epoch=0, now_ms=NOW_MS, origin=AppendOrigin.COORDINATOR)
    log.roll()
    log.flush()
    dirty = find_dirty(log, log.log_end_offset, NOW_MS)
    assert dirty is not None
    job = plan_cleaning(log, dirty, now_ms=NOW_MS, map_bytes=1 << 20, bytes_per_second=0)
    with pytest.raises(CorruptBatchError, match=r"offsets 3 to 5 .* below 6"):
        list(clean(files, job, lambda _: None))
