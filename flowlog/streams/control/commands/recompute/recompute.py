"""Brings an app's state in line with edited code, on a cluster where one worker runs it.

The plan of `flowlog app plan` and the steps' digests say whether the state is out of date. The new code
is first tried on a copy of the input. Then a reset deletes the state, and with it the earlier results,
so the next worker finds what a first run would find. See docs/decisions/0211-recompute-on-save.md.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, Literal

from msgspec import structs

from flowlog.errors import FlowlogError
from flowlog.streams.connectors.clearing import ClearableSink, TargetFacts
from flowlog.streams.control.commands.reset import (
    ResetFacts,
    apply_reset,
    plan_reset,
    survey_reset,
)
from flowlog.streams.control.creating import ids_of
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.logs.matches import with_current_matches
from flowlog.streams.control.logs.placement_log import as_placed
from flowlog.streams.control.planning.change_survey import survey_change
from flowlog.streams.control.planning.rebuild_input import InputFacts, survey_input
from flowlog.streams.control.resources.connector_runs import outside_errors, outside_run
from flowlog.streams.control.resources.letters import READ_AGAIN, AppLetters, refuse_unsent_commands
from flowlog.streams.control.resources.sink_starts import sink_id
from flowlog.streams.ports import Admin
from flowlog.streams.topology.connectors import DeclaredSink, DeclaredSource
from flowlog.streams.topology.names import application_id, name_and_version
from flowlog.streams.topology.step_digests import part_of, step_digests
from flowlog.streams.topology.topology import Topology

from .code_record import CodeRecord, RecordFile
from .recompute_plan import (
    Edit,
    RecomputeFacts,
    RecomputePlan,
    plan_recompute,
    rewritten_topics,
    sinks_of,
)
from .rereading import Reread, reread

LEAVE_S: Final = 60.0
"""A worker that was killed stays in its group until its session has timed out."""
POLL_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class Decision:
    """What becomes of the state.

    action: "restart" if the state fits the code, and "keep" if it stays although it does not.
    reason: see `Edit.reason`.
    """

    action: Literal["restart", "keep", "recompute"]
    reason: str = ""
    plan: RecomputePlan | None = None
    rereads: Mapping[str, Reread] | None = None


class Recompute:
    """One look at edited code. Nothing changes before `apply`, so the earlier code may still run."""

    def __init__(
        self,
        admin: Admin,
        code: Topology,
        *,
        record_dir: Path,
        state_dir: Path | None = None,
        earlier_ids: Collection[str] = (),
    ) -> None:
        """Raises ClientError if the cluster is away, and ConnectorError if a sink's target is.

        `earlier_ids`: those of the sinks of earlier data, whose rows count as the app's own.
        """
        digests = step_digests(code)
        self._admin, self._state_dir = admin, state_dir
        self._topology = topology = with_current_matches(admin, as_placed(admin, code))
        name = name_and_version(code.app)[0]
        self._file = RecordFile(record_dir, name)
        versions = VersionLog(admin, name).refresh()
        self._live = application_id(name, versions.live)
        self._is_switching = bool(versions.next)
        record = self._file.read() or self._as_computed(CodeRecord(), digests)
        topics = {**record.sinks, **{one.name: one.topic.name for one in sinks_of(topology)}}
        ids = ids_of(admin, set(topics.values()) & admin.partition_counts().keys())
        now = (sink_id(name, sink, ids[topic]) for sink, topic in topics.items() if topic in ids)
        self._sink_ids = tuple(sorted({*record.sink_ids, *earlier_ids, *now}))
        record = structs.replace(record, outputs=self._with_new_outputs(record.outputs))
        self.edit = Edit(
            topology, digests, record, survey_change(admin, topology), {}, self._sink_ids
        )

    def decide(self, agrees: Callable[[str, Collection[str]], bool], *, is_save: bool) -> Decision:
        """Ask if something would be lost or repeated.

        Args:
            agrees: gets the reason and the risks.
            is_save: do not ask again about code for which the state was kept.

        Raises:
            FlowlogError: the code cannot run, either after a recompute or on the state that is kept.
        """
        edit = self.edit
        if edit.obstacle is not None:
            raise edit.obstacle
        if not edit.reason or self._is_switching:
            return Decision("restart")
        if is_save and edit.record.declined == edit.code_id and edit.change.can_start:
            return Decision("keep", edit.reason)
        facts = self._survey()
        plan = plan_recompute(facts)
        if plan.risks and edit.may_keep_state:
            return Decision("restart")
        if plan.risks and not agrees(edit.reason, plan.risks):
            return Decision("keep", edit.reason, plan, facts.rereads)
        refuse_unsent_commands(self._live, facts.reset.letters, "reset")
        return Decision("recompute", edit.reason, plan, facts.rereads)

    def apply(self, decision: Decision) -> None:
        """Call it once the earlier worker has stopped. If it is interrupted, the next look goes on."""
        edit, record = self.edit, self.edit.record
        computed = self._as_computed(record, edit.digests)
        mixed = structs.replace(
            computed,
            digests={**edit.digests, **dict.fromkeys(edit.differing, "")},
            wall_clock=tuple(sorted({*record.wall_clock, *computed.wall_clock})),
            sinks={**record.sinks, **computed.sinks},
            sink_ids=edit.sink_ids,
            begun=record.begun,
        )
        if decision.action != "recompute":
            kept = structs.replace(mixed, declined=edit.code_id)
            self._file.write(kept if decision.action == "keep" else computed)
            return
        plan = decision.plan
        assert plan is not None, "a recompute has a plan"
        reset = plan_reset(self._facts_without_workers(plan), "reread")
        reset = replace(
            reset,
            topics=tuple(sorted({*reset.topics, *plan.topics})),
            cleared=tuple(one for one in reset.cleared if one.topic not in plan.topics),
        )
        steps = [partial(self._clear, one) for one in plan.cleared]
        steps.append(
            partial(
                self._drop_letters, {*(decision.rereads or ()), *(x.name for x in plan.cleared)}
            )
        )
        self._file.write(structs.replace(mixed, begun=edit.code_id))
        apply_reset(self._admin, reset, steps)
        emptied = (one.info.description for one in plan.cleared)
        outputs = record.outputs | dict.fromkeys(emptied, True)
        self._file.write(structs.replace(computed, outputs=outputs, sink_ids=edit.sink_ids))

    def _as_computed(self, record: CodeRecord, digests: Mapping[str, str]) -> CodeRecord:
        """The record of state that is the result of this code."""
        return CodeRecord(
            dict(digests),
            tuple(node.name for _, node in self._topology.stores() if node.uses_wall_clock),
            record.outputs,
            {one.name: one.topic.name for one in sinks_of(self._topology)},
            record.sink_ids,
        )

    def _with_new_outputs(self, known: Mapping[str, bool]) -> dict[str, bool]:
        """Only now can it be told whether a target holds more than the app's results."""
        found = dict(known)
        for sink in (one for one in sinks_of(self._topology) if one.info.description not in known):
            try:
                target = describe_target(self._admin, sink, self._sink_ids)
            except FlowlogError:  # The worker waits for the target, or says what is wrong.
                target = None
            found[sink.info.description] = target is not None and not target.loses_other_rows
        return found

    def _survey(self) -> RecomputeFacts:
        admin, topology = self._admin, self._topology
        targets = {
            x.name: facts
            for x in sinks_of(topology)
            if (facts := describe_target(admin, x, self._sink_ids))
        }
        edit, reset = replace(self.edit, targets=targets), self._survey_reset()
        held = survey_input(admin, topology, resumes=False)
        more = {one.topic.name for one in topology.connectors} - held.policies.keys()
        held = replace(
            held,
            ranges={**held.ranges, **admin.offset_ranges(admin.partitions(more))},
            policies={x: admin.topic_settings(x).get("cleanup.policy", "") for x in more}
            | dict(held.policies),
        )
        sources = [one for one in topology.connectors if isinstance(one, DeclaredSource)]
        # A source that starts over would bring erased keys back.
        stale = [one for one in sources if self._is_stale(one, held) and not reset.erased_count]
        rereads = {one.name: reread(admin, one) for one in stale}
        own = {topology.app, self._live, *(one.group for one in sources)}
        shared = {x for x in (*rewritten_topics(topology), *rereads) if admin.writers(x) - own}
        return RecomputeFacts(edit, reset, held, rereads, shared)

    def _is_stale(self, source: DeclaredSource, held: InputFacts) -> bool:
        """Whether its topic lacks what the source would give now."""
        is_other = part_of(source) in self.edit.differing or any(held.missed([source.name]))
        return source.info.can_reread and is_other

    def _survey_reset(self) -> ResetFacts:
        """After a higher `version=`, the state is that of the live version."""
        is_live = self._topology.app == self._live or not self._admin.positions(self._live)
        app, topology = (self._topology.app, self._topology) if is_live else (self._live, None)
        return survey_reset(self._admin, app, topology, state_dir=self._state_dir)

    def _facts_without_workers(self, plan: RecomputePlan) -> ResetFacts:
        clock, groups = self._admin.clock, [self._live, *(one.group for one in plan.cleared)]
        end_s = clock.monotonic_s() + LEAVE_S
        while any(map(self._admin.members, groups)) and clock.monotonic_s() < end_s:
            clock.sleep(POLL_S)
        facts = self._survey_reset()
        if plan.topics.isdisjoint(self._topology.irreplaceable_topics()):
            return facts
        # The events go too, so they need not fit the code.
        return replace(facts, inventory=replace(facts.inventory, definitions=()))

    def _clear(self, sink: DeclaredSink) -> None:
        assert isinstance(sink.sink, ClearableSink), sink.name
        with outside_errors(sink):
            sink.sink.clear_target(outside_run(self._admin, sink)[1], self._sink_ids, may_drop=True)
        if self._admin.commits(sink.group):
            self._admin.delete_group(sink.group)

    def _drop_letters(self, connectors: Collection[str]) -> None:
        """Those of connectors that start over: a replay would write their rows twice."""
        store = AppLetters(self._admin, self._live, self._topology)
        letters = [one for one in store.read() if one.step in connectors and not one.is_settled]
        store.ask(letters, "dropped", READ_AGAIN)


def describe_target(
    admin: Admin, sink: DeclaredSink, own_ids: Collection[str]
) -> TargetFacts | None:
    """None if the sink cannot clear it. Raises ConnectorError if it is away."""
    if not isinstance(sink.sink, ClearableSink):
        return None
    with outside_errors(sink):
        return sink.sink.describe_target(outside_run(admin, sink)[1], own_ids)
