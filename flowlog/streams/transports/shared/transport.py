"""The base of the factories (transports) for a worker's Kafka clients: librdkafka's and flowlog's own."""

from __future__ import annotations

import dataclasses
from typing import Final

from flowlog.base.clock import SystemClock
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.streams.ports import GroupTerms, Work
from flowlog.streams.transports.threads import WorkThread

CONNECTOR_ASSIGNOR: Final = "roundrobin"
_CONNECTOR_GROUP: Final = {
    "group.protocol": "classic",
    "partition.assignment.strategy": CONNECTOR_ASSIGNOR,
    "enable.auto.commit": "false",
}
"""The user's settings are meant for the app's own group, and do not change these."""


class ClusterTransport:
    """The base of a worker's client factory, with its cluster, clock and threads.

    A subclass opens the clients.
    """

    def __init__(self, settings: ClientSettings) -> None:
        self.settings = settings
        self.clock = SystemClock()
        self.cluster = Cluster(settings)

    def start(self, name: str, work: Work) -> WorkThread:
        return WorkThread(name, work)

    def _cluster_for(self, terms: GroupTerms) -> Cluster:
        if not terms.connector_id:
            return self.cluster
        own = {"client.id": terms.connector_id, "heartbeat.interval.ms": "1000"}
        own |= {**self.settings.properties, **_CONNECTOR_GROUP}
        own.pop("group.remote.assignor", None)
        return Cluster(dataclasses.replace(self.settings, properties=own))
