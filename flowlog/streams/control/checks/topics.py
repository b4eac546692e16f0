"""Creates the topics that an app needs, and checks existing ones."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.client.errors import TOPIC_NOT_FOUND, ClientError
from flowlog.streams.control.creating import (
    ESSENTIAL,
    create,
    on_new_topic,
    warn_of_single_replicas,
)
from flowlog.streams.control.own_settings import correct_settings, own_settings
from flowlog.streams.control.segment_sizes import fit_segment_sizes
from flowlog.streams.control.table_topics import DOWN_MS, keep_table_rows, new_table_settings
from flowlog.streams.errors import TopologyError
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.names import ROUTED_SUFFIX
from flowlog.streams.topology.graph.walks import in_order
from flowlog.streams.topology.topology import InternalTopic, Topology

from .start_checks import check_partition_counts

log: Final = logging.getLogger("flowlog.streams.topics")


def prepare_topics(
    admin: Admin, topology: Topology, *, partitions: int | None = None
) -> dict[str, int]:
    """Create missing topics; return the partition counts of all of the app's topics.

    Args:
        partitions: the count for topics that specify none; the broker's default if None.

    Raises:
        TopologyError: topics that exist with counts or settings that do not fit.
        ClientError: the cluster refuses.
    """
    existing = prepare_declared_topics(admin, topology, partitions=partitions)
    names = [topic.name for topic in topology.external_topics]
    wanted = check_partition_counts(topology, existing)
    for internal in topology.internal_topics:
        count = wanted[internal.name]
        if internal.name not in existing:
            create(admin, internal.name, count, internal_config(admin, internal))
        else:
            _check_settings(admin, internal.name, internal.config)
    counts = wait_for_partitions(admin, dict.fromkeys([*names, *wanted], 1))
    _warn_of_ignored_count(topology, counts, partitions)
    _warn_of_split_answers(topology, counts)
    fit_segment_sizes(admin, [topic.name for topic in topology.internal_topics])
    correct_settings(admin, topology)
    keep_table_rows(admin, topology)
    warn_of_single_replicas(admin, [topic.name for topic in topology.internal_topics])
    return counts | topology.matched_counts()


def prepare_declared_topics(
    admin: Admin, topology: Topology, *, partitions: int | None = None
) -> dict[str, int]:
    """The part of `prepare_topics` that a client does too. Returns the counts of all existing topics."""
    existing = admin.partition_counts()
    tables = new_table_settings(topology)
    needed = own_settings(topology)
    own_counts = {sink.topic.name: 1 for sink in topology.answer_sinks()}
    missing = {topic.name for topic in topology.external_topics} - existing.keys()
    timed = (_outputs_with_event_times(topology) & missing) - tables.keys()
    if timed and admin.keeps_unread_records(topology.app):
        timed = set()  # These brokers count retention from the write.
    for topic in topology.external_topics:
        if topic.name in missing:
            config = {"retention.ms": "-1"} if topic.name in timed else tables.get(topic.name, {})
            config = {**config, **needed.get(topic.name, {})}
            count = (
                topic.partitions
                or own_counts.get(topic.name)
                or _joined_count(topology, topic.name, existing)
                or partitions
                or -1
            )
            create(admin, topic.name, count, {**config, **topic.config}, declared=topic.config)
    for name in sorted(topology.dead_letter_topics):
        if name not in existing:
            # An open letter may be the last copy of its record.
            create(admin, name, partitions or -1, {**needed[name], "retention.ms": "-1"})
    names = [topic.name for topic in topology.external_topics]
    existing = wait_for_partitions(admin, dict.fromkeys(names, 1))
    for table in topology.global_tables:
        if table.history_ms:
            _warn_of_short_lag(admin, table.topic.name, table.history_ms)
    for topic in topology.external_topics:
        if topic.name in topology.irreplaceable_topics():
            _check_settings(admin, topic.name, topic.config)
        _warn_of_other_settings(admin, topic.name, topic.config)
    return existing


def _outputs_with_event_times(topology: Topology) -> set[str]:
    """The topics whose records get their timestamps from a `ts=`, so that those may be years old."""
    sources = (source.node for part in topology.sub_topologies for source in part.sources)
    steps = in_order([node for node in sources if node.topic.timestamp_of is not None])
    written = (topic for step in steps for topic in (step.written_topic, step.late_topic))
    return {topic.name for topic in written if topic is not None}


def internal_config(admin: Admin, topic: InternalTopic) -> Mapping[str, str]:
    """The settings for a new internal topic. A routed topic must take every record of its input."""
    is_routed = topic.name.endswith(ROUTED_SUFFIX)
    if is_routed and (size := admin.topic_settings(topic.like[0]).get("max.message.bytes")):
        return {**topic.config, "max.message.bytes": str(min(int(size) + 1024, 2**31 - 1))}
    return topic.config


def _warn_of_ignored_count(
    topology: Topology, counts: Mapping[str, int], default: int | None
) -> None:
    """Warn if `partitions=` is above an existing topic's count, since the user expects more tasks."""
    asked = {topic.name: topic.partitions or default or 0 for topic in topology.external_topics}
    for topic in topology.internal_topics:
        if not topic.partitions:
            asked[topic.name] = max(asked.get(name, 0) for name in topic.like)
    for name in topology.source_topics():
        wanted = asked.get(name, 0)
        count = counts.get(name, 0)
        if wanted > max(count, topology.placement.partitions):
            command = f"flowlog topics partitions {name} {wanted}"
            if topology.internal_topics:
                command = f"flowlog app repartition APP {-(-wanted // count) * count}"
            log.warning(
                "partitions=%d applies only when the app creates a topic, and %s exists with %d. To"
                " run more tasks: %s",
                wanted,
                name,
                count,
                command,
            )
            return


def _warn_of_split_answers(topology: Topology, counts: Mapping[str, int]) -> None:
    """Rows cannot move to one partition later: a key's new row could overtake its old one."""
    for sink in topology.answer_sinks():
        if (count := counts[sink.topic.name]) > 1:
            log.warning(
                "sink %s writes each answer of its view in up to %d parts, because its topic was created"
                " with so many partitions. For whole answers, give the sink a new name=, backfill=True"
                " and an empty target",
                sink.name,
                count,
            )


def _joined_count(topology: Topology, topic: str, existing: Mapping[str, int]) -> int | None:
    """The partition count of an existing topic that this one is joined or folded with."""
    together = (name for names in topology.topic_sets() if topic in names for name in sorted(names))
    return next((existing[name] for name in together if name in existing), None)


def _check_settings(admin: Admin, topic: str, config: Mapping[str, str]) -> None:
    """Raise TopologyError if the topic was given settings that lose or change records."""
    settings = admin.topic_settings(topic)
    if not settings:
        log.warning(
            "the cluster does not show the settings of %s (DescribeConfigs), so they are not checked",
            topic,
            extra=RARELY,
        )
    wrong = {
        name: config[name]
        for name in ESSENTIAL
        if name in config and settings.get(name, config[name]) != config[name]
    }
    if wrong:
        options = " ".join(f"-s {name}={value}" for name, value in wrong.items())
        raise TopologyError(
            f"{topic} has {', '.join(f'{name}={settings[name]}' for name in wrong)}, so its"
            " records would be lost or changed",
            code="TOPIC_MISCONFIGURED",
            try_command=f"flowlog topics alter {topic} {options}{admin.settings.option}",
        )


def _warn_of_short_lag(admin: Admin, topic: str, history_ms: int) -> None:
    settings = admin.topic_settings(topic)
    is_compacted = "compact" in settings.get("cleanup.policy", "")
    if is_compacted and int(settings.get("min.compaction.lag.ms", 0)) < history_ms:
        log.warning(
            "global table %s has its history only in its topic, which may be compacted too soon: "
            "flowlog topics alter %s -s min.compaction.lag.ms=%d%s",
            topic,
            topic,
            history_ms + DOWN_MS,
            admin.settings.option,
        )


def _warn_of_other_settings(admin: Admin, topic: str, declared: Mapping[str, str]) -> None:
    settings = admin.topic_settings(topic) if declared else {}
    other = {key: value for key, value in declared.items() if settings.get(key, value) != value}
    if other:
        log.warning(
            "%s has %s; config= applies only when the app creates a topic: flowlog topics alter %s %s%s",
            topic,
            ", ".join(f"{key}={settings[key]}" for key in other),
            topic,
            " ".join(f"-s {key}={value}" for key, value in other.items()),
            admin.settings.option,
        )


def wait_for_partitions(admin: Admin, least: Mapping[str, int]) -> dict[str, int]:
    """Partition counts once these topics are in the metadata, with at least so many partitions."""

    def attempt() -> dict[str, int]:
        counts = admin.partition_counts()
        if missing := [name for name in least if counts.get(name, 0) < least[name]]:
            raise ClientError(f"topic {missing[0]} does not appear", code=TOPIC_NOT_FOUND)
        return counts

    return on_new_topic(admin, attempt)
