"""Runs the workers or brokers of `--processes`, and restarts those that fail, with backoff."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from flowlog.base.backoff import Backoff
from flowlog.cli.common.exits import ExitCode

from .children import Child, ChildExited, ChildLine, Events, StopRequested
from .session import wait_event

BACKOFF_S: Final = Backoff(1.0, 30.0)
SETTLED_S: Final = 60.0
MOST_RESTARTS: Final = 5

# Restarting cannot help: the arguments or the app's definition are wrong.
_FATAL: Final = frozenset({int(ExitCode.USAGE), int(ExitCode.AUTH)})


@dataclass
class RestartPolicy:
    """The policy for restarting one child process: after 1, 2, 4 ... 30 s, at most 5 times in a row.

    The count is reset once the process has run for a minute.
    """

    failures: int = 0

    def pause_s(self, exit_code: int, *, ran_s: float) -> float | None:
        """Seconds to wait before starting it again, or None to give up."""
        if exit_code in _FATAL:
            return None
        self.failures = 1 if ran_s >= SETTLED_S else self.failures + 1
        if self.failures > MOST_RESTARTS:
            return None
        return BACKOFF_S.pause(self.failures)


@dataclass
class _Slot:
    """One worker or broker: its process, when it started, when it is due to start again."""

    number: int
    child: Child | None = None
    started_s: float = 0.0
    due_s: float = 0.0
    policy: RestartPolicy = field(default_factory=RestartPolicy)


class Supervisor:
    """The supervisor of `--processes`, which starts the children and restarts failed ones.

    It stops on request or when the policy gives up.
    """

    def __init__(
        self,
        start: Callable[[int], Child],
        count: int,
        events: Events,
        *,
        say: Callable[[str], None],
        on_line: Callable[[ChildLine], None] | None = None,
        stops_first_last: bool = False,
    ) -> None:
        """`on_line` receives the lines of children whose standard error is read.

        `stops_first_last`: the other children need the first one while they shut down.
        """
        self._stops_first_last = stops_first_last
        self._start = start
        self._slots = [_Slot(number) for number in range(count)]
        self._events = events
        self._say = say
        self._on_line = on_line

    def run(self) -> int:
        """Serve until SIGTERM, Ctrl-C, or all workers exit with 0; return the exit code."""
        try:
            for slot in self._slots:
                self._launch(slot)
            return self._serve()
        finally:
            if self._stops_first_last:
                self._stop(self._slots[1:])
                self._stop(self._slots[:1])
            else:
                self._stop(self._slots)

    def _serve(self) -> int:
        while any(slot.child is not None or slot.due_s for slot in self._slots):
            event = wait_event(self._events, 0.5)
            if isinstance(event, StopRequested):
                return ExitCode.OK
            if isinstance(event, ChildLine) and self._on_line is not None:
                self._on_line(event)
            if isinstance(event, ChildExited):
                exit_code = self._ended(event)
                if exit_code is not None:
                    return exit_code
            self._launch_due()
        return ExitCode.OK

    def _ended(self, event: ChildExited) -> int | None:
        """Schedule the restart, or return an exit code to give up."""
        slot = next(slot for slot in self._slots if slot.child is event.child)
        slot.child = None
        if event.exit_code == 0:
            return None
        pause_s = slot.policy.pause_s(event.exit_code, ran_s=time.monotonic() - slot.started_s)
        if pause_s is None:
            self._say(f"{event.name} exited with {event.exit_code}; giving up")
            return event.exit_code if event.exit_code > 0 else ExitCode.FAILED
        self._say(f"{event.name} exited with {event.exit_code}; restarting it in {pause_s:g} s")
        slot.due_s = time.monotonic() + pause_s
        return None

    def _launch_due(self) -> None:
        for slot in self._slots:
            if slot.due_s and time.monotonic() >= slot.due_s:
                self._launch(slot)

    def _launch(self, slot: _Slot) -> None:
        slot.due_s = 0.0
        slot.started_s = time.monotonic()
        slot.child = self._start(slot.number)

    def _stop(self, slots: list[_Slot]) -> None:
        running = [slot.child for slot in slots if slot.child is not None]
        for child in running:
            child.terminate()
        for child in running:
            child.stop()
