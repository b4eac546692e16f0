"""Decides whether a new version of an app can be built beside the live one. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flowlog.base.text_values import plural
from flowlog.streams.dead_letters import Letter
from flowlog.streams.errors import StateError
from flowlog.streams.refusals import unfinished_reset
from flowlog.streams.stored.versions import Versions, role_of
from flowlog.streams.topology.definition import Definition, compare, define
from flowlog.streams.topology.names import (
    WALL_TIMERS_SUFFIX,
    cron_topic,
    definition_topic,
    name_and_version,
)
from flowlog.streams.topology.nodes import CLOSES_AFTER, HOLDS_FOR
from flowlog.streams.topology.topology import SubTopology, Topology

from .inventory import Inventory
from .letters import refuse_unsent_commands
from .state_changes import event_problems

WALL_CLOCK_HINT: Final = (
    "to recompute all tables and write all results again, keep the version and reset the app."
    " If its timers send commands, give each an id=, and reset with --own-topics reread"
)


@dataclass(frozen=True, slots=True)
class RebuildFacts:
    """What a rebuild is planned from. All but `versions` is of the live version.

    followed: the topics that its workers read; empty if it has no workers.
    letters: its open dead letters.
    """

    versions: Versions
    inventory: Inventory
    followed: set[str]
    letters: Sequence[Letter]
    state: tuple[Path, ...]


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
    notes: tuple[str, ...]


def plan_rebuild(topology: Topology, facts: RebuildFacts) -> RebuildPlan:
    """Raises StateError if this app cannot be rebuilt, or not now."""
    versions, inventory, followed = facts.versions, facts.inventory, facts.followed
    (app, version), live = name_and_version(topology.app), inventory.app
    if version == versions.live:
        raise StateError(
            f"version {version} of {app} is live already",
            code="VERSION_IS_LIVE",
            hint=f'give the new code a new version: fl.App("{app}", version={version + 1})',
        )
    if version < versions.live:
        role_of(app, version, versions)
    refuse(topology)
    if inventory.is_resetting:
        raise unfinished_reset(live, inventory.moving_to)
    if inventory.has_first_format:
        raise StateError(
            f"the state of {live} is that of an earlier release, which cannot hand over",
            code="CANNOT_REBUILD",
            hint="run the live version with this release first",
        )
    if any(node.name in inventory.lost_definitions for _, node in topology.stores()):
        raise StateError(
            f"{definition_topic(live)} lacks the live version's definition: it is unknown whether"
            " both versions emit their results at the same times",
            code="DEFINITION_LOST",
            hint="restart a worker of the live version, which writes it again",
        )
    _refuse_wall_timers(inventory.definition, versions.live)
    for problem in event_problems(topology, inventory.definition):
        raise problem
    check_same_timing(topology, inventory.definition)
    refuse_unsent_commands(app, facts.letters, "rebuild")
    if not followed:
        raise StateError(
            f"no worker of version {versions.live} of {app} is running",
            code="APP_NOT_RUNNING",
            hint="start one: it has to finish its in-flight work. Or recompute all tables"
            f" without it, and write all results again: flowlog app reset {live}",
        )
    sources = set(topology.source_topics()) - own_topics(topology)
    shared, new = tuple(sorted(sources & followed)), tuple(sorted(sources - followed))
    topics, notes = tuple(sorted(inventory.named_topics)), tuple(_notes(topology, new, facts))
    return RebuildPlan(app, versions.live, version, shared, new, topics, facts.state, notes)


def own_topics(topology: Topology) -> set[str]:
    """The topics that belong to this version alone."""
    crons = {cron_topic(topology.app, node.name) for _, node in topology.stores() if node.is_clock}
    return crons | {topic.name for topic in topology.internal_topics}


def _notes(topology: Topology, new_sources: Sequence[str], facts: RebuildFacts) -> Iterator[str]:
    if new_sources:
        yield (
            f"only version {name_and_version(topology.app)[1]} reads {', '.join(new_sources)}:"
            " nothing is written for records that are there before the switch"
        )
    for _, step in topology.stores():
        if step.rebuild_warning:
            yield f"{step.name} {step.rebuild_warning}. Reset the app in that case"
    for sink in topology.connectors:
        if sink.kind == "sink" and sink.is_table:
            yield (
                f"sink {sink.name} gets only the rows that change after the switch: the others stay"
                " as they are, or missing. To write all rows, reset the app instead"
            )
    if facts.letters:
        yield f"{plural(len(facts.letters), 'open dead letter')} cannot be replayed after the switch"


def refuse(topology: Topology) -> None:
    """Raises StateError, CANNOT_REBUILD, for apps whose results cannot be handed over exactly."""
    if steps := wall_clock_steps(topology):
        raise StateError(
            f"{steps[0]} has idle_close or wall-clock timers, or is a cron that feeds state or is"
            " merged: it is unknown which of their results the old version has written",
            code="CANNOT_REBUILD",
            hint=WALL_CLOCK_HINT,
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
                hint=WALL_CLOCK_HINT,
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


def wall_clock_steps(topology: Topology) -> list[str]:
    """The steps with `idle_close` or wall-clock timers, except the crons that can be handed over."""
    return [
        node.name
        for sub_topology, node in topology.stores()
        if node.uses_wall_clock and not (node.is_clock and _is_alone(sub_topology))
    ]


def _is_alone(cron: SubTopology) -> bool:
    """Then no state depends on earlier ticks, and the task's stream time is its last tick."""
    return len(cron.sources) == len(cron.stores) == 1 and not cron.writes


def reads_what_it_writes(topic: str) -> StateError:
    """The error for an app that reads its own output, which rules out a side-by-side rebuild."""
    return StateError(
        f"the app reads topic {topic} and writes it too: the new version would get the results of the"
        " old one there",
        code="CANNOT_REBUILD",
        hint="use the stream or table directly instead of its topic",
    )
