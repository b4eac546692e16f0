"""The transactions in which an upgrade or a repartitioning writes its records and the app's new commits."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from typing import Any

from flowlog.client.cluster import Cluster, check_bootstrap
from flowlog.client.errors import client_error
from flowlog.client.offsets import Partition
from flowlog.client.settings import new_client
from flowlog.streams.ports import Committed, OutRow
from flowlog.streams.transports.shared.upgrade_rules import (
    CALL_S,
    FENCED,
    RECORD_BYTES_MAX,
    TIMEOUT_MS,
    interrupted,
    transactional_id,
)

from .sender import commit_requests


class Transaction:
    """A transaction on librdkafka that writes records together with the offsets of a group without members.

    Workers that start together share its id, so the last one to begin fences the others.
    """

    def __init__(self, producer: Any, group: Any) -> None:
        self._producer = producer
        self._group = group

    def write(self, part: Partition, *rows: OutRow) -> None:
        """Queue records, blocking while the queue is full."""
        produce = self._producer.produce
        topic = part.topic
        number = part.number
        for key, value, time_ms, headers, _ in rows:
            time_ms = max(1, time_ms)  # 0 would be "now".
            headers = list(headers) if headers else None
            while True:
                try:
                    produce(topic, value, key, number, timestamp=time_ms, headers=headers)
                    break
                except BufferError:
                    self._producer.poll(0.05)

    def commit(self, offsets: Mapping[Partition, tuple[int, str]]) -> None:
        """Commit the records, and the group's offsets with their metadata."""
        commits = [Committed(part.topic, part.number, *entry) for part, entry in offsets.items()]
        for entries in commit_requests(commits):
            self._producer.send_offsets_to_transaction(entries, self._group, CALL_S)
        self._producer.commit_transaction(CALL_S)
        self._producer.begin_transaction()

    def abort(self) -> None:
        self._producer.flush(CALL_S)
        self._producer.abort_transaction(CALL_S)


@contextmanager
def transaction(cluster: Cluster, app: str) -> Iterator[Transaction]:
    """Begin a transaction, which aborts an earlier attempt.

    The transaction is aborted unless the block commits it.

    Raises:
        ClientError: `INTERRUPTED` if another worker has begun it, or the cluster's error.
    """
    from confluent_kafka import Consumer, KafkaException, Producer

    own = {
        "transactional.id": transactional_id(app),
        "transaction.timeout.ms": TIMEOUT_MS,
        "queue.buffering.max.kbytes": 2 * RECORD_BYTES_MAX >> 10,
        "delivery.report.only.error": True,
        "message.max.bytes": RECORD_BYTES_MAX,  # The topic decides.
    }
    check_bootstrap(cluster.settings)
    producer = new_client(Producer, cluster.settings.librdkafka(own))
    try:
        with closing(
            new_client(Consumer, cluster.settings.librdkafka({"group.id": app}))
        ) as consumer:
            producer.init_transactions(CALL_S)
            producer.begin_transaction()
            yield Transaction(producer, consumer.consumer_group_metadata())
    except (KafkaException, SystemError) as error:  # A SystemError wraps a fatal error.
        problem = (error.__cause__ or error).args[0]
        if problem.name() in FENCED:
            raise interrupted(app, problem.str()) from None
        raise client_error(problem, f"convert the state of {app}") from None
    finally:
        with suppress(KafkaException, SystemError):  # It is committed, or the next attempt ends it.
            producer.abort_transaction(1.0)
