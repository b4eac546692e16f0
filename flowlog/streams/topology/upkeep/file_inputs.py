"""Finds how an app uses its file sources, to tell whether changed files need its results recomputed."""

from __future__ import annotations

from functools import cache

from flowlog.streams.connectors.corrections import CorrectedSource, SourceChange
from flowlog.streams.topology.analysis.upstream import Upstream, looked_up_by, topics_read_by
from flowlog.streams.topology.graph.connectors import DeclaredSource
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import steps_from
from flowlog.streams.topology.topology import Topology, all_steps


class FileInputs:
    """An analysis of how one app uses its sources of files. The sets hold the names of sources.

    tables: those of which the app needs only the last row of each of the source's own keys.
    looked_up: those in whose rows the records of other input are looked up.
    held: the steps that wait for stream time, and that get all of it from files. No row of a backlog is
        late for them. Timers and `ttl` need the time between the records, so the steps that lead to
        them are not among these.
    """

    def __init__(self, topology: Topology) -> None:
        self.sources = {
            connector.name: connector
            for connector in topology.connectors
            if isinstance(connector, DeclaredSource)
            and isinstance(connector.source, CorrectedSource)
        }
        self.tables = set[str]()
        self.looked_up = set[str]()
        self._ordered = set[str]()
        self.held = set[Node]()
        if self.sources:
            self._steps = all_steps(topology)
            self._upstream = Upstream(topology)
            self._find_tables(topology)
            self._find_lookups()
            self._find_held(topology)

    def needs_recompute(self, source: str, change: SourceChange) -> bool:
        """Whether the source would give other results than a fresh run if it only went on reading."""
        if change.kind in ("gone", "renamed"):
            return False
        if change.kind == "withdrawn":
            return True
        if source in self.looked_up or not self.can_apply(source, change):
            return True
        if change.kind == "earlier":
            return change.is_whole and self.needs_order(source)
        return change.kind == "corrected" and (source in self._ordered or not change.is_whole)

    def can_apply(self, source: str, change: SourceChange) -> bool:
        """Whether a worker can go on with the change. It cannot take back the rows of a stream."""
        return change.kind != "corrected" or source in self.tables

    def needs_order(self, source: str) -> bool:
        """Whether results depend on the order of its files."""
        return source in self._ordered or source in self.tables

    def _find_tables(self, topology: Topology) -> None:
        sinks = [
            connector
            for connector in topology.connectors
            if connector.kind == "sink" and not connector.is_table
        ]
        appending = {sink.node for sink in sinks}
        streams = {sink.topic.name for sink in sinks if not sink.owns_topic}
        for root in (*self._steps, *topology.global_tables):
            if not (names := topics_read_by([root]) & self.sources.keys()):
                continue
            latest = [
                child
                for child in root.children
                if child.folding and child.folding.keeps_last_record
            ]
            is_table = not root.decodes_stream
            is_table = is_table or (
                bool(latest) and latest == root.children and not root.changes_key
            )
            if is_table and not any(node.has_history for node in (root, *latest)):
                self.tables |= {name for name in names if self.sources[name].info.keyed_by}
            else:
                streams |= names
            behind = steps_from(root)
            shows_updates = is_table and not appending.isdisjoint(behind)
            if (
                shows_updates
                or any(step.needs_order for step in behind - {*latest})
                or ((latest or is_table) and not names <= self.tables)
            ):
                self._ordered |= names
        self.tables -= streams
        self._ordered |= {
            name for name in self.tables if self.sources[name].topic.timestamp_of is not None
        }

    def _find_lookups(self) -> None:
        for join in self._steps:
            if join.has_store:
                continue
            if tables := looked_up_by(join):
                rows = topics_read_by(self._upstream.of(tables)) & self.sources.keys()
                records = topics_read_by(self._upstream.of(join.parents))
                self.looked_up |= rows - records
                self._ordered |= rows & records

    def _find_held(self, topology: Topology) -> None:
        streams = topology.stream_topics()
        with_gaps = self._upstream.of(step for step in self._steps if step.time.measures_gaps)
        for node in self._steps:
            if not node.time.affects_results or node in with_gaps:
                continue
            before = self._upstream.of([node])
            read = topics_read_by(before) & streams
            if read and read <= self.sources.keys() and not any(step.events for step in before):
                self.held.add(node)


def ranks_of(upstream: Upstream, steps: set[Node]) -> dict[Node, int]:
    """For each of these steps, the length of the longest chain of them that leads to it, loops aside."""
    before = {node: upstream.of([node]) & steps for node in steps}

    @cache
    def rank(node: Node) -> int:
        return max(
            (rank(earlier) + 1 for earlier in before[node] if node not in before[earlier]),
            default=0,
        )

    return {node: rank(node) for node in steps}
