"""What a worker under `flowlog dev` does about the rows that earlier data or code has left in its sinks' targets."""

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
from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.control.commands.recompute.code_record import CodeRecord, RecordFile
from flowlog.streams.control.commands.recompute.recompute_plan import sinks_of, writes_one_file
from flowlog.streams.ports import Admin
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.names import name_and_version

from .drafts import Drafts
from .earlier_rows import EarlierRows

if TYPE_CHECKING:
    from flowlog.streams.runtime.worker import Worker

log: Final = logging.getLogger("flowlog.dev")

POLL_S: Final = 0.25
WAIT_POLL_S: Final = 0.05
REMEMBER_S: Final = 10.0


class DevTargets:
    """It asks at once if it has to, and never keeps the worker from starting."""

    def __init__(
        self, app: RunnableApp, admin: Admin, record_dir: Path, ask: Callable[[str], bool]
    ) -> None:
        self._app, self._admin, self._ask = app, admin, ask
        self._record_file = RecordFile(record_dir, name_and_version(app.topology().app)[0])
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
        record = self._record_file.read() or CodeRecord()
        if names := {*record.replacing, *(one.name for one in self.earlier.sinks)}:
            # A table may refer to the rows of another sink's table.
            worker.connectors.hold_sinks(None if self.earlier.sinks else names)
            sinks = sinks_of(self._app.topology())
            files = [one for one in sinks if one.name in names and writes_one_file(one)]
            in_background(lambda: self._replace(worker, files, ended), "flowlog-earlier-rows")
        remembering = in_background(lambda: self._remember(ended), "flowlog-remember")
        try:
            yield
        finally:
            ended.set()
            with suppress(TimeoutError):  # The broker may be gone.
                remembering.exception(timeout=2)

    def _replace(
        self, worker: Worker, files: Sequence[DeclaredSink], ended: threading.Event
    ) -> None:
        """`files`: the sinks whose rows stay until their drafts are complete."""
        try:
            self._wait_for_steps(worker, ended)
            if files and not ended.is_set():
                self._replace_files(worker, files, ended)
                files = ()
            for target in () if ended.is_set() else self.earlier.replace():
                log.info("replacing the rows of an earlier run in %s", target)
        except Exception as error:
            if files:
                hint = error.hint if isinstance(error, FlowlogError) else ""
                message = f"cannot replace the earlier results: {error}"
                worker.connectors.fail(ConnectorError(message, hint=hint or "start the app again"))
                return
            if not ended.is_set():
                log.warning("the rows of an earlier run stay, and are written again: %s", error)
        if not ended.is_set():
            worker.connectors.release_sinks()

    def _wait_for_steps(self, worker: Worker, ended: threading.Event) -> None:
        """The sinks are held meanwhile, so it waits for no endless loop and no long silence."""
        from flowlog.streams.connection.catching_up import CatchUp
        from flowlog.streams.connection.kafka import KafkaConnection

        if not _wait_until(worker.is_ready, ended):
            return
        is_short = (self._app.topology().time_rules.wait_ms or 0) <= 1000 * TIMING.wait_s
        with closing(KafkaConnection(self._app, self._admin.settings)) as connection:
            queries = worker.queries or connection.queries
            wait = CatchUp(
                connection, queries, inf, sinks=False, closes_windows=is_short, follows_loops=False
            )
            wait.cancelled = ended
            wait.run()

    def _replace_files(
        self, worker: Worker, files: Sequence[DeclaredSink], ended: threading.Event
    ) -> None:
        connectors, names = worker.connectors, {one.name for one in files}
        ids = {*(self._record_file.read() or CodeRecord()).sink_ids, *self.earlier.ids}

        def have_all_rows() -> bool:
            are_open = names <= connectors.open_sinks
            return are_open and all(connectors.orders[name].is_done for name in names)

        with closing(Drafts(self._admin, files, is_whole=False)) as drafts:
            connectors.release_sinks(drafts.begin(dict.fromkeys(names, ids)), names)
            _wait_until(have_all_rows, ended)
            connectors.hold_sinks(names)
            if _wait_until(lambda: names.isdisjoint(connectors.open_sinks), ended):
                drafts.publish()
                self._record_file.update(replacing={})
                for one in (one for one in files if one in self.earlier.sinks):
                    log.info("replacing the rows of an earlier run in %s", one.info.description)

    def _remember(self, ended: threading.Event) -> None:
        """Also while the worker runs, because it may be killed."""
        pause_s, is_last = POLL_S, False
        while not is_last:
            is_last = ended.wait(pause_s)
            with suppress(FlowlogError):
                pause_s = REMEMBER_S if self.earlier.remember() else POLL_S


def _wait_until(is_reached: Callable[[], bool], ended: threading.Event) -> bool:
    """False if the worker has ended."""
    while not (is_reached() or ended.is_set()):
        ended.wait(WAIT_POLL_S)
    return not ended.is_set()
