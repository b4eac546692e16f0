"""Tells the user where a worker was when a C library ended its process.

No Python code can run safely by then. `faulthandler` prints the names of the running functions, so
batches and calls run below a function that is named after their records:

    File "shop.py", line 12 in parse
    ...
    File "crash_trail.py", line 140 in the input orders-0@341 to 1364

A record that kills a worker comes again soon after each restart. So only the first batches and calls of a
process get names, and later ones cost nothing. A file has the offsets of the running batch. A worker that
finds them there takes those records one at a time, and the next crash names a single one.
"""

from __future__ import annotations

import ctypes
import faulthandler
import logging
import os
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from types import FunctionType
from typing import Any, Final, NamedTuple

import msgspec

from flowlog.streams.operators.steps.timers import source_message
from flowlog.streams.progress.routed_input import RoutedMessage

log: Final = logging.getLogger("flowlog.streams.worker")

NAMED_COUNT: Final = 5_000
"""So many batches get a name, and so many calls. Each takes some microseconds."""
_NOTE_BYTES: Final = 320
_STANDARD_ERROR: Final = 2


class _Records(NamedTuple):
    """A range of offsets in one partition. Both offsets are inclusive."""

    topic: str
    partition: int
    first_offset: int
    last_offset: int

    def __str__(self) -> str:
        first = f"{self.topic}-{self.partition}@{self.first_offset}"
        return first if self.first_offset == self.last_offset else f"{first} to {self.last_offset}"


class CrashTrail:
    """A note of the records that this process works on, to trace a native crash to them.

    Callers use it only while `batches_left` or `calls_left` is not 0.
    """

    def __init__(self) -> None:
        self.batches_left = self.calls_left = 0
        self._descriptor: int | None = None
        self._suspects: _Records | None = None
        """The batch in which the last worker has ended."""
        self._count_before_suspects = 0

    @contextmanager
    def kept_in(self, file: Path) -> Iterator[None]:
        """Leave a trail during the block. Without a writable file, it names only whole batches."""
        with ExitStack() as stack:
            if not _has_fault_handler():
                faulthandler.enable(_STANDARD_ERROR, all_threads=False)
                stack.callback(faulthandler.disable)
            self.batches_left = self.calls_left = NAMED_COUNT
            self._read_suspects(file)
            with suppress(OSError):
                if not file.parent.exists():
                    file.parent.mkdir(mode=0o700, parents=True)
                    stack.callback(_try_to_remove, file.parent.rmdir)
                self._descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
                stack.callback(os.close, self._descriptor)
                stack.callback(_try_to_remove, file.unlink)
            try:
                yield
            finally:
                self.batches_left = self.calls_left = self._count_before_suspects = 0
                self._descriptor = self._suspects = None

    def _read_suspects(self, file: Path) -> None:
        with suppress(OSError, ValueError, msgspec.MsgspecError):
            suspects = self._suspects = msgspec.json.decode(file.read_bytes(), type=_Records)
            self.batches_left += min(
                2 * NAMED_COUNT, abs(suspects.last_offset - suspects.first_offset)
            )
            log.info("the last worker ended abruptly while it processed %s", suspects)

    def limit(self, parts: Sequence[tuple[str, int]], limit: int) -> int:
        """How many messages the task of these partitions may take, so that each suspect is alone."""
        if self._suspects is None or self._suspects[:2] not in parts:
            return limit
        return min(limit, max(1, self._count_before_suspects))

    def run_batch(self, run: Callable[[Sequence[Any]], None], messages: Sequence[Any]) -> None:
        """Call `run` with these messages of one partition."""
        first = messages[0]
        last = messages[-1]
        if isinstance(first, RoutedMessage) and isinstance(last, RoutedMessage):
            # The originals share no partition.
            first = first.routed_copy
            last = last.routed_copy
        records = _Records(first.topic(), first.partition(), first.offset(), last.offset())
        self.batches_left = max(0, self.batches_left - 1)
        if self._suspects is not None and self._suspects[:2] == records[:2]:
            self._count_before_suspects = self._suspects.first_offset - records.last_offset - 1
            if records.last_offset >= self._suspects.last_offset:
                self._suspects = None
        self._write(msgspec.json.encode(records))
        try:
            _renamed(_call, f"the input {records}")(run, messages)
        finally:
            self._write(b"")

    def named_call(
        self, function: Callable[..., Any], step: str, message: Any, *, is_async: bool
    ) -> Callable[..., Any]:
        """The function of a call in the pool, below one that names its step and its first record."""
        self.calls_left = max(0, self.calls_left - 1)
        name = f"the step {step}"
        if source_message(message) is not None:
            name += f", with the input {message.topic()}-{message.partition()}@{message.offset()}"
        return partial(_renamed(_await if is_async else _call, name), function)

    def _write(self, note: bytes) -> None:
        if self._descriptor is not None:
            with suppress(OSError):
                os.pwrite(self._descriptor, note.ljust(_NOTE_BYTES), 0)


TRAIL: Final = CrashTrail()


def _call(function: Callable[..., Any], *arguments: Any) -> Any:
    return function(*arguments)


async def _await(function: Callable[..., Any], *arguments: Any) -> Any:
    return await function(*arguments)


def _renamed(function: Callable[..., Any], name: str) -> Callable[..., Any]:
    return FunctionType(function.__code__.replace(co_name=name), globals())


def _has_fault_handler() -> bool:
    """Whether anything handles SIGSEGV. An embedded Java runtime needs its own handler to work.

    `signal.getsignal` does not see a handler that C code has set.
    """
    prototype = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.c_int)
    try:
        return bool(prototype(("PyOS_getsig", ctypes.pythonapi))(signal.SIGSEGV))
    except AttributeError:  # A program that embeds Python may hide its functions.
        return True


def _try_to_remove(remove: Callable[[], None]) -> None:
    with suppress(OSError):
        remove()
