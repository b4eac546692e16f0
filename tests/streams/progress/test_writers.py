"""The progress of a repartition topic's writers, and the signatures on their records."""

from __future__ import annotations

import pytest

from flowlog.streams.progress.marks import (
    AT_END,
    BEHIND,
    EVERYTHING,
    HOLDING,
    IDLE,
    UNKNOWN_WRITER,
    pack_mark,
    signature,
    take_signature,
)
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.progress.writers import Writers
from flowlog.streams.transports.memory.log import Message


def mark(writer: int, time_ms: int, state: int = BEHIND, offset: int = 0) -> Message:
    return Message("t", 0, offset, (None, pack_mark(writer, time_ms, state), time_ms, None, None))


@pytest.mark.parametrize(
    ("sent", "writer", "value"),
    [
        (b"v" + signature(258), 258, b"v"),
        (b"unsigned", UNKNOWN_WRITER, b"unsigned"),
        (None, UNKNOWN_WRITER, None),
    ],
)
def test_a_signature_is_read_and_removed(
    sent: bytes | None, writer: int, value: bytes | None
) -> None:
    message = Message("t", 0, 0, (b"k", sent, 0, None, None))
    assert (take_signature(message), message.value()) == (writer, value)


def test_the_slowest_writer_sets_the_progress() -> None:
    writers = Writers(2)
    assert (writers.until_ms, writers.slowest()) == (-1, [0, 1])
    for message in (mark(0, 5), mark(1, 7), mark(1, 9)):
        writers.note(message)
    assert (writers.until_ms, writers.slowest()) == (5, [0])
    writers.give_up(0)
    assert writers.until_ms == 9
    writers.note(mark(1, 9, AT_END))
    assert (writers.until_ms, writers.slowest()) == (EVERYTHING, [])


def test_writers_of_added_partitions_are_waited_for() -> None:
    writers = Writers(1)
    writers.note(mark(2, 5))
    writers.doubt(1 << 4, 0)
    assert writers.slowest() == [0, 1, 3, 4]


def test_an_end_mark_counts_only_from_the_offset_where_the_backlog_was_seen() -> None:
    writers = Writers(1)
    writers.doubt(1, 3)
    writers.note(mark(0, 5, AT_END, offset=2))
    assert writers.until_ms == 5
    writers.note(mark(0, 5, AT_END, offset=3))
    assert writers.until_ms == EVERYTHING


def test_a_commit_keeps_which_writers_have_finished() -> None:
    writers, restored = Writers(6), Writers(6)
    for message in (mark(0, 5, AT_END), mark(1, 5), mark(4, 5, AT_END)):
        writers.note(message)
    restored.restore_finished(writers.pack_finished())
    assert (restored.until_ms, restored.slowest()) == (-1, [1, 2, 3, 5])


def test_each_writer_has_its_own_timeout_which_a_mark_or_a_break_in_the_wait_renews() -> None:
    writers = Writers(3)
    assert writers.wait_for([0, 1, 2], 100) == []
    writers.note(mark(0, 5))
    assert writers.wait_for([0, 1], 101) == []
    assert writers.wait_for([0, 1, 2], 99.9 + TIMING.patience_s) == []
    assert writers.wait_for([0, 1, 2], 100 + TIMING.patience_s) == [1]


@pytest.mark.parametrize("state", [BEHIND, HOLDING])
@pytest.mark.parametrize(("time_ms", "restored_ms"), [(0, 100), (101, 101), (107, 104), (108, 108)])
def test_a_commit_rounds_a_writers_lead_down_to_a_power_of_two(
    state: int, time_ms: int, restored_ms: int
) -> None:
    before, after = Writers(1), Writers(1)
    before.note(mark(0, time_ms, state))
    after.restore_times(before.pack_times(100), 100)
    assert (after.time_ms, after.has_holding) == (restored_ms, state == HOLDING)


@pytest.mark.parametrize("state", [IDLE, HOLDING])
def test_a_doubt_ends_with_the_first_newer_mark(state: int) -> None:
    writers = Writers(1)
    writers.note(mark(0, 5, state))
    writers.doubt(1, 3)
    for offset in 2, 3:
        assert writers.has_busy
        assert writers.rows[0].is_doubted
        writers.note(mark(0, 5, state, offset))
    assert (writers.has_busy, writers.rows[0].is_doubted) == (False, False)


@pytest.mark.parametrize(("older", "newer"), [(AT_END, IDLE), (IDLE, BEHIND)])
def test_a_mark_that_was_overtaken_does_not_replace_the_newer_one(older: int, newer: int) -> None:
    writers = Writers(1)
    writers.note(mark(0, 5, newer, offset=2), is_sorted=True)
    writers.note(mark(0, 5, older, offset=1), is_sorted=True)
    assert writers.has_busy == (newer == BEHIND)
