"""The clients of a broker that has had an accident: they read everything and go on writing."""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import anyio
import confluent_kafka as ck
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic, ResourceType
from kio.schema.errors import ErrorCode

from tests.accidents.promises import COMPACTED, Partition, Promises, Stock, make_value, mark
from tests.broker import disk_client
from tests.broker.raw_client import RawClient
from tests.waiting import Deadline

GROUP: Final = "billing"
TRANSACTIONAL: Final = "payments"
TRANSACTIONAL_ID: Final = "cashier"
KEYS: Final = 40
ANSWER_SECONDS: Final = 30
SILENCE_SECONDS: Final = 3.0
NUMBERS: Final = itertools.count()


class Clients:
    """Producers, a consumer and an admin of one broker; they note what they are promised."""

    def __init__(self, bootstrap: str, promises: Promises) -> None:
        self._bootstrap = bootstrap
        self._promises = promises
        self._settings: dict[str, Any] = {"bootstrap.servers": bootstrap, "log_level": 0}
        self.admin = AdminClient(self._settings)

    # Writing

    def make_topic(self, topic: str, partitions: int, settings: Mapping[str, str]) -> None:
        """Create a topic; from then on its partitions and settings are promised."""
        made = self.admin.create_topics([NewTopic(topic, partitions, 1, config=dict(settings))])
        made[topic].result(ANSWER_SECONDS)
        self._promises.settings[topic] = dict(settings)
        for index in range(partitions):
            self._promises.records[Partition(topic, index)] = {}

    def produce(self, partition: Partition, count: int, *, timeout_s: float = 0) -> str:
        """Write `count` records in small batches; what went wrong, if anything did."""
        producer = self._producer(retries=0, acks="all")
        error = self._write(producer, partition, count)
        producer.flush(timeout_s or ANSWER_SECONDS)
        return error[0] if error else ""

    def _producer(self, **more: object) -> ck.Producer:
        timeouts = {"message.timeout.ms": 25_000, "batch.num.messages": 20}
        return ck.Producer({**self._settings, **timeouts, **more})

    def _write(
        self,
        producer: ck.Producer,
        partition: Partition,
        count: int,
        acknowledged: list[ck.Message] | None = None,
    ) -> list[str]:
        """Hand records over; the errors come with the answers, and so do the promises, or else the
        records that were `acknowledged` and are not promised yet.
        """
        errors: list[str] = []
        for number in itertools.islice(NUMBERS, count):
            key = f"key-{number % KEYS}".encode()
            value = make_value(partition, number)
            self._promises.uncertain.add(mark(value))

            def answered(error: ck.KafkaError | None, message: ck.Message) -> None:
                if error is not None:
                    errors.append(error.name())
                elif acknowledged is None:
                    self._note(message)
                else:
                    acknowledged.append(message)

            producer.produce(partition.topic, value, key, partition.index, on_delivery=answered)
            producer.poll(0)
        return errors

    def _note(self, message: ck.Message) -> None:
        partition, offset = Partition(message.topic(), message.partition()), message.offset()
        value = mark(message.value())
        records = self._promises.records[partition]
        if offset in records:
            self._promises.reused.append(f"{partition} gave the offset {offset} twice")
            return
        records[offset] = value
        self._promises.uncertain.discard(value)
        if partition.topic == COMPACTED:
            self._promises.keys[offset] = message.key()

    def transact(self, partitions: Sequence[Partition], count: int, *, rounds: int = 1) -> str:
        """Transactions, each followed by an aborted one; what went wrong, if anything did."""
        producer = self._producer(**{"transactional.id": TRANSACTIONAL_ID})
        try:
            _begin_transactions(producer)
            for _ in range(rounds):
                producer.begin_transaction()
                acknowledged: list[ck.Message] = []
                for partition in partitions:
                    self._write(producer, partition, count, acknowledged)
                producer.commit_transaction(ANSWER_SECONDS)
                for message in acknowledged:
                    self._note(message)
                producer.begin_transaction()
                for partition in partitions:
                    producer.produce(partition.topic, b"aborted", partition=partition.index)
                producer.flush(ANSWER_SECONDS)
                producer.abort_transaction(ANSWER_SECONDS)
        except ck.KafkaException as error:
            return str(error.args[0].name())
        return ""

    def commit(self, partitions: Iterable[Partition]) -> None:
        """Commit an offset for the consumer group, half way through each partition."""
        offsets = {p: len(self._promises.records[p]) // 2 for p in partitions}
        consumer = self._consumer(GROUP)
        rows = [ck.TopicPartition(*p, offset) for p, offset in offsets.items()]
        consumer.commit(offsets=rows, asynchronous=False)
        consumer.close()
        self._promises.committed |= offsets

    # Taking stock

    def read_everything(self) -> Stock:
        """What this broker's clients get now."""
        partitions = list(self._promises.records)
        stock = Stock(errors=anyio.run(self._first_errors, partitions))
        self._read([p for p in partitions if p not in stock.errors], stock)
        self._read_committed(stock)
        self._read_settings(stock)
        return stock

    def write_everywhere(self, partitions: Sequence[Partition]) -> dict[Partition, str]:
        """Write one record more to each partition; the errors of those that refuse it."""
        ordinary = [p for p in partitions if p.topic != TRANSACTIONAL]
        errors = {partition: self.produce(partition, 1) for partition in ordinary}
        transactional = [p for p in partitions if p.topic == TRANSACTIONAL]
        if transactional:
            errors |= dict.fromkeys(transactional, self.transact(transactional, 1))
        return {partition: error for partition, error in errors.items() if error}

    async def _first_errors(self, partitions: Iterable[Partition]) -> dict[Partition, str]:
        """What a fetch of each partition's start is refused with: librdkafka would try for ever."""
        found = {p: await self._fetch_error(p, 0) for p in partitions}
        return {p: error for p, error in found.items() if error}

    async def _fetch_error(self, partition: Partition, offset: int) -> str:
        async with await RawClient.connect(self._bootstrap) as client:
            row = await disk_client.fetch(
                client, partition.topic, offset, partition=partition.index
            )
        code: ErrorCode = row.error_code
        return "" if code is ErrorCode.none else code.name

    def _consumer(self, group: str, **more: object) -> ck.Consumer:
        return ck.Consumer(
            {
                **self._settings,
                "group.id": group,
                "enable.auto.commit": False,
                "enable.partition.eof": True,
                "auto.offset.reset": "error",
                "isolation.level": "read_committed",
                **more,
            }
        )

    def _read(self, partitions: Sequence[Partition], stock: Stock) -> None:
        """Every committed record, up to the end or an error of each partition."""
        consumer = self._consumer("reader")
        unread = set(partitions)
        positions = dict.fromkeys(partitions, 0)
        stock.records |= {partition: {} for partition in partitions}
        consumer.assign([ck.TopicPartition(*partition, 0) for partition in partitions])
        heard_at = time.monotonic()
        while unread:
            for message in consumer.consume(500, 0.2):
                heard_at = time.monotonic()
                partition = Partition(message.topic(), message.partition())
                error = message.error()
                if error is None:
                    stock.records[partition][message.offset()] = mark(message.value())
                    positions[partition] = message.offset() + 1
                    continue
                unread.discard(partition)
                if error.code() != ck.KafkaError._PARTITION_EOF:
                    stock.errors[partition] = error.name()
            if time.monotonic() - heard_at > SILENCE_SECONDS:
                for partition in sorted(unread):
                    error = anyio.run(self._fetch_error, partition, positions[partition])
                    stock.errors[partition] = error
                    if error or time.monotonic() - heard_at > ANSWER_SECONDS:
                        unread.discard(partition)
        consumer.close()

    def _read_committed(self, stock: Stock) -> None:
        consumer = self._consumer(GROUP)
        try:
            wanted = [ck.TopicPartition(*partition) for partition in self._promises.committed]
            for row in consumer.committed(wanted, ANSWER_SECONDS):
                stock.committed[Partition(row.topic, row.partition)] = row.offset
        except ck.KafkaException as error:
            stock.group_error = error.args[0].name()
        finally:
            consumer.close()

    def _read_settings(self, stock: Stock) -> None:
        resources = [ConfigResource(ResourceType.TOPIC, name) for name in self._promises.settings]
        if not resources:
            return
        for resource, answer in self.admin.describe_configs(resources).items():
            try:
                found: Mapping[str, Any] = answer.result(ANSWER_SECONDS)
            except ck.KafkaException:
                continue
            stock.settings[resource.name] = {name: str(row.value) for name, row in found.items()}


def _begin_transactions(producer: ck.Producer) -> None:
    """Try again while the broker may only be busy, as a client should."""
    deadline = Deadline(6 * ANSWER_SECONDS)
    while True:
        try:
            producer.init_transactions(ANSWER_SECONDS)
            return
        except ck.KafkaException as error:
            if not error.args[0].retriable() or deadline.has_passed():
                raise
