"""Decides whether edited code needs a recompute, what that deletes, and what to ask first. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Final

from flowlog.base.text_values import plural
from flowlog.errors import FlowlogError
from flowlog.streams.connectors.clearing import TargetFacts
from flowlog.streams.control.checks.state_changes import event_problems
from flowlog.streams.control.commands.reset import ResetFacts, erasure_warning
from flowlog.streams.control.planning.change_plan import ChangePlan
from flowlog.streams.control.planning.rebuild_input import InputFacts, gaps_in
from flowlog.streams.control.planning.rebuild_plan import calling_steps
from flowlog.streams.topology.compile import all_steps
from flowlog.streams.topology.connectors import DeclaredSink, sink_topic
from flowlog.streams.topology.names import name_and_version
from flowlog.streams.topology.rekeying import skips_old_events
from flowlog.streams.topology.sends import sent_topics
from flowlog.streams.topology.step_digests import WHOLE_APP, part_of
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.view_names import ViewNames

from .code_record import CodeRecord
from .rereading import Reread

NOT_MENDED: Final = "NAME_TAKEN", "NOT_COPARTITIONED", "INPUT_GROWN", "APP_REPLACED"
"""A worker would refuse these after a recompute too."""


@dataclass(frozen=True, slots=True)
class Edit:
    """How the code differs from that which computed the state.

    record: with the outputs of the new code too.
    change: the plan of `flowlog app plan`.
    targets: of the sinks that can be cleared, by name.
    sink_ids: see `ClearableSink`.
    """

    topology: Topology
    digests: Mapping[str, str]
    record: CodeRecord
    change: ChangePlan
    targets: Mapping[str, TargetFacts]
    sink_ids: tuple[str, ...]

    @property
    def code_id(self) -> str:
        return sha256(repr(sorted(self.digests.items())).encode()).hexdigest()[:16]

    @property
    def differing(self) -> list[str]:
        """The parts that are changed, new or gone."""
        old, new = self.record.digests, self.digests
        return [name for name in {**new, **old} if old.get(name) != new.get(name)]

    @property
    def changed(self) -> list[str]:
        return [x for x in self.differing if x in self.digests and x in self.record.digests]

    @property
    def obstacle(self) -> FlowlogError | None:
        return next((x.error() for x in self.change.findings if x.code in NOT_MENDED), None)

    @property
    def reason(self) -> str:
        """Why the state is not that of a fresh run; "" if it is, or if the code migrates it."""
        if self.change.can_start and any(one.action == "migrate" for one in self.change.parts):
            return ""
        old, new = self.record.digests, self.digests
        for names, one, several in (
            (self.changed, "has changed", "have changed"),
            ([x for x in self.differing if x not in old], "is new", "are new"),
            ([x for x in self.differing if x not in new], "is gone", "are gone"),
        ):
            if shown := self._shown(names):
                return f"{listed(shown)} {several if shown[1:] else one}"
        if self.record.begun:
            return "the last recompute was interrupted"
        found = (x for x in self.change.findings if x.recomputes or x.code == "STORE_RENAMED")
        return next((one.message for one in found), "")

    @property
    def may_keep_state(self) -> bool:
        """Whether the stored rows stay right, as when a step is removed, or added with a backfill."""
        is_fine = self.change.can_start and not (self.changed or self.record.begun)
        return is_fine and not any(
            x.recomputes or x.subject in self._sinks for x in self.change.findings
        )

    @property
    def _sinks(self) -> set[str]:
        return {one.name for one in sinks_of(self.topology)}

    def _shown(self, parts: Sequence[str]) -> list[str]:
        """Without the steps that only write a sink's topic."""
        hidden = {f"step {one.topic.name}" for one in sinks_of(self.topology) if one.owns_topic}
        names = [one for one in parts if one not in hidden] or parts
        names = ["the app" if one == WHOLE_APP else one.removeprefix("step ") for one in names]
        return ViewNames(self.topology).shown(names)


@dataclass(frozen=True, slots=True)
class RecomputeFacts:
    """What the cluster and the sources say.

    input: also that of sinks.
    rereads: of the sources whose topics are filled anew, by name.
    shared_topics: those of these topics, and of the outputs, that others may have written too.
    """

    edit: Edit
    reset: ResetFacts
    input: InputFacts
    rereads: Mapping[str, Reread]
    shared_topics: Collection[str]


@dataclass(frozen=True, slots=True)
class RecomputePlan:
    """What a recompute does beyond a reset.

    topics: it deletes these outputs, and these topics of connectors and aggregates.
    outputs: those of them that the user reads.
    cleared: the sinks whose targets it empties.
    inputs: the topics that are kept and read again.
    risks: what the user must agree to. Each completes the sentence "Recomputing would".
    notes: where the result will differ from that of a fresh run.
    """

    topics: frozenset[str]
    outputs: tuple[str, ...]
    cleared: tuple[DeclaredSink, ...]
    inputs: tuple[str, ...]
    risks: tuple[str, ...]
    notes: tuple[str, ...]


def plan_recompute(facts: RecomputeFacts) -> RecomputePlan:
    edit, topology, existing = (
        facts.edit,
        facts.edit.topology,
        facts.reset.inventory.partition_counts,
    )
    again, once = written_topics(topology)
    outputs = rewritten_topics(topology)
    topics = outputs | _misread_events(facts)
    sources = [one for one in topology.connectors if one.kind == "source"]
    topics |= {
        x for one in sources if one.name in facts.rereads for x in (one.name, one.positions_topic)
    }
    refilled = [one for one in sinks_of(topology) if _is_refilled(one, edit, topics)]
    kept = {one.info.description for one in sinks_of(topology) if one not in refilled}
    cleared = [
        one
        for one in refilled
        if (target := edit.targets.get(one.name))
        and not (target.is_shared or one.info.description in kept)
    ]
    topics |= {one.topic.name for one in cleared if one.owns_topic}
    app = name_and_version(topology.app)[0]
    gone = edit.record.sinks.keys() - {one.name for one in sinks_of(topology)}
    topics |= {sink_topic(app, name) for name in gone} & set(edit.record.sinks.values())
    risks = [*_lost_input(facts, topics, cleared), *_lost_state(facts)]
    risks += _lost_outputs(facts, cleared)
    if any(one.end for one in facts.reset.ranges.values()) or facts.reset.inventory.positions:
        risks += _repeats(facts, again & {None, *once}, [x for x in refilled if x not in cleared])
    notes = [
        f"topic {one.name} keeps the records that its source gave before the edit"
        for one in sources
        if part_of(one) in edit.changed and one.name not in facts.rereads
    ]
    notes += [
        f"{one.info.description} keeps rows from elsewhere, such as those of a run with other data"
        for one in cleared
        if (target := edit.targets[one.name]).has_other_rows and target.keeps_other_rows
    ]
    return RecomputePlan(
        frozenset(topics),
        tuple(sorted(outputs & existing.keys())),
        tuple(cleared),
        tuple(sorted((_read_topics(topology) & existing.keys()) - topics)),
        () if edit.record.begun == edit.code_id else tuple(dict.fromkeys(risks)),
        tuple(notes),
    )


def sinks_of(topology: Topology) -> list[DeclaredSink]:
    return [one for one in topology.connectors if isinstance(one, DeclaredSink)]


def written_topics(topology: Topology) -> tuple[set[str | None], set[str | None]]:
    """The output topics that get their results again after a reset, and those that do not.

    None stands for the topics that only a running function knows.
    """
    again, once = set[str | None](), set[str | None]()
    for node in all_steps(topology):
        names: set[str | None] = {x.name for x in (node.written_topic, node.late_topic) if x}
        names.update(topic for one in node.senders for topic in sent_topics(one))
        (once if skips_old_events(node) else again).update(names)
    others = {name for one in topology.aggregate_topics() for name in one} | topology.own_topics()
    others |= {x.topic.name for x in topology.connectors if x.kind == "source" or x.owns_topic}
    return again - others, once - others - {None}


def rewritten_topics(topology: Topology) -> set[str]:
    """The output topics that a recompute deletes."""
    again, once = written_topics(topology)
    return {one for one in again - once if one is not None}


def repeated_calls(topology: Topology) -> Sequence[str]:
    """The steps that would call other systems again for old input."""
    return calling_steps(topology, {x for x in all_steps(topology) if skips_old_events(x)})


def listed(names: Sequence[str], most: int = 3) -> str:
    """As in "a, b and c", or "a, b and 2 more"."""
    if len(names) > most:
        names = [*names[: most - 1], f"{len(names) - most + 1} more"]
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))


def _read_topics(topology: Topology) -> set[str]:
    """An aggregate's state comes from its events, so its commands are not among them."""
    read = {*topology.source_topics(), *(one.topic.name for one in topology.global_tables)}
    decided = {x for one in topology.aggregate_topics() for x in (one.commands, one.outcomes)}
    return (read | topology.irreplaceable_topics()) - topology.own_topics() - decided


def _is_refilled(sink: DeclaredSink, edit: Edit, deleted: Collection[str]) -> bool:
    if sink.owns_topic:
        return sink.repeats_after_reset
    return sink.topic.name in deleted or (
        part_of(sink) in edit.changed and sink.name in edit.targets
    )


def _misread_events(facts: RecomputeFacts) -> set[str]:
    """The topics of the aggregates, if the code cannot read their events."""
    topology = facts.edit.topology
    if not any(event_problems(topology, facts.reset.inventory.definition)):
        return set()
    return topology.irreplaceable_topics().union(*topology.aggregate_topics())


def _lost_input(
    facts: RecomputeFacts, deleted: Collection[str], cleared: Sequence[DeclaredSink]
) -> Iterator[str]:
    ranges = {part: one for part, one in facts.input.ranges.items() if part.topic not in deleted}
    kept = replace(facts.input, ranges=ranges)
    topology = facts.edit.topology
    global_tables = {one.topic.name for one in topology.global_tables}
    for gap in gaps_in(topology, sorted(_read_topics(topology) - global_tables), kept):
        yield f"lack input: {gap}"
    for sink in (one for one in cleared if not one.owns_topic):
        if any(kept.missed([sink.topic.name])) or "compact" in kept.policies.get(
            sink.topic.name, ""
        ):
            yield f"lose the rows of sink {sink.name} whose records are gone from {sink.topic.name}"
    for name, one in facts.rereads.items():
        if one.gone:
            yield f"lose the records of {listed(one.gone)}, which source {name} no longer finds"
        elif (count := one.held_count - len(one.rows)) > 0:
            yield f"lose {plural(count, 'record')} of {name} that its source does not give again"


def _lost_state(facts: RecomputeFacts) -> Iterator[str]:
    topology, inventory = facts.edit.topology, facts.reset.inventory
    if steps := facts.edit.record.wall_clock if inventory.positions else ():
        yield f"lose the results of {listed(steps)} that depend on the wall clock"
    for problem in event_problems(topology, inventory.definition):
        yield f"delete all events of {listed(list(topology.aggregates()))}, because {problem}"
    if warning := erasure_warning(facts.reset):
        yield f"bring erased data back: {warning}"


def _lost_outputs(facts: RecomputeFacts, cleared: Sequence[DeclaredSink]) -> Iterator[str]:
    edit = facts.edit
    for topic in sorted(facts.shared_topics):
        yield f"delete topic {topic}, which has records that another program may have written"
    for sink in cleared:
        target = sink.info.description
        if not edit.targets[sink.name].is_local:
            yield f"delete the rows of {target}, which is on another machine"
        elif not edit.record.outputs[target]:
            yield f"delete the rows of {target}, of which some were there before this app's data"


def _repeats(
    facts: RecomputeFacts, topics: Collection[str | None], sinks: Sequence[DeclaredSink]
) -> Iterator[str]:
    topology = facts.edit.topology
    if steps := repeated_calls(topology):
        yield f"make the calls of {listed(steps)} again, once in a trial and once for the results"
    for sink in sinks:
        yield f"write all results to {sink.info.description} again"
    for name in sorted(one or "the topics that a step chooses as it runs" for one in topics):
        yield f"write results to {name} a second time"
    positions = facts.reset.inventory.positions.values()
    if senders := sorted({name for one in positions for name in one.command_senders}):
        yield f"send the commands of {listed(senders)} again"
