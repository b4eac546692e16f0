"""Settings of tiered topics, and whether Apache Kafka 4.3 with its plugin for a folder accepts them."""

from contextlib import nullcontext

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.admin.config_kinds import Alteration, Operation
from flowlog.broker.admin.topics import NewTopic
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.tiering_keys import STORE_URL, SYSTEM_ENABLE
from flowlog.broker.controller.image import ResourceType
from flowlog.errors import ConfigError, KafkaError
from tests.broker.local_broker import LocalBroker
from tests.broker.new_topics import create_topic

ON = {"remote.storage.enable": "true"}
OFF = {"remote.storage.enable": "false"}
NO_COPY = {"remote.log.copy.disable": "true"}

CASES = [  # At creation; a later change, where None resets a setting; whether the last step passes.
    (ON, {}, True),
    ({}, ON, True),
    (ON | {"cleanup.policy": "compact"}, {}, False),
    (ON | {"cleanup.policy": "compact,delete"}, {}, False),
    (ON | {"cleanup.policy": ""}, {}, True),
    (ON, {"cleanup.policy": "compact"}, False),
    ({"cleanup.policy": "compact"}, ON, False),
    ({"cleanup.policy": "compact"}, ON | {"cleanup.policy": "delete"}, True),
    (ON | {"retention.ms": "5", "local.retention.ms": "5"}, {}, True),
    (ON | {"retention.ms": "5", "local.retention.ms": "6"}, {}, False),
    (ON | {"local.retention.ms": "-1"}, {}, False),
    (ON | {"retention.ms": "-1", "local.retention.ms": "-1"}, {}, True),
    (ON | {"local.retention.bytes": "6"}, {"retention.bytes": "5"}, False),
    (ON | {"local.retention.bytes": "-3"}, {}, False),
    ({"retention.ms": "5", "local.retention.ms": "6"}, {}, True),
    (ON, OFF, False),
    (ON, {"remote.storage.enable": None}, False),
    (ON, OFF | {"remote.log.delete.on.disable": "true"}, True),
    (ON, NO_COPY, True),
    (ON | {"local.retention.ms": "6"}, NO_COPY, False),
    (ON | {"local.retention.ms": "6"}, NO_COPY | {"local.retention.ms": "-2"}, True),
    (ON | {"local.retention.bytes": "6", "retention.bytes": "6"}, NO_COPY, True),
]


@pytest.mark.anyio
async def test_a_topic_takes_the_settings_that_kafka_takes(tmp_path):
    async with LocalBroker(properties={STORE_URL: str(tmp_path)}) as broker:
        services = broker._server._services
        for number, (first, later, passes) in enumerate(CASES):
            step = create_topic(services.topics, NewTopic(f"t{number}", configs=first))
            if later:
                await step
                changes = [
                    Alteration(name, Operation.DELETE if text is None else Operation.SET, text)
                    for name, text in later.items()
                ]
                step = services.configs.alter(ResourceType.TOPIC, f"t{number}", changes)
            with nullcontext() if passes else pytest.raises(KafkaError) as refused:
                await step
            assert passes or refused.value.error_code is ErrorCode.invalid_config


def test_kafkas_switch_follows_the_store_and_may_not_contradict_it():
    assert BrokerConfig.from_properties({STORE_URL: "folder"}).boolean(SYSTEM_ENABLE)
    for given in {SYSTEM_ENABLE: "true"}, {SYSTEM_ENABLE: "false", STORE_URL: "folder"}:
        with pytest.raises(ConfigError, match=SYSTEM_ENABLE):
            BrokerConfig.from_properties(given)
