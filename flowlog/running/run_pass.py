"""One pass of a batch run (`flowlog run`): a worker, from its start until its sinks have all results."""

from __future__ import annotations

import threading
from collections.abc import Collection, Mapping
from contextlib import closing

from flowlog.base.background import in_background
from flowlog.client.settings import ClientSettings
from flowlog.streams.connection.kafka import KafkaConnection
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.runtime.worker import Worker

from .following import Following
from .run_watch import RunWatch
from .staged_outputs import StagedOutputs


class RunPass:
    """One pass of a batch run, which runs a worker until its sinks have staged all results.

    `following` watches for changed input files; only a run with `--data` has it.
    """

    def __init__(
        self,
        app: RunnableApp,
        settings: ClientSettings,
        worker: Worker,
        following: Following | None,
        *,
        is_whole: bool,
    ) -> None:
        self._app = app
        self._settings = settings
        self._worker = worker
        self._following = following
        self._is_whole = is_whole

    def run(
        self,
        staged_outputs: StagedOutputs,
        replaced_ids: Mapping[str, Collection[str]],
        stop: threading.Event,
        *,
        owns_process: bool,
    ) -> bool:
        """Return whether the staged outputs have all results; if not, the results need a recompute.

        Raises:
            KeyboardInterrupt: someone has set `stop`.
            FlowlogError: as for a worker.
        """
        worker = self._worker
        ended = threading.Event()
        watch = RunWatch(worker, (stop, ended))
        for orders in worker.connectors.orders.values():
            orders.is_once = True
        worker.connectors.hold_sinks()

        def accompany() -> bool | None:
            try:
                is_current = self._process(watch)
                if is_current and not watch.is_stopped:
                    self._write(watch, staged_outputs, replaced_ids)
                return None if watch.is_stopped else is_current
            finally:
                ended.set()

        ending = in_background(accompany, "flowlog-run")
        try:
            worker.run(ended, owns_process=owns_process)
        finally:
            ended.set()
            ending.exception()
        if (is_current := ending.result()) is None:
            raise KeyboardInterrupt
        return is_current

    def _process(self, watch: RunWatch) -> bool:
        worker = self._worker
        following = self._following
        watch.until(watch.unfinished_source)
        if following is not None:
            if following.deferred_count:
                return False
            watch.until(lambda: "" if following.backlog.is_processed else "the steps")
        watch.until(lambda: "" if worker.is_ready() else "the tasks to start")
        self._stop_clock(watch)
        worker.input_end.closes_steps = self._is_whole
        # On a cluster, others may write the input.
        worker.input_end.is_requested = self._is_whole or following is not None
        if self._is_whole:
            watch.until(lambda: "" if worker.input_end.is_reached else "the steps to finish")
        if watch.is_stopped:
            return False
        with closing(KafkaConnection(self._app, self._settings)) as connection:
            watch.erasures(connection)
            watch.replays(connection, of_sinks=False)
            watch.catch_up(connection, sinks=False)
        return not (following and following.backlog.has_late)

    def _stop_clock(self, watch: RunWatch) -> None:
        """Stop the clock of views.

        Views that read the clock show one moment, so that they agree and come to rest.
        """
        worker = self._worker
        end = self._worker.input_end
        if any(node.time.shows_present for _, node in self._app.topology().stores()):
            end.stops_clock = True
            watch.until(lambda: "" if end.is_clock_reached and worker.is_ready() else "the views")

    def _write(
        self,
        watch: RunWatch,
        staged_outputs: StagedOutputs,
        replaced_ids: Mapping[str, Collection[str]],
    ) -> None:
        self._worker.connectors.flush_sinks()
        self._worker.connectors.release_sinks(staged_outputs.begin(replaced_ids))
        watch.until(watch.unfinished_sink)
        with closing(KafkaConnection(self._app, self._settings)) as connection:
            watch.replays(connection, of_sinks=True)
            watch.catch_up(connection, sinks=True)
