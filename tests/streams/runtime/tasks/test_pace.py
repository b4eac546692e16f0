"""How many messages a task gets at a time."""

from __future__ import annotations

from flowlog.streams.runtime.tasks.pace import FIRST, MOMENT_S, MOST, Pace
from flowlog.streams.topology.topology import TaskId

TASK = TaskId(0, 0)


def test_slow_steps_get_small_batches_and_quick_ones_large() -> None:
    pace = Pace()
    assert pace.limit(TASK) == 1, "nobody knows yet how long a record takes"
    pace.note(TASK, 100, 3.0)
    assert pace.limit(TASK) == 3
    for _ in range(10):
        pace.note(TASK, pace.limit(TASK), 0.001)
    assert pace.limit(TASK) == MOST


def test_after_a_slow_batch_the_next_may_be_slow_too() -> None:
    pace = Pace()
    assert not pace.is_slow(TASK)
    pace.note(TASK, 1, 61.0)
    assert pace.is_slow(TASK)
    pace.note(TASK, 1, 0.1)
    assert not pace.is_slow(TASK)


def test_a_batch_waits_for_async_calls_about_four_times_as_long_as_its_slowest() -> None:
    pace = Pace()
    for _ in range(9):
        pace.note(TASK, pace.limit(TASK), 0.0)
    pace.note_wait(TASK, 1, 10.0, call_s=10.0)
    assert pace.limit(TASK) == 4
    pace.note_wait(TASK, 4, 10.0, call_s=10.0)
    assert pace.limit(TASK) == 16, "they ran at the same time"
    pace.note_wait(TASK, 1, 10.0, call_s=10.0)
    assert pace.limit(TASK) == 16, "there was no more input"
    pace.note_wait(TASK, 16, 160.0, call_s=10.0)
    assert pace.limit(TASK) == 4, "they ran one after the other"


def test_a_full_batch_grows_if_the_larger_one_would_still_be_quick() -> None:
    for count, share, limit in [(FIRST, 0.24, 4 * FIRST), (FIRST, 0.25, FIRST), (0, 0.1, FIRST)]:
        pace = Pace()
        pace.note(TASK, count, share * MOMENT_S)
        assert pace.limit(TASK) == limit


def test_the_rate_follows_a_task_that_gets_slower_in_short_turns() -> None:
    pace, task = Pace(), TaskId(0, 0)
    assert pace.rate(task) == 0
    pace.note(task, 1_000, 0.01)
    for _ in range(1_000):
        pace.note(task, 1, 0.01)
    assert round(pace.rate(task)) == 100
