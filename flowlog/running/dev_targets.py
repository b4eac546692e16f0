"""`flowlog dev`: handles stale rows in the databases and files that sinks write to (their targets).

Earlier data or code has left those rows there.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Final

from flowlog.base.background import in_background
from flowlog.base.durable_files import write_durably
from flowlog.errors import FlowlogError
from flowlog.streams.connectors.clearing import ClearableSink
from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.control.commands.recompute.code_record import CodeRecord, RecordFile
from flowlog.streams.control.commands.recompute.recompute_plan import sinks_of
from flowlog.streams.control.logs.connector_log import note_recompute
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.upkeep.file_inputs import FileInputs

from .data_folder import DataFolder
from .earlier_rows import EarlierRows
from .staged_outputs import StagedOutputs

if TYPE_CHECKING:
    from flowlog.streams.runtime.jobs.job import Backlog
    from flowlog.streams.runtime.worker import Worker

log: Final = logging.getLogger("flowlog.dev")

POLL_S: Final = 0.25
WAIT_POLL_S: Final = 0.05
REMEMBER_S: Final = 10.0


class DevTargets:
    """A guard that hides one worker's half-computed results from sinks' targets and queries.

    Making one may ask the user whether to replace an earlier run's rows, and so may the replacement.
    """

    def __init__(
        self,
        app: RunnableApp,
        admin: Admin,
        record_dir: Path,
        ask: Callable[[str], bool],
        *,
        asks_at_start: bool = True,
    ) -> None:
        self._app = app
        self._admin = admin
        self._ask = ask
        self._record_file = RecordFile(record_dir, name_and_version(app.topology().app).name)
        self.earlier = EarlierRows(admin, app.topology(), record_dir)
        self._unfinished = DataFolder.named(record_dir.parent).unfinished_run
        self._sinks = [
            sink for sink in sinks_of(app.topology()) if isinstance(sink.sink, ClearableSink)
        ]
        """All of these get staged outputs, because one staged output may lock the database of another sink."""
        try:
            self._warning = self.earlier.plan_dev(
                self._agrees if asks_at_start else lambda _: False
            )
        except FlowlogError as error:  # The worker waits for the target, or says what is wrong.
            self._warning = f"cannot tell whether the sinks' targets already have rows: {error}"

    def note_incomplete_tables(self) -> None:
        """Mark the tables as incomplete, before a recompute deletes the state."""
        write_durably(self._unfinished)

    def _agrees(self, risks: Sequence[str]) -> bool:
        lines = ["The sinks' targets have the rows of an earlier run. Replacing them would:"]
        lines += [*(f"  - {risk}" for risk in risks), "Replace them? [y/N]"]
        return self._ask("\n".join(lines))

    def _confirm(self, risks: Sequence[str]) -> None:
        if not self._agrees(risks):
            raise StateError(
                f"replacing the rows would {'; '.join(risks)}. No row was replaced",
                code="CONFIRMATION_NEEDED",
                hint="move those values to another table; or start it again at a terminal, and agree",
            )

    @contextmanager
    def beside(self, worker: Worker, backlog: Backlog) -> Iterator[None]:
        """A block to run the worker in. Meanwhile, threads replace the earlier results."""
        if self._warning:
            log.warning("%s", self._warning)
        ended = threading.Event()
        self.earlier.instruct(worker.connectors)
        record = self._record_file.read() or CodeRecord()
        replaced_ids = self.earlier.replaced_ids(record)
        if replaced_ids:
            worker.connectors.hold_sinks([sink.name for sink in self._sinks])
        if replaced_ids or record.kept or self._unfinished.exists():
            if self._unfinished.exists():
                worker.has_all_rows.clear()
            in_background(
                lambda: self._finish(worker, backlog, replaced_ids, ended), "flowlog-recompute"
            )
        remembering = in_background(lambda: self._remember(ended), "flowlog-remember")
        try:
            yield
        finally:
            ended.set()
            with suppress(TimeoutError):  # The broker may be gone.
                remembering.exception(timeout=2)

    def _finish(
        self,
        worker: Worker,
        backlog: Backlog,
        replaced_ids: Mapping[str, Collection[str]],
        ended: threading.Event,
    ) -> None:
        """Show the new results to queries, and in the targets, once they are complete."""
        try:
            # Between the two sessions of a recompute, the commits look as if all were done.
            _wait_until(lambda: backlog.is_processed, ended)
            self._wait_for_steps(worker, ended, closes_windows=False)
            if ended.is_set():
                return
            self._unfinished.unlink(missing_ok=True)
            worker.has_all_rows.set()
            if replaced_ids and not self._replace_rows(worker, replaced_ids, ended):
                return
            self._record_file.update(replacing={})
            note_recompute(self._admin, self._app.topology().app, is_done=True)
            worker.connectors.release_sinks()
        except Exception as error:
            hint = error.hint if isinstance(error, FlowlogError) else ""
            message = f"cannot replace the earlier results: {error}"
            worker.connectors.fail(ConnectorError(message, hint=hint or "start the app again"))

    def _wait_for_steps(
        self, worker: Worker, ended: threading.Event, *, closes_windows: bool
    ) -> None:
        """Wait until the steps have caught up.

        Sinks and queries wait meanwhile, so this does not wait for an endless loop.
        """
        from flowlog.streams.connection.catching_up import CatchUp
        from flowlog.streams.connection.kafka import KafkaConnection

        if not _wait_until(worker.is_ready, ended):
            return
        with closing(KafkaConnection(self._app, self._admin.settings)) as connection:
            queries = worker.queries or connection.queries
            wait = CatchUp(
                connection,
                queries,
                inf,
                sinks=False,
                closes_windows=closes_windows,
                follows_loops=False,
            )
            wait.cancelled = ended
            wait.run()

    def _wait_for_windows(self, worker: Worker, ended: threading.Event) -> None:
        """Wait for the windows to close.

        Windows close when their input is silent. The sinks do not sit out a long `wait` for that.
        """
        topology = self._app.topology()
        if (topology.time_rules.wait_ms or 0) > 1000 * TIMING.wait_s:
            inputs = set(topology.source_topics()) - topology.own_topics()
            if not inputs.issubset(FileInputs(topology).sources):
                return
            # As in a run, the files count as complete. A row that then comes late is recomputed.
            worker.input_end.closes_steps = False
            worker.input_end.is_requested = True
        self._wait_for_steps(worker, ended, closes_windows=True)

    def _replace_rows(
        self, worker: Worker, replaced_ids: Mapping[str, Collection[str]], ended: threading.Event
    ) -> bool:
        """Have the sinks stage their output, as in a run, and publish it. False if the worker has ended."""
        connectors = worker.connectors
        names = {sink.name for sink in self._sinks}

        def have_all_rows() -> bool:
            are_open = names <= connectors.open_sinks
            return are_open and all(connectors.orders[name].is_done for name in names)

        self._wait_for_windows(worker, ended)
        if ended.is_set():
            return False
        with closing(
            StagedOutputs(self._admin, self._sinks, self._confirm, is_whole=False)
        ) as staged_outputs:
            connectors.release_sinks(staged_outputs.begin(replaced_ids), names)
            _wait_until(have_all_rows, ended)
            connectors.hold_sinks(names)
            if not _wait_until(lambda: names.isdisjoint(connectors.open_sinks), ended):
                return False
            staged_outputs.publish()
        for sink in self.earlier.sinks:
            log.info("replacing the rows of an earlier run in %s", sink.info.description)
        self.earlier.note_replaced()
        return True

    def _remember(self, ended: threading.Event) -> None:
        """Keep noting what the sinks write while the worker runs, because it may be killed."""
        pause_s = POLL_S
        is_last = False
        while not is_last:
            is_last = ended.wait(pause_s)
            with suppress(FlowlogError):
                pause_s = REMEMBER_S if self.earlier.remember() else POLL_S


def _wait_until(is_reached: Callable[[], bool], ended: threading.Event) -> bool:
    """Wait for a condition. False if the worker has ended."""
    while not (is_reached() or ended.is_set()):
        ended.wait(WAIT_POLL_S)
    return not ended.is_set()
