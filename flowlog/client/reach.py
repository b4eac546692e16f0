"""Finds the brokers that a client needs, and tells a broker that is down from one that it cannot reach."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from flowlog.wire import messages

from .cluster import Cluster
from .direct.brokers import CoordinatorOf
from .errors import NOT_ALLOWED, UNSUPPORTED, ClientError, is_transient
from .settings import Address
from .wire_client import without_errors

HEARD_S: Final = 1.0
"""A broker that has answered any of the program's clients this recently is not asked."""


class Broker(NamedTuple):
    """A broker, and its address for this client."""

    node_id: int
    address: Address

    def __str__(self) -> str:
        return f"broker {self.node_id} at {self.address}"


def needed_brokers(
    cluster: Cluster, topics: Collection[str], coordinators: Iterable[CoordinatorOf]
) -> set[Broker]:
    """The leaders of these topics, and these coordinators; empty if only librdkafka can connect."""
    wire = cluster.wire
    if not wire.is_direct:
        return set()
    addresses = {
        without_errors(wire.coordinators(kind, [key]))[key] for kind, key in coordinators if key
    }
    metadata = wire.metadata(topics)
    leaders = {row.leader_id for topic in metadata.topics for row in topic.partitions}
    brokers = (Broker(row.node_id, Address(row.host, row.port)) for row in metadata.brokers)
    return {
        broker for broker in brokers if broker.node_id in leaders or broker.address in addresses
    }


def silent_brokers(cluster: Cluster, brokers: Collection[Broker]) -> set[Broker]:
    """The given brokers that do not respond within the time limit."""
    pin = cluster.wire.pin
    since_s = time.monotonic() - HEARD_S
    quiet = [broker for broker in brokers if pin.contact(broker.address).heard_s < since_s]
    if not quiet:
        return set()
    request = messages.api_versions.ApiVersionsRequest()
    outcomes = cluster.wire.call_each({broker.address: request for broker in quiet}, (0, 0))
    return {
        broker
        for broker in quiet
        if isinstance(outcome := outcomes[broker.address], ClientError)
        and is_transient(outcome)
        and pin.contact(broker.address).heard_s < since_s
    }


def running_brokers(cluster: Cluster, brokers: Collection[Broker]) -> set[Broker]:
    """The given brokers that the active controller has heard from lately.

    If the cluster does not say, that is all of them: a broker that it has not heard from for some
    seconds leads nothing. Raises `ClientError` if no controller is active.
    """
    from .admin.cluster_admin import ClusterAdmin  # It takes long to import.

    try:
        quorum = ClusterAdmin(cluster.settings).quorum()
    except ClientError as error:
        if error.code not in (NOT_ALLOWED, UNSUPPORTED):
            raise
        return set(brokers)
    now_ms = quorum.time_ms or 0
    heard = {member.node_id for member in quorum.members if not member.is_away(now_ms)}
    return {broker for broker in brokers if broker.node_id in heard}
