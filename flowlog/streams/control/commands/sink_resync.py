"""`flowlog sink resync` repairs a sink: it writes its target anew, or lets it go on after a gap.

A sink's *target* is the table, file or other system that it writes to. A target's *position* is an
offset plus a *generation*, which grows with each repair or replay of the sink.

The command moves the target's positions to a new generation, and the workers write the rows. A worker
that is writing meanwhile finds another position in the target, and starts again from there.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial

from flowlog.client.offsets import Partition
from flowlog.streams.connectors.postponing import PostponingWriter
from flowlog.streams.connectors.protocols import RepairableWriter, SinkBatch, SinkRow, SinkWriter
from flowlog.streams.connectors.referenced import tables_referring_to
from flowlog.streams.control.checks.doubled_rows import has_rows_of_other_data
from flowlog.streams.control.checks.returned_sinks import lacks_output
from flowlog.streams.control.commands.forget.forget_plan import is_affected
from flowlog.streams.control.creating import ids_of
from flowlog.streams.control.logs.app_logs import VersionLog, read_definitions
from flowlog.streams.control.logs.connector_log import ConnectorLog, SinkMoved, SinkReplay
from flowlog.streams.control.logs.erasure_log import ErasureLog
from flowlog.streams.control.logs.resync import request_resyncs, wait_for_resyncs
from flowlog.streams.control.resources.connector_runs import outside_errors
from flowlog.streams.control.resources.sink_starts import (
    SinkPartition,
    read_sink_commits,
    run_of,
    start_of,
    survey_sink,
)
from flowlog.streams.control.waiting import Patience, Report, wait_for_workers
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.stored.resyncs import Resync
from flowlog.streams.stored.sink_positions import GENERATION_SIZE, position_of
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.names import application_id
from flowlog.streams.topology.identity.definition import output_topics

from .driver import PlannedCommand


@dataclass(frozen=True, slots=True)
class SinkRepairFacts:
    """The facts about a sink, its topic and its target from which a resync is planned.

    app: the application id of the live version.
    can_empty: the sink can delete the target's rows, and no other sink has written any.
    erased_ends: the topic's end offsets after each erasure in the sink's table.
    referring: the tables that have foreign keys to the target.
    was_absent: the code that the workers ran last does not have this table's sink.
    has_earlier_rows: the app has appended to the target from another cluster or data folder.
    """

    sink: DeclaredSink
    app: str
    topic_id: str
    partitions: Sequence[SinkPartition]
    is_compacted: bool
    can_empty: bool
    has_workers: bool
    erased_ends: Sequence[Mapping[int, int]] = ()
    referring: Sequence[str] = ()
    was_absent: bool = False
    has_earlier_rows: bool = False


@dataclass(frozen=True, slots=True)
class SinkRepair:
    """The plan of a sink's resync.

    empties: it deletes all rows of the target.
    table: the table whose rows are written again; "" for a stream.
    gaps: what may stay wrong in the target.
    """

    facts: SinkRepairFacts
    move: SinkMoved
    empties: bool
    table: str
    gaps: Sequence[str]

    @property
    def may_lack_windows(self) -> bool:
        """Whether windows may have expired while the app ran without the sink.

        Those are in neither its topic nor its table.
        """
        table = self.facts.sink.table
        return self.facts.was_absent and bool(table and (table.window or table.window_of_rows))


def prepare_sink_resync(
    admin: Admin, sink: DeclaredSink, report: Report, **options: bool
) -> PlannedCommand[SinkRepair, SinkRepair]:
    """Plan a sink's resync, with the `options` of `plan_repair`.

    Applying it returns what was done, and waits for the workers if any run.
    """

    def apply(_shown: SinkRepair) -> SinkRepair:
        with outside_errors(sink), open_for_repair(admin, sink) as (writer, facts):
            plan = plan_repair(facts, **options)  # Time has passed.
            requests = apply_repair(admin, writer, plan)
        if facts.has_workers:
            _wait(admin, plan, requests, report)
        return plan

    with outside_errors(sink), open_for_repair(admin, sink) as (_, facts):
        return PlannedCommand(plan_repair(facts, **options), apply)


@contextmanager
def open_for_repair(
    admin: Admin, sink: DeclaredSink
) -> Iterator[tuple[SinkWriter, SinkRepairFacts]]:
    """Open the target, and ask it and the cluster where the sink stands."""
    topic = sink.topic.name
    topic_id = ids_of(admin, [topic])[topic]
    numbers = [part.number for part in admin.partitions([topic])]
    erasures = ErasureLog(admin, sink.app).read()
    live = application_id(sink.app, VersionLog(admin, sink.app).refresh().live)
    last = read_definitions(admin, live)[-1:] if sink.table and sink.owns_topic else ()
    with sink.sink.open(replace(run_of(sink, topic_id, numbers), is_resync=True)) as writer:
        facts = SinkRepairFacts(
            sink,
            live,
            topic_id,
            survey_sink(admin, sink, writer, topic_id, numbers),
            is_compacted="compact" in admin.topic_settings(topic).get("cleanup.policy", ""),
            can_empty=isinstance(writer, RepairableWriter) and writer.may_start_over(),
            has_workers=bool(admin.members(sink.group)),
            erased_ends=[
                ends
                for request, ends in erasures.cuts_in(topic, topic_id)
                if sink.table and is_affected(sink.table, request.tables)
            ],
            referring=tables_referring_to(writer),
            was_absent=any(lacks_output(definition.stores.values(), topic) for definition in last),
            has_earlier_rows=has_rows_of_other_data(admin, sink, writer, topic_id),
        )
        yield writer, facts


def plan_repair(
    facts: SinkRepairFacts, *, accepts_gap: bool = False, is_emptied: bool = False
) -> SinkRepair:
    """Decide how a sink's target is repaired. `is_emptied`: the user has deleted the target's rows.

    Raises:
        StateError: CANNOT_RESYNC; the target would lack rows, or have some twice.
    """
    sink = facts.sink
    parts = facts.partitions
    table = sink.table if sink.table and output_topics(sink.table) else None
    now = {part.number: start_of(sink, part) for part in parts}
    gaps = [start.problem for start in now.values() if start.problem]
    is_blank = all(part.keeps_positions and part.position is None for part in parts)
    if facts.has_earlier_rows:
        is_blank = False
        gaps.append(
            "the target has rows from other data, so input that is read again is there twice"
        )
    starts_over = is_emptied or (not accepts_gap and (facts.can_empty or is_blank))
    if not starts_over:
        # A table's target that has had every delete only needs the rows.
        if not accepts_gap and (table is None or gaps or any(part.reset for part in parts)):
            reason = "cannot delete the rows that its target has"
            if facts.referring:
                reason += f": through foreign keys, that could change {', '.join(facts.referring)}"
            elif facts.has_earlier_rows:
                reason += ": some were written from another cluster, data folder or topic"
            raise _not_empty(sink, reason)
        starts = {
            number: start.commit.offset
            for number, start in now.items()
            if start.problem or facts.has_earlier_rows
        }
        _refuse_skipped_erasures(facts, starts)
    elif facts.has_workers and not facts.can_empty and table is None:
        raise _not_empty(sink, "is running, so its target may not be empty any more")
    elif table is not None and table.window is None and table.window_of_rows is None:
        starts = {part.number: part.held.end for part in parts}
        gaps = []
    else:  # A table's expired windows are only in the kept results.
        starts = {part.number: max(part.first_offset, part.held.start) for part in parts}
        if (gaps := list(_missing_results(facts))) and not accepts_gap:
            raise _not_kept(sink, gaps[0])
    move = SinkMoved(
        sink.topic.name,
        facts.topic_id,
        {part.number: part.held.end for part in parts},
        sink.name,
        1 + max(map(_last_generation, parts)),
        starts,
        {number: start.commit.offset for number, start in now.items() if start.is_fork},
        {} if starts_over else {number: now[number].commit.generation for number in starts},
        after_absence=facts.was_absent,
    )
    return SinkRepair(
        facts, move, starts_over and facts.can_empty, table.name if table else "", gaps
    )


def _refuse_skipped_erasures(facts: SinkRepairFacts, starts: Mapping[int, int]) -> None:
    for part in (part for part in facts.partitions if part.position is not None):
        erased_end = max((ends.get(part.number, 0) for ends in facts.erased_ends), default=0)
        if (part.position or 0) % GENERATION_SIZE < min(erased_end, starts.get(part.number, 0)):
            raise StateError(
                f"the target of sink {facts.sink.name} is older than an erasure, and would keep the erased rows",
                code="CANNOT_RESYNC",
                hint="stop the workers, delete the sink's rows from the target, and add --emptied",
            )


def _last_generation(part: SinkPartition) -> int:
    others = (entry.generation for entry in (*part.moves, part.commit) if entry is not None)
    return max([(part.position or 0) // GENERATION_SIZE, *others])


def _missing_results(facts: SinkRepairFacts) -> Iterator[str]:
    topic = facts.sink.topic.name
    if facts.is_compacted:
        yield f"{topic} is compacted, and may have only the last record of each key"
    if any(part.reset and not part.reset.is_whole for part in facts.partitions):
        yield "the app's last reset did not read all of its earlier input"
    for part in facts.partitions:
        if part.first_offset < part.held.start:
            yield f"offsets {part.first_offset} to {part.held.start - 1} of {topic}-{part.number} are deleted"


def _not_empty(sink: DeclaredSink, reason: str) -> StateError:
    return StateError(
        f"sink {sink.name} {reason}",
        code="CANNOT_RESYNC",
        hint="stop the workers, delete the sink's rows from the target, and add --emptied; or add"
        " --accept-gap to keep these rows and go on",
    )


def _not_kept(sink: DeclaredSink, reason: str) -> StateError:
    anew = ". A sink with a new name= and backfill=True computes the results again from the input"
    return StateError(
        f"sink {sink.name} cannot write all results again: {reason}",
        code="CANNOT_RESYNC",
        hint="add --accept-gap to keep the target's rows and go on; or empty the target, and add"
        " --emptied --accept-gap to write what is kept"
        + (anew if sink.owns_topic and not sink.is_table else ""),
    )


def apply_repair(admin: Admin, writer: SinkWriter, plan: SinkRepair) -> Sequence[Resync]:
    """Move the target's positions as planned.

    Return the requests that the tasks have yet to carry out. If it fails, plan and apply again.
    """
    facts = plan.facts
    move = plan.move
    requests = list[Resync]()
    log = ConnectorLog(admin, facts.app).read()
    _refuse_later_replays(log, move)
    if plan.table:  # First, so that an emptied target is filled even if the command dies.
        request_id = f"sink {move.sink} {move.generation} {admin.clock.now_ms()}"
        requests = request_resyncs(
            admin, facts.app, [Resync(plan.table, (move.topic,))], request_id
        )
    log.append(move)  # Workers would take a generation that is not in the log for a lost history.
    positions = {
        number: position_of(move.generation, offset) for number, offset in move.starts.items()
    }
    if plan.empties:
        assert isinstance(writer, RepairableWriter)
        writer.start_over(positions)
    elif (stored := writer.stored_offsets()) is not None:
        if move.starts and not move.kept and isinstance(writer, PostponingWriter):
            # Discard the postponed rows, because the sink skips any deletes that follow them.
            writer.retry_postponed(lambda _: SinkRow(None, None, 0, 0, ()))
        for number, position in positions.items():
            writer.write(SinkBatch(number, [], stored.get(number), position))
    log.append(move)  # Each entry makes the workers read the target's positions again.
    return requests


def _refuse_later_replays(log: ConnectorLog, move: SinkMoved) -> None:
    """Refuse a move that a replay has overtaken: it would take the target's position back."""
    moves = log.moves_of(move.sink, move.topic, move.topic_id)
    if any(
        isinstance(logged, SinkReplay) and logged.generation >= move.generation for logged in moves
    ):
        raise StateError(
            f"sink {move.sink} has replayed dead letters since the resync was planned",
            code="CANNOT_RESYNC",
            hint="run the command again",
        )


def _wait(admin: Admin, plan: SinkRepair, requests: Sequence[Resync], report: Report) -> None:
    """Return when the workers have written the target.

    Raises:
        ClientError: TIMED_OUT; the workers are gone, or the sink makes no progress.
    """
    sink = plan.facts.sink
    app = plan.facts.app
    patience = Patience(admin.clock, sink, "Do the workers run, and write this same target?")

    def pause_for_tasks(duration_s: float) -> None:
        if admin.members(app):
            patience.note_progress()
        patience.pause(duration_s)

    def on_progress(text: str) -> None:
        report(text)
        patience.note_progress()

    wait_for_resyncs(admin, app, requests, pause_for_tasks, report)
    ends = admin.end_offsets(admin.partitions([sink.topic.name]))
    work_left = partial(_offsets_left, admin, plan, ends)
    wait_for_workers(work_left, patience.pause, on_progress, of_connector=True)


def _offsets_left(admin: Admin, plan: SinkRepair, ends: Mapping[Partition, int]) -> str:
    move = plan.move
    offsets = dict(plan.move.starts)
    for number, commit in read_sink_commits(admin, plan.facts.sink, move.topic_id).items():
        if number not in move.starts or commit.generation >= move.generation:
            offsets[number] = commit.offset
    left = sum(max(0, end - offsets.get(part.number, 0)) for part, end in ends.items())
    return f"writing the target; offsets left: {left:,}" if left else ""
