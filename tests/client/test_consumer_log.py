"""What flowlog learns from the log of a librdkafka consumer."""

from contextlib import closing
from math import inf
from uuid import uuid4

from confluent_kafka import Consumer, TopicPartition

from flowlog.client.reading.consuming import ConsumerLog
from flowlog.wire import messages
from tests.client.direct.scripted import FETCH, FIND_COORDINATOR, SILENCE, ScriptedBroker, topic_row
from tests.waiting import wait_until


def test_a_fetch_that_times_out_is_noticed():
    refusal = messages.find_coordinator.FindCoordinatorResponse(error_code=15)
    with closing(ScriptedBroker()) as server:
        server.topics = [topic_row("t", uuid4(), (1, 0))]
        server.handlers |= {FETCH: lambda _: SILENCE, FIND_COORDINATOR: lambda _: refusal}
        log, timeouts = ConsumerLog(), {"socket.timeout.ms": 1100, "fetch.wait.max.ms": 100}
        config = server.settings(timeouts).for_reader({"logger": log})
        with closing(Consumer(config)) as consumer:
            consumer.assign([TopicPartition("t", 0, 0)])
            assert log.fetch_timed_out_s == -inf
            wait_until(lambda: log.fetch_timed_out_s > -inf, step=lambda: consumer.poll(0.1))
