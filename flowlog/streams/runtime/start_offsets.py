"""Where a worker starts to read a partition for which the app has committed nothing."""

from __future__ import annotations

from dataclasses import replace

from flowlog.streams.ports import OFFSET_UNKNOWN, Committed
from flowlog.streams.stored.positions import decode_position
from flowlog.streams.topology.topology import Topology


class StartOffsets:
    """The rules that every `GroupInput` follows."""

    def __init__(self, topology: Topology) -> None:
        self._tables = topology.table_topics()
        self._from_start = {*self._tables, *topology.matched_counts()}

    def usable(self, entry: Committed) -> Committed:
        """A table needs all rows, whatever offset a tool has set."""
        if entry.topic in self._tables and decode_position(entry.metadata, entry.offset) is None:
            return replace(entry, offset=OFFSET_UNKNOWN)
        return entry

    def is_from_start(self, topic: str) -> bool:
        """Whether `auto.offset.reset` does not count for this topic."""
        return topic in self._from_start
