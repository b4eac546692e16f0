"""The settings that an app's own topics must not inherit from the brokers.

A broker's default can lose or change their records in four ways:

- `retention.bytes` deletes a backlog before it is processed.
- `cleanup.policy=compact` keeps only one record of each key, and refuses records without a key.
- `message.timestamp.type=LogAppendTime` replaces event times.
- The limits on timestamps refuse event times far from now, and a changelog's records without a time.

New topics get these settings when they are created, and existing topics when a worker starts.
From an app's first erasure on, its changelogs also get a time limit for compaction.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial
from typing import Final

from flowlog.client.errors import ClientError, is_transient
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.names import calls_topic
from flowlog.streams.topology.topology import ANY_TIME, EVENT_TIMES, NO_TIME_LIMIT, Topology

from .creating import on_new_topic

log: Final = logging.getLogger("flowlog.streams.topics")

_POLICY: Final = "cleanup.policy"
_SIZE_LIMIT: Final = "retention.bytes"
_EVERY_RECORD: Final = {_POLICY: "delete", _SIZE_LIMIT: "-1"}
_TIME_LIMITS: Final = (*ANY_TIME, "message.timestamp.difference.max.ms")
"""Only Kafka 3 has the last one. There it also stands in for the others, so all are set together."""
_UNLIMITED_MS: Final = (2**63 - 1) // 1_000_000
"""The longest duration of Redpanda, 292 years. A limit of that length counts as none."""
MAX_LAG: Final = "max.compaction.lag.ms"
_ERASED_WITHIN_MS: Final = 5 * 86_400_000
"""The longest compaction lag after an erasure. The brokers have two more days of the promised week.

Each such period costs a whole compaction.
"""


def own_settings(topology: Topology) -> dict[str, dict[str, str]]:
    """The settings that each of the app's own topics needs, except those that its `config=` names."""
    needed = {name: dict(EVENT_TIMES) for name in topology.topics_of_any_time()}
    streams = set(topology.dead_letter_topics)
    streams.update(topic.name for topic in topology.internal_topics if topic.kind == "repartition")
    for aggregate in topology.aggregates().values():
        streams.update(aggregate.model.topics)
        if aggregate.model.secrets_topic:  # A lag would keep an erased secret on disk.
            needed[aggregate.model.secrets_topic] = {"min.compaction.lag.ms": "0"}
    tables = topology.compactable_topics()
    for connector in topology.connectors:
        if connector.kind != "source":
            continue
        needed[connector.name] = {_SIZE_LIMIT: "-1"}
        if connector.topic.timestamp_of is None:
            needed[connector.name]["message.timestamp.type"] = "CreateTime"
        if connector.name not in tables:
            streams.add(connector.name)
    for name in streams:
        needed.setdefault(name, {}).update(_EVERY_RECORD)
    for topic in topology.external_topics:
        if topic.name in needed:
            for setting in topic.config:
                needed[topic.name].pop(setting, None)
    return needed


def correct_settings(admin: Admin, topology: Topology) -> None:
    """Correct the topics that were created without these settings.

    A worker that may not alter a topic starts anyway, and warns if records are at risk.
    """
    declared = {topic.name: topic.config for topic in topology.external_topics}
    for name, needed in sorted(own_settings(topology).items()):
        current = admin.topic_settings(name)
        changes = on_new_topic(admin, partial(_inherited_changes, admin, name, needed, current))
        has_declared_limit = any(limit in declared.get(name, ()) for limit in _TIME_LIMITS)
        if ANY_TIME.keys() <= needed.keys() and not has_declared_limit:
            changes |= _lifted_time_limits(current)
        if changes:
            _alter(admin, name, changes, current)


def wanted_compaction_lag(admin: Admin, changelog: str) -> dict[str, str]:
    """The change that has a changelog compacted within days; none if it is, or its settings forbid it."""
    current = admin.topic_settings(changelog)
    lag_ms = int(current.get(MAX_LAG) or NO_TIME_LIMIT)
    is_forbidden = int(current.get("min.compaction.lag.ms") or 0) > _ERASED_WITHIN_MS
    if not current or lag_ms <= _ERASED_WITHIN_MS or is_forbidden:
        return {}
    return {} if admin.has_own_setting(changelog, MAX_LAG) else {MAX_LAG: str(_ERASED_WITHIN_MS)}


def limit_compaction_lag(admin: Admin, topology: Topology) -> None:
    """Have the brokers compact the changelogs within days, so that erased rows go. A refusal is logged."""
    names = [topic.name for topic in topology.internal_topics if topic.kind == "changelog"]
    for name in *names, calls_topic(topology.app):
        try:
            if changes := wanted_compaction_lag(admin, name):
                admin.alter_topic(name, changes)
        except ClientError as error:
            if is_transient(error):
                raise
            log.warning(
                "%s. So %s may keep erased rows for ever. An administrator can limit that:"
                " flowlog topics alter %s -s %s=%d%s",
                error,
                name,
                name,
                MAX_LAG,
                _ERASED_WITHIN_MS,
                admin.settings.option,
            )


def _inherited_changes(
    admin: Admin, topic: str, needed: Mapping[str, str], current: Mapping[str, str]
) -> dict[str, str]:
    """The changes to what a topic inherits. A value that somebody has set on the topic stays."""
    changes = {}
    for setting, value in needed.items():
        if setting in _TIME_LIMITS or setting not in current:
            continue
        # Brokers often get a size limit later, when a disk fills, and the app is running then.
        is_at_risk = current[setting] != value or setting == _SIZE_LIMIT
        if is_at_risk and not admin.has_own_setting(topic, setting):
            changes[setting] = value
    begins_to_expire = _POLICY in changes and "delete" not in current[_POLICY]
    if begins_to_expire and not admin.has_own_setting(topic, "retention.ms"):
        changes["retention.ms"] = "-1"  # Otherwise the change would delete its old records.
    return changes


def _lifted_time_limits(current: Mapping[str, str]) -> dict[str, str]:
    limits = [limit for limit in _TIME_LIMITS if current.get(limit)]
    if all(int(current[limit]) >= _UNLIMITED_MS for limit in limits):
        return {}
    return dict.fromkeys(limits, NO_TIME_LIMIT)


def _alter(
    admin: Admin, topic: str, changes: Mapping[str, str], current: Mapping[str, str]
) -> None:
    harmful = ", ".join(
        f"{setting}={current.get(setting)}"
        for setting, value in changes.items()
        if current.get(setting) != value
    )
    options = " ".join(f"-s {setting}={value}" for setting, value in changes.items())
    try:
        on_new_topic(admin, partial(admin.alter_topic, topic, changes))
    except ClientError as error:
        if harmful:
            log.warning(
                "%s has %s, so it may lose, change or refuse records, and that is not corrected: %s."
                " An administrator can correct it: flowlog topics alter %s %s%s",
                topic,
                harmful,
                error,
                topic,
                options,
                admin.settings.option,
            )
    else:
        if harmful:
            log.info("topic %s had %s, and is altered with %s", topic, harmful, options)
