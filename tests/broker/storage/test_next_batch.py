"""Finding the next valid batch after a damaged one."""

from __future__ import annotations

import pytest

from flowlog.broker.storage.segment import next_batch
from flowlog.broker.storage.segment.next_batch import Next, NextBatch
from flowlog.records.builder import build_batch
from flowlog.records.record import Record


class Bytes(bytes):
    def pread(self, size: int, position: int) -> bytes:
        return self[position : position + size]


def batch(offset: int, value: bytes = b"v") -> bytes:
    return offset.to_bytes(8) + build_batch([Record(None, value, (), 0)])[8:]


def bad_length(data: bytes, length: int = 2**30) -> bytes:
    return data[:8] + length.to_bytes(4) + data[12:]


def bad_content(data: bytes) -> bytes:
    return data[:-1] + b"\xff"


def find(data: bytes) -> Next:
    return NextBatch(Bytes(bytes(7) + data), 7 + len(data), next_offset=10, bound_offset=20).find(7)


NESTED = batch(10, batch(11))
"""A client stored a batch as a record's value."""
DAMAGE = {
    "content": bad_content(NESTED),
    "length too large": bad_length(NESTED),
    "length too small": bad_length(NESTED, 50),
    "length and content": bad_content(bad_length(batch(10), 50)),
    "two batches": bad_content(NESTED) * 2,
    "length, then content": bad_length(NESTED) + bad_content(NESTED),
    "zeros": bytes(61),
    "offsets out of range": bytes(70) + batch(9) + batch(20),
}


@pytest.mark.parametrize("damaged", DAMAGE.values(), ids=DAMAGE)
def test_the_next_batch_is_found_at_any_chunk_size(
    damaged: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    for chunk_bytes in (61, 62, 63, 100, 4096):
        monkeypatch.setattr(next_batch, "SCAN_CHUNK_BYTES", chunk_bytes)
        assert find(damaged) == Next(None)
        for following in (batch(10), batch(19), batch(12) + batch(13)):
            assert find(damaged + following).position == 7 + len(damaged)


def test_a_batch_inside_a_torn_one_is_reported_but_not_trusted() -> None:
    assert find(NESTED[:-1]) == Next(None, may_be_more=True)
    assert find(NESTED[:60]) == Next(None)
