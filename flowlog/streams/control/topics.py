"""Creates the topics that an app needs, checks existing ones, and detects deletions."""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Mapping
from concurrent.futures import Future, wait
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.cluster import Cluster
from flowlog.client.configs import settings_of
from flowlog.client.errors import TOPIC_NOT_FOUND, WRONG_CLUSTER, ClientError
from flowlog.client.topics import id_of, ids_differ, request_descriptions, topic_ids
from flowlog.streams.errors import StateError, TopologyError
from flowlog.streams.refusals import replaced
from flowlog.streams.topology.topology import InternalTopic, Topology

from .creating import ESSENTIAL, create, warn_of_single_replicas
from .start_checks import check_partition_counts

log: Final = logging.getLogger("flowlog.streams.topics")

APPEAR_WAIT_S: Final = 30.0
WATCH_S: Final = 5.0
COUNTS_WAIT_S: Final = 1.0
RECHECK_AFTER_S: Final = 1.0  # a broker may not know a new topic yet, and is asked again
_DOWN_MS: Final = str(7 * 86_400_000)
"""An app may be down for a week before it misses a table's rows, as it would miss a stream's records."""
_TABLE_CONFIG: Final = {"cleanup.policy": "compact", "delete.retention.ms": _DOWN_MS}


def prepare_topics(
    cluster: Cluster, topology: Topology, *, partitions: int | None = None
) -> dict[str, int]:
    """Create missing topics; return the partition counts of all of the app's topics.

    Args:
        partitions: the count for topics that specify none; the broker's default if None.

    Raises:
        TopologyError: topics that exist with counts or settings that do not fit.
        ClientError: the cluster refuses.
    """
    existing = _counts(cluster)
    tables, streams = _source_topics(topology)
    joined = topology.joined_table_topics()
    for topic in topology.external_topics:
        if topic.name not in existing:
            is_table = topic.name in tables - streams
            config = _TABLE_CONFIG if is_table else {}
            if is_table and topic.name in joined:
                config = {**config, "min.compaction.lag.ms": _DOWN_MS}
            count = (
                topic.partitions
                or _joined_count(topology, topic.name, existing)
                or partitions
                or -1
            )
            create(cluster, topic.name, count, {**config, **topic.config}, declared=topic.config)
    for name in topology.dead_letter_topics:
        if name not in existing:
            create(cluster, name, partitions or -1, {})
    names = [topic.name for topic in topology.external_topics]
    existing = _wait_for(cluster, names)
    for name in tables:
        _warn_of_retention(cluster, name)
    for topic in topology.external_topics:
        if topic.name in (one.events for one in topology.aggregate_topics()):
            _check_settings(cluster, topic.name, topic.config)
        _warn_of_other_settings(cluster, topic.name, topic.config)
    wanted = check_partition_counts(topology, existing)
    for internal in topology.internal_topics:
        count = wanted[internal.name]
        if internal.name not in existing:
            create(cluster, internal.name, count, internal.config)
        else:
            _check_settings(cluster, internal.name, internal.config)
    counts = _wait_for(cluster, [*names, *wanted])
    warn_of_single_replicas(cluster, [topic.name for topic in topology.internal_topics])
    return counts | topology.matched_counts()


def _joined_count(topology: Topology, topic: str, existing: Mapping[str, int]) -> int | None:
    """The partition count of an existing topic that this one is joined or folded with."""
    together = (name for names in topology.topic_sets() if topic in names for name in sorted(names))
    return next((existing[name] for name in together if name in existing), None)


def _source_topics(topology: Topology) -> tuple[set[str], set[str]]:
    """The table source topics, which must keep each key's latest record, and the stream ones."""
    tables = {table.topic.name for table in topology.global_tables}
    streams: set[str] = set()
    for sub_topology in topology.sub_topologies:
        for source in sub_topology.sources:
            is_table = source.node.mirrors_topic
            (tables if is_table else streams).add(source.topic.name)
    return tables, streams


def _check_settings(cluster: Cluster, topic: str, config: Mapping[str, str]) -> None:
    """Raises TopologyError if somebody else has given it settings that lose or change records."""
    settings = settings_of(cluster, topic)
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
            try_command=f"flowlog topics alter {topic} {options}{cluster.settings.option}",
        )


def _warn_of_retention(cluster: Cluster, topic: str) -> None:
    settings = settings_of(cluster, topic)
    kept_ms = settings.get("retention.ms", "-1")
    if "delete" in settings.get("cleanup.policy", "") and kept_ms != "-1":
        log.warning(
            "table %s would lack rows older than retention.ms=%s after a reset; to keep the newest of each key: "
            "flowlog topics alter %s -s cleanup.policy=compact%s",
            topic,
            kept_ms,
            topic,
            cluster.settings.option,
        )


def _warn_of_other_settings(cluster: Cluster, topic: str, declared: Mapping[str, str]) -> None:
    settings = settings_of(cluster, topic) if declared else {}
    other = {key: value for key, value in declared.items() if settings.get(key, value) != value}
    if other:
        log.warning(
            "%s has %s; config= applies only when the app creates a topic: flowlog topics alter %s %s%s",
            topic,
            ", ".join(f"{key}={settings[key]}" for key in other),
            topic,
            " ".join(f"-s {key}={value}" for key, value in other.items()),
            cluster.settings.option,
        )


def create_internal_topic(
    cluster: Cluster, topic: InternalTopic, partitions: int, config: Mapping[str, str]
) -> None:
    """Create one topic ahead of `prepare_topics`, with more settings."""
    create(cluster, topic.name, partitions, {**topic.config, **config})


def _counts(cluster: Cluster) -> dict[str, int]:
    return {name: len(topic.partitions) for name, topic in cluster.metadata().topics.items()}


def _wait_for(cluster: Cluster, names: list[str]) -> dict[str, int]:
    """Partition counts once all topics are in the metadata with their partitions."""
    deadline = time.monotonic() + APPEAR_WAIT_S
    while True:
        counts = _counts(cluster)
        missing = [name for name in names if not counts.get(name)]
        if not missing:
            return counts
        if time.monotonic() > deadline:
            raise TopologyError(f"topic {missing[0]} was created but does not appear")
        time.sleep(0.05)  # Clients are not notified of new metadata.


def wait_for_ids(cluster: Cluster, names: Collection[str]) -> dict[str, str]:
    """The ids of topics that may be so new that only some brokers know them."""
    deadline = time.monotonic() + APPEAR_WAIT_S
    while True:
        try:
            return topic_ids(cluster, names)
        except ClientError as error:
            if error.code != TOPIC_NOT_FOUND or time.monotonic() > deadline:
                raise
        time.sleep(0.05)  # Clients are not notified of new metadata.


class TopicWatch:
    """Detects that a topic the app reads was deleted, recreated or given more partitions.

    Clients track only names and offsets, so in a recreated topic they would silently skip the
    records below the old offset.
    """

    def __init__(self, cluster: Cluster, topology: Topology, counts: dict[str, int]) -> None:
        """Ask for the topics' ids. Raises TOPIC_NOT_FOUND.

        `counts`: the topics' partition counts; updated in place from now on.
        """
        names = {*topology.source_topics(), *(topic.name for topic in topology.internal_topics)}
        matched = {match.topic: match.topic_id for match in topology.matches if match is not None}
        names -= matched.keys()  # `MatchWatch` watches these.
        self.ids: Mapping[str, str] = wait_for_ids(cluster, names) | matched
        partitioned = {topic.name for topic in topology.external_topics if topic.partitioner}
        self._watched = [*names | partitioned]
        """A partitioner needs the current partition count of its topic."""
        stateful = (part for part in topology.sub_topologies if part.stores)
        sources = (source for part in stateful for source in part.sources)
        self._placed = [
            s.topic.name for s in sources if not s.is_repartition and s.topic.name in names
        ]
        """The topics whose producers decide which task's state a key meets."""
        self._asked: Mapping[str, Future[Any]] = {}
        self._cluster = cluster
        self._app = topology.app
        self._topology = topology
        self._counts = counts
        self._pending: Mapping[str, Future[Any]] = {}
        self._next_s = time.monotonic() + WATCH_S
        self._missing = ""
        self._has_grown = False

    def check(self) -> None:
        """Check the topics now, blocking until the cluster responds.

        Raises:
            StateError: TOPIC_DELETED, TOPIC_REPLACED.
            TopologyError: PARTITIONS_CHANGED, and the tables do not fit them.
        """
        for is_final in (False, True):
            self._pending = request_descriptions(self._cluster, self._watched)
            wait(self._pending.values())
            self._take_answers()
            if is_final or not self._missing:
                return
            # This broker may not know a new topic yet.
            time.sleep(RECHECK_AFTER_S)

    def maybe_check(self) -> None:
        """Check periodically, without blocking. Raises the same errors as `check`."""
        if self._pending:
            if all(future.done() for future in self._pending.values()):
                self._take_answers()
        elif time.monotonic() >= self._next_s:
            self._pending = request_descriptions(self._cluster, self._watched)

    def take_growth(self) -> bool:
        """Whether there are new partitions since the last call."""
        has_grown, self._has_grown = self._has_grown, False
        return has_grown

    def check_before_commit(self) -> None:
        """In a topic that has grown, keys come to tasks that do not have their state.

        A broker that is slow to respond does not hold up commits.

        Raises:
            TopologyError: PARTITIONS_CHANGED.
        """
        if not all(future.done() for future in self._asked.values()):
            return
        self._asked = request_descriptions(self._cluster, self._placed)
        wait(self._asked.values(), COUNTS_WAIT_S)
        for name, future in self._asked.items():
            is_known = future.done() and future.exception() is None
            if is_known and len(future.result().partitions) > self._counts[name]:
                self._take_counts({name: len(future.result().partitions)})

    def _take_counts(self, counts: dict[str, int]) -> None:
        """Counts that do not fit are not kept, so that every later check raises too."""
        if (merged := self._counts | counts) != self._counts:
            check_partition_counts(self._topology, merged)
            self._counts.update(counts)
            self._has_grown = True

    def _take_answers(self) -> None:
        pending, self._pending = self._pending, {}
        self._next_s = time.monotonic() + WATCH_S
        missing = ""
        counts = {}
        for name, future in pending.items():
            error = future.exception()
            if error is None:
                self._check_id(name, id_of(future.result()))
                counts[name] = len(future.result().partitions)
            elif (code := getattr(error, "code", "")) == TOPIC_NOT_FOUND:
                missing = name
            elif code == WRONG_CLUSTER:
                raise error
        self._take_counts(counts)
        if missing and missing == self._missing:
            raise StateError(
                f"topic {missing}, which {self._app} uses, was deleted",
                code="TOPIC_DELETED",
                hint="restart the worker: it recreates the topic or says what to do",
            )
        self._missing = missing
        if missing:
            self._next_s = time.monotonic() + RECHECK_AFTER_S

    def _check_id(self, name: str, topic_id: str) -> None:
        if ids_differ(topic_id, self.ids.get(name, "")):
            raise replaced(self._app, name, self._cluster.settings.option)
