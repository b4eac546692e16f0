"""The stage of an `async def` step. Its results keep the order of their records."""

from __future__ import annotations

import dis
from collections.abc import Callable, Hashable, Sequence
from inspect import CO_COROUTINE
from typing import Any, Final

from flowlog.streams.context import Ctx
from flowlog.streams.errors import TableMovingError
from flowlog.streams.operators.rows import OnFailure
from flowlog.streams.records import Headers
from flowlog.streams.serdes.serde import STR
from flowlog.streams.topology.nodes import MapNode
from flowlog.streams.topology.topology import TaskId

from .call_pool import AsyncFunction, Call, Caller, CallPool, as_result
from .pulse import Pulse

PrepareSend = Callable[[Any, Any, Any, int, Headers | None, Any], Callable[[], object]]
"""Like `Send`, but it only encodes the record. It returns the function that adds it to the outputs."""

_SUSPENDING: Final = {"GET_AWAITABLE", "GET_AITER", "GET_ANEXT", "BEFORE_ASYNC_WITH", "SEND"}
_NEED_A_LOOP: Final = {"create_task", "ensure_future", "get_event_loop", "get_running_loop"}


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


class AsyncStage:
    """Starts a call for each row, and emits the results once all have ended.

    A function that never suspends is called on the task thread, without the pool.
    """

    def __init__(
        self,
        node: MapNode,
        task: TaskId,
        pool: CallPool,
        pulse: Pulse,
        *,
        prepare_send: PrepareSend,
        fail: OnFailure,
        then: Callable[[Sequence[Any]], None],
    ) -> None:
        self.inputs: Sequence[list[Any]] = ([],)
        self.node = node
        self.may_suspend = may_suspend(node.function.call)
        function = node.function.call
        if node.function.takes_context:
            function = _closing_context(function)
        self.caller = Caller(node, task, function)
        self.calls: list[Call] = []
        """For the first rows of `inputs`. `LookAhead` adds those that it has started."""
        self.is_waiting = False
        self.longest_s = 0.0
        """The duration of the slowest call that it last waited for."""
        self._done_count = 0
        self._pool = pool
        self._pulse = pulse
        self._prepare_send = prepare_send
        self._fail = fail
        self._then = then

    def process(self, stream_time_ms: int) -> None:
        """If `is_waiting` afterwards, call it again before any later stage gets its turn."""
        [rows] = self.inputs
        if not rows:
            return
        new = [self.new_call(*row[:4]) for row in rows[len(self.calls) :]]
        self.calls += new
        if self.may_suspend:
            self._pool.start(new)
        else:
            self._call_at_once(new)
        self.is_waiting = not self.are_calls_done()
        if not self.is_waiting:
            self._emit(rows)

    def are_calls_done(self) -> bool:
        """Whether `process` would emit."""
        while self._done_count < len(self.calls) and self.calls[self._done_count].is_done:
            self._done_count += 1
        return self._done_count == len(self.calls)

    def new_call(
        self, key: bytes | None, values: tuple[Any, ...], timestamp_ms: int, message: Any
    ) -> Call:
        """The call for a record. It is not started."""
        if not self.node.function.takes_context:
            return Call(self.caller, self._lane(key), values)
        sends: list[Callable[[], object]] = []

        def send(*record: Any) -> Callable[[], None]:
            sends.append(self._prepare_send(*record))
            return sends.clear

        context = Ctx(self.node.input_key_serde or STR, send)
        context.bind(message, key, timestamp_ms)
        return Call(self.caller, self._lane(key), (*values, context), sends)

    def _lane(self, key: bytes | None) -> Hashable | None:
        if self.node.ordered == "partition":
            return self.caller.task
        return None if key is None or self.node.ordered == "none" else (self.caller.task, key)

    def _call_at_once(self, calls: Sequence[Call]) -> None:
        for call in calls:
            if self._pulse.is_due:
                self._pulse.beat()
            try:
                self.caller.function(*call.arguments).send(None)
            except StopIteration as stop:
                call.result = stop.value
            except BaseException as error:  # `_emit` applies `on_error=` to it, or raises it.
                call.result = as_result(error)
            else:
                raise AssertionError(f"{self.node.name} suspended without an await")
            call.is_done = True

    def _emit(self, rows: list[Any]) -> None:
        ended, done = list(zip(rows, self.calls, strict=True)), []
        self.longest_s = max(call.duration_s for call in self.calls)
        rows.clear()
        self.calls, self._done_count = [], 0
        for (key, values, timestamp_ms, message, row_time_ms, headers), call in ended:
            result = call.result
            if not isinstance(result, BaseException):
                for add in call.sends:
                    add()
                done.append((key, result, timestamp_ms, message, row_time_ms, headers))
            elif isinstance(result, TableMovingError) or not isinstance(result, Exception):
                raise result
            else:
                self._fail(result, (key, values[0], timestamp_ms, message, row_time_ms, headers))
        self._then(done)


def _closing_context(function: AsyncFunction) -> AsyncFunction:
    """A task that outlives the call must not send: its record may have failed, or be committed."""

    async def call(*arguments: Any) -> Any:
        try:
            return await function(*arguments)
        finally:
            arguments[-1].close()

    return call
