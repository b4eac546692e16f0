"""A plain Kafka client, which works with the brokers of every release and knows nothing of flowlog."""

import json
from collections import defaultdict
from contextlib import closing
from typing import NamedTuple
from uuid import uuid4

from confluent_kafka import (
    OFFSET_BEGINNING,
    OFFSET_END,
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic

from tests.upgrade.releases import WAIT_S
from tests.waiting import Deadline

KEPT = {"retention.ms": "-1"}


class Input(NamedTuple):
    """A record to send. Without a time, it gets the present one."""

    topic: str
    key: str | None
    value: str | None
    time_ms: int = 0
    partition: int = -1


class PlainClient:
    """A client for several threads. `settings` are those of librdkafka."""

    def __init__(self, settings):
        self.settings = settings | {"log_level": 0}
        self.admin = AdminClient(self.settings)

    def create(self, names, partitions=1, config=KEPT):
        topics = [NewTopic(name, partitions, config=config) for name in names]
        for created in self.admin.create_topics(topics).values():
            created.result(WAIT_S)

    def partition_counts(self):
        topics = self.admin.list_topics(timeout=WAIT_S).topics
        return {name: len(topic.partitions) for name, topic in topics.items()}

    def partitions(self, names, offset=OFFSET_BEGINNING):
        counts = self.partition_counts()
        return [TopicPartition(x, number, offset) for x in names for number in range(counts[x])]

    def send(self, records, **settings):
        """Keys are placed as the workers place them."""
        producer, errors = (
            Producer(self.settings | settings | {"partitioner": "murmur2_random"}),
            [],
        )
        with closing(producer):
            for topic, key, value, time_ms, partition in records:
                options = {"timestamp": time_ms, "on_delivery": lambda x, _: errors.append(x)}
                producer.produce(topic, value, key, partition, **options)
            assert producer.flush(WAIT_S) == 0
        assert not any(errors), errors

    def read(self, *names, **settings):
        """The committed records of these topics."""
        with closing(Reader(self, self.partitions(names), settings)) as reader:
            return [record for name in names for record in reader.to_the_end()[name]]

    def delete_records(self, name):
        """Delete all records of a topic, as retention would."""
        for deleted in self.admin.delete_records(self.partitions([name], OFFSET_END)).values():
            deleted.result(WAIT_S)

    def offsets(self, group):
        asked = self.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])
        return asked[group].result(WAIT_S).topic_partitions

    def commits(self, app):
        """The topic and the JSON of each commit. Only for making an archive: the tree's JSON may change."""
        return [(one.topic, json.loads(one.metadata)) for one in self.offsets(app) if one.metadata]

    def unread(self, app, names):
        """The records of these topics that the app has not read. A watermark has no key, and is left out."""
        offsets = {(one.topic, one.partition): one.offset for one in self.offsets(app)}
        parts = self.partitions(names)
        for part in parts:
            part.offset = offsets.get((part.topic, part.partition), OFFSET_BEGINNING)
        with closing(Reader(self, parts, {"auto.offset.reset": "earliest"})) as reader:
            return [one for some in reader.to_the_end().values() for one in some if one.key()]


class Reader:
    """A consumer that keeps the records that it has read, by topic."""

    def __init__(self, client, partitions, settings=None):
        own = {"group.id": uuid4().hex, "enable.auto.commit": False, "enable.partition.eof": True}
        self._consumer = Consumer(client.settings | own | (settings or {}))
        self._consumer.assign(partitions)
        self._before_end = {(part.topic, part.partition) for part in partitions}
        self._records = defaultdict(list)

    def so_far(self, wait_s=0):
        while messages := self._consumer.consume(10_000, wait_s):
            for message in messages:
                if message.error() is None:
                    self._records[message.topic()].append(message)
                else:
                    assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                    self._before_end.discard((message.topic(), message.partition()))
        return self._records

    def to_the_end(self):
        """Read until each partition's end has been reached once."""
        deadline = Deadline(WAIT_S)
        while self._before_end:
            deadline.check(f"no end of {self._before_end}")
            self.so_far(0.05)
        return self._records

    def close(self):
        self._consumer.close()
