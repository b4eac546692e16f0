"""Keeps the tables that streams are joined with up to date.

A table emits its changes once per commit, so a table that is made of those changes lags by as much. On a
backlog that may be days of event time.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, TypeGuard

from flowlog.streams.errors import TopologyError
from flowlog.streams.topology.graph.connectors import DeclaredConnector
from flowlog.streams.topology.graph.nodes import (
    FoldNode,
    MapNode,
    Node,
    SourceNode,
    StoreNode,
    SubscribeNode,
    TableJoinNode,
    TableKeyNode,
    TableSourceNode,
    source_topics,
)
from flowlog.streams.topology.graph.topics import before_all_records
from flowlog.streams.topology.graph.walks import in_order

log: Final = logging.getLogger("flowlog.streams.topology")


def update_joined_tables_at_once(nodes: Iterable[Node]) -> None:
    """Have a topic's table emit each row where a joined table needs that; warn of other tables."""
    for join in nodes:
        if not isinstance(join, MapNode) or join.table is None:
            continue
        _check_sorters(join, join.table)
        origins = list(_origins_of(join.table))
        topic_tables = [one for one in origins if _may_emit_each_row(one)]
        for table in topic_tables:
            table.emits_each_row = True
        if len(topic_tables) < len(origins):
            log.warning(
                "%s looks up %s, which changes only once per commit: at the first start and on a"
                " backlog it may find an older row, or none. Join two tables where that matters",
                join.name,
                join.table.name,
            )


def load_looked_up_files_first(
    nodes: Sequence[Node], connectors: Sequence[DeclaredConnector]
) -> None:
    """Date the rows of a file before all records, if they only fill tables in which records are looked up.

    A computed table gets its rows in the order of time. Without `ts=` they would have the time at which
    they are read, and no older record would find them.
    """
    joins = [one for one in nodes if isinstance(one, MapNode) and one.table is not None]
    of_sinks = {x.topic.name for x in connectors if x.kind == "sink" and x.owns_topic}
    files = {x.name for x in connectors if x.kind == "source" and x.info.has_backlog}
    files -= {x.topic.name for x in connectors if x.kind == "sink"}
    roots = [one for one in nodes if isinstance(one, SourceNode)]
    timed = {x.topic.name for x in roots if x.topic.timestamp_of not in (None, before_all_records)}
    for root in (one for one in roots if one.topic.name in files - timed):
        later = in_order([root])
        has_old_records = any(x.table in later and timed & {*source_topics(x)} for x in joins)
        needs_times = any(
            x.refuses_ahead
            or x.senders
            or x in joins
            or source_topics(x) != [root.topic.name]
            or (x.written_topic is not None and x.written_topic.name not in of_sinks)
            for x in later
        )
        root.topic.timestamp_of = (
            before_all_records if has_old_records and not needs_times else None
        )


def sorters_before(node: Node) -> set[Node]:
    """The sorters that a step's records have passed, in any task."""
    own = {node} if node.sorted_by is node else set()
    return own.union(*map(sorters_before, node.parents))


def _check_sorters(join: MapNode, table: StoreNode) -> None:
    """Raises TopologyError if a sorter holds the table's rows back, and not the join's records."""
    for sorter in sorters_before(table) - sorters_before(join):
        raise TopologyError(
            f"{join.name} would look up rows of {table.name} that {sorter.name} still holds back",
            hint='give the join history=, such as history="1h": its records then wait for their rows',
        )


def _may_emit_each_row(node: Node) -> TypeGuard[TableSourceNode]:
    """A foreign-key join orders a row's changes by their commit, so it needs one change in each."""
    is_left_side = any(isinstance(child, SubscribeNode) for child in node.children)
    return isinstance(node, TableSourceNode) and not is_left_side


def _origins_of(table: StoreNode) -> Iterator[Node]:
    """The steps whose updates a lookup in this table depends on."""
    if isinstance(table, TableJoinNode):  # A lookup computes its row.
        for side in table.tables:
            yield from _origins_of(side)
    elif isinstance(table, FoldNode):
        yield from _tables_before(table)
    elif not isinstance(table, TableSourceNode):
        yield table


def _tables_before(node: Node) -> Iterator[Node]:
    for parent in node.parents:
        if isinstance(parent, TableKeyNode) or (isinstance(parent, StoreNode) and parent.is_table):
            yield parent
        else:
            yield from _tables_before(parent)
