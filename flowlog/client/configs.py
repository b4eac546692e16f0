"""Describes and alters the configs of topics, brokers and groups. Changes are incremental."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final

from flowlog.config.file import suggestion
from flowlog.wire import messages

from .cluster import Cluster
from .direct.brokers import ANY, Target
from .errors import ClientError, is_transient
from .permissions import Permission

_SOURCES: Final[Mapping[int, str]] = {
    0: "unknown",
    1: "topic",
    2: "broker",
    3: "all brokers",
    4: "broker file",
    5: "default",
    6: "broker logger",
    7: "client metrics",
    8: "group",
}


class ResourceKind(Enum):
    """The kind of resource that a setting belongs to."""

    TOPIC = "topic"
    BROKER = "broker"
    GROUP = "group"


_TYPES: Final = {ResourceKind.TOPIC: 2, ResourceKind.BROKER: 4, ResourceKind.GROUP: 32}
Changes = Mapping[tuple[ResourceKind, str], Iterable[tuple[str, str | None]]]
"""By resource; a value of None puts the setting back to its default."""


@dataclass(frozen=True, slots=True)
class Setting:
    """One setting as the broker shows it; `value` is None where it is secret or unset."""

    name: str
    value: str | None
    source: str
    is_default: bool
    is_read_only: bool
    is_sensitive: bool


def describe_settings(
    cluster: Cluster, kind: ResourceKind, name: str, *, node: int | None = None
) -> tuple[Setting, ...]:
    """The resource's settings, those that differ from the default first, then by name.

    `node`: the broker to ask, where brokers of different kinds may know different settings.
    """
    m = messages.describe_configs.request
    row = m.DescribeConfigsResource(
        resource_type=_TYPES[kind], resource_name=name, configuration_keys=None
    )
    request = m.DescribeConfigsRequest(resources=[row])
    action = f"read the settings of {kind.value} {name!r}"
    needed = _permission("DescribeConfigs", kind, name)
    target = _target(kind, name) if node is None else node
    [found] = cluster.wire.ask(target, request, (1, 4), action, needed).results
    settings = map(_setting, found.configs)
    return tuple(sorted(settings, key=lambda setting: (setting.is_default, setting.name)))


def settings_of(cluster: Cluster, topic: str) -> dict[str, str]:
    """A topic's settings by name; empty if the topic is missing or may not be described.

    Raises:
        ClientError: no broker responds.
    """
    try:
        found = describe_settings(cluster, ResourceKind.TOPIC, topic)
    except ClientError as error:
        if is_transient(error):
            raise
        return {}
    return {setting.name: setting.value or "" for setting in found}


def retention_ms(settings: Mapping[str, str]) -> int | None:
    """How long a topic with these settings keeps a record; None if it deletes none by age."""
    kept_ms = int(settings.get("retention.ms", -1))
    return (
        kept_ms if kept_ms >= 0 and "delete" in settings.get("cleanup.policy", "delete") else None
    )


def timestamp_retention_ms(settings: Mapping[str, str]) -> int | None:
    """Like `retention_ms`, but None unless it counts from the timestamps that producers set."""
    is_stamped = settings.get("message.timestamp.type") == "LogAppendTime"
    return None if is_stamped else retention_ms(settings)


def alter_settings(
    cluster: Cluster,
    kind: ResourceKind,
    name: str,
    *,
    to_set: Mapping[str, str],
    to_reset: Sequence[str] = (),
    validate_only: bool = False,
) -> None:
    """Set some settings and put others back to their defaults; all or none.

    Raises:
        ClientError: the broker refuses; an unknown name gets the closest one as hint.
    """
    request = alter_request({(kind, name): [*to_set.items(), *((key, None) for key in to_reset)]})
    request.validate_only = validate_only
    action = f"change the settings of {kind.value} {name!r}"
    needed = _permission("AlterConfigs", kind, name)
    try:
        cluster.wire.ask(_target(kind, name), request, (0, 1), action, needed)
    except ClientError as error:
        if error.code == "INVALID_CONFIG":
            error.hint = _closest_setting(cluster, kind, name, [*to_set, *to_reset]) or error.hint
        raise


def alter_request(changes: Changes) -> Any:
    m = messages.incremental_alter_configs.request
    resources = []
    for (kind, name), pairs in changes.items():
        rows = [
            m.AlterableConfig(name=n, value=v, config_operation=int(v is None)) for n, v in pairs
        ]
        resources.append(
            m.AlterConfigsResource(resource_type=_TYPES[kind], resource_name=name, configs=rows)
        )
    return m.IncrementalAlterConfigsRequest(resources=resources)


def _closest_setting(cluster: Cluster, kind: ResourceKind, name: str, keys: list[str]) -> str:
    known = {setting.name for setting in describe_settings(cluster, kind, name)}
    for key in keys:
        if key not in known:
            return suggestion(key, known) or f"{key!r} is not a setting"
    return ""


def _permission(operation: str, kind: ResourceKind, name: str) -> Permission:
    if kind is ResourceKind.BROKER:
        return Permission(operation, "cluster")
    return Permission(operation, "topic" if kind is ResourceKind.TOPIC else "group", name)


def _target(kind: ResourceKind, name: str) -> Target:
    """Only a broker itself knows all of its settings."""
    return int(name) if kind is ResourceKind.BROKER and name.isdecimal() else ANY


def _setting(entry: Any) -> Setting:
    return Setting(
        name=entry.name,
        value=entry.value,
        source=_SOURCES.get(entry.config_source, "unknown"),
        is_default=_SOURCES.get(entry.config_source) == "default",
        is_read_only=bool(entry.read_only),
        is_sensitive=bool(entry.is_sensitive),
    )
