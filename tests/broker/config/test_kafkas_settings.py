"""Every setting of Apache Kafka 4.3 is applied, ignored with a log line, or refused for a reason."""

from __future__ import annotations

from pathlib import Path

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.admin.config_kinds import Alteration, Operation
from flowlog.broker.admin.topics import NewTopic
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.broker_keys import BROKER_KEYS
from flowlog.broker.config.topic_keys import TOPIC_KEYS
from flowlog.broker.config.unused_keys import IGNORED_KEYS, REFUSED_KEYS, find_refused
from flowlog.broker.controller.image import ResourceType
from flowlog.errors import ConfigError, KafkaError
from tests.broker.local_broker import LocalBroker
from tests.broker.new_topics import create_topic


def defaults(scope: str) -> dict[str, str]:
    lines = Path(__file__).with_name("kafka-4.3-settings.txt").read_text().splitlines()
    rows = (f"{line} ".split(" ", 2) for line in lines)
    return {name: default.strip() for found, name, default in rows if found == scope}


def test_every_setting_is_known_in_one_way_and_described() -> None:
    assert TOPIC_KEYS.keys() == defaults("topic").keys()
    for name in defaults("broker"):
        assert (name in BROKER_KEYS) + (name in IGNORED_KEYS) + bool(find_refused(name)) == 1, name
    for keys in TOPIC_KEYS, BROKER_KEYS, IGNORED_KEYS, REFUSED_KEYS:
        assert all(key.doc and "\n" not in key.doc for key in keys.values())


def test_kafkas_defaults_are_accepted_and_each_ignored_one_is_logged(caplog) -> None:
    given = {n: text for n, text in defaults("broker").items() if text and not find_refused(n)}
    BrokerConfig.from_properties({**given, "node.id": "1"})
    for name in given.keys() & IGNORED_KEYS.keys():
        assert caplog.text.count(f" {name} is ignored") == 1, name


@pytest.mark.parametrize(
    "name",
    [
        "ssl.cipher.suites",
        "sasl.kerberos.service.name",
        "delegation.token.max.lifetime.ms",
        "listener.name.a.log.dirs",
        "principal.builder.class",
        "create.topic.policy.class.name",
        "zookeeper.connect",
    ],
)
def test_a_missing_protection_is_refused_without_showing_the_value(name: str) -> None:
    with pytest.raises(ConfigError, match=f"{name} cannot be set") as refused:
        BrokerConfig.from_properties({name: "secret"})
    assert "secret" not in f"{refused.value} {refused.value.hint}"


@pytest.mark.parametrize(
    ("given", "name", "text"),
    [
        ({"broker.id": "7"}, "node.id", "7"),
        ({"broker.id": "-1"}, "node.id", "1"),
        ({"broker.id": "7", "node.id": "8"}, "node.id", "8"),
        ({"log.dir": "a"}, "log.dirs", "a"),
        ({"log.roll.jitter.hours": "1"}, "log.roll.jitter.ms", "3600000"),
        ({"log.flush.scheduler.interval.ms": "5"}, "log.flush.interval.ms", "5"),
    ],
)
def test_other_names_of_a_setting_apply(given: dict[str, str], name: str, text: str) -> None:
    assert BrokerConfig.from_properties(given).text(name) == text


@pytest.mark.anyio
async def test_a_topic_takes_all_of_kafkas_settings() -> None:
    given = {**defaults("topic"), "internal.segment.bytes": "5000", "segment.jitter.ms": "9"}
    async with LocalBroker() as broker:
        node, topics = broker._server._node, broker._server._services.topics
        await create_topic(topics, NewTopic("copy", configs=given))
        described = node.configs.describe(ResourceType.TOPIC, "copy")
        assert {entry.key.name: entry.text for entry in described} == given
        config = node.log_config("copy")
        assert (config.segment_bytes, config.segment_jitter_ms) == (5000, 9)
        for name, text in ("remote.storage.enable", "true"), ("compression.gzip.level", "0"):
            with pytest.raises(KafkaError, match=name) as created:
                await create_topic(topics, NewTopic("other", configs={name: text}))
            with pytest.raises(KafkaError, match=name) as altered:
                await node.configs.alter(
                    ResourceType.TOPIC, "copy", [Alteration(name, Operation.SET, text)]
                )
            assert created.value.error_code is altered.value.error_code is ErrorCode.invalid_config


@pytest.mark.anyio
async def test_an_ignored_setting_cannot_be_set_while_the_broker_runs() -> None:
    async with LocalBroker() as broker:
        change = Alteration("num.io.threads", Operation.SET, "8")
        with pytest.raises(KafkaError, match="No effect"):
            await broker._server._node.configs.alter(ResourceType.BROKER, "", [change])
