"""`flowlog source resync`: asks the worker that reads a source for a new snapshot, and waits for it.

The command only appends a request to the connector log. `runtime/connectors/resnapshot` does the work.

The *connector log* is the topic that records rare events of the app's sources and sinks.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from uuid import uuid4

from flowlog.streams.connectors.protocols import SNAPSHOT_POSITION
from flowlog.streams.control.logs.connector_log import ConnectorLog, SourceResync
from flowlog.streams.control.logs.erasure_log import ErasureLog
from flowlog.streams.control.resources.connector_runs import stored_positions
from flowlog.streams.control.waiting import Patience, Report, wait_for_workers
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.stored.erasures import Erasure
from flowlog.streams.stored.source_positions import progress_in
from flowlog.streams.topology.graph.connectors import DeclaredSource
from flowlog.streams.topology.topology import Topology

from .driver import PlannedCommand


def is_snapshot_due(admin: Admin, log: ConnectorLog, source: DeclaredSource) -> bool:
    """Whether the source's next run begins a new snapshot."""
    request = log.last_snapshot_request(source.name)
    return bool(request) and request != progress_in(stored_positions(admin, source)).request


@dataclass(frozen=True, slots=True)
class SourceRepairFacts:
    """The facts about a source and its topic from which a resync is planned.

    is_stream: a step or a sink takes each record of the topic for a new event.
    has_expired_keys: retention has deleted records of the topic.
    """

    source: DeclaredSource
    has_workers: bool
    is_removed: bool
    is_stream: bool
    has_erasures: bool
    has_expired_keys: bool


@dataclass(frozen=True, slots=True)
class SourceRepair:
    """The plan of a source's resync.

    `steps` has pairs of an action and its object, for the user.
    """

    takes_snapshot: bool
    steps: Sequence[tuple[str, str]]


def prepare_source_resync(
    admin: Admin, topology: Topology, source: DeclaredSource, report: Report, **options: bool
) -> PlannedCommand[SourceRepair, bool]:
    """Plan a source's resync, with the `options` of `plan_source_repair`.

    Applying it returns whether it has waited for a snapshot.
    """
    held = admin.offset_ranges(admin.partitions([source.name])).values()
    expires = "delete" in admin.topic_settings(source.name).get("cleanup.policy", "delete")
    of_sinks = {
        connector.topic.name for connector in topology.connectors if connector.kind == "sink"
    }
    erasures = ErasureLog(admin, source.app).read().requests
    facts = SourceRepairFacts(
        source,
        has_workers=bool(admin.members(source.group)),
        is_removed=ConnectorLog(admin, source.app).read().removal_of(source.name) is not None,
        is_stream=source.name in {*topology.stream_topics(), *of_sinks},
        has_erasures=not all(_spares(erasure, source.name) for erasure in erasures),
        has_expired_keys=expires and any(offsets.start for offsets in held),
    )

    def apply(plan: SourceRepair) -> bool:
        request = uuid4().hex if plan.takes_snapshot else ""  # It replaces an unfinished one.
        ConnectorLog(admin, source.app).append(SourceResync(source.name, "", {}, request))
        if waits := facts.has_workers and plan.takes_snapshot:
            _wait(admin, source, report)
        return waits

    return PlannedCommand(plan_source_repair(facts, **options), apply)


def _spares(erasure: Erasure, topic: str) -> bool:
    """Whether the app read the topic at that time, and erased no key that came from it."""

    def is_among(origins: Iterable[str]) -> bool:
        return any(origin.partition(" by ")[0] == topic for origin in origins)

    return is_among(erasure.spared) and not is_among(erasure.origins)


def plan_source_repair(
    facts: SourceRepairFacts, *, accepts_gap: bool = False, is_erased_at_source: bool = False
) -> SourceRepair:
    """Decide how a source is repaired.

    Raises StateError, CANNOT_RESYNC, if the source has no snapshot, or may bring erased keys back.
    """
    source = facts.source
    if not source.info.has_snapshot or source.info.on_every_worker:
        if accepts_gap and facts.is_removed:
            gap = f"what {source.info.description} has not kept since the removal is missing"
            return SourceRepair(False, [("accept", gap)])
        raise _cannot_resync(
            f"source {source.name} cannot take a snapshot",
            "add --accept-gap to go on without what it has missed"
            if facts.is_removed
            else "for files under flowlog dev or flowlog run, name the data folder with --data."
            " Otherwise, to compute the results from only what it gives now, stop the workers, and run"
            " flowlog app reset APP and, for each sink of a stream, flowlog sink resync APP SINK,"
            f" and then delete the topics {source.name} and {source.positions_topic}",
        )
    if accepts_gap:
        raise _cannot_resync(
            f"source {source.name} closes a gap with a new snapshot", "leave out --accept-gap"
        )
    if facts.has_erasures and not is_erased_at_source:
        raise _cannot_resync(
            f"{source.app} has forgotten keys, and a new snapshot would bring their rows back",
            f"delete these rows in {source.info.description}, and add --erased-at-source",
        )
    return SourceRepair(True, list(_steps(facts)))


def _steps(facts: SourceRepairFacts) -> Iterator[tuple[str, str]]:
    topic = facts.source.name
    yield "write", f"all rows of {facts.source.info.description} to {topic}"
    yield "delete", f"the keys of {topic} that the snapshot lacks"
    if facts.is_stream:
        yield "accept", f"steps and sinks that read {topic} as a stream get each row again"
    if facts.has_expired_keys:
        yield "accept", f"tables keep the vanished keys whose records have expired in {topic}"


def _cannot_resync(message: str, hint: str) -> StateError:
    return StateError(message, code="CANNOT_RESYNC", hint=hint)


def _wait(admin: Admin, source: DeclaredSource, report: Report) -> None:
    """Return when the rows and the deletes of the last request are committed.

    Raises:
        ClientError: TIMED_OUT; the workers are gone, or the snapshot makes no progress.
    """
    log = ConnectorLog(admin, source.app)
    before = None
    patience = Patience(admin.clock, source, "Do the workers run?")

    def work_left() -> str:
        nonlocal before
        positions = stored_positions(admin, source)
        progress = progress_in(positions)
        has_moved = positions != before
        before = positions
        if progress.request != log.read().last_snapshot_request(source.name):
            return "waiting for the source's worker"
        if progress.starts is None:
            return ""
        is_deleting = SNAPSHOT_POSITION in positions
        if admin.members(source.group) if is_deleting else has_moved:
            patience.note_progress()
        return "deleting the vanished keys" if is_deleting else "taking the snapshot"

    wait_for_workers(work_left, patience.pause, report, of_connector=True)
