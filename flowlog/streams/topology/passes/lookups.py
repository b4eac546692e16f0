"""Compiler passes that keep the table of a stream-table join from lagging behind the stream.

A table emits its changes once per commit, so a table that is made of those changes lags by as much. On a
backlog that may be days of event time.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Final

from flowlog.streams.errors import TopologyError
from flowlog.streams.topology.graph.nodes import (
    Node,
    SourceNode,
    StoreNode,
    TableSourceNode,
    source_topics,
)
from flowlog.streams.topology.graph.time_readers import before_all_records
from flowlog.streams.topology.graph.walks import in_order, sorters_before

from .compilation import Compilation

log: Final = logging.getLogger("flowlog.streams.topology")


def check_sorted_tables(app: Compilation) -> None:
    """No sorter may hold a table's rows back, unless it holds the records that look them up too."""
    for join, table in _lookups(app):
        for sorter in sorters_before(table) - sorters_before(join):
            raise TopologyError(
                f"{join.name} would look up rows of {table.name} that {sorter.name} still holds back",
                hint='give the join history=, such as history="1h": its records then wait for their rows',
            )


def update_joined_tables_at_once(app: Compilation) -> None:
    """Have a topic's table emit each row where a joined table needs that; warn of other tables."""
    # A foreign-key join orders a row's changes by their commit, so it needs one change in each.
    tables = app.steps_of(TableSourceNode)
    able = [
        topic_table
        for topic_table in tables
        if not any(child.orders_by_commit for child in topic_table.children)
    ]
    for join, table in _lookups(app):
        origins = set(_origins_of(table))
        for origin in able:
            if origin in origins:
                origin.emits_each_row = True
        if not origins.issubset(able):
            log.warning(
                "%s looks up %s, which changes only once per commit: at the first start and on a"
                " backlog it may find an older row, or none. Join two tables where that matters",
                join.name,
                table.name,
            )


def load_looked_up_files_first(app: Compilation) -> None:
    """Date the rows of a file before all records, if they only fill tables in which records are looked up.

    A computed table gets its rows in the order of time. Without `ts=` they would have the time at which
    they are read, and no older record would find them.
    """
    joins = dict(_lookups(app))
    connectors = app.topology.connectors
    of_sinks = {
        connector.topic.name
        for connector in connectors
        if connector.kind == "sink" and connector.owns_topic
    }
    files = {
        connector.name
        for connector in connectors
        if connector.kind == "source" and connector.info.has_backlog
    }
    files -= {connector.topic.name for connector in connectors if connector.kind == "sink"}
    roots = app.steps_of(SourceNode)
    timed = {
        root.topic.name
        for root in roots
        if root.topic.timestamp_of not in (None, before_all_records)
    }
    for root in roots:
        if root.topic.name not in files - timed:
            continue
        later = in_order([root])
        has_old_records = any(
            joins[join] in later and timed & {*source_topics(join)} for join in joins
        )
        needs_times = any(
            step.time.refuses_ahead
            or step.senders
            or step in joins
            or source_topics(step) != [root.topic.name]
            or (step.written_topic is not None and step.written_topic.name not in of_sinks)
            for step in later
        )
        root.topic.timestamp_of = (
            before_all_records if has_old_records and not needs_times else None
        )


def _lookups(app: Compilation) -> list[tuple[Node, StoreNode]]:
    """The steps that look up a row for each record, with their tables."""
    return [(step, table) for step in app.steps if not step.has_store for table in step.tables_read]


def _origins_of(table: StoreNode) -> Iterator[Node]:
    """The steps whose updates a lookup in this table depends on."""
    if table.tables_read:  # A lookup computes its row.
        for side in table.tables_read:
            yield from _origins_of(side)
    elif table.folding:
        yield from _tables_before(table)
    elif not table.mirrors_topic:
        yield table


def _tables_before(node: Node) -> Iterator[Node]:
    for parent in node.parents:
        regroups = parent.keying is not None and parent.keying.takes == "table rows"
        if regroups or (parent.store and parent.store.is_table):
            yield parent
        else:
            yield from _tables_before(parent)
