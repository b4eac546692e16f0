"""flowlog's ListOffsets extension for consumer lag: how many records are unread, and for how long.

It is a request for the latest offset with a tagged field more; see `schema.OWN_FIELDS`. Other brokers
ignore the field, and their response lacks ours. A partition may be named with several offsets.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from . import messages

API_KEY: Final = 2
VERSIONS: Final = (6, 7)
"""Version 6 is the first with tagged fields."""
LATEST: Final = -1
CONSUMER: Final = -1
MARKERS_MAX: Final = 4
"""So many offsets behind the last record of a partition may be transaction markers."""
TRIMMED_SUFFIX: Final = "-repartition"
"""Apps delete what they have committed of these topics, and nothing else expires in them."""

Position = tuple[str, int, int]
"""Topic, partition, and the first offset that was not read."""


class Unread(NamedTuple):
    """The unread records of a partition, from a given offset on.

    `waited_ms` is how long the oldest has waited. With `is_lower_bound` it may have waited longer.
    """

    record_count: int
    waited_ms: int
    is_lower_bound: bool


def deleted_unread(position: Position, log_start_offset: int) -> int:
    """How many records were deleted before the group read them. It counts offsets.

    Offset 0 stands for the log's start, wherever that is. What a deleted offset held is not known,
    so a gap that markers could explain counts as none.
    """
    topic, _, offset = position
    count = log_start_offset - offset
    is_loss = offset > 0 and count > MARKERS_MAX and not topic.endswith(TRIMMED_SUFFIX)
    return count if is_loss else 0


def unread_request(positions: Iterable[Position]) -> Any:
    """The request for the partitions' leader."""
    m = messages.list_offsets
    rows: dict[str, list[Any]] = {}
    for topic, index, offset in positions:
        row = m.ListOffsetsPartition(partition_index=index, timestamp=LATEST, unread_from=offset)
        rows.setdefault(topic, []).append(row)
    topics = (m.ListOffsetsTopic(name=name, partitions=tuple(rows[name])) for name in rows)
    return m.ListOffsetsRequest(replica_id=CONSUMER, topics=tuple(topics))


def unread_rows(response: Any) -> Iterator[tuple[Position, Unread, int, int]]:
    """The positions that were answered, each with its log's start and high watermark."""
    for topic in response.topics:
        for row in topic.partitions:
            if not row.error_code and row.unread_from >= 0:
                unread = Unread(row.unread_count, row.waited_ms, row.is_lower_bound)
                position = topic.name, row.partition_index, row.unread_from
                yield position, unread, row.log_start_offset, row.offset
