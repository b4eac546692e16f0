"""The ways from a table's stored rows to some of the steps after the table."""

from __future__ import annotations

from collections.abc import Collection
from zlib import crc32

from flowlog.streams.topology.code.fuse import Fuser
from flowlog.streams.topology.graph.nodes import Node, StoreNode
from flowlog.streams.topology.graph.type_forms import TypeForm
from flowlog.streams.topology.segment import Segment
from flowlog.streams.topology.topology import SubTopology, Topology


def compile_rows(sub_topology: SubTopology, table: StoreNode, steps: Collection[Node]) -> Segment:
    """The code that carries updates of a table to these of its children, and to no others."""
    own = table.as_updates()
    own.children = [child for child in table.children if child in steps]
    has_marks = any(one.is_repartition for one in sub_topology.sources)
    repartitions = {one.node: one.topic for one in sub_topology.writes}
    name = f"rows of {table.name} for {', '.join(child.name for child in own.children)}"
    return Fuser(
        name, repartitions, has_marks=has_marks, shares_time=sub_topology.shares_time
    ).fuse_updates(own)


def target_name(step: Node) -> str:
    """What a commit calls a child of a table. A topic and a step may have the same name."""
    return f">{step.name}" if step.written_topic else step.name


def steps_to_stores(step: Node) -> list[Node]:
    """A child of a table, and the steps over changing rows after it, as far as they have no store."""
    if step.has_store:
        return []
    later = (child for child in step.children if step.emits_changes)
    return [step, *(one for child in later for one in steps_to_stores(child))]


def stores_of_changes(node: StoreNode) -> list[StoreNode]:
    """The next stores that get the changing rows which a store emits."""
    if not node.emits_changes:
        return []
    return [store for child in node.children for store in stores_behind(child)]


def stores_behind(step: Node) -> list[StoreNode]:
    """The stores that a child of a table keeps in line with that table's rows."""
    found = [step, *(child for one in steps_to_stores(step) for child in one.children)]
    table = step.parents[0]
    return [one.store for one in found if one.store and table in one.store.derived_from]


def following_steps(table: StoreNode) -> list[Node]:
    """The children of a table that may get a row twice, and so get all rows after a migration."""
    if table.emits_results:
        return []
    steps = (one for one in table.children if not one.carries_rows)
    return [one for one in steps if one.written_topic or stores_behind(one)]


def following_tables(table: StoreNode) -> list[StoreNode]:
    """The stores in its task that are computed from its rows, however indirectly."""
    direct = [one for step in following_steps(table) for one in stores_behind(step)]
    return [*direct, *(one for store in direct for one in following_tables(store))]


def backfilled_steps(table: StoreNode) -> list[Node]:
    """The children of a table that begin with its existing rows."""
    if table.emits_changes:
        return []
    return [
        one
        for one in table.children
        if (one.written_topic and one.name in table.backfilled_outputs)
        or any(store.backfill for store in stores_behind(one))
    ]


def has_walks(sub_topology: SubTopology) -> bool:
    """Whether its code may make a task walk over stored rows at its start."""
    return any(node.migrations or backfilled_steps(node) for node in sub_topology.stores)


def migrations_id(topology: Topology) -> str:
    """It stands for the last migration of each table; "" if the app has none."""
    last = sorted((n.name, n.migrations[-1].id) for _, n in topology.stores() if n.migrations)
    return f"{crc32(repr(last).encode()):x}" if last else ""


def table_and_parents(table: StoreNode) -> list[StoreNode]:
    """The table, and those in its task that its rows are computed from."""
    return [table, *(one for parent in table.tables_read for one in table_and_parents(parent))]


def row_types(table: StoreNode) -> frozenset[tuple[str, str]]:
    """The name and type id of each table whose migration would change the rows of this one."""
    tables = (one for one in table_and_parents(table) if one.can_migrate)
    return frozenset((one.name, TypeForm.of(one.state_serde).id) for one in tables)


def retired_types(table: StoreNode) -> frozenset[tuple[str, str]]:
    """Like `row_types`, for the types that the code's migrations replace."""
    found = {(one.name, x.id) for one in table_and_parents(table) for x in one.migrations}
    return frozenset(found) - row_types(table)
