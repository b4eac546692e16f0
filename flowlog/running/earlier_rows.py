"""Decides whether `flowlog dev` or `flowlog run` replaces the rows that an earlier run's sinks wrote.

If that run's topics and state are gone, the new run would otherwise write the same rows again.
A data folder also takes back the targets that such a run has replaced or overwritten in the meantime.

`staged_outputs` then replaces them. Rows that stay meet the guard of every worker,
`control/checks/doubled_rows.py`.
A run does not wait for that: it says before it reads any input why it cannot replace them.

A sink's *target* is the table, file or other system that it writes to.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec import structs

from flowlog.base.durable_files import write_durably
from flowlog.base.text_values import listed
from flowlog.streams.connectors.clearing import ClearableSink, TargetFacts
from flowlog.streams.connectors.protocols import ListedSource
from flowlog.streams.control.commands.recompute.code_record import CodeRecord, RecordFile
from flowlog.streams.control.commands.recompute.recompute_plan import added_rows, sinks_of
from flowlog.streams.control.creating import ids_of
from flowlog.streams.control.resources.connector_runs import outside_errors, stored_positions
from flowlog.streams.control.resources.sink_starts import read_sink_commits, run_of, sink_id
from flowlog.streams.control.resources.writer_records import (
    WriterRecord,
    WriterRecords,
    blank_record,
)
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.stored.source_positions import own_positions
from flowlog.streams.topology.graph.connectors import DeclaredSink, DeclaredSource
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.topology import Topology

from .data_run import Consent
from .whole_input import WHOLE_INPUT, whole_input_run

if TYPE_CHECKING:
    from flowlog.streams.runtime.connectors.runner import Connectors

log: Final = logging.getLogger("flowlog.run")

_NEW_TARGET: Final = (
    "write to a new table or folder. If a run with --data has written the rows, and its folder"
    " still exists, name that folder"
)
_TWO_FOLDERS: Final = (
    "%s also has the results of the data folder %s, and each overwrites the other's rows. To go on"
    " from that folder, name it with --data; otherwise write to another target"
)
_MIXED: Final = "a run on other data may have overwritten rows of %s. To write them again, %s"
_LACKS_OLD_ROWS: Final = (
    "%s now lacks the rows that topic %s no longer has. A run without --data reads all input again"
)


class EarlierRows:
    """A planner of whether to replace the rows that earlier runs left in the sinks' targets.

    Call one of the `plan` methods first.

    ids: of the sinks whose rows are to be replaced.
    sinks: those whose targets have these rows.
    """

    def __init__(
        self, admin: Admin, topology: Topology, record_dir: Path | None, *, is_whole: bool = False
    ) -> None:
        """`record_dir`: in the data folder; None on a cluster, or for a run of the whole input."""
        self.ids: set[str] = set()
        self.sinks: list[DeclaredSink] = []
        self._admin = admin
        self._topology = topology
        self._is_whole = is_whole
        self._all_sinks = sinks_of(topology)
        self._sources = [
            connector for connector in topology.connectors if isinstance(connector, DeclaredSource)
        ]
        self._records = WriterRecords(next((sink.app for sink in self._all_sinks), topology.app))
        self._others = self._records.read()
        self._own = WriterRecord(WHOLE_INPUT) if is_whole else None
        self._waiting_file = record_dir and record_dir / f"{topology.app}.replacing"
        if record_dir is not None:
            blank = blank_record(record_dir)
            known = self._others.pop(blank.data_id, blank)
            self._own = structs.replace(known, id_file=blank.id_file)
        self._whole_ids = tuple(whole_input_run(sink).id for sink in self._all_sinks)
        self._own_ids = set[str]()
        if not is_whole:
            self._own_ids = {*self._current_ids(), *(self._own.sink_ids if self._own else ())}
        self._record_file: RecordFile | None = None
        if record_dir is not None:
            self._record_file = RecordFile(record_dir, name_and_version(topology.app).name)
            record = self._record_file.read()
            # A recompute notes the ids of whole runs too, but a later such run writes under them again.
            self._own_ids |= {*(record.sink_ids if record else ())} - {*self._whole_ids}
        self._unwritten: list[DeclaredSink] = []
        self._overwritten: list[DeclaredSink] = []
        """The sinks that write by key to a target that has rows of other writers too."""
        self._targets = dict(self._own.targets) if self._own else {}
        self._written: WriterRecord | None = None

    def plan_run(self, consent: Consent) -> None:
        """Choose the rows that `flowlog run` replaces.

        Raises StateError if a target could get rows twice or lose some; ConnectorError if one is
        away.
        """
        self._survey_targets()
        ids = {*self._whole_ids}
        risks = list[str]()
        for record, sinks in self._earlier_writers():
            writer_risks = [] if record.data_id == WHOLE_INPUT else list(self._risks(record, sinks))
            if any(self._facts(sink, ()).is_shared for sink in sinks):
                continue
            if writer_risks and not consent.yes:
                risks += writer_risks
            else:
                ids.update(record.sink_ids)
        why = f". Replacing them would {risks[0]}" if risks else ""
        self.ids = ids
        for sink in self._unwritten:
            target = self._facts(sink, {*ids, *self._own_ids})
            is_replaced = target.has_own_offsets or (self._is_whole and target.loses_other_rows)
            may_consent = bool(risks) or (
                is_replaced and target.loses_other_rows and not target.is_shared
            )
            if problem := self._problem(target, why):
                if not (consent.yes and may_consent):
                    raise _refusal(sink, problem, consent if may_consent else None)
            elif is_replaced and target.added_count:
                consent.confirm_replacing([added_rows(sink, target.added_count)])
            if is_replaced:
                self.sinks.append(sink)
        self._plan_overwritten(lambda risks: consent.yes, f"run with {consent.option('yes')}")
        self._note_plan()

    def _problem(self, target: TargetFacts, why: str) -> str:
        if target.has_own_offsets and target.loses_other_rows:
            return f"has the rows of an earlier run, among rows from elsewhere{why}"
        if target.may_repeat_rows:
            return f"has rows that this app may have written with other data{why}"
        if self._is_whole and target.has_other_rows:
            return f"has rows that no earlier run of this kind has written{why}"
        return ""

    def plan_dev(self, agrees: Callable[[Sequence[str]], bool]) -> str:
        """Choose the rows that `flowlog dev` replaces.

        Return a warning if earlier rows stay, or else "". Raises ConnectorError.

        `agrees`: gets what replacing the rows would do, if that is more than taking back old results.
        """
        self._survey_targets()
        ids = set[str]()
        risks = list[str]()
        sinks = list[DeclaredSink]()
        for record, written in self._earlier_writers():
            if written := [sink for sink in written if not self._facts(sink, ()).is_shared]:
                ids.update(record.sink_ids)
                risks += self._risks(record, written)
                sinks += [sink for sink in written if sink not in sinks]
        risks += (_lost_rows(sink) for sink in sinks if self._facts(sink, ids).loses_other_rows)
        risks += (
            added_rows(sink, count)
            for sink in sinks
            if (count := self._facts(sink, ids).added_count)
        )
        risks = list(dict.fromkeys(risks))
        if not risks or agrees(risks):
            self.ids = ids
            self.sinks = sinks
            risks = []
        self._plan_overwritten(agrees, "start at a terminal, and agree")
        self._note_plan()
        if not risks:
            return ""
        return f"the rows of an earlier run stay, because replacing them would {'; '.join(risks)}"

    def _plan_overwritten(self, agrees: Callable[[Sequence[str]], bool], how_to_agree: str) -> None:
        """Choose the tables whose keys other data has overwritten since this data first wrote them.

        Where the rows stay mixed, it only warns: both may have computed the same results.
        """
        for target in dict.fromkeys(sink.info.description for sink in self._overwritten):
            sinks = [sink for sink in self._all_sinks if sink.info.description == target]
            if sinks[0] in self.sinks:
                continue
            writers = [
                record
                for record in self._others.values()
                if self._facts(sinks[0], record.sink_ids).has_own_offsets
            ]
            if present := [record for record in writers if not record.is_data_gone()]:
                log.warning(_TWO_FOLDERS, target, Path(present[0].id_file).parents[1])
                continue
            if not (writers and self._targets.get(target)) or sinks[0] in self._unwritten:
                continue
            ids = set(self._current_ids()).union(*(record.sink_ids for record in writers))
            facts = self._facts(sinks[0], ids)
            if facts.has_other_rows or facts.is_shared or not all(map(self._can_rewrite, sinks)):
                log.warning(
                    _MIXED, target, f"run: flowlog sink resync FILE.py {sinks[0].name} --data DIR"
                )
                self._targets[target] = False
                continue
            risks = [risk for record in writers for risk in self._risks(record, sinks)]
            if facts.added_count:
                risks.append(added_rows(sinks[0], facts.added_count))
            if risks and not agrees(risks):
                log.warning(_MIXED, target, f"{how_to_agree}. That would {'; '.join(risks)}")
            else:
                self.ids |= ids
                self.sinks += sinks

    def replaced_ids(self, record: CodeRecord) -> dict[str, Collection[str]]:
        """By sink, the ids whose rows the next staged outputs replace, also after a recompute; see
        `StagedOutputs.begin`.
        """
        ids_by_sink: dict[str, Collection[str]] = {sink.name: self.ids for sink in self.sinks}
        return ids_by_sink | dict.fromkeys(
            record.replacing, frozenset({*record.sink_ids, *self.ids})
        )

    def instruct(self, connectors: Connectors) -> None:
        """Tell a worker's sinks, before it starts, which rows are their own, and to count them."""
        for sink in self._all_sinks:
            orders = connectors.orders[sink.name]
            orders.counts_rows = True
            orders.known_ids = self._whole_ids if self._is_whole else self._own_ids

    def note_replaced(self) -> None:
        """Record that the targets of `sinks` have only the rows of this data now."""
        for sink in self.sinks:
            if not (self._is_whole or sink.owns_topic or self._has_all_results(sink)):
                log.warning(_LACKS_OLD_ROWS, sink.info.description, sink.topic.name)
        replaced = dict.fromkeys((sink.info.description for sink in self.sinks), True)
        self._targets |= replaced
        if replaced and self._record_file and (record := self._record_file.read()):
            self._record_file.update(outputs=record.outputs | replaced)
        self.sinks = []
        self._mark_waiting()

    def remember(self) -> bool:
        """Note what the sinks write, for later data. Return whether all their ids are known."""
        if self._own is None or self.sinks or not self._all_sinks:
            return not self.sinks
        own = self._own
        topology = self._topology
        ids = self._whole_ids if self._is_whole else self._current_ids()
        files = dict(own.files)
        for source in self._sources:
            read = files.get(source.info.description, [])
            if source.info.can_reread and source.positions_topic in self._admin.partition_counts():
                read = sorted({*read, *own_positions(stored_positions(self._admin, source))})
            files[source.info.description] = read
        read_topics = {
            *topology.source_topics(),
            *(table.topic.name for table in topology.global_tables),
        }
        read_topics |= {sink.topic.name for sink in self._all_sinks if not sink.owns_topic}
        read_topics -= topology.own_topics() | {
            source.name for source in self._sources if source.info.can_reread
        }
        self._own = structs.replace(
            own,
            sink_ids=tuple(sorted({*own.sink_ids, *ids})),
            targets=dict(self._targets),
            files=files,
            has_other_input=bool(read_topics) and not self._is_whole,
        )
        if self._own != self._written:
            self._records.write(self._own)
            self._written = self._own
        return len(ids) == len(self._all_sinks)

    def _survey_targets(self) -> None:
        for sink in self._all_sinks:
            if isinstance(sink.sink, ClearableSink):
                target = self._facts(sink, self._own_ids)
                if not target.has_own_offsets:
                    self._unwritten.append(sink)
                elif not (target.has_other_rows or target.added_count):
                    self._targets.setdefault(sink.info.description, True)  # A worker has begun it.
                if target.loses_other_rows and not target.may_repeat_rows:
                    self._overwritten.append(sink)

    def _can_rewrite(self, sink: DeclaredSink) -> bool:
        """Whether the sink has written results of this data, and can write all of them again."""
        topic = self._admin.describe_topics([sink.topic.name]).get(sink.topic.name)
        if topic is None:
            return False
        commits = read_sink_commits(self._admin, sink, topic.topic_id).values()
        # A sink that starts over sets its offset back, but keeps its claim.
        has_written = any(commit.offset or commit.claimed for commit in commits)
        return has_written and self._has_all_results(sink)

    def _has_all_results(self, sink: DeclaredSink) -> bool:
        """Whether retention has deleted nothing from the sink's topic."""
        ranges = self._admin.offset_ranges(self._admin.partitions([sink.topic.name]))
        return all(offsets.start == 0 for offsets in ranges.values())

    def _earlier_writers(self) -> Iterator[tuple[WriterRecord, list[DeclaredSink]]]:
        """The writers whose data is gone, each with the sinks that have its rows.

        A sink that is added to old data may not get the old results, so it replaces none.
        """
        was_waiting = self._waiting_file is not None and self._waiting_file.exists()
        has_run = any(commit.offset > 0 for commit in self._admin.commits(self._topology.app))
        if self._own is None:
            return
        replacing = self._unwritten
        if has_run and not was_waiting:
            replacing = list(filter(self._can_rewrite, replacing))
        unknown = WriterRecord(WHOLE_INPUT, sink_ids=self._whole_ids)
        for record in {WHOLE_INPUT: unknown, **self._others}.values():
            sinks = replacing if record.is_data_gone() else []
            if sinks := [
                sink for sink in sinks if self._facts(sink, record.sink_ids).has_own_offsets
            ]:
                yield record, sinks

    def _risks(self, record: WriterRecord, sinks: Sequence[DeclaredSink]) -> Iterator[str]:
        """The risks of replacing a writer's rows.

        Each completes the sentence "Replacing them would".
        """
        sources = {declared.info.description: declared.source for declared in self._sources}
        is_rewritten = all(map(self._can_rewrite, sinks))
        if is_rewritten and record.data_id == WHOLE_INPUT:
            return  # That run had replaced this data's rows.
        if record.has_other_input or record.files.keys() - sources.keys():
            yield "lose the rows of input that is not read again"
        for description, names in record.files.items():
            source = sources.get(description)
            present = source.unread({}) if names and isinstance(source, ListedSource) else ()
            read = self._own.files.get(description, ()) if is_rewritten and self._own else ()
            if source is not None and (gone := sorted({*names} - {*present, *read})):
                yield f"lose the rows of {listed(gone)}, which the source no longer finds"
        for sink in sinks:
            target = self._facts(sink, record.sink_ids)
            was_empty = record.targets.get(sink.info.description) or (
                is_rewritten and self._targets.get(sink.info.description)
            )
            if not target.is_local:
                yield f"delete the rows of {sink.info.description}, which is on another machine"
            elif not (target.keeps_other_rows or was_empty):
                yield _lost_rows(sink)

    def _note_plan(self) -> None:
        """Note which targets have rows from elsewhere. That shows only before a sink writes."""
        for sink in self._unwritten:
            self._targets[sink.info.description] = not self._facts(sink, ()).loses_other_rows
        self._mark_waiting()

    def _mark_waiting(self) -> None:
        """Record in a file that rows wait to be replaced, in case the code fails halfway."""
        if self._waiting_file is not None and self.sinks:
            write_durably(self._waiting_file)
        elif self._waiting_file is not None:
            self._waiting_file.unlink(missing_ok=True)

    def _current_ids(self) -> list[str]:
        topics = {
            sink.topic.name for sink in self._all_sinks
        } & self._admin.partition_counts().keys()
        ids = ids_of(self._admin, topics)
        sinks = (sink for sink in self._all_sinks if sink.topic.name in ids)
        return [sink_id(sink.app, sink.name, ids[sink.topic.name]) for sink in sinks]

    def _facts(self, sink: DeclaredSink, own_ids: Collection[str]) -> TargetFacts:
        assert isinstance(sink.sink, ClearableSink), sink.name
        with outside_errors(sink):
            return sink.sink.describe_target(run_of(sink, "", ()), own_ids)


def _lost_rows(sink: DeclaredSink) -> str:
    return f"delete the rows of {sink.info.description}, of which some may come from elsewhere"


def _refusal(sink: DeclaredSink, reason: str, consent: Consent | None) -> StateError:
    """The error for a target that could get rows twice.

    Pass `consent` only if `--yes` would let the run replace the rows.
    """
    anyway = consent and f". To delete those rows, run again with {consent.option('yes')}"
    return StateError(
        f"sink {sink.name} could write rows twice: {sink.info.description} {reason}",
        code="TARGET_NOT_EMPTY",
        hint=_NEW_TARGET + (anyway or ""),
        try_command=consent.with_yes if consent else "",
    )
