"""Creates an app's topics, also on clusters that allow only some topic settings."""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.topics import NewTopic, create_topic

log: Final = logging.getLogger("flowlog.streams.topics")

ESSENTIAL: Final = ("cleanup.policy", "retention.ms", "message.timestamp.type")
"""The settings without which an internal topic loses or changes records."""
_NEWER: Final = "message.timestamp.after.max.ms"
"""Brokers before Kafka 3.6 neither support nor need this setting."""
_REFUSALS: Final = ("INVALID_CONFIG", "POLICY_VIOLATION", "INVALID_REQUEST")
SAFE_REPLICAS: Final = 3


def create(
    cluster: Cluster,
    name: str,
    partitions: int,
    settings: Mapping[str, str],
    *,
    declared: Collection[str] = (),
) -> None:
    """Create the topic unless it exists, with as many of its settings as the cluster allows.

    `declared`: the settings that the user asked for. Like the essential ones, they are never left out.

    Raises:
        ClientError: the cluster refuses.
    """
    topic = NewTopic(name, partitions, cluster.settings.replication_factor or -1, settings)
    needed = {k: v for k, v in settings.items() if k in ESSENTIAL or k in declared}
    try:
        try:
            create_topic(cluster, topic)
        except ClientError as error:
            if error.code not in _REFUSALS or needed == topic.settings:
                raise
            _create_with_fewer(cluster, topic, needed)
    except ClientError as error:
        if error.code == "TOPIC_ALREADY_EXISTS":  # another worker was quicker
            return
        if error.code in _REFUSALS and needed:
            error.hint = f"the app needs this topic with {_listed(needed)}"
        raise
    log.info("topic %s created", topic.name)


def _create_with_fewer(cluster: Cluster, topic: NewTopic, needed: Mapping[str, str]) -> None:
    allowed = dict(needed)
    for name, value in topic.settings.items():
        if name not in needed and _allows(
            cluster, replace(topic, settings={**allowed, name: value})
        ):
            allowed[name] = value
    create_topic(cluster, replace(topic, settings=allowed))
    if left_out := {k: v for k, v in topic.settings.items() if k not in (*allowed, _NEWER)}:
        log.warning(
            "the cluster refuses %s, so %s has the cluster's default instead",
            _listed(left_out),
            topic.name,
        )


def _allows(cluster: Cluster, topic: NewTopic) -> bool:
    try:
        create_topic(cluster, topic, validate_only=True)
    except ClientError as error:
        if error.code not in _REFUSALS:
            raise
        return False
    return True


def _listed(settings: Mapping[str, str]) -> str:
    return ", ".join(f"{name}={value}" for name, value in settings.items())


def warn_of_single_replicas(cluster: Cluster, names: Collection[str]) -> None:
    """Apache Kafka's default is one replica, however many brokers there are."""
    if not names or cluster.settings.replication_factor == 1:
        return
    metadata = cluster.metadata()
    single = [
        name
        for name, topic in sorted(metadata.topics.items())
        if name in names and any(len(one.replicas) == 1 for one in topic.partitions.values())
    ]
    if single and len(metadata.brokers) >= SAFE_REPLICAS:
        log.warning(
            "only one of the %d brokers has each partition of %s, so the loss of a broker loses"
            " state. fl.App(..., replication_factor=%d) applies to new topics; existing ones need"
            " a partition reassignment",
            len(metadata.brokers),
            ", ".join(single),
            SAFE_REPLICAS,
        )
