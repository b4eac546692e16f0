"""The replicas that a broker fails to fetch: JSON in our own tagged field of DescribeLogDirs."""

from __future__ import annotations

import msgspec


class StalledReplica(msgspec.Struct, frozen=True):
    """A replica that fails to fetch. `reason` is the error of the last fetch from the leader."""

    topic: str
    partition: int
    leader: int
    reason: str
