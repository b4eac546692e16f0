"""Lets a worker delay its joins until source connectors have loaded the tables' initial rows.

At its first start, a task reads all that a table's topic has before it joins any record. So the rows
must be there by then. A computed table, as of `to_table`, instead gets its rows in the order of time.
So the sources of the records that are joined with it wait too: their records then get later times.

A source's *positions* are named values that say how far it has read the other system.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from math import inf
from typing import Final

from flowlog.client.bounded import NO_END, BoundedReader, read_records
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.connectors.protocols import SNAPSHOT_POSITION
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.connectors import DeclaredSource
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.nodes.sources import source_topics
from flowlog.streams.topology.graph.walks import in_order
from flowlog.streams.topology.topology import Topology

from .positions import BACKLOG_POSITION, committed_range, prepare_positions

log: Final = logging.getLogger("flowlog.streams.connectors")

POLL_S: Final = 0.05
_SNAPSHOT_KEY: Final = SNAPSHOT_POSITION.encode()
_BACKLOG_KEY: Final = BACKLOG_POSITION.encode()
_OLDER_THAN_ROWS: Final = (
    "%s joins %s, which has ts=, with a table that is computed from %s, whose rows have the time at"
    " which they are read. Older records find no row. Give that source a ts= too, or give it the"
    " key of the join and join app.table(source)"
)


class Snapshots:
    """A watcher of the positions of the sources that the app's tables have to wait for."""

    def __init__(self, admin: Admin, topology: Topology) -> None:
        self._clock = admin.clock
        self._uses = _Uses(topology)
        ranges = {}
        self.awaited = {source.name for source in self._uses.awaited}
        """The sources of tables, also those that have long committed their rows."""
        self._missing: dict[Partition, _FirstRows] = {}
        for source in self._uses.awaited:
            prepare_positions(admin, source)
            rows = _FirstRows(source)
            committed = committed_range(admin, source)
            for record in read_records(admin, committed):
                rows.note(record.key, record.value)
            if not rows.are_committed:
                log.info("%s: the steps wait for the first rows of %s", source.app, source.name)
                self._uses.warn_of_older_records(source)
                [(part, read)] = committed.items()
                ranges[part] = OffsetRange(read.end, NO_END)
                self._missing[part] = rows
        self._reader = BoundedReader(admin, ranges, patience_s=inf)

    @property
    def are_missing(self) -> bool:
        return bool(self._missing)

    @property
    def held(self) -> set[str]:
        """The sources that must not read yet."""
        is_early = any(rows.source.name in self._uses.leading for rows in self._missing.values())
        return self._uses.following if is_early else set()

    def poll(self) -> None:
        """Read the sources' new positions. It waits a moment, even if no snapshot is missing."""
        if not self.are_missing:
            self._clock.sleep(POLL_S)
            return
        for place, messages in self._reader.poll(POLL_S).batches.items():
            rows = self._missing[part := Partition(*place)]
            for message in messages:
                rows.note(message.key(), message.value())
            if rows.are_committed:
                self._reader.stop(part)
                del self._missing[part]

    def close(self) -> None:
        self._reader.close()


class _FirstRows:
    """A check whether a source's initial rows (snapshot or backlog) are committed.

    It tells that from the source's positions.

    A source that began without `BACKLOG_POSITION` is not waited for.
    """

    def __init__(self, source: DeclaredSource) -> None:
        self.source = source
        self.are_committed = self._has_open_backlog = False

    def note(self, key: bytes | None, value: bytes | None) -> None:
        if self.source.info.has_snapshot:
            self.are_committed |= key == _SNAPSHOT_KEY
            return
        if key == _BACKLOG_KEY:
            self._has_open_backlog = bool(value)
        self.are_committed = not self._has_open_backlog


class _Uses:
    """An analysis of which sources fill tables, and which have the records joined with them."""

    def __init__(self, topology: Topology) -> None:
        roots = [source.node for part in topology.sub_topologies for source in part.sources]
        self._topics = {root.topic.name: root.topic for root in roots}
        joins = [node for node in in_order(roots) if node.tables_read and not node.has_store]
        self._computed_joins = [
            join for join in joins if not all(table.mirrors_topic for table in join.tables_read)
        ]
        computed = _topics_of(table for join in self._computed_joins for table in join.tables_read)
        joined = _topics_of(self._computed_joins)
        tables = computed | _topics_of(root for root in roots if root.mirrors_topic)
        tables |= {table.topic.name for table in topology.global_tables}
        sources = [
            connector
            for connector in topology.connectors
            if isinstance(connector, DeclaredSource) and not connector.info.on_every_worker
        ]
        self.awaited = [
            source
            for source in sources
            if source.name in tables and (source.info.has_snapshot or source.info.has_backlog)
        ]
        self.following = {
            source.name
            for source in sources
            if source.name in joined and not source.info.is_endless
        }
        """The names of the sources that wait for the `leading` ones.

        An endless source does not wait, because it might miss records meanwhile.
        """
        self.leading = computed - joined

    def warn_of_older_records(self, source: DeclaredSource) -> None:
        if source.topic.timestamp_of is not None or source.name not in self.leading:
            return
        for join in self._computed_joins:
            if source.name in _topics_of(join.tables_read):
                for name in source_topics(join):
                    if name in self._topics and self._topics[name].timestamp_of is not None:
                        log.warning(_OLDER_THAN_ROWS, join.name, name, source.name)


def _topics_of(nodes: Iterable[Node]) -> set[str]:
    return {name for node in nodes for name in source_topics(node)}
