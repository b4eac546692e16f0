"""Tells whether the sources of an app's tables have committed their snapshots.

At its first start, a task reads all that a table's topic has before it joins any record. So the rows
must be there by then.
"""

from __future__ import annotations

import logging
from functools import partial
from math import inf
from typing import Final

from flowlog.client.bounded import NO_END, BoundedReader, read_records, stable_ranges
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.connectors.protocols import SNAPSHOT_POSITION
from flowlog.streams.control.creating import on_new_topic
from flowlog.streams.ports import Admin
from flowlog.streams.topology.connectors import DeclaredSource
from flowlog.streams.topology.topology import Topology

from .positions import prepare_positions

log: Final = logging.getLogger("flowlog.streams.connectors")

POLL_S: Final = 0.05
_KEY: Final = SNAPSHOT_POSITION.encode()


class Snapshots:
    """Follows the positions of the sources that the app's tables have to wait for."""

    def __init__(self, admin: Admin, topology: Topology) -> None:
        self._clock, missing = admin.clock, {}
        for source in _sources_of_tables(topology):
            prepare_positions(admin, source)
            part = Partition(source.positions_topic, 0)
            ranges = on_new_topic(admin, partial(stable_ranges, admin, [part]))
            if all(record.key != _KEY for record in read_records(admin, ranges)):
                log.info("%s: the steps wait for the snapshot of %s", source.app, source.name)
                missing[part] = OffsetRange(ranges[part].end, NO_END)
        self._reader = BoundedReader(admin, missing, patience_s=inf)

    @property
    def are_missing(self) -> bool:
        return bool(self._reader.left)

    def poll(self) -> None:
        """It waits a moment, also if no snapshot is missing."""
        if not self.are_missing:
            self._clock.sleep(POLL_S)
            return
        for part, messages in self._reader.poll(POLL_S).batches.items():
            if any(message.key() == _KEY for message in messages):
                self._reader.stop(Partition(*part))

    def close(self) -> None:
        self._reader.close()


def _sources_of_tables(topology: Topology) -> list[DeclaredSource]:
    topics = {table.topic.name for table in topology.global_tables}
    for part in topology.sub_topologies:
        topics |= {
            one.topic.name for one in part.sources if one.is_looked_up or one.node.mirrors_topic
        }
    sources = (one for one in topology.connectors if isinstance(one, DeclaredSource))
    return [one for one in sources if one.info.has_snapshot and one.name in topics]
