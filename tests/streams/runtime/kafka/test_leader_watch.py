"""When a consumer counts as cut off from a partition."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from flowlog.streams.runtime.kafka import leader_watch
from flowlog.streams.runtime.kafka.leader_watch import WARN_S, LeaderWatch

PART = ("in", 0)


@pytest.fixture
def unanswered(monkeypatch: pytest.MonkeyPatch) -> LeaderWatch:
    monkeypatch.setattr(leader_watch, "threading", Mock())
    return LeaderWatch(Mock())


def test_an_end_offset_that_moves_needs_no_answer(unanswered: LeaderWatch) -> None:
    assert not any(unanswered.find_cut_off([PART], {PART: end}, end / 2) for end in range(9))
    assert unanswered.find_cut_off([PART], {PART: 8}, 4.5) == {PART}


def test_an_end_offset_that_moved_during_a_long_step_may_be_old(unanswered: LeaderWatch) -> None:
    assert not unanswered.find_cut_off([PART], {PART: 1}, 0)
    assert unanswered.find_cut_off([PART], {PART: 2}, 10) == {PART}


def test_a_long_wait_is_logged(unanswered: LeaderWatch, caplog: pytest.LogCaptureFixture) -> None:
    for now_s in range(int(WARN_S) + 2):
        assert not caplog.messages
        unanswered.find_cut_off([PART], {PART: 1}, now_s)
    assert "nothing could be fetched from in-0" in caplog.text


def test_a_partition_whose_fetches_fail_is_cut_off(unanswered: LeaderWatch) -> None:
    assert not unanswered.find_cut_off([PART], {PART: 1}, 0)
    assert unanswered.find_cut_off([PART], {}, 1) == {PART}
    assert not unanswered.find_cut_off([], {}, 2), "it is paused or revoked"
