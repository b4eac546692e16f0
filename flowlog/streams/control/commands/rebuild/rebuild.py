"""`flowlog app rebuild`: computes a new version's state beside the live one, and switches to it.

The command appends each step to the version log, which the workers of both versions follow. In this
example, version 1 has read its input up to offset 900 when the rebuild of version 2 begins:

    step       version 1                        version 2
    building   goes on, and writes results      reads from 0, never past version 1; writes no outputs
    stopping   stops at 950, finishes its work  has nearly caught up
    handover   waits at 950                     reads up to 950, finishes its work
    (switch)   ends, and is kept for rollback   is live, and writes the results from 950 on

So only one version writes each record's results. After the switch, version 2 corrects the rows in
the outputs that differ from its tables. If `stopping` or `handover` takes too long, the log goes back
to `building`: version 1 resumes, and the command tries again later.

`handover.py` decides when a step is due, and `switch.py` makes the last checks. For the reasons behind
this design, see docs/decisions/0012-rebuilding.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

from flowlog.base.backoff import Backoff
from flowlog.base.text_values import listed, plural
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.errors import FlowlogError
from flowlog.streams.control.checks.returned_sinks import returned_sinks
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.logs.placement_log import as_placed
from flowlog.streams.control.logs.resync import wait_for_resyncs
from flowlog.streams.control.logs.stored_views import for_rebuild
from flowlog.streams.control.planning.change_survey import live_inventory
from flowlog.streams.control.planning.corrections import refuse_stale_rows, refuse_stale_windows
from flowlog.streams.control.planning.rebuild_input import input_gaps, refuse_gaps, survey_input
from flowlog.streams.control.planning.rebuild_plan import (
    WALL_CLOCK_HINT,
    RebuildFacts,
    RebuildOptions,
    RebuildPlan,
    plan_rebuild,
    stores_to_keep,
)
from flowlog.streams.control.resources.input_holds import release_topics
from flowlog.streams.control.resources.inventory import (
    Inventory,
    state_folders,
    take_inventory,
    version_inventory,
)
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.control.waiting import Pause, Report
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import RESET, switch_blocked
from flowlog.streams.stored.positions import NOTHING_READ
from flowlog.streams.stored.versions import PreviousVersion, Versions
from flowlog.streams.topology.graph.names import application_id, cron_topic, name_and_version
from flowlog.streams.topology.passes.input_routers import with_placement
from flowlog.streams.topology.topology import Topology

from .connector_checks import check_connectors
from .handover import (
    ProgressPair,
    VersionProgress,
    lagging_topic,
    next_step,
    progress_of,
    timed_topics,
)
from .new_failures import release_letters
from .previous_version import (
    LEAVE_S,
    delete_local_state,
    delete_previous,
    delete_version,
    open_resyncs,
    request_corrections,
)
from .switch import VersionSwitch

POLL_INTERVAL_S: Final = 0.3
GIVE_UP_S: Final = 20.0
"""The longest that the live version waits; the handover is then retried later."""
AGREE_S: Final = 5.0
"""How long to wait for both versions' stream times to agree once all input is read."""
PAUSE_S: Final = Backoff(4.0, 300.0)
DISAGREEMENTS_MAX: Final = 3
BACKLOG_S: Final = 3.0
"""Records newer than this do not count as backlog."""


class Rebuild:
    """One run of `flowlog app rebuild`, `promote` or `rollback`."""

    def __init__(
        self,
        admin: Admin,
        topology: Topology,
        state_dir: Path | None,
        report: Report,
        **options: Any,
    ) -> None:
        """Does not connect yet; `report` receives progress messages. See `RebuildOptions`."""
        self._admin = admin
        self._clock = admin.clock
        self.options = RebuildOptions(**options)
        self._code = self._topology = topology
        self._state_dir = state_dir
        self._report = report
        self.app, self.version = name_and_version(topology.app)
        self._log = VersionLog(admin, self.app, refuses_hidden=True)
        self._name = uuid4().hex
        self._disagreement_count = self._wait_count = 0
        self._try_count = 0
        self._changed_ts = frozenset[str]()
        self._next_try_s = 0.0

    def versions(self) -> Versions:
        """The current version state."""
        return self._log.refresh()

    def has_switched(self) -> bool:
        """Whether an earlier run has made this version live, and left `clean_up` to do."""
        versions = self._log.refresh()
        return (
            bool(versions.replaced or self._is_expired(versions)) and versions.live == self.version
        )

    def plan(self) -> RebuildPlan:
        """Ask the cluster, and plan; see `plan_rebuild`. Nothing changes."""
        versions = self._log.refresh()
        live = application_id(self.app, versions.live)
        followed = self._topics_read_by(live)
        state = state_folders(self._state_dir, live)
        admin = self._admin
        inventory = live_inventory(self._admin, self.app, versions.live)
        topology = self._topology = self._placed(inventory)
        letters = [
            letter
            for letter in AppLetters(admin, live, topology).of_version(live)
            if not letter.is_settled
        ]
        own = take_inventory(admin, topology.app, topology)
        input_facts = survey_input(admin, topology, resumes=self.options.kind != "rebuild")
        facts = RebuildFacts(versions, inventory, followed, letters, state, own, input_facts)
        plan = plan_rebuild(topology, facts, self.options)
        if not self.options.accepts_stale_rows:
            refuse_stale_rows(admin, topology, inventory)
            if self.options.kind == "rebuild":
                refuse_stale_windows(admin, topology, inventory, plan.kept)
            for problem in returned_sinks(admin, topology, inventory):
                raise problem
        return plan

    @property
    def topology(self) -> Topology:
        """The new version as of the last `plan`."""
        return self._topology

    def _placed(self, live: Inventory) -> Topology:
        """The new version on this cluster. The views that it computes anew are planned anew."""
        topology = as_placed(self._admin, self._code)
        if self.options.kind != "rebuild":
            return topology
        kept = stores_to_keep(topology, live, self.options.tables)
        return with_placement(
            for_rebuild(self._admin, self._code, live.app, kept), topology.placement
        )

    @contextmanager
    def apply(
        self, plan: RebuildPlan, worker: Callable[[], AbstractContextManager[Pause]]
    ) -> Iterator[Pause]:
        """Build, switch, and correct the outputs. In the block, the new version is live, or held.

        After an error before the switch the old version goes on. The new one is deleted, unless it
        was held before, is the previous version, or only its switch is blocked.

        Args:
            worker: runs a worker of the new version, until the block has ended.
        """
        if self.options.checks_connectors:
            check_connectors(self._admin, self._topology)
        stays = self.options.kind == "promote"
        self._changed_ts = plan.changed_ts
        try:
            self._begin(plan)
            switch = VersionSwitch(self._admin, self._topology, plan, self.options)
            with closing(switch), worker() as pause:
                self._lead(pause, switch)
                stays = True
                if not self.options.holds:
                    self._follow_switch(pause)
                yield pause
        except StateError as error:
            stays |= error.code == "SWITCH_BLOCKED" and self.options.kind == "rebuild"
            raise
        finally:
            try:
                self._end(stays=stays)
            except FlowlogError as error:
                self._report(
                    f"the new version is not deleted yet: {error}; run the rebuild with --abort"
                )

    def _follow_switch(self, pause: Pause) -> None:
        admin = self._admin
        app = self._topology.app
        try:
            self._wait_for_tasks(pause)
        finally:
            self._report(f"version {self.version} of {self.app} is live")
        request_corrections(admin, self.app, self._log.versions)
        wait_for_resyncs(admin, app, open_resyncs(admin, app), pause, self._report)
        try:
            self.clean_up()
        except FlowlogError as error:  # The new version works regardless.
            self._report(f"the old version is not cleaned up yet: {error}; run this command again")

    def _wait_for_tasks(self, pause: Pause) -> None:
        """Wait a while until the workers, which start again with all steps, answer queries."""
        end_s = self._clock.monotonic_s() + GIVE_UP_S
        with suppress(ClientError):
            while self._clock.monotonic_s() < end_s:
                now = progress_of(self._admin, self._topology.app)
                if now.offsets and not any(now.finished.values()):
                    return
                pause(POLL_INTERVAL_S)

    def _end(self, *, stays: bool) -> None:
        if not stays:
            if self._abandon(only_own=True):
                self._report(f"{self.options.kind} aborted; the live version keeps running")
        elif (versions := self._log.refresh()).rebuild == self._name:
            if versions.step != "building":
                self._log.propose(versions.then(step="building"))
            self._report(
                f"version {self.version} of {self.app} is held: flowlog app promote switches to it,"
                " and flowlog app rebuild --abort deletes it"
            )

    def _begin(self, plan: RebuildPlan) -> None:
        """Finish or delete what earlier runs have left, and allow workers of this version to start.

        Raises:
            StateError: another process changes the versions at the same time.
        """
        admin = self._admin
        kind = self.options.kind
        live = application_id(self.app, plan.live)
        if self._log.refresh().live != plan.live:  # The plan may have waited for a confirmation.
            raise self._superseded_error()
        self._finish_switch()
        wait_for_resyncs(admin, live, open_resyncs(admin, live), self._clock.sleep, self._report)
        if kind == "rebuild":
            self._abandon()
            delete_previous(admin, self.app, self._log.versions)
        versions = self._log.refresh()
        is_ready = {
            "rebuild": not versions.previous and not versions.next,
            "promote": versions.next == self.version,
            "rollback": versions.previous and versions.previous.until_ms,
        }[kind]
        if versions.live != plan.live or not is_ready:
            raise self._superseded_error()
        if kind == "rebuild":
            self._delete(self._topology.app)
            self._skip_unused_input(plan)
        entry = versions.then(
            next=self.version,
            step="building",
            rebuild=self._name,
            followed=plan.sources,
            kept=plan.kept,
            deferred=plan.deferred,
            missed=plan.missed,
        )
        if not self._log.propose(entry):
            raise self._superseded_error()

    def _skip_unused_input(self, plan: RebuildPlan) -> None:
        """Streams that lead to no recomputed store begin where the live version is."""
        if self._topology.placement.number:  # Its routers read everything.
            return
        unused = self._topology.stream_topics().intersection(plan.sources) - plan.reads.keys()
        commits = self._admin.commits(application_id(self.app, plan.live))
        if offsets := {
            Partition(commit.topic, commit.partition): commit.offset
            for commit in commits
            if commit.topic in unused
        }:
            self._admin.set_offsets(
                self._topology.app, offsets, dict.fromkeys(offsets, NOTHING_READ)
            )

    def _lead(self, pause: Pause, switch: VersionSwitch) -> None:
        """Return when the new version is live, or held.

        Raises:
            StateError: another run of the command has taken over, or the live version cannot stop.
        """
        before = ProgressPair(VersionProgress(), VersionProgress())
        before_s = 0.0
        since_s = reported_s = self._clock.monotonic_s()
        step = lagging = ""
        while True:
            pause(POLL_INTERVAL_S)
            try:
                versions = self._log.refresh()
                if versions.live == self.version:
                    return
                if versions.rebuild != self._name:
                    raise self._superseded_error()
                if self.options.holds and versions.cut:
                    return
                if versions.lagging != lagging:
                    lagging = versions.lagging
                    since_s = self._clock.monotonic_s()
                if versions.step != step:
                    step = versions.step
                    since_s = self._clock.monotonic_s()
                    self._report(self._describe(versions))
                now = self._take_step(
                    versions, before, switch, waited_s=self._clock.monotonic_s() - since_s
                )
                if self._clock.monotonic_s() > before_s + BACKLOG_S:
                    before_s = self._clock.monotonic_s()
                    before = now
                    self._check_input(versions)
            except ClientError as error:
                if not is_transient(error):
                    raise
                self._report(f"waiting for the cluster: {error}")
                continue
            if step == "building" and self._clock.monotonic_s() > reported_s + 10:
                reported_s = self._clock.monotonic_s()
                self._report(self._describe_rest(versions, now))

    def _check_input(self, versions: Versions) -> None:
        """Refuse to go on if retention has deleted input during the build."""
        if not self.options.accepts_missing_input:
            input_facts = survey_input(self._admin, self._topology, resumes=True)
            refuse_gaps(list(input_gaps(self._topology, versions.kept, input_facts)))

    def abort(self) -> None:
        """Abandon the version being built, and delete what an interrupted abort has left of this one."""
        self._abandon()
        versions = self._log.versions  # After a rollback, corrections may still read this version.
        if self.version > max(versions.live, versions.previous.version if versions.previous else 0):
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
                abandoned = application_id(self.app, versions.next)
                if versions.is_rollback:
                    release_topics(self._admin, abandoned)
                else:
                    self._delete(abandoned)
                return versions.next
        return 0

    def clean_up(self) -> None:
        """Do what is left of the last switch, and delete the replaced version if its time is over.

        Raises:
            StateError: its workers do not stop.
        """
        self._finish_switch()
        if self._is_expired(self._log.versions):
            delete_previous(self._admin, self.app, self._log.versions)

    def _is_expired(self, versions: Versions) -> bool:
        return versions.previous is not None and versions.previous.until_ms <= self._clock.now_ms()

    def _finish_switch(self) -> None:
        admin = self._admin
        versions = self._log.refresh()
        if not versions.replaced:
            return
        request_corrections(admin, self.app, versions)
        previous = versions.previous
        live = application_id(self.app, versions.live)
        if previous and (count := release_letters(admin, live, previous.switch)):
            self._report(f"wrote {plural(count, 'dead letter')} for the new failures")
        delete_local_state(admin, application_id(self.app, versions.replaced), self._state_dir)
        previous = previous or PreviousVersion(versions.replaced, 0, versions.leftover)
        self._log.propose(versions.then(replaced=0, leftover=(), previous=previous))

    def has_other_workers(self) -> bool:
        """Whether the app has workers besides this command's; False if the cluster is down."""
        try:
            return len(self._admin.members(self._topology.app)) > 1
        except ClientError as error:
            if not is_transient(error):
                raise
            return False

    def _take_step(
        self, versions: Versions, before: ProgressPair, switch: VersionSwitch, *, waited_s: float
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
            )
        timed = timed_topics(self._topology, live)
        step = next_step(versions, before, now, timed)
        if step == "":
            self._hand_over(versions, now, switch, waited_s=waited_s)
        elif step == "stopping":
            if self._clock.monotonic_s() > self._next_try_s:
                switch.prepare()
                self._log.propose(versions.then(step=step))
        elif step is not None:
            self._log.propose(versions.then(step=step, clock_ms=now.live.clock_ms))
        elif versions.step != "building":
            is_level = now.is_level(versions.number, versions.followed)
            lagging = self._lagging_topic(versions, now, timed, switch) if is_level else ""
            if lagging not in ("", versions.lagging):
                self._log.propose(versions.then(lagging=lagging))
                self._report(
                    f"behind {lagging}, version {self.version} takes the later stream time of"
                    f" version {versions.live}: the windows that have closed stay closed"
                )
            elif waited_s > (AGREE_S if is_level else GIVE_UP_S):
                if is_level:
                    self._note_disagreement(now.disagreeing(timed)[0], versions.live)
                self._try_later(versions)
        return now

    def _lagging_topic(
        self, versions: Versions, now: ProgressPair, timed: Mapping[str, str], switch: VersionSwitch
    ) -> str:
        """See `lagging_topic`. Raises StateError, REBUILD_FAILURES: these explain most differences."""
        find = partial(lagging_topic, self._topology, now, timed, self._changed_ts)
        if topic := find():
            return topic
        failures = switch.new_failures(versions)
        if not self.options.accepts_failures and not self.options.holds:
            failures.refuse_new()
        return find(has_failures=bool(failures.new))

    def _hand_over(
        self, versions: Versions, now: ProgressPair, switch: VersionSwitch, *, waited_s: float
    ) -> None:
        """Switch or hold, now that both versions have finished.

        If the live one resumes meanwhile, no entry takes effect.
        """
        if self.options.holds:
            self._log.propose(versions.then(step="building", cut=switch.cut(versions)))
        elif (reason := next(switch.waits_for(), None)) is None:
            self._log.propose(switch.entry(versions, now.live))
        elif waited_s > GIVE_UP_S:
            self._wait_count += 1
            if self._wait_count == DISAGREEMENTS_MAX:
                raise switch_blocked(reason, "let it catch up, and try again")
            self._report(reason)
            self._try_later(versions)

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
        """Count a stream time mismatch; no task could take the live version's time."""
        self._disagreement_count += 1
        if self._disagreement_count == DISAGREEMENTS_MAX:
            raise StateError(
                f"downstream of topic {topic}, version {self.version} of {self.app} has a"
                f" different stream time than version {live}: it is unknown which windows are"
                " written already",
                code="CANNOT_REBUILD",
                hint="if the latest record reaches the windows in only one version, rebuild again"
                " after a newer one that reaches them in both. If the new code gives records other"
                f" times, undo that; or keep the version, {RESET}",
            )

    def _describe(self, versions: Versions) -> str:
        live = f"version {versions.live}"
        new = f"version {self.version}"
        reads = "reads from the start" if self.options.kind == "rebuild" else "catches up"
        return {
            "building": f"{new} {reads}; {live} writes and serves queries as before",
            "stopping": f"{new} has caught up; {live} is finishing its in-flight work",
            "handover": f"{live} has finished; {new} reads up to the same offsets",
        }[versions.step]

    def _describe_rest(self, versions: Versions, now: ProgressPair) -> str:
        if not now.live.offsets:
            return f"version {versions.live} has no active worker: it needs one to finish its work"
        if now.new.incomplete:
            views = listed(sorted(now.new.incomplete))
            return f"version {self.version} waits for the sources of {views} to reach one position"
        left = now.new.behind(now.goal(versions.followed))
        live_left = now.live.behind(now.live.ends)
        calls = (
            f", and for its calls of {listed(sorted(now.live.calling))}" if now.live.calling else ""
        )
        return (
            f"version {self.version} has {left:,} records to read; the switch also waits for"
            f" version {versions.live}, which has {live_left:,}, counting those in open transactions"
            + calls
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

    def _delete(self, app: str) -> None:
        """Delete a version that has never been live, with all topics that look like its own."""
        delete_local_state(self._admin, app, self._state_dir)
        inventory = version_inventory(self._admin, app)
        own = {*inventory.internal_topics, *inventory.cron_topics}
        if app == self._topology.app:  # Without its commits, only the code names a cron's topic.
            own |= {
                cron_topic(app, node.name) for _, node in self._topology.stores() if node.is_clock
            }
        delete_version(self._admin, inventory, own)

    def _superseded_error(self) -> StateError:
        return StateError(
            f"another process has changed the versions of {self.app}",
            code="REBUILD_OVERTAKEN",
            hint="run one rebuild at a time",
        )
