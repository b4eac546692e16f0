"""Plans `flowlog app rebuild`, `promote` and `rollback`, and refuses unsafe ones. It does no I/O.

A *rebuild* computes a new version's state beside the live one. The plan says which stores are copied
(*kept*) instead, and which input is read again.

A *letter* is a dead letter: a failed record that is kept in a topic, so that it can be replayed. The
*inventory* is what the app has on its cluster: its commits and its topics.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Literal

from flowlog.base.text_values import plural
from flowlog.errors import ConfigError
from flowlog.streams.control.checks.state_changes import event_problems, misread_inputs
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.control.resources.letters import refuse_unsent_commands
from flowlog.streams.errors import StateError
from flowlog.streams.migration_errors import not_migrated
from flowlog.streams.refusals import RESET, unfinished_reset
from flowlog.streams.stored.dead_letters import Letter
from flowlog.streams.stored.versions import DeferredRecord, MissedRange, Versions, role_of
from flowlog.streams.topology.analysis.upstream import looked_up_by
from flowlog.streams.topology.graph.names import (
    CRON_SUFFIX,
    WALL_TIMERS_SUFFIX,
    changelog_topic,
    definition_topic,
    name_and_version,
)
from flowlog.streams.topology.graph.nodes import MapNode
from flowlog.streams.topology.graph.sends import sent_topics
from flowlog.streams.topology.graph.wiring import is_delay
from flowlog.streams.topology.identity.definition import (
    Definition,
    compare,
    define,
    first_migration,
    is_narrowed,
)
from flowlog.streams.topology.identity.view_names import ViewNames
from flowlog.streams.topology.topology import (
    SubTopology,
    Topology,
    all_steps,
    internal_partition_counts,
)
from flowlog.streams.topology.upkeep.build_scope import kept_stores, steps_off

from .carried_letters import LetterCarrier
from .corrections import correction_gaps
from .rebuild_input import InputFacts, history_topics, input_gaps, refuse_gaps, refuse_split_keys
from .repeated_calls import calls_in_rebuild

WALL_CLOCK_HINT: Final = (
    "rebuild only tables that do not depend on that step, with --table. Or keep the version,"
    f" {RESET} (if its timers send commands, give each an id=, and pass --own-topics reread)"
)
KEEP_MS: Final = 86_400_000
DEFERRED_MAX: Final = 2_000
"""So many fit well into an entry of the version log."""

RebuildKind = Literal["rebuild", "promote", "rollback"]


@dataclass(frozen=True, slots=True, kw_only=True)
class RebuildOptions:
    """The options that the user has given for a rebuild, a promotion or a rollback.

    kind: a rebuild starts from nothing. The others go on from the version's own commits.
    tables: recompute only these, and what `kept_stores` adds; all if empty.
    holds: compare the versions, and do not switch.
    keep_ms: how long the replaced version is kept for a rollback.
    checks_connectors: false in `app.test()`, which must not open the real sinks and sources.
    """

    kind: RebuildKind = "rebuild"
    tables: Collection[str] = ()
    holds: bool = False
    keep_ms: int = KEEP_MS
    accepts_failures: bool = False
    accepts_missing_input: bool = False
    accepts_pending: bool = False
    accepts_stale_rows: bool = False
    checks_connectors: bool = True


@dataclass(frozen=True, slots=True)
class RebuildFacts:
    """The facts about an app's versions and their input from which a rebuild is planned.

    inventory, letters, state: of the live version. The letters are the open ones.
    followed: the topics that its workers read; empty if it has no workers.
    own: the inventory of the code's version.
    """

    versions: Versions
    inventory: Inventory
    followed: set[str]
    letters: Sequence[Letter]
    state: tuple[Path, ...]
    own: Inventory
    input: InputFacts


@dataclass(frozen=True, slots=True)
class RebuildPlan:
    """The plan of a rebuild: what it copies, reads again and later deletes.

    topics: of the live version, to be deleted some time after it has been replaced.
    state: the folders of its tables on this machine.
    new_sources: topics that only the new version reads: nothing is written for their older records.
    kept, deferred, missed: see `Versions`.
    reads: by topic, how many records it processes again, at most.
    repeated_calls: the steps that run again and that are async or use a resource.
    changed_ts: the topics whose `ts=` has changed.
    """

    app: str
    live: int
    version: int
    sources: tuple[str, ...]
    new_sources: tuple[str, ...]
    topics: tuple[str, ...]
    state: tuple[Path, ...]
    notes: tuple[str, ...]
    kept: tuple[str, ...] = ()
    deferred: tuple[DeferredRecord, ...] = ()
    reads: Mapping[str, int] = field(default_factory=dict)
    repeated_calls: tuple[str, ...] = ()
    missed: tuple[MissedRange, ...] = ()
    changed_ts: frozenset[str] = frozenset()


def plan_rebuild(topology: Topology, facts: RebuildFacts, options: RebuildOptions) -> RebuildPlan:
    """Plan a rebuild, a promotion or a rollback.

    Raises StateError if this app cannot be rebuilt, or not now; ConfigError for an unknown table.
    """
    versions = facts.versions
    inventory = facts.inventory
    followed = facts.followed
    app, version = name_and_version(topology.app)
    live = inventory.app
    if options.kind == "rebuild":
        _check_new_version(app, version, versions)
        kept = stores_to_keep(topology, inventory, options.tables)
    else:
        kept = (_kept_by_held if options.kind == "promote" else _kept_in_rollback)(topology, facts)
    if inventory.awaits_migration:
        raise not_migrated(inventory.app)
    check_handover(topology, inventory, kept)
    missed = () if options.kind == "rebuild" else versions.missed
    missed += tuple(facts.input.missed(history_topics(topology, kept)))
    carrier = checked_carrier(topology, inventory, kept, facts.letters, missed)
    stranded = carrier.stranded(facts.letters)
    deferred = versions.deferred if options.kind == "promote" else carrier.deferred(facts.letters)
    if len(deferred) > DEFERRED_MAX:
        raise StateError(
            f"{len(deferred):,} open dead letters would have to be left to replays; the limit is"
            f" {DEFERRED_MAX:,}",
            code="CANNOT_REBUILD",
            hint="replay or drop them first",
            try_command=f"flowlog dlq list {app} --step {deferred[0].step}",
        )
    refuse_split_keys(topology, kept, facts.input)
    gaps = list(input_gaps(topology, kept, facts.input))
    refuse_gaps(() if options.accepts_missing_input else gaps)
    if not followed:
        raise StateError(
            f"no worker of version {versions.live} of {app} is running",
            code="APP_NOT_RUNNING",
            hint="start one: it has to finish its in-flight work. Or recompute all tables"
            f" without it, and write all results again: keep the version, and run flowlog app reset {live}",
        )
    sources = set(topology.source_topics()) - topology.own_topics()
    shared = tuple(sorted(sources & followed))
    new = tuple(sorted(sources - followed))
    notes = [
        *gaps,
        *_notes(topology, new, facts, kept),
        *_letter_notes(len(stranded), len(deferred)),
    ]
    return RebuildPlan(
        app,
        versions.live,
        version,
        shared,
        new,
        tuple(sorted(inventory.named_topics)),
        facts.state,
        tuple(notes),
        tuple(sorted(kept)),
        deferred,
        {topic: facts.input.records_to_read(topic) for topic in history_topics(topology, kept)},
        calls_in_rebuild(topology, kept),
        missed,
        frozenset(
            change.detail
            for change in compare(inventory.definition, define(topology, {}))
            if change.kind == "time"
        ),
    )


def checked_carrier(
    topology: Topology,
    live: Inventory,
    kept: Collection[str],
    letters: Sequence[Letter],
    missed: Collection[MissedRange] = (),
) -> LetterCarrier:
    """The carrier for a rebuild's letters.

    Raises StateError if one of these open letters must be replayed or dropped before a rebuild.
    """
    carrier = LetterCarrier(topology, live.app, kept, missed, live.positions.values())
    carrier.refuse_backfilled(letters)
    refuse_unsent_commands(name_and_version(live.app).name, carrier.stranded(letters), "rebuild")
    return carrier


def _check_new_version(app: str, version: int, versions: Versions) -> None:
    if version == versions.live:
        raise StateError(
            f"version {version} of {app} is live already",
            code="VERSION_IS_LIVE",
            hint=f'give the new code a new version: fl.App("{app}", version={version + 1})',
        )
    if version < versions.live:
        role_of(app, version, versions.settled())


def stores_to_keep(topology: Topology, live: Inventory, tables: Collection[str]) -> frozenset[str]:
    """The stores that are copied when `--table` names these tables.

    A store that the live version lacks is computed too.
    """
    names = {node.name for _, node in topology.stores()}
    views = ViewNames(topology)  # A view that is a stream has only the stores of its parts.
    parts = {name for name in names if views.view_of(name) in tables}
    tables = {*tables, *parts} - ({*views.shown(parts)} - names)
    if unknown := sorted(set(tables) - names):
        raise ConfigError(
            f"the app has no table {unknown[0]!r}",
            hint=f"it has {', '.join(sorted(views.shown(names))) or 'none'}",
        )
    return kept_stores(topology, {*tables, *(names - live.tables)}) if tables else frozenset()


def _kept_by_held(topology: Topology, facts: RebuildFacts) -> frozenset[str]:
    app, version = name_and_version(topology.app)
    versions = facts.versions
    built = facts.own.definition
    now = define(topology, {})
    if versions.next != version or versions.is_rollback:
        reason = f"version {version} of {app} is not held; version {versions.live} is live"
    elif not facts.own.positions:
        reason = f"version {version} of {app} has no commits, or they have expired"
    elif any(compare(built, now)) or built.stores.keys() != now.stores.keys():
        reason = f"version {version} of {app} was built from other code"
    else:
        return frozenset(versions.kept)
    raise StateError(reason, code="VERSION_NOT_HELD", try_command="flowlog app rebuild APP")


def _kept_in_rollback(topology: Topology, facts: RebuildFacts) -> frozenset[str]:
    """The stores that a rollback copies back, which are those that were copied at the switch."""
    app, version = name_and_version(topology.app)
    previous = facts.versions.previous
    hint = f"give the earlier code version={facts.versions.live + 1}, and run flowlog app rebuild"
    if previous is None or not previous.until_ms:
        reason = f"{app} has no previous version to go back to"
    elif previous.version != version:
        reason = f"this is version {version} of {app}, but the previous one is {previous.version}"
        hint = f"give the code of version {previous.version}"
    elif previous.placement != topology.placement.number:
        reason = f"{app} has been repartitioned since version {version} was replaced"
    elif not facts.own.positions:
        reason = f"the offsets of version {version} of {app} have expired or were deleted"
    else:
        names = {node.name for _, node in topology.stores()}
        kept = kept_stores(topology, names.difference(previous.kept))
        if not (unfit := unfit_stores(topology, facts.inventory, kept)):
            return kept
        reason = f"the state of {min(unfit)} cannot be copied back: {unfit[min(unfit)]}"
    raise StateError(reason, code="CANNOT_ROLL_BACK", hint=hint)


def unfit_stores(topology: Topology, live: Inventory, kept: Collection[str]) -> dict[str, str]:
    """The kept stores that cannot take over the live version's rows, each with the reason."""
    old = live.definition
    new = define(topology, {})
    changes = compare(old, new)
    unfit = {
        change.store: "its type or its steps have changed"
        for change in changes
        if change.kind in ("form", "wiring", "row function")
    }
    unfit |= dict.fromkeys(set(kept) - live.tables, "the live version lacks it")
    for name in old.stores.keys() & new.stores.keys():
        if first_migration(old.stores[name], new.stores[name]):
            unfit[name] = "the live version has not run its migration"
        elif is_narrowed(old.stores[name], new.stores[name]):
            unfit.setdefault(name, "its type has changed")
    for position in live.positions.values():
        if position.scans:
            unfit |= dict.fromkeys(kept, "a migration or a backfill of the app is not complete")
        unfit |= {
            target: "its backfill is not complete"
            for backfill in position.backfills
            for target in backfill.targets
        }
    counts = live.partition_counts
    if kept and counts.keys() >= set(topology.source_topics()) - topology.own_topics():
        crons = {topic: 1 for topic in topology.own_topics() if topic.endswith(CRON_SUFFIX)}
        wanted = internal_partition_counts(topology, {**crons, **counts})
        for name in kept:
            if wanted[changelog_topic(topology.app, name)] != counts.get(
                changelog_topic(live.app, name)
            ):
                unfit.setdefault(name, "its number of partitions has changed")
    return {name: reason for name, reason in unfit.items() if name in kept}


def check_kept(topology: Topology, live: Inventory, kept: Collection[str]) -> None:
    """Raises StateError, CANNOT_REBUILD, if the live version's rows do not fit a kept store."""
    unfit = unfit_stores(topology, live, kept)
    if name := min(unfit, default=""):
        raise StateError(
            f"{name} cannot keep its state: {unfit[name]}",
            code="CANNOT_REBUILD",
            hint=f"recompute it too: run flowlog app rebuild with --table {name}",
        )


def check_handover(topology: Topology, inventory: Inventory, kept: Collection[str]) -> None:
    """Raises StateError if the live version, whose inventory this is, cannot hand over to this code."""
    live = inventory.app
    refuse(topology, kept)
    written = {topic for position in inventory.positions.values() for topic in position.own_inputs}
    off = steps_off(topology, kept)  # `VersionGuard` sees only what the running steps send.
    if any(None in sent_topics(sender) for node in off for sender in node.senders):
        for topic in sorted(written.intersection(history_topics(topology, kept))):
            raise reads_what_it_writes(topic)
    if inventory.is_resetting:
        raise unfinished_reset(live, inventory.moving_to)
    if any(node.name in inventory.lost_definitions for _, node in topology.stores()):
        raise StateError(
            f"{definition_topic(live)} lacks the live version's definition: it is unknown whether"
            " both versions emit their results at the same times",
            code="DEFINITION_LOST",
            hint="restart a worker of the live version, which writes it again",
        )
    _refuse_wall_timers(inventory.definition, name_and_version(live).version, kept)
    for problem in event_problems(topology, inventory.definition):
        raise problem
    check_same_timing(topology, inventory.definition)
    check_kept(topology, inventory, kept)


def _notes(
    topology: Topology, new_sources: Sequence[str], facts: RebuildFacts, kept: Collection[str]
) -> Iterator[str]:
    version = name_and_version(topology.app).version
    previous = facts.versions.previous
    if new_sources:
        yield (
            f"only version {version} reads {', '.join(new_sources)}:"
            " nothing is written for records that are there before the switch"
        )
    for change in compare(facts.inventory.definition, define(topology, {})):
        if change.store in kept:
            yield f"{change.store} has changed, and keeps its rows: the change applies to new records"
        if change.kind == "time":
            yield f"the ts= of {change.detail} has changed: the switch fails if {change.store} gets other times. In that case undo the change, or keep the version, {RESET}"
    yield from misread_inputs(topology, facts.inventory.definitions, history_topics(topology, kept))
    yield from replay_notes(topology, steps_off(topology, kept))
    yield from correction_gaps(topology, facts.inventory, kept)
    if previous and previous.until_ms and previous.version != version:
        yield f"version {previous.version} is deleted first, so no rollback can go back to it"


def replay_notes(topology: Topology, off: Collection[object] = ()) -> Iterator[str]:
    """Warnings of the steps that may treat an old record differently when they get it again.

    The steps in `off` get no old records.
    """
    for node in all_steps(topology):
        if node in off:
            continue
        if node.late_topic is not None:
            yield (
                f"records that were late for {node.public_name} may count now, although they stay in"
                f" {node.late_topic.name}: do not add those to its new results"
            )
        if not isinstance(node, MapNode) or node.is_as_of or node.history:
            continue
        for table in looked_up_by(node):
            yield (
                f"{node.name} has no history=, so it may join old records with today's rows of"
                f" {table.name}: earlier results change if those rows have changed"
            )


def _letter_notes(stranded: int, deferred: int) -> Iterator[str]:
    if stranded:
        yield f"{plural(stranded, 'open dead letter')} cannot be replayed after the switch"
    if deferred:
        yield f"the tables lack the records of {plural(deferred, 'open dead letter')} until a replay"


def refuse(topology: Topology, kept: Collection[str] = ()) -> None:
    """Raises StateError, CANNOT_REBUILD, for apps whose results cannot be handed over exactly."""
    if steps := [name for name in wall_clock_steps(topology) if name not in kept]:
        raise StateError(
            f"{steps[0]} has idle_close or wall-clock timers, or is a cron that feeds state or is"
            " merged: it is unknown which of their results the old version has written",
            code="CANNOT_REBUILD",
            hint=WALL_CLOCK_HINT,
        )
    if topology.patterns:
        pattern = topology.patterns[0]
        raise StateError(
            f"the topics that match {pattern.name} may change during a rebuild, and the two versions"
            " would then read different ones",
            code="CANNOT_REBUILD",
            hint=f"list the topics in the new version; or keep the version, {RESET}",
        )
    sent = {
        topic
        for node in all_steps(topology)
        for sender in node.senders
        for topic in sent_topics(sender)
    }
    both = topology.own_inputs() | {
        topic for topic in history_topics(topology, kept) if topic in sent
    }
    if both:
        raise reads_what_it_writes(min(both))


def _refuse_wall_timers(live: Definition, version: int, kept: Collection[str]) -> None:
    """Refuse to recompute a step that has wall-clock timers in the live version.

    Its workers would refuse too, but only after the new version has done all its work.
    """
    for store in live.stores:
        step = store.removesuffix(WALL_TIMERS_SUFFIX)
        if step != store and step in live.stores and store not in kept:
            raise StateError(
                f"in version {version}, {step} has wall-clock timers: it is unknown which of their"
                " results it has written",
                code="CANNOT_REBUILD",
                hint=WALL_CLOCK_HINT,
            )


def check_same_timing(topology: Topology, live: Definition) -> None:
    """Raises StateError, CANNOT_REBUILD, if the versions would emit a result at different times."""
    new = define(topology, {})
    for change in compare(live, new):
        if change.kind == "wiring" and is_delay(change.detail):
            instead = " and ".join(filter(is_delay, new.stores[change.store].wiring))
            difference = (
                f"{change.detail}, but the new one {f'has {instead}' if instead else 'does not'}"
            )
            raise StateError(
                f"the live version of {change.store} has {difference}: results around the switch"
                " would be written twice or never",
                code="CANNOT_REBUILD",
                hint="undo the change; or rename the step, if results around the switch may be missing or"
                f" repeated; or keep the version, {RESET}",
            )


def wall_clock_steps(topology: Topology) -> list[str]:
    """The steps with `idle_close` or wall-clock timers, except the crons that can be handed over."""
    return [
        node.name
        for sub_topology, node in topology.stores()
        if node.time.uses_wall_clock and not (node.is_clock and _is_alone(sub_topology))
    ]


def _is_alone(cron: SubTopology) -> bool:
    """Whether a cron has its task to itself, and writes no repartition topic.

    Then no state depends on earlier ticks, and the task's stream time is its last tick.
    """
    return len(cron.sources) == len(cron.stores) == 1 and not cron.writes


def reads_what_it_writes(topic: str) -> StateError:
    """The error for an app that reads its own output, which rules out a side-by-side rebuild."""
    return StateError(
        f"the app reads topic {topic} and writes it too: the new version would get the results of the"
        " old one there",
        code="CANNOT_REBUILD",
        hint="use the stream or table directly instead of its topic",
    )
