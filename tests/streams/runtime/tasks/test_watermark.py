"""Up to which time a task has received a partition in which transactions are open."""

from __future__ import annotations

from math import inf

from hypothesis import given
from hypothesis import strategies as st

from flowlog.streams.runtime.tasks.watermark import SAMPLES_MAX, Watermark


@given(st.lists(st.tuples(st.integers(0, 3), st.integers(0, 4)), min_size=1))
def test_the_watermark_is_the_last_time_whose_records_are_all_received(
    steps: list[tuple[int, int]],
) -> None:
    watermark, ends, end, received = Watermark(), [], 0, 0
    for now_s, (written, read) in enumerate(steps):
        end += written
        ends.append(end)
        watermark.sample(end, now_s)
        received = min(end, received + read)
        watermark.receive(received)
        reached = [time_s for time_s, one in enumerate(ends) if one <= received]
        assert watermark.time_s == max(reached, default=-inf)
        assert watermark.is_behind == (received < end)
        assert watermark.lag_s == now_s - max(reached, default=0)


def test_records_that_were_truncated_are_not_waited_for() -> None:
    watermark = Watermark()
    watermark.receive(5)
    watermark.sample(9, 1.0)
    watermark.sample(5, 2.0)
    assert (watermark.time_s, watermark.is_behind) == (2.0, False)


def test_on_a_long_backlog_the_watermark_is_late_but_never_early() -> None:
    watermark, count = Watermark(), 3 * SAMPLES_MAX
    for offset in range(1, count + 1):
        watermark.sample(offset, offset)
    watermark.receive(count - 1)
    assert watermark.time_s == SAMPLES_MAX - 1
    watermark.receive(count)
    assert watermark.time_s == count
