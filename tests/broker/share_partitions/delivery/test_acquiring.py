"""Where a delivery ends in a log with gaps."""

from __future__ import annotations

from flowlog.broker.share_partitions.delivery.acquiring import last_offset_for
from flowlog.broker.share_partitions.delivery.requests import Extent, Reading


def test_an_offset_extends_to_the_end_of_its_batch_unless_it_is_in_a_gap() -> None:
    reading = Reading(0, 8, (Extent(1, 2), Extent(4, 6)))
    assert [last_offset_for(reading, offset) for offset in range(8)] == [0, 2, 2, 3, 6, 6, 6, 7]
