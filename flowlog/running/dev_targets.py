"""What a worker under `flowlog dev` does about the rows that earlier data has left in its sinks' targets."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Final

from flowlog.base.background import in_background
from flowlog.errors import FlowlogError
from flowlog.streams.ports import Admin
from flowlog.streams.runnable import RunnableApp

from .earlier_rows import EarlierRows

if TYPE_CHECKING:
    from flowlog.streams.runtime.worker import Worker

log: Final = logging.getLogger("flowlog.dev")

POLL_S: Final = 0.25
REMEMBER_S: Final = 10.0


class DevTargets:
    """It asks at once if it has to, and never keeps the worker from starting."""

    def __init__(
        self, app: RunnableApp, admin: Admin, record_dir: Path, ask: Callable[[str], bool]
    ) -> None:
        self._app, self._admin, self._ask = app, admin, ask
        self.earlier = EarlierRows(admin, app.topology(), record_dir)
        try:
            self._warnings = self.earlier.plan_dev(self._agrees)
        except FlowlogError as error:  # The worker waits for the target, or says what is wrong.
            self._warnings = [f"cannot tell whether the sinks' targets already have rows: {error}"]

    def _agrees(self, risks: Sequence[str]) -> bool:
        lines = ["The sinks' targets have the rows of an earlier run. Replacing them would:"]
        lines += [*(f"  - {risk}" for risk in risks), "Replace them? [y/N]"]
        return self._ask("\n".join(lines))

    @contextmanager
    def beside(self, worker: Worker) -> Iterator[None]:
        """Run the worker within this."""
        for warning in self._warnings:
            log.warning("%s", warning)
        ended = threading.Event()
        for orders in worker.connectors.orders.values():
            orders.counts_rows = True
        if self.earlier.sinks:
            worker.connectors.hold_sinks()
            in_background(lambda: self._replace(worker, ended), "flowlog-earlier-rows")
        remembering = in_background(lambda: self._remember(ended), "flowlog-remember")
        try:
            yield
        finally:
            ended.set()
            with suppress(TimeoutError):  # The broker may be gone.
                remembering.exception(timeout=2)

    def _replace(self, worker: Worker, ended: threading.Event) -> None:
        from flowlog.streams.connection.catching_up import CatchUp
        from flowlog.streams.connection.kafka import KafkaConnection

        try:
            while not worker.is_ready():
                if ended.wait(POLL_S):
                    return
            with closing(KafkaConnection(self._app, self._admin.settings)) as connection:
                wait = CatchUp(connection, worker.queries or connection.queries, inf, sinks=False)
                wait.cancelled = ended
                wait.run()
            for target in () if ended.is_set() else self.earlier.replace():
                log.info("replacing the rows of an earlier run in %s", target)
        except Exception as error:
            if not ended.is_set():
                log.warning("the rows of an earlier run stay, and are written again: %s", error)
        finally:
            if not ended.is_set():
                worker.connectors.release_sinks()

    def _remember(self, ended: threading.Event) -> None:
        """Also while the worker runs, because it may be killed."""
        pause_s, is_last = POLL_S, False
        while not is_last:
            is_last = ended.wait(pause_s)
            with suppress(FlowlogError):
                pause_s = REMEMBER_S if self.earlier.remember() else POLL_S
