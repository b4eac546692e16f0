"""How far behind: in records and seconds."""

from __future__ import annotations

import pytest

from flowlog.client.lag.unread import first_unread
from flowlog.client.offsets import OffsetRange
from flowlog.wire.unread import deleted_unread


@pytest.mark.parametrize(
    ("committed", "expected"),
    [
        pytest.param(None, 10, id="never committed: from the start"),
        pytest.param(50, 50, id="committed"),
        pytest.param(3, 10, id="records lost to retention"),
        pytest.param(150, 100, id="beyond the end, after a log was made anew"),
    ],
)
def test_where_a_group_goes_on(committed: int | None, expected: int) -> None:
    assert first_unread(committed, OffsetRange(10, 100)) == expected


@pytest.mark.parametrize(
    ("topic", "offset", "expected"),
    [
        pytest.param("orders", 100, 300, id="deleted unread"),
        pytest.param("orders", 400, 0, id="deleted after they were read"),
        pytest.param("orders", 450, 0, id="ahead of the start"),
        pytest.param("orders", 0, 0, id="never committed"),
        pytest.param("orders", 398, 0, id="the markers of two producers"),
        pytest.param("shop-spent-repartition", 100, 0, id="trimmed since the offset was read"),
    ],
)
def test_records_that_were_deleted_unread(topic, offset, expected):
    assert deleted_unread((topic, 0, offset), 400) == expected
