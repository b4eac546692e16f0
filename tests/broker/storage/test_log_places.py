"""The record of which log was served last must not outlive that log."""

from __future__ import annotations

import random
from uuid import UUID

import pytest

from flowlog.broker.controller.metadata_log import TOPIC, TOPIC_ID
from flowlog.broker.storage.log_manager import LogManager
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.fakes.files import MemoryFiles

pytestmark = pytest.mark.thorough

CLICKS = UUID(int=700)


def write(logs: LogManager, topic: str, topic_id: UUID) -> PartitionLog:
    log = logs.create(topic, topic_id, 0)
    log.append_as_leader(build_batch([Record(None, b"v", (), 1)]), leader_epoch=0, now_ms=1)
    return log


def test_a_log_that_is_recreated_after_a_power_cut_survives_the_next_one() -> None:
    recreated = 0
    for seed in range(300):
        rng, files = random.Random(seed), MemoryFiles()
        logs = LogManager.open(["/data"], files=files)
        write(logs, TOPIC, TOPIC_ID).flush()
        write(logs, "clicks", CLICKS)
        files = files.crash_clone(rng)
        logs = LogManager.open(["/data"], files=files)
        if not logs.has(CLICKS, 0):
            recreated += 1
            write(logs, "clicks", CLICKS).flush()
            log = LogManager.open(["/data"], files=files.crash_clone(rng)).get(CLICKS, 0)
            assert log is not None, seed
            assert log.log_end_offset == 1
    assert recreated


def test_torn_entries_make_no_flushed_log_a_stray() -> None:
    for seed in range(100):
        files = MemoryFiles()
        logs = LogManager.open(["/data"], files=files)
        write(logs, TOPIC, TOPIC_ID).flush()
        for number in range(700, 708):
            write(logs, "clicks", UUID(int=number)).flush()
            if number == 703:
                logs._write_places()
        after = LogManager.open(["/data"], files=files.crash_clone(random.Random(seed)))
        assert len(after.all()) == 9, seed
