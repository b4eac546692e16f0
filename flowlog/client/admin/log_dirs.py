"""Asks a broker about its storage, with DescribeLogDirs.

Any broker reports its data directories, their free space and the sizes of partitions. A flowlog
broker also reports its tiered storage, the replicas that it fails to fetch, and the records that
it has set aside because their leader lacks them.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from flowlog.client.errors import ClientError, refusal
from flowlog.client.offsets import Partition
from flowlog.client.permissions import Permission
from flowlog.client.settings import Address
from flowlog.client.wire_client import WireClient
from flowlog.wire import messages
from flowlog.wire.set_aside import decode_set_aside
from flowlog.wire.stalled import StalledReplica
from flowlog.wire.tiers import BrokerTiers, PartitionTiers


class LogDir(NamedTuple):
    """One data directory of a broker.

    `total_bytes` and `free_bytes` are those of its file system; None before Kafka 3.3.
    """

    path: str
    is_offline: bool
    total_bytes: int | None
    free_bytes: int | None
    sizes: Mapping[Partition, int]
    set_aside: Sequence[Any]
    """Records that a flowlog broker has kept, because their leader lacks them."""


def stalled_replicas(wire: WireClient, broker: Address) -> list[StalledReplica]:
    """The replicas that the broker fails to fetch. Apache Kafka reports none. Raises ClientError."""
    request = messages.describe_log_dirs.DescribeLogDirsRequest(topics=(), include_stalled=True)
    found = wire.call(broker, request, (1, 4)).stalled
    return msgspec.json.decode(found, type=list[StalledReplica]) if found else []


def describe_log_dirs(
    wire: WireClient, broker: Address, topics: Mapping[str, Collection[int]]
) -> list[LogDir]:
    """The directories, with the sizes of those of these partitions that the broker has.

    Raises:
        ClientError: the broker refuses or does not respond.
    """
    response = _ask(wire, broker, topics)
    return [
        LogDir(
            row.log_dir,
            bool(row.error_code),
            row.total_bytes if row.total_bytes >= 0 else None,
            row.usable_bytes if row.usable_bytes >= 0 else None,
            {
                Partition(topic.name, partition.partition_index): partition.partition_size
                for topic in row.topics
                for partition in topic.partitions
                if not partition.is_future_key
            },
            decode_set_aside(row.set_aside),
        )
        for row in response.results
    ]


def broker_tiers(
    wire: WireClient, broker: Address | int, topics: Mapping[str, Collection[int]]
) -> BrokerTiers | None:
    """Its tiered storage, or None if it has none. No topics means all. Raises ClientError."""
    found = _ask(wire, broker, topics, include_tiers=True).tiers
    return msgspec.json.decode(found, type=BrokerTiers) if found else None


def topic_tiers(
    wire: WireClient, topic: str, leaders: Mapping[int, int | None]
) -> dict[int, PartitionTiers]:
    """The tiers of a topic's partitions, by number, as `leaders` is.

    It lacks those whose leader refuses or does not answer.
    """
    found: dict[int, PartitionTiers] = {}
    for node in {node for node in leaders.values() if node is not None}:
        with suppress(ClientError):
            if tiers := broker_tiers(wire, node, {topic: leaders}):
                found |= {partition.partition: partition for partition in tiers.partitions}
    return dict(sorted(found.items()))


def _ask(
    wire: WireClient, broker: Address | int, topics: Mapping[str, Collection[int]], **fields: Any
) -> Any:
    m = messages.describe_log_dirs
    rows = [m.DescribableLogDirTopic(topic=name, partitions=tuple(topics[name])) for name in topics]
    response = wire.call(broker, m.DescribeLogDirsRequest(topics=rows, **fields), (1, 4))
    if code := response.error_code:
        raise refusal(
            code, "describe the data directories", needs=[Permission("Describe", "cluster")]
        )
    return response
