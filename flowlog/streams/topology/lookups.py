"""Keeps the tables that streams are joined with up to date.

A table emits its changes once per commit, so a table that is made of those changes lags by as much. On a
backlog that may be days of event time.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from typing import Final, TypeGuard

from flowlog.streams.errors import TopologyError

from .nodes import (
    FoldNode,
    MapNode,
    Node,
    StoreNode,
    SubscribeNode,
    TableJoinNode,
    TableKeyNode,
    TableSourceNode,
)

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
