"""Reads the committed offsets of groups. Offsets in open transactions are not waited for."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress

from flowlog.errors import FlowlogError
from flowlog.wire import messages

from .cluster import Cluster
from .direct.brokers import GROUP, CoordinatorOf
from .direct.offset_commit import OffsetEntry, entries_in, offsets_request
from .direct.rows import grouped
from .errors import ClientError, is_transient
from .offsets import Partition
from .permissions import Permission
from .polling import TopicPart
from .settings import Address
from .wire_client import without_errors

Commits = Mapping[Partition, OffsetEntry]


def committed_entries(
    cluster: Cluster,
    group_id: str,
    parts: Collection[TopicPart] | None = None,
    *,
    is_stable: bool = False,
) -> list[OffsetEntry]:
    """The group's commits for these partitions, or for all that exist.

    `is_stable`: wait for the open transactions that hold one of them.

    Raises:
        ClientError: the request timed out or was refused.
    """
    if parts is None:
        topics = cluster.metadata().topics
        parts = [(name, number) for name, topic in topics.items() for number in topic.partitions]
    if not parts:
        return []
    target = CoordinatorOf(GROUP, group_id)
    request = offsets_request(group_id, parts, is_stable=is_stable)
    action = f"read the offsets of group {group_id!r}"
    needs = Permission("Describe", "group", group_id), Permission("Describe", "topic")
    response = cluster.wire.ask(target, request, (1, 7), action, *needs)
    return [entry for entry in entries_in(response) if entry.offset >= 0]


def commits_of_groups(cluster: Cluster, groups: Collection[str]) -> dict[str, Commits]:
    """Each group's commits. A group is left out if its coordinator is away or refuses.

    Raises:
        ClientError: a broker does not respond.
    """
    found: dict[str, Commits] = {}
    try:
        return _ask_together(cluster, groups)
    except FlowlogError as error:  # Brokers before Kafka 3.0, or a login that only librdkafka has.
        if isinstance(error, ClientError) and is_transient(error):
            raise
    for group in groups:
        with suppress(ClientError):
            found[group] = _by_partition(committed_entries(cluster, group))
    return found


def _ask_together(cluster: Cluster, groups: Collection[str]) -> dict[str, Commits]:
    """One request for each coordinator."""
    m = messages.offset_fetch.request
    located = cluster.wire.coordinators(GROUP, groups)
    rows = grouped(
        (address, m.OffsetFetchRequestGroup(group_id=group, topics=None))
        for group, address in located.items()
        if isinstance(address, Address)
    )
    requests = {address: m.OffsetFetchRequest(groups=own) for address, own in rows.items()}
    responses = without_errors(cluster.wire.call_each(requests, (8, 9))).values()
    answered = (
        group for response in responses for group in response.groups if not group.error_code
    )
    return {group.group_id: _by_partition(entries_in(group)) for group in answered}


def _by_partition(entries: Iterable[OffsetEntry]) -> Commits:
    return {
        Partition(entry.topic, entry.partition): entry for entry in entries if entry.offset >= 0
    }
