"""A record that librdkafka accepts while it fails for good is refused with the cause, at once."""

from types import SimpleNamespace

import confluent_kafka
import pytest
from confluent_kafka import KafkaError, KafkaException

from flowlog.client.errors import ClientError
from flowlog.client.producing import RecordWriter
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.streams.connection.writer import Writer

SETTINGS = ClientSettings("127.0.0.1:1")
RECORD = OutgoingRecord(None, b"1")


class DeniedProducer:
    """Is denied its producer id just before the first record, which misses librdkafka's purge.

    The real client does that in about 1 of 100 attempts.
    """

    def __init__(self, config):
        self.log = config["logger"]
        self.callbacks = []
        self.has_raised = False
        self.outcome = KafkaError._MSG_TIMED_OUT

    def list_topics(self, topic, timeout):
        pass

    def produce(self, *record, on_delivery, **options):
        self.callbacks.append(on_delivery)

    def purge(self, in_flight=True):
        assert not in_flight, "records in flight may still be acknowledged"
        self.outcome = KafkaError._PURGE_QUEUE

    def poll(self, timeout_s):
        if not self.has_raised:
            self.has_raised = True
            self.log.log(0, "", "FATAL", "", "[thrd:main]: Broker: Cluster authorization failed")
            raise KafkaException(KafkaError(KafkaError.CLUSTER_AUTHORIZATION_FAILED, fatal=True))
        while self.callbacks:
            self.callbacks.pop()(KafkaError(self.outcome), SimpleNamespace(partition=lambda: 0))
        return 0

    flush = poll


@pytest.fixture(autouse=True)
def denied(monkeypatch):
    monkeypatch.setattr(confluent_kafka, "Producer", DeniedProducer)


def test_a_send_names_the_denial():
    writer = Writer(SETTINGS, ["orders"])
    errors = [writer.write("orders", RECORD).exception(60) for _ in range(2)]
    writer.close()
    assert [error.code for error in errors] == ["NOT_ALLOWED", "NOT_ALLOWED"]


def test_a_command_does_not_wait_for_the_delivery_timeout():
    cluster = SimpleNamespace(settings=SETTINGS, timeout_s=10, partitions_of=lambda topic: [0])
    with pytest.raises(ClientError) as raised, RecordWriter(cluster, "orders") as writer:
        writer.write(RECORD)
    assert raised.value.code == "NOT_ALLOWED"
    assert (writer.failed_count, writer.first_error.code) == (1, "NOT_ALLOWED")
