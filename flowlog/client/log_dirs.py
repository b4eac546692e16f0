"""A broker's data directories: their free space, and the size of the partitions in them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import closing
from typing import Final, NamedTuple

from flowlog.wire import messages

from .offsets import Partition
from .settings import Address, ClientSettings
from .wire_client import WireClient, check

DESCRIBE_LOG_DIRS: Final = 35


class LogDir(NamedTuple):
    """`total_bytes` and `free_bytes` are those of its file system; None before Kafka 3.3."""

    path: str
    is_offline: bool
    total_bytes: int | None
    free_bytes: int | None
    sizes: Mapping[Partition, int]


def describe_log_dirs(
    settings: ClientSettings, broker: Address, topics: Mapping[str, Collection[int]]
) -> list[LogDir]:
    """The directories, with the sizes of those of these partitions that the broker has.

    Raises:
        ClientError: the broker refuses or does not respond.
    """
    m = messages.describe_log_dirs
    rows = [m.DescribableLogDirTopic(topic=name, partitions=tuple(topics[name])) for name in topics]
    with closing(WireClient(settings)) as wire:
        request = m.DescribeLogDirsRequest(topics=tuple(rows))
        response = wire.call(broker, DESCRIBE_LOG_DIRS, (1, 4), request)
    check(response.error_code, "describe the data directories")
    return [
        LogDir(
            row.log_dir,
            bool(row.error_code),
            row.total_bytes if row.total_bytes >= 0 else None,
            row.usable_bytes if row.usable_bytes >= 0 else None,
            {
                Partition(topic.name, one.partition_index): one.partition_size
                for topic in row.topics
                for one in topic.partitions
                if not one.is_future_key
            },
        )
        for row in response.results
    ]
