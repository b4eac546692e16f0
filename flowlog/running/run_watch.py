"""The waits by which a batch run (`flowlog run`) learns that its worker is done.

Each wait ends at once when the worker is to stop.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection
from math import inf
from typing import Final

from flowlog.base.background import in_background
from flowlog.base.text_values import plural
from flowlog.streams.connection.catching_up import CatchUp
from flowlog.streams.connection.kafka import KafkaConnection
from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.control.logs.app_logs import LetterLog
from flowlog.streams.control.logs.erasure_log import ErasureLog
from flowlog.streams.runtime.worker import Worker
from flowlog.streams.transports.direct.transport import admin_of

log: Final = logging.getLogger("flowlog.run")

PAUSE_S: Final = 0.05
FIRST_PAUSE_S: Final = 0.005
"""Most waits of a small run are short, so the pauses grow from this one."""
REPORT_S: Final = 30.0
FAILING_S: Final = 120.0
STANDBY_S: Final = 120.0
"""The run fails if another worker has a source for so long. A killed one loses it sooner."""
REPLAY_S: Final = 30.0
"""The run leaves dead letters waiting if no replay ends for so long, as during a rebuild."""


class RunWatch:
    """A watcher that waits for a worker's sources, steps and sinks to finish.

    It logs now and then what it waits for, and gives up on connectors that make no progress.
    """

    def __init__(self, worker: Worker, stops: Collection[threading.Event]) -> None:
        self._worker = worker
        self._stops = stops
        self._connectors = worker.connectors
        self._counters = worker.counters
        self._standby_s: dict[str, float] = {}

    @property
    def is_stopped(self) -> bool:
        return any(stop.is_set() for stop in self._stops)

    def until(self, missing: Callable[[], str]) -> None:
        """Wait until the function names nothing to wait for, or the worker stops."""
        report_s = time.monotonic() + REPORT_S
        count = self._record_count()
        pause_s = FIRST_PAUSE_S
        while (awaited := missing()) and not self.is_stopped:
            time.sleep(pause_s)
            pause_s = min(pause_s * 1.2, PAUSE_S)
            for status in self._connectors.statuses():
                if status.failing_s > FAILING_S:
                    raise ConnectorError(
                        f"{status.kind} {status.name} keeps failing: {status.error}"
                    )
            if time.monotonic() > report_s:
                report_s = report_s + REPORT_S
                before = count
                count = self._record_count()
                level = logging.WARNING if count == before else logging.INFO
                log.log(level, "still waiting for %s", awaited)

    def _record_count(self) -> int:
        """A count that grows while anything moves."""
        count = sum(task.total("records") for task in self._counters.snapshot().values())
        return count + sum(status.records for status in self._connectors.statuses())

    def unfinished_source(self) -> str:
        """Name a source to wait for, or "". Raises ConnectorError if another worker keeps one."""
        for status in self._connectors.statuses():
            if status.kind != "source" or status.state == "finished":
                continue
            if status.state != "standby":
                self._standby_s.pop(status.name, None)
                return f"source {status.name} to end; it has read {status.records:,} records"
            if (
                time.monotonic() - self._standby_s.setdefault(status.name, time.monotonic())
                > STANDBY_S
            ):
                raise ConnectorError(
                    f"another worker reads source {status.name}",
                    hint="stop the app's workers, or wait for the earlier run to end",
                )
            return f"source {status.name} to start; another worker may have it"
        return ""

    def unfinished_sink(self) -> str:
        """Name a sink that has not written all rows, or "".

        Until it has, its group's offsets may be those of a staged output that was discarded.
        """
        sinks = (status.name for status in self._connectors.statuses() if status.kind == "sink")
        return next(
            (
                f"sink {name} to write"
                for name in sinks
                if not self._connectors.orders[name].is_done
            ),
            "",
        )

    def erasures(self, connection: KafkaConnection) -> None:
        erasures = ErasureLog(admin_of(connection.cluster), connection.topology.app)
        self.until(lambda: "the erasure of a key" if erasures.read().unfinished else "")

    def replays(self, connection: KafkaConnection, *, of_sinks: bool) -> None:
        letters = LetterLog(admin_of(connection.cluster), connection.topology.app)
        last_count = 0
        until_s = inf

        def missing() -> str:
            nonlocal last_count, until_s
            waiting = letters.read().replays.waiting.values()
            count = sum(bool(letter.sink_record) == of_sinks for _, letter in waiting)
            if count != last_count:
                until_s = time.monotonic() + REPLAY_S
                last_count = count
            if count and time.monotonic() > until_s:
                log.warning("the run has not replayed %s", plural(count, "waiting dead letter"))
                return ""
            return f"the replay of {plural(count, 'dead letter')}" if count else ""

        self.until(missing)

    def catch_up(self, connection: KafkaConnection, *, sinks: bool) -> None:
        """Wait until the steps have committed all results; with `sinks`, until these have taken them."""
        queries = self._worker.queries or connection.queries
        wait = CatchUp(connection, queries, inf, sinks=sinks, sources=False)
        done = in_background(wait.run, "flowlog-catch-up")
        try:
            self.until(lambda: "" if done.done() else wait.waits_for)
        finally:
            wait.cancelled.set()
        if done.done():
            done.result()
