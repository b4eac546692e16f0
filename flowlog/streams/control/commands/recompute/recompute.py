"""For `flowlog dev` and `flowlog run`: resets an app whose code or input files have changed.

The plan of `flowlog app plan`, hashes (digests) of the steps' code, and the sources say whether the
state is out of date.
A reset then deletes the state, and with it the earlier results that the change reaches, so the next
worker finds what a first run would find. See docs/decisions/0211-recompute-on-save.md.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, Literal

from msgspec import structs

from flowlog.base.version import __version__
from flowlog.errors import FlowlogError
from flowlog.streams.connectors.clearing import ClearableSink, TargetFacts
from flowlog.streams.control.checks.stale_tables import OTHER_DEPENDENCIES
from flowlog.streams.control.commands.forget.rewriting import writers_of
from flowlog.streams.control.commands.reset import (
    ResetFacts,
    ResetPlan,
    apply_reset,
    plan_reset,
    survey_reset,
)
from flowlog.streams.control.creating import ids_of
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.logs.connector_log import note_recompute
from flowlog.streams.control.logs.matches import with_current_matches
from flowlog.streams.control.logs.placement_log import as_placed
from flowlog.streams.control.planning.change_survey import survey_change
from flowlog.streams.control.planning.rebuild_input import InputFacts, survey_input
from flowlog.streams.control.resources.connector_runs import outside_errors, outside_run
from flowlog.streams.control.resources.letters import (
    READ_AGAIN,
    AppLetters,
    refuse_unsent_commands,
    steps_owing_commands,
)
from flowlog.streams.control.resources.sink_starts import sink_id
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.stored.kept_results import KeptResults
from flowlog.streams.topology.graph.connectors import DeclaredSink, DeclaredSource
from flowlog.streams.topology.graph.names import application_id, name_and_version
from flowlog.streams.topology.identity.step_digests import StepDigests, parts_of
from flowlog.streams.topology.identity.view_names import ViewNames
from flowlog.streams.topology.topology import Topology
from flowlog.streams.topology.upkeep.build_scope import steps_left_out

from .code_record import CodeRecord, RecordFile
from .input_changes import CodeFileChanges, have_changed, late_steps, survey_changes
from .kept_outlets import Outlet, find_kept, outlets_of
from .recompute_plan import (
    Edit,
    RecomputeFacts,
    RecomputePlan,
    added_rows,
    plan_recompute,
    rewritten_topics,
    sinks_of,
)
from .rereading import Reread, reread
from .withdrawals import Withdrawals

LEAVE_S: Final = 60.0
"""A worker that was killed stays in its group until its session has timed out."""
POLL_S: Final = 0.1
_VERSIONS: Final = f"flowlog {__version__}, Python {sys.version_info[0]}.{sys.version_info[1]}"


@dataclass(frozen=True, slots=True)
class Decision:
    """The decision whether to keep or recompute an app's state.

    action: "restart" if the state fits the code, and "keep" if it stays although it does not.
    reason: see `Edit.reason`.
    is_optional: the state is kept without a question, because a worker would go on with such a change.
    ignored_files: the changed files outside the project, for which the results are not recomputed.
    warning: says so, if there are any.
    """

    action: Literal["restart", "keep", "recompute"]
    reason: str = ""
    plan: RecomputePlan | None = None
    rereads: Mapping[str, Reread] | None = None
    is_optional: bool = False
    ignored_files: Sequence[str] = ()
    warning: str = ""


class Recompute:
    """The procedure that compares the state with code and files, and recomputes it if need be.

    Nothing changes before `apply`, so a worker may still run.
    """

    def __init__(
        self,
        admin: Admin,
        code: Topology,
        *,
        record_dir: Path,
        state_dir: Path | None = None,
        earlier_ids: Collection[str] = (),
        digests: StepDigests | None = None,
        code_files: Callable[[bool], CodeFileChanges] = lambda is_edited: CodeFileChanges(),
        is_run: bool = False,
    ) -> None:
        """Survey the cluster, the files and the targets.

        Raises ClientError if the cluster is away, and ConnectorError if a sink's target is.

        Args:
            earlier_ids: those of the sinks of earlier data, whose rows count as the app's own.
            digests: of the code, if it has run since they were made.
            code_files: it is told whether a digest differs.
            is_run: no trial follows.
        """
        digests = digests or StepDigests(code)
        self._admin = admin
        self._state_dir = state_dir
        self._is_run = is_run
        self._topology = topology = with_current_matches(admin, as_placed(admin, code))
        self._outlets = outlets_of(topology, digests)
        name = name_and_version(code.app).name
        self._file = RecordFile(record_dir, name)
        self._withdrawals = Withdrawals(record_dir, name)
        self._withdrawn = self._withdrawals.read()
        versions = VersionLog(admin, name).refresh()
        self._live = application_id(name, versions.live)
        self._is_switching = bool(versions.next)
        stored = self._file.read()
        record = stored or self._as_computed(CodeRecord(), digests.parts)
        topics = {**record.sinks, **{sink.name: sink.topic.name for sink in sinks_of(topology)}}
        ids = ids_of(admin, set(topics.values()) & admin.partition_counts().keys())
        now = (sink_id(name, sink, ids[topic]) for sink, topic in topics.items() if topic in ids)
        self._sink_ids = tuple(sorted({*record.sink_ids, *earlier_ids, *now}))
        targets = {sink.name: sink.info.description for sink in sinks_of(topology)}
        record = structs.replace(
            record,
            outputs=self._with_new_outputs(record.outputs),
            replacing=dict(record.replacing.items() & targets.items()),
        )
        change = survey_change(admin, topology)
        is_comparable = record.digested_by == _VERSIONS
        if (
            stored is not None
        ):  # Its digests have the values of constants, so a new spelling is no edit.
            findings = [
                finding
                for finding in change.findings
                if finding.stale_because != OTHER_DEPENDENCIES
            ]
            change = replace(change, findings=findings)
        edit = Edit(topology, digests.parts, record, change, {}, self._sink_ids)
        inputs = survey_changes(
            admin, topology, code_files(bool(edit.differing)), self._withdrawn, record_dir.parent
        )
        self.edit = replace(edit, inputs=inputs, is_comparable=is_comparable)

    def decide(
        self,
        agrees: Callable[[str, Collection[str]], bool],
        *,
        is_save: bool,
        asks_always: bool = False,
    ) -> Decision:
        """Decide what becomes of the state, and ask if something would be lost or repeated.

        Args:
            agrees: gets the reason and the risks.
            is_save: do not ask again about code for which the state was kept.
            asks_always: ask also where a worker would go on.

        Raises:
            FlowlogError: the code cannot run, either after a recompute or on the state that is kept.
        """
        if self.edit.obstacle is not None:
            raise self.edit.obstacle
        paths = self.edit.inputs.code_files.outside
        risks = self._ignore_outside_files_if_risky(asks_always=asks_always)
        decision = self._decide(agrees, is_save=is_save, asks_always=asks_always)
        recomputes_all = decision.action == "recompute" and decision.plan and not decision.plan.kept
        if not risks or recomputes_all:
            return decision
        warning = (
            f"{have_changed(paths)} outside the project, and recomputing would {'; '.join(risks)},"
            " so the earlier results stay as they are"
        )
        return replace(decision, ignored_files=paths, warning=warning)

    def _ignore_outside_files_if_risky(self, *, asks_always: bool) -> Sequence[str]:
        """Take the files outside the project out of `edit`, if a recompute has risks; return those.

        Consent to another change does not extend to these files, so that a renewed token never
        widens a recompute.
        """
        edit = self.edit
        files = self.edit.inputs.code_files
        without = replace(edit, inputs=replace(edit.inputs, code_files=replace(files, outside=())))
        if not files.outside or self._is_switching or (asks_always and not without.reason):
            return ()
        facts = self._survey()
        risks = plan_recompute(facts).risks
        if steps_owing_commands(facts.reset.letters):
            risks += ("lose the commands that open dead letters have yet to send",)
        if risks:
            self.edit = without
        return risks

    def _decide(
        self, agrees: Callable[[str, Collection[str]], bool], *, is_save: bool, asks_always: bool
    ) -> Decision:
        edit = self.edit
        inputs = self.edit.inputs
        if not edit.reason or self._is_switching:
            return Decision("restart")
        is_declined = is_save and edit.record.declined == edit.code_id and edit.change.can_start
        if is_declined and not (inputs.reason or self._is_run or edit.record.lacking_files):
            return Decision("keep", edit.reason)
        facts = self._survey()
        plan = plan_recompute(facts)
        is_code_fine = not edit.code_reason or edit.may_keep_state
        if plan.risks and is_code_fine and edit.is_comparable and not inputs.reason:
            return Decision("restart")
        # A pattern such as f"in/{today}/*" differs from run to run without any edit.
        is_code_fine = is_code_fine or (self._is_run and edit.has_only_other_patterns)
        is_code_fine = is_code_fine or edit.has_only_other_imported_files
        is_optional = (is_code_fine or is_declined) and not (inputs.has_corrections or asks_always)
        if plan.risks and (is_optional or not agrees(edit.reason, plan.risks)):
            return Decision("keep", edit.reason, plan, facts.rereads, is_optional)
        refuse_unsent_commands(self._live, facts.reset.letters, "reset")
        return Decision("recompute", edit.reason, plan, facts.rereads)

    def decide_again(
        self, decision: Decision, agrees: Callable[[str, Collection[str]], bool]
    ) -> Decision:
        """Check a decision once the earlier worker has stopped, and each output's progress is known."""
        if decision.action != "recompute" or decision.plan is None or decision.plan.kept is None:
            return decision
        self._wait_for_workers(())
        self._note_finished_recompute()
        inputs = replace(self.edit.inputs, late_steps=late_steps(self._admin, self._topology))
        self.edit = replace(self.edit, inputs=inputs)
        plan = plan_recompute(self._survey(decision.rereads))
        risks = [risk for risk in plan.risks if risk not in decision.plan.risks]
        is_agreed = not risks or agrees(decision.reason, risks)
        return replace(decision, action="recompute" if is_agreed else "keep", plan=plan)

    def added_since_consent(self, decision: Decision) -> list[str]:
        """The risks of replacing the targets of an earlier recompute that has not ended."""
        plan = decision.plan if decision.action == "recompute" else None
        waiting = (
            sink for sink in sinks_of(self._topology) if sink.name in self.edit.record.replacing
        )
        return [
            added_rows(sink, target.added_count)
            for sink in waiting
            if not (plan and plan.risks and sink in plan.cleared)
            if (target := describe_target(self._admin, sink, self._sink_ids)) and target.added_count
        ]

    def apply(self, decision: Decision) -> None:
        """Carry out a decision, once the earlier worker has stopped.

        If this is interrupted, the next `Recompute` goes on with it.
        """
        self._note_finished_recompute()
        edit = self.edit
        record = self.edit.record
        computed = self._as_computed(record, edit.digests)
        mixed = structs.replace(
            computed,
            digests={**edit.digests, **dict.fromkeys(edit.differing, "")},
            wall_clock=tuple(sorted({*record.wall_clock, *computed.wall_clock})),
            sinks={**record.sinks, **computed.sinks},
            views={**record.views, **computed.views},
            sink_ids=edit.sink_ids,
            begun=record.begun,
            lineages={name: outlet.lineage for name, outlet in self._unchanged().items()},
        )
        if decision.action != "recompute":
            is_mixed = decision.action == "keep" and edit.code_reason and not edit.may_keep_state
            written = structs.replace(mixed, declined=edit.code_id) if is_mixed else computed
            written = structs.replace(
                written,
                lineages=mixed.lineages,
                accepted=edit.inputs.unread_names,
                accepts_late=bool(edit.inputs.late_steps),
                lacking_files=tuple(filter(edit.inputs.lacks_files, decision.rereads or ())),
            )
            if decision.action == "restart":  # Any withdrawn files are back.
                self._withdrawals.remove(self._withdrawn)
            self._write_record(written)
            return
        plan = decision.plan
        assert plan is not None, "a recompute has a plan"
        replacing = record.replacing | {sink.name: sink.info.description for sink in plan.cleared}
        pending = {"kept": plan.kept, "replacing": replacing, "sink_ids": edit.sink_ids}
        reset = self._plan_reset(plan)
        steps = [partial(self._forget_offsets, sink) for sink in plan.cleared]
        started_over = {*(decision.rereads or ()), *(sink.name for sink in plan.cleared)}
        steps.append(partial(self._drop_letters, started_over))
        self._write_record(structs.replace(mixed, begun=edit.code_id, **pending))
        apply_reset(self._admin, reset, steps)
        self._withdrawals.remove(self._withdrawn)
        emptied = (sink.info.description for sink in plan.cleared)
        outputs = record.outputs | dict.fromkeys(emptied, True)
        self._write_record(structs.replace(computed, outputs=outputs, **pending))

    def _note_finished_recompute(self) -> None:
        """Read the record again, since the earlier worker may have ended a recompute meanwhile."""
        record = self.edit.record
        now = self._file.read() or record
        replacing = dict(record.replacing.items() & now.replacing.items())
        record = structs.replace(record, kept=now.kept, replacing=replacing)
        self.edit = replace(self.edit, record=record)

    def _write_record(self, record: CodeRecord) -> None:
        """Write the record. The next worker's staged outputs replace the targets, and other workers keep out."""
        note_recompute(self._admin, self._live, is_done=not (record.kept or record.replacing))
        self._file.write(record)

    def _plan_reset(self, plan: RecomputePlan) -> ResetPlan:
        facts = self._facts_without_workers(plan)
        reset = plan_reset(facts, "reread")
        kept = plan.kept or KeptResults((), (), {}, {})
        left_alone = {*plan.topics, *kept.topics}
        return replace(
            reset,
            topics=tuple(sorted({*reset.topics, *plan.topics})),
            cleared=tuple(output for output in reset.cleared if output.topic not in left_alone),
            # With offsets, the worker does not warn that it writes the kept topics again.
            offsets={
                part: offsets.start
                for part, offsets in facts.ranges.items()
                if part.topic in kept.offsets
            },
            kept_topics=kept.topics,
            kept_steps={step.name for step in steps_left_out(self._topology, kept.steps)},
        )

    def _as_computed(self, record: CodeRecord, digests: Mapping[str, str]) -> CodeRecord:
        """The record of state that is the result of this code."""
        views = ViewNames(self._topology)
        steps = (part.removeprefix("step ") for part in digests)
        return CodeRecord(
            dict(digests),
            tuple(node.name for _, node in self._topology.stores() if node.time.uses_wall_clock),
            record.outputs,
            {sink.name: sink.topic.name for sink in sinks_of(self._topology)},
            record.sink_ids,
            digested_by=_VERSIONS,
            lineages={name: outlet.lineage for name, outlet in self._outlets.items()},
            kept=record.kept,
            replacing=record.replacing,
            views={step: view for step in steps if (view := views.view_of(step))},
        )

    def _unchanged(self) -> dict[str, Outlet]:
        """The outlets that no edit, no change of a file and no late row has reached."""
        edit = self.edit
        doubted = {finding.subject for finding in edit.change.findings if finding.recomputes}
        is_unexplained = doubted and not edit.differing
        has_other_files = edit.inputs.code_files.inside or edit.inputs.code_files.outside
        if has_other_files or is_unexplained or (edit.record.begun and not edit.record.kept):
            return {}
        return {
            name: outlet
            for name, outlet in self._outlets.items()
            if edit.record.lineages.get(name) == outlet.lineage
            if outlet.steps.isdisjoint(edit.inputs.late_steps)
            if outlet.topics.isdisjoint(edit.inputs.pressing)
        }

    def _with_new_outputs(self, known: Mapping[str, bool]) -> dict[str, bool]:
        """Add the new sinks' targets to `CodeRecord.outputs`.

        Only now can it be told whether a target holds more than the app's results.
        """
        outputs = dict(known)
        for sink in (
            sink for sink in sinks_of(self._topology) if sink.info.description not in known
        ):
            try:
                target = describe_target(self._admin, sink, self._sink_ids)
            except FlowlogError:  # The worker waits for the target, or says what is wrong.
                target = None
            outputs[sink.info.description] = target is not None and not target.loses_other_rows
        return outputs

    def _survey(self, rereads: Mapping[str, Reread] | None = None) -> RecomputeFacts:
        admin = self._admin
        topology = self._topology
        targets = {
            sink.name: facts
            for sink in sinks_of(topology)
            if (facts := describe_target(admin, sink, self._sink_ids))
        }
        edit = replace(self.edit, targets=targets)
        reset = self._survey_reset()
        held = survey_input(admin, topology, resumes=False)
        more = {connector.topic.name for connector in topology.connectors} - held.policies.keys()
        held = replace(
            held,
            ranges={**held.ranges, **admin.offset_ranges(admin.partitions(more))},
            policies={
                topic: admin.topic_settings(topic).get("cleanup.policy", "") for topic in more
            }
            | dict(held.policies),
        )
        sources = [
            connector for connector in topology.connectors if isinstance(connector, DeclaredSource)
        ]
        if rereads is None:
            stale = [source for source in sources if self._is_stale(source, held, reset)]
            rereads = {
                source.name: reread(
                    admin,
                    source,
                    edit.inputs.found.get(source.name, ()),
                    keeps_rows=not self._is_run,
                )
                for source in stale
            }
        changed = {*rereads, *edit.inputs.pressing}
        kept = find_kept(admin, topology, self._unchanged(), changed, edit.record.kept)
        own = {topology.app, self._live, *(source.group for source in sources)}
        deleted = {*rewritten_topics(topology), *rereads} - {*(kept.topics if kept else ())}
        shared = {topic for topic in deleted if writers_of(admin, topology.app, topic) - own}
        return RecomputeFacts(edit, reset, held, rereads, shared, kept, self._is_run)

    def _is_stale(self, source: DeclaredSource, held: InputFacts, reset: ResetFacts) -> bool:
        """Whether a source has to start over, because its topic lacks what it would give now."""
        edit = self.edit
        if reset.erased_count:  # That would bring erased keys back.
            if edit.inputs.takes_rows_back(source.name):
                raise StateError(
                    f"{edit.inputs.reason}, but reading the files of {source.name} again would bring"
                    " erased keys back",
                    code="CANNOT_RESYNC",
                    hint="restore the file; or remove the erased keys from all files, and start with"
                    " a new data folder",
                )
            return False
        is_edited = edit.is_comparable and not {*parts_of(source)}.isdisjoint(edit.differing)
        is_other = is_edited or any(held.missed([source.name]))
        return source.info.can_reread and (is_other or edit.inputs.needs_reread(source.name))

    def _survey_reset(self) -> ResetFacts:
        """Gather the facts for a reset.

        After a higher `version=`, the state is that of the live version.
        """
        is_live = self._topology.app == self._live or not self._admin.positions(self._live)
        app, topology = (self._topology.app, self._topology) if is_live else (self._live, None)
        return survey_reset(self._admin, app, topology, state_dir=self._state_dir)

    def _wait_for_workers(self, sinks: Iterable[DeclaredSink]) -> None:
        clock = self._admin.clock
        groups = [self._live, *(sink.group for sink in sinks)]
        end_s = clock.monotonic_s() + LEAVE_S
        while any(map(self._admin.members, groups)) and clock.monotonic_s() < end_s:
            clock.sleep(POLL_S)

    def _facts_without_workers(self, plan: RecomputePlan) -> ResetFacts:
        self._wait_for_workers(plan.cleared)
        facts = self._survey_reset()
        if plan.topics.isdisjoint(self._topology.irreplaceable_topics()):
            return facts
        # The events go too, so they need not fit the code.
        return replace(facts, inventory=replace(facts.inventory, definitions=()))

    def _forget_offsets(self, sink: DeclaredSink) -> None:
        if self._admin.commits(sink.group):
            self._admin.delete_group(sink.group)

    def _drop_letters(self, connectors: Collection[str]) -> None:
        """Drop the letters of connectors that start over: a replay would write their rows twice."""
        store = AppLetters(self._admin, self._live, self._topology)
        letters = [
            letter for letter in store.read() if letter.step in connectors and not letter.is_settled
        ]
        store.ask(letters, "dropped", READ_AGAIN)


def describe_target(
    admin: Admin, sink: DeclaredSink, own_ids: Collection[str]
) -> TargetFacts | None:
    """Ask a sink about its target.

    Returns None if the sink cannot clear it. Raises ConnectorError if it cannot be reached.
    """
    if not isinstance(sink.sink, ClearableSink):
        return None
    with outside_errors(sink):
        return sink.sink.describe_target(outside_run(admin, sink)[1], own_ids)
