"""What one call in the pool does: its attempts, each with a timeout and a context of its own."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import copy_context
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.streams.durations import to_text
from flowlog.streams.errors import TableMovingError
from flowlog.streams.functions.context import Batch, Ctx
from flowlog.streams.functions.signatures import Form
from flowlog.streams.records import Headers
from flowlog.streams.runtime.results.record_ids import RecordIds
from flowlog.streams.serdes.copying import copy_value
from flowlog.streams.serdes.serde import STR
from flowlog.streams.topology.graph.nodes import MapNode

from .call_pool import CallPool, as_result

log: Final = logging.getLogger("flowlog.streams.tasks")

PrepareSend = Callable[[Any, Any, Any, int, Headers | None, Any], Callable[[], object]]
"""Like `Send`, but it only encodes the record. It returns the function that adds it to the outputs."""

_JITTER: Final = random.Random()
_RETRYING: Final = "%s: attempt %d of %d failed, and it tries again in %.2f s: %r"


@dataclass(slots=True)
class Item:
    """A record for a call. `number` is for its id; `sends` are those of the latest attempt."""

    key: bytes | None
    values: tuple[Any, ...]
    timestamp_ms: int
    message: Any
    number: int
    sends: list[Callable[[], object]] = field(default_factory=list)
    trace: Any = None
    """The record's trace context, if tracing is on."""


class Attempts:
    """One step in one task. The pool has waited for the rate limit before it calls `run`."""

    def __init__(
        self, node: MapNode, pool: CallPool, ids: RecordIds, prepare_send: PrepareSend
    ) -> None:
        self._node = node
        self._options = node.options
        self._function = pool.resources.bind(node.function)
        self._pool = pool
        self._ids = ids
        self._prepare_send = prepare_send
        timeout_ms = node.options.timeout_ms
        self._timeout_s = None if timeout_ms is None else timeout_ms / 1000

    async def run(self, *items: Item) -> Any:
        """The function's result; a list for a generator or a batch. Raises as the last attempt."""
        retry = self._options.retry
        for number in range(1, retry.attempts) if retry else ():
            assert retry is not None
            try:
                return self._checked(await self._attempt(items, copies=True), items)
            except Exception as error:
                if not self._may_retry(error):
                    raise
                pause_s = retry.pause_s(number, _JITTER.random())
                details = self._node.name, number, retry.attempts, pause_s, error
                log.warning(_RETRYING, *details, extra=RARELY)
            await self._pool.sleep(pause_s)
            await self._pool.wait_for_rate(self._node)
        return self._checked(await self._attempt(items, copies=False), items)

    def _may_retry(self, error: Exception) -> bool:
        task, retry = asyncio.current_task(), self._options.retry
        assert task is not None
        assert retry is not None
        if task.cancelling() or isinstance(as_result(error), TableMovingError | BatchResultsError):
            return False
        return isinstance(error, CallTimeoutError) or retry.applies_to(error)

    async def _attempt(self, items: Sequence[Item], *, copies: bool) -> Any:
        """`copies`: another attempt may follow, which must not see what this one changes."""
        values = [tuple(map(copy_value, one.values)) if copies else one.values for one in items]
        is_batch = self._options.batch is not None
        has_contexts = is_batch or self._node.function.takes_context
        contexts = list(map(self._new_context, items)) if has_contexts else []
        arguments = (
            (Batch([v[0] for v in values], contexts),) if is_batch else (*values[0], *contexts)
        )
        try:
            if self._node.function.form is not Form.COROUTINE:
                return await self._call_in_thread(arguments, is_traced=items[0].trace is not None)
            if self._timeout_s is None:
                return await self._function(*arguments)
            return await self._call_with_timeout(arguments)
        finally:
            # What outlives the attempt must not send: its record may have failed, or be committed.
            for context in contexts:
                context.close()

    def _new_context(self, item: Item) -> Ctx:
        sends = item.sends = []

        def send(*record: Any) -> Callable[[], None]:
            sends.append(self._prepare_send(*record))
            return sends.clear

        context = Ctx(self._node.input_key_serde or STR, send, self._ids, item.number)
        context.bind(item.message, item.key, item.timestamp_ms)
        return context

    async def _call_with_timeout(self, arguments: Sequence[Any]) -> Any:
        limit = asyncio.timeout(self._timeout_s)
        try:
            async with limit:
                return await self._function(*arguments)
        except Exception as error:
            if limit.expired():
                raise self._timeout_error() from error
            raise

    async def _call_in_thread(self, arguments: Sequence[Any], *, is_traced: bool) -> Any:
        threads = self._pool.threads_of(self._node)
        call: Callable[[], Any] = partial(self._call_plain, arguments)
        if is_traced:  # The current span is a context variable.
            call = partial(copy_context().run, call)
        outcome = await threads.run(call, self._timeout_s)
        result, error = outcome or (None, self._timeout_error())
        if error is not None:
            raise error
        return result

    def _call_plain(self, arguments: Sequence[Any]) -> Any:
        result = self._function(*arguments)
        if self._node.function.form is Form.GENERATOR:  # It may change what it has yielded.
            return list(map(copy_value, result))
        return result

    def _timeout_error(self) -> CallTimeoutError:
        return CallTimeoutError(f"no result within {to_text(self._options.timeout_ms or 0)}")

    def _checked(self, result: Any, items: Sequence[Item]) -> Any:
        """A batch's results get the keys and times of its records, so they must match one to one."""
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


class CallTimeoutError(TimeoutError):
    """An attempt took longer than its step's `timeout=`."""


class BatchResultsError(ValueError):
    """Another attempt would repeat the batch's effects, and fail again."""
