"""What a broker stores without any app: topics, settings, offsets, producers and transactions."""

from contextlib import closing

from confluent_kafka import (
    ConsumerGroupTopicPartitions,
    Producer,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import ConfigResource

from tests.upgrade.golden.story import Story
from tests.upgrade.releases import FIFTH, WAIT_S
from tests.waiting import wait_until

SETTINGS = {"retention.ms": "-1", "max.message.bytes": "2000000"}
FILLERS = [f"{number:0200}" for number in range(300)]
"""Enough for a recovery point."""


class Topics(Story):
    name = "topics"
    keeps_state = False

    def begin(self):
        self.client.create(["log"], 2, SETTINGS)
        self.client.create(["gone"])
        self.client.admin.delete_topics(["gone"])["gone"].result(WAIT_S)
        with closing(self.transactional()) as producer:
            for value in "trimmed", "kept", "aborted":
                write(producer, value)
                (
                    producer.abort_transaction
                    if value == "aborted"
                    else producer.commit_transaction
                )()
        [deleted] = self.client.admin.delete_records([TopicPartition("log", 0, 1)]).values()
        deleted.result(WAIT_S)
        offsets = ConsumerGroupTopicPartitions("readers", [TopicPartition("log", 0, 3, "note")])
        self.client.admin.alter_consumer_group_offsets([offsets])["readers"].result(WAIT_S)
        (self.folder / "id").write_text(self.topic_id())

    def interrupt(self):
        """The open transaction lies before the recovery point, and one record behind that."""
        write(producer := self.transactional(), "left open")
        producer.close()
        fillers = [("log", None, value, 0, 0) for value in FILLERS]
        self.client.send(fillers[:-1], **{"batch.num.messages": 1})
        if self.archive.is_since(FIFTH):
            wait_until(self.recovery_points, "written a recovery point", deadline_s=WAIT_S)
        self.client.send(fillers[-1:])

    def go_on(self):
        with closing(self.transactional()) as producer:
            write(producer, "new")
            producer.commit_transaction()
        wanted = ["kept", *FILLERS, "new"]
        wait_until(lambda: "new" in self.values(), "committed")
        assert self.values() == wanted
        counts = self.client.partition_counts()
        assert (counts["log"], "gone" in counts) == (2, False)
        assert self.topic_id() == (self.folder / "id").read_text()
        [described] = self.client.admin.describe_configs([ConfigResource("topic", "log")]).values()
        assert {name: described.result(WAIT_S)[name].value for name in SETTINGS} == SETTINGS
        assert [(x.offset, x.metadata) for x in self.client.offsets("readers")] == [(3, "note")]

    def values(self):
        return [record.value().decode() for record in self.client.read("log")]

    def topic_id(self):
        described = self.client.admin.describe_topics(TopicCollection(["log"]))
        return str(described["log"].result(WAIT_S).topic_id)

    def recovery_points(self):
        return list(self.site.home.glob("data/*-0/recovery-point"))

    def transactional(self):
        own = {"transactional.id": "writer", "transaction.timeout.ms": 900_000}
        producer = Producer(self.client.settings | own)
        producer.init_transactions(WAIT_S)
        return producer


def write(producer, value):
    producer.begin_transaction()
    producer.produce("log", value, partition=0)
    assert producer.flush(WAIT_S) == 0
