"""Describes and validates dynamic settings for each kind of resource in Kafka's config APIs.

The kinds are topics, brokers, groups and client metrics. Their settings are kept in the metadata. A
*layer* is one source of a value, such as a topic's override or the broker's default.

A kind knows its keys, which names it has, and which layers a value comes from. `ConfigAdmin`
chooses the kind and writes the records.

The *image* is the cluster's metadata in memory, as built from the metadata log.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Protocol

from kio.schema.errors import ErrorCode

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.broker_keys import BROKER_KEYS
from flowlog.broker.config.group_keys import GROUP_KEYS, check_group_value
from flowlog.broker.config.keys import ConfigKey, ConfigType, find_key
from flowlog.broker.config.layers import (
    BrokerLayers,
    ConfigLayer,
    ConfigSource,
    group_layers,
    topic_layers,
)
from flowlog.broker.config.metrics_keys import METRICS_KEYS, check_match
from flowlog.broker.config.topic_keys import TOPIC_KEYS
from flowlog.broker.config.unused_keys import IGNORED_KEYS, find_refused
from flowlog.broker.controller.image import MetadataImage, ResourceType
from flowlog.errors import ConfigError, KafkaError

from .topics import check_name


class Operation(IntEnum):
    """What IncrementalAlterConfigs does to a setting, numbered as in the protocol."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


@dataclass(frozen=True, slots=True)
class Alteration:
    """One change to one setting."""

    name: str
    operation: Operation
    text: str | None


@dataclass(frozen=True, slots=True)
class ConfigEntry:
    """A setting's effective value, and every layer that has a value for it."""

    key: ConfigKey
    layers: tuple[ConfigLayer, ...]
    is_read_only: bool = False
    hidden: frozenset[ConfigSource] = frozenset()

    @property
    def text(self) -> str | None:
        return None if self.is_secret else self.layers[0].text

    @property
    def is_secret(self) -> bool:
        return self.key.type is ConfigType.PASSWORD

    @property
    def synonyms(self) -> tuple[ConfigLayer, ...]:
        """The layers to show: those with a value; for some kinds Kafka leaves some out."""
        return tuple(
            replace(row, text=None) if self.is_secret else row
            for row in self.layers
            if row.text is not None and row.source not in self.hidden
        )

    @property
    def source(self) -> ConfigSource:
        return self.layers[0].source


def check_alterations(alterations: Sequence[Alteration]) -> None:
    """Reject duplicate keys and null values, for any resource type.

    Raises:
        KafkaError: INVALID_REQUEST.
    """
    times = Counter(change.name for change in alterations)
    for change in alterations:
        if times[change.name] > 1:
            raise invalid_request(f"setting {change.name!r} appears twice")
        if change.text is None and change.operation is not Operation.DELETE:
            raise invalid_request(f"setting {change.name!r}: null is not a value")


def new_text(
    keys: Mapping[str, ConfigKey], present: Mapping[str, str | None], change: Alteration
) -> str | None:
    """The setting's text after the change; None resets it to its default.

    `present` holds the effective values, which APPEND and SUBTRACT start from.

    Raises:
        ConfigError: an unknown key, a list operation on a non-list, or an invalid value.
    """
    if change.operation is Operation.DELETE:
        return None
    key = find_key(keys, change.name)
    text = change.text or ""
    if change.operation is not Operation.SET:
        text = _edited_list(key, present.get(key.name) or "", change)
    key.validate(text)
    return text


def _edited_list(key: ConfigKey, current: str, change: Alteration) -> str:
    if key.type is not ConfigType.LIST:
        raise ConfigError(f"{key.name} is not a list: it can be set or deleted only")
    words = [word for word in current.split(",") if word]
    edits = [word for word in (change.text or "").split(",") if word]
    if change.operation is Operation.APPEND:
        words += [word for word in edits if word not in words]
    else:
        words = [word for word in words if word not in edits]
    return ",".join(words)


def invalid_request(message: str) -> KafkaError:
    return KafkaError(ErrorCode.invalid_request, message)


EVERY_BROKER = ""


class ConfigKind(Protocol):
    """The interface for describing and validating the settings of one kind of resource."""

    keys: Mapping[str, ConfigKey]

    def check_name(self, name: str) -> None:
        """Refuse a name that no resource of this kind has; raises `KafkaError`."""

    def describe(self, name: str) -> list[ConfigEntry]:
        """Every setting of the resource, which has passed `check_name`."""

    def check_change(self, key: str, text: str | None) -> None:
        """Apply checks beyond the key's type; raises `KafkaError` or `ConfigError`."""

    def names(self) -> list[str]:
        """The resources that ListConfigResources shows."""


class ConfigView:
    """The sources of all settings: the metadata image and the static broker config."""

    def __init__(self, image: MetadataImage, given: BrokerConfig, node_id: int) -> None:
        self.image = image
        self.given = given
        self.node_id = node_id

    def broker_layers(self, name: str = "") -> BrokerLayers:
        """The config layers of this broker, or of another broker as far as they are known."""
        return BrokerLayers(
            own=self.image.overrides(ResourceType.BROKER, name or str(self.node_id)),
            every=self.image.overrides(ResourceType.BROKER, EVERY_BROKER),
            given=self.given,
        )


def topic_entries(overrides: Mapping[str, str], broker: BrokerLayers) -> list[ConfigEntry]:
    """The settings of a topic with these overrides. One without a default is shown only if set."""
    return [
        ConfigEntry(key, tuple(topic_layers(key, overrides, broker)))
        for key in TOPIC_KEYS.values()
        if key.default is not None or key.name in overrides
    ]


class TopicConfigs:
    """Settings of topics; what a topic does not set comes from the broker."""

    keys = TOPIC_KEYS

    def __init__(self, view: ConfigView) -> None:
        self._view = view

    def check_name(self, name: str) -> None:
        check_name(name)
        if self._view.image.topic(name) is None:
            raise KafkaError(ErrorCode.unknown_topic_or_partition, f"no topic {name!r}")

    def describe(self, name: str) -> list[ConfigEntry]:
        overrides = self._view.image.overrides(ResourceType.TOPIC, name)
        return topic_entries(overrides, self._view.broker_layers())

    def check_change(self, key: str, text: str | None) -> None:
        pass

    def names(self) -> list[str]:
        return sorted(self._view.image.topics)


class BrokerConfigs:
    """Settings of this broker, and those that were set for all brokers (an empty name)."""

    keys = BROKER_KEYS

    def __init__(self, view: ConfigView) -> None:
        self._view = view

    def check_name(self, name: str) -> None:
        if name not in (EVERY_BROKER, str(self._view.node_id)):
            raise invalid_request(
                f"this is broker {self._view.node_id}; ask broker {name!r} for its own settings"
            )

    def describe(self, name: str) -> list[ConfigEntry]:
        broker = self._view.broker_layers(name)
        if name == EVERY_BROKER:
            source = ConfigSource.DYNAMIC_DEFAULT_BROKER
            return [
                ConfigEntry(self.keys[key], (ConfigLayer(key, text, source),))
                for key, text in broker.every.items()
                if key in self.keys  # An Apache Kafka in the cluster may have others.
            ]
        return [
            ConfigEntry(key, tuple(broker.layers(key)), is_read_only=not key.dynamic)
            for key in self.keys.values()
        ]

    def check_change(self, key: str, text: str | None) -> None:
        if text is not None and (unused := IGNORED_KEYS.get(key) or find_refused(key)):
            raise ConfigError(f"{key} cannot be set", hint=unused.doc)
        known = self.keys.get(key)
        if known is not None and not known.dynamic:
            raise invalid_request(f"{key} cannot be changed while the broker runs")

    def names(self) -> list[str]:
        return [str(self._view.node_id)]


class GroupConfigs:
    """Settings of groups; they can be set before the group exists."""

    keys = GROUP_KEYS

    def __init__(self, view: ConfigView) -> None:
        self._view = view

    def check_name(self, name: str) -> None:
        if not name:
            raise invalid_request("a group's name cannot be empty")

    def describe(self, name: str) -> list[ConfigEntry]:
        overrides = self._view.image.overrides(ResourceType.GROUP, name)
        broker = self._view.broker_layers()
        return [
            ConfigEntry(key, tuple(group_layers(key, overrides, broker)))
            for key in self.keys.values()
        ]

    def check_change(self, key: str, text: str | None) -> None:
        if text is not None:
            check_group_value(key, text, self._view.broker_layers())

    def names(self) -> list[str]:
        return self._view.image.names(ResourceType.GROUP)


class MetricsConfigs:
    """Client metrics subscriptions (KIP-714), stored for brokers that collect metrics."""

    keys = METRICS_KEYS

    def __init__(self, view: ConfigView) -> None:
        self._view = view

    def check_name(self, name: str) -> None:
        if not name:
            raise invalid_request("a metrics subscription's name cannot be empty")

    def describe(self, name: str) -> list[ConfigEntry]:
        overrides = self._view.image.overrides(ResourceType.CLIENT_METRICS, name)
        return [_metrics_entry(key, overrides) for key in self.keys.values()]

    def check_change(self, key: str, text: str | None) -> None:
        """Kafka answers INVALID_REQUEST here where other kinds have INVALID_CONFIG."""
        if text is None:
            return
        try:
            if key == "match":
                check_match(text)
            elif key in self.keys:
                self.keys[key].parse(text)
        except (ConfigError, re.error) as error:
            code = ErrorCode.invalid_config if key == "match" else ErrorCode.invalid_request
            raise KafkaError(code, str(error)) from None
        if key not in self.keys:
            raise invalid_request(f"unknown setting {key!r} of a metrics subscription")

    def names(self) -> list[str]:
        return self._view.image.names(ResourceType.CLIENT_METRICS)


def _metrics_entry(key: ConfigKey, overrides: Mapping[str, str]) -> ConfigEntry:
    layers = [ConfigLayer(key.name, key.default, ConfigSource.DEFAULT)]
    if key.name in overrides:
        layers.insert(
            0, ConfigLayer(key.name, overrides[key.name], ConfigSource.DYNAMIC_CLIENT_METRICS)
        )
    return ConfigEntry(key, tuple(layers), hidden=frozenset({ConfigSource.DEFAULT}))
