"""A source's positions: a compacted topic with one record for each name. A stored format.

The key is the name, the value is JSON, and the header `topic-id` is the id of the source's topic.
The empty key is for claims.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any, Final
from uuid import uuid4

import msgspec

from flowlog.client.cluster import Cluster
from flowlog.client.consuming import RecordReader
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.offsets import Partition
from flowlog.client.topics import ids_differ, topic_ids
from flowlog.streams.connectors.protocols import ConnectorError
from flowlog.streams.control.creating import create
from flowlog.streams.ports import Output
from flowlog.streams.topology.connectors import DeclaredSource

_CLAIM: Final = b""
_TOPIC_ID: Final = "topic-id"
_CONFIG: Final = {"cleanup.policy": "compact", "segment.bytes": str(16 << 20)}
_POLL_S: Final = 0.02


def prepare_positions(cluster: Cluster, source: DeclaredSource) -> None:
    """Create the topic if it is missing."""
    if source.positions_topic not in cluster.topic_names():
        create(cluster, source.positions_topic, 1, _CONFIG)


class Positions:
    """Written in the transactions of `output`, whose start has fenced the source's last reader."""

    def __init__(self, cluster: Cluster, source: DeclaredSource, output: Output) -> None:
        self._cluster = cluster
        self._source = source
        self._output = output
        self._topic_id = topic_ids(cluster, [source.name])[source.name]

    def send(self, positions: Mapping[str, Any]) -> None:
        """Add changed positions to the transaction."""
        if "" in positions:
            raise ConnectorError(f"source {self._source.name} has a position without a name")
        for name, position in positions.items():
            self._send(name.encode(), None if position is None else msgspec.json.encode(position))

    def claim(self) -> bytes:
        """Add a record to the transaction, to pass to `read_until` after the commit."""
        token = uuid4().hex.encode()
        self._send(_CLAIM, token)
        return token

    def read_until(self, claim: bytes) -> dict[str, Any]:
        """The positions before a committed claim. An end offset might be a deposed leader's.

        Raises:
            ConnectorError: they are of an earlier topic of the same name.
        """
        found: dict[bytes | None, Any] = {}
        give_up_s = time.monotonic() + self._cluster.timeout_s
        with RecordReader(self._cluster, group=None, committed_only=True) as reader:
            reader.assign({Partition(self._source.positions_topic, 0): 0})
            while _CLAIM not in found or found[_CLAIM].value != claim:
                if time.monotonic() > give_up_s:
                    raise ClientError(f"cannot read {self._source.positions_topic}", code=TIMED_OUT)
                for item in reader.poll(_POLL_S):
                    if not isinstance(item, Partition):
                        found[item.key] = item
                        give_up_s = time.monotonic() + self._cluster.timeout_s
        return {key.decode(): self._decoded(one) for key, one in found.items() if key and one.value}

    def _send(self, key: bytes, value: bytes | None) -> None:
        row = key, value, time.time_ns() // 1_000_000, [(_TOPIC_ID, self._topic_id.encode())], None
        for refusal, _ in self._output.send(self._source.positions_topic, [row], 0):
            raise ConnectorError(f"source {self._source.name} cannot store a position: {refusal}")

    def _decoded(self, record: Any) -> Any:
        if ids_differ((dict(record.headers).get(_TOPIC_ID) or b"").decode(), self._topic_id):
            raise ConnectorError(
                f"topic {self._source.name} was created anew, but its source remembers what it"
                " wrote to the old one",
                hint=f"to read all again: flowlog topics delete {self._source.positions_topic}",
            )
        return msgspec.json.decode(record.value)
