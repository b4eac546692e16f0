"""Sets up a stream worker's process: a graceful stop on signals, and rare garbage collection.

The user's code may fork, as `multiprocessing` does. The child starts without these changes.
"""

from __future__ import annotations

import gc
import math
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

GC_THRESHOLDS: Final = (100_000, 50, 100)
STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
SIGNAL_CHECK_S: Final = 0.05

_undo_in_children: Final[list[Callable[[], object]]] = []
_forking: Final = threading.local()


@contextmanager
def undone_in_children(undo: Callable[[], object]) -> Iterator[None]:
    """Call `undo` in each child that is forked within the block."""
    _undo_in_children.append(undo)
    try:
        yield
    finally:
        if undo in _undo_in_children:  # A child may leave the block too.
            _undo_in_children.remove(undo)


@contextmanager
def rare_garbage_collection() -> Iterator[None]:
    """Run the cycle collector rarely: batches allocate many short-lived tuples, but no cycles."""
    before = gc.get_threshold()
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    try:
        # Children keep the worker's objects frozen: they must not finalize its clients and stores.
        with undone_in_children(lambda: gc.set_threshold(*before)):
            yield
    finally:
        gc.set_threshold(*before)
        gc.unfreeze()


class _SignalEvent(threading.Event):
    """An event that a signal handler sets. Its `wait` polls, for two reasons.

    The handler runs inside the main thread's wait, so that wait must hold no lock. And a signal
    does not wake a thread if it comes just before the wait, or if another thread gets it.
    """

    def wait(self, timeout: float | None = None) -> bool:
        end_s = math.inf if timeout is None else time.monotonic() + timeout
        while not self.is_set() and (left_s := end_s - time.monotonic()) > 0:
            time.sleep(min(left_s, SIGNAL_CHECK_S))  # A blocking wait could miss the signal.
        return self.is_set()


@contextmanager
def stop_event() -> Iterator[threading.Event]:
    """An event that SIGTERM or Ctrl-C sets; the second one ends the process at once.

    Only the main thread can handle signals. In another thread nothing sets the event.
    """
    stop = _SignalEvent()
    if threading.current_thread() is not threading.main_thread():
        yield stop
        return

    def on_signal(number: int, _frame: object) -> None:
        if stop.is_set():
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        stop.set()

    before = {number: signal.signal(number, on_signal) for number in STOP_SIGNALS}
    try:
        with undone_in_children(_use_default_handlers):
            yield stop
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _use_default_handlers() -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _before_fork() -> None:
    """Hold signals back: Python drops one that reaches a child before its handlers are reset."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)


def _after_fork() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _after_fork_in_child() -> None:
    while _undo_in_children:
        _undo_in_children.pop()()
    _after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child
    )
