"""The state of a broker's tiered storage: JSON in our own tagged field of DescribeLogDirs."""

from __future__ import annotations

import msgspec


class PartitionTiers(msgspec.Struct, frozen=True, kw_only=True):
    """A tiered partition, as its leader sees it. A segment may be in both tiers."""

    topic: str
    partition: int
    local_start_offset: int
    local_bytes: int
    remote_end_offset: int | None
    """Exclusive. None if nothing is uploaded, or the leader has not reached the store yet."""
    remote_bytes: int | None
    """None if the leader has not reached the store yet."""
    pending_bytes: int
    """The size of the closed segments that wait for their upload."""
    upload_lag_seconds: float
    aside_bytes: int
    problem: str


class BrokerTiers(msgspec.Struct, frozen=True):
    """The state of one broker's tiered storage.

    `problems` has the problems of the store and of this broker's followers, by what they are about.
    """

    store: str
    problems: dict[str, str]
    partitions: list[PartitionTiers]
