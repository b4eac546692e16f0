"""Web console: caches the cluster's metadata, which is its brokers, topics and partitions.

Reading them all is costly, so they are shared.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from flowlog.client.admin.cluster_admin import Broker, PartitionState
from flowlog.client.cluster import Cluster
from flowlog.client.settings import Address, ClientSettings
from flowlog.streams.topology.graph.names import RESET_SUFFIX

INTERVAL_MIN_S: Final = 2.0
INTERVAL_MAX_S: Final = 60.0
PARTITIONS_PER_S: Final = 500
"""How many partitions the console asks about per second, on average."""
_OF_APPS: Final = ("-changelog", "-repartition", "-dlq-replays", ".versions", RESET_SUFFIX)


def is_internal(topic: str) -> bool:
    """Whether brokers or apps keep it for themselves."""
    return topic.startswith("__") or topic.endswith(_OF_APPS)


@dataclass(frozen=True, slots=True)
class Catalog:
    """The cluster's brokers and topics at one moment.

    `topics` are sorted by name. `brokers` are those that run.
    """

    cluster_id: str
    brokers: tuple[Broker, ...]
    topics: Mapping[str, tuple[PartitionState, ...]]
    read_s: float

    def partitions(self) -> Iterator[PartitionState]:
        return (partition for topic in self.topics.values() for partition in topic)

    @property
    def interval_s(self) -> float:
        """How long to wait before reading it again: longer for a larger cluster."""
        count = sum(map(len, self.topics.values()))
        return min(max(INTERVAL_MIN_S, count / PARTITIONS_PER_S), INTERVAL_MAX_S)


class CatalogCache(Cluster):
    """An admin connection to the cluster that caches its `Catalog`.

    It caches `metadata` too: listing groups or transactions asks for it twice.

    Use it to watch, and a plain `Cluster` for changes. Its methods raise `ClientError`.
    """

    def __init__(self, settings: ClientSettings) -> None:
        super().__init__(settings)
        self._last: tuple[Catalog, Any] | None = None
        self._lock = threading.Lock()

    def recent(self) -> Catalog:
        """A recent catalog.

        While the sampler runs, it keeps the catalog recent, and this call does not wait.
        """
        return self._within(intervals=3)[0]

    def read(self) -> Catalog:
        """Ask the cluster."""
        return self._within(intervals=0)[0]

    def metadata(self) -> Any:
        return self._within(intervals=0.5)[1]

    def forget(self) -> None:
        with self._lock:
            self._last = None

    def _within(self, *, intervals: float) -> tuple[Catalog, Any]:
        """Callers at the same time share one request."""
        asked_s = time.monotonic()
        last = self._last
        if last is not None and asked_s - last[0].read_s < intervals * last[0].interval_s:
            return last
        with self._lock:
            if self._last is None or self._last[0].read_s < asked_s:
                metadata = super().metadata()
                self._last = _catalog_of(metadata), metadata
            return self._last


def _catalog_of(metadata: Any) -> Catalog:
    brokers = sorted(
        Broker(broker.id, Address(broker.host, broker.port), None, False)
        for broker in metadata.brokers.values()
    )
    topics = {
        name: tuple(
            PartitionState(
                name, number, p.leader if p.leader >= 0 else None, tuple(p.replicas), tuple(p.isrs)
            )
            for number, p in sorted(metadata.topics[name].partitions.items())
        )
        for name in sorted(metadata.topics)
    }
    return Catalog(metadata.cluster_id or "", tuple(brokers), topics, time.monotonic())
