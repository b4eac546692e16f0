"""Web console: takes a *sample*, a snapshot of a cluster's health, topic rates and group lags."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Final, NamedTuple

from flowlog.base.clock import SystemClock
from flowlog.client.admin.broker_versions import broker_versions
from flowlog.client.admin.cluster_admin import ClusterAdmin, ClusterState, Problem
from flowlog.client.cluster import Cluster
from flowlog.client.committed import Commits, commits_of_groups
from flowlog.client.direct.rows import grouped
from flowlog.client.errors import NO_COORDINATOR, NOT_ALLOWED, ClientError, is_transient
from flowlog.client.groups import GroupSummary, list_groups
from flowlog.client.lag.unread import Unread, unread_records
from flowlog.client.mismatch import probe
from flowlog.client.offsets import Partition, end_offsets
from flowlog.errors import FlowlogError
from flowlog.streams.activity.inactive_versions import InactiveVersion, inactive_among
from flowlog.streams.activity.reading import waiting_count
from flowlog.streams.ports import TopicPart
from flowlog.streams.stored.positions import TaskPosition, decode_position
from flowlog.streams.transports.direct.transport import admin_of

from .catalog import Catalog, is_internal
from .markers import DENIED_PAUSE_S, Advance, MarkerCounter

APP_COMMIT: Final = '{"flowlog":'
UNREADABLE_WHY: Final = "the coordinator is changing, or this login may not describe the group"


class Lag(NamedTuple):
    """A consumer group's lag, in records and in seconds. None means unknown; `Unread` has the details."""

    lag: int | None = None
    lag_seconds: float | None = None
    is_lower_bound: bool = False
    deleted_unread: int = 0

    @classmethod
    def of(cls, unread: Collection[Unread]) -> Lag:
        """The records of all these partitions, and the longest wait that is known."""
        count = sum(backlog.count for backlog in unread)
        waits = [
            backlog.waited_s for backlog in unread if backlog.count and backlog.waited_s is not None
        ]
        is_bound = any(
            backlog.count and (backlog.is_lower_bound or backlog.waited_s is None)
            for backlog in unread
        )
        waited_s = max(waits, default=None if count else 0.0)
        return cls(
            count, waited_s, bool(waits) and is_bound, sum(backlog.deleted for backlog in unread)
        )


@dataclass(frozen=True, slots=True)
class GroupSample:
    """One group in a sample. `commits` is None if they cannot be read.

    rate: records committed per second. With `is_rate_bound`, it may include transaction markers.
    partial_topics: those with a partition that `lags` lacks, such as an offline one.
    inactive: set if it is the group of an app's version that is not live.
    """

    summary: GroupSummary
    commits: Commits | None
    lags: Mapping[Partition, Unread]
    rate: float | None
    partial_topics: frozenset[str] = frozenset()
    inactive: InactiveVersion | None = None
    is_rate_bound: bool = False

    @property
    def is_app(self) -> bool:
        return any(
            (commit.metadata or "").startswith(APP_COMMIT)
            for commit in (self.commits or {}).values()
        )

    @property
    def has_members(self) -> bool:
        return self.summary.state not in ("empty", "dead")

    def waiting_count(self) -> int:
        """The records that an app's commits have passed, and that still wait for calls."""
        if self.commits is None or not self.is_app:
            return 0
        positions: dict[TopicPart, TaskPosition] = {}
        for part, commit in self.commits.items():
            with suppress(
                FlowlogError
            ):  # The commit of a later release must not fail a whole page.
                if position := decode_position(commit.metadata, commit.offset):
                    positions[part.topic, part.number] = position
        return waiting_count(positions)

    def lag(self, topic: str | None = None) -> Lag:
        """In one topic, or in all. Unknown before the first commit, or if a partition's is."""
        unread = [backlog for part, backlog in self.lags.items() if topic in (None, part.topic)]
        lag = Lag.of(unread)
        is_partial = any(topic in (None, name) for name in self.partial_topics)
        return Lag(deleted_unread=lag.deleted_unread) if is_partial or not unread else lag


@dataclass(slots=True)
class Sample:
    """A cluster at one moment, with its rates and lags.

    What could not be read is missing, and is among the `problems`.

    has_quorum: whether the cluster describes its quorum to this client.
    quorum_due_s: after a denial, when to ask again. Each one is a line in the audit log.
    unreachable: the brokers that accept no connection. Only a controller can fence them.
    versions: by node id; see `broker_versions`.
    rates: by topic, in records per second.
    bound_topics: those whose rate may include transaction markers.
    markers: only for taking the next sample.
    """

    at_ms: int
    catalog: Catalog
    state: ClusterState
    markers: MarkerCounter
    has_quorum: bool = False
    quorum_due_s: float = 0.0
    unreachable: Collection[int] = ()
    versions: Mapping[int, str | None] = field(default_factory=dict)
    ends: Mapping[Partition, int] = field(default_factory=dict)
    ends_s: float = 0.0
    rates: Mapping[str, float] = field(default_factory=dict)
    bound_topics: Collection[str] = ()
    groups: Mapping[str, GroupSample] = field(default_factory=dict)
    groups_error: FlowlogError | None = None
    problems: list[Problem] = field(default_factory=list)

    @property
    def cluster_ms(self) -> int:
        """The time by which to judge the voters: this machine's clock may differ from theirs."""
        return (self.state.quorum.time_ms if self.state.quorum else None) or self.at_ms

    @property
    def unreadable_groups(self) -> list[str]:
        """The groups whose commits cannot be read.

        Their topics are not known, nor whether they are apps.
        """
        return [name for name, group in self.groups.items() if group.commits is None]

    def rate_of(self, topic: str) -> dict[str, float | bool | None]:
        """The fields in which every route gives a topic's rate."""
        return {"rate": self.rates.get(topic), "is_rate_bound": topic in self.bound_topics}

    def read_groups(self) -> Mapping[str, GroupSample]:
        """`groups`, or the error that kept them from being read: an empty list would be wrong."""
        if self.groups_error is not None:
            raise self.groups_error.with_traceback(None)
        return self.groups


def take_sample(cluster: Cluster, catalog: Catalog, before: Sample | None) -> Sample:
    """Look at the cluster once. Rates cover the time since `before`."""
    partitions = tuple(catalog.partitions())
    state = ClusterState(catalog.cluster_id, None, catalog.brokers, partitions, ())
    markers = before.markers if before else MarkerCounter(cluster)
    sample = Sample(SystemClock().now_ms(), catalog, state, markers)
    unreachable = sample.unreachable = _unreachable(sample)
    reached = {b.node_id: b.address for b in catalog.brokers if b.node_id not in unreachable}
    sample.versions = broker_versions(cluster.wire, reached)
    sample.quorum_due_s = before.quorum_due_s if before else 0.0
    if time.monotonic() >= sample.quorum_due_s:
        with _part(sample, "brokers"):
            _read_quorum(cluster, sample)
    sample.problems += [
        problem
        for problem in sample.state.problems(sample.cluster_ms)
        if sample.has_quorum or problem.problem != "no-controller"
    ]
    summaries: Collection[GroupSummary] = ()
    commits: Mapping[str, Commits] = {}
    with _part(sample, "groups") as errors:  # Before the ends, so that no commit is past them.
        if unreachable:
            message = f"the list would be incomplete: broker {min(unreachable)} cannot be reached"
            raise ClientError(message, code=NO_COORDINATOR)
        summaries = list_groups(cluster)
        commits = commits_of_groups(cluster, [listed.group_id for listed in summaries])
    sample.groups_error = errors[0] if errors else None
    led = {
        Partition(partition.topic, partition.partition): partition.leader
        for partition in partitions
        if partition.leader is not None and partition.leader not in unreachable
    }
    lags: Mapping[str, Mapping[Partition, Unread]] = {}
    with _part(sample, "offsets"):
        sample.ends = end_offsets(cluster, led)
        sample.ends_s = time.monotonic()
        lags = _lags(cluster, sample, commits)
    groups = {}
    for summary in summaries:
        name = summary.group_id
        own = lags.get(name, {})
        partial = frozenset(
            topic
            for topic in {part.topic for part in commits.get(name, ())}
            if any(Partition(topic, p.partition) not in own for p in catalog.topics.get(topic, ()))
        )
        groups[name] = GroupSample(summary, commits.get(name), own, None, partial)
    with _part(sample, "versions of apps"):
        apps = [name for name, group in groups.items() if group.is_app]
        inactive = inactive_among(admin_of(cluster), apps)
        groups |= {name: replace(groups[name], inactive=inactive.get(name)) for name in apps}
    sample.groups = groups
    markers.watch(sample.ends, led)
    if before and before.ends and sample.ends_s > before.ends_s:
        _measure_rates(sample, before)
    return sample


@contextmanager
def _part(sample: Sample, subject: str) -> Iterator[list[FlowlogError]]:
    """A part of the sample that may fail alone."""
    errors: list[FlowlogError] = []
    try:
        yield errors
    except FlowlogError as error:
        errors.append(error)
        sample.problems.append(Problem("unreadable", subject, str(error)))


def _unreachable(sample: Sample) -> set[int]:
    """The brokers that accept no connection. Each request to one would use up its time limit."""
    found = set()
    for broker in sample.catalog.brokers:
        try:
            probe((broker.address,))
        except ClientError as error:
            found.add(broker.node_id)
            sample.problems.append(Problem("unreachable", f"broker {broker.node_id}", str(error)))
    return found


def _read_quorum(cluster: Cluster, sample: Sample) -> None:
    """ZooKeeper clusters and hosted ones refuse these requests, which is no problem."""
    try:
        with closing(ClusterAdmin(cluster.settings)) as admin:
            sample.state = admin.describe(sample.state.partitions)
            sample.has_quorum = True
            for broker in sample.state.brokers:
                if not broker.is_away and broker.node_id not in sample.unreachable:
                    sample.problems += admin.set_aside_on(broker)
                    sample.problems += admin.tiering_problems_on(broker)
    except FlowlogError as error:
        if isinstance(error, ClientError) and is_transient(error):
            raise
        if error.code == NOT_ALLOWED:
            sample.quorum_due_s = time.monotonic() + DENIED_PAUSE_S


def _lags(
    cluster: Cluster, sample: Sample, commits: Mapping[str, Commits]
) -> dict[str, dict[Partition, Unread]]:
    """For each group, all partitions of the topics in which it has committed."""
    parts_of = grouped((part.topic, part) for part in sample.ends)
    read = {
        group: [part for topic in {p.topic for p in own} for part in parts_of.get(topic, ())]
        for group, own in commits.items()
    }
    offsets = {
        group: {p: commits[group][p].offset if p in commits[group] else 0 for p in parts}
        for group, parts in read.items()
    }
    positions = {position for own in offsets.values() for position in own.items()}
    behind = {(part, offset) for part, offset in positions if offset < sample.ends[part]}
    found = {(p, at): Unread(0, 0.0, False, sample.ends[p]) for p, at in positions - behind}
    found |= unread_records(cluster, behind, now_ms=SystemClock().now_ms())
    return {
        group: {part: found[part, at] for part, at in own.items() if (part, at) in found}
        for group, own in offsets.items()
    }


def _measure_rates(sample: Sample, before: Sample) -> None:
    """Set the rates of the sample's topics and groups."""
    span_s = sample.ends_s - before.ends_s
    written = _advances(before.ends, sample.ends)
    written.sort(key=lambda advance: is_internal(advance.partition.topic))
    read = {
        name: _advances(_offsets(old.commits), _offsets(group.commits))
        for name, group in sample.groups.items()
        if (old := before.groups.get(name))
        and old.commits is not None
        and group.commits is not None
    }
    tallies = sample.markers.count([*written, *sorted(chain(*read.values()))])

    def rate(advances: Iterable[Advance]) -> float:
        return sum(tallies[advance].records for advance in advances) / span_s

    by_topic = grouped((advance.partition.topic, advance) for advance in written)
    topics = dict.fromkeys(part.topic for part in sample.ends if part in before.ends)
    sample.rates = {topic: rate(by_topic.get(topic, ())) for topic in topics}
    sample.bound_topics = {
        advance.partition.topic for advance in written if not tallies[advance].is_exact
    }
    groups = dict(sample.groups)
    for name, own in read.items():
        is_bound = not all(tallies[advance].is_exact for advance in own)
        groups[name] = replace(groups[name], rate=rate(own), is_rate_bound=is_bound)
    sample.groups = groups


def _advances(old: Mapping[Partition, int], new: Mapping[Partition, int]) -> list[Advance]:
    """An offset that went back counts as no advance."""
    return [Advance(part, old[part], end) for part, end in new.items() if old.get(part, end) < end]


def _offsets(commits: Commits) -> dict[Partition, int]:
    return {part: commit.offset for part, commit in commits.items()}
