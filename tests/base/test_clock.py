"""The time by which old things expire."""

from __future__ import annotations

import pytest

from flowlog.base.clock import JUMP_MS, PATIENCE_MS, ExpiryTime

START_MS = 1_700_000_000_000
MINUTE_MS = 60_000


@pytest.fixture
def expiry() -> ExpiryTime:
    expiry = ExpiryTime()
    assert expiry.at(now_ms=START_MS, monotonic_ms=0) == START_MS
    return expiry


def test_time_goes_on_as_the_calendar_does_also_where_it_is_corrected(expiry: ExpiryTime) -> None:
    for error_ms in (0, 500, JUMP_MS - 1, -3 * JUMP_MS, -3 * JUMP_MS + 7):
        now_ms = START_MS + MINUTE_MS + error_ms
        assert expiry.at(now_ms=now_ms, monotonic_ms=MINUTE_MS) == now_ms


def test_a_jump_that_is_taken_back_never_counts(expiry: ExpiryTime) -> None:
    for minute in (1, 5, 59):
        steady_ms = minute * MINUTE_MS
        wrong_ms = START_MS + steady_ms + 365 * JUMP_MS
        assert expiry.at(now_ms=wrong_ms, monotonic_ms=steady_ms) == START_MS + steady_ms
    steady_ms = 2 * PATIENCE_MS
    right_ms = START_MS + steady_ms
    assert expiry.at(now_ms=right_ms, monotonic_ms=steady_ms) == right_ms
    wrong_ms = right_ms + JUMP_MS
    assert expiry.at(now_ms=wrong_ms, monotonic_ms=steady_ms) == right_ms, "it begins anew"


def test_a_jump_that_lasts_counts_after_an_hour(expiry: ExpiryTime) -> None:
    ahead_ms = START_MS + 10 * JUMP_MS
    assert expiry.at(now_ms=ahead_ms, monotonic_ms=0) == START_MS
    last_ms = PATIENCE_MS - 1
    assert expiry.at(now_ms=ahead_ms + last_ms, monotonic_ms=last_ms) == START_MS + last_ms
    now_ms = ahead_ms + PATIENCE_MS
    assert expiry.at(now_ms=now_ms, monotonic_ms=PATIENCE_MS) == now_ms
