"""A tiered topic and a broker without a store exclude each other, in either order."""

from uuid import UUID, uuid4

import pytest

from flowlog.broker.admin.topics import check_tiering
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.tiering_keys import STORE_URL, TOPIC_ENABLE
from flowlog.broker.controller.brokers import Registration, decide_registration
from flowlog.broker.controller.image import MetadataImage, ResourceType, newest_levels
from flowlog.broker.controller.records import (
    BrokerEndpoint,
    ConfigRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from flowlog.broker.controller.tiered_topics import supported_features
from flowlog.errors import KafkaError

TOPIC_ID = UUID(int=500)


def register(image, node, *, has_store):
    endpoints = (BrokerEndpoint("PLAINTEXT", "127.0.0.1", node, 0),)
    features, folders = supported_features(has_store=has_store), (UUID(int=1000 + node),)
    registration = Registration(node, "cluster", uuid4(), endpoints, features, None, folders)
    for record in decide_registration(image, registration, is_live=False):
        image.apply(record)


def tier(image):
    config = BrokerConfig.from_properties({STORE_URL: "folder"})
    check_tiering(image, config, "events", {TOPIC_ENABLE: "True"})
    image.apply(ConfigRecord(ResourceType.TOPIC, "events", TOPIC_ENABLE, "True"))


@pytest.fixture
def image():
    image = MetadataImage()
    for record in *newest_levels(), TopicRecord("events", TOPIC_ID):
        image.apply(record)
    register(image, 1, has_store=True)
    return image


def test_a_topic_is_tiered_only_once_every_broker_has_a_store(image):
    register(image, 2, has_store=False)
    with pytest.raises(KafkaError, match="broker 2 has none"):
        tier(image)
    register(image, 2, has_store=True)
    tier(image)


def test_a_broker_without_a_store_registers_only_once_no_topic_is_tiered(image):
    tier(image)
    for node in 1, 2:
        with pytest.raises(KafkaError, match=f"events is tiered, but broker {node}"):
            register(image, node, has_store=False)
    image.apply(RemoveTopicRecord(TOPIC_ID))
    register(image, 2, has_store=False)
