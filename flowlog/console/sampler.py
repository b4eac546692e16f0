"""Web console: the one thread that watches the cluster for all open pages, while someone has looked lately.

Each poll gives a *sample*: a snapshot of the cluster's health, topic rates and group lags.
"""

from __future__ import annotations

import logging
import threading
import time
from math import inf
from typing import Any, Final

from flowlog.base.clock import SystemClock
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.errors import FlowlogError

from .catalog import INTERVAL_MIN_S, CatalogCache, is_internal
from .history import History, Key
from .sample import Sample, take_sample

log: Final = logging.getLogger("flowlog.console")

IDLE_S: Final = 600.0
"""Sampling stops this long after the last request."""
FIRST_RATE_S: Final = 1.0
REST: Final = 4
"""A pause is at least so many times as long as its sample took, up to `REST_MAX_S`."""
REST_MAX_S: Final = 15.0
LATE_S: Final = 5.0
STOP_WAIT_S: Final = 2.0
WAIT_S: Final = 25.0
TREND_POINTS: Final = 40


class Sampler:
    """A poller that takes samples of the cluster in a thread, and keeps their history.

    Thread-safe. A sample is never changed once it is handed out.
    """

    def __init__(self, catalog: CatalogCache, closing: threading.Event) -> None:
        self.error: FlowlogError | None = None
        """Why the last sample failed."""
        self._catalog = catalog
        self._closing = closing
        self._history = History()
        self._changed = threading.Condition()
        self._sample: Sample | None = None
        self._thread: threading.Thread | None = None
        self._looked_s = -inf
        self._started_s = inf
        """Of the sample that is being taken."""
        self._wanted = 0
        """Counts the calls of `forget`. A sample that began before one is not handed out."""

    def peek(self) -> Sample | None:
        """The last sample, if there is one yet. It keeps the sampler running."""
        with self._changed:
            self._looked_s = time.monotonic()
            if self._thread is None and not self._closing.is_set():
                self._thread = threading.Thread(
                    target=self._run, name="flowlog-console", daemon=True
                )
                self._thread.start()
            return self._sample

    def latest(self) -> Sample:
        """Like `peek`, but it waits for the first sample.

        Raises:
            FlowlogError: the cluster does not respond.
        """
        with self._changed:
            self.peek()
            self._changed.wait_for(lambda: self._sample or self.error or not self._thread, WAIT_S)
            if self._sample is None:
                error = self.error or ClientError("the cluster is slow to respond", code=TIMED_OUT)
                raise error.with_traceback(None)
            return self._sample

    def late_s(self) -> float:
        """How long the next sample has taken so far, if that is unusually long; else 0."""
        sample = self._sample
        taken_s = time.monotonic() - self._started_s
        return taken_s if sample and taken_s > LATE_S + sample.catalog.interval_s else 0.0

    def forget(self) -> None:
        """Take the next sample at once, and let readers wait for it."""
        with self._changed:
            self._sample = None
            self._wanted += 1
            self._changed.notify_all()

    def wait_closed(self) -> None:
        """After `closing` is set: let a sample end, so that the process does not exit within one."""
        with self._changed:
            self._changed.notify_all()
            thread = self._thread
        if thread is not None:
            thread.join(STOP_WAIT_S)

    def chart(self, **series: Key) -> dict[str, Any]:
        """`times`, and the last hour of each series under the name of its argument."""
        with self._changed:
            values = {name: self._history.values(key) for name, key in series.items()}
            return {"times": self._history.times(), **values}

    def trend(self, key: Key) -> list[float | None]:
        """The last few values, for a sparkline."""
        with self._changed:
            return self._history.values(key, TREND_POINTS)

    def _run(self) -> None:
        before: Sample | None = None
        while True:
            wanted = self._wanted
            pause_s = INTERVAL_MIN_S
            started_s = self._started_s = time.monotonic()
            outcome = self._take(before)
            self._started_s = inf
            sample = outcome if isinstance(outcome, Sample) else None
            if sample is not None:
                rest_s = min(REST * (time.monotonic() - started_s), REST_MAX_S)
                rest_s = 0.0 if sample.problems else rest_s  # It has waited, not worked.
                pause_s = max(sample.catalog.interval_s, rest_s) if before else FIRST_RATE_S
            with self._changed:
                self.error = outcome if isinstance(outcome, FlowlogError) else None
                self._sample = before = sample
                if wanted != self._wanted:
                    self._sample = None
                self._history.add(SystemClock().now_ms(), _numbers(sample) if sample else {})
                self._changed.notify_all()
                if not self._pause(pause_s, wanted):
                    self._history.add(SystemClock().now_ms(), {})
                    self._thread = self._sample = self.error = None
                    self._changed.notify_all()
                    return

    def _take(self, before: Sample | None) -> Sample | FlowlogError:
        try:
            return take_sample(self._catalog, self._catalog.read(), before)
        except FlowlogError as error:
            return error
        except Exception as error:  # The pages must say so, and the next sample may succeed.
            log.exception("cannot sample the cluster")
            return FlowlogError(f"{type(error).__name__}: {error}", code="INTERNAL")

    def _pause(self, pause_s: float, wanted: int) -> bool:
        """Wait for the next sample's turn; False if there is to be none."""
        end_s = time.monotonic() + pause_s
        while not self._closing.is_set() and time.monotonic() - self._looked_s < IDLE_S:
            if wanted != self._wanted or (left_s := end_s - time.monotonic()) <= 0:
                return True
            self._changed.wait(left_s)
        return False


def _numbers(sample: Sample) -> dict[Key, float | None]:
    numbers: dict[Key, float | None] = {("written", t): rate for t, rate in sample.rates.items()}
    for name, group in sample.groups.items():
        numbers["lag", name], numbers["lag_seconds", name], *_ = group.lag()
        numbers["read", name] = group.rate
    if sample.rates:
        own = (rate for topic, rate in sample.rates.items() if not is_internal(topic))
        numbers["written", ""] = sum(own)
    numbers |= {("written_is_bound", topic): 1 for topic in sample.bound_topics}
    if not all(map(is_internal, sample.bound_topics)):
        numbers["written_is_bound", ""] = 1
    if any(group.is_rate_bound for group in sample.groups.values()):
        numbers["read_is_bound", ""] = 1
    if sample.rates and not (sample.groups_error or sample.unreadable_groups):
        numbers["all_read", ""] = sum(group.rate or 0.0 for group in sample.groups.values())
    return numbers
