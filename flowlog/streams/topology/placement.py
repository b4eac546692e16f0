"""How an app's state is partitioned after `flowlog app repartition` has given it more partitions.

Rationale: docs/decisions/0120-repartitioning.md.
"""

from __future__ import annotations

import msgspec


class Placement(msgspec.Struct, frozen=True, omit_defaults=True):
    """The stored description of how an app's state is partitioned.

    It holds for all versions, and a reset keeps it.

    See `input_routers` for its effect.

    number: grows with each change; 0 if the app was never repartitioned.
    partitions: how many partitions the app's state has.
    direct: the inputs that are not routed, because their tasks had no state.
    by_crc32: the inputs that are routed by CRC-32, as their producers had placed the state.
    """

    number: int = 0
    partitions: int = 0
    direct: tuple[str, ...] = ()
    by_crc32: tuple[str, ...] = ()
    keeps_delays: bool = False
    """Whether a task's steps keep their delays behind a router. In the placements of 0.5.0 and before, they
    also wait for the steps before the task's repartition topics, and their state depends on that."""


def earlier_partitions(partition: int, partition_count: int) -> list[int]:
    """Where a partition's keys may have been before their topic grew to a multiple, oldest first."""
    divisors = (count for count in range(1, partition + 1) if partition_count % count == 0)
    return sorted({partition % count for count in divisors})
