"""Keeps f987fd9's table of a topic, and has the table's new changelog applied on top of it.

Retention may have deleted its rows from the topic. The other stores of that release are whole in their
changelogs, and are restored from there.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

if TYPE_CHECKING:
    from flowlog.streams.state.store import Store


def run(store: Store, changelog_id: str, now_ms: int) -> None:
    """The position of such a store has only an offset and a time."""
    position = store.position()
    has_more = position.changelog_id or position.inputs or position.current_ms
    if position.changelog_offset and not has_more:
        at_start = replace(position, changelog_offset=0, stream_time_ms=-1)
        store.write((), replace(at_start, changelog_id=changelog_id, current_ms=now_ms))
