"""A follower writes many batches at once, and has the log that it would have one by one."""

from __future__ import annotations

from uuid import UUID

from hypothesis import given
from hypothesis import strategies as st

from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.fakes.files import MemoryFiles

CONFIG = LogConfig(segment_bytes=1000, segment_ms=80, index_interval_bytes=100)
sizes_and_times = st.tuples(st.integers(0, 200), st.integers(0, 100))


@given(st.lists(st.lists(sizes_and_times, min_size=1, max_size=5), min_size=1, max_size=6))
def test_segments_and_indexes_are_the_same(fetches: list[list[tuple[int, int]]]) -> None:
    directory = LogDirectory.open("/data", files=MemoryFiles())
    single, together = (directory.create("t", UUID(int=7), index, CONFIG) for index in (0, 1))
    for fetch in fetches:
        batches = [
            build_batch([Record(None, b"v" * size, (), ms)], base_offset=at, leader_epoch=at // 3)
            for at, (size, ms) in enumerate(fetch, single.log_end_offset)
        ]
        for batch in batches:
            single.append_as_follower(batch, now_ms=1)
        together.append_as_follower(b"".join(batches) + batches[0][:-1], now_ms=1)
    assert together.epochs.entries == single.epochs.entries
    for one, other in zip(single.segments, together.segments, strict=True):
        assert one.log.pread(10_000, 0) == other.log.pread(10_000, 0)
        assert [i.encode() for i in one.indexes()] == [i.encode() for i in other.indexes()]
    directory.close(clean=False)
