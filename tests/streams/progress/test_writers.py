"""The progress of a repartition topic's writers, and the signatures on their records."""

from __future__ import annotations

import pytest

from flowlog.streams.progress.watermarks import (
    BUSY,
    EVERYTHING,
    FILTERING,
    HOLDING,
    IDLE,
    UNKNOWN_WRITER,
    pack_watermark,
    signature,
    take_signature,
)
from flowlog.streams.progress.writers import Writers
from flowlog.streams.transports.memory.log import Message


def watermark(writer: int, time_ms: int, state: int = BUSY, offset: int = 0) -> Message:
    return Message(
        "t", 0, offset, (None, pack_watermark(writer, time_ms, state), time_ms, None, None)
    )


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


def test_the_slowest_writer_that_is_not_idle_sets_the_limit() -> None:
    writers = Writers(2)
    assert (writers.limit_ms, writers.slowest()) == (-1, 0)
    for message in (watermark(0, 5), watermark(1, 7), watermark(1, 9)):
        writers.note(message)
    assert (writers.limit_ms, writers.slowest(), writers.passed) == (5, 0, 0)
    writers.note(watermark(0, 5, IDLE))
    assert (writers.limit_ms, writers.slowest(), writers.passed) == (9, 1, 0b01)
    writers.note(watermark(1, 9, IDLE))
    assert (writers.limit_ms, writers.slowest(), writers.has_input) == (EVERYTHING, None, False)


def test_a_writer_that_filters_all_its_input_lets_time_go_as_far_as_that_input() -> None:
    writers = Writers(1)
    writers.note(Message("t", 0, 0, (None, pack_watermark(0, 5, FILTERING), 70, None, None)))
    assert (writers.limit_ms, writers.passed, writers.has_input) == (70, 1, True)


@pytest.mark.parametrize("state", [2, 4])
def test_the_states_of_earlier_releases_mean_busy(state: int) -> None:
    writers = Writers(1)
    writers.note(watermark(0, 5, state))
    assert (writers.limit_ms, writers.has_busy) == (5, True)


def test_writers_of_added_partitions_are_waited_for() -> None:
    writers = Writers(1)
    writers.note(watermark(0, 9))
    writers.note(watermark(2, 5))
    assert (writers.limit_ms, writers.slowest()) == (-1, 1)


@pytest.mark.parametrize("state", [BUSY, HOLDING])
@pytest.mark.parametrize(("time_ms", "restored_ms"), [(0, 100), (101, 101), (107, 104), (108, 108)])
def test_a_commit_rounds_a_writers_lead_down_to_a_power_of_two(
    state: int, time_ms: int, restored_ms: int
) -> None:
    before, after = Writers(1), Writers(1)
    before.note(watermark(0, time_ms, state))
    after.restore_times(before.pack_times(100), 100)
    assert (after.limit_ms, after.has_holding) == (restored_ms, state == HOLDING)


@pytest.mark.parametrize(("older", "newer"), [(BUSY, IDLE), (IDLE, BUSY)])
def test_a_watermark_that_was_overtaken_does_not_replace_the_newer_one(
    older: int, newer: int
) -> None:
    writers = Writers(1)
    writers.note(watermark(0, 5, newer, offset=2))
    writers.note(watermark(0, 5, older, offset=1))
    assert writers.has_busy == (newer == BUSY)
