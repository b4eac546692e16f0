"""The exact limits at which retention deletes a segment."""

from __future__ import annotations

from typing import Any

import pytest

from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.segment_policy import Reason, SegmentFacts, deletable

SEGMENTS = [
    SegmentFacts(10, 100, 1),
    SegmentFacts(20, 100, 5),
    SegmentFacts(30, 100, 2),
    SegmentFacts(30, 0, 0),
]


@pytest.mark.parametrize(
    ("settings", "start", "high_watermark", "expected"),
    [
        ({"retention_ms": -1}, 9, 30, []),
        ({}, 10, 30, [Reason.LOG_START]),
        ({"retention_ms": 5}, 0, 30, [Reason.AGE]),
        ({"retention_ms": 4}, 0, 30, [Reason.AGE] * 3),
        ({"retention_ms": 0}, 0, 29, [Reason.AGE] * 2),
        ({"retention_bytes": 101}, 0, 30, [Reason.SIZE]),
        ({"retention_bytes": 100}, 10, 30, [Reason.LOG_START, Reason.SIZE]),
        ({"retention_bytes": 0}, 0, 30, [Reason.SIZE] * 3),
        ({"retention_bytes": 0, "retention_ms": 0, "cleanup_policy": {"compact"}}, 0, 30, []),
    ],
)
def test_retention_stops_at_the_first_segment_to_keep(
    settings: dict[str, Any], start: int, high_watermark: int, expected: list[Reason]
) -> None:
    config = LogConfig(**settings)
    found = deletable(
        SEGMENTS, config, now_ms=10, high_watermark=high_watermark, log_start_offset=start
    )
    assert found == expected
