"""Runs an admin command, such as a reset, in a `WorkerSimulation`, where a test can kill it midway.

A command is blocking code that uses an `Admin`.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final, cast

from flowlog.streams.ports import Admin
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster
from flowlog.streams.transports.memory.machine import Killed, Machine, Point

REQUEST_S: Final = 0.005


class SimulatedCommand:
    """An admin command that runs inside a simulation, in a thread of its own.

    The two take turns: the thread runs only while the simulation waits for it, so the seed still
    decides everything. The workers run between any two of the command's requests.
    """

    def __init__(
        self,
        cluster: MemoryCluster,
        run: Callable[[Admin], object],
        plan: Callable[[float, Callable[[], object]], None],
        dies_after: int | None,
    ) -> None:
        """Schedule the command with `WorkerSimulation.plan`. It dies after `dies_after` changes."""
        self.outcome = Future[object]()
        """What the command has returned or raised; `Killed` if it has died."""
        self.change_count = 0
        self._plan = plan
        self._dies_after = dies_after
        self._machine = Machine(cluster.clock)
        self._machine.at = self._note_change
        self._admin = MemoryAdmin(cluster, self._machine)
        self._own_turn = threading.Semaphore(0)
        self._other_turn = threading.Semaphore(0)
        threading.Thread(target=self._run, args=(run,), name="flowlog-command", daemon=True).start()
        plan(0, self._resume)

    def kill(self) -> None:
        """End its process now, if it still runs."""
        self._machine.kill()
        self._resume()

    def _resume(self) -> None:
        if not self.outcome.done():
            self._own_turn.release()
            self._other_turn.acquire()

    def _run(self, run: Callable[[Admin], object]) -> None:
        self._own_turn.acquire()
        try:
            self.outcome.set_result(run(cast("Admin", _Waiting(self._admin, self._sleep))))
        except BaseException as error:
            self.outcome.set_exception(error)
        self._other_turn.release()

    def _sleep(self, duration_s: float) -> None:
        if not self._machine.is_dead:
            self._plan(duration_s, self._resume)
            self._other_turn.release()
            self._own_turn.acquire()
        if self._machine.is_dead:
            raise Killed

    def _note_change(self, point: Point) -> None:
        self.change_count += 1
        if self.change_count == self._dies_after:
            self._machine.kill()
            raise Killed


class _Waiting:
    """A proxy for an admin client that makes each request take simulated time. It is also its own clock."""

    def __init__(self, admin: Admin, sleep: Callable[[float], None]) -> None:
        self.settings = admin.settings
        self.clock = self
        self._admin = admin
        self.now_ms = admin.clock.now_ms
        self.monotonic_s = admin.clock.monotonic_s
        self.sleep = sleep

    def __getattr__(self, name: str) -> Any:
        self.sleep(REQUEST_S)
        return getattr(self._admin, name)
