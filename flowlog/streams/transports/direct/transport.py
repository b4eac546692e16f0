"""A worker's factory for consumers, producers and admin clients on flowlog's own Kafka client.

That *direct* client replaces librdkafka, and reads and writes whole record batches.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from contextlib import AbstractContextManager, closing

from flowlog.client.cluster import Cluster
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.topics import with_new_topic
from flowlog.streams.ports import (
    Admin,
    AdminTransaction,
    CommitRefusedError,
    GroupInput,
    GroupTerms,
    Output,
    OutRow,
    SendError,
)
from flowlog.streams.transports.kafka.admin import KafkaAdmin
from flowlog.streams.transports.shared.group_protocol import prepare_group
from flowlog.streams.transports.shared.transport import ClusterTransport

from .admin_transaction import batch_transaction
from .group_input import DirectInput
from .sender import open_sender


class DirectTransport(ClusterTransport):
    """The factory for a worker's consumers, producers and admin clients on the direct client.

    It needs the native codec.
    """

    def open_admin(self, *, is_quick: bool = False) -> KafkaAdmin:
        return DirectAdmin(self.cluster.quick() if is_quick else self.cluster, "auto")

    def open_output(
        self, app: str, *, is_transactional: bool, stop: threading.Event, fixed_id: str = ""
    ) -> Output:
        return open_sender(
            self.settings,
            app,
            is_transactional=is_transactional,
            is_stopping=stop.is_set,
            fixed_id=fixed_id,
        )

    def open_input(self, terms: GroupTerms, stop: threading.Event) -> GroupInput:
        cluster = self._cluster_for(terms)
        return DirectInput(cluster, prepare_group(cluster, terms), terms, stop)


class DirectAdmin(KafkaAdmin):
    """An admin client that also writes records with the direct client, if it reads with it."""

    def transaction(
        self, group: str, *, is_bulk: bool = False
    ) -> AbstractContextManager[AdminTransaction]:
        if is_bulk and self.is_direct:
            return batch_transaction(self.settings, group)
        return super().transaction(group)

    def append(self, topic: str, rows: Sequence[OutRow]) -> None:
        if not self.is_direct:
            return super().append(topic, rows)
        end_s = time.monotonic() + 2 * self.settings.timeout_s  # A silent leader uses up one limit.
        with_new_topic(self._cluster, lambda: self._cluster.partitions_of(topic))
        with closing(
            open_sender(self.settings, "", is_transactional=False, is_stopping=bool)
        ) as output:
            try:
                for refusal, _ in output.send(topic, rows, 0):
                    raise refusal
                if not output.commit([], None, lambda: time.monotonic() > end_s):
                    raise ClientError(f"cannot write to {topic!r}: no response", code=TIMED_OUT)
            except (CommitRefusedError, SendError) as error:  # The client's error says what to do.
                raise (error.__context__ or error) from None


def admin_of(cluster: Cluster) -> Admin:
    """The administration port for code outside a worker."""
    return DirectAdmin(cluster, transport=None)
