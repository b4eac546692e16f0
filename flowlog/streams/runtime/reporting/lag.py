"""The app's lag as a worker's metrics, for clusters whose brokers do not report it."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from itertools import groupby
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from flowlog.client.lag.group_offsets import PartitionLag
from flowlog.errors import FlowlogError

log: Final = logging.getLogger("flowlog.streams.http")

WAIT_S: Final = 3.0
"""A scrape goes without the lag after this long: a silent broker must not fail the scrape."""

Lags = Sequence[PartitionLag]


class LagCollector(Collector):
    """The Prometheus collector of the lag metrics.

    It asks the cluster at each scrape, in one thread at most.
    """

    def __init__(self, app: str, read_lags: Callable[[], Lags]) -> None:
        """`read_lags` gives the partitions by topic."""
        self._app = app
        self._read_lags = read_lags
        self._reading: Future[Lags] | None = None
        self._lock = threading.Lock()

    def collect(self) -> Iterator[Metric]:
        records = GaugeMetricFamily(
            "flowlog_stream_lag_records",
            "Records that the whole app has not committed, or from the first that waits for a call. Every worker reports the same.",
            labels=("app", "topic"),
        )
        seconds = GaugeMetricFamily(
            "flowlog_stream_lag_seconds",
            "How long the oldest of those records has waited. Absent if the broker cannot tell.",
            labels=("app", "topic"),
        )
        deleted = GaugeMetricFamily(
            "flowlog_stream_deleted_unread_records",
            "Records that were deleted before the app read them, until it commits past them.",
            labels=("app", "topic"),
        )
        for topic, of_topic in groupby(self._lags(), lambda lag: lag.partition.topic):
            lags = list(of_topic)
            records.add_metric((self._app, topic), sum(lag.lag for lag in lags))
            deleted.add_metric((self._app, topic), sum(lag.deleted for lag in lags))
            waits_s = [lag.lag_seconds for lag in lags if lag.lag_seconds is not None]
            if len(waits_s) == len(lags):
                seconds.add_metric((self._app, topic), max(waits_s))
        yield from (records, seconds, deleted)

    def _lags(self) -> Lags:
        with self._lock:
            if self._reading is None or self._reading.done():
                self._reading = Future()
                threading.Thread(
                    target=self._read, args=(self._reading,), name="flowlog-lag", daemon=True
                ).start()
            reading = self._reading
        return reading.result() if wait([reading], WAIT_S).done else ()

    def _read(self, reading: Future[Lags]) -> None:
        lags: Lags = ()
        try:
            lags = self._read_lags()
        except FlowlogError as error:
            log.debug("the metrics lack the lag: %s", error)
        finally:
            reading.set_result(lags)
