"""Up to which time a task has received a partition in which transactions are open."""

from __future__ import annotations

from math import inf

from hypothesis import given
from hypothesis import strategies as st

from flowlog.streams.progress.input_progress import SAMPLES_MAX, InputProgress


@given(st.lists(st.tuples(st.integers(0, 3), st.integers(0, 4)), min_size=1))
def test_a_partition_is_complete_up_to_the_last_time_whose_records_are_all_received(
    steps: list[tuple[int, int]],
) -> None:
    partition, ends, end, received = InputProgress(), [], 0, 0
    for now_s, (written, read) in enumerate(steps):
        end += written
        ends.append(end)
        partition.sample(end, now_s, fetched_s=now_s)
        received = min(end, received + read)
        partition.note_end(received)
        reached = [time_s for time_s, one in enumerate(ends) if one <= received]
        assert partition.complete_s == max(reached, default=-inf)
        assert partition.is_behind == (received < end)
        assert partition.lag_s == now_s - max(reached, default=0)


def test_records_that_were_truncated_are_not_waited_for() -> None:
    partition = InputProgress()
    partition.note_end(5)
    partition.sample(9, 1.0, fetched_s=1.0)
    partition.sample(5, 2.0, fetched_s=2.0)
    assert (partition.complete_s, partition.is_behind) == (2.0, False)


def test_on_a_long_backlog_that_time_is_late_but_never_early() -> None:
    partition, count = InputProgress(), 3 * SAMPLES_MAX
    for offset in range(1, count + 1):
        partition.sample(offset, offset, fetched_s=offset)
    partition.note_end(count - 1)
    assert partition.complete_s == SAMPLES_MAX - 1
    partition.note_end(count)
    assert partition.complete_s == count
