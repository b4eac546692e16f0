"""`Router`: sends raw requests to a partition's leader or to a coordinator, wherever that is."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from flowlog.wire import messages
from tests.conformance.connection import TIMEOUT_S, ClosedError, RawConnection

METADATA, FIND_COORDINATOR = 3, 10
GROUP_KEY: Final = 0
TRANSACTION_KEY: Final = 1


class Leader(NamedTuple):
    topic: str
    partition: int


class Coordinator(NamedTuple):
    key_type: int
    key: str


class Router:
    """Caches addresses until `refresh`. It does not retry: the caller decides what to repeat."""

    def __init__(self, bootstrap: str, timeout_s: float = TIMEOUT_S) -> None:
        self._brokers = bootstrap.split(",")
        self._timeout_s = timeout_s
        self._connections: dict[str, RawConnection] = {}
        self._addresses: dict[Leader | Coordinator, str] = {}

    def close(self) -> None:
        """The next request connects again."""
        for connection in self._connections.values():
            connection.close()

    def refresh(self) -> None:
        """Look addresses up again, at another broker: this one's metadata may be stale."""
        self._addresses.clear()
        self._brokers.append(self._brokers.pop(0))

    def call(self, target: Leader | Coordinator, api_key: int, version: int, request: Any) -> Any:
        """The response. Raises ClosedError if there was none."""
        with self._connection(self.address_of(target)) as connection:
            return connection.call(api_key, version, request)

    def address_of(self, target: Leader | Coordinator) -> str:
        """Any broker's while there is none: it responds with the error. Raises ClosedError."""
        if target not in self._addresses:
            with self._connection(self._brokers[0]) as connection:
                node = _look_up(connection, target)
            if node is None:
                return self._brokers[0]
            self._addresses[target] = f"{node.host}:{node.port}"
        return self._addresses[target]

    @contextmanager
    def _connection(self, address: str) -> Iterator[RawConnection]:
        if address not in self._connections:
            self._connections[address] = RawConnection(address, self._timeout_s)
        try:
            yield self._connections[address]
        except ClosedError:
            self.refresh()
            raise


def _look_up(connection: RawConnection, target: Leader | Coordinator) -> Any:
    if isinstance(target, Coordinator):
        request = messages.find_coordinator.FindCoordinatorRequest(
            key_type=target.key_type, coordinator_keys=(target.key,)
        )
        [node] = connection.call(FIND_COORDINATOR, 6, request).coordinators
        return None if node.error_code else node
    m = messages.metadata
    topics = (m.MetadataRequestTopic(name=target.topic),)
    metadata = connection.call(
        METADATA, 12, m.MetadataRequest(topics=topics, allow_auto_topic_creation=False)
    )
    leaders = {row.partition_index: row.leader_id for row in metadata.topics[0].partitions}
    return next((b for b in metadata.brokers if b.node_id == leaders.get(target.partition)), None)
