"""`ClusterLogs`: looks up offsets, and opens partition readers on flowlog's own client or librdkafka."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from flowlog.base.clock import SystemClock

from .bounded import LogAccess
from .choice import may_go_direct
from .cluster import Cluster, check_bootstrap
from .direct.partition_reader import DirectPartitionReader
from .fallback.partition_reader import KafkaPartitionReader
from .offsets import OffsetRange, Partition, last_stable_offsets, offset_ranges
from .polling import PartitionReader

_SMALL_FETCHES: Final = {"max.partition.fetch.bytes": "32768", "fetch.wait.max.ms": "5"}
"""A broker still sends a larger batch if it is the first."""


class ClusterLogs(LogAccess):
    """Access to a real cluster's logs, for reads of offset ranges.

    It looks up offsets and opens partition readers.
    """

    def __init__(
        self, cluster: Cluster, transport: str | None = None, *, committed_only: bool = True
    ) -> None:
        """`transport`: see `may_go_direct`."""
        self.settings = cluster.settings
        self.clock = SystemClock()
        self._cluster = cluster
        self._transport = transport
        self._committed_only = committed_only

    @property
    def is_direct(self) -> bool:
        """Whether it reads with flowlog's own client.

        That ends when a client meets a broker or a record that needs librdkafka.
        """
        return may_go_direct(self._cluster.wire.settings, self._transport)

    def offset_ranges(self, parts: Collection[Partition]) -> dict[Partition, OffsetRange]:
        return offset_ranges(self._cluster, parts)

    def stable_offsets(self, parts: Collection[Partition]) -> dict[Partition, int]:
        return last_stable_offsets(self._cluster, parts)

    def open_reader(
        self, *, is_strict: bool = False, is_sparse: bool = False, logs_gaps: bool = True
    ) -> PartitionReader:
        pinned = self._cluster.wire.settings
        if is_sparse:
            pinned = replace(pinned, properties={**_SMALL_FETCHES, **pinned.properties})
        if self.is_direct:
            return DirectPartitionReader(
                pinned,
                is_strict=is_strict,
                committed_only=self._committed_only,
                logs_gaps=logs_gaps,
            )
        check_bootstrap(pinned)
        return KafkaPartitionReader(
            pinned, is_strict=is_strict, committed_only=self._committed_only
        )
