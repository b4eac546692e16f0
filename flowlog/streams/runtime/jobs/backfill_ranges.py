"""`backfill=True`: tracks which earlier records one task's new tables lack, and feeds them in.

A task whose last commit lacks a *target* (a new table or sink; see `topology.upkeep.backfill`)
leaves its input waiting, and takes the records below its offset once more. The group's offset stays
where it is; the commits say how far the backfill has come. A task downstream of a repartition topic
runs as usual, and only keeps its table from queries. `BackfillJob` does the reading.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any

from msgspec.structs import replace

from flowlog.client.bounded import NO_END
from flowlog.streams.errors import StateError
from flowlog.streams.operators.event_sourcing import command_records
from flowlog.streams.operators.event_sourcing.decider import SNAPSHOTS, Decider
from flowlog.streams.refusals import cannot_backfill, sink_was_removed
from flowlog.streams.runtime.steps.task_context import TaskContext
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.state.entry import without_timestamp
from flowlog.streams.stored.dead_letters import Letter
from flowlog.streams.stored.positions import END_UNKNOWN, Backfill, CommittedStepTime, TaskPosition
from flowlog.streams.topology.analysis.history import history_inputs
from flowlog.streams.topology.graph.names import changelog_topic
from flowlog.streams.topology.graph.nodes import DeciderNode, Node
from flowlog.streams.topology.placement import earlier_partitions
from flowlog.streams.topology.topology import Source
from flowlog.streams.topology.upkeep.backfill import (
    compile_path,
    is_backfilled,
    origin_of,
    targets_of,
)
from flowlog.streams.topology.upkeep.replay import routes


class Backfills(TaskHold):
    """The backfill job's state in one task: the earlier records that its targets lack.

    It holds the input while it reads earlier records, and holds the queries as of the last commit.
    """

    def __init__(self, task: Task, task_context: TaskContext, last: TaskPosition) -> None:
        """Find the backfills that are due.

        Raises:
            StateError: a table cannot get each earlier record once.
        """
        super().__init__(task)
        self._task_context = task_context
        self._has_histories = bool(history_inputs(task_context.topology, task.sub_topology))
        self._sources = {source.topic.name: source for source in task.sub_topology.sources}
        self._run: Callable[[Sequence[Any]], None] | None = None
        self._behind_step_times = _stores_in(last.step_times)
        """The stores whose records get earlier times from a step."""
        self.sinks = self._sinks(last)
        """See `TaskPosition.sinks`."""
        new = list(self._new(last))
        self.ranges = (*self._still_present(last.backfilled), *self._ranges_of(new))
        """See `TaskPosition.backfilled`."""
        self.pending = [*self._resumed(last), *new, *self._inherited(last)]
        """The first one is running."""

    @property
    def is_filling(self) -> bool:
        return bool(self.pending)

    @property
    def part(self) -> tuple[str, int]:
        """The partition that the running backfill reads."""
        backfill = self.pending[0]
        number = self.task.partition if backfill.partition < 0 else backfill.partition
        return self._sources[backfill.topic].node.topic.name, number

    def start(self) -> None:
        self._note_change()
        self.written()

    def position_fields(self) -> Mapping[str, Any]:
        return {"backfills": tuple(self.pending), "backfilled": self.ranges, "sinks": self.sinks}

    def written(self) -> None:
        if self.pending or self.incomplete:
            names = {name for backfill in self.pending for name in backfill.targets}
            stores = self.task.sub_topology.stores
            self.incomplete = frozenset(node.name for node in stores if _follows(node, names))
            self.task.holds.refresh()

    def set_range(self, offset: int, end_offset: int) -> None:
        """Move the running backfill. It ends when nothing is left."""
        self.task.progress.needs_commit = True
        self.pending[0] = replace(self.pending[0], offset=offset, end_offset=end_offset)
        if offset >= end_offset:
            del self.pending[0]
            self._run = None
            self._note_change()

    def process(self, messages: Sequence[Any]) -> None:
        """Run the next messages of the running backfill.

        Raises:
            ProcessingError: a step raised and its policy is to stop.
        """
        backfill = self.pending[0]
        task = self.task
        if backfill.partition >= 0:
            place = self._task_context.topology.partitioner_of(task.sub_topology)
            count = self._task_context.partition_counts[backfill.topic]
            messages = [
                message
                for message in messages
                if place(message.key() or b"", count) == task.partition
            ]
        if self._is_inherited(backfill):
            task.pipeline.run(backfill.topic, messages)
            task.pipeline.process_stages()
            return
        if self._run is None:
            self._run = self._bind(self.pending[0])
        pipeline = self.task.pipeline
        time_ms = pipeline.time.stream_time_ms
        pipeline.time.stream_time_ms = self.pending[0].time_ms
        try:
            self._run(messages)
            # The records of a history, or of several partitions, do not come in the order of time.
            if not (self._has_histories or self._task_context.topology.placement.number):
                self.pending[0] = replace(self.pending[0], time_ms=pipeline.time.stream_time_ms)
        finally:
            pipeline.time.stream_time_ms = time_ms
        self._behind_step_times = _stores_in(pipeline.time.step_times.save())
        task.holds.refresh()
        pipeline.process_stages()

    def note_deleted(self, start_offset: int) -> None:
        """The running backfill does not get the records from its offset up to this one."""
        lost = self.pending[0]
        ranges = list[Backfill]()
        for backfill in self.ranges:
            if (backfill.topic, backfill.partition, backfill.targets) == (*self.part, lost.targets):
                ranges.append(replace(backfill, end_offset=min(backfill.end_offset, lost.offset)))
                ranges.append(replace(backfill, offset=max(backfill.offset, start_offset)))
            else:
                ranges.append(backfill)
        self.ranges = tuple(
            backfill for backfill in ranges if backfill.offset < backfill.end_offset
        )

    def filled_with(self, letter: Letter) -> set[str]:
        """The targets for which a backfill has read the record of a dead letter."""
        covering = (backfill for backfill in self.ranges if backfill.includes(letter.origin))
        return {name for backfill in covering for name in backfill.targets}

    def held_times(self) -> dict[Node, int]:
        """The new steps that depend on time, with the time that their backfill has reached.

        That is the time of the input. A step whose records get earlier times waits for the end.
        """
        return {
            node: -1 if node.name in self._behind_step_times else backfill.time_ms
            for backfill in self.pending
            if backfill.partition >= 0 or not self._sources[backfill.topic].is_repartition
            if not self._is_inherited(backfill)
            for node in self.task.sub_topology.stores
            if (node.time.affects_results or node.window_of_rows)
            and _follows(node, set(backfill.targets))
            if is_backfilled(node)
        }

    def _note_change(self) -> None:
        """Tell the task's steps and watermarks which backfills are left."""
        read = [
            backfill
            for backfill in self.pending
            if backfill.partition >= 0 or not self._sources[backfill.topic].is_repartition
        ]
        self.holds_input = bool(read)
        self.task.holds.refresh()
        self.task.progress.watermarks.backfilled = {
            name for backfill in read for name in backfill.targets
        }
        if any(map(self._is_inherited, read)):
            self.task.progress.watermarks.backfilled = set(self.task.progress.watermarks.sent)

    # What is due

    def _is_inherited(self, backfill: Backfill) -> bool:
        """Whether an aggregate reads its own records in a partition that had its keys before."""
        source = self._sources.get(backfill.topic)
        owner = source.node.owner if source else None
        return owner is not None and backfill.targets == (owner.name,)

    def _inherited(self, last: TaskPosition) -> Iterator[Backfill]:
        yield from filter(self._is_inherited, last.backfills)
        for topics in self._task_context.topology.aggregate_topics():
            for topic in (topics.events, topics.outcomes):
                if topic not in self._sources:
                    continue
                owner = self._sources[topic].node.owner
                if owner is not None and owner.name not in last.stores:
                    yield from self._in_earlier_partitions(topic, (owner.name,))

    def _in_earlier_partitions(self, topic: str, names: tuple[str, ...]) -> Iterator[Backfill]:
        if self._task_context.topology.placement.number:
            count = self._task_context.partition_counts[topic]
            for number in earlier_partitions(self.task.partition, count):
                yield Backfill(topic, names, 0, END_UNKNOWN, number)

    def _sinks(self, last: TaskPosition) -> dict[str, bool]:
        steps = routes(self.task.sub_topology, [source.node for source in self._sources.values()])
        writers = {node.name: node for node, _ in steps if node.written_topic}
        sinks = {name: is_whole and name in writers for name, is_whole in last.sinks.items()}
        for name, node in writers.items():
            if node.backfill and not sinks.setdefault(name, True):
                raise sink_was_removed(name)
        return sinks

    def _still_present(self, backfills: Sequence[Backfill]) -> Iterator[Backfill]:
        task = self.task
        present = {
            *task.stores,
            *filter(self.sinks.get, self.sinks),
            *(written.destination.name for written in task.sub_topology.writes),
        }
        for backfill in backfills:
            names = tuple(name for name in backfill.targets if name in present)
            if names:
                yield replace(backfill, targets=names)

    def _ranges_of(self, new: Sequence[Backfill]) -> Iterator[Backfill]:
        """Yield the ranges of the new backfills.

        They name topics and partitions as dead letters do, and so outlast a repartitioning.
        """
        task = self.task
        for backfill in new:
            source = self._sources[backfill.topic]
            number = task.partition if backfill.partition < 0 else backfill.partition
            if backfill.end_offset != END_UNKNOWN:
                yield replace(backfill, topic=source.node.topic.name, partition=number)
            elif not source.is_repartition:
                # The dead letter of a new event names the offset of its command.
                for topic, offset in task.committed_offsets.items():
                    end_offset = offset if number == task.partition else NO_END
                    yield Backfill(topic, backfill.targets, 0, end_offset, number)

    def _resumed(self, last: TaskPosition) -> Iterator[Backfill]:
        for backfill in self._still_present(last.backfills):
            if backfill.topic not in self.task.topics or self._is_inherited(backfill):
                continue
            if (
                unknown := set(backfill.targets)
                - self._targets(self._sources[backfill.topic]).keys()
            ):
                raise StateError(
                    f"the backfill of {min(unknown)} from {backfill.topic} is not complete",
                    code="CANNOT_BACKFILL",
                    hint="keep backfill=True until it is; or raise the app's version= and run"
                    " flowlog app rebuild",
                )
            yield backfill

    def _new(self, last: TaskPosition) -> Iterator[Backfill]:
        task = self.task
        known = {*last.stores, *last.destinations, *last.sinks}
        for topic in task.topics:
            source = self._sources[topic]
            names = tuple(sorted(self._targets(source).keys() - known))
            offset = task.committed_offsets.get(topic, 0) if last.commit_number else 0
            origin = origin_of(source)
            if not names or origin is None:
                continue
            if source.route is not None:
                for number, end_offset in sorted(last.routed.get(topic, {}).items()):
                    yield Backfill(topic, self._checked_empty(names), 0, end_offset, number)
            elif source.is_repartition:
                if task.sub_topology.exchanges:  # Each view has exchanges of its own.
                    self._checked_empty(names)
                elif offset:
                    raise cannot_backfill(names[0], f"other tables have read {topic} before")
                yield Backfill(topic, names, 0, END_UNKNOWN)
            elif origin.events and origin.name in known:
                yield from self._in_earlier_partitions(topic, names)
                # Its offset is behind the events that it has decided.
                yield Backfill(topic, self._checked_empty(names), 0, END_UNKNOWN)
            elif offset:
                yield Backfill(topic, self._checked_empty(names), 0, offset)

    def _targets(self, source: Source) -> Mapping[str, Node]:
        return targets_of(self.task.sub_topology, source)

    def _checked_empty(self, names: tuple[str, ...]) -> tuple[str, ...]:
        for name, store in self.task.stores.items():
            if name in names and next(iter(store.scan(b"", None)), None) is not None:
                changelog = changelog_topic(self.task.app, name)
                raise cannot_backfill(name, "it has rows of an earlier run", [changelog])
        return names

    # The records' way

    def _bind(self, backfill: Backfill) -> Callable[[Sequence[Any]], None]:
        task = self.task
        path = compile_path(task.sub_topology, self._sources[backfill.topic], backfill.targets)
        run = task.pipeline.chains.bind_silent(path.chain, path.origin, backfill.targets)
        if (origin := path.origin).events:
            assert isinstance(origin, DeciderNode), origin.name
            return lambda messages: run(list(self._known_events(origin, messages)))
        return run

    def _known_events(self, node: DeciderNode, messages: Sequence[Any]) -> Iterator[Any]:
        """Rows for the events that the aggregate has applied. It emits the others when it reads them."""
        pipeline = self.task.pipeline
        decider = pipeline.stage_of(node).operator
        assert isinstance(decider, Decider), node.name

        @cache
        def version_of(key: bytes) -> int:
            stored = self.task.stores[node.name].get(node.stored_key(key))
            return 0 if stored is None else SNAPSHOTS.decode(without_timestamp(stored)).version

        for message in messages:
            key = message.key()
            time_ms = message.timestamp()[1]
            headers = message.headers() or []
            version = dict(headers).get(command_records.VERSION) or b""
            if key is None or not version.isdigit() or int(version) > version_of(key):
                continue
            if (plain := decider.read_event(message)) is None:
                continue
            try:
                event = node.model.events.decode(plain.value())
            except Exception as error:
                pipeline.writer.failures.handle(error, node, message)
            else:
                yield key, event, time_ms, plain, time_ms, plain.headers()


def _stores_in(step_times: Mapping[str, CommittedStepTime]) -> set[str]:
    return {store for time in step_times.values() for store in time.stores}


def _follows(node: Node, names: set[str]) -> bool:
    """Whether it is one of these tables, or is computed from them."""
    if node.name in names and (is_backfilled(node) or node.events):
        return True
    return any(_follows(parent, names) for parent in node.parents)
