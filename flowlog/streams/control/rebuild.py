"""Leads a new version of an app through its rebuild, until it takes over from the live one.

For the sequence, and why no result is lost or duplicated, see docs/decisions, 0012.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final
from uuid import uuid4

from flowlog.base.backoff import Backoff
from flowlog.base.text_values import plural
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.errors import FlowlogError
from flowlog.streams.dead_letters import Letter
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.state.rocks import delete_stores
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.names import (
    application_id,
    cron_topic,
    failure_topic,
    name_and_version,
    reset_topic,
)
from flowlog.streams.topology.topology import Topology

from .handover import ProgressPair, VersionProgress, next_step, progress_of, timed_topics
from .inventory import Inventory, state_folders, take_inventory
from .letters import open_letters, refuse_unsent_commands
from .logs import VersionLog, read_definitions
from .new_failures import BuildFailures
from .placement_log import as_placed
from .rebuild_plan import (
    WALL_CLOCK_HINT,
    RebuildFacts,
    RebuildPlan,
    plan_rebuild,
)
from .reset import delete_resources

POLL_INTERVAL_S: Final = 0.3
GIVE_UP_S: Final = 20.0
"""The longest that the live version waits; the handover is then retried later."""
AGREE_S: Final = 5.0
"""How long to wait for both versions' stream times to agree once all input is read."""
PAUSE_S: Final = Backoff(4.0, 300.0)
LEAVE_S: Final = 60.0
DISAGREEMENTS_MAX: Final = 3
BACKLOG_S: Final = 3.0
"""Records newer than this do not count as backlog."""

Report = Callable[[str], None]
Pause = Callable[[float], None]
"""Waits; raises if the rebuild has to end."""


class Rebuild:
    """One run of the rebuild command."""

    def __init__(
        self,
        admin: Admin,
        topology: Topology,
        state_dir: Path | None,
        report: Report,
        *,
        accepts_failures: bool = False,
    ) -> None:
        """Does not connect yet; `report` receives progress messages."""
        self._admin, self._clock = admin, admin.clock
        self._accepts_failures = accepts_failures
        self._failures = BuildFailures(admin, topology)
        self._topology = topology
        self._state_dir = state_dir
        self._report = report
        self.app, self.version = name_and_version(topology.app)
        self._clocks = [node.name for _, node in topology.stores() if node.is_clock]
        self._log = VersionLog(admin, self.app, refuses_hidden=True)
        self._name = uuid4().hex
        self._disagreement_count = 0
        self._try_count = 0
        self._next_try_s = 0.0

    def versions(self) -> Versions:
        """The current version state."""
        return self._log.refresh()

    def has_switched(self) -> bool:
        """Whether an earlier run has made this version live, and left `clean_up` to do."""
        versions = self._log.refresh()
        return bool(versions.replaced) and versions.live == self.version

    def plan(self) -> RebuildPlan:
        """Ask the cluster, and plan; see `plan_rebuild`. Nothing changes."""
        versions = self._log.refresh()
        live = application_id(self.app, versions.live)
        followed, state = self._topics_read_by(live), state_folders(self._state_dir, live)
        inventory = replace(self._inventory(live), definitions=read_definitions(self._admin, live))
        facts = RebuildFacts(versions, inventory, followed, self._open_letters(live), state)
        self._topology = as_placed(self._admin, self._topology)
        return plan_rebuild(self._topology, facts)

    @contextmanager
    def apply(
        self, plan: RebuildPlan, worker: Callable[[], AbstractContextManager[Pause]]
    ) -> Iterator[Pause]:
        """Build, switch, and delete the old version. In the block, the new version is live.

        After an error before the switch, the new version is deleted, and the old one goes on.

        Args:
            worker: runs a worker of the new version, until the block has ended.
        """
        try:
            self._begin(plan)
            with worker() as pause:
                self._lead(pause)
                self._report(f"version {self.version} of {self.app} is live")
                try:
                    self.clean_up()
                except FlowlogError as error:  # The new version works regardless.
                    self._report(
                        f"the old version is not deleted yet: {error}; run the rebuild again"
                    )
                yield pause
        finally:
            try:
                if self._abandon(only_own=True):
                    self._report("rebuild aborted; the old version keeps running")
            except FlowlogError as error:
                self._report(
                    f"the new version is not deleted yet: {error}; run it again with --abort"
                )

    def _begin(self, plan: RebuildPlan) -> None:
        """Delete leftovers of earlier runs, and allow workers of the new version to start.

        Raises:
            StateError: another process changes the versions at the same time.
        """
        self.clean_up()
        self._abandon()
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
        if not self._log.propose(entry):
            raise self._superseded_error()

    def _lead(self, pause: Pause) -> None:
        """Return when the new version is live.

        Raises:
            StateError: another run of the command has taken over, or the live version cannot stop.
        """
        before, before_s = ProgressPair(VersionProgress(), VersionProgress()), 0.0
        since_s = reported_s = self._clock.monotonic_s()
        step = ""
        while True:
            pause(POLL_INTERVAL_S)
            try:
                versions = self._log.refresh()
                if versions.live == self.version:
                    return
                if versions.rebuild != self._name:
                    raise self._superseded_error()
                if versions.step != step:
                    step, since_s = versions.step, self._clock.monotonic_s()
                    self._report(self._describe(versions))
                now = self._take_step(
                    versions, before, waited_s=self._clock.monotonic_s() - since_s
                )
            except ClientError as error:
                if not is_transient(error):
                    raise
                self._report(f"waiting for the cluster: {error}")
                continue
            if self._clock.monotonic_s() > before_s + BACKLOG_S:
                before, before_s = now, self._clock.monotonic_s()
            if step == "building" and self._clock.monotonic_s() > reported_s + 10:
                reported_s = self._clock.monotonic_s()
                self._report(self._describe_rest(versions, now))

    def abort(self) -> None:
        """Abandon the version being built, and delete what an interrupted abort has left of this one."""
        self._abandon()
        if self.version > self._log.versions.live:
            self._delete(self._topology.app)

    def _abandon(self, *, only_own: bool = False) -> int:
        """Abandon the version being built and delete its resources; return its number.

        Args:
            only_own: do nothing if another run of the command is building it.

        Raises:
            StateError: its workers do not end.
        """
        while (versions := self._log.refresh()).next:
            if only_own and versions.rebuild != self._name:
                break
            if self._log.propose(versions.settled()):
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
            replaced = application_id(self.app, versions.replaced)
            if count := self._failures.release_letters(versions):
                self._report(f"wrote {plural(count, 'dead letter')} for the new failures")
            self._delete(replaced, versions.leftover)
            self._log.propose(versions.then(replaced=0, leftover=()))

    def has_other_workers(self) -> bool:
        """Whether the app has workers besides this command's; False if the cluster is down."""
        try:
            return len(self._admin.members(self._topology.app)) > 1
        except ClientError as error:
            if not is_transient(error):
                raise
            return False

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
            progress_of(self._admin, live, aggregates),
            progress_of(self._admin, self._topology.app, aggregates),
        )
        if -versions.number in now.live.finished.values():
            raise StateError(
                f"version {versions.live} of {self.app} has idle_close, wall-clock timers or a cron"
                " that feeds state: it is unknown which of their results it has written",
                code="CANNOT_REBUILD",
                hint=WALL_CLOCK_HINT,
                try_command=f"flowlog app reset {live}",
            )
        timed = timed_topics(self._topology, live)
        step = next_step(versions, before, now, timed)
        if step == "":
            self._check_switch(live)
            self._log.propose(
                versions.settled(
                    live=self.version,
                    replaced=versions.live,
                    leftover=tuple(sorted(self._inventory(live).named_topics)),
                    last_ticks={
                        clock: now.live.times.get(Partition(cron_topic(live, clock), 0), -1)
                        for clock in self._clocks
                    },
                )
            )
        elif step is not None:
            if step != "stopping" or self._clock.monotonic_s() > self._next_try_s:
                self._log.propose(versions.then(step=step))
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
        pause_s = PAUSE_S.pause(self._try_count)
        self._next_try_s = self._clock.monotonic_s() + pause_s
        self._log.propose(versions.then(step="building"))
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
        deadline_s = self._clock.monotonic_s() + LEAVE_S
        while self._clock.monotonic_s() < deadline_s and self._admin.members(app):
            topics = {part.topic for part in progress_of(self._admin, app).offsets}
            if topics:
                return topics
            self._clock.sleep(POLL_INTERVAL_S)  # the group is rebalancing
        return set()

    def _inventory(self, app: str) -> Inventory:
        inventory = take_inventory(self._admin, app)
        self._admin.refuse_hidden(
            {*inventory.unlisted_topics, reset_topic(app), failure_topic(app)}
        )
        return inventory

    def _open_letters(self, live: str) -> list[Letter]:
        return [
            one for one in open_letters(self._admin, live, self._topology) if one.app in ("", live)
        ]

    def _check_switch(self, live: str) -> None:
        """Raises StateError if the switch would lose commands or records. Both versions have finished."""
        if self._topology.aggregate_topics():  # The live version goes on writing letters.
            refuse_unsent_commands(self.app, self._open_letters(live), "rebuild")
        if not self._accepts_failures:
            self._failures.refuse_new(live)

    def _delete(self, app: str, topics: tuple[str, ...] | None = None) -> None:
        """Delete a version's resources; `topics` defaults to all that look like its own."""
        deadline_s = self._clock.monotonic_s() + LEAVE_S
        while self._admin.members(app):
            if self._clock.monotonic_s() > deadline_s:
                raise StateError(
                    f"workers of {app} are still running",
                    code="APP_RUNS",
                    hint="stop them, and run this command again to finish the cleanup",
                    try_command=f"flowlog groups members {app}",
                )
            # The cluster sends no notification, so poll.
            self._clock.sleep(POLL_INTERVAL_S)
        inventory = self._inventory(app)
        known = inventory.partition_counts.keys()
        own = {*inventory.internal_topics, *inventory.cron_topics}
        if app == self._topology.app:  # Without its commits, only the code names a cron's topic.
            own |= {cron_topic(app, clock) for clock in self._clocks}
        wanted = {*(own if topics is None else topics), reset_topic(app)}
        for folder in state_folders(self._state_dir, app):
            delete_stores(folder)
        delete_resources(self._admin, app, topics=known & wanted, producers=inventory.producers)

    def _superseded_error(self) -> StateError:
        return StateError(
            f"another process has changed the versions of {self.app}",
            code="REBUILD_OVERTAKEN",
            hint="run one rebuild at a time",
        )
