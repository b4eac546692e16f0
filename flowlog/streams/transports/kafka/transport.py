"""Opens a worker's consumers and producers on librdkafka."""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from typing import Final

from flowlog.streams.ports import GroupInput, GroupTerms, Output
from flowlog.streams.transports.shared.group_protocol import prepare_group
from flowlog.streams.transports.shared.transport import ClusterTransport

from .admin import KafkaAdmin
from .group_reader import GroupReader
from .sender import KafkaSender, TransactionalSender

LEAVE_WAIT_S: Final = 3.0


class KafkaTransport(ClusterTransport):
    """The factory for a worker's consumers, producers and admin clients on librdkafka.

    It connects on first use.
    """

    def open_admin(self, *, is_quick: bool = False) -> KafkaAdmin:
        return KafkaAdmin(self.cluster.quick() if is_quick else self.cluster)

    def open_output(
        self, app: str, *, is_transactional: bool, stop: threading.Event, fixed_id: str = ""
    ) -> Output:
        if is_transactional:
            return TransactionalSender(
                self.settings, app, is_stopping=stop.is_set, fixed_id=fixed_id
            )
        return KafkaSender(self.settings)

    def open_input(self, terms: GroupTerms, stop: threading.Event) -> GroupInput:
        cluster = self._cluster_for(terms)
        reader_class = ConnectorReader if terms.connector_id else GroupReader
        return reader_class(cluster, prepare_group(cluster, terms), terms, stop)


class ConnectorReader(GroupReader):
    """The consumer of a source or sink connector. It is safe to close while it joins its group."""

    def close(self) -> None:
        """Leave the group, and only then close the consumer.

        librdkafka's close runs the queued rebalance callbacks, and one may wait for ever with the GIL.
        librdkafka finishes a rebalance before it unsubscribes. Then it drops the member's id.
        """
        from confluent_kafka import KafkaException

        end_s = time.monotonic() + LEAVE_WAIT_S
        with suppress(KafkaException):
            self.consumer.unsubscribe()
            while time.monotonic() < end_s:
                has_id = bool(self.consumer.memberid())
                was_assigned = self.is_assigned
                self.consumer.consume(100, 0.01)
                if not has_id and was_assigned == self.is_assigned:
                    break
        super().close()
