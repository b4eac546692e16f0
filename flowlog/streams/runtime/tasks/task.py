"""A task: one partition of one sub-topology. It owns its stores, its stream time and its order.

It knows nothing of Kafka: messages go in and rows for topics come out. The shell drives a commit in
three steps: `flush` produces output and changelog rows, the shell commits them with the offsets,
and `written` updates the stores. Until then the stores reflect the previous commit, so a task
recreated from them can redo the work.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from math import inf
from typing import Any, Final

from flowlog.logs import RARELY
from flowlog.streams.runtime.kafka.positions import TaskPosition
from flowlog.streams.runtime.restoring.global_tables import GlobalRows
from flowlog.streams.state.budget import StateMemory
from flowlog.streams.state.store import Store
from flowlog.streams.topology.nodes import (
    TableSourceNode,
)
from flowlog.streams.topology.segment import Segment
from flowlog.streams.topology.stream_time import SETTLE_S, time_in
from flowlog.streams.topology.topology import Source, SubTopology, TaskId, Topology

from .call_pool import CallPool
from .commit_stamp import CommitStamp
from .copartitioning import PlacementCheck
from .counters import Counters
from .inputs import Inputs, InputTopic, TimeOf
from .mark_reader import MarkReader
from .mark_writer import MarkWriter
from .pipeline import Pipeline
from .pulse import Pulse
from .table_input import FoldedInput, TableInput
from .task_calls import may_query
from .time_checks import TimeChecks
from .wall_timers import WallTimers

log: Final = logging.getLogger("flowlog.streams.tasks")

ALL: Final = 2**31
LONG_TRANSACTION_S: Final = 30.0
_LONG_TRANSACTION: Final = (
    "results have waited %d s for the records of %s-%d from offset %d: is a transaction open there?"
    " See flowlog txn list"
)
REPEAT_MARKS_S: Final = 3.0
"""A finished task repeats its marks, for readers that have moved and distrust the old ones. It does
so rarely, because a rebuild switches only while nothing is in flight."""


class Task:
    """Runs one sub-topology over the messages of one partition of its topics."""

    def __init__(
        self,
        topology: Topology,
        sub_topology: SubTopology,
        partition: int,
        *,
        stores: Mapping[str, Store],
        position: TaskPosition,
        offsets: Mapping[str, int],
        topics: Collection[str],
        partition_counts: Mapping[str, int],
        runner: CallPool,
        global_rows: GlobalRows,
        wall_clock: Callable[[], int],
        topic_ids: Mapping[str, str] | None = None,
        memory: StateMemory | None = None,
        pulse: Pulse | None = None,
        counters: Counters | None = None,
        placement_check: PlacementCheck,
        tasks: Iterable[Task] = (),
    ) -> None:
        """Build the task on its stores.

        Args:
            offsets: the next offset to read per topic, where known.
            topics: the source topics assigned to this task.
            wall_clock: returns the time in ms since 1970.
            tasks: a live view of the worker's running tasks.
        """
        self.id = TaskId(sub_topology.number, partition)
        self.app = topology.app
        self.wall_clock = wall_clock
        self.sub_topology = sub_topology
        self.stores = dict(stores)
        self.pipeline = Pipeline(
            topology,
            sub_topology,
            partition,
            stores=self.stores,
            stream_time_ms=position.stream_time_ms,
            partition_counts=partition_counts,
            runner=runner,
            global_rows=global_rows,
            wall_clock=wall_clock,
            memory=memory or StateMemory(),
            pulse=pulse or Pulse(),
            expects_records=self.expects_records,
            counters=counters or Counters(),
        )
        self.outputs, self.calls = self.pipeline.outputs, self.pipeline.calls
        self.next_offsets = dict(offsets)
        self.committed_offsets = dict(offsets)
        self._next_input = dict(offsets)
        self._placement_check = placement_check
        for node in sub_topology.stores:
            if isinstance(node, TableSourceNode):
                placement_check.sample_stored(node.topic.name, partition, stores[node.name])
        self.committed_position = position
        self.topics = tuple(topics)
        self.record_count = 0
        self._topology = topology
        self._topic_ids = topic_ids or {}
        self.upstream = MarkReader(topology, self.id, partition_counts, position)
        self.inputs = Inputs(
            [self._input(s, position) for s in sub_topology.sources if s.topic.name in topics]
        )
        self.times = TimeChecks(self, topology.time_rules, tasks, position.first_times)
        self.marks = MarkWriter(
            topology,
            self.id,
            partition_counts,
            position,
            upstream=self.upstream,
            inputs=self.inputs,
            outputs=self.outputs,
        )
        self._next_settle_s = -inf
        self._finished, self._finished_s = 0, -inf
        self._end_offsets: dict[str, int] = {}
        own_topics = [s.topic.name for s in sub_topology.sources if s.is_repartition]
        self.external_topics = [topic for topic in topics if topic not in own_topics]
        """Its inputs, except repartition topics."""
        for topic in self.external_topics:
            self.inputs[topic].time_limit = self.times.input
        self._stamp = CommitStamp(sub_topology, position, now_ms=wall_clock())
        self._stream_topics = topology.stream_topics()
        self._is_dirty = self._defers_marks = False
        self.pipeline.bind(self._time_arguments)
        self.wall_timers = WallTimers(
            (self.app, str(self.id)), self.pipeline, self.upstream, wall_clock
        )
        self.is_loaded = not self.inputs.is_loading
        """Whether its tables can be queried: their initial contents are read and committed."""

    @property
    def partition(self) -> int:
        """The partition that it reads of each of its topics."""
        return self.id.partition

    @property
    def stream_time_ms(self) -> int:
        """The latest event time that counts; -1 before any record."""
        return self.pipeline.stream_time_ms

    # Work

    def add(self, topic: str, messages: Sequence[Any]) -> bool:
        """Buffer fetched messages; return whether they end the task's idleness.

        Duplicates are skipped: around a rebalance the client may deliver messages and then fetch
        them again.
        """
        expected = self._next_input.get(topic, 0)
        if messages[0].offset() < expected:
            messages = [message for message in messages if message.offset() >= expected]
            if not messages:
                return False
        self._next_input[topic] = messages[-1].offset() + 1
        self._placement_check.sample(topic, self.partition, messages)
        is_input = not self.upstream.are_repeated_marks(topic, messages)
        if is_input:
            self.marks.note_input(topic)
        self._is_dirty |= self.marks.is_waking
        self._finished = 0
        self.inputs.add(topic, messages)
        self.inputs[topic].watermark.receive(self._next_input[topic])
        return is_input

    def has_received(self, topic: str, offset: int) -> bool:
        """Whether the message at this offset, or a later one, was already received."""
        return offset < self._next_input.get(topic, 0)

    @property
    def received_offsets(self) -> Mapping[str, int]:
        """By topic, the offset after the last message that was received."""
        return self._next_input

    def fetched_offset(self, topic: str) -> int:
        """The offset below which a topic was received, transaction markers included."""
        return max(self._next_input.get(topic, 0), self._end_offsets.get(topic, 0))

    def processed_offset(self, topic: str) -> int:
        """The offset below which a topic is processed, transaction markers included."""
        end_offset = 0 if self.inputs.waiting(topic) else self._end_offsets.get(topic, 0)
        return max(self.next_offsets.get(topic, 0), end_offset)

    def forget_input(self) -> None:
        """Drop buffered input; it will be fetched again from the next offset."""
        self._next_input = dict(self.next_offsets)
        self.inputs.clear()
        self.calls.cancel()

    def note_end(self, topic: str, end_offset: int) -> None:
        """Record that a topic is fetched to its current end offset, markers included."""
        found = self.inputs[topic]
        found.watermark.receive(end_offset)
        self._end_offsets[topic] = end_offset
        if found.is_loading and found.watermark.is_behind and found.watermark.time_s == -inf:
            return  # A transaction hides some of the table's first rows.
        self.inputs.note_end(topic)
        self._is_dirty = self._is_dirty or not self.is_loaded
        self._is_dirty = self._is_dirty or self.marks.has_unreported_end

    def note_high_watermark(self, topic: str, offset: int, now_s: float, limit: int | None) -> None:
        """Called periodically; see `Watermark.sample`."""
        found = self.inputs[topic]
        found.watermark.sample(offset, now_s, limit)
        if found.is_hiding:
            self.marks.note_hidden_input(topic)
            self._is_dirty |= self.marks.is_waking

    def note_cut_off(self, topic: str, *, is_cut_off: bool) -> None:
        """Called periodically; see `InputTopic.is_cut_off`."""
        found = self.inputs[topic]
        if is_cut_off and not found.is_cut_off:
            self.marks.note_hidden_input(topic)
            self.marks.is_recent = False
            self._is_dirty |= bool(self.marks.sent)  # Its readers have to wait.
        found.is_cut_off = is_cut_off

    def _warn_of_long_transactions(self) -> None:
        for topic in self.inputs.topics:
            lag_s, at = topic.watermark.lag_s, self._end_offsets.get(topic.name, -1)
            if lag_s > LONG_TRANSACTION_S and not self.has_received(topic.name, at):
                log.warning(_LONG_TRANSACTION, lag_s, topic.name, self.partition, at, extra=RARELY)

    def process(self, limit: int = ALL) -> int:
        """Process the next messages or wall-clock timers, at most `limit`; return how many.

        The batch may then wait for async calls; see `TaskCalls`.

        Raises:
            ProcessingError: a step raised and its policy is to stop.
        """
        if fired := self.wall_timers.fire(limit):
            self._is_dirty = True
            return fired
        count = self._take_turn(limit)
        if self.calls.held and count:
            while count < limit and (more := self._take_turn(limit - count)):
                count += more
            self.pipeline.process_stages()
        return count

    def _take_turn(self, limit: int) -> int:
        """Process messages of the input whose turn it is; return how many."""
        taken = self.inputs.take(limit, self.calls.allowed_count if self.calls.stages else None)
        if taken is None:
            return 0
        topic, messages = taken
        self._is_dirty = True
        if topic not in self.upstream.merged:  # offsets of merged inputs are computed at commit
            self.next_offsets[topic] = messages[-1].offset() + 1
        self.record_count += len(messages)
        before_ms = self.stream_time_ms
        self.pipeline.run(topic, messages)
        self.marks.note_batch(topic)
        if self.stream_time_ms - before_ms > self.times.ahead_ms:
            self.times.note_jump(topic, messages)
        return len(messages)

    def note_idle(self) -> None:
        """Tell downstream tasks that this one has been idle for a while."""
        self._skip_markers()
        self._is_dirty |= self.marks.note_idle()

    def heartbeat(self) -> None:
        """See `MarkWriter.heartbeat`."""
        self._is_dirty |= self.marks.heartbeat()

    def finish(self, drain_request: int, now_s: float) -> None:
        """Called periodically: if all input is processed, report that in the next commit.

        `drain_request`: the value to report; see `TaskPosition.finished`.
        """
        if not self.inputs.is_idle:
            return
        self._skip_markers()
        if self._finished != drain_request:
            self._finished, self._finished_s, self._is_dirty = drain_request, now_s, True
        elif now_s - self._finished_s >= REPEAT_MARKS_S:
            self._finished_s = now_s
            self._is_dirty |= self.marks.repeat()

    def _skip_markers(self) -> None:
        """Count the transaction markers at the end of a topic as consumed.

        Otherwise the task would appear to lag.
        """
        for topic, end_offset in self._end_offsets.items():
            if end_offset > self.next_offsets.get(topic, 0) and not self.inputs.waiting(topic):
                self.next_offsets[topic] = end_offset
                self._is_dirty = True
                if self.marks.is_idle:  # A reader may have taken the markers for new input.
                    self.marks.repeat()

    def close_idle_windows(self, tables: Sequence[str]) -> None:
        """Move stream time to where the open windows of these tables are closed."""
        for step in self.sub_topology.stages:
            if step.node.name in tables:
                time_ms, delay_ms = self.pipeline.held_until_ms(step.node), step.delay_ms or 0
                if time_ms is None or not self.times.may_close(step.node, time_ms):
                    continue
                if time_ms + delay_ms > self.stream_time_ms:
                    self.pipeline.stream_time_ms = time_ms + delay_ms
                    if self.upstream.time is not None:
                        self.upstream.time.now_ms = self.stream_time_ms
                    self._is_dirty = True
        self.pipeline.process_stages()

    # Commit

    @property
    def is_dirty(self) -> bool:
        """Whether there is anything to commit."""
        return self._is_dirty

    def flush(self) -> bool:
        """Encode what changed: changelog rows, updates and marks of time go to the outputs.

        Returns False if it has to wait for async calls. Commit the task at once if it returns True.
        """
        for name, merged in self.upstream.merged.items():
            before = self.next_offsets.get(name, 0)  # it may count markers at the end
            self.next_offsets[name] = max(before, merged.next_offset)
        if not self.pipeline.flush(self._inputs_read()):
            return False
        if not self._defers_marks:
            self.marks.write(self.stream_time_ms, self.pipeline.is_holding)
        return True

    def _inputs_read(self) -> dict[str, tuple[str, int]]:
        ids = self._topic_ids
        return {topic: (ids.get(topic, ""), at) for topic, at in self.next_offsets.items()}

    def position(self, *, owner: str = "", producer: str = "", member: str = "") -> TaskPosition:
        """The position to store in the commit metadata."""
        written = {*self.outputs.topics, *self.committed_position.own_inputs}
        position = TaskPosition(
            stream_time_ms=self.stream_time_ms,
            writers={} if self.upstream.time is None else self.upstream.time.pack(),
            progress={topic: progress.pack() for topic, progress in self.upstream.progress.items()},
            done={name: one.pack_done() for name, one in self.upstream.merged.items()},
            own_inputs=tuple(sorted(self._stream_topics & written)),
            loading=self.inputs.loading,
            sent={topic: sent.time_ms for topic, sent in self.marks.sent.items()},
            first_times=self.times.first_times(),
            owner=owner,
            producer=producer,
            finished=self._finished,
            is_idle=self.committed_position.is_idle if self._defers_marks else self.marks.is_idle,
            member=member,
        )
        return self._stamp.apply(position)

    def written(self) -> None:
        """The commit is durable: write the stores."""
        self.pipeline.written(self._inputs_read(), self._stamp.number)
        self.committed_offsets = dict(self.next_offsets)
        self.committed_position = self.position()
        self._stamp.number += 1
        self._is_dirty = False
        self.is_loaded = self.is_loaded or not self.inputs.is_loading

    def announce(self) -> None:
        """Force a commit even without input, to publish the task's owner and producer.

        It writes no marks until `start_marks`. If the worker died before that commit, nobody could
        end a transaction with marks, and it would hold up all their readers.
        """
        self._is_dirty, self._defers_marks = True, bool(self.marks.sent)

    def start_marks(self) -> None:
        """A commit has named the task's producer."""
        self._is_dirty |= self._defers_marks
        self._defers_marks = False

    def close(self) -> None:
        """Cancel its async calls, and close the stores."""
        self.calls.cancel()
        for store in self.stores.values():
            store.close()

    # Waiting for other tasks

    def invalidate_marks(self, behind: Collection[TaskId], end_offsets: Mapping[str, int]) -> None:
        """Distrust the marks below `end_offsets` from the `behind` tasks: they have a backlog."""
        if self.id in behind:
            self.marks.reset()
        self.upstream.invalidate(behind, end_offsets)

    def note_held(self, now_s: float, *, is_restoring: bool) -> None:
        """Called periodically: advance time, and time out silent repartition writers.

        `is_restoring`: some writers may be waiting for their tables to be restored.
        """
        self.marks.note_time(now_s)
        self._warn_of_long_transactions()
        if any(topic.is_hiding for topic in self.inputs.topics):
            self.heartbeat()
        self.upstream.check_writers(self.inputs, now_s, is_restoring=is_restoring)
        if now_s >= self._next_settle_s:
            self._next_settle_s = now_s + SETTLE_S
            self.settle_time()

    @property
    def is_time_settling(self) -> bool:
        """Whether `settle_time` will move time, even if no more input comes."""
        return self.upstream.time is not None and self.upstream.time.is_settling

    def settle_time(self) -> None:
        """See `StreamTime.settle`."""
        if self.upstream.time is not None:
            self._is_dirty |= self.marks.settle()
            self._is_dirty |= self.upstream.time.settle() > self.stream_time_ms
            self.pipeline.stream_time_ms = self.upstream.time.now_ms

    def expects_records(self) -> bool:
        """Whether in-flight records may still need the current rows of this task's tables."""
        return self.is_loaded and not self.upstream.are_writers_idle

    # Wiring

    def _time_arguments(self, segment: Segment, topic: str) -> dict[str, Any]:
        """See `TimeArguments`."""
        arguments: dict[str, Any] = {}
        arguments["set_aside"] = self.times.set_aside
        arguments["version"] = lambda: (self.stream_time_ms, self._stamp.number)
        arguments["leads"] = self.upstream.time is None
        arguments["moved"] = partial(self.upstream.apply, topic)
        arguments["seen"] = lambda latest_ms: max(latest_ms, self.stream_time_ms)
        arguments["time_in"] = lambda headers, now_ms: (now_ms, time_in(headers, now_ms)[1])
        if self.upstream.time is not None:
            time = self.upstream.time
            arguments["seen"] = time.seen
            arguments["time_in"] = time_in
        for parameter, written in segment.clocks.items():
            arguments[parameter] = self.marks.sent[written.name]
        for parameter, owner in segment.aheads.items():
            arguments[parameter] = self.times.ahead_check(owner)
        for parameter, step in segment.units.items():
            arguments[parameter] = self.times.unit_check(step)
        return arguments

    def _input(self, source: Source, position: TaskPosition) -> InputTopic:
        name, is_source_table = source.topic.name, isinstance(source.node, TableSourceNode)
        is_table = is_source_table or source.is_looked_up
        if source.is_repartition and self._topology.is_merged_by_time(name):
            offset, done = self.committed_offsets.get(name, 0), position.done.get(name, "")
            return self.upstream.add_merged_input(name, is_table=is_table, offset=offset, done=done)
        is_new = source.node.name not in position.stores and not self.committed_offsets.get(name)
        is_loading = is_source_table and (is_new or name in position.loading or self._is_awaited())
        if is_source_table and not source.moves_time:
            return TableInput(name, _time_of(source), is_loading=is_loading)
        if source.is_looked_up and not is_source_table and not source.is_repartition:
            return FoldedInput(name, _time_of(source))
        return InputTopic(name, _time_of(source), is_table=is_table, is_loading=is_loading)

    def _is_awaited(self) -> bool:
        """Whether the task is a single table that steps of other tasks may query.

        They wait at every start until it has caught up. A task with more inputs may depend on them.
        """
        if len(self.sub_topology.sources) > 1 or may_query(self.sub_topology):
            return False
        return any(map(may_query, self._topology.sub_topologies))


def _time_of(source: Source) -> TimeOf:
    """The event time of a message, by which the inputs of a task are put in order."""
    timestamp_of, decode = source.topic.timestamp_of, source.topic.value_serde.decode
    is_plain_table = isinstance(source.node, TableSourceNode) and not source.node.as_of_joins
    if timestamp_of is None or is_plain_table:
        return _timestamp

    def event_time(message: Any) -> int:
        try:
            return timestamp_of(decode(message.value()))
        except Exception:  # the step that reads it will report the error
            return _timestamp(message)

    return event_time


def _timestamp(message: Any) -> int:
    timestamp_ms: int = message.timestamp()[1]
    return timestamp_ms
