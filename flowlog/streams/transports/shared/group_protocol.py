"""Chooses the group protocol that distributes an app's tasks among its workers.

If the broker has the `flowlog` assignor, workers use the consumer protocol (KIP-848): a rebalance
moves only the tasks it has to, and the rest keep running. Otherwise they use the classic protocol
with the `range` assignor, and all tasks pause briefly. Rationale and alternatives:
docs/decisions/0013-sharing-tasks.md.

A group is never split: a broker with that assignor accepts both protocols in one group, and with
other brokers all workers use the classic protocol.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress
from enum import Enum
from typing import Any, Final

from flowlog.client.cluster import Cluster
from flowlog.client.configs import ResourceKind, alter_settings, describe_settings
from flowlog.client.direct.brokers import GROUP
from flowlog.client.errors import NOT_ALLOWED, UNSUPPORTED, ClientError, is_transient
from flowlog.client.groups import describe_group
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError
from flowlog.streams.ports import GroupTerms

log: Final = logging.getLogger("flowlog.streams.group")

ASSIGNOR: Final = "flowlog"
_UPGRADING: Final = ("upgrade", "bidirectional")
_REFUSALS: Final = (
    "UNSUPPORTED_FEATURE",
    "UNSUPPORTED_VERSION",
    "INVALID_REQUEST",
    "POLICY_VIOLATION",
)

# The time to detect a killed worker. Brokers require at least 6 seconds for classic groups.
CLASSIC_SETTINGS: Final = {
    "partition.assignment.strategy": "range",
    "session.timeout.ms": 6_000,
    "heartbeat.interval.ms": 250,  # how far apart workers may learn of a rebalance
}
_TOGETHER: Final = "consumer.topics.together"
_TIMES: Final = {"session.timeout.ms": 4_000, "heartbeat.interval.ms": 500}


class GroupProtocol(Enum):
    """A group protocol; the value is librdkafka's name for it."""

    CLASSIC = "classic"
    CONSUMER = "consumer"

    @property
    def is_incremental(self) -> bool:
        """Whether a rebalance moves only some partitions instead of revoking all of them."""
        return self is GroupProtocol.CONSUMER

    @property
    def assignor(self) -> str:
        """The name of the partition assignor."""
        return ASSIGNOR if self.is_incremental else "range"

    def librdkafka(self, settings: ClientSettings, own: Mapping[str, Any]) -> dict[str, Any]:
        """A member's config. With the consumer protocol, timeouts are set on the group."""
        if self is GroupProtocol.CLASSIC:
            return settings.librdkafka({**CLASSIC_SETTINGS, **own, "group.protocol": self.value})
        config = settings.librdkafka(own)
        for name in CLASSIC_SETTINGS:
            config.pop(name, None)
        return {**config, "group.protocol": self.value, "group.remote.assignor": ASSIGNOR}


def prepare_group(cluster: Cluster, terms: GroupTerms) -> GroupProtocol:
    """Choose the protocol and configure the group on the broker.

    Raises:
        ClientError: the cluster does not respond, or refuses.
        ConfigError: the user asks for the new protocol, and the cluster has no fitting assignor.
    """
    properties = cluster.settings.properties
    requested = properties.get("group.protocol", "")
    if requested == GroupProtocol.CLASSIC.value:
        return GroupProtocol.CLASSIC
    numbers = _coordinator_first(cluster, terms.group)
    broker = _broker_settings(cluster, numbers)
    if (
        _has_group_setting(cluster, terms.group, numbers[0])
        if broker is None
        else _has_assignor(broker)
    ):
        _set_up(cluster, terms, broker)
        return GroupProtocol.CONSUMER
    if requested:
        raise ConfigError(
            f"group.protocol={requested}: this cluster would give the topics of a task to several workers",
            hint="leave the setting out",
        )
    return GroupProtocol.CLASSIC


def protocol_lost(reason: object) -> ClientError:
    """The error after which a worker chooses again: its group has moved to another kind of broker."""
    text = f"the group's coordinator lacks the {ASSIGNOR} assignor ({reason})"
    return ClientError(text, code=UNSUPPORTED, retriable=True)


def is_waiting_for(cluster: Cluster, group: str, member_id: str) -> bool:
    """Whether a rebalance may need this member to poll, or has gone on without it.

    Raises:
        ClientError: the cluster does not respond.
    """
    detail = describe_group(cluster, group)
    return detail.state != "stable" or all(
        member.member_id != member_id for member in detail.members
    )


def _coordinator_first(cluster: Cluster, group: str) -> list[int]:
    """The brokers to ask. A cluster may mix flowlog's with Apache Kafka's."""
    numbers = sorted(row.node_id for row in cluster.wire.metadata(()).brokers)
    if len(numbers) > 1:
        with suppress(ClientError, ConfigError):  # Joining the group reports the reason.
            coordinator = cluster.coordinator_id(GROUP, group)
            numbers.sort(key=lambda number: number != coordinator)
    return numbers


def _has_assignor(broker: Mapping[str, str]) -> bool:
    assignors = broker.get("group.consumer.assignors", "").split(",")
    return ASSIGNOR in assignors and broker.get("group.consumer.migration.policy") in _UPGRADING


def _has_group_setting(cluster: Cluster, group: str, node: int) -> bool:
    """Whether the assignor's setting exists. That takes no permission beyond the app's own group."""
    try:
        settings = describe_settings(cluster, ResourceKind.GROUP, group, node=node)
    except ClientError as error:
        if error.code == NOT_ALLOWED:
            log.warning(
                "%s. The worker uses the classic group protocol; to let it choose: %s",
                error,
                error.try_command,
            )
        elif is_transient(error):
            raise
        return False
    return any(setting.name == _TOGETHER for setting in settings)


def _broker_settings(cluster: Cluster, numbers: list[int]) -> dict[str, str] | None:
    """The settings of the first broker that responds; empty if it has none to show, None if ACLs deny it."""
    for number in numbers:
        try:
            settings = describe_settings(cluster, ResourceKind.BROKER, str(number))
            return {setting.name: setting.value or "" for setting in settings}
        except ClientError as error:
            if error.code == NOT_ALLOWED:
                return None
            if error.code in _REFUSALS:
                break
            if number == numbers[-1]:
                raise
    return {}


def _set_up(cluster: Cluster, terms: GroupTerms, broker: Mapping[str, str] | None) -> None:
    """Set the group's co-partitioned topics, session timeout and heartbeat interval."""
    settings = describe_settings(cluster, ResourceKind.GROUP, terms.group)
    current = {setting.name: setting.value for setting in settings}

    def change(wanted: Mapping[str, str]) -> None:
        if changes := {name: text for name, text in wanted.items() if current.get(name) != text}:
            alter_settings(cluster, ResourceKind.GROUP, terms.group, to_set=changes)

    together = {_TOGETHER: ";".join(",".join(sorted(names)) for names in terms.together)}
    times = {
        f"consumer.{name}": str(_within_bounds(name, cluster.settings, broker)) for name in _TIMES
    }
    try:
        change(times | together)
    except ClientError as error:
        if broker is not None or error.code != "INVALID_CONFIG":
            raise
        log.warning("%s; the group keeps its timeouts", error)
        change(together)


def _within_bounds(name: str, settings: ClientSettings, broker: Mapping[str, str] | None) -> int:
    """The configured time, or flowlog's default, clamped to the broker's bounds if they are known."""
    wanted = settings.number(name, _TIMES[name])
    if broker is None:
        return wanted
    low, high = (int(broker[f"group.consumer.{end}.{name}"]) for end in ("min", "max"))
    allowed = min(max(wanted, low), high)
    if allowed != wanted:
        log.warning("%s is %d and not %d, which this broker does not allow", name, allowed, wanted)
    return allowed
