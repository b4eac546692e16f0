"""Small files with a valid checksum, or none, but impossible contents."""

from __future__ import annotations

import pytest
from crc32c import crc32c

from flowlog.broker.storage.inspect.small_files import (
    TRANSACTION_ENTRY,
    check_aborted,
    check_canonical,
    check_epochs,
    check_partition_metadata,
    check_snapshot,
)
from flowlog.broker.storage.producer_snapshots import CRC_END, ENTRY, HEADER, VERSION


def snapshot(*offsets: tuple[int, int], version: int = VERSION, tail: bytes = b"") -> bytes:
    """One producer for each pair of last offset and first offset of its transaction."""
    rows = b"".join(ENTRY.pack(1, 0, 0, last, 0, 0, 0, first) for last, first in offsets) + tail
    checksum = crc32c(HEADER.pack(0, 0, len(offsets))[CRC_END:] + rows)
    return HEADER.pack(version, checksum, len(offsets)) + rows


@pytest.mark.parametrize(
    ("data", "positions"),
    [
        pytest.param(snapshot(), [], id="empty"),
        pytest.param(snapshot()[:-1], [0], id="short"),
        pytest.param(snapshot(version=9), [0], id="version"),
        pytest.param(snapshot() + b"x", [2], id="checksum"),
        pytest.param(snapshot((9, 9), tail=b"x"), [CRC_END], id="length"),
        pytest.param(snapshot((10, -1), (9, 10)), [10, 10 + ENTRY.size], id="past the end"),
    ],
)
def test_snapshot_findings_have_positions(data: bytes, positions: list[int]) -> None:
    assert [one.position for one in check_snapshot("f", data, end_offset=10)] == positions


@pytest.mark.parametrize(
    ("rows", "bad"),
    [
        ([(0, 10, 10), (0, 3, 11)], []),
        ([(0, 3, 9)], [0]),
        ([(0, 12, 11)], [0]),
        ([(0, 3, 11), (0, 4, 11)], [1]),
        ([(1, 3, 11)], [0]),
    ],
)
def test_aborted_transactions_must_ascend(rows: list[tuple[int, int, int]], bad: list[int]) -> None:
    data = b"".join(TRANSACTION_ENTRY.pack(v, 1, first, last, 0) for v, first, last in rows)
    found = [one.position for one in check_aborted("f", data + b"torn", base_offset=10)]
    assert found == [*(n * TRANSACTION_ENTRY.size for n in bad), len(data)]


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"2\n1 0\n",
        b"1\n1 0",
        b"1\n1\n",
        b"1\nx 0\n",
        b"1\n-1 0\n",
        b"1\n0 -1\n",
        b"2\n1 0\n1 5\n",
        b"2\n1 5\n2 5\n",
    ],
)
def test_an_impossible_epoch_checkpoint_is_rejected(body: bytes) -> None:
    entries, findings = check_epochs("f", b"0\n" + body)
    assert (entries, len(findings)) == (None, 1)


def test_kafkas_partition_metadata_is_accepted() -> None:
    kafkas = b"version: 0\ntopic_id: " + b"A" * 22
    for data, count in [
        (kafkas, 0),
        (kafkas + b"\n", 0),
        (kafkas + b"\ntopic: t\n", 1),
        (b"\n", 1),
    ]:
        assert len(check_partition_metadata("f", data)[1]) == count


@pytest.mark.parametrize(("data", "position"), [(b"axc", 1), (b"ab", 2), (b"abcd", 3)])
def test_the_first_differing_byte_is_reported(data: bytes, position: int) -> None:
    assert [one.position for one in check_canonical("f", data, b"abc")] == [position]
