"""Runs a stateless step whose user function is called concurrently, in the worker's `CallPool`.

It is Flink's async I/O operator. `state_calls.py` has its counterpart for steps with state.

A *stage* is a step of a task that buffers rows and emits results. A row takes one of three ways:

    the function never suspends     the task thread calls it      --> the result is emitted at once
    `LookAhead` has seen the row    its call has ended already    --> the result is emitted at once
    any other row                   it waits in the queue, while  --> the result is emitted in a
                                    the pool runs its call            later turn of the stage

The base class, `CallQueue`, keeps that queue, emits the results in order, and stores the waiting records
with each commit. The whole task waits until the queue is empty if the records cannot be stored, or if
the results meet something that would be further along by then: a table, another branch, a loop or the
wall clock.

`LookAhead` starts calls for messages that the task has buffered, but not taken. A commit stores their
results too (`keep_results`), so that a restart need not call again (`recall`).
"""

from __future__ import annotations

import dis
import logging
from collections.abc import Hashable, Iterable, Sequence
from contextvars import copy_context
from inspect import CO_COROUTINE
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.streams.functions.signatures import Form
from flowlog.streams.operators.rows import ROW_KEY, Record, is_table_update
from flowlog.streams.runtime.calls.attempts import Attempts, Item, copies_of
from flowlog.streams.runtime.calls.batching import Batcher
from flowlog.streams.runtime.calls.call_pool import AsyncFunction, Call, as_result
from flowlog.streams.runtime.calls.sizes import size_of
from flowlog.streams.runtime.results.crash_trail import TRAIL
from flowlog.streams.runtime.results.outputs import PreparedSend
from flowlog.streams.stored.open_calls import decode_call
from flowlog.streams.topology.graph.nodes import MapNode

from .call_log import OpenRecord
from .call_queue import CallQueue, CallTools
from .heartbeat import StepHeartbeat

log: Final = logging.getLogger("flowlog.streams.tasks")

_NOT_KEPT: Final = (
    "%s: a restart would repeat a finished call, because its result cannot be stored: %s"
)
_SUSPENDING: Final = {"GET_AWAITABLE", "GET_AITER", "GET_ANEXT", "SEND"}
_NEED_A_LOOP: Final = {
    "create_task",
    "ensure_future",
    "get_event_loop",
    "get_running_loop",
    "RetryLaterError",  # It pauses the step's calls in the pool.
}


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


class AsyncStage(CallQueue):
    """The stage that runs a stateless async step.

    A row's value is the tuple of the function's arguments. An `Item` wraps those if the call needs
    more, such as retries or a `ctx`.
    The pool knows the step as its `caller`, which also collects the calls that have ended.
    """

    def __init__(
        self, node: MapNode, tools: CallTools, heartbeat: StepHeartbeat, *, has_stored: bool
    ) -> None:
        """`has_stored`: earlier code, whose function may have suspended, has left records."""
        function = node.function
        options = node.options
        needs_pool = bool(options.needing_pool or function.resources or has_stored)
        self.may_suspend = needs_pool or may_suspend(function.call)
        self._is_bare = function.form is Form.COROUTINE and not (
            needs_pool or function.takes_context or tools.traces
        )
        """Whether a call's arguments are the function's, and not an `Item`."""
        attempts = Attempts(node, tools.pool, may_pause=self.may_suspend)
        run: AsyncFunction = attempts.run if options.batch is None else attempts.run_batch
        if self._is_bare:
            run = attempts.run_bare if self.may_suspend else function.call
        super().__init__(node, tools, run)
        self.inputs: Sequence[list[Any]] = ([],)
        self.batcher = None if options.batch is None else Batcher.of(self.caller, tools.pool)
        self.ended_ahead: list[Call] = []
        """The ended calls for the first rows of `inputs`. `LookAhead` adds them."""
        self._kept: dict[int, bytes] = {}
        """By offset, the stored results of messages that the task has not taken."""
        self._gives_many = function.form is Form.GENERATOR and options.batch is None
        self._ordered = node.ordered
        self._gets_latest_rows = node.parents[0].emits_latest_rows
        """Whether its input is a table's updates, of which a later one may replace an earlier."""
        self._update_calls: dict[bytes | None, Call] = {}
        """If so, by key, the last call that has not ended."""
        self._heartbeat = heartbeat
        """Lets the worker's watchdog look between two calls on the task thread."""

    def process(self, stream_time_ms: int) -> None:
        """Queue the new rows, and emit the finished results.

        If `is_waiting` afterwards, call it again before any later stage gets its turn.
        """
        if self._needs_start:  # Its records were loaded from a commit, or their calls cancelled.
            self._start_again()
        if self.inputs[0]:
            self._take_rows(stream_time_ms)
        self._note_time(stream_time_ms)
        if not self.records:
            self.caller.ended.clear()
            return
        must_wait = self._must_wait
        if must_wait and self.batcher is not None:  # No more records will come.
            self.batcher.flush()
        if not (must_wait and self.is_running):
            self._set_waiting(False)
            self._take_ends()
            self._emit()
        self._set_waiting(must_wait and bool(self.records))

    def poll(self) -> None:
        """Start a batch of calls that has waited long enough, or cannot grow."""
        super().poll()
        if self.batcher is not None and self.records:
            self.batcher.maybe_flush(may_grow=not (self.is_full or self._is_leaving))

    def _take_rows(self, stream_time_ms: int) -> None:
        """Send each buffered row on one of the three ways."""
        rows = self.inputs[0].copy()
        ended = self.ended_ahead
        self.inputs[0].clear()
        self.ended_ahead = []
        self._tools.counts["records"] += len(rows)
        if not self.may_suspend:
            ended = [self._call_at_once(row) for row in rows]
        if ended:
            self._emit_at_once(zip(rows, ended, strict=False))
        rows = rows[len(ended) :]
        if self._update_calls:
            rows = [row for row in rows if not self._replace_update(row)]
        if rows:
            self._start(self._add(rows, stream_time_ms))

    def _replace_update(self, row: Record) -> bool:
        """Put a table's update in the place of an earlier commit's, if that has not been called yet.

        Otherwise the queue would fill with outdated values of a busy key.
        """
        key, values, timestamp_ms, message, time_ms, headers = row
        call = self._update_calls.get(key)
        if (
            not is_table_update(row)
            or call is None
            or call not in self._running
            or not self._running[call].is_stored
        ):
            return False
        record = self._running[call]
        id_number = self._tools.ids.next_number(None)
        new_row = key, copies_of(values), timestamp_ms, message, time_ms, headers
        arguments = self.new_call(key, values, timestamp_ms, message, id_number).arguments
        if not self._pool.replace_arguments(call, arguments):
            return False
        record.row = new_row
        record.id_number = id_number
        record.id = ""  # It is another record now, and gets a new `ctx.id`.
        record.is_stored = False
        self._size_bytes -= record.size_bytes
        record.size_bytes = size_of(values)
        self._size_bytes += record.size_bytes
        return True

    # Calls

    def new_call(
        self,
        key: bytes | None,
        values: tuple[Any, ...],
        timestamp_ms: int,
        message: Any,
        number: int = 0,
    ) -> Call:
        """The call for a record; its `number` goes into `ctx.id`. It is not started."""
        if not self._is_bare:
            tools = self._tools
            item = Item(key, values, timestamp_ms, message, number, tools.ids, tools.prepare_send)
            if tools.traces is not None:
                item.trace = tools.traces.context_of(self.node, key, message)
            values = (item,)
        elif TRAIL.calls_left and self.may_suspend:
            # The first calls of a process name their messages, to find a record that crashes it.
            return Call(self.caller, self._ordering_key(key), values, message=message)
        return Call(self.caller, self._ordering_key(key), values)

    def _ordering_key(self, key: bytes | None) -> Hashable | None:
        if self._ordered == "partition":
            return self.caller.task
        return None if key is None or self._ordered == "none" else (self.caller.task, key)

    def submit(self, calls: list[Call]) -> None:
        """Hand calls to the pool, or to the next batches."""
        if self.batcher is None:
            self._pool.start(calls)
        else:
            self.batcher.add(calls)

    def _start(self, records: Sequence[OpenRecord]) -> None:
        """Call the function for queued records. Each keeps a copy, as the call may change its values."""
        calls = []
        for record in records:
            if record.has_returned:  # It was loaded with its result.
                record.is_done = True
            elif self._may_start:
                key, values, timestamp_ms, message, time_ms, headers = record.row
                record.row = key, copies_of(values), timestamp_ms, message, time_ms, headers
                call = self.new_call(key, values, timestamp_ms, message, record.id_number)
                call.reports_end = True
                if record.id and not self._is_bare:
                    call.arguments[0].id = record.id
                self._running[call] = record
                if self._gets_latest_rows and is_table_update(record.row) and key is not None:
                    self._update_calls[key] = call
                calls.append(call)
        self.submit(calls)

    def _take_end(self, call: Call, record: OpenRecord) -> None:
        record.has_returned = True
        record.is_done = True
        key = record.row[ROW_KEY]
        if self._update_calls.get(key) is call:
            del self._update_calls[key]
        if isinstance(call.result, BaseException):
            self._fail(call.result, record.row, record.id_number)
        else:
            record.results = self._rows_of(call, record.row)
            record.sends = self._sends_of(call)

    def _rows_of(self, call: Call, row: Record) -> Sequence[Record]:
        key, _, timestamp_ms, message, time_ms, headers = row
        if self._gives_many:
            return [
                (key, result, timestamp_ms, message, time_ms, headers) for result in call.result
            ]
        return ((key, call.result, timestamp_ms, message, time_ms, headers),)

    def _results_of(self, call: Call) -> Sequence[Any]:
        return call.result if self._gives_many else (call.result,)

    def _sends_of(self, call: Call) -> Sequence[PreparedSend]:
        return () if self._is_bare else call.arguments[0].sends

    # Rows that need no queue

    def _call_at_once(self, row: Record) -> Call:
        ids = self._tools.ids
        key, values, timestamp_ms, message, _, _ = row
        id_number = ids.next_number(message) if ids.is_numbered else 0
        call = self.new_call(key, values, timestamp_ms, message, id_number)
        if self._heartbeat.is_due:
            self._heartbeat.beat()
        try:
            copy_context().run(self.caller.function(*call.arguments).send, None)
        except StopIteration as stop:
            call.result = stop.value
        except BaseException as error:  # `_fail` applies `on_error=` to it, or raises it.
            call.result = as_result(error)
        else:
            raise AssertionError(f"{self.node.name} suspended without an await")
        return call

    def _emit_at_once(self, ended: Iterable[tuple[Record, Call]]) -> None:
        results: list[Record] = []
        for row, call in ended:
            if isinstance(call.result, BaseException):
                self._fail(call.result, row, 0 if self._is_bare else call.arguments[0].number)
                continue
            for send in self._sends_of(call):
                self._tools.add_sent(send)
            results += self._rows_of(call, row)
        self._tools.then(results)

    # Results ahead of the task

    def keep_results(self, calls: Iterable[tuple[Any, Call]]) -> None:
        """Have the next commit store the results for these messages, which the task has not taken.

        A call that has failed is made again, and so must the later ones of its ordering key be.
        """
        repeated_ordering_keys: set[Hashable] = set()
        for message, call in calls:
            if message.offset() in self._kept:
                continue
            is_kept = call.ordering_key not in repeated_ordering_keys and self._keep_result(
                message, call
            )
            if not is_kept and call.ordering_key is not None:
                repeated_ordering_keys.add(call.ordering_key)

    def _keep_result(self, message: Any, call: Call) -> bool:
        if not call.is_done or call.is_cancelled or isinstance(call.result, BaseException):
            return False
        try:
            self._kept[message.offset()] = self.call_log.put_results(
                message, self._results_of(call), self._sends_of(call)
            )
        except Exception as error:  # A serde may raise anything.
            log.warning(_NOT_KEPT, self.node.name, error, extra=RARELY)
            return False
        return True

    def forget_results_below(self, offset: int) -> None:
        """Delete the stored results of the messages that the task has taken."""
        for taken in [kept for kept in self._kept if kept < offset]:
            self._forget_result(taken)

    def _forget_result(self, offset: int) -> None:
        del self._kept[offset]
        self.call_log.delete(offset)

    def _load_results(self, offset: int, row: bytes) -> None:
        if self.is_ahead:
            self._kept[offset] = row
        else:
            super()._load_results(offset, row)

    def recall(self, message: Any, call: Call) -> None:
        """End a new call with the result that was stored for its message, if there is one."""
        if not self._kept or message.offset() not in self._kept:
            return
        kept = decode_call(self._kept[message.offset()])
        if kept.timestamp_ms != message.timestamp()[1] or kept.code != self.call_log.code:
            self._forget_result(message.offset())  # The topic or the function has been replaced.
            return
        try:
            results = self.call_log.results_of(kept)
        except Exception:  # The step's type has changed, so the new code is called.
            return
        if (kept.sends and self._is_bare) or not (self._gives_many or len(results) == 1):
            return  # Likewise.
        if kept.sends:
            call.arguments[0].sends = self.call_log.sends_of(kept, message)
        call.result = results if self._gives_many else results[0]
        call.is_done = True
