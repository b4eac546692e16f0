"""`Cluster`: the admin connection that the functions for topics, groups and offsets take.

It fetches metadata and retries requests.
"""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from importlib import import_module
from math import inf
from types import SimpleNamespace as Row
from typing import Any, Final

from .errors import (
    CANNOT_CONNECT,
    NO_COORDINATOR,
    NOT_ALLOWED,
    WRONG_CLUSTER,
    ClientError,
    refusal,
    topic_not_found,
)
from .fallback.admin import FallbackClient
from .permissions import Permission, for_user
from .pin import ClusterPin
from .settings import Address, ClientSettings
from .wire_client import without_errors

QUICK_TIMEOUT_S: Final = 2.0


class Cluster:
    """Admin access to a cluster. Cheap to create: it connects on first use."""

    def __init__(
        self,
        settings: ClientSettings,
        *,
        on_wait: Callable[[str], None] | None = None,
        retries_timeouts: bool = False,
    ) -> None:
        """Does not connect yet.

        Args:
            on_wait: called once with the reason for a long wait.
            retries_timeouts: for callers without a retry loop of their own; see `retry`.
        """
        self.settings = settings
        self.wire = FallbackClient(settings, on_wait=on_wait, retries_timeouts=retries_timeouts)
        self._metadata_s = inf
        """The shortest time that metadata has taken. Some hosted clusters need seconds."""

    @property
    def timeout_s(self) -> float:
        return self.settings.timeout_s

    @property
    def timeout_ms(self) -> int:
        return min(int(self.timeout_s * 1000), 2**31 - 1)

    @property
    def connect_s(self) -> float:
        """How long a new client needs, as far as is known: it waits for metadata three times."""
        return 3 * self._metadata_s if self._metadata_s < inf else 0.0

    def connect(self) -> None:
        """Check the address and the login, unless a request has done that.

        Raises:
            ClientError: CANNOT_CONNECT or AUTH_FAILED within the time limit.
            ConfigError: a property that librdkafka does not know.
        """
        if not self.wire.has_connected:
            self.wire.metadata(())

    def quick(self) -> Cluster:
        """The same cluster with a short timeout, for requests that the caller can do without."""
        timeout_s = QUICK_TIMEOUT_S + self.connect_s
        return Cluster(dataclasses.replace(self.settings, timeout_s=timeout_s))

    def known_addresses(self) -> tuple[Address, ...]:
        """The brokers of the last metadata, or else the bootstrap addresses."""
        return self.wire.pin.brokers or self.settings.addresses()

    def metadata(self) -> Any:
        """Brokers, topics, partitions and leaders, named as in confluent-kafka's ClusterMetadata."""
        started_s = time.monotonic()
        found = self.wire.metadata(None)
        self._metadata_s = min(self._metadata_s, time.monotonic() - started_s)
        brokers = {b.node_id: Row(id=b.node_id, host=b.host, port=b.port) for b in found.brokers}
        topics = {topic.name: _topic(topic) for topic in found.topics}
        return Row(
            cluster_id=found.cluster_id,
            controller_id=found.controller_id,
            brokers=brokers,
            topics=topics,
        )

    def describe(self, topics: Iterable[str]) -> dict[str, Any]:
        """Each topic's row in a Metadata response, or its `ClientError`."""
        names = sorted(set(topics))
        found = {row.name: row for row in self.wire.metadata(names).topics} if names else {}
        for name, row in found.items():
            if row.error_code:
                needs = [Permission("Describe", "topic", name)]
                error = found[name] = refusal(row.error_code, f"use topic {name!r}", needs=needs)
                error.try_command = for_user(error.try_command, self.settings.user)
        return found

    def topic_names(self) -> tuple[str, ...]:
        """Every topic that the ACLs show, internal ones too, sorted; see `refuse_hidden`."""
        return tuple(sorted(self.metadata().topics))

    def partitions_of(self, topic: str) -> tuple[int, ...]:
        """The topic's partitions, from 0.

        Raises:
            ClientError: TOPIC_NOT_FOUND, with the closest name as hint, or NOT_ALLOWED.
        """
        topics: Mapping[str, Any] = self.metadata().topics
        if topic not in topics:
            raise self.missing(topic, topics)
        return tuple(sorted(topics[topic].partitions))

    def missing(self, topic: str, known: Iterable[str]) -> ClientError:
        """The error for a topic that the metadata lacks: it also lacks those that ACLs hide."""
        try:
            self.refuse_hidden([topic])
        except ClientError as error:
            if error.code == NOT_ALLOWED:
                return error
        except ValueError:  # an empty name
            pass
        return topic_not_found(topic, known)

    def refuse_hidden(self, topics: Iterable[str]) -> None:
        """Ask by name for topics that the metadata lacks, before taking them for absent.

        Raises:
            ClientError: NOT_ALLOWED if the ACLs hide one, or the cluster does not respond.
        """
        for found in self.describe(topics).values():
            if isinstance(found, ClientError) and found.code == NOT_ALLOWED:
                raise found

    def retry[T](self, call: Callable[[], T]) -> T:
        """Call again while it fails with a retriable error, up to the time limit.

        A partition has no leader for a moment when it is new, and when its leader changes.
        A silent broker uses up the whole limit. With `retries_timeouts`, the limit starts again
        after the first timeout, so that its successor is asked.
        """
        return self.wire.retry(call)

    def coordinator_id(self, kind: int, key: str) -> int:
        """The node that coordinates a `GROUP` or a `TRANSACTION`; -1 if it has just left."""
        address = self.retry(lambda: without_errors(self.wire.coordinators(kind, [key])))[key]
        nodes = {Address(b.host, b.port): b.node_id for b in self.wire.metadata(()).brokers}
        return int(nodes.get(address, -1))

    def ask_coordinators[T](self, topic: str, call: Callable[[], T]) -> T:
        """Like `retry`, for a call that collects from every broker what it coordinates.

        No broker reports what is missing while a partition of the internal `topic` is offline
        or changes its leader. So the leaders are checked before and after the call.
        """

        def attempt() -> T:
            leaders = self._coordinators(topic)
            try:
                found = call()
            except ClientError as error:
                error.retriable |= error.code == CANNOT_CONNECT  # The broker will soon be fenced.
                raise
            if self._coordinators(topic) != leaders:
                raise _incomplete(f"the leaders of {topic} keep changing")
            return found

        return self.retry(attempt)

    def _coordinators(self, topic: str) -> dict[int, int]:
        known = self.metadata().topics.get(topic)
        leaders = (
            {index: partition.leader for index, partition in known.partitions.items()}
            if known
            else {}
        )
        if offline := [number for number, leader in leaders.items() if leader < 0]:
            raise _incomplete(f"{topic}-{min(offline)} has no leader")
        return leaders

    # librdkafka's AdminClient, for programs that want it

    @property
    def admin(self) -> Any:
        """confluent-kafka's AdminClient, connected. Raises as `connect`."""
        return self.wire.admin

    def new_admin(self) -> Any:
        """Another AdminClient, not yet connected. It can start from any broker seen so far."""
        return self.wire.new_admin()

    def reconnect(self) -> None:
        """Call it after a timeout: an AdminClient keeps asking a silent broker, also for metadata."""
        self.wire.reconnect()

    def wait[T](
        self, future: Future[T], action: str, *needs: Permission, margin_s: float = 5.0
    ) -> T:
        """The result of an AdminClient's future; see `client_error` for what it raises.

        librdkafka times a request out; the margin only guards against a lost response.
        """
        return self.wire.wait(future, action, *needs, margin_s=margin_s)


def check_bootstrap(settings: ClientSettings) -> None:
    """Call it before making a librdkafka client, which takes whatever cluster it finds.

    Raises:
        ClientError: WRONG_CLUSTER; the bootstrap addresses do not lead to the pinned cluster.
    """
    if settings.pin is not None:
        pin = ClusterPin(settings.pin.cluster_id)
        pin.credentials = settings.pin.credentials
        try:
            Cluster(dataclasses.replace(settings, pin=pin)).quick().connect()
        except ClientError as error:
            if error.code == WRONG_CLUSTER:
                raise


def _topic(row: Any) -> Row:
    def partition(p: Any) -> Row:
        nodes = {"replicas": list(p.replica_nodes), "isrs": list(p.isr_nodes)}
        return Row(id=p.partition_index, leader=p.leader_id, **nodes, error=_error_of(p))

    partitions = {
        partition_row.partition_index: partition(partition_row) for partition_row in row.partitions
    }
    return Row(topic=row.name, partitions=dict(sorted(partitions.items())), error=_error_of(row))


def _error_of(row: Any) -> Any:
    code = getattr(row, "error_code", 0)
    return import_module("confluent_kafka").KafkaError(int(code)) if code else None


def _incomplete(reason: str) -> ClientError:
    return ClientError(
        f"the list would be incomplete: {reason}",
        code=NO_COORDINATOR,
        try_command="flowlog cluster health",
        retriable=True,
    )
