"""Schema registry server: keeps the schemas and settings (`State`) in the topic `_schemas`.

It is a compacted topic of one partition, which any number of servers share.

A read first reads the topic to its end. All writers have one transactional id, so a server that begins
to write fences the one before. What it commits was therefore decided with every earlier record in view.
"""

from __future__ import annotations

import logging
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import chain
from typing import Any, Final

from flowlog.base.backoff import Backoff
from flowlog.client.bounded import BoundedReader, skip_deleted
from flowlog.client.cluster import Cluster
from flowlog.client.cluster_logs import ClusterLogs
from flowlog.client.configs import settings_of
from flowlog.client.errors import ClientError, client_error, is_transient
from flowlog.client.offsets import OffsetRange, Partition, end_offsets
from flowlog.client.settings import new_client
from flowlog.client.topics import NewTopic, create_topic, describe_topics, with_new_topic
from flowlog.registry.errors import RefusedError, RegistryError
from flowlog.registry.schemas import Resolved

from .decisions import Decision
from .state import NOOP, Record, State

log: Final = logging.getLogger("flowlog.registry")

TOPIC: Final = "_schemas"
TRANSACTIONAL_ID: Final = "flowlog-schema-registry"
WAIT_S: Final = 30.0
"""How long a request waits for others, and retries."""
TRANSACTION_TIMEOUT_MS: Final = 10_000
"""If a server dies in a transaction, the reads of the others wait this long."""
REPLICAS: Final = 3

_PARTITION: Final = Partition(TOPIC, 0)
_BACKOFF_S: Final = Backoff(0.1, 3.0)
_POLL_S: Final = 0.005


class _QuietLog:
    """A logger for the producer that writes every line at debug level.

    librdkafka logs being fenced as fatal. The producer's errors also come as exceptions.
    """

    def log(self, _level: int, form: str, *arguments: object) -> None:
        log.debug(form, *arguments)


class Store:
    """The registry's storage.

    It keeps a `State` up to date with the topic, and writes changes there.

    It is thread-safe. It connects on first use, and the first write creates the topic.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.state = State()
        """As of the last request. Only `by_id` may be read without `read`."""
        self._cluster = cluster
        self._lock = threading.Lock()
        patience_s = TRANSACTION_TIMEOUT_MS / 1000 + cluster.timeout_s
        self._reader = BoundedReader(
            ClusterLogs(cluster), {}, patience_s=patience_s, on_deleted=skip_deleted
        )
        self._topic_id = ""
        self._next_offset = 0
        self._producer: Any = None

    def close(self) -> None:
        """Close its clients."""
        with suppress(RegistryError), self._turn():
            self._forget()

    def read[T](self, look: Callable[[State], T]) -> T:
        """Look at a state that has every change that any server has confirmed.

        Raises:
            FlowlogError: the cluster is away.
        """
        with self._turn():
            self._catch_up()
            return look(self.state)

    def schema(self, schema_id: int) -> Resolved:
        """As `Registry.schema`."""
        try:
            return self.read(lambda state: state.resolved(state.schema(schema_id)))
        except RefusedError as error:
            raise ValueError(str(error)) from None

    def change(self, decide: Callable[[State], Decision]) -> Any:
        """Write what `decide` says, and return its answer. It may be called several times.

        Raises:
            FlowlogError: the cluster is away; the change may have been made.
        """
        from confluent_kafka import KafkaException

        deadline_s = time.monotonic() + WAIT_S
        pause_s = 0.0
        with self._turn():
            while True:
                self._catch_up()
                decision = decide(self.state)
                if not decision.records:
                    return decision.answer
                try:
                    if self._producer is None:
                        self._fence_others()
                        decision = decide(self.state)
                    self._commit(decision.records)
                    return decision.answer
                except KafkaException as error:
                    refusal = client_error(error.args[0], f"write to {TOPIC}")
                    if time.monotonic() > deadline_s or _is_final(error.args[0].name()):
                        raise refusal from None
                pause_s = _BACKOFF_S.after(pause_s)
                time.sleep(random.uniform(0, pause_s))  # Else two servers fence each other in turn.

    @contextmanager
    def _turn(self) -> Iterator[None]:
        if not self._lock.acquire(timeout=WAIT_S):
            raise RegistryError("the registry is busy", code="REGISTRY_UNAVAILABLE")
        try:
            yield
        finally:
            self._lock.release()

    def _forget(self) -> None:
        self._reader.close()
        self._producer = None
        self.state = State()
        self._next_offset = 0

    # Reading

    def _catch_up(self) -> None:
        topic = describe_topics(self._cluster, [TOPIC]).get(TOPIC)
        if topic is None or topic.topic_id != self._topic_id:
            self._forget()
        if topic is not None:
            if topic.partition_count != 1:
                raise RegistryError(f"topic {TOPIC} has {topic.partition_count} partitions, not 1")
            self._topic_id = topic.topic_id
            self._read_to(end_offsets(self._cluster, [_PARTITION])[_PARTITION])

    def _read_to(self, end_offset: int) -> None:
        if end_offset <= self._next_offset:
            return
        self._reader.add({_PARTITION: OffsetRange(self._next_offset, end_offset)})
        try:
            while self._reader.left:
                for message in chain(*self._reader.poll(_POLL_S).batches.values()):
                    self._apply(message)
        except ClientError as error:
            if not is_transient(error):  # The topic may have lost what the state has.
                self._forget()
            raise
        self._next_offset = end_offset

    def _apply(self, message: Any) -> None:
        offset = message.offset()
        self._next_offset = offset + 1
        try:
            self.state.apply(Record(message.key() or b"", message.value()))
        except ValueError as error:
            log.error("%s has a record at %d that is no registry's: %s", TOPIC, offset, error)

    # Writing

    def _fence_others(self) -> None:
        """Start a producer, which fences all earlier ones.

        Its own first record shows where the topic ends. A deposed leader might name an earlier end.
        """
        from confluent_kafka import KafkaException, Producer

        self._prepare_topic()
        own = {
            "transaction.timeout.ms": TRANSACTION_TIMEOUT_MS,
            "message.max.bytes": 16 << 20,  # The topic decides.
            "linger.ms": 0,
            "logger": _QuietLog(),
            "retry.backoff.ms": 10,
            "allow.auto.create.topics": False,
        }
        config = {**self._cluster.settings.librdkafka(own), "transactional.id": TRANSACTIONAL_ID}
        producer = new_client(Producer, config)
        with suppress(KafkaException):  # With metadata, it finds the coordinator without a pause.
            producer.list_topics(TOPIC, timeout=self._cluster.timeout_s)
        producer.init_transactions(self._cluster.timeout_s)
        self._producer = producer
        self._commit([NOOP])

    def _commit(self, records: Sequence[Record]) -> None:
        """Write the records in one transaction, and read them back.

        The producer is kept only if the state has all that it wrote.
        """
        producer = self._producer
        self._producer = None
        offsets: list[int] = []

        def note(error: Any, message: Any) -> None:
            # librdkafka gives no offset if only a later batch was acknowledged.
            if error is None and message.offset() is not None:
                offsets.append(message.offset())

        producer.begin_transaction()
        try:
            for key, value in records:
                producer.produce(TOPIC, value, key, partition=0, on_delivery=note)
            producer.commit_transaction(self._cluster.timeout_s)
        except Exception:
            with suppress(Exception):  # Else the next writer or the timeout aborts it.
                producer.abort_transaction(1.0)
            raise
        self._read_to(max(offsets, default=-1) + 1)
        self._producer = producer

    def _prepare_topic(self) -> None:
        """Create the topic if it is missing. Raises RegistryError if it would lose schemas."""
        if not describe_topics(self._cluster, [TOPIC]):
            replicas = REPLICAS if len(self._cluster.metadata().brokers) >= REPLICAS else -1
            try:
                create_topic(
                    self._cluster, NewTopic(TOPIC, 1, replicas, {"cleanup.policy": "compact"})
                )
            except ClientError as error:
                if error.code != "TOPIC_ALREADY_EXISTS":
                    raise
        with_new_topic(self._cluster, lambda: self._cluster.partitions_of(TOPIC))
        settings = with_new_topic(self._cluster, lambda: settings_of(self._cluster, TOPIC))
        if (policy := settings.get("cleanup.policy", "compact")) != "compact":
            raise RegistryError(f"topic {TOPIC} has cleanup.policy={policy}; it must be compact")
        self._catch_up()


def _is_final(error_name: str) -> bool:
    return "AUTHORIZATION" in error_name or "TOO_LARGE" in error_name
