"""The pool on its real thread. Each call ends when the test says so."""

import asyncio
import queue
import random
import threading
from types import SimpleNamespace

import pytest

from flowlog.streams.runtime.calls.call_pool import Call, Caller, CallPool
from flowlog.streams.runtime.steps.async_stage import may_suspend
from flowlog.streams.transports.memory.cluster import VirtualClock

WAIT_S = 30


class Step(SimpleNamespace):
    __hash__ = object.__hash__


class Bench(CallPool):
    def __init__(self, concurrency):
        super().__init__(VirtualClock())
        self.step = Step(name="step", concurrency=concurrency)
        self.started, self.ended = queue.Queue(), queue.Queue()
        self._gates = {}
        self._callers = {}

    async def _function(self, name):
        gate = self._gates[name] = asyncio.Event()
        self.started.put(name)
        await gate.wait()
        return name

    def _note_end(self, call):
        super()._note_end(call)
        self.ended.put(call)

    def add(self, *names, ordering_key=None, task=0, function=None):
        caller = Caller(self.step, task, function or self._function)
        caller = caller if function else self._callers.setdefault(task, caller)
        calls = [Call(caller, ordering_key, (name,)) for name in names]
        self.start(calls)
        return calls

    def end(self, name):
        self._loop.call_soon_threadsafe(self._gates[name].set)
        assert self.ended.get(timeout=WAIT_S).result == name

    def new_starts(self):
        """All calls that have started since the last look, once the pool has nothing to do."""

        async def settle():
            for _ in range(5):
                await asyncio.sleep(0)

        asyncio.run_coroutine_threadsafe(settle(), self._loop).result(WAIT_S)
        return [self.started.get() for _ in range(self.started.qsize())]


@pytest.fixture
def bench():
    pools = []
    yield lambda concurrency: pools.append(Bench(concurrency)) or pools[-1]
    for pool in pools:
        pool.close()


def test_only_a_function_with_an_await_needs_the_pool():
    async def waits():
        await asyncio.sleep(0)

    async def never_waits():
        return 1

    assert may_suspend(waits)
    assert not may_suspend(never_waits)


def test_a_call_starts_when_a_place_is_free_although_an_earlier_one_still_runs(bench):
    pool = bench(2)
    slow, *_ = pool.add("slow", "a", "b", "c")
    assert pool.new_starts() == ["slow", "a"]
    pool.end("a")
    assert pool.new_starts() == ["b"]
    pool.end("b")
    assert pool.new_starts() == ["c"]
    assert pool.oldest()[0] is slow


def test_a_call_passes_those_that_wait_for_their_key(bench):
    pool = bench(2)
    pool.add("a1", "a2", ordering_key="a")
    pool.add("b1", ordering_key="b")
    pool.add("c1", ordering_key="c")
    assert pool.new_starts() == ["a1", "b1"]
    pool.end("a1")
    assert pool.new_starts() == ["a2"], "the oldest goes first: commits wait for it"


def test_tasks_take_turns(bench):
    pool = bench(1)
    pool.add(*range(100), task=0)
    pool.add("quiet", task=1)
    assert pool.new_starts() == [0]
    pool.end(0)
    assert pool.new_starts() == [1]
    pool.end(1)
    assert pool.new_starts() == ["quiet"]


@pytest.mark.parametrize("seed", range(10))
def test_all_places_are_used_that_the_keys_allow(bench, seed):
    draw = random.Random(seed)
    pool, ordering_keys, running, left = bench(draw.randint(1, 6)), {}, set(), []
    for number in range(60):
        if running and draw.random() < 0.5:
            pool.end(name := draw.choice(sorted(running)))
            running.remove(name), left.remove(name)
        else:
            ordering_keys[number] = draw.choice([None, "a", "b", "c"])
            left.append(number)
            pool.add(number, ordering_key=ordering_keys[number], task=draw.randrange(3))
        running.update(pool.new_starts())
        allowed = {
            n
            for n in left
            if ordering_keys[n] is None
            or n == next(m for m in left if ordering_keys[m] == ordering_keys[n])
        }
        assert running <= allowed
        assert len(running) == min(pool.step.concurrency, len(allowed))


def test_a_cancelled_call_keeps_its_key_until_it_has_cleaned_up(bench):
    pool = bench(4)

    async def cleans_up(name):
        try:
            await pool._function(name)
        finally:
            await pool._function("cleanup")

    first = pool.add("first", "never", ordering_key="a", function=cleans_up)
    assert pool.new_starts() == ["first"]
    pool.cancel(first)
    pool.add("redone", ordering_key="a")
    assert pool.new_starts() == ["cleanup"]
    pool._loop.call_soon_threadsafe(pool._gates["cleanup"].set)
    assert pool.new_starts() == ["redone"]


def test_a_call_that_cancels_itself_does_not_cancel_the_next(bench):
    pool = bench(1)

    async def cancels(name):
        asyncio.current_task().cancel()
        await asyncio.sleep(0)

    [first] = pool.add("first", function=cancels)
    pool.add("next")
    assert pool.ended.get(timeout=WAIT_S) is first
    assert isinstance(first.result, Exception), "`on_error=` applies to it"
    assert pool.new_starts() == ["next"]
    pool.end("next")


def test_closing_cancels_the_calls_and_lets_them_clean_up(bench):
    pool, cleaned = bench(1), threading.Event()

    async def hangs(name):
        try:
            await pool._function(name)
        finally:
            await asyncio.sleep(0)
            cleaned.set()

    pool.add("running", "waiting", function=hangs)
    assert pool.new_starts() == ["running"]
    pool.close()
    assert cleaned.is_set()
    assert pool.started.empty()


def test_a_call_does_not_run_while_it_sits_out_a_pause(bench):
    pool, pause_end = bench(1), asyncio.Event()
    pool.step.options = SimpleNamespace(rate_per_s=None)
    pool.sleep = lambda duration_s: pause_end.wait()

    async def refused_once(name):
        pool.pause(pool.step, 100, "away")
        await pool.wait_for_turn(pool.step)
        await pool._function(name)

    [call] = pool.add("a", function=refused_once)
    assert pool.new_starts() == []
    pool._clock.advance(100)
    assert pool.oldest() == (None, 0)

    pool._loop.call_soon_threadsafe(pause_end.set)
    assert pool.new_starts() == ["a"]
    pool._clock.advance(40)
    assert pool.oldest() == (call, pytest.approx(40))
