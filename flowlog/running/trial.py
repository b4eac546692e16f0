"""Runs an app over a copy of its input, in memory, to see whether it fails. Its results are dropped.

So `flowlog dev` notices a faulty edit before it deletes the state to compute it again.
"""

from __future__ import annotations

import logging
import os
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stdout

from flowlog.base.own_process import rare_garbage_collection
from flowlog.client.bounded import BoundedReader, skip_deleted, stable_ranges
from flowlog.errors import FlowlogError
from flowlog.streams.control.logs.connector_log import note_history_end
from flowlog.streams.ports import Admin, OutRow
from flowlog.streams.runnable import RunnableApp
from flowlog.streams.runtime.memory.lockstep import LockstepWorker
from flowlog.streams.runtime.results.counters import Counters
from flowlog.streams.runtime.tasks.pace import Pace
from flowlog.streams.topology.analysis.history import history_topics
from flowlog.streams.topology.code.switched_off import without_steps
from flowlog.streams.topology.upkeep.build_scope import steps_left_out


class Trial:
    """One trial run of an app.

    rows: the records of further topics, in place of those that the cluster has.
    left_out: the steps that are not run; see `KeptResults.steps`.
    """

    def __init__(
        self,
        app: RunnableApp,
        admin: Admin,
        topics: Collection[str],
        rows: Mapping[str, Sequence[OutRow]],
        left_out: Collection[str] = (),
    ) -> None:
        self._app = app
        self._admin = admin
        self._rows = rows
        self._left_out = left_out
        self._ranges = stable_ranges(admin, admin.partitions(topics))
        self.record_count = 0
        """How many records it has copied so far."""
        self.failed_count = 0
        """How many records `on_error` has skipped, or made dead letters."""

    def run(self) -> None:
        """Run the app.

        Raises what would stop a worker, such as `ProcessingError`; also if a step fails on every
        record.
        """
        topology = self._app.topology()
        if self._left_out:
            topology = without_steps(topology, steps_left_out(topology, self._left_out), {})
        count = max((part.number + 1 for part in self._ranges), default=self._app.partitions or 1)
        with _silence(), rare_garbage_collection():
            worker = LockstepWorker(topology, partitions=count, now_ms=self._admin.clock.now_ms())
            self._copy_input(worker)
            for topic in history_topics(topology):
                note_history_end(worker.admin, topology.app, topic)
            self._app.set_query_service(worker.tables)
            try:
                worker.start()
                assert worker.session is not None, "it has started"
                worker.session.steps.pace = Pace()
                worker.run()
                self._check_failures(worker.counters)
            finally:
                worker.crash()
                self._app.set_query_service(None)

    def _check_failures(self, counters: Counters) -> None:
        """Raise if a step has failed on every record.

        `on_error` is for bad records, and would hide a typo.
        """
        got = Counter[str]()
        failed = Counter[str]()
        for task in counters.snapshot().values():
            for name, step in task.steps.items():
                got[name] += (step.records or task.topics.get(name, 0)) - step.unmatched
                failed[name] += step.skipped + step.dead_letters
        self.failed_count = failed.total()
        for last in counters.last_errors():
            if 0 < got[last.step] <= failed[last.step]:
                raise FlowlogError(
                    f"{self._app.topology().app}/{last.step} fails on every record: {last.error}",
                    code="PROCESSING_FAILED",
                    hint=last.place and f"raised at {last.place}",
                )

    def _copy_input(self, worker: LockstepWorker) -> None:
        for part, held in self._ranges.items():
            worker.maybe_add_topic(part.topic)
            logs = worker.logs(part.topic)
            append = logs[part.number % len(logs)].append
            for message in BoundedReader(self._admin, {part: held}, on_deleted=skip_deleted):
                append(
                    (
                        message.key(),
                        message.value(),
                        message.timestamp()[1],
                        message.headers(),
                        None,
                    )
                )
                self.record_count += 1
        for topic, rows in self._rows.items():
            for row in rows:
                worker.write(topic, row)
            self.record_count += len(rows)


@contextmanager
def _silence() -> Iterator[None]:
    """Discard prints and logs, because the worker that follows repeats them."""
    before = logging.root.manager.disable
    logging.disable()
    try:
        with open(os.devnull, "w") as nowhere, redirect_stdout(nowhere):
            yield
    finally:
        logging.disable(before)
