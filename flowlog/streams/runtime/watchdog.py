"""Logs the step that a worker is stuck in. The worker cannot: it runs all its tasks in one thread."""

from __future__ import annotations

import logging
import sys
import threading
import time
import traceback
from typing import Final

from flowlog.logs import RARELY
from flowlog.streams.runtime.tasks.async_steps import AsyncRunner
from flowlog.streams.topology.topology import TaskId

log: Final = logging.getLogger("flowlog.streams.worker")

CHECK_S: Final = 1.0
PATIENCE_S: Final = 30.0
_STUCK: Final = (
    "task %s has been in %s for %d s, and the whole worker waits. Does it need a timeout? Or did"
    " many windows or timers come due at once?"
)
_STOPPING: Final = "task %s has been in %s for %d s. The worker stops when that returns"


class Watchdog:
    """Watches the thread that creates it."""

    def __init__(self, runner: AsyncRunner, stop: threading.Event) -> None:
        """`stop`: set when the worker is asked to stop."""
        self.batch: tuple[TaskId, float] | None = None
        """The task that is processing a batch, and since when."""
        self._runner = runner
        self._stop = stop
        self._watched = threading.get_ident()
        self._closed = threading.Event()
        threading.Thread(target=self._watch, name="flowlog-watchdog", daemon=True).start()

    def close(self) -> None:
        """Stop watching."""
        self._closed.set()

    def _watch(self) -> None:
        while not self._closed.wait(CHECK_S):
            if (batch := self.batch) is None:
                continue
            task_id, busy_s = batch[0], time.monotonic() - batch[1]
            if busy_s > (CHECK_S if self._stop.is_set() else PATIENCE_S):
                text = _STOPPING if self._stop.is_set() else _STUCK
                log.warning(text, task_id, self._place(), busy_s, extra=RARELY)

    def _place(self) -> str:
        """The function that flowlog called last, and the line that it is at."""
        if (function := self._runner.awaited) is not None:
            return getattr(function, "__name__", "an async step")
        place = "a step"
        for frame, line in traceback.walk_stack(sys._current_frames().get(self._watched)):
            if frame.f_globals.get("__name__", "flowlog").partition(".")[0] == "flowlog":
                break  # Generated code has no module name.
            place = f"{frame.f_code.co_name} ({frame.f_code.co_filename}:{line})"
        return place
