"""A worker's way to a Kafka cluster in whole batches. Only administration uses librdkafka."""

from __future__ import annotations

import threading

from flowlog.streams.ports import GroupInput, Output, PartitionReader
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.kafka.admin import KafkaView
from flowlog.streams.transports.kafka.group_protocol import prepare_group
from flowlog.streams.transports.kafka.transport import KafkaTransport

from .group_input import DirectInput
from .partition_reader import DirectPartitionReader
from .sender import open_sender


class DirectTransport(KafkaTransport):
    """See `Transport`. It needs the native codec."""

    def open_view(self, *, is_quick: bool = False) -> KafkaView:
        return _DirectView(self.cluster.quick() if is_quick else self.cluster)

    def open_output(self, app: str, *, is_transactional: bool, stop: threading.Event) -> Output:
        return open_sender(
            self.settings, app, is_transactional=is_transactional, is_stopping=stop.is_set
        )

    def open_input(self, topology: Topology, stop: threading.Event) -> GroupInput:
        return DirectInput(self.cluster, prepare_group(self.cluster, topology), topology, stop)


class _DirectView(KafkaView):
    def open_reader(self, *, is_strict: bool = False) -> PartitionReader:
        return DirectPartitionReader(self._cluster.settings, is_strict=is_strict)
