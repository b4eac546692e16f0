"""The stage of a step whose calls go to the pool. Its results keep the order of their records."""

from __future__ import annotations

import dis
from collections import Counter
from collections.abc import Callable, Hashable, Sequence
from inspect import CO_COROUTINE
from typing import TYPE_CHECKING, Any, Final

from flowlog.streams.errors import TableMovingError
from flowlog.streams.functions.signatures import Form
from flowlog.streams.operators.rows import OnFailure
from flowlog.streams.runtime.calls.attempts import Attempts, Item, PrepareSend
from flowlog.streams.runtime.calls.batching import Batcher
from flowlog.streams.runtime.calls.call_pool import AsyncFunction, Call, Caller, CallPool, as_result
from flowlog.streams.runtime.results.counters import Outcome
from flowlog.streams.runtime.results.record_ids import RecordIds
from flowlog.streams.topology.graph.nodes import MapNode
from flowlog.streams.topology.topology import TaskId

from .pulse import Pulse

if TYPE_CHECKING:
    from .traces import TaskTraces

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
        ids: RecordIds,
        prepare_send: PrepareSend,
        fail: OnFailure,
        then: Callable[[Sequence[Any]], None],
        counts: Counter[Outcome],
        traces: TaskTraces | None,
    ) -> None:
        self.inputs: Sequence[list[Any]] = ([],)
        self.node = node
        function, options = node.function, node.options
        needs_pool = bool(options.needing_pool or function.resources)
        self.may_suspend = needs_pool or may_suspend(function.call)
        self._is_bare = function.form is Form.COROUTINE and not (
            needs_pool or function.takes_context or traces
        )
        """Whether a call is only the function's, with the values as its arguments."""
        run = function.call if self._is_bare else Attempts(node, pool, ids, prepare_send).run
        run = run if traces is None else traces.around_calls(node, run)
        self.caller = Caller(node, task, run, has_rate=options.rate_per_s is not None)
        self.batcher = None if options.batch is None else Batcher(self.caller, pool, options.batch)
        self._gives_many = function.form is Form.GENERATOR and options.batch is None
        self._ordered = node.ordered
        self.calls: list[Call] = []
        """For the first rows of `inputs`. `LookAhead` adds those that it has started."""
        self.is_waiting = False
        self.longest_s = 0.0
        """The duration of the slowest call that it last waited for."""
        self._done_count = 0
        self._pool = pool
        self._pulse = pulse
        self._ids = ids
        self._fail = fail
        self._then = then
        self._counts = counts
        self._traces = traces

    def process(self, stream_time_ms: int) -> None:
        """If `is_waiting` afterwards, call it again before any later stage gets its turn."""
        [rows] = self.inputs
        if not rows:
            return
        ids = self._ids
        new = [
            self.new_call(
                row[0], row[1], row[2], row[3], ids.next_number(row[3]) if ids.is_numbered else 0
            )
            for row in rows[len(self.calls) :]
        ]
        self.calls += new
        if self.may_suspend:
            self.start(new)
            if new and self.batcher is not None:  # The task waits, so no more records will come.
                self.batcher.flush()
        else:
            self._call_at_once(new)
        self.is_waiting = not self.are_calls_done()
        if not self.is_waiting:
            self._emit(rows)

    def start(self, calls: list[Call]) -> None:
        """Hand calls to the pool, or to the next batches."""
        if self.batcher is None:
            self._pool.start(calls)
        else:
            self.batcher.add(calls)

    def are_calls_done(self) -> bool:
        """Whether `process` would emit."""
        while self._done_count < len(self.calls) and self.calls[self._done_count].is_done:
            self._done_count += 1
        return self._done_count == len(self.calls)

    def new_call(
        self,
        key: bytes | None,
        values: tuple[Any, ...],
        timestamp_ms: int,
        message: Any,
        number: int = 0,
    ) -> Call:
        """The call for a record; see `RecordIds` for its `number`. It is not started."""
        if not self._is_bare:
            item = Item(key, values, timestamp_ms, message, number)
            if self._traces is not None:
                item.trace = self._traces.context_of(self.node, key, message)
            values = (item,)
        return Call(self.caller, self._lane(key), values)

    def _lane(self, key: bytes | None) -> Hashable | None:
        if self._ordered == "partition":
            return self.caller.task
        return None if key is None or self._ordered == "none" else (self.caller.task, key)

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
        self._counts["records"] += len(rows)
        rows.clear()
        self.calls, self._done_count = [], 0
        for (key, values, timestamp_ms, message, row_time_ms, headers), call in ended:
            result = call.result
            if not isinstance(result, BaseException):
                for add in () if self._is_bare else call.arguments[0].sends:
                    add()
                rest = timestamp_ms, message, row_time_ms, headers
                if self._gives_many:
                    done += [(key, one, *rest) for one in result or (None,)]
                else:
                    done.append((key, result, *rest))
            elif isinstance(result, TableMovingError) or not isinstance(result, Exception):
                raise result
            else:
                self._ids.latest_number = 0 if self._is_bare else call.arguments[0].number
                self._fail(result, (key, values[0], timestamp_ms, message, row_time_ms, headers))
        self._then(done)
