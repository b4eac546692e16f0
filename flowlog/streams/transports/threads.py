"""Runs a worker's background work in threads."""

from __future__ import annotations

import threading
from math import inf

from flowlog.streams.ports import Work


class WorkThread:
    """A background thread that runs a generator, and pauses for the seconds that it yields."""

    def __init__(self, name: str, work: Work) -> None:
        self._woken = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(work,), name=name, daemon=True)
        self._thread.start()

    def wake(self) -> None:
        self._woken.set()

    def wait_for(self, event: threading.Event, timeout_s: float | None = None) -> bool:
        return event.wait(timeout_s)

    def join(self, timeout_s: float | None = None) -> bool:
        self.wake()
        self._thread.join(timeout_s)
        return not self._thread.is_alive()

    def _run(self, work: Work) -> None:
        for pause_s in work:
            if pause_s and self._woken.wait(None if pause_s == inf else pause_s):
                self._woken.clear()
