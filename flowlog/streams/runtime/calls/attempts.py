"""Runs a user function concurrently for one record or batch, with retries.

Each try is an *attempt*, with a timeout and a context of its own. `call_pool` schedules the calls.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.streams.durations import to_text
from flowlog.streams.errors import RetryLaterError, TableMovingError
from flowlog.streams.functions.call_options import Retry
from flowlog.streams.functions.context import Batch, Ctx
from flowlog.streams.functions.signatures import Form
from flowlog.streams.records import Headers
from flowlog.streams.runtime.results.crash_trail import TRAIL
from flowlog.streams.runtime.results.outputs import PreparedSend
from flowlog.streams.runtime.results.record_ids import RecordIds
from flowlog.streams.serdes.copying import copy_value
from flowlog.streams.serdes.round_trip import NotStorableError
from flowlog.streams.serdes.serde import STR
from flowlog.streams.topology.graph.nodes import CallingNode

from .call_pool import CallPool

log: Final = logging.getLogger("flowlog.streams.tasks")

PrepareSend = Callable[[Any, Any, Any, int, Headers | None, Any], PreparedSend]
"""Like `Send`, but it only encodes the record."""

PAUSE_S: Final = 0.01, 3_600.0
"""The bounds of a pause that `RetryLaterError` asks for."""
TEST_PAUSES_MAX: Final = 1_000
"""In a test, pauses take no time, so a service that never comes back would never let it end."""
_PAUSED: Final = "%s pauses for %.2f s: %s"
_JITTER: Final = random.Random()
_RETRYING: Final = "%s: attempt %d of %d failed, and it tries again in %.2f s: %r"


@dataclass(slots=True)
class Item:
    """One input record of a call of the user function.

    `number` goes into its `ctx.id`; `sends` are the latest attempt's `ctx.send` records.
    """

    key: bytes | None
    values: tuple[Any, ...]
    timestamp_ms: int
    message: Any
    number: int
    ids: RecordIds
    prepare_send: PrepareSend
    sends: list[PreparedSend] = field(default_factory=list)
    id: str = ""
    """The id that it had before it was stored, if it needs one."""
    trace: Any = None
    """The record's trace context, if tracing is on."""


class Attempts:
    """The runner that calls and retries one step's function.

    The pool has waited for the step's turn before it calls one of the `run` methods.
    """

    def __init__(self, node: CallingNode, pool: CallPool, *, may_pause: bool = True) -> None:
        """Without `may_pause`, the calls are not made on the pool's loop."""
        self._node = node
        self._options = node.options
        self._function = pool.resources.bind(node.function)
        self._pool = pool
        self._may_pause = may_pause
        self._keeps_originals = bool(
            node.options.retry or node.options.independent or node.has_store
        )
        """Whether even the first attempt gets copies. Otherwise it gets the very objects of the earlier step."""
        timeout_ms = node.options.timeout_ms
        self._timeout_s = None if timeout_ms is None else timeout_ms / 1000

    async def run(self, *items: Item, may_retry: bool = True) -> Any:
        """The function's result; a list for a generator or a batch. Raises as the last attempt."""
        retry = self._options.retry if may_retry else None
        failed_count = pause_count = 0
        spare: list[Sequence[Any]] = [item.values for item in items]
        while True:
            values = spare
            spare = list(map(copies_of, spare)) if self._may_pause else spare
            if self._keeps_originals:
                values, spare = spare, values
            try:
                return self._checked(await self._attempt(items, values), items)
            except Exception as error:
                if self._begin_pause(error, pause_count):
                    pause_count += 1
                else:
                    failed_count += 1
                    if (
                        retry is None
                        or failed_count >= retry.attempts
                        or not self._is_retried(retry, error)
                    ):
                        raise
                    pause_s = retry.pause_s(failed_count, _JITTER.random())
                    details = self._node.name, failed_count, retry.attempts, pause_s, error
                    log.warning(_RETRYING, *details, extra=RARELY)
                    await self._pool.sleep(pause_s)
            await self._begin_next_attempt()

    async def run_bare(self, *values: Any) -> Any:
        """Like `run`, and faster, for an `async def` that has no options and takes only values."""
        pause_count = 0
        while True:
            spare = copies_of(values)
            try:
                return await self._function(*values)
            except Exception as error:
                if not self._begin_pause(error, pause_count):
                    raise
            values = spare
            pause_count += 1
            await self._begin_next_attempt()

    async def run_batch(self, *items: Item, may_retry: bool = True) -> list[Any]:
        """A result for each record. With `independent=True`, a batch that fails is called in halves,
        and the result of a record that fails alone is its exception."""
        try:
            return list(await self.run(*items, may_retry=may_retry))
        except Exception as error:
            if not self._options.independent or self._is_final(error):
                raise
            if len(items) == 1:
                return [error]
        results = []
        for half in items[: len(items) // 2], items[len(items) // 2 :]:
            await self._begin_next_attempt()
            results += await self.run_batch(*half, may_retry=len(half) == 1)
        return results

    async def _begin_next_attempt(self) -> None:
        """Wait for the step's turn, and withdraw the cancellation that a task group has left behind."""
        task = asyncio.current_task()
        assert task is not None
        while task.cancelling() and not self._pool.is_call_cancelled():
            task.uncancel()
        await self._pool.wait_for_turn(self._node)

    def _is_final(self, error: Exception) -> bool:
        """Whether no further attempt must follow, whatever the step's options are."""
        is_ours = any(isinstance(part, _FINAL_ERRORS) for part in _with_parts(error))
        return is_ours or self._pool.is_call_cancelled()

    def _is_retried(self, retry: Retry, error: Exception) -> bool:
        if self._is_final(error):
            return False
        return isinstance(error, CallTimeoutError) or any(map(retry.applies_to, _with_parts(error)))

    def _begin_pause(self, raised: Exception, earlier_count: int) -> bool:
        """Pause the step if the error asks for that."""
        asking = (part for part in _with_parts(raised) if isinstance(part, RetryLaterError))
        if (error := next(asking, None)) is None or not self._may_pause or self._is_final(raised):
            return False
        if self._pool.is_test and earlier_count >= TEST_PAUSES_MAX:
            return False
        least_s, most_s = PAUSE_S
        pause_s = min(most_s, max(least_s, error.after_s))
        log.warning(_PAUSED, self._node.name, pause_s, error, extra=RARELY)
        self._pool.pause(self._node, pause_s, str(error))
        return True

    async def _attempt(self, items: Sequence[Item], values: Sequence[Sequence[Any]]) -> Any:
        """`values`: the function's arguments for each item."""
        is_batch = self._options.batch is not None
        function = self._node.function
        has_contexts = is_batch or function.takes_context
        contexts = list(map(self._new_context, items)) if has_contexts else []
        arguments = (
            (Batch([item_values[0] for item_values in values], contexts),)
            if is_batch
            else (*values[0], *contexts)
        )
        try:
            return await self._call(self._function, function.form, arguments, items[0])
        finally:
            # What outlives the attempt must not send: its record may have failed, or be committed.
            for context in contexts:
                context.close()

    def _new_context(self, item: Item) -> Ctx:
        sends = item.sends = []

        def send(*record: Any) -> Callable[[], None]:
            sends.append(item.prepare_send(*record))
            return sends.clear

        context = Ctx(self._node.given_key_serde or STR, send, item.ids, item.number, item.id)
        context.bind(item.message, item.key, item.timestamp_ms)
        return context

    def _call(
        self, function: Callable[..., Any], form: Form, arguments: Sequence[Any], first: Item
    ) -> Any:
        """The awaitable for one attempt, with the step's timeout."""
        if form is not Form.COROUTINE:
            call: Callable[[], Any] = partial(_call_plain, function, form, arguments)
            if TRAIL.calls_left:
                call = TRAIL.named_call(call, self._node.name, first.message, is_async=False)
            return self._call_in_thread(call, is_traced=first.trace is not None)
        if TRAIL.calls_left:
            function = TRAIL.named_call(function, self._node.name, first.message, is_async=True)
        if self._timeout_s is None:
            return function(*arguments)
        return self._call_with_timeout(function, arguments)

    async def _call_with_timeout(
        self, function: Callable[..., Any], arguments: Sequence[Any]
    ) -> Any:
        limit = asyncio.timeout(self._timeout_s)
        try:
            async with limit:
                return await function(*arguments)
        except Exception as error:
            if limit.expired():
                raise self._timeout_error() from error
            raise

    async def _call_in_thread(self, call: Callable[[], Any], *, is_traced: bool) -> Any:
        context = copy_context() if is_traced else Context()  # The current span is a variable.
        call = partial(context.run, call)
        outcome = await self._pool.threads_of(self._node).run(call, self._timeout_s)
        result, error = outcome or (None, self._timeout_error())
        if error is not None:
            raise error
        return result

    def _timeout_error(self) -> CallTimeoutError:
        return CallTimeoutError(f"no result within {to_text(self._options.timeout_ms or 0)}")

    def _checked(self, result: Any, items: Sequence[Item]) -> Any:
        """Return the result, as a list for a batch.

        A batch's results get the keys and times of its records, so they must match one to one.
        """
        if self._options.batch is None:
            return result
        if result is None or not self._node.children:
            return [None] * len(items)
        is_many = isinstance(result, Iterable) and not isinstance(
            result, str | bytes | Mapping | set
        )
        results = list(result) if is_many else None
        if results is None or len(results) != len(items):
            given = f"a {type(result).__name__}" if results is None else f"{len(results)} results"
            raise BatchResultsError(
                f"it got {len(items)} records and gave {given}: return a list with one result for"
                " each record, in order, and None for those that have none"
            )
        return results


def copies_of(values: Sequence[Any]) -> tuple[Any, ...]:
    """A call's arguments for a later attempt, or for a commit: neither must see what the call changes."""
    try:
        return tuple(map(copy_value, values))
    except Exception:  # Such as an open file, which an earlier step has returned.
        return tuple(values)


def _call_plain(function: Callable[..., Any], form: Form, arguments: Sequence[Any]) -> Any:
    result = function(*arguments)
    if form is Form.GENERATOR:  # It may change what it has yielded.
        return list(map(copy_value, result))
    return result


def _with_parts(error: Exception) -> Iterator[Exception]:
    """The errors within one that a task group has raised, and then that error itself."""
    for part in error.exceptions if isinstance(error, ExceptionGroup) else ():
        yield from _with_parts(part)
    yield error


class CallTimeoutError(TimeoutError):
    """The error for an attempt that took longer than its step's `timeout=`."""


class BatchResultsError(ValueError):
    """The error for a batch function whose results do not fit its records.

    Another attempt would repeat the batch's effects, and fail again.
    """


_FINAL_ERRORS: Final = TableMovingError, BatchResultsError, NotStorableError
