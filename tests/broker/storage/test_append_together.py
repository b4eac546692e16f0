"""Batches that are appended together leave the log that they would have left one by one."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from uuid import UUID

from hypothesis import given, settings
from hypothesis import strategies as st

from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.errors import KafkaError
from flowlog.records.batch import Codec
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.fakes.files import MemoryFiles
from tests.wire.samples import examples

PLAIN = LogConfig(
    segment_bytes=1500,
    segment_ms=95,
    index_interval_bytes=100,
    max_message_bytes=250,
    message_timestamp_after_max_ms=98,
)
CONFIGS = [
    PLAIN,
    replace(PLAIN, message_timestamp_type="LogAppendTime"),
    replace(PLAIN, cleanup_policy=frozenset({"compact"})),
    replace(PLAIN, compression_type="gzip"),
]


@st.composite
def batches(draw: st.DrawFn) -> bytes:
    """Most are valid; the others break one of the rules."""
    rng = draw(st.randoms(use_true_random=True))
    key = rng.choice([None, b"k", b"k"])
    record = Record(key, b"v" * rng.randrange(100), (), rng.randrange(101))
    producer_id = rng.choice([-1, -1, 1, 2])
    batch = build_batch(
        [record] * rng.choice([1, 1, 2]),
        codec=rng.choice([Codec.NONE] * 5 + [Codec.GZIP]),
        producer_id=producer_id,
        producer_epoch=rng.choice([0] * 9 + [1]),
        base_sequence=rng.randrange(4),
        is_transactional=rng.random() < 0.05,
    )
    return batch[:-1] + b"?" if rng.random() < 0.1 else batch


def state_of(log: PartitionLog) -> object:
    segments = [
        (one.log.pread(10_000, 0), [index.encode() for index in one.indexes()], one.recent.ends)
        for one in log.segments
    ]
    producers = [(one.producer_id, one.epoch, one.batches) for one in log.producers]
    return log.log_end_offset, log.epochs.entries, log.first_unstable_offset, segments, producers


@settings(max_examples=examples(40))
@given(st.sampled_from(CONFIGS), st.lists(st.lists(batches(), min_size=3), min_size=3, max_size=6))
def test_offsets_files_and_producers_are_the_same(
    config: LogConfig, groups: list[list[bytes]]
) -> None:
    directory = LogDirectory.open("/data", files=MemoryFiles())
    single, together = (directory.create("t", UUID(int=7), index, config) for index in (0, 1))
    for epoch, group in enumerate(groups):
        offsets = together.append_together(group, leader_epoch=epoch, now_ms=1, zstd_allowed=True)
        for batch, offset in zip(group, offsets, strict=True):
            if offset is not None:
                result = single.append_as_leader(batch, leader_epoch=epoch, now_ms=1)
                assert (result.base_offset, result.is_duplicate) == (offset, False)
        assert state_of(together) == state_of(single)
        for batch, offset in zip(group, offsets, strict=True):
            for log in (single, together) if offset is None else ():
                with suppress(KafkaError):
                    log.append_as_leader(batch, leader_epoch=epoch, now_ms=1)
    directory.close(clean=False)
