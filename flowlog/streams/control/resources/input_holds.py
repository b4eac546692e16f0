"""Has the broker keep the records that an app has not read, and releases them again.

A group *holds* the topics that its setting `consumer.topics.held` names: the broker's built-in retention
and compaction stop at the group's offsets there, and those offsets do not expire. A retention that
somebody has set wins. Apache Kafka has no such setting.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.client.configs import retention_ms
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.streams.ports import Admin
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.graph.connectors import sink_group
from flowlog.streams.topology.graph.names import application_id, name_and_version
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.topics")


def hold_topics(admin: Admin, group: str, topics: Collection[str]) -> None:
    """Have the group hold these topics and no others. A refusal is only logged.

    Raises:
        ClientError: the cluster does not respond.
    """
    try:
        if admin.held_topics(group) not in (None, set(topics)):
            admin.set_held_topics(group, topics)
    except ClientError as error:
        if is_transient(error):
            raise
        if topics:
            text = "%s. So retention may delete records that group %s has not read"
            log.warning(text, error, group, extra=RARELY)


def release_topics(admin: Admin, group: str) -> None:
    """End the group's hold. It may have one without having any offsets."""
    hold_topics(admin, group, ())


def topics_held_by(admin: Admin, group: str) -> frozenset[str]:
    """The topics that the group holds; none if the cluster does not say."""
    try:
        return admin.held_topics(group) or frozenset()
    except ClientError as error:
        if is_transient(error):
            raise
        return frozenset()


def release_stale_holds(admin: Admin, topology: Topology, versions: Versions) -> None:
    """At a worker's start, release the topics that its code no longer reads.

    The live version also releases what its previous version held, and the sinks that have left the code.
    """
    if held := topics_held_by(admin, topology.app):
        hold_topics(admin, topology.app, held.intersection(topology.source_topics()))
    name, version = name_and_version(topology.app)
    if version != versions.live or not admin.keeps_unread_records(topology.app):
        return
    if versions.previous and versions.previous.version != versions.next:
        release_topics(admin, application_id(name, versions.previous.version))
    declared = {connector.group for connector in topology.connectors}
    for group in sorted(set(admin.group_names()) - declared):
        sink = group.removeprefix(f"{name}.").removesuffix("-sink")
        # With a dot, it could be a sink of another app, such as shop.eu.
        if group == sink_group(name, sink) and "." not in sink:
            release_topics(admin, group)


@dataclass(frozen=True, slots=True)
class OverdueTopic:
    """A topic with records that only a group's hold keeps from its retention.

    `waited_s`: the age of the oldest record that the group has not read.
    """

    topic: str
    waited_s: float
    retention_s: float


def overdue_topics(admin: Admin, group: str) -> Iterator[OverdueTopic]:
    """The topics in which the group holds records beyond the retention."""
    for topic in sorted(topics_held_by(admin, group)):
        if (kept_ms := retention_ms(admin.topic_settings(topic))) is None:
            continue
        ranges = admin.offset_ranges(admin.partitions([topic]))
        commits = admin.commits(group, [(topic, part.number) for part in ranges])
        read = {Partition(topic, commit.partition): commit.offset for commit in commits}
        waits_s = [
            admin.waited_s(part, offset) or 0.0
            for part, held in ranges.items()
            if (offset := max(held.start, read.get(part, 0))) < held.end
        ]
        is_overdue = max(waits_s, default=0.0) > kept_ms / 1000
        if is_overdue and admin.has_built_in_retention(topic):
            yield OverdueTopic(topic, max(waits_s), kept_ms / 1000)
