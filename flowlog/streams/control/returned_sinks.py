"""Finds the sinks of tables that come back after the app has run without them.

Such a sink has missed updates and deletes. Only its target knows which rows it has, so the target must
be written anew. See docs/decisions/0126-returning-sinks.md.
"""

from __future__ import annotations

from collections.abc import Iterator

from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.topology.connectors import DeclaredSink
from flowlog.streams.topology.nodes import StoreNode
from flowlog.streams.topology.row_paths import output_topics
from flowlog.streams.topology.topology import Topology

from .connector_log import ConnectorLog
from .creating import ids_of
from .inventory import Inventory
from .resync import ResyncLog, last_positions


def returned_sinks(admin: Admin, topology: Topology, live: Inventory) -> Iterator[StateError]:
    """`live`: the inventory of the live version, with its definitions."""
    for sink in (one for one in topology.connectors if isinstance(one, DeclaredSink)):
        table, topic = sink.table, sink.topic.name
        if (
            not table
            or topic not in output_topics(table)
            or not _has_run_without(live, table, topic)
        ):
            continue
        ends = {p.number: end for p, end in admin.end_offsets(admin.partitions([topic])).items()}
        if not any(ends.values()):
            continue
        is_switch = topology.app != live.app  # A switch writes all rows to a new output.
        if _was_resynced(admin, sink, table, ends) and (
            is_switch or _is_asked_for_rows(admin, live, table, topic)
        ):
            continue
        first = "" if is_switch else "stop the workers, and "
        yield StateError(
            f"{live.app} has run without sink {sink.name}, so its target may have rows that"
            f" {table.name} has changed or deleted since",
            code="SINK_RETURNED",
            hint=f"{first}resync the sink with this code. If the sink cannot empty its target, delete"
            " the rows yourself and add --emptied. Or give the sink a new name= and an empty target",
            try_command=f"flowlog sink resync APP {sink.name}",
        )


def _has_run_without(live: Inventory, table: StoreNode, topic: str) -> bool:
    """False in doubt, and in a rolling deploy that adds the sink: the last definition then has it."""
    if topic not in live.partition_counts or not (live.positions and live.definitions):
        return False
    stores = [*live.definitions[-1].stores.values(), *live.definition.stores.values()]
    # A table that was removed together with its sink has not changed since.
    own = [one.stores[table.name] for one in live.definitions if table.name in one.stores]
    return all(one.outputs is not None and topic not in one.outputs for one in stores + own[-1:])


def _was_resynced(admin: Admin, sink: DeclaredSink, table: StoreNode, ends: dict[int, int]) -> bool:
    """Whether the target was emptied after the sink's last result.

    Any resync will do for windows, because the target may have the only copy of the expired ones.
    """
    topic, has_windows = sink.topic.name, bool(table.window or table.window_of_rows)
    moves = (
        ConnectorLog(admin, sink.app)
        .read()
        .moves_of(sink.name, topic, ids_of(admin, [topic])[topic])
    )
    return any(one.ends == ends and (has_windows or one.starts == ends) for one in moves)


def _is_asked_for_rows(admin: Admin, live: Inventory, table: StoreNode, topic: str) -> bool:
    """False if a task without the sink has taken the request of the resync, and so written nothing."""
    tasks = last_positions(live.positions, table.name).values()
    taken = max((one.resync.number for one in tasks), default=0)
    requests = ResyncLog(admin, live.app).read().entries
    return any(topic in one.topics and one.number > taken for one in requests)
