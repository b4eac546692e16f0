"""Finds the sinks and output topics of tables that come back after the app has run without them.

Such a sink has missed updates and deletes. Only its target knows which rows it has, so the target must
be written anew. A worker does not empty a target unasked, so it refuses the sink until
`flowlog sink resync`. A sink that has written nothing has no wrong rows, so it starts. If it had been
there since its table began, the tasks write all rows to it. Otherwise it gets a warning, as a new sink
does.

A sink's *target* is the table, file or other system that it writes to.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import Final

from flowlog.base.text_values import plural
from flowlog.streams.control.creating import ids_of
from flowlog.streams.control.logs.app_logs import VersionLog, read_definitions
from flowlog.streams.control.logs.connector_log import ConnectorLog
from flowlog.streams.control.logs.resync import ResyncLog, last_positions
from flowlog.streams.control.resources.changelog_pair import ChangelogPair
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.names import application_id, name_and_version
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.identity.definition import StoreDefinition, output_topics
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.start")


def returned_sinks(admin: Admin, topology: Topology, live: Inventory) -> Iterator[StateError]:
    """Errors for the sinks and output topics that are back, and may hold stale rows.

    `live`: the inventory of the live version, with its definitions.
    """
    yield from _returned_topics(admin, topology, live)
    first = "" if topology.app != live.app else "stop the workers, and "
    for sink, table, has_written in _sinks_to_resync(admin, topology, live):
        if has_written:
            yield StateError(
                f"{live.app} has run without sink {sink.name}, so its target may have rows that"
                f" {table.name} has changed or deleted since",
                code="SINK_RETURNED",
                hint=f"{first}resync the sink with this code. If the sink cannot empty its target, delete"
                " the rows yourself and add --emptied. Or give the sink a new name=, backfill=True and an empty target",
                try_command=f"flowlog sink resync APP {sink.name}",
            )


def refilled_sinks(admin: Admin, topology: Topology, live: Inventory) -> frozenset[str]:
    """The topics of the sinks to which a task writes all its rows, if it has run without the sink.

    The answer does not depend on what was written meanwhile, so all workers of a rolling deploy agree.
    Windows are left out: a target that only appends may have some of them, and the expired ones are gone.
    """
    return frozenset(
        sink.topic.name
        for sink, table in _table_sinks(topology)
        if not _has_windows(table)
        and any(
            lacks_output(definition.stores.values(), sink.topic.name)
            for definition in live.definitions
        )
        and _had_output(admin, live, table, sink.topic.name)[:1] == [True]
        and not _is_asked_for_rows(admin, live, table, sink.topic.name)
    )


def report_empty_returned_sinks(admin: Admin, topology: Topology, live: Inventory) -> None:
    """Warn of the sinks that `returned_sinks` lets pass, and that stay without their tables' rows."""
    for sink, table, _ in _sinks_to_resync(admin, topology, live):
        if sink.topic.name not in refilled_sinks(admin, topology, live):
            log.warning(
                "%s: sink %s is back, and lacks the rows that its table has already, until they"
                " change. To write them, run flowlog sink resync APP %s%s%s",
                *(live.app, sink.name, sink.name, admin.settings.option),
                ". Only a reset computes the windows that have expired" * _has_windows(table),
            )


def _table_sinks(topology: Topology) -> Iterator[tuple[DeclaredSink, StoreNode]]:
    for sink in (
        connector for connector in topology.connectors if isinstance(connector, DeclaredSink)
    ):
        if sink.table and sink.topic.name in output_topics(sink.table):
            yield sink, sink.table


def _has_windows(table: StoreNode) -> bool:
    return bool(table.window or table.window_of_rows)


def _sinks_to_resync(
    admin: Admin, topology: Topology, live: Inventory
) -> Iterator[tuple[DeclaredSink, StoreNode, bool]]:
    """The sinks that need a resync, each with its table and whether it has ever had a result."""
    for sink, table in _table_sinks(topology):
        if not _has_run_without(live, table, topic := sink.topic.name):
            continue
        ends = {
            part.number: end for part, end in admin.end_offsets(admin.partitions([topic])).items()
        }
        is_switch = topology.app != live.app  # A switch writes all rows to a new output.
        if not any(ends.values()) and (is_switch or not _lacks_rows(admin, topology, live, sink)):
            continue
        if _was_resynced(admin, sink, table, ends) and (
            is_switch or _is_asked_for_rows(admin, live, table, topic)
        ):
            continue
        yield sink, table, any(ends.values())


def _returned_topics(admin: Admin, topology: Topology, live: Inventory) -> Iterator[StateError]:
    """Errors for the output topics that are back.

    Unlike a sink's target, a topic can be read, so it is refused only for rows that would stay.
    """
    of_sinks = {
        connector.topic.name
        for connector in topology.connectors
        if connector.kind == "sink" and connector.owns_topic
    }
    is_switch = topology.app != live.app
    for _, table in topology.tables():
        for topic in sorted(set(output_topics(table)) - of_sinks):
            if not _has_run_without(live, table, topic) or not any(
                _had_output(admin, live, table, topic)
            ):
                continue
            # Before a switch, it is unknown which keys the next version's table will have.
            if count := _count_stale_keys(
                admin, topic, "" if is_switch else topology.changelog_of(table)
            ):
                yield StateError(
                    f"{live.app} has run without writing {table.name} to {topic}, so that topic has"
                    f" {plural(count, 'row')} that the table may have deleted since",
                    code="SINK_RETURNED",
                    hint="write to a new topic, or delete this one if its readers can start over"
                    + (
                        "; or pass --accept-stale-rows"
                        if is_switch
                        else "; in both cases give .to() backfill=True"
                    ),
                    try_command=f"flowlog topics delete {topic}",
                )


def _lacks_rows(admin: Admin, topology: Topology, live: Inventory, sink: DeclaredSink) -> bool:
    """For a sink that has written nothing: whether its table has rows that no backfill will write."""
    table = sink.table
    topic = sink.topic.name
    if (
        not table
        or topic in table.backfilled_outputs
        or not any(_had_output(admin, live, table, topic))
    ):
        return False
    changelog = topology.changelog_of(table)
    if _has_windows(table):  # Those that have expired count too.
        return any(admin.end_offsets(admin.partitions([changelog])).values())
    return changelog in live.partition_counts and _count_stale_keys(admin, changelog, "") > 0


def _had_output(admin: Admin, live: Inventory, table: StoreNode, topic: str) -> list[bool]:
    """Whether the table wrote to the topic, for each of its definitions.

    The definitions of the version that is kept for a rollback come before the live ones.
    """
    name = name_and_version(live.app).name
    definitions = list(live.definitions)
    if previous := VersionLog(admin, name).refresh().previous:
        definitions[:0] = read_definitions(admin, application_id(name, previous.version))
    stores = (definition.stores.get(table.name) for definition in definitions)
    return [topic in (store.outputs or ()) for store in stores if store]


def _count_stale_keys(admin: Admin, topic: str, changelog: str) -> int:
    """How many keys have a row in the topic, and none in the changelog."""
    with closing(ChangelogPair(admin, topic, changelog)) as rows:
        rows.read(admin.end_offsets(admin.partitions({topic, changelog} - {""})))
        return sum(row.new is None for row in rows.differences())


def _has_run_without(live: Inventory, table: StoreNode, topic: str) -> bool:
    """Whether the app last ran without this output.

    False in doubt, and in a rolling deploy that adds the sink: the last definition then has it.
    """
    if topic not in live.partition_counts or not (live.positions and live.definitions):
        return False
    stores = [*live.definitions[-1].stores.values(), *live.definition.stores.values()]
    # A table that was removed together with its sink has not changed since.
    own = [
        definition.stores[table.name]
        for definition in live.definitions
        if table.name in definition.stores
    ]
    return lacks_output(stores + own[-1:], topic)


def lacks_output(stores: Iterable[StoreDefinition], topic: str) -> bool:
    """Whether it is known that none of these stores writes to the topic."""
    return all(store.outputs is not None and topic not in store.outputs for store in stores)


def _was_resynced(admin: Admin, sink: DeclaredSink, table: StoreNode, ends: dict[int, int]) -> bool:
    """Whether the target was emptied after the sink's last result.

    Any resync will do for windows, because the target may have the only copy of the expired ones.
    """
    topic = sink.topic.name
    has_windows = _has_windows(table)
    moves = (
        ConnectorLog(admin, sink.app)
        .read()
        .moves_of(sink.name, topic, ids_of(admin, [topic])[topic])
    )
    return any(move.ends == ends and (has_windows or move.starts == ends) for move in moves)


def _is_asked_for_rows(admin: Admin, live: Inventory, table: StoreNode, topic: str) -> bool:
    """Whether a resync for this topic still waits for the tasks.

    False if a task without the sink has taken the request of the resync, and so written nothing.
    """
    tasks = last_positions(live.positions, table.name).values()
    taken = max((position.resync.number for position in tasks), default=0)
    requests = ResyncLog(admin, live.app).read().entries
    return any(topic in request.topics and request.number > taken for request in requests)
