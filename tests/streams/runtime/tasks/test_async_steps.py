from __future__ import annotations

import asyncio
import threading
from contextlib import closing

import pytest

from flowlog.streams.runtime.memory.log import Message
from flowlog.streams.runtime.tasks.async_steps import (
    AsyncRunner,
    Concurrency,
    may_suspend,
)
from flowlog.streams.runtime.tasks.inputs import Inputs, InputTopic
from flowlog.streams.runtime.tasks.pulse import Pulse


async def waits(value: int) -> int:
    await asyncio.sleep(0)
    return value


async def never_waits(value: int) -> int:
    return value


def test_a_function_without_an_await_never_suspends() -> None:
    assert may_suspend(waits)
    assert not may_suspend(never_waits)
    assert AsyncRunner().run_at_once(never_waits, [(None, (1,)), (b"k", (2,))]) == [1, 2]


def test_exceptions_stand_in_the_place_of_results() -> None:
    async def fails(value: int) -> int:
        await asyncio.sleep(0)
        if value == 2:
            raise ValueError(value)
        return value

    runner = AsyncRunner()
    try:
        results = runner.run(fails, [(None, (n,)) for n in (1, 2, 3)], Concurrency(2, by_key=False))
    finally:
        runner.close()
    assert results[0::2] == [1, 3]
    assert isinstance(results[1], ValueError)


@pytest.mark.parametrize("concurrency", [1, 4, 100])
def test_calls_of_one_key_run_one_after_the_other(concurrency: int) -> None:
    running: set[bytes] = set()

    async def alone(key: bytes, value: int) -> int:
        assert key not in running
        running.add(key)
        await asyncio.sleep(0.001)
        running.remove(key)
        return value

    calls = [(b"k%d" % (n % 3), (b"k%d" % (n % 3), n)) for n in range(12)]
    runner = AsyncRunner()
    try:
        results = runner.run(alone, calls, Concurrency(concurrency, by_key=True))
    finally:
        runner.close()
    assert results == list(range(12))


def test_calls_without_a_key_run_at_the_same_time() -> None:
    together = asyncio.Barrier(4)

    async def meets(value: int) -> int:
        async with asyncio.timeout(30):
            await together.wait()
        return value

    with closing(AsyncRunner()) as runner:
        results = runner.run(meets, [(None, (n,)) for n in range(8)], Concurrency(4, by_key=True))
    assert results == list(range(8))


def test_a_batch_that_is_ended_finishes_its_running_calls_and_starts_no_others() -> None:
    pulse, beaten, done = Pulse(), threading.Event(), list[int]()

    def end_batch() -> None:
        beaten.set()
        raise KeyError

    async def step(value: int) -> None:
        if value:
            assert await asyncio.to_thread(beaten.wait, 30)
            await asyncio.sleep(0.05)  # a slow step
        done.append(value)

    pulse.on_beat = end_batch
    with closing(AsyncRunner(pulse)) as runner:
        with pytest.raises(KeyError):
            runner.run(step, [(None, (n,)) for n in range(1_000)], Concurrency(2, by_key=False))
        assert 3 <= len(done) < 1_000
        assert sorted(done) == list(range(len(done)))


A, B, C, NONE = b"a", b"b", b"c", None


@pytest.mark.parametrize(
    ("keys", "limit", "count"),
    [
        pytest.param([NONE] * 9, 1, 4, id="no keys: a call for each"),
        pytest.param([A, B, C, NONE, A], 1, 4, id="other keys: a call for each"),
        pytest.param([A, A, B, C], 1, 1, id="one key: one after the other"),
        pytest.param([A, B, A, B], 1, 2, id="up to the first that would have to wait"),
        pytest.param([A, B, A, B, A], 2, 4, id="two of each key take as long as two of one"),
        pytest.param([A] * 9, 3, 3, id="never fewer than the limit"),
        pytest.param([A] * 9, 7, 7, id="never fewer than the limit, if it is high"),
    ],
)
def test_a_slow_step_gets_as_many_records_as_it_works_on_at_a_time(
    keys: list[bytes | None], limit: int, count: int
) -> None:
    messages = [Message("t", 0, n, (key, b"", 0, None, None)) for n, key in enumerate(keys)]
    inputs = Inputs([InputTopic("t", lambda message: 0)])
    inputs.add("t", messages)
    assert inputs.take(limit, Concurrency(4, by_key=True)) == ("t", messages[:count])


def test_without_order_a_slow_step_gets_a_record_for_each_call() -> None:
    messages = [Message("t", 0, n, (A, b"", 0, None, None)) for n in range(9)]
    assert Concurrency(4, by_key=False).widen(1, messages) == 4
