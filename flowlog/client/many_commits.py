"""The committed offsets of many groups, in one request for each coordinator.

`committed_entries` needs a consumer and all metadata for each group, which is too much to repeat.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, suppress
from typing import Final, NamedTuple

from flowlog.errors import FlowlogError
from flowlog.wire import messages

from .cluster import Cluster
from .committed import committed_entries
from .errors import ClientError, is_transient
from .offsets import Partition
from .settings import Address
from .wire_client import WireClient

OFFSET_FETCH: Final = 9
FIND_COORDINATOR: Final = 10


class Commit(NamedTuple):
    """A committed offset with its metadata."""

    offset: int
    metadata: str


Commits = Mapping[Partition, Commit]


def commits_of_groups(cluster: Cluster, groups: Collection[str]) -> dict[str, Commits]:
    """Each group's commits. A group is left out if its coordinator is away or refuses.

    Raises:
        ClientError: a broker does not respond.
    """
    if not groups:
        return {}
    try:
        with closing(WireClient(cluster.settings)) as wire:
            coordinators = _coordinators(wire, cluster, groups)
            return dict(row for one in coordinators.items() for row in _fetch(wire, *one))
    except FlowlogError as error:
        if isinstance(error, ClientError) and is_transient(error):
            raise
    found: dict[str, Commits] = {}
    for group in groups:  # Brokers before Kafka 3.0, or a login that only librdkafka has.
        with suppress(ClientError):
            found[group] = {
                Partition(entry.topic, entry.partition): Commit(entry.offset, entry.metadata or "")
                for entry in committed_entries(cluster, group)
            }
    return found


def _coordinators(
    wire: WireClient, cluster: Cluster, groups: Collection[str]
) -> dict[Address, list[str]]:
    request = messages.find_coordinator.FindCoordinatorRequest(coordinator_keys=tuple(groups))
    response = wire.call(wire.pick(cluster.known_addresses()), FIND_COORDINATOR, (4, 6), request)
    found: dict[Address, list[str]] = {}
    for row in response.coordinators:
        if not row.error_code:
            found.setdefault(Address(row.host, row.port), []).append(row.key)
    return found


def _fetch(wire: WireClient, address: Address, groups: list[str]) -> Iterator[tuple[str, Commits]]:
    m = messages.offset_fetch.request
    rows = tuple(m.OffsetFetchRequestGroup(group_id=name, topics=None) for name in groups)
    for group in wire.call(address, OFFSET_FETCH, (8, 9), m.OffsetFetchRequest(groups=rows)).groups:
        if not group.error_code:
            commits = {
                Partition(topic.name, row.partition_index): Commit(
                    row.committed_offset,
                    (row.metadata or "").removesuffix("\0"),  # confluent-kafka commits one too.
                )
                for topic in group.topics
                for row in topic.partitions
                if row.committed_offset >= 0
            }
            yield group.group_id, commits
