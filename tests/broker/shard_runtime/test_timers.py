"""When the timers of shards run, on a virtual clock."""

from __future__ import annotations

from unittest.mock import Mock

import anyio
import pytest
import trio.testing

from flowlog.broker.shard_runtime.runtime import ShardState
from flowlog.broker.shard_runtime.shards import FAILED_TIMER_PAUSE_S, READ_FIRST_S, Shards


@pytest.mark.parametrize(
    ("fails", "second_s"), [(False, 1.01), (True, 1 + FAILED_TIMER_PAUSE_S + READ_FIRST_S)]
)
def test_timers_pause_only_after_a_failure(fails: bool, second_s: float, task_failures) -> None:
    """Without the pause, a timer that always fails would block the loop. A late one reads first."""
    deadlines, ran_at = [1000, 1010, None], []

    def on_timer() -> None:
        deadlines.pop(0)
        ran_at.append(anyio.current_time())
        if fails:
            raise RuntimeError("a bug")

    async def run() -> None:
        clock = Mock(monotonic_ms=lambda: round(anyio.current_time() * 1000))
        shards = Shards("topic", clock=clock, new_machine=Mock(), open_log=Mock())
        machine = Mock(next_deadline_ms=lambda: deadlines[0])
        shards._shards[0] = Mock(machine=machine, on_timer=on_timer, state=ShardState.ACTIVE)
        with anyio.move_on_after(60):
            await shards.run()

    trio.run(run, clock=trio.testing.MockClock(autojump_threshold=0))
    assert ran_at == pytest.approx([1, second_s])
    assert task_failures.pop("a timer of topic", 0) == 2 * fails
