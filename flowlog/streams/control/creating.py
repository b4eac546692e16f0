"""Creates an app's topics, also on clusters that allow only some topic settings."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import Final

from flowlog.client.errors import NOT_ALLOWED, TOPIC_NOT_FOUND, ClientError, topic_not_found
from flowlog.client.topics import NewTopic
from flowlog.streams.ports import Admin
from flowlog.streams.topology.topology import ANY_TIME

log: Final = logging.getLogger("flowlog.streams.topics")

ESSENTIAL: Final = ("cleanup.policy", "retention.ms", "message.timestamp.type")
"""The settings without which an internal topic loses or changes records."""
_REFUSALS: Final = ("INVALID_CONFIG", "POLICY_VIOLATION", "INVALID_REQUEST")
SAFE_REPLICAS: Final = 3
APPEAR_WAIT_S: Final = 30.0
QUIET_WAIT_S: Final = 5.0
SLOW_TOPIC_HINT: Final = (
    "busy brokers can take minutes to set up many new partitions: check their logs, and try again"
)
RECHECK_AFTER_S: Final = 1.0
"""A broker may not know of a new or a deleted topic yet, and is asked again after this time."""


def create(
    admin: Admin,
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
    topic = NewTopic(name, partitions, admin.settings.replication_factor or -1, settings)
    needed = {
        setting: value
        for setting, value in settings.items()
        if setting in ESSENTIAL or setting in declared
    }
    try:
        if topic.replication_factor < 0 and _needs_safe_replicas(admin, name):
            topic = replace(topic, replication_factor=SAFE_REPLICAS)
        try:
            admin.create_topic(topic)
        except ClientError as error:
            if error.code not in _REFUSALS or needed == topic.settings:
                raise
            _create_with_fewer(admin, topic, needed)
    except ClientError as error:
        if error.code == "TOPIC_ALREADY_EXISTS":  # another worker was quicker
            return
        if error.code in _REFUSALS and needed:
            error.hint = f"the app needs this topic with {_listed(needed)}"
        raise
    log.info("topic %s created", topic.name)


def _needs_safe_replicas(admin: Admin, name: str) -> bool:
    """Whether the topic would get one replica that nobody has asked for, on enough brokers for more.

    Apache Kafka's default is one replica, however many brokers there are.
    """
    if admin.broker_count() < SAFE_REPLICAS:
        return False
    try:
        if not admin.has_one_replica_by_default(name):
            return False
    except ClientError as error:
        if error.code not in _REFUSALS:  # A policy may refuse just that default.
            raise
    return True


def is_hidden(admin: Admin, topic: str) -> bool:
    """Whether the ACLs hide a topic that the cluster does not list, so that the app could not use it."""
    try:
        admin.refuse_hidden([topic])
    except ClientError as error:
        if error.code != NOT_ALLOWED:
            raise
        return True
    return False


def _create_with_fewer(admin: Admin, topic: NewTopic, needed: Mapping[str, str]) -> None:
    allowed = dict(needed)
    for name, value in topic.settings.items():
        if name not in needed and _allows(admin, replace(topic, settings={**allowed, name: value})):
            allowed[name] = value
    admin.create_topic(replace(topic, settings=allowed))
    # Brokers before Kafka 3.6 lack the settings of `ANY_TIME`; `own_settings` reports what matters.
    if left_out := {
        setting: value
        for setting, value in topic.settings.items()
        if setting not in (*allowed, *ANY_TIME)
    }:
        log.warning(
            "the cluster refuses %s, so %s has the cluster's default instead",
            _listed(left_out),
            topic.name,
        )


def _allows(admin: Admin, topic: NewTopic) -> bool:
    try:
        admin.create_topic(topic, validate_only=True)
    except ClientError as error:
        if error.code not in _REFUSALS:
            raise
        return False
    return True


def _listed(settings: Mapping[str, str]) -> str:
    return ", ".join(f"{name}={value}" for name, value in settings.items())


def warn_of_single_replicas(admin: Admin, names: Collection[str]) -> None:
    """Warn of topics with one replica on a cluster that could have more."""
    if not names or admin.settings.replication_factor == 1:
        return
    shape = admin.describe_cluster()
    single = sorted(name for name in names if shape.replica_counts.get(name) == 1)
    if single and shape.broker_count >= SAFE_REPLICAS:
        log.warning(
            "only one of the %d brokers has each partition of %s, so the loss of a broker loses"
            " state. Give them %d replicas with a partition reassignment",
            shape.broker_count,
            ", ".join(single),
            SAFE_REPLICAS,
        )


def on_new_topic[T](admin: Admin, call: Callable[[], T]) -> T:
    """Call again after TOPIC_NOT_FOUND, for a while: only some brokers may know the topic yet."""
    started_s = admin.clock.monotonic_s()
    is_logged = False
    while True:
        try:
            return call()
        except ClientError as error:
            if error.code != TOPIC_NOT_FOUND:
                raise
            waited_s = admin.clock.monotonic_s() - started_s
            if waited_s > APPEAR_WAIT_S:
                error.hint = SLOW_TOPIC_HINT
                raise
            if waited_s > QUIET_WAIT_S and not is_logged:
                is_logged = True
                log.info("waiting for the brokers to set up a new topic: %s", error)
        admin.clock.sleep(0.05)  # Clients are not notified of new metadata.


def ids_of(admin: Admin, names: Collection[str]) -> dict[str, str]:
    """The ids of topics; "" where the cluster has none. Raises TOPIC_NOT_FOUND."""
    descriptions = admin.describe_topics(names)
    if missing := set(names) - descriptions.keys():
        raise topic_not_found(min(missing), ())
    return {name: descriptions[name].topic_id for name in names}


def wait_for_ids(admin: Admin, names: Collection[str]) -> dict[str, str]:
    return on_new_topic(admin, lambda: ids_of(admin, names))
