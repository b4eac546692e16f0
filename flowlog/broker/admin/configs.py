"""Describes and alters the settings of topics, brokers, groups, client metrics and loggers.

It serves Kafka's config APIs, and gives the broker the effective values for a topic or group.
Changes go through the controller, except those of loggers.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from kio.schema.errors import ErrorCode

from flowlog.broker.admin.loggers import check_levels, describe_loggers, set_levels
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.keys import ConfigValue
from flowlog.broker.config.layers import ConfigSource, group_values, topic_layers, topic_values
from flowlog.broker.config.topic_keys import TOPIC_KEYS
from flowlog.broker.controller.controller import Controller
from flowlog.broker.controller.image import MetadataImage, ResourceType
from flowlog.broker.controller.last_backup import LAST_BACKUP
from flowlog.broker.controller.leadership import MIN_ISR, clear_elr
from flowlog.broker.controller.records import ConfigRecord, MetadataRecord
from flowlog.broker.controller.tiered_topics import STORE_ID
from flowlog.errors import ConfigError, KafkaError

from .config_kinds import (
    Alteration,
    BrokerConfigs,
    ConfigEntry,
    ConfigKind,
    ConfigView,
    GroupConfigs,
    MetricsConfigs,
    Operation,
    TopicConfigs,
    check_alterations,
    invalid_request,
    new_text,
    topic_entries,
)
from .topics import check_required_setting, check_tiering, invalid_config

LOGGER = ResourceType.BROKER_LOGGER


class ConfigAdmin:
    """The broker's service that reads and changes settings, for Kafka's config APIs."""

    def __init__(self, controller: Controller, given: BrokerConfig, node_id: int) -> None:
        self._controller = controller
        self._node_id = node_id
        self._view = view = ConfigView(controller.image, given, node_id)
        self._defaults: Mapping[str, ConfigValue] = {}
        self._defaults_key: object = None
        """The dynamic broker overrides from which the cached defaults were computed."""
        self._kinds: Mapping[int, ConfigKind] = {
            ResourceType.TOPIC: TopicConfigs(view),
            ResourceType.BROKER: BrokerConfigs(view),
            ResourceType.GROUP: GroupConfigs(view),
            ResourceType.CLIENT_METRICS: MetricsConfigs(view),
        }

    def topic_values(self, topic: str) -> Mapping[str, ConfigValue]:
        """The effective values for the topic, parsed, by Kafka's key."""
        own = self._controller.image.overrides(ResourceType.TOPIC, topic)
        defaults = self._default_topic_values()
        if not own:
            return defaults
        known = own.keys() & TOPIC_KEYS.keys()  # An Apache Kafka in the cluster may have others.
        return {**defaults, **{key: TOPIC_KEYS[key].parse(own[key]) for key in known}}

    def is_set(self, topic: str, name: str) -> bool:
        """Whether somebody has set a topic's setting, on the topic or the broker, to any value."""
        own = self._controller.image.overrides(ResourceType.TOPIC, topic)
        layer = next(topic_layers(TOPIC_KEYS[name], own, self._view.broker_layers()))
        return layer.source is not ConfigSource.DEFAULT

    def _default_topic_values(self) -> Mapping[str, ConfigValue]:
        """The values for topics without overrides. Cached: there may be thousands of topics."""
        broker = self._view.broker_layers()
        changed = {**broker.every}, {**broker.own}
        if changed != self._defaults_key:
            self._defaults = topic_values({}, broker)
            self._defaults_key = changed
        return self._defaults

    def group_values(self, group: str) -> dict[str, ConfigValue]:
        """The effective values for the group, parsed, by Kafka's key."""
        overrides = self._controller.image.overrides(ResourceType.GROUP, group)
        return group_values(overrides, self._view.broker_layers())

    def of_new_topic(self, given: Mapping[str, str]) -> list[ConfigEntry]:
        """All settings of a topic created with these overrides."""
        return topic_entries(given, self._view.broker_layers())

    def describe(self, resource_type: int, name: str) -> list[ConfigEntry]:
        """Every setting of the resource.

        Raises:
            KafkaError: no such topic, another broker, or a kind that has no settings.
        """
        if resource_type == LOGGER:
            self._check_own_logger(name)
            return describe_loggers()
        kind = self._kind(resource_type)
        kind.check_name(name)
        return kind.describe(name)

    def resources(self, resource_types: Sequence[int]) -> Iterator[tuple[int, str]]:
        """The resources of the given types, or of all types if none is given.

        Raises:
            KafkaError: UNSUPPORTED_VERSION for a kind that does not exist.
        """
        known = {*self._kinds, int(LOGGER)}
        for kind in resource_types:
            if kind not in known:
                raise KafkaError(ErrorCode.unsupported_version, f"no resource type {kind}")
        for kind in sorted(set(resource_types) or known):
            names = [str(self._node_id)] if kind == LOGGER else self._kinds[kind].names()
            yield from ((kind, name) for name in names)

    async def alter(
        self,
        resource_type: int,
        name: str,
        alterations: Sequence[Alteration],
        *,
        validate_only: bool = False,
    ) -> None:
        """Change some settings of a resource, all or none.

        Raises:
            KafkaError: INVALID_CONFIG or INVALID_REQUEST for an invalid change, or as `describe`.
        """
        check_alterations(alterations)
        if resource_type == LOGGER:
            self._check_own_logger(name)
            check_levels(list(alterations))
            if not validate_only:
                set_levels(list(alterations))
            return
        kind = self._kind(resource_type)
        self._check_alterable(resource_type, name)

        def decided(present: Mapping[str, str | None], change: Alteration) -> str | None:
            text = _decided(kind, present, change)
            if resource_type == ResourceType.TOPIC:
                check_required_setting(name, change.name, text)
            return text

        def decide(image: MetadataImage) -> list[MetadataRecord]:
            present = {entry.key.name: entry.text for entry in kind.describe(name)}
            before = image.overrides(ResourceType(resource_type), name)
            changes = [
                ConfigRecord(resource_type, name, change.name, text)
                for change in alterations
                if (text := decided(present, change)) is not None or change.name in before
            ]
            if resource_type == ResourceType.TOPIC:
                check_tiering(
                    image,
                    self._view.given,
                    name,
                    {setting.name: setting.value for setting in changes},
                )
            records: list[MetadataRecord] = [*changes]
            for setting in changes:
                if setting.name == MIN_ISR and setting.value != before.get(MIN_ISR):
                    topic = name if resource_type == ResourceType.TOPIC else None
                    # One broker's value says nothing about the minimum that other leaders use.
                    is_one_broker = topic is None and name != ""
                    records += clear_elr(image, topic, None if is_one_broker else setting.value)
            return [] if validate_only else records

        await self._controller.change_for_client(decide)

    async def replace(
        self,
        resource_type: int,
        name: str,
        configs: Sequence[tuple[str, str | None]],
        *,
        validate_only: bool = False,
    ) -> None:
        """Make `configs` the only settings of the resource (AlterConfigs).

        Raises:
            KafkaError: as `alter`; INVALID_REQUEST for loggers, as in Kafka.
        """
        if resource_type not in self._kinds:
            raise invalid_request(f"resources of type {resource_type} cannot be replaced")
        present = self._controller.image.overrides(ResourceType(resource_type), name)
        kept = {key for key, _ in configs} | {LAST_BACKUP, STORE_ID}
        changes = [Alteration(key, Operation.DELETE, None) for key in present if key not in kept]
        changes += [Alteration(key, Operation.SET, text) for key, text in configs]
        await self.alter(resource_type, name, changes, validate_only=validate_only)

    def _kind(self, resource_type: int) -> ConfigKind:
        kind = self._kinds.get(resource_type)
        if kind is None:
            raise invalid_request(f"resources of type {resource_type} have no settings here")
        return kind

    def _check_own_logger(self, name: str) -> None:
        if name != str(self._node_id):
            raise invalid_request(
                f"this is broker {self._node_id}; ask broker {name!r} for its own loggers,"
                " in a request without other settings"
            )

    def _check_alterable(self, resource_type: int, name: str) -> None:
        """Check the name. The controller can alter other brokers, though not describe them."""
        if resource_type == ResourceType.TOPIC and not name:
            raise invalid_request("every topic has its own settings; name one")
        others = map(str, self._controller.image.brokers)
        if resource_type != ResourceType.BROKER or name not in others:
            self._kind(resource_type).check_name(name)


def _decided(kind: ConfigKind, present: Mapping[str, str | None], change: Alteration) -> str | None:
    try:
        kind.check_change(
            change.name, None if change.operation is Operation.DELETE else change.text
        )
        return new_text(kind.keys, present, change)
    except ConfigError as error:
        raise invalid_config(error) from None
