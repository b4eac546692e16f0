"""`result_of`, on both event loops."""

import threading

import anyio
import pytest

from flowlog.base.awaiting import result_of
from flowlog.base.background import new_future


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_a_wait_that_times_out_or_is_cancelled_leaves_the_result_to_the_next(backend):
    future = new_future()

    async def program():
        for timeout_s in -1, 0.001:
            with pytest.raises(TimeoutError):
                await result_of(future, timeout_s)
        with anyio.move_on_after(0.001):
            await result_of(future)
        threading.Timer(0.01, future.set_result, [7]).start()
        return await result_of(future, 60)

    assert anyio.run(program, backend=backend) == 7


def test_a_result_may_come_after_the_loop_has_closed(caplog):
    future = new_future()
    with pytest.raises(TimeoutError):
        anyio.run(result_of, future, 0)
    future.set_result(7)
    assert caplog.records == []
