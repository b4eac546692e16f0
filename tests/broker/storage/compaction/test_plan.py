"""Which range of a log is compacted, when, and how fast."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from flowlog.broker.storage.compaction import worker
from flowlog.broker.storage.compaction.plan import DirtyRange, find_dirty, is_due
from flowlog.broker.storage.log_config import LogConfig


@pytest.mark.parametrize(
    ("cleaned_to", "stable", "settings", "expected"),
    [
        (0, 6, {}, (0, 6, 0, 3, False)),
        (2, 4, {}, (2, 4, 1, 1, False)),
        (3, 5, {}, (3, 5, 1, 2, False)),
        (7, 6, {}, (0, 6, 0, 3, False)),
        (5, 5, {}, None),
        (6, 6, {}, None),
        (0, 0, {}, None),
        (0, 6, {"min_compaction_lag_ms": 10}, (0, 4, 0, 2, False)),
        (0, 6, {"min_compaction_lag_ms": 11}, (0, 2, 0, 1, False)),
        (2, 6, {"max_compaction_lag_ms": 10}, (2, 6, 1, 2, False)),
        (2, 6, {"max_compaction_lag_ms": 9}, (2, 6, 1, 2, True)),
    ],
)
def test_the_dirty_range_ends_at_unstable_or_recent_records(
    memory_home: Any,
    make_batch: Callable[..., bytes],
    cleaned_to: int,
    stable: int,
    settings: dict[str, Any],
    expected: Any,
) -> None:
    log = memory_home.open(config=LogConfig(**settings))
    for timestamp_ms, now_ms in (0, 0), (5, 20), (40, 20):  # The later of the two counts.
        batch = make_batch(2, timestamp_ms=timestamp_ms)
        log.append_as_leader(batch, leader_epoch=0, now_ms=now_ms)
        log.roll()
    log.cleaned_to, size = cleaned_to, len(make_batch(2))
    if expected is not None:
        first, end, clean_count, dirty_count, is_overdue = expected
        expected = DirtyRange(first, end, clean_count * size, dirty_count * size, is_overdue)
    assert find_dirty(log, stable, 30) == expected


def test_compaction_is_due_by_ratio_or_by_lag() -> None:
    assert is_due(DirtyRange(0, 1, 50, 50, False), LogConfig())
    assert not is_due(DirtyRange(0, 1, 51, 50, False), LogConfig())
    assert is_due(DirtyRange(0, 1, 51, 50, True), LogConfig())


def test_the_cleaner_is_throttled_and_stops_with_the_broker(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sleeps: list[float] = []
    monkeypatch.setattr(
        worker, "time", Mock(monotonic=lambda: 8 + sum(sleeps), sleep=sleeps.append)
    )
    worker.Pacer(0)(10**9)
    pace = worker.Pacer(1000)
    for size_bytes in (5, 495, 250, 9000):
        pace(size_bytes)
    assert sleeps == [0.5, 0.25, worker.LONGEST_SLEEP_S]
    monkeypatch.setattr(worker, "os", Mock(getppid=lambda: -1))
    with pytest.raises(worker.ParentGoneError):
        pace(1)
