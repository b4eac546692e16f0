"""Makes a source connector of a user's generator function.

The function yields (value, position). It gets the last committed position, and resumes from there.
"""

from __future__ import annotations

import inspect
import queue
import threading
from collections.abc import Callable, Generator, Mapping
from contextlib import aclosing, closing, suppress
from typing import Any, Final, get_args, get_origin

import msgspec

from flowlog.errors import ConfigError
from flowlog.schema.type_hints import import_field_types, require_resolved
from flowlog.streams.functions.signatures import annotations_of, signature_of
from flowlog.streams.records import Rec

from .protocols import Chunk, SourceInfo, SourceRun

CHUNK_RECORDS: Final = 1_000
WAIT_S: Final = 0.1
CLOSE_WAIT_S: Final = 2.0
_POSITION: Final = "position"
_END: Final = object()
_EXAMPLE: Final = "def prices(position: int | None) -> Iterator[tuple[Price, int]]:"


class FunctionSource:
    """A `Source` made of a generator function.

    The function runs in a thread of its own, so it may wait as long as it likes.
    """

    def __init__(self, function: Callable[[Any], Any], locals_: Mapping[str, Any]) -> None:
        """Raises ConfigError unless it is a generator function with the right annotations."""
        name = getattr(function, "__name__", repr(function))
        is_generator = inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)
        if not is_generator or len(signature_of(function).parameters) != 1:
            raise ConfigError(
                f"source {name} must take a position, and yield values with positions",
                hint=_EXAMPLE,
            )
        result = annotations_of(function, locals_).get("return")
        require_resolved(result)
        import_field_types(result)
        pair = next(iter(get_args(result)), None)
        if get_origin(pair) is not tuple or len(get_args(pair)) != 2:
            raise ConfigError(f"the type of what source {name} yields is not known", hint=_EXAMPLE)
        value, self._position_type = get_args(pair)
        key, value = get_args(value) if get_origin(value) is Rec else (None, value)
        self._function = function
        self.info = SourceInfo(description=f"{name}()", value=value, key=key)

    def read(self, run: SourceRun) -> Generator[Chunk[Any, Any]]:
        position = run.positions.get(_POSITION)
        if position is not None:
            position = msgspec.convert(position, self._position_type, str_keys=True)
        with closing(_Feeder(self._function, position)) as feeder:
            while (pairs := feeder.take()) is not None:
                positions = {_POSITION: pairs[-1][1]} if pairs else {}
                values = [value for value, _ in pairs]
                yield Chunk(values, positions, has_more=len(pairs) == CHUNK_RECORDS)


class _Feeder:
    """A thread that runs the user's generator, and queues what it yields."""

    def __init__(self, function: Callable[[Any], Any], position: Any) -> None:
        self._queue: queue.Queue[Any] = queue.Queue(2 * CHUNK_RECORDS)
        self._is_closed = self._has_ended = False
        self._error: Exception | None = None
        self._cancel: Callable[[], object] = tuple
        self._thread = threading.Thread(
            target=self._run, args=(function, position), name="flowlog-source", daemon=True
        )
        self._thread.start()

    def take(self) -> list[tuple[Any, Any]] | None:
        """What has been yielded, after a short wait; None at the end. Raises what the function raised."""
        if self._has_ended:
            if self._error is not None:
                raise self._error
            return None
        pairs: list[tuple[Any, Any]] = []
        with suppress(queue.Empty):
            while len(pairs) < CHUNK_RECORDS:
                item = self._queue.get(block=not pairs, timeout=WAIT_S)
                if item is _END:
                    self._has_ended = True
                    break
                pairs.append(item)
        return pairs

    def close(self) -> None:
        """Cancel an async function. A plain one ends at its next `yield`."""
        self._is_closed = True
        with suppress(RuntimeError):  # Its loop has ended.
            self._cancel()
        self._thread.join(CLOSE_WAIT_S)

    def _run(self, function: Callable[[Any], Any], position: Any) -> None:
        import asyncio

        try:
            if inspect.isasyncgenfunction(function):
                with suppress(asyncio.CancelledError):
                    asyncio.run(self._feed_async(function(position)))
            else:
                with closing(function(position)) as items:
                    all(self._put(_snapshot(item)) for item in items)
        except Exception as error:
            self._error = error
        self._put(_END)

    async def _feed_async(self, generator: Any) -> None:
        import asyncio

        task = asyncio.current_task()
        loop = asyncio.get_running_loop()
        assert task is not None
        self._cancel = lambda: loop.call_soon_threadsafe(task.cancel)
        async with aclosing(generator) as items:
            async for item in items:
                while self._queue.full() and not self._is_closed:  # noqa: ASYNC110 - a thread empties it
                    await asyncio.sleep(WAIT_S / 20)
                if not self._put(_snapshot(item)):
                    return

    def _put(self, item: Any) -> bool:
        while not self._is_closed:
            with suppress(queue.Full):
                self._queue.put(item, timeout=WAIT_S)
                return True
        return False


def _snapshot(item: Any) -> tuple[Any, Any]:
    """A yielded pair, with a copy of its position.

    The function runs ahead of the commits, and may go on changing the object that is its position.
    """
    if type(item) is not tuple or len(item) != 2:
        raise TypeError(f"a source yields (value, position), not {type(item).__name__}")
    return item[0], msgspec.to_builtins(item[1])
