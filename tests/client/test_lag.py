"""How far behind: in records and seconds."""

from __future__ import annotations

import pytest

from flowlog.client.offsets import OffsetRange
from flowlog.client.unread import first_unread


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
