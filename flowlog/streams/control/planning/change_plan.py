"""The planner: what new code means for an app that holds data, and which command gets it there.

It is pure. `start_checks` finds what differs; this module chooses the cheapest safe remedy, and says what
becomes of each table, step and sink. Workers and commands take their words from here.

A *rebuild* computes the state of an app's next version beside the *live* one, which it then replaces.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Final

from msgspec import structs

from flowlog.base.text_values import plural
from flowlog.errors import FlowlogError
from flowlog.streams.control.checks.start_checks import findings, ungathered_views
from flowlog.streams.control.checks.state_changes import misread_inputs
from flowlog.streams.control.resources.findings import ChangeFinding, needs_recompute
from flowlog.streams.control.resources.inventory import Inventory, kind_of
from flowlog.streams.errors import StateError
from flowlog.streams.migration_errors import not_migrated
from flowlog.streams.refusals import RESET, UNDO, rebuild_command, rebuild_hint
from flowlog.streams.stored.dead_letters import Letter
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.identity.definition import compare, define
from flowlog.streams.topology.identity.view_names import ViewNames
from flowlog.streams.topology.topology import Topology

from .corrections import correction_gaps
from .flawed_views import FlawedView, NewCode, flawed_views, gaining_views
from .planned_parts import PlannedPart, Way, by_view, column_warnings, planned_parts
from .rebuild_input import InputFacts, history_topics, input_gaps
from .rebuild_plan import (
    check_handover,
    checked_carrier,
    refuse,
    stores_to_keep,
    unfit_stores,
)
from .repeated_calls import calls_after_reset, calls_in_rebuild, calls_warning

_OF_MOVES: Final = "OFFSETS_MOVED", "PARTITIONS_CHANGED", "STEP_RENAMED"
"""The refusals that follow when a view leaves the views' task. Its own refusal has the reason."""


@dataclass(frozen=True, slots=True)
class ChangeRoute:
    """The way in which new code is deployed: by a restart, a rebuild or a reset.

    kept: the stores that are not recomputed.
    obstacle: why there can be no rebuild, or not yet.
    restarts_first: kept stores have a migration or a backfill to finish before the rebuild.
    """

    way: Way
    command: str
    kept: frozenset[str] = frozenset()
    obstacle: FlowlogError | None = None
    restarts_first: bool = False


@dataclass(frozen=True, slots=True)
class ChangePlan:
    """The plan for deploying new code, which `flowlog app plan` shows.

    findings: each with its whole remedy.
    can_start: workers with this code would start now.
    hint, command: what to do next. The command is "" if the code has to change first.
    reads: by topic, how many records are processed again, at most.
    flawed_views: those that may show false rows once the code is deployed. They keep no worker from starting.
    repeated_calls: the warning that steps would call other systems again; "" if none would.
    """

    parts: Sequence[PlannedPart]
    findings: Sequence[ChangeFinding]
    can_start: bool
    hint: str
    command: str
    reads: Mapping[str, int] = field(default_factory=dict)
    costs: Sequence[str] = ()
    flawed_views: Sequence[FlawedView] = ()
    repeated_calls: str = ""


def advised_findings(topology: Topology, inventory: Inventory) -> list[ChangeFinding]:
    """What a worker of the inventory's version says at its start."""
    change_findings = _findings(topology, inventory)
    route = _route(topology, inventory, change_findings)
    return _all_advised(topology, inventory, change_findings, route)


def problems(topology: Topology, inventory: Inventory) -> list[FlowlogError]:
    """The errors that keep a worker from starting."""
    return [
        finding.error()
        for finding in _distinct(advised_findings(topology, inventory))
        if finding.code
    ]


def doubts(topology: Topology, inventory: Inventory, option: str = "") -> list[str]:
    """The warnings with which a worker starts. `option`: see `ClientSettings`."""
    return [
        f"{finding.message}. Hint: {finding.hint}"
        + (". APP is the app's file or module" if "APP" in finding.command.split() else "")
        + (finding.command and f". Try: {finding.command}{option}")
        for finding in _distinct(advised_findings(topology, inventory))
        if not finding.code
    ]


def plan_change(
    topology: Topology,
    live: Inventory,
    inputs: InputFacts,
    open_letters: Sequence[Letter] = (),
    refusals: Sequence[FlowlogError] = (),
    code: NewCode | None = None,
) -> ChangePlan:
    """Compare the code with the live version, whether or not the code has a higher `version=`.

    Args:
        live: with its `definitions`.
        refusals: of the checks that ask the cluster.
        code: without it, the plan has no `flawed_views`.
    """
    is_raised = topology.app != live.app
    change_findings = _findings(topology, live, refusals)
    route = _route(topology, live, change_findings)
    parts = planned_parts(topology, live, change_findings, route.kept, route.way)
    flawed = _flawed_views(topology, live, change_findings, route, code) if code else []
    blocked = _rebuild_refusal(topology, live, route, open_letters)
    if is_raised:  # A rebuild has its own checks, and leaves the live version's state alone.
        route = replace(route, obstacle=route.obstacle or next(iter(refusals), blocked))
        hint = _raised_hint(route, change_findings, gaining_views(topology, code) if code else ())
        change_findings = [ChangeFinding.of(route.obstacle)] if route.obstacle else []
        command = (
            change_findings[0].command
            if change_findings and route.way == "rebuild"
            else route.command
        )
    else:
        change_findings = _all_advised(topology, live, change_findings, route)
        urgent = [
            finding for finding in change_findings if finding.code and not finding.recomputes
        ] or [finding for finding in change_findings if finding.recomputes]
        hint, command = (urgent[0].hint, urgent[0].command) if urgent else ("", route.command)
        if blocked:
            message = f"the rebuild would be refused, because {blocked}"
            change_findings.append(
                ChangeFinding("", message, "", blocked.hint, blocked.try_command)
            )
            if command == route.command:
                hint = blocked.hint
                command = blocked.try_command
    change_findings += column_warnings(topology, live, parts)
    can_start = not is_raised and not any(finding.code for finding in change_findings)
    filled = {part.name for part in parts if part.action == "fill"}
    from_rows = {node.name for _, node in topology.stores() if node.derived_from}
    unread = route.kept - (filled - from_rows)
    reads = {topic: inputs.records_to_read(topic) for topic in history_topics(topology, unread)}
    costs = [f"reads up to {plural(count, 'record')} of {topic}" for topic, count in reads.items()]
    costs += input_gaps(topology, unread, inputs)
    costs += misread_inputs(topology, live.definitions, reads)
    costs += _other_costs(topology, live, route, len(open_letters))
    parts = by_view(parts, ViewNames(topology, live.definition.stores))
    change_findings = _distinct(change_findings)
    calls = _calls_warning(topology, route)
    return ChangePlan(parts, change_findings, can_start, hint, command, reads, costs, flawed, calls)


def _calls_warning(topology: Topology, route: ChangeRoute) -> str:
    if route.way == "rebuild":
        return calls_warning(calls_in_rebuild(topology, route.kept), route.way)
    return calls_warning(calls_after_reset(topology), route.way) if route.way == "reset" else ""


def plan_return(topology: Topology, versions: Versions) -> ChangePlan:
    """The plan for the code of a version that a later one has replaced."""
    app, version = name_and_version(topology.app)
    previous = versions.previous
    hint = (
        f"to go back to this code, give it version={versions.live + 1}, and ask for the plan again"
    )
    command = ""
    if (
        previous
        and previous.until_ms
        and (previous.version, previous.placement) == (version, topology.placement.number)
    ):
        hint = f"version {version} is kept for a rollback, which needs a running worker of version {versions.live}"
        command = "flowlog app rollback APP"
    message = f"version {versions.live} of {app} has taken over from version {version}"
    finding = ChangeFinding("", message, "APP_REPLACED", hint, command)
    return ChangePlan((), [finding], can_start=False, hint=hint, command=command)


def rebuild_parts(topology: Topology, live: Inventory, kept: Collection[str]) -> list[PlannedPart]:
    """The rows of the plan for a rebuild whose tables the user has chosen."""
    parts = planned_parts(topology, live, _findings(topology, live), kept, "rebuild")
    return by_view(parts, ViewNames(topology, live.definition.stores))


def _findings(
    topology: Topology, live: Inventory, refusals: Sequence[FlowlogError] = ()
) -> list[ChangeFinding]:
    """All findings for this code, without the warnings about stores that are refused anyway."""
    change_findings = list(
        findings(topology, live if live.app == topology.app else _as_version(live, topology.app))
    )
    refused = {
        finding.subject for finding in change_findings if finding.code and finding.recomputes
    }
    change_findings = [
        finding
        for finding in change_findings
        if finding.code or not (finding.recomputes and finding.subject in refused)
    ]
    change_findings += map(ChangeFinding.of, refusals)
    views = ViewNames(topology, live.definition.stores)
    edited = views.edited & {views.view_of(name) for name in refused}
    if ungathered_views(topology):
        change_findings = [finding for finding in change_findings if finding.code not in _OF_MOVES]
    return [
        _about_view(finding, views)
        for finding in change_findings
        if not _follows_edit(finding, views, edited)
    ]


def _follows_edit(finding: ChangeFinding, views: ViewNames, edited: set[str]) -> bool:
    """Whether a finding only says that a refused view has other parts, which its rebuild mends."""
    words = finding.message.split()
    is_internal = finding.code == "OFFSETS_MOVED" and any(
        word.endswith("-repartition") for word in words
    )
    tables = (views.view_of(name) for word, name in pairwise(words) if word == "table")
    return (is_internal or finding.code == "STORE_RENAMED") and not edited.isdisjoint(tables)


def _about_view(finding: ChangeFinding, views: ViewNames) -> ChangeFinding:
    """Word a finding alike for all stores of a view, so that it is shown only once."""
    if not (finding.recomputes and (view := views.view_of(finding.subject))):
        return finding
    if view in views.edited and finding.code:
        message = f"the query of view {view} has changed, so its stored rows do not fit"
        return replace(finding, message=message, hint=UNDO)
    return replace(finding, message=finding.message.replace(finding.subject, view))


def _distinct(change_findings: Sequence[ChangeFinding]) -> list[ChangeFinding]:
    first: dict[tuple[str, str], ChangeFinding] = {}
    for finding in change_findings:
        first.setdefault((finding.message, finding.hint), finding)
    return list(first.values())


def _as_version(live: Inventory, app: str) -> Inventory:
    """The inventory as it would be if the live version had this application id."""

    def renamed(topic: str) -> str:
        is_own = kind_of(live.app, topic) or topic in crons
        return app + topic.removeprefix(live.app) if is_own else topic

    crons = live.cron_topics
    positions = {
        (renamed(topic), number): structs.replace(
            position,
            sent={renamed(written): sent_ms for written, sent_ms in position.sent.items()},
            exchanges=tuple(map(renamed, position.exchanges)),
        )
        for (topic, number), position in live.positions.items()
    }
    counts = {
        renamed(topic): count
        for topic, count in live.partition_counts.items()
        if not kind_of(app, topic)
    }
    return replace(live, app=app, positions=positions, partition_counts=counts, topic_ids={})


def _route(
    topology: Topology, live: Inventory, change_findings: Sequence[ChangeFinding]
) -> ChangeRoute:
    """Choose the way to the new code.

    Tables that were stale already are recomputed too, unless only they stand in a rebuild's way.
    """
    route = _route_for(topology, live, change_findings)
    new = [finding for finding in change_findings if not finding.is_remembered]
    if (
        route.way == "reset"
        and len(new) < len(change_findings)
        and any(finding.recomputes for finding in new)
    ):
        return _route_for(topology, live, new)
    return route


def _route_for(
    topology: Topology, live: Inventory, change_findings: Sequence[ChangeFinding]
) -> ChangeRoute:
    """A rebuild of as few tables as possible; a reset only if the app cannot be rebuilt."""
    names = frozenset(node.name for _, node in topology.stores())
    tables = {finding.subject for finding in change_findings if finding.recomputes}
    if not tables and topology.app == live.app:
        return ChangeRoute("restart", "flowlog worker APP", names)
    tables = tables if tables <= names else set()
    kept = frozenset[str]()
    shown = ViewNames(topology).shown  # A rebuild of a table includes the stores before it.
    try:
        refuse(topology, names)
        unfit = unfit_stores(topology, live, stores_to_keep(topology, live, tables))
        kept = stores_to_keep(topology, live, {*tables, *unfit})
        check_handover(topology, live, kept)
        _check_same_times(topology, live)
    except FlowlogError as error:
        if error.code == "CANNOT_REBUILD":
            return ChangeRoute("reset", f"flowlog app reset {live.app}", obstacle=error)
        return ChangeRoute("rebuild", rebuild_command(shown(tables)), kept, error)
    if unfit and topology.app == live.app and not any(finding.code for finding in change_findings):
        kept = stores_to_keep(topology, live, tables)
        return ChangeRoute("rebuild", rebuild_command(shown(tables)), kept, restarts_first=True)
    return ChangeRoute("rebuild", rebuild_command(shown({*tables, *unfit})), kept)


def _check_same_times(topology: Topology, live: Inventory) -> None:
    """Raises StateError if `ts=` has changed. The rebuild itself checks times only at its switch."""
    for change in compare(live.definition, define(topology, {})):
        if change.kind == "time":
            raise StateError(
                f"both versions must give the records of {change.detail} the same times",
                code="CANNOT_REBUILD",
            )


def _rebuild_refusal(
    topology: Topology, live: Inventory, route: ChangeRoute, letters: Sequence[Letter]
) -> FlowlogError | None:
    """Why the rebuild has to wait: for the app's migration, or for a dead letter."""
    if route.way == "rebuild":
        if live.awaits_migration:
            return not_migrated(live.app)
        try:
            checked_carrier(topology, live, route.kept, letters)
        except FlowlogError as error:
            return error
    return None


def _all_advised(
    topology: Topology,
    live: Inventory,
    change_findings: Sequence[ChangeFinding],
    route: ChangeRoute,
) -> list[ChangeFinding]:
    """Add the remedy to each finding.

    A stale table that the route leaves as it is gets a route of its own.
    """
    left = [
        finding
        for finding in change_findings
        if finding.is_remembered and finding.subject in route.kept
    ]
    return [
        _advised(
            finding, _route_for(topology, live, [finding]) if finding in left else route, live.app
        )
        for finding in change_findings
    ]


def _advised(finding: ChangeFinding, route: ChangeRoute, app: str) -> ChangeFinding:
    if not finding.recomputes:
        return finding
    hint = rebuild_hint(app, finding.hint)
    if route.way == "reset":
        start = f"{finding.hint}. The" if finding.hint else "the"
        hint = f"{start} app cannot be rebuilt, because {route.obstacle}. To recompute, {RESET}"
    elif route.restarts_first:
        hint += (
            ". First run this code with the live version=, until its migrations and backfills end"
        )
    return replace(finding, hint=hint, command=route.command)


def _flawed_views(
    topology: Topology,
    live: Inventory,
    change_findings: Sequence[ChangeFinding],
    route: ChangeRoute,
    code: NewCode,
) -> list[FlawedView]:
    """The views that stay flawed on this route. One command serves all that only need a recompute."""

    def advise(stores: Sequence[str]) -> tuple[str, str]:
        wishes = [needs_recompute(store, "") for store in stores]
        wider = _route_for(topology, live, [*change_findings, *wishes])
        return _advised(wishes[0], wider, live.app).hint, wider.command

    return flawed_views(topology, code, route.kept, advise)


def _raised_hint(
    route: ChangeRoute, change_findings: Sequence[ChangeFinding], gaining: Sequence[str]
) -> str:
    """`gaining`: see `gaining_views`."""
    if not any(finding.code or finding.recomputes for finding in change_findings):
        if gaining and route.way == "rebuild":
            return f"after the rebuild, these views show only true rows: {', '.join(gaining)}"
        return (
            "no change was found that needs a rebuild: with the live version=, a restart is enough"
        )
    if route.way == "reset":
        return f"this change cannot be rebuilt: undo it, or go back to the live version=, {RESET}"
    return route.obstacle.hint if route.obstacle else "start the previous code if no worker runs"


def _other_costs(
    topology: Topology, live: Inventory, route: ChangeRoute, letters: int
) -> Iterator[str]:
    if route.way == "rebuild":
        yield from (
            f"{name} makes its calls again" for name in calls_in_rebuild(topology, route.kept)
        )
        yield from correction_gaps(topology, live, route.kept)
    elif route.way == "reset":
        yield "all steps are called again, and write their results again"
    if letters:
        effect = (
            "a reset drops those whose records it reads"
            if route.way == "reset"
            else "a replay needs their steps' names unchanged"
        )
        yield f"{plural(letters, 'open dead letter')}: {effect}"
