"""Runs the steps that convert a worker's local store. Each looks at one row at most, unless it is due."""

from __future__ import annotations

from typing import TYPE_CHECKING

from . import store_01_tables_of_topics, store_02_misread_sessions

if TYPE_CHECKING:
    from flowlog.streams.state.store import Store
    from flowlog.streams.topology.graph.nodes import StoreNode


def migrate_store(node: StoreNode, store: Store, changelog_id: str, now_ms: int) -> None:
    """Convert a store that has just been opened."""
    if node.mirrors_topic:
        store_01_tables_of_topics.run(store, changelog_id, now_ms)
    if node.layout.log_form is not None:
        store_02_misread_sessions.run(store)
