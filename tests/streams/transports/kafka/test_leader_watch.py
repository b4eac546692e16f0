"""When a consumer counts as cut off from a partition."""

from __future__ import annotations

from concurrent.futures import Future
from math import inf
from unittest.mock import Mock

import pytest

from flowlog.streams.transports.kafka import leader_watch
from flowlog.streams.transports.kafka.leader_watch import LeaderWatch
from flowlog.streams.transports.shared.group_input import WARN_S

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


def test_an_answer_confirms_an_end_offset_as_of_its_question(
    unanswered: LeaderWatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    future: Future[Mock] = Future()
    unanswered._admin = admin = Mock()
    admin.list_offsets.return_value = {Mock(topic="in", partition=0): future}
    monkeypatch.setattr(leader_watch, "time", Mock(monotonic=Mock(side_effect=[7.0, 8.0])))
    unanswered.find_cut_off([PART], {PART: 1}, 6)
    for _ in range(2):
        unanswered.ask_now([PART])
    assert (admin.list_offsets.call_count, unanswered.confirmed_s(PART, 1)) == (1, -inf)
    future.set_result(Mock(offset=2, leader_epoch=3))
    assert [unanswered.confirmed_s(PART, end) for end in (1, 2)] == [-inf, 7]


def test_an_end_offset_that_moves_is_confirmed_as_of_the_last_look(unanswered: LeaderWatch) -> None:
    for now_s, end, confirmed_s in (1, 5, -inf), (2, 5, -inf), (3, 6, 2), (4, 6, 2):
        unanswered.find_cut_off([PART], {PART: end}, now_s)
        assert unanswered.confirmed_s(PART, end) == confirmed_s
