"""Leads a new version of an app through its rebuild, until it takes over from the live one.

For the sequence, and why no result is lost or duplicated, see docs/decisions, 0012.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from uuid import uuid4

from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.errors import GROUP_NOT_FOUND, ClientError, is_transient
from flowlog.client.groups import describe_group
from flowlog.client.offsets import Partition, end_offsets
from flowlog.streams.errors import StateError
from flowlog.streams.operators.command_records import AggregateTopics
from flowlog.streams.runtime.version_guard import reads_what_it_writes, wall_clock_steps
from flowlog.streams.state.rocks import delete_stores
from flowlog.streams.stored.positions import (
    TaskPosition,
    committed_positions,
    decode_position,
    last_definition,
)
from flowlog.streams.stored.versions import Step, Versions, role_of
from flowlog.streams.topology.definition import Definition, compare, define
from flowlog.streams.topology.names import (
    WALL_TIMERS_SUFFIX,
    application_id,
    changelog_topic,
    cron_topic,
    definition_topic,
    name_and_version,
    reset_topic,
)
from flowlog.streams.topology.nodes import CLOSES_AFTER, HOLDS_FOR
from flowlog.streams.topology.topology import Topology

from .definition_log import read_definitions
from .inventory import members_of, take_inventory
from .reset import delete_resources, state_folders
from .version_log import VersionLog

POLL_INTERVAL_S: Final = 0.3
GIVE_UP_S: Final = 20.0
"""The longest that the live version waits; the handover is then retried later."""
AGREE_S: Final = 5.0
"""How long to wait for both versions' stream times to agree once all input is read."""
PAUSE_S: Final = 2.0
PAUSE_MAX_S: Final = 300.0
LEAVE_S: Final = 60.0
DISAGREEMENTS_MAX: Final = 3
BACKLOG_S: Final = 3.0
"""Records newer than this do not count as backlog."""

_WALL_CLOCK_HINT: Final = (
    "to recompute all tables and write all results again, keep the version and reset the app."
    " If its timers send commands, give each an id=, and reset with --own-topics reread"
)

Report = Callable[[str], None]
Pause = Callable[[float], None]
"""Waits; raises if the rebuild has to end."""


@dataclass(frozen=True, slots=True)
class Progress:
    """A version's progress, by partition.

    offsets: the committed offsets of its assigned partitions; empty during a rebalance.
    finished: see `TaskPosition.finished`.
    times: the stream time of the task that reads each partition.
    ends: the end offsets, fetched after the committed offsets.
    own: the topics that its workers write for themselves: repartition topics, events, outcomes.
    commands: the topics that a version being built does not read.
    """

    offsets: Mapping[Partition, int] = field(default_factory=dict)
    finished: Mapping[Partition, int] = field(default_factory=dict)
    times: Mapping[Partition, int] = field(default_factory=dict)
    ends: Mapping[Partition, int] = field(default_factory=dict)
    own: frozenset[str] = frozenset()
    commands: frozenset[str] = frozenset()

    def has_read(self, goal: Mapping[Partition, int]) -> bool:
        """Whether these offsets are reached."""
        return bool(self.offsets) and self.behind(goal) == 0

    def behind(self, goal: Mapping[Partition, int]) -> int:
        """How many records are left up to these offsets, at most."""
        return sum(max(0, end - self.offsets.get(part, 0)) for part, end in goal.items())

    def has_finished(self, number: int) -> bool:
        """Whether all work begun before this version log entry is finished."""
        own_ends = {part: end for part, end in self.ends.items() if part.topic in self.own}
        return self.has_read(own_ends) and all(
            self.finished.get(part) == number for part in self.offsets
        )


@dataclass(frozen=True, slots=True)
class ProgressPair:
    """A snapshot of both versions' progress."""

    live: Progress
    new: Progress

    def shared(self, followed: tuple[str, ...]) -> dict[Partition, int]:
        """The live version's offsets in the topics that both versions read."""
        return {part: at for part, at in self.live.offsets.items() if part.topic in followed}

    def goal(self, followed: tuple[str, ...]) -> dict[Partition, int]:
        """How far the new version may read."""
        ends = {part: end for part, end in self.new.ends.items() if part.topic not in followed}
        goal = ends | self.shared(followed)
        return {part: at for part, at in goal.items() if part.topic not in self.new.commands}

    def is_level(self, number: int, followed: tuple[str, ...]) -> bool:
        """Whether both have finished at the same offsets."""
        return (
            self.live.has_finished(number)
            and self.new.has_finished(number)
            and self.new.has_read(self.shared(followed))
        )

    def disagreeing(self, timed: Mapping[str, str]) -> list[str]:
        """Topics whose readers in the two versions do not have the same stream time.

        `timed`: see `timed_topics`.
        """
        pairs = [
            (part, Partition(timed[part.topic], part.number))
            for part in self.new.offsets
            if part.topic in timed
        ]
        return sorted(
            {
                new.topic
                for new, live in pairs
                if live in self.live.times and self.live.times[live] != self.new.times.get(new)
            }
        )


def next_step(
    versions: Versions, before: ProgressPair, now: ProgressPair, timed: Mapping[str, str]
) -> Step | None:
    """The step that can be taken; None: not yet. "" is the last: the new version is live.

    Args:
        before: a recent snapshot; records that arrived since do not count as backlog.
        timed: see `timed_topics`.
    """
    if versions.step == "building":
        goal = before.goal(versions.followed)
        if goal and now.new.has_read(goal) and now.live.has_read(before.live.ends):
            return "stopping"
    elif versions.step == "stopping":
        if now.live.has_finished(versions.number):
            return "handover"
    elif now.is_level(versions.number, versions.followed) and not now.disagreeing(timed):
        return ""
    return None


def timed_topics(topology: Topology, live: str) -> dict[str, str]:
    """Map inputs of tasks that close windows or expire keys to their live version's names.

    Both versions must have closed the same windows and expired the same keys before handover.
    """
    own = {topic.name for topic in topology.internal_topics}
    return {
        source.topic.name: live + source.topic.name.removeprefix(topology.app)
        if source.topic.name in own
        else source.topic.name
        for sub_topology in topology.sub_topologies
        for source in sub_topology.sources
        if any(node.depends_on_time for node in sub_topology.stores)
    }


def progress_of(
    cluster: Cluster, group: str, aggregates: Sequence[AggregateTopics] = ()
) -> Progress:
    """Fetch a group's progress from the cluster.

    Raises:
        ClientError: the cluster does not respond.
    """
    try:
        found = describe_group(cluster, group)
    except ClientError as error:
        if error.code != GROUP_NOT_FOUND:
            raise
        return Progress()
    if found.state != "stable":
        return Progress()
    offsets = {part: 0 for member in found.members for part in member.partitions}
    finished: dict[Partition, int] = {}
    times: dict[Partition, int] = {}
    own = {topic for one in aggregates for topic in (one.events, one.outcomes)}
    for entry in committed_entries(cluster, group):
        part = Partition(entry.topic, entry.partition)
        position = decode_position(entry.metadata)
        if part in offsets and position is not None:
            offsets[part] = entry.offset
            finished[part] = position.finished
            times[part] = position.stream_time_ms
            own.update(position.sent)
    return Progress(
        offsets,
        finished,
        times,
        end_offsets(cluster, offsets),
        frozenset(own),
        frozenset(one.commands for one in aggregates),
    )


@dataclass(frozen=True, slots=True)
class RebuildPlan:
    """What a rebuild does.

    topics: of the live version, to be deleted when it has been replaced.
    state: the folders of its tables on this machine.
    new_sources: topics that only the new version reads: nothing is written for their older records.
    """

    app: str
    live: int
    version: int
    sources: tuple[str, ...]
    new_sources: tuple[str, ...]
    topics: tuple[str, ...]
    state: tuple[Path, ...]


class Rebuild:
    """One run of the rebuild command."""

    def __init__(
        self, cluster: Cluster, topology: Topology, state_dir: Path, report: Report
    ) -> None:
        """Does not connect yet; `report` receives progress messages."""
        self._cluster = cluster
        self._topology = topology
        self._state_dir = state_dir
        self._report = report
        self.app, self.version = name_and_version(topology.app)
        self._clocks = [node.name for _, node in topology.stores() if node.is_clock]
        self._log = VersionLog(cluster, self.app)
        self._name = uuid4().hex
        self._disagreement_count = 0
        self._try_count = 0
        self._next_try_s = 0.0

    def versions(self) -> Versions:
        """The current version state."""
        return self._log.refresh()

    def plan(self) -> RebuildPlan:
        """Plan the rebuild without changing anything.

        Raises:
            StateError: this app cannot be rebuilt, or not now.
        """
        versions = self._log.refresh()
        if self.version == versions.live:
            raise StateError(
                f"version {self.version} of {self.app} is live already",
                code="VERSION_IS_LIVE",
                hint=f'give the new code a new version: fl.App("{self.app}",'
                f" version={self.version + 1})",
            )
        if self.version < versions.live:
            role_of(self.app, self.version, versions)
        refuse(self._topology)
        live = application_id(self.app, versions.live)
        positions = committed_positions(self._cluster, live).values()
        if any(position.format == 1 for position in positions):
            raise StateError(
                f"the state of {live} is that of an earlier release, which cannot hand over",
                code="CANNOT_REBUILD",
                hint="run the live version with this release first",
            )
        definition = self._definition_of(live, positions)
        _refuse_wall_timers(definition, versions.live)
        check_same_timing(self._topology, definition)
        followed = self._topics_read_by(live)
        if not followed:
            raise StateError(
                f"no worker of version {versions.live} of {self.app} is running",
                code="APP_NOT_RUNNING",
                hint="start one: it has to finish its in-flight work. Or recompute all tables"
                f" without it, and write all results again: flowlog app reset {live}",
            )
        own = {topic.name for topic in self._topology.internal_topics}
        own |= {cron_topic(self._topology.app, clock) for clock in self._clocks}
        sources = set(self._topology.source_topics()) - own
        return RebuildPlan(
            self.app,
            versions.live,
            self.version,
            tuple(sorted(sources & followed)),
            tuple(sorted(sources - followed)),
            self._topics_of(live),
            state_folders(self._state_dir, live),
        )

    def begin(self, plan: RebuildPlan) -> None:
        """Delete leftovers of earlier runs, and allow workers of the new version to start.

        Raises:
            StateError: another process changes the versions at the same time.
        """
        self.clean_up()
        self.abort()
        if self._log.versions.live != plan.live:  # The plan may have waited for a confirmation.
            raise self._superseded_error()
        self._delete(application_id(self.app, self.version))
        entry = self._log.versions.then(
            live=plan.live,
            next=self.version,
            step="building",
            rebuild=self._name,
            followed=plan.sources,
        )
        if not self._log.append(entry):
            raise self._superseded_error()

    def lead(self, pause: Pause) -> None:
        """Return when the new version is live.

        Raises:
            StateError: another run of the command has taken over, or the live version cannot stop.
        """
        before, before_s = ProgressPair(Progress(), Progress()), 0.0
        since_s, reported_s, step = time.monotonic(), time.monotonic(), ""
        while True:
            pause(POLL_INTERVAL_S)
            try:
                versions = self._log.refresh()
                if versions.live == self.version:
                    return
                if versions.rebuild != self._name:
                    raise self._superseded_error()
                if versions.step != step:
                    step, since_s = versions.step, time.monotonic()
                    self._report(self._describe(versions))
                now = self._take_step(versions, before, waited_s=time.monotonic() - since_s)
            except ClientError as error:
                if not is_transient(error):
                    raise
                self._report(f"waiting for the cluster: {error}")
                self._connect_again()
                continue
            if _is_over(before_s, BACKLOG_S):
                before, before_s = now, time.monotonic()
            if step == "building" and _is_over(reported_s, 10):
                reported_s = time.monotonic()
                self._report(self._describe_rest(versions, now))

    def abort(self, *, only_own: bool = False) -> int:
        """Abandon the version being built and delete its resources; return its number.

        Args:
            only_own: do nothing if another run of the command is building it.

        Raises:
            StateError: its workers do not end.
        """
        while (versions := self._log.refresh()).next:
            if only_own and versions.rebuild != self._name:
                break
            if self._log.append(versions.settled()):
                self._delete(application_id(self.app, versions.next))
                return versions.next
        return 0

    def clean_up(self) -> None:
        """Delete the replaced version's resources once its workers have stopped.

        Raises:
            StateError: the workers do not stop.
        """
        versions = self._log.refresh()
        if versions.replaced:
            self._delete(application_id(self.app, versions.replaced), versions.leftover)
            self._log.append(versions.then(replaced=0, leftover=()))

    def has_other_workers(self) -> bool:
        """Whether the app has workers besides this command's; False if the cluster is down."""
        try:
            return len(members_of(self._cluster, self._topology.app)) > 1
        except ClientError as error:
            if not is_transient(error):
                raise
            self._connect_again()
            return False

    def _connect_again(self) -> None:
        """An admin client that has lost a group's coordinator does not find it again."""
        self._cluster = Cluster(self._cluster.settings, retries_timeouts=True)
        self._log = VersionLog(self._cluster, self.app)

    def _take_step(
        self, versions: Versions, before: ProgressPair, *, waited_s: float
    ) -> ProgressPair:
        """Append the next entry if it is due; return both versions' progress.

        Args:
            waited_s: the time spent in the current step.
        """
        live = application_id(self.app, versions.live)
        aggregates = self._topology.aggregate_topics()
        now = ProgressPair(
            progress_of(self._cluster, live, aggregates),
            progress_of(self._cluster, self._topology.app, aggregates),
        )
        if -versions.number in now.live.finished.values():
            raise StateError(
                f"version {versions.live} of {self.app} has idle_close, wall-clock timers or a cron"
                " that feeds state: it is unknown which of their results it has written",
                code="CANNOT_REBUILD",
                hint=_WALL_CLOCK_HINT,
                try_command=f"flowlog app reset {live}",
            )
        timed = timed_topics(self._topology, live)
        step = next_step(versions, before, now, timed)
        if step == "":
            self._log.append(
                versions.settled(
                    live=self.version,
                    replaced=versions.live,
                    leftover=self._topics_of(live),
                    last_ticks={
                        clock: now.live.times.get(Partition(cron_topic(live, clock), 0), -1)
                        for clock in self._clocks
                    },
                )
            )
        elif step is not None:
            if step != "stopping" or time.monotonic() > self._next_try_s:
                self._log.append(versions.then(step=step))
        elif versions.step != "building":
            is_level = now.is_level(versions.number, versions.followed)
            if waited_s > (AGREE_S if is_level else GIVE_UP_S):
                if is_level:
                    self._note_disagreement(now.disagreeing(timed)[0], versions.live)
                self._try_later(versions)
        return now

    def _try_later(self, versions: Versions) -> None:
        """Resume the live version, with increasing backoff: each attempt delays its consumers."""
        self._try_count += 1
        pause_s = min(PAUSE_S * 2**self._try_count, PAUSE_MAX_S)
        self._next_try_s = time.monotonic() + pause_s
        self._log.append(versions.then(step="building"))
        self._report(
            f"the switch timed out: version {versions.live} resumes, next try in {pause_s:.0f} s"
        )

    def _note_disagreement(self, topic: str, live: int) -> None:
        """Count a stream time mismatch; it is permanent if a filter or a record's time changed."""
        self._disagreement_count += 1
        if self._disagreement_count == DISAGREEMENTS_MAX:
            raise StateError(
                f"downstream of topic {topic}, version {self.version} of {self.app} has a"
                f" different stream time than version {live}: it is unknown which windows are"
                " written already",
                code="CANNOT_REBUILD",
                hint="stop the old version, then recompute all tables and write all results again",
                try_command=f"flowlog app reset {application_id(self.app, live)}",
            )

    def _describe(self, versions: Versions) -> str:
        live, new = f"version {versions.live}", f"version {self.version}"
        return {
            "building": f"{new} reads from the start; {live} writes and serves queries as before",
            "stopping": f"{new} has caught up; {live} is finishing its in-flight work",
            "handover": f"{live} has finished; {new} reads up to the same offsets",
        }[versions.step]

    def _describe_rest(self, versions: Versions, now: ProgressPair) -> str:
        if not now.live.offsets:
            return f"version {versions.live} has no active worker: it needs one to finish its work"
        left = now.new.behind(now.goal(versions.followed))
        live_left = now.live.behind(now.live.ends)
        return (
            f"version {self.version} has {left:,} records to read; the switch also waits for"
            f" version {versions.live}, which has {live_left:,}, counting those in open transactions"
        )

    def _topics_read_by(self, app: str) -> set[str]:
        """The topics that a version's workers read; empty if it has no workers."""
        deadline_s = time.monotonic() + LEAVE_S
        while time.monotonic() < deadline_s and members_of(self._cluster, app):
            topics = {part.topic for part in progress_of(self._cluster, app).offsets}
            if topics:
                return topics
            time.sleep(POLL_INTERVAL_S)  # the group is rebalancing
        return set()

    def _definition_of(self, app: str, positions: Iterable[TaskPosition]) -> Definition:
        """Raises StateError, DEFINITION_LOST, if that of a table in both versions is unknown."""
        logged = {one.id: one for one in read_definitions(self._cluster, app)}
        definition, lost = last_definition(positions, logged.get)
        if any(node.name in lost for _, node in self._topology.stores()):
            raise StateError(
                f"{definition_topic(app)} lacks the live version's definition: it is unknown whether"
                " both versions emit their results at the same times",
                code="DEFINITION_LOST",
                hint="restart a worker of the live version, which writes it again",
            )
        return definition

    def _topics_of(self, app: str) -> tuple[str, ...]:
        """A version's internal topics, as named in its commits."""
        inventory = take_inventory(self._cluster, app)
        self._cluster.refuse_hidden(inventory.unlisted_topics)
        named = {changelog_topic(app, table) for table in inventory.tables}
        named |= {definition_topic(app), *inventory.cron_topics}
        named |= {topic for position in inventory.positions.values() for topic in position.sent}
        return tuple(sorted(named & inventory.partition_counts.keys()))

    def _delete(self, app: str, topics: tuple[str, ...] | None = None) -> None:
        """Delete a version's resources; `topics` defaults to all that look like its own."""
        deadline_s = time.monotonic() + LEAVE_S
        while members_of(self._cluster, app):
            if time.monotonic() > deadline_s:
                raise StateError(
                    f"workers of {app} are still running",
                    code="APP_RUNS",
                    hint="stop them, and run this command again to finish the cleanup",
                    try_command=f"flowlog groups members {app}",
                )
            # The cluster sends no notification, so poll.
            time.sleep(POLL_INTERVAL_S)
        inventory = take_inventory(self._cluster, app)
        self._cluster.refuse_hidden(inventory.unlisted_topics)
        known = inventory.partition_counts.keys()
        own = *inventory.internal_topics, *inventory.cron_topics
        wanted = {*(own if topics is None else topics), reset_topic(app)}
        for folder in state_folders(self._state_dir, app):
            delete_stores(folder)
        delete_resources(self._cluster, app, topics=known & wanted, producers=inventory.producers)

    def _superseded_error(self) -> StateError:
        return StateError(
            f"another process has changed the versions of {self.app}",
            code="REBUILD_OVERTAKEN",
            hint="run one rebuild at a time",
        )


def refuse(topology: Topology) -> None:
    """Raises StateError, CANNOT_REBUILD, for apps whose results cannot be handed over exactly."""
    if steps := wall_clock_steps(topology):
        raise StateError(
            f"{steps[0]} has idle_close or wall-clock timers, or is a cron that feeds state or is"
            " merged: it is unknown which of their results the old version has written",
            code="CANNOT_REBUILD",
            hint=_WALL_CLOCK_HINT,
        )
    for pattern in topology.patterns[:1]:
        raise StateError(
            f"the topics that match {pattern.name} may change during a rebuild, and the two versions"
            " would then read different ones",
            code="CANNOT_REBUILD",
            hint="list the topics in the new version; or keep the version and reset the app",
        )
    both = topology.own_inputs()
    if both:
        raise reads_what_it_writes(min(both))


def _refuse_wall_timers(live: Definition, version: int) -> None:
    """Its workers would refuse too, but only after the new version has done all its work."""
    for store in live.stores:
        step = store.removesuffix(WALL_TIMERS_SUFFIX)
        if step != store and step in live.stores:
            raise StateError(
                f"in version {version}, {step} has wall-clock timers: it is unknown which of their"
                " results it has written",
                code="CANNOT_REBUILD",
                hint=_WALL_CLOCK_HINT,
            )


def check_same_timing(topology: Topology, live: Definition) -> None:
    """Raises StateError, CANNOT_REBUILD, if the versions would emit a result at different times."""
    for change in compare(live, define(topology, {})):
        if change.kind == "wiring" and change.detail.startswith((CLOSES_AFTER, HOLDS_FOR)):
            raise StateError(
                f"the live version of {change.store} has {change.detail}: results around the switch would be"
                " written twice or never",
                code="CANNOT_REBUILD",
                hint="keep the version and reset the app; or rename the step, if that is acceptable",
            )


def _is_over(since_s: float, limit_s: float) -> bool:
    return time.monotonic() - since_s > limit_s
