"""Describes what a command is about to delete or skip: the position it understood, and a count."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from flowlog.base.text_values import format_time

from .text import plural

if TYPE_CHECKING:
    from flowlog.client.cluster import Cluster
    from flowlog.client.reading.positions import Position


def position_in_words(position: Position, *, now_ms: int, shift_from: str = "the end") -> str:
    """A position for people: `offset 5`, `the end`, or a time in UTC."""
    from flowlog.client.reading.positions import Anchor

    match position.anchor:
        case Anchor.TIME:
            future = " (in the future)" if position.number > now_ms else ""
            return format_time(max(0, position.number)) + future
        case Anchor.OFFSET:
            return f"offset {position.number}"
        case Anchor.SHIFT:
            side = "before" if position.number < 0 else "after"
            return f"{plural(abs(position.number), 'offset')} {side} {shift_from}"
        case Anchor.START | Anchor.END:
            return f"the {position.anchor.value}"


def records_in(cluster: Cluster, topics: Iterable[str]) -> str:
    """The topics' size in words, as in `up to 5 records`.

    It is an upper bound, because compaction and transaction markers leave offsets without a record.
    """
    from flowlog.client.errors import ClientError
    from flowlog.client.offsets import offset_ranges, partitions_of

    try:
        partitions = [part for topic in topics for part in partitions_of(cluster, topic)]
        ranges = offset_ranges(cluster, partitions)
    except ClientError:  # A topic without a leader can still be deleted.
        return "an unknown number of records"
    return f"up to {plural(sum(bounds.record_count for bounds in ranges.values()), 'record')}"


def offsets_of(cluster: Cluster, group: str) -> str:
    """A group's offsets in words, as in `its 3 committed offsets in clicks, orders`."""
    from flowlog.client.errors import ClientError
    from flowlog.client.groups import committed_offsets

    try:
        offsets = committed_offsets(cluster, group)
    except ClientError:  # Deleting a group needs no right to read its topics.
        return "its committed offsets"
    topics = ", ".join(sorted({partition.topic for partition in offsets}))
    return f"its {plural(len(offsets), 'committed offset')}{topics and f' in {topics}'}"
