"""A worker for simulations, on a cluster in memory. It runs the real `Session`, one step at a time."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from flowlog.client.settings import ClientSettings
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.runtime.connectors.runner import Connectors
from flowlog.streams.runtime.session import COMMIT_INTERVAL_MS, Session, SessionOptions
from flowlog.streams.runtime.warm_up import WARM_UP_RECORDS
from flowlog.streams.state.budget import StateMemory
from flowlog.streams.topology.upkeep.file_inputs import FileInputs
from flowlog.streams.transports.memory.cluster import MemoryCluster
from flowlog.streams.transports.memory.machine import Killed
from flowlog.streams.transports.memory.transport import MemoryTransport

from .calls import SteppedCalls
from .disk import Disk

WAIT_S: Final = 1.0
"""For an app without `wait=`. A simulation has to step through every silence."""


class MemoryWorker:
    """A simulated worker process, from its start until it stops or dies. It connects at its first step."""

    def __init__(
        self,
        app: RunnableApp,
        cluster: MemoryCluster,
        disk: Disk,
        *,
        commit_interval_ms: int = COMMIT_INTERVAL_MS,
        standbys: bool = False,
        settings: ClientSettings | None = None,
        runs_connectors: bool = False,
        warm_up_records: int = WARM_UP_RECORDS,
    ) -> None:
        self.app = app
        self.disk = disk
        self.transport = MemoryTransport(cluster, settings)
        self.machine = self.transport.machine
        self.session: Session | None = None
        self.connectors = Connectors(app.topology().connectors, FileInputs(app.topology()).tables)
        self._options = SessionOptions(
            disk.open_store,
            StateMemory(),
            commit_interval_ms,
            standbys,
            open_calls=lambda _: SteppedCalls(self.machine),
            connectors=self.connectors if runs_connectors else None,
            warm_up_records=warm_up_records,
            timing=replace(TIMING, wait_s=WAIT_S),
        )
        self.input_end = self._options.input_end
        self.reach = self._options.reach
        self._stop = threading.Event()

    def step(self) -> None:
        """One step of the background work and one of the loop. An error ends the session."""
        self._guarded(self._step)

    def stop(self) -> None:
        """Commit and leave the group."""
        self._stop.set()
        self._guarded(self._finish)
        self._guarded(self.connectors.close)

    def kill(self, lost_count: Callable[[int], int] = lambda count: count) -> None:
        """End the process; see `Disk.crash`. Within a step, raise `Killed` after it."""
        self.machine.kill()
        self.disk.crash(lost_count)

    def close(self, error: BaseException | None = None) -> None:
        """End the session without a commit."""
        session = self.session
        self.session = None
        if session is not None:
            error = error or Killed()
            session.__exit__(type(error), error, None)
        with suppress(Killed):
            self.connectors.close()

    def _guarded(self, action: Callable[[], None]) -> None:
        try:
            action()
        except Killed:
            self.close()
        except BaseException as error:
            self.close(error)
            raise

    def _step(self) -> None:
        if self.session is not None and self.session.is_over:
            self._finish()
        if self.reach.is_making_way:
            self.connectors.close()
            self.machine.run_background()
            return
        if self.session is None:
            self.session = Session(self.app, self.transport, self._options, self._stop)
        self.machine.run_background()
        self.session.step()

    def _finish(self) -> None:
        if self.session is not None:
            self.session.release()
            session = self.session
            self.session = None
            session.__exit__(None, None, None)
