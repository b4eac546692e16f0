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
    """Waits, says now and then what for, and gives up on connectors that get nowhere."""

    def __init__(self, worker: Worker, stops: Collection[threading.Event]) -> None:
        self._worker, self._stops = worker, stops
        self._connectors, self._counters = worker.connectors, worker.counters
        self._standby_s: dict[str, float] = {}

    @property
    def is_stopped(self) -> bool:
        return any(one.is_set() for one in self._stops)

    def until(self, missing: Callable[[], str]) -> None:
        """Wait until the function names nothing to wait for, or the worker stops."""
        report_s, count = time.monotonic() + REPORT_S, self._record_count()
        pause_s = FIRST_PAUSE_S
        while (found := missing()) and not self.is_stopped:
            time.sleep(pause_s)
            pause_s = min(pause_s * 1.2, PAUSE_S)
            for one in self._connectors.statuses():
                if one.failing_s > FAILING_S:
                    raise ConnectorError(f"{one.kind} {one.name} keeps failing: {one.error}")
            if time.monotonic() > report_s:
                report_s, before, count = report_s + REPORT_S, count, self._record_count()
                level = logging.WARNING if count == before else logging.INFO
                log.log(level, "still waiting for %s", found)

    def _record_count(self) -> int:
        """It grows while anything moves."""
        count = sum(one.total("records") for one in self._counters.snapshot().values())
        return count + sum(one.records for one in self._connectors.statuses())

    def unfinished_source(self) -> str:
        """Raises FlowlogError if another worker keeps one."""
        for one in self._connectors.statuses():
            if one.kind != "source" or one.state == "finished":
                continue
            if one.state != "standby":
                self._standby_s.pop(one.name, None)
                return f"source {one.name} to end; it has read {one.records:,} records"
            if (
                time.monotonic() - self._standby_s.setdefault(one.name, time.monotonic())
                > STANDBY_S
            ):
                raise ConnectorError(
                    f"another worker reads source {one.name}",
                    hint="stop the app's workers, or wait for the earlier run to end",
                )
            return f"source {one.name} to start; another worker may have it"
        return ""

    def unfinished_sink(self) -> str:
        """Until then, its group's offsets may be those of a draft that was discarded."""
        sinks = (one.name for one in self._connectors.statuses() if one.kind == "sink")
        return next(
            (f"sink {x} to write" for x in sinks if not self._connectors.orders[x].is_done), ""
        )

    def erasures(self, connection: KafkaConnection) -> None:
        erasures = ErasureLog(admin_of(connection.cluster), connection.topology.app)
        self.until(lambda: "the erasure of a key" if erasures.read().unfinished else "")

    def replays(self, connection: KafkaConnection, *, of_sinks: bool) -> None:
        letters = LetterLog(admin_of(connection.cluster), connection.topology.app)
        last_count, until_s = 0, inf

        def missing() -> str:
            nonlocal last_count, until_s
            waiting = letters.read().replays.waiting.values()
            count = sum(bool(letter.sink_record) == of_sinks for _, letter in waiting)
            if count != last_count:
                last_count, until_s = count, time.monotonic() + REPLAY_S
            if count and time.monotonic() > until_s:
                log.warning("the run has not replayed %s", plural(count, "waiting dead letter"))
                return ""
            return f"the replay of {plural(count, 'dead letter')}" if count else ""

        self.until(missing)

    def catch_up(self, connection: KafkaConnection, *, sinks: bool) -> None:
        """Until the steps have committed all results; with `sinks`, until these have taken them."""
        queries = self._worker.queries or connection.queries
        wait = CatchUp(connection, queries, inf, sinks=sinks, sources=False)
        done = in_background(wait.run, "flowlog-catch-up")
        try:
            self.until(lambda: "" if done.done() else wait.waits_for)
        finally:
            wait.cancelled.set()
        if done.done():
            done.result()
