"""Measures lag: how many records there are from an offset on, and how long the oldest has waited.

A flowlog broker knows when it appended each record. Other brokers store that only in topics with
`message.timestamp.type=LogAppendTime`. Any other timestamp says nothing about waiting.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from math import inf
from typing import Final

from flowlog.client.bounded import BoundedReader, skip_deleted
from flowlog.client.cluster import Cluster
from flowlog.client.cluster_logs import ClusterLogs
from flowlog.client.configs import settings_of
from flowlog.client.errors import ClientError
from flowlog.client.offsets import OffsetRange, Partition, offset_ranges
from flowlog.client.records import ReceivedRecord
from flowlog.errors import ConfigError
from flowlog.wire import unread

Position = tuple[Partition, int]
"""A partition, and the first offset that was not read."""

FEW_OFFSETS: Final = 100
"""On another broker, a lag up to this is checked for being only markers and aborted records."""


@dataclass(frozen=True, slots=True)
class Unread:
    """The lag at an offset: the records from there to the partition's end.

    count: without transaction markers and aborted records. A large count is an upper bound.
    waited_s: of the oldest one; 0 if there is none, None if the broker cannot tell.
    is_lower_bound: it has waited at least that long: the broker did not see it arrive.
    end_offset: the high watermark.
    deleted: the records that were deleted before they were read. They are not in `count`.
    """

    count: int
    waited_s: float | None
    is_lower_bound: bool
    end_offset: int
    deleted: int = 0


def unread_records(
    cluster: Cluster, positions: Iterable[Position], *, now_ms: int, read_timeout_s: float = 5.0
) -> dict[Position, Unread]:
    """What waits behind each position. Partitions that are unknown or offline are left out.

    Args:
        positions: of any number of groups. An offset before the log's start stands for its start.
        now_ms, read_timeout_s: for other brokers, whose records have to be read.

    Raises:
        ClientError: a leader does not respond, or refuses.
    """
    wanted = set(positions)
    if not wanted:
        return {}
    found, rest = _ask_leaders(cluster, wanted)
    if rest:
        ranges = offset_ranges(cluster, {partition for partition, _ in rest})  # Waits for leaders.
        more, rest = _ask_leaders(cluster, rest)
        found |= more | _from_records(cluster, rest, ranges, now_ms, read_timeout_s)
    return found


def first_unread(committed: int | None, bounds: OffsetRange) -> int:
    """Where the group would resume: at the log start if its offset is missing or below it."""
    if committed is None:
        return bounds.start
    return max(bounds.start, min(committed, bounds.end))


def _ask_leaders(
    cluster: Cluster, positions: Collection[Position]
) -> tuple[dict[Position, Unread], set[Position]]:
    """The answers of flowlog brokers, and the positions whose leader gave none."""
    metadata = cluster.metadata()
    by_leader: dict[int, set[unread.Position]] = {}
    led = set()
    for partition, offset in positions:
        topic = metadata.topics.get(partition.topic)
        known = topic.partitions.get(partition.number) if topic else None
        if known is not None and known.leader in metadata.brokers:
            asked = partition.topic, partition.number, max(offset, 0)
            by_leader.setdefault(known.leader, set()).add(asked)
            led.add((partition, offset))
    answers = {}
    # The other way knows more logins, and it reports the errors.
    with suppress(ConfigError, ClientError):
        requests = {leader: unread.unread_request(own) for leader, own in by_leader.items()}
        for response in cluster.wire.call_each(requests, unread.VERSIONS).values():
            rows = () if isinstance(response, ClientError) else unread.unread_rows(response)
            for key, (count, waited_ms, is_bound), start, end in rows:
                deleted = unread.deleted_unread(key, start)
                answers[key] = Unread(count, waited_ms / 1000, is_bound, end, deleted)
    found = {
        (partition, offset): answer
        for partition, offset in led
        if (answer := answers.get((partition.topic, partition.number, max(offset, 0))))
    }
    return found, led - found.keys()


def _from_records(
    cluster: Cluster,
    positions: Collection[Position],
    ranges: Mapping[Partition, OffsetRange],
    now_ms: int,
    timeout_s: float,
) -> dict[Position, Unread]:
    """For other brokers: count offsets, and read the first record where that tells more."""
    starts = {(p, offset): first_unread(offset, ranges[p]) for p, offset in positions}
    behind = {(p, start) for (p, _), start in starts.items() if start < ranges[p].end}
    timed = {topic for topic in {p.topic for p, _ in behind} if _has_append_time(cluster, topic)}
    to_read = {(p, at) for p, at in behind if p.topic in timed or ranges[p].end - at <= FEW_OFFSETS}
    heads = _first_committed(cluster, to_read, timeout_s)
    found = {}
    for (partition, offset), start in starts.items():
        head = heads.get((partition, start), start)
        end = ranges[partition].end
        count = max(0, end - max(start, head if isinstance(head, int) else head.offset))
        waited_s = None if count else 0.0
        if count and isinstance(head, ReceivedRecord) and head.has_append_time:
            waited_s = max(0, now_ms - head.timestamp_ms) / 1000
        deleted = unread.deleted_unread(
            (partition.topic, partition.number, offset), ranges[partition].start
        )
        found[partition, offset] = Unread(count, waited_s, False, end, deleted)
    return found


def _has_append_time(cluster: Cluster, topic: str) -> bool:
    return settings_of(cluster, topic).get("message.timestamp.type") == "LogAppendTime"


def _first_committed(
    cluster: Cluster, positions: set[Position], timeout_s: float
) -> dict[Position, ReceivedRecord | int]:
    """The first committed record at or after each position, as far as it is found in time.

    If there is none, the last stable offset stands in its place.
    """
    found: dict[Position, ReceivedRecord | int] = {}
    logs = ClusterLogs(cluster)
    deadline_s = time.monotonic() + timeout_s
    reader = BoundedReader(logs, {}, patience_s=inf, on_deleted=skip_deleted)
    # Describing a topic may be allowed where reading it is not.
    with closing(reader), suppress(ClientError):
        while positions and time.monotonic() < deadline_s:
            offsets = dict(positions)  # A reader has one position in a partition.
            positions = positions - offsets.items()
            ends = logs.stable_offsets(offsets)
            reader.add({part: OffsetRange(at, ends[part]) for part, at in offsets.items()})
            while reader.left and time.monotonic() < deadline_s:
                for key, messages in reader.poll().batches.items():
                    part = Partition(*key)
                    found[part, offsets[part]] = ReceivedRecord.of(messages[0])
                    reader.stop(part)
            for part in offsets.keys() - reader.left.keys():
                found.setdefault((part, offsets[part]), ends[part])
    return found
