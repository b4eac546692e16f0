"""Up to which time a task has received a partition in which transactions are open."""

from __future__ import annotations

from math import inf

from hypothesis import given
from hypothesis import strategies as st

from flowlog.streams.progress.input_progress import InputProgress


@given(st.lists(st.tuples(st.integers(0, 3), st.integers(0, 4)), min_size=1))
def test_a_partition_is_complete_up_to_the_last_time_whose_records_are_all_received(
    steps: list[tuple[int, int]],
) -> None:
    partition, ends, end, received = InputProgress(), [], 0, 0
    for now_s, (written, read) in enumerate(steps):
        end += written
        ends.append(end)
        partition.sample(end, now_s, confirmed_s=now_s)
        received = min(end, received + read)
        partition.note_end(received)
        reached = [time_s for time_s, one in enumerate(ends) if one <= received]
        assert partition.complete_s == max(reached, default=-inf)
        assert partition.is_behind == (received < end)
        assert partition.behind_s(now_s) == now_s - max(reached, default=0)


def test_records_that_were_truncated_are_not_waited_for() -> None:
    partition = InputProgress()
    partition.note_end(5)
    partition.sample(9, 1.0, confirmed_s=1.0)
    partition.sample(5, 2.0, confirmed_s=2.0)
    assert (partition.complete_s, partition.is_behind) == (2.0, False)


def test_a_partition_is_silent_once_its_leader_has_had_nothing_new_for_the_wait() -> None:
    partition = InputProgress()
    partition.wait_s = 10
    partition.note_arrival(5, 0.0)
    partition.sample(5, 60.0, confirmed_s=9.9)
    assert not partition.is_silent, "the worker was frozen, and the answer is old"
    partition.sample(5, 60.0, confirmed_s=10.0)
    assert partition.is_silent
    partition.sample(6, 61.0, confirmed_s=60.0)
    partition.sample(6, 99.0, confirmed_s=99.0)
    assert not partition.is_silent, "a transaction hides a record"


def test_a_silence_goes_on_after_a_restart_unless_records_came_meanwhile() -> None:
    for end_offset in 5, 6:
        partition = InputProgress()
        partition.received_offset, partition.was_silent = 5, True
        partition.sample(end_offset, 0.0, confirmed_s=0.0)
        assert partition.is_silent == (end_offset == 5)
