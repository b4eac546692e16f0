"""Kafka clients log in with each mechanism that they have, then write and read."""

from __future__ import annotations

import os
import ssl
from contextlib import closing
from uuid import uuid4

import aiokafka
import aiokafka.abc
import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from flowlog.broker.embedded import Broker
from flowlog.security.sasl import MECHANISMS
from tests.broker.security.secured import PASSWORDS

VALUES = [b"small", os.urandom(900_000), b"", os.urandom(70_000), os.urandom(900_000)]


def round_trip(settings: dict, values: list[bytes] = VALUES) -> list[bytes]:
    topic, producer = uuid4().hex, Producer(settings)
    for value in values:
        producer.produce(topic, value, partition=0)
    assert producer.flush(30) == 0
    with closing(Consumer(settings | {"group.id": topic})) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        return [message.value() for message in consumer.consume(len(values), 30)]


@pytest.mark.thorough
@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_librdkafka(secured, keys, mechanism: str) -> None:
    assert round_trip({"bootstrap.servers": secured.bootstrap, **keys.client(mechanism)}) == VALUES


@pytest.mark.thorough
def test_librdkafka_with_a_certificate(keys) -> None:
    with Broker(properties=keys.broker("SSL")) as broker:
        assert round_trip({"bootstrap.servers": broker.bootstrap, **keys.client(None)}) == VALUES


@pytest.mark.thorough
def test_librdkafka_reports_a_wrong_password(secured, keys) -> None:
    errors: list[KafkaError] = []
    settings = keys.client() | {"sasl.password": "wrong", "error_cb": errors.append}
    producer = Producer({"bootstrap.servers": secured.bootstrap, **settings})
    with pytest.raises(KafkaException):
        producer.list_topics(timeout=0.1)
    while not errors:
        assert producer.poll(30)
    assert errors[0].code() == KafkaError._AUTHENTICATION


def python_settings(broker, keys, mechanism: str) -> dict:
    return {
        "bootstrap_servers": broker.bootstrap,
        "security_protocol": "SASL_SSL",
        "ssl_context": ssl.create_default_context(cafile=keys.ca),
        "sasl_mechanism": mechanism,
        "sasl_plain_username": "alice",
        "sasl_plain_password": PASSWORDS["alice"],
    }


@pytest.mark.thorough
@pytest.mark.parametrize("mechanism", MECHANISMS)
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_kafka_python(secured, keys, mechanism: str) -> None:
    import kafka
    from kafka.net.sasl.oauth import AbstractTokenProvider

    import tests.e2e.clients  # noqa: F401 - It closes the sockets that kafka-python drops.

    class Tokens(AbstractTokenProvider):
        def token(self) -> str:
            return keys.token()

    topic = uuid4().hex
    settings = python_settings(secured, keys, mechanism) | {"sasl_oauth_token_provider": Tokens()}
    with closing(kafka.KafkaProducer(**settings)) as producer:
        for value in VALUES:
            producer.send(topic, value, partition=0).get(30)
    settings |= {"auto_offset_reset": "earliest", "consumer_timeout_ms": 30_000}
    with closing(kafka.KafkaConsumer(topic, **settings)) as consumer:
        assert [next(consumer).value for _ in VALUES] == VALUES


@pytest.mark.anyio
@pytest.mark.parametrize("mechanism", MECHANISMS)
async def test_aiokafka(secured, keys, mechanism: str) -> None:
    class Tokens(aiokafka.abc.AbstractTokenProvider):
        async def token(self) -> str:
            return keys.token()

    topic = uuid4().hex
    settings = python_settings(secured, keys, mechanism) | {"sasl_oauth_token_provider": Tokens()}
    async with aiokafka.AIOKafkaProducer(**settings) as producer:
        for value in VALUES:
            await producer.send_and_wait(topic, value, partition=0)
    settings |= {"auto_offset_reset": "earliest", "fetch_max_wait_ms": 10}
    async with aiokafka.AIOKafkaConsumer(topic, **settings) as consumer:
        assert [(await consumer.getone()).value for _ in VALUES] == VALUES
