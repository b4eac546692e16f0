"""Upgrades local stores that were written in flowlog's oldest data format, format 1.

They are recognized by their stored position, which has only an offset and a time.
"""

from __future__ import annotations

from flowlog.streams.state.store import Store, StorePosition
from flowlog.streams.topology.graph.nodes import StoreNode


def adopt_first_store(node: StoreNode, store: Store, changelog_id: str, now_ms: int) -> None:
    """Keep a topic's table, and have its new changelog applied on top of it.

    Retention may have deleted its rows from the topic. Other tables are whole in their changelogs.
    """
    position = store.position()
    is_first = position == StorePosition(position.changelog_offset, position.stream_time_ms)
    if is_first and position.changelog_offset and node.mirrors_topic:
        store.write((), StorePosition(changelog_id=changelog_id, current_ms=now_ms))
