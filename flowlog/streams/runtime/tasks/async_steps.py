"""Runs `async def` steps: inline if they never suspend, otherwise on an event loop.

The loop runs in its own thread for the worker's lifetime. Results come back in input order, so
outputs stay ordered and a commit never passes an unfinished record.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import dis
import threading
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from inspect import CO_COROUTINE
from itertools import chain
from typing import Any, Final

from flowlog.streams.errors import TableMovingError
from flowlog.streams.records import UNSET

from .pulse import Pulse

AsyncFunction = Callable[..., Coroutine[Any, Any, Any]]
Call = tuple[bytes | None, tuple[Any, ...]]
"""The key of the record, for order, and the function's arguments."""

_SUSPENDING: Final = {"GET_AWAITABLE", "GET_AITER", "GET_ANEXT", "BEFORE_ASYNC_WITH", "SEND"}
_NEED_A_LOOP: Final = {"create_task", "ensure_future", "get_event_loop", "get_running_loop"}
STOP_WAIT_S: Final = 5.0
CHECK_S: Final = 0.25
_THREAD: Final = "flowlog-async-steps"


def may_suspend(function: AsyncFunction) -> bool:
    """Whether the function's code has an `await`, `async for` or `async with`, or needs a loop."""
    code = getattr(function, "__code__", None)
    if (
        code is None
        or not code.co_flags & CO_COROUTINE
        or not _NEED_A_LOOP.isdisjoint(code.co_names)
    ):
        return True
    return any(instruction.opname in _SUSPENDING for instruction in dis.get_instructions(code))


def is_in_step() -> bool:
    """Whether the caller runs in an async step of a worker."""
    return threading.current_thread().name == _THREAD


@dataclass(frozen=True, slots=True)
class Concurrency:
    """How many calls run concurrently, and whether calls for the same key are serialized.

    Calls for records without a key are never serialized.
    """

    calls: int
    by_key: bool

    def widen(self, limit: int, messages: Sequence[Any]) -> int:
        """How many of the next messages can run in the time of `limit` sequential calls.

        Args:
            messages: the next ones, at most one for each call.
        """
        counts: Counter[bytes] = Counter()
        for index, message in enumerate(messages):
            key = message.key() if self.by_key else None
            if key is not None:
                counts[key] += 1
                if counts[key] > limit:
                    return max(limit, index)
        return max(limit, self.calls)


class AsyncRunner:
    """An event loop in a thread, started with the first call that needs it."""

    def __init__(self, pulse: Pulse | None = None) -> None:
        self._pulse = pulse or Pulse()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._exit: BaseException | None = None
        """What `sys.exit` raised in an asyncio task that a step started."""
        self.awaited: AsyncFunction | None = None
        """The function whose calls are running."""

    def run(
        self, function: AsyncFunction, calls: Sequence[Call], concurrency: Concurrency
    ) -> list[Any]:
        """Results or exceptions, in the order of the calls."""
        batch = _Batch(function, calls)
        running = asyncio.run_coroutine_threadsafe(batch.run(concurrency), self._started())
        self.awaited, done_count = function, 0
        try:
            while not concurrent.futures.wait([running], CHECK_S).done:
                if self._exit is not None:
                    break
                if batch.done_count > done_count:
                    done_count = batch.done_count
                    self._pulse.beat()
        except BaseException:  # The pulse has ended the batch.
            batch.is_ended = True
            concurrent.futures.wait([running])  # Calls for one key must not overlap with the redo.
            raise
        finally:
            self.awaited = None
        if self._exit is not None:
            batch.is_ended = True
            error, self._exit = self._exit, None
            raise error
        running.result()
        return batch.results

    def run_at_once(self, function: AsyncFunction, calls: Sequence[Call]) -> list[Any]:
        """Results or exceptions of calls to a function that never suspends."""
        results: list[Any] = []
        for _, arguments in calls:
            if self._pulse.is_due:
                self._pulse.beat()
            coroutine = function(*arguments)
            try:
                coroutine.send(None)
            except StopIteration as stop:
                results.append(stop.value)
            except BaseException as error:  # The stage applies `on_error=` to it, or raises it.
                results.append(_as_result(error))
            else:
                raise AssertionError(f"{function} suspended without an await")
        return results

    def close(self) -> None:
        """Stop the loop and wait for its thread."""
        if self._loop is not None and self._thread is not None:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join(STOP_WAIT_S)
            self._loop.close()
            self._loop = self._thread = None

    def _started(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            self._loop = asyncio.new_event_loop()
            self._thread = threading.Thread(
                target=self._serve, args=(self._loop,), name=_THREAD, daemon=True
            )
            self._thread.start()
        return self._loop

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        while True:
            try:
                return loop.run_forever()
            except (SystemExit, KeyboardInterrupt) as error:  # asyncio lets these end its loop.
                self._exit = error


class _Batch:
    """The calls of one step for a batch of records."""

    def __init__(self, function: AsyncFunction, calls: Sequence[Call]) -> None:
        self.results: list[Any] = [UNSET] * len(calls)
        self.done_count = 0
        self.is_ended = False
        """Set by the task thread: start no more calls."""
        self._function = function
        self._calls = calls

    async def run(self, concurrency: Concurrency) -> None:
        queues: dict[Any, list[int]] = {}
        for index, (key, _) in enumerate(self._calls):
            waits = concurrency.by_key and key is not None
            queues.setdefault(key if waits else index, []).append(index)
        waiting = iter(queues.values())
        count = min(concurrency.calls, len(queues))
        await asyncio.gather(*(self._work(chain.from_iterable(waiting)) for _ in range(count)))

    async def _work(self, indexes: Iterable[int]) -> None:
        for index in indexes:
            if self.is_ended:
                return
            try:
                self.results[index] = await self._function(*self._calls[index][1])
            except BaseException as error:  # Only the step itself can cancel this task.
                self.results[index] = _as_result(error)
            self.done_count += 1


def _as_result(error: BaseException) -> BaseException:
    """Make a cancellation an ordinary failure, and unwrap a task group's `TableMovingError`."""
    if isinstance(error, asyncio.CancelledError):
        return concurrent.futures.CancelledError(*error.args).with_traceback(error.__traceback__)
    while isinstance(error, ExceptionGroup) and (moving := error.subgroup(TableMovingError)):
        error = moving.exceptions[0]
    return error
