"""Decides whether edited code or changed files need a recompute, what that deletes, and what to ask first. Pure.

A *recompute* deletes an app's state after its code or files have changed, and processes the input again.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from hashlib import sha256
from typing import Final

from flowlog.base.text_values import listed, plural
from flowlog.errors import FlowlogError
from flowlog.streams.connectors.clearing import ClearableSink, TargetFacts
from flowlog.streams.control.checks.state_changes import event_problems
from flowlog.streams.control.commands.reset import ResetFacts
from flowlog.streams.control.planning.change_plan import ChangePlan
from flowlog.streams.control.planning.rebuild_input import InputFacts, gaps_in
from flowlog.streams.control.planning.repeated_calls import calls_after_reset
from flowlog.streams.stored.kept_results import KeptResults
from flowlog.streams.topology.analysis.upstream import Upstream, written_by
from flowlog.streams.topology.graph.connectors import DeclaredConnector, DeclaredSink, sink_topic
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.graph.walks import skips_old_events, steps_from
from flowlog.streams.topology.identity.step_digests import PATTERN, WHOLE_APP, part_of, parts_of
from flowlog.streams.topology.identity.view_names import ViewNames
from flowlog.streams.topology.topology import Topology, all_steps
from flowlog.streams.topology.upkeep.build_scope import steps_left_out

from .code_record import CodeRecord
from .input_changes import InputChanges, have_changed, shown_path
from .rereading import Reread

NOT_MENDED: Final = "NAME_TAKEN", "NOT_COPARTITIONED", "INPUT_GROWN", "APP_REPLACED"
"""A worker would refuse these after a recompute too."""


@dataclass(frozen=True, slots=True)
class Edit:
    """The difference between the app's present code and that which computed its state.

    record: with the outputs of the new code too.
    change: the plan of `flowlog app plan`.
    targets: of the sinks that can be cleared, by name.
    sink_ids: see `ClearableSink`.
    inputs: how its files differ.
    is_comparable: false if another version of flowlog or Python has made the record's digests.
    """

    topology: Topology
    digests: Mapping[str, str]
    record: CodeRecord
    change: ChangePlan
    targets: Mapping[str, TargetFacts]
    sink_ids: tuple[str, ...]
    inputs: InputChanges = field(default_factory=InputChanges)
    is_comparable: bool = True

    @property
    def code_id(self) -> str:
        return sha256(repr(sorted(self.digests.items())).encode()).hexdigest()[:16]

    @property
    def differing(self) -> list[str]:
        """The parts that are changed, new or gone, except for `edited_connectors`."""
        old = self.record.digests
        new = self.digests
        inert = map(part_of, self.edited_connectors)
        differing = {name: None for name in {**new, **old} if old.get(name) != new.get(name)}
        for name in inert:
            del differing[name]
        return list(differing)

    @property
    def edited_connectors(self) -> list[DeclaredConnector]:
        """The edited sources that cannot be read again, and the edited sinks that cannot be emptied."""
        old = self.record.digests
        new = self.digests
        return [
            connector
            for connector in self.topology.connectors
            if old.get(part_of(connector), new[part_of(connector)]) != new[part_of(connector)]
            if not (
                connector.info.can_reread
                if connector.kind == "source"
                else isinstance(connector.sink, ClearableSink)
            )
        ]

    @property
    def changed(self) -> list[str]:
        return [
            part for part in self.differing if part in self.digests and part in self.record.digests
        ]

    @property
    def obstacle(self) -> FlowlogError | None:
        return next(
            (finding.error() for finding in self.change.findings if finding.code in NOT_MENDED),
            None,
        )

    @property
    def reason(self) -> str:
        """Why the state is not that of a fresh run; "" if it is."""
        code_reason = self.code_reason
        if code_reason and self.has_only_other_imported_files:
            code_reason = have_changed(self.inputs.code_files.imported)
        return ", and ".join(filter(None, (self.inputs.reason, code_reason)))

    @property
    def code_reason(self) -> str:
        """Why the state does not fit the code; "" if it does, or if the code migrates it."""
        if self._is_migration:
            return ""
        old = self.record.digests
        new = self.digests
        if self.differing and not self.is_comparable:
            return "flowlog or Python was upgraded, so an edit would not show"
        for names, singular_text, plural_text in (
            (self.changed, "has changed", "have changed"),
            ([part for part in self.differing if part not in old], "is new", "are new"),
            ([part for part in self.differing if part not in new], "is gone", "are gone"),
        ):
            if shown := self._shown(names):
                return f"{listed(shown)} {plural_text if shown[1:] else singular_text}"
        if self.record.begun:
            return "the last recompute was interrupted"
        findings = (
            finding
            for finding in self.change.findings
            if finding.recomputes or finding.code == "STORE_RENAMED"
        )
        return next((finding.message for finding in findings), "")

    @property
    def may_keep_state(self) -> bool:
        """Whether the stored rows stay right, as when a step is removed, or added with a backfill."""
        return self._can_go_on and not (self.changed and self.is_comparable)

    @property
    def has_only_other_patterns(self) -> bool:
        """Whether the same code reads other files."""
        return self._can_go_on and all(part.endswith(PATTERN) for part in self.changed)

    @property
    def has_only_other_imported_files(self) -> bool:
        """Whether the same code has got other constants from files outside the project."""
        return self._can_go_on and bool(self.inputs.code_files.imported)

    @property
    def _can_go_on(self) -> bool:
        is_doubted = any(
            finding.recomputes or finding.subject in self._sinks for finding in self.change.findings
        )
        return self.change.can_start and not (self.record.begun or is_doubted)

    @property
    def _is_migration(self) -> bool:
        """Whether the code migrates tables, and changes only steps before or behind them."""
        names = {part.name for part in self.change.parts if part.action == "migrate"}
        if not (names and self.change.can_start):
            return False
        steps = all_steps(self.topology)
        tables = [node for _, node in self.topology.stores() if node.name in names]
        related = Upstream(self.topology).of(tables).union(*map(steps_from, tables))
        others = {step.name for step in steps} - {step.name for step in related}
        return not (
            tables and self.is_comparable and {f"step {name}" for name in others} & {*self.changed}
        )

    @property
    def _sinks(self) -> set[str]:
        return {sink.name for sink in sinks_of(self.topology)}

    def _shown(self, parts: Sequence[str]) -> list[str]:
        """The user's names for these parts, without the steps that only write a sink's topic."""
        hidden = {f"step {sink.topic.name}" for sink in sinks_of(self.topology) if sink.owns_topic}
        app = name_and_version(self.topology.app).name
        hidden |= {f"step {sink_topic(app, name)}" for name in self.record.sinks}
        parts = list(dict.fromkeys(part.removesuffix(PATTERN) for part in parts))
        names = [part for part in parts if part not in hidden] or parts
        names = ["the app" if name == WHOLE_APP else name.removeprefix("step ") for name in names]
        return ViewNames(self.topology).shown(self.record.views.get(name, name) for name in names)


@dataclass(frozen=True, slots=True)
class RecomputeFacts:
    """The input for planning a recompute: the edit, and the state of the cluster and the sources.

    input: also that of sinks.
    rereads: of the sources whose topics are filled anew, by name.
    shared_topics: those of these topics, and of the outputs, that others may have written too.
    kept: the outputs that no change has reached.
    is_run: the user has started a run, and has not merely saved a file.
    """

    edit: Edit
    reset: ResetFacts
    input: InputFacts
    rereads: Mapping[str, Reread]
    shared_topics: Collection[str]
    kept: KeptResults | None = None
    is_run: bool = False


@dataclass(frozen=True, slots=True)
class RecomputePlan:
    """The plan of a recompute: what it does beyond a reset.

    topics: it deletes these outputs, and these topics of connectors and aggregates.
    outputs: those of them that the user reads.
    cleared: the sinks whose rows it replaces.
    inputs: the topics that are kept and read again.
    risks: what the user must agree to. Each completes the sentence "Recomputing would".
    notes: warnings, such as where the result will differ from that of a fresh run.
    """

    topics: frozenset[str]
    outputs: tuple[str, ...]
    cleared: tuple[DeclaredSink, ...]
    inputs: tuple[str, ...]
    risks: tuple[str, ...]
    notes: tuple[str, ...]
    kept: KeptResults | None = None


def plan_recompute(facts: RecomputeFacts) -> RecomputePlan:
    edit = facts.edit
    topology = facts.edit.topology
    existing = facts.reset.inventory.partition_counts
    again, once = written_topics(topology)
    unreached = set(facts.kept.topics if facts.kept else ())
    outputs = rewritten_topics(topology) - unreached
    topics = outputs | _misread_events(facts)
    sources = [connector for connector in topology.connectors if connector.kind == "source"]
    topics |= {
        topic
        for source in sources
        if source.name in facts.rereads
        for topic in (source.name, source.positions_topic)
    }
    refilled = [sink for sink in sinks_of(topology) if _is_refilled(sink, edit, topics, unreached)]
    kept = {sink.info.description for sink in sinks_of(topology) if sink not in refilled}
    cleared = [
        sink
        for sink in refilled
        if (target := edit.targets.get(sink.name))
        and not (target.is_shared or sink.info.description in kept)
    ]
    topics |= {sink.topic.name for sink in cleared if sink.owns_topic}
    app = name_and_version(topology.app).name
    gone = edit.record.sinks.keys() - {sink.name for sink in sinks_of(topology)}
    topics |= {sink_topic(app, name) for name in gone} & set(edit.record.sinks.values())
    risks = [*_lost_input(facts, topics, cleared), *_lost_state(facts)]
    risks += _lost_outputs(facts, cleared)
    if (
        any(offsets.end for offsets in facts.reset.ranges.values())
        or facts.reset.inventory.positions
    ):
        repeated = (again & {None, *once}) - unreached
        risks += _repeats(facts, repeated, [sink for sink in refilled if sink not in cleared])
    notes = [
        kept_records(source)
        for source in sources
        if {*parts_of(source)} & {*edit.changed} and source.name not in facts.rereads
    ]
    notes += [
        f"{sink.info.description} keeps rows from elsewhere, such as those of a run with other data"
        for sink in cleared
        if (target := edit.targets[sink.name]).has_other_rows and target.keeps_other_rows
    ]
    if late := edit.inputs.late_names:
        notes.append(
            f"with a longer grace=, {listed(late)} would take such rows without a recompute"
        )
    return RecomputePlan(
        frozenset(topics),
        tuple(sorted(outputs & existing.keys())),
        tuple(cleared),
        tuple(sorted((_read_topics(topology) & existing.keys()) - topics)),
        () if edit.record.begun == edit.code_id else tuple(dict.fromkeys(risks)),
        tuple(notes),
        facts.kept,
    )


def kept_records(source: DeclaredConnector) -> str:
    return f"topic {source.name} keeps the records that its source gave before the edit"


def added_rows(sink: DeclaredSink, count: int) -> str:
    """The risk of deleting rows that others have added, worded to follow "Recomputing would"."""
    return f"delete {plural(count, 'row')} of {sink.info.description} that flowlog has not written"


def sinks_of(topology: Topology) -> list[DeclaredSink]:
    return [connector for connector in topology.connectors if isinstance(connector, DeclaredSink)]


def written_topics(topology: Topology) -> tuple[set[str | None], set[str | None]]:
    """The output topics that get their results again after a reset, and those that do not.

    None stands for the topics that only a running function knows.
    """
    again = set[str | None]()
    once = set[str | None]()
    for node in all_steps(topology):
        (once if skips_old_events(node) else again).update(written_by(node))
    others = {
        name for aggregate in topology.aggregate_topics() for name in aggregate
    } | topology.own_topics()
    others |= {
        connector.topic.name
        for connector in topology.connectors
        if connector.kind == "source" or connector.owns_topic
    }
    return again - others, once - others - {None}


def rewritten_topics(topology: Topology) -> set[str]:
    """The output topics that a recompute deletes."""
    again, once = written_topics(topology)
    return {topic for topic in again - once if topic is not None}


def repeated_calls(topology: Topology, kept: KeptResults | None = None) -> Sequence[str]:
    """The steps that would call other systems again for old input."""
    return calls_after_reset(topology, steps_left_out(topology, kept.steps if kept else ()))


def _read_topics(topology: Topology) -> set[str]:
    """The topics that a recompute reads again.

    An aggregate's state comes from its events, so its commands are not among them.
    """
    read = {*topology.source_topics(), *(table.topic.name for table in topology.global_tables)}
    decided = {
        topic
        for aggregate in topology.aggregate_topics()
        for topic in (aggregate.commands, aggregate.outcomes)
    }
    return (read | topology.irreplaceable_topics()) - topology.own_topics() - decided


def _is_refilled(
    sink: DeclaredSink, edit: Edit, deleted: Collection[str], unreached: Collection[str]
) -> bool:
    if sink.owns_topic:
        return sink.repeats_after_reset and sink.topic.name not in unreached
    if (target := edit.targets.get(sink.name)) is None:
        return sink.topic.name in deleted
    is_renamed = sink.name not in edit.record.sinks and target.has_own_offsets
    return sink.topic.name in deleted or part_of(sink) in edit.changed or is_renamed


def _misread_events(facts: RecomputeFacts) -> set[str]:
    """The topics of the aggregates, if the code cannot read their events."""
    topology = facts.edit.topology
    if not any(event_problems(topology, facts.reset.inventory.definition)):
        return set()
    return topology.irreplaceable_topics().union(*topology.aggregate_topics())


def _lost_input(
    facts: RecomputeFacts, deleted: Collection[str], cleared: Sequence[DeclaredSink]
) -> Iterator[str]:
    ranges = {
        part: offsets for part, offsets in facts.input.ranges.items() if part.topic not in deleted
    }
    kept = replace(facts.input, ranges=ranges)
    topology = facts.edit.topology
    global_tables = {table.topic.name for table in topology.global_tables}
    for gap in gaps_in(topology, sorted(_read_topics(topology) - global_tables), kept):
        yield f"lack input: {gap}"
    for sink in (sink for sink in cleared if not sink.owns_topic):
        if any(kept.missed([sink.topic.name])) or "compact" in kept.policies.get(
            sink.topic.name, ""
        ):
            yield f"lose the rows of sink {sink.name} whose records are gone from {sink.topic.name}"
    for name, reread in facts.rereads.items():
        if reread.gone:
            yield f"lose the records of {listed([*map(shown_path, reread.gone)])}, which source {name} no longer finds"
        elif (count := reread.lost_count) > 0:
            yield f"lose {plural(count, 'record')} of {name} that its source does not give again"


def _lost_state(facts: RecomputeFacts) -> Iterator[str]:
    topology = facts.edit.topology
    inventory = facts.reset.inventory
    if steps := facts.edit.record.wall_clock if inventory.positions else ():
        yield f"lose the results of {listed(steps)} that depend on the wall clock"
    for problem in event_problems(topology, inventory.definition):
        yield f"delete all events of {listed(list(topology.aggregates()))}, because {problem}"


def _lost_outputs(facts: RecomputeFacts, cleared: Sequence[DeclaredSink]) -> Iterator[str]:
    edit = facts.edit
    for topic in sorted(facts.shared_topics):
        yield f"delete topic {topic}, which has records that another program may have written"
    for sink in cleared:
        target = sink.info.description
        if count := edit.targets[sink.name].added_count:
            yield added_rows(sink, count)
        elif not (edit.targets[sink.name].is_local or facts.is_run):
            yield f"delete the rows of {target}, which is on another machine"
        elif not edit.record.outputs[target]:
            yield f"delete the rows of {target}, of which some were there before this app's data"


def _repeats(
    facts: RecomputeFacts, topics: Collection[str | None], sinks: Sequence[DeclaredSink]
) -> Iterator[str]:
    topology = facts.edit.topology
    if steps := repeated_calls(topology, facts.kept):
        twice = "" if facts.is_run else ", once in a trial and once for the results"
        yield f"make the calls of {listed(steps)} again{twice}"
    for sink in sinks:
        yield f"write all results to {sink.info.description} again"
    for name in sorted(topic or "the topics that a step chooses as it runs" for topic in topics):
        yield f"write results to {name} a second time"
    positions = facts.reset.inventory.positions.values()
    if senders := sorted({name for position in positions for name in position.command_senders}):
        yield f"send the commands of {listed(senders)} again"
