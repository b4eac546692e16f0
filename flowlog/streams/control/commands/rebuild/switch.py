"""Makes a rebuilt version of an app live, while it and the old version stand at the same offsets.

It runs the last checks, and makes the entry for the version log.

The *version log* is the topic that says which version of the app is live.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Final
from uuid import uuid4

from msgspec import structs

from flowlog.client.offsets import Partition
from flowlog.streams.control.checks.stale_tables import stale_copies
from flowlog.streams.control.logs.app_logs import read_definitions, record_definition
from flowlog.streams.control.planning.corrections import plan_corrections
from flowlog.streams.control.planning.rebuild_plan import RebuildOptions, RebuildPlan, check_kept
from flowlog.streams.control.resources.inventory import Inventory, version_inventory
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import switch_blocked
from flowlog.streams.stored.versions import HeldCut, PreviousVersion, Versions
from flowlog.streams.topology.graph.names import application_id, changelog_topic, cron_topic
from flowlog.streams.topology.topology import Topology

from .connector_checks import check_connectors, sinks_behind
from .handover import VersionProgress
from .kept_state import KeptState
from .new_failures import BuildFailures
from .pending_results import PendingResults
from .previous_version import open_resyncs

SHORT_ROUND_S: Final = 5.0


class VersionSwitch:
    """The last stage of a rebuild, which makes the rebuilt version live.

    One run of a command may try that several times.
    """

    def __init__(
        self, admin: Admin, topology: Topology, plan: RebuildPlan, options: RebuildOptions
    ) -> None:
        self._admin = admin
        self._topology = topology
        self._options = options
        self._live = application_id(plan.app, plan.live)
        self._kept = KeptState(admin, self._live, topology.app, plan.kept)
        if options.kind != "rebuild":  # A rebuild has new topics.
            self._kept.fence()
        self._pending = PendingResults(admin, topology, self._live, plan.kept)

    def close(self) -> None:
        self._pending.close()

    def prepare(self) -> None:
        """Do what takes long while the live version still runs."""
        for _ in range(2):  # A second round takes what was written during a long first one.
            started_s = self._admin.clock.monotonic_s()
            self._pending.read()
            if not self._options.holds:
                self._kept.copy()
            if self._admin.clock.monotonic_s() - started_s < SHORT_ROUND_S:
                break
        if self._options.checks_connectors and not self._options.holds:
            check_connectors(self._admin, self._topology)

    def waits_for(self) -> Iterator[str]:
        """The work that only the live version can do, although its tasks have finished."""
        for name in sinks_behind(self._admin, self._topology):
            yield f"sink {name} has results left that only {self._live} can write"
        for request in open_resyncs(self._admin, self._live):
            yield f"{self._live} is still writing the rows of {request.table} to its outputs"

    def new_failures(self, versions: Versions) -> BuildFailures:
        """Compare the failures of the two versions.

        Call it while both versions stand at the same offsets.
        """
        return BuildFailures(self._admin, self._topology, versions)

    def cut(self, versions: Versions) -> HeldCut:
        """Note where the versions can be compared."""
        admin = self._admin
        topology = self._topology
        tables = sorted(
            node.name for _, node in topology.tables() if node.name not in versions.kept
        )
        topics = [
            changelog_topic(app, name) for app in (self._live, topology.app) for name in tables
        ]
        ends = sorted(admin.end_offsets(admin.partitions(topics)).items())
        failures = self.new_failures(versions).new
        return HeldCut(
            admin.clock.now_ms(),
            tuple(tables),
            {topic: tuple(end for part, end in ends if part.topic == topic) for topic in topics},
            # A message may quote a record, and the version log is kept forever.
            tuple(
                structs.replace(failure, error=failure.error.partition(":")[0])
                for failure in failures
            ),
            tuple(self._pending.differences()),
        )

    def _keep_staleness(self, live: Inventory, kept: Collection[str]) -> None:
        """Record which of the copied stores are stale.

        A copied store is stale if it was, or if the next version has other functions for it.
        """
        known = read_definitions(self._admin, self._topology.app)
        if kept and known:
            last = known[-1]
            own = {
                name: staleness
                for name, staleness in (last.stale or {}).items()
                if name not in kept
            }
            stale = own | stale_copies(live, last, kept)
            record_definition(
                self._admin, self._topology.app, structs.replace(last, stale=stale), known
            )

    def entry(self, versions: Versions, live: VersionProgress) -> Versions:
        """The entry that makes the next version live.

        Raises:
            StateError: the switch would lose or repeat records or results.
        """
        admin = self._admin
        topology = self._topology
        options = self._options
        failures = self.new_failures(versions)
        if not options.accepts_failures:
            failures.refuse_new()
        failures.refuse_lost_results()
        if options.accepts_missing_input or versions.missed:
            failures.refuse_uncertain_letters()
        if not options.accepts_pending and (differences := "; ".join(self._pending.differences())):
            raise switch_blocked(
                differences,
                "try again when they have fired or closed; or pass --accept-pending. To keep a"
                " step's timers, rebuild only other tables, with --table",
            )
        name = uuid4().hex
        failure_offset = failures.prepare_switch(name)
        old = replace(
            version_inventory(admin, self._live), definitions=read_definitions(admin, self._live)
        )
        check_kept(topology, old, versions.kept)  # The live version may have other code by now.
        self._kept.copy()
        self._keep_staleness(old, versions.kept)
        topics = tuple(sorted(old.named_topics))
        corrections = plan_corrections(topology, old)
        previous = PreviousVersion(
            versions.live,
            0 if versions.is_rollback else admin.clock.now_ms() + options.keep_ms,
            topics,
            versions.kept,
            name,
            failure_offset,
            tuple(
                correction
                for correction in corrections
                if correction.table not in versions.kept
                or not (correction.earlier and correction.earlier.is_comparable)
            ),
            topology.placement.number,
        )
        ticks = {
            node.name: live.times.get(Partition(cron_topic(self._live, node.name), 0), -1)
            for _, node in topology.stores()
            if node.is_clock and node.name not in versions.kept
        }
        return versions.settled(
            live=versions.next,
            replaced=versions.live,
            leftover=topics,
            last_ticks=ticks,
            previous=previous,
        )
