"""Records and states beyond a megabyte."""

import threading

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.errors import RecordTooLargeError
from flowlog.streams.runtime.worker import Worker

pytestmark = pytest.mark.e2e


def prepare(bootstrap, *topics):
    for name in topics:
        topic = NewTopic(name, 1, -1, {"max.message.bytes": "8000000"})
        create_topic(Cluster(ClientSettings(bootstrap)), topic)
    producer = Producer({"bootstrap.servers": bootstrap, "message.max.bytes": 8_000_000})
    producer.produce(topics[0], b"x" * 2_000_000, b"ada")
    assert producer.flush(30) == 0


def test_a_record_passes_between_topics_that_allow_its_size(flowlog_broker, tmp_path):
    bootstrap, app, stop = flowlog_broker.bootstrap, fl.App("large"), threading.Event()
    prepare(bootstrap, "large-in", "large-out")

    @app.stream(app.topic("large-in", value=str), to="large-out")
    def copy(text: str) -> str:
        stop.set()
        return text

    Worker(app, bootstrap=bootstrap, state_dir=tmp_path).run(stop)
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "large-reader"})
    consumer.assign([TopicPartition("large-out", 0, 0)])
    size_bytes = len(consumer.poll(30).value())
    consumer.close()
    assert size_bytes == 2_000_000


def test_a_state_that_is_too_large_is_named(flowlog_broker, tmp_path):
    app = fl.App("huge")
    prepare(flowlog_broker.bootstrap, "huge-in")

    @app.table(app.topic("huge-in", value=str))
    def texts(state: str, text: str) -> str:
        return text * 2

    worker = Worker(app, bootstrap=flowlog_broker.bootstrap, state_dir=tmp_path)
    with pytest.raises(RecordTooLargeError, match=r"4000\d+ bytes.*'ada'.*texts") as raised:
        worker.run(threading.Event())
    assert "max.message.bytes=8000" in raised.value.try_command
