"""Finds the downstream steps that get a table's stored rows again, as in a migration or a backfill.

It also generates the code that carries the rows to just those steps.

A *backfill* fills a new table or sink from data that the app has already processed.
"""

from __future__ import annotations

from collections.abc import Collection
from zlib import crc32

from flowlog.streams.topology.code.fuse import Fuser
from flowlog.streams.topology.graph.nodes import Node, StoreNode
from flowlog.streams.topology.graph.type_forms import TypeForm
from flowlog.streams.topology.operator_chain import OperatorChain
from flowlog.streams.topology.topology import SubTopology, Topology


def compile_rows(
    sub_topology: SubTopology, table: StoreNode, steps: Collection[Node]
) -> OperatorChain:
    """The code that carries updates of a table to these of its children, and to no others."""
    own = table.as_updates()
    own.children = [child for child in table.children if child in steps]
    has_watermarks = any(source.is_repartition for source in sub_topology.sources)
    repartitions = sub_topology.destinations
    name = f"rows of {table.name} for {', '.join(child.name for child in own.children)}"
    return Fuser(
        name, repartitions, has_watermarks=has_watermarks, shares_time=sub_topology.shares_time
    ).fuse_updates(own)


def target_name(step: Node) -> str:
    """What a commit calls a child of a table. A topic and a step may have the same name."""
    return f">{step.name}" if step.written_topic else step.name


def steps_to_stores(step: Node) -> list[Node]:
    """A child of a table, and the steps over changing rows after it, as far as they have no store."""
    if step.has_store:
        return []
    later = (child for child in step.children if step.emits_changes)
    return [step, *(node for child in later for node in steps_to_stores(child))]


def stores_of_changes(node: StoreNode) -> list[StoreNode]:
    """The next stores that get the changing rows which a store emits."""
    if not node.emits_changes:
        return []
    return [store for child in node.children for store in stores_behind(child)]


def stores_behind(step: Node) -> list[StoreNode]:
    """The stores that a child of a table keeps in line with that table's rows."""
    candidates = [step, *(child for node in steps_to_stores(step) for child in node.children)]
    table = step.parents[0]
    return [node.store for node in candidates if node.store and table in node.store.derived_from]


def following_steps(table: StoreNode) -> list[Node]:
    """The children of a table that may get a row twice, and so get all rows after a migration."""
    if table.emits_results:
        return []
    steps = (step for step in table.children if not step.carries_rows)
    return [step for step in steps if step.written_topic or stores_behind(step)]


def following_tables(table: StoreNode) -> list[StoreNode]:
    """The stores in its task that are computed from its rows, however indirectly."""
    direct = [follower for step in following_steps(table) for follower in stores_behind(step)]
    return [*direct, *(follower for store in direct for follower in following_tables(store))]


def backfilled_steps(table: StoreNode) -> list[Node]:
    """The children of a table that begin with its existing rows."""
    if table.emits_changes:
        return []
    return [
        step
        for step in table.children
        if (step.written_topic and step.name in table.backfilled_outputs)
        or any(store.backfill for store in stores_behind(step))
    ]


def has_scans(sub_topology: SubTopology) -> bool:
    """Whether its code may make a task scan stored rows at its start."""
    return any(node.migrations or backfilled_steps(node) for node in sub_topology.stores)


def migrations_id(topology: Topology) -> str:
    """A checksum of the last migration of each table; "" if the app has none."""
    last = sorted(
        (node.name, node.migrations[-1].id) for _, node in topology.stores() if node.migrations
    )
    return f"{crc32(repr(last).encode()):x}" if last else ""


def table_and_parents(table: StoreNode) -> list[StoreNode]:
    """The table, and those in its task that its rows are computed from."""
    return [
        table,
        *(ancestor for parent in table.tables_read for ancestor in table_and_parents(parent)),
    ]


def row_types(table: StoreNode) -> frozenset[tuple[str, str]]:
    """The name and type id of each table whose migration would change the rows of this one."""
    tables = (store for store in table_and_parents(table) if store.can_migrate)
    return frozenset((store.name, TypeForm.of(store.state_serde).id) for store in tables)


def retired_types(table: StoreNode) -> frozenset[tuple[str, str]]:
    """Like `row_types`, for the types that the code's migrations replace."""
    types = {
        (store.name, migration.id)
        for store in table_and_parents(table)
        for migration in store.migrations
    }
    return frozenset(types) - row_types(table)
