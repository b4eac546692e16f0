"""A task: one partition of one sub-topology. It owns its stores, its stream time and its order.

It knows nothing of Kafka: messages go in and rows for topics come out. The shell drives a commit in
three steps: `flush` produces output and changelog rows, the shell commits them with the offsets,
and `written` updates the stores. Until then the stores reflect the previous commit, so a task
recreated from them can redo the work.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from math import inf
from typing import Any, Final

from msgspec import structs

from flowlog.logs import RARELY
from flowlog.streams.context import Ctx
from flowlog.streams.errors import RecordTooLargeError
from flowlog.streams.operators.expiring_table import read_at
from flowlog.streams.operators.rows import Lookup
from flowlog.streams.records import Headers, Tombstone
from flowlog.streams.runtime.kafka.positions import TaskPosition, fingerprint
from flowlog.streams.runtime.restoring.changelog import INPUTS_KEY, encode_inputs
from flowlog.streams.runtime.restoring.global_tables import GlobalRows
from flowlog.streams.state.budget import USUAL_ROW_BYTES, StateMemory
from flowlog.streams.state.entry import Flushed
from flowlog.streams.state.store import Store
from flowlog.streams.topology.nodes import (
    FoldNode,
    GlobalTableNode,
    MapNode,
    Node,
    SideStoreNode,
    SinkNode,
    StoreNode,
    TableSourceNode,
    expiring_tables,
)
from flowlog.streams.topology.segment import Segment
from flowlog.streams.topology.state_forms import state_form
from flowlog.streams.topology.stream_time import SETTLE_S, time_in
from flowlog.streams.topology.topics import Topic
from flowlog.streams.topology.topology import Source, SubTopology, TaskId, Topology
from flowlog.streams.topology.wiring import code_checksums, wiring

from .async_steps import AsyncRunner, Concurrency, may_suspend
from .building import build_side_store, build_stage
from .copartitioning import PlacementCheck
from .failures import Failures
from .inputs import Inputs, InputTopic, TimeOf
from .mark_reader import MarkReader
from .mark_writer import MarkWriter
from .outputs import Outputs, OutRow, Refused, SentBy
from .pace import MOST
from .pulse import Pulse
from .stages import (
    AsyncStage,
    DelayedStage,
    ExpiringStage,
    HistoryStage,
    StoreStage,
    TableStage,
    TaskStage,
    TimedStage,
)
from .table_input import FoldedInput, TableInput
from .time_checks import TimeChecks
from .wall_timers import WallTimers

log: Final = logging.getLogger("flowlog.streams.tasks")

ALL: Final = 2**31
JUMPS_KEPT: Final = 4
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
        runner: AsyncRunner,
        global_rows: GlobalRows,
        wall_clock: Callable[[], int],
        topic_ids: Mapping[str, str] | None = None,
        memory: StateMemory | None = None,
        pulse: Pulse | None = None,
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
        self.pulse = pulse or Pulse()
        self.sub_topology = sub_topology
        self.stores = dict(stores)
        self.outputs = Outputs(self._on_refused)
        self.failures = Failures(topology.app, topology.on_error, self.outputs)
        self.stream_time_ms = position.stream_time_ms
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
        self.dropped_count = 0
        self._memory = memory or StateMemory()
        self.cache_entries = self._memory.rows(USUAL_ROW_BYTES)
        self._topology = topology
        self._declared_topics = {topic.name: topic for topic in topology.external_topics}
        self._topic_ids = topic_ids or {}
        self._partition_counts = partition_counts
        self._global_rows = global_rows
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
        self._commit_number = max(position.commit_number + 1, wall_clock())
        """Increases with every commit, across owners. The wall clock stands in if the last number
        is unknown."""
        jump = position.commit_number, self._commit_number
        self._jumps = (*position.jumps, jump)[-JUMPS_KEPT:] if position.commit_number else ()
        watched = [*map(topology.changelog_of, sub_topology.stores)]
        watched += sorted(topology.topics_before(sub_topology))
        self._fingerprints = tuple(fingerprint(t, self._topic_ids.get(t, "")) for t in watched)
        self._forms = tuple(state_form(node) for node in sub_topology.stores)
        self._wiring = wiring(sub_topology)
        self._code = code_checksums(sub_topology)
        self._stream_topics = topology.stream_topics()
        self._written_changelogs: set[str] = set()
        self._keyless_topics: set[str] = set()
        self._tombstone_topics: set[str] = set()
        self._keyless_steps: set[str] = set()
        self._flushed: dict[str, Flushed] = {}
        self._is_dirty = self._defers_marks = False
        self.side_stores: dict[SideStoreNode, Any] = {
            node: build_side_store(self, node, stores[node.name])
            for node in sub_topology.stores
            if isinstance(node, SideStoreNode)
        }
        self._stages: dict[Node, TaskStage] = {}
        self._followers: dict[Node, Callable[[Sequence[Any]], None]] = {}
        """The segment downstream of each stage; bound once all stages exist."""
        for stage in sub_topology.stages:
            then = partial(self._follow, stage.node)
            self._stages[stage.node] = build_stage(self, stage, then, runner)
        for stage in sub_topology.stages:
            self._followers[stage.node] = self._bind(stage.segment, stage.node)
        self.queries_tables = _may_query(sub_topology)
        """Whether a step may query any table and wait for the result."""
        self.wall_timers = WallTimers(
            (self.app, str(self.id)), self._stages.values(), self.upstream, wall_clock
        )
        self._concurrency = self._shared_concurrency()
        self._in_order = [
            self._stages[stage.node]
            if stage.delay_ms is None
            else DelayedStage(self._stages[stage.node], stage.delay_ms, self.stream_time_ms)
            for stage in sub_topology.stages
        ]
        self._gathering, self._after_turn = self._find_gathering_step()
        """The async step that gathers rows over several turns, and the stages that run after each."""
        self._runs = {
            source.topic.name: self._bind(source.segment, source.node, source.topic.name)
            for source in sub_topology.sources
        }
        self._one_by_one = {s.topic.name for s in sub_topology.sources if s.is_one_by_one}
        self.is_loaded = not self.inputs.is_loading
        """Whether its tables can be queried: their initial contents are read and committed."""

    @property
    def partition(self) -> int:
        """The partition that it reads of each of its topics."""
        return self.id.partition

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

    def process(self, limit: int = ALL, *, fills_steps: bool = False) -> int:
        """Process the next messages or wall-clock timers, at most `limit`; return how many.

        Args:
            fills_steps: exceed `limit` if async steps process the messages concurrently.

        Raises:
            ProcessingError: a step raised and its policy is to stop.
        """
        if fired := self.wall_timers.fire(self.stream_time_ms, limit):
            self._is_dirty = True
            self._process_stages()
            return fired
        concurrency = self._concurrency if fills_steps else None
        count = self._take_turn(limit, concurrency)
        if self._gathering is not None and count:
            has_room = self._gathering.has_room
            while count < limit or (fills_steps and count < MOST and has_room(limit)):
                if not (more := self._take_turn(limit, concurrency)):
                    break
                count += more
            self._process_stages()
        return count

    def _take_turn(self, limit: int, concurrency: Concurrency | None) -> int:
        """Process messages of the input whose turn it is; return how many."""
        taken = self.inputs.take(limit, concurrency)
        if taken is None:
            return 0
        topic, messages = taken
        self._is_dirty = True
        if topic not in self.upstream.merged:  # offsets of merged inputs are computed at commit
            self.next_offsets[topic] = messages[-1].offset() + 1
        self.record_count += len(messages)
        run, before_ms = self._runs[topic], self.stream_time_ms
        if topic in self._one_by_one:
            for message in messages:
                run((message,))
                self._process_stages()
        else:
            run(messages)
            for stage in self._after_turn:
                stage.process(self.stream_time_ms)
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
            stage, delay_ms = self._stages[step.node], step.delay_ms or 0
            if step.node.name in tables and isinstance(stage, TimedStage):
                time_ms = stage.table.idle_stream_time_ms()
                if time_ms is None or not self.times.may_close(step.node, time_ms):
                    continue
                if time_ms + delay_ms > self.stream_time_ms:
                    self.stream_time_ms = time_ms + delay_ms
                    if self.upstream.time is not None:
                        self.upstream.time.now_ms = self.stream_time_ms
                    self._is_dirty = True
        self._process_stages()

    def _follow(self, node: Node, rows: Sequence[Any]) -> None:
        self._followers[node](rows)

    def _process_stages(self) -> None:
        for stage in self._in_order:
            stage.process(self.stream_time_ms)

    # Commit

    @property
    def is_dirty(self) -> bool:
        """Whether there is anything to commit."""
        return self._is_dirty

    def dirty_count(self) -> int:
        """How many keys wait for the next commit."""
        return sum(stage.table.dirty_count() for _, stage in self._store_stages())

    def flush(self) -> None:
        """Encode what changed: changelog rows, updates and marks of time go to the outputs."""
        for name, merged in self.upstream.merged.items():
            before = self.next_offsets.get(name, 0)  # it may count markers at the end
            self.next_offsets[name] = max(before, merged.next_offset)
        for (node, stage), timed in zip(self._stages_by_node(), self._in_order, strict=True):
            timed.process(self.stream_time_ms)
            if isinstance(timed, DelayedStage):
                timed.catch_up(self.stream_time_ms)
            if isinstance(stage, StoreStage):
                if stage.keyless is not None:
                    self._warn_of_keyless(node, stage.keyless.topic())
                    stage.keyless = None
                flushed = stage.flush(node)
                self._flushed[node.name] = flushed
                if flushed.changelog:
                    self._written_changelogs.add(node.name)
                    read = (INPUTS_KEY, encode_inputs(self._inputs_read()), 0)
                    flushed.changelog.append(read)
                topic = self.changelog_of(node.name)
                self.outputs.add_to(topic, self.partition, flushed.changelog)
        if not self._defers_marks:
            self.marks.write(self.stream_time_ms, self._is_holding)

    def _warn_of_keyless(self, node: Node, topic: str) -> None:
        """Warn once per topic that a table drops keyless records."""
        if topic not in self._keyless_topics:
            self._keyless_topics.add(topic)
            log.warning(
                "%s skips records of %s that have no key: set a key in the producer%s",
                node.name,
                topic,
                ", or fold by something else, with by=" if isinstance(node, FoldNode) else "",
            )

    def _inputs_read(self) -> dict[str, tuple[str, int]]:
        ids = self._topic_ids
        return {topic: (ids.get(topic, ""), at) for topic, at in self.next_offsets.items()}

    def written_changelogs(self) -> dict[str, str]:
        """The stores whose changelogs have grown since `note_changelog_end`, and the topics."""
        return {name: self.changelog_of(name) for name in self._written_changelogs}

    def note_changelog_end(self, store: str, end_offset: int) -> None:
        """Right after a commit: the store has all of its changelog below this offset."""
        self._written_changelogs.discard(store)
        position = structs.replace(
            self.stores[store].position(), changelog_offset=end_offset, current_ms=self.wall_clock()
        )
        self.stores[store].write((), position)

    def changelog_of(self, store: str) -> str:
        """The changelog topic of one of its stores."""
        node = next(node for node in self.sub_topology.stores if node.name == store)
        return self._topology.changelog_of(node)

    def position(self, *, owner: str = "", producer: str = "", member: str = "") -> TaskPosition:
        """The position to store in the commit metadata."""
        written = {*self.outputs.topics, *self.committed_position.own_inputs}
        return TaskPosition(
            stream_time_ms=self.stream_time_ms,
            writers={} if self.upstream.time is None else self.upstream.time.pack(),
            progress={topic: progress.pack() for topic, progress in self.upstream.progress.items()},
            done={name: one.pack_done() for name, one in self.upstream.merged.items()},
            stores=tuple(node.name for node in self.sub_topology.stores),
            forms=self._forms,
            wiring=self._wiring,
            code=self._code,
            own_inputs=tuple(sorted(self._stream_topics & written)),
            loading=self.inputs.loading,
            sent={topic: sent.time_ms for topic, sent in self.marks.sent.items()},
            first_times=self.times.first_times(),
            commit_number=self._commit_number,
            jumps=self._jumps,
            fingerprints=self._fingerprints,
            owner=owner,
            producer=producer,
            finished=self._finished,
            is_idle=self.committed_position.is_idle if self._defers_marks else self.marks.is_idle,
            member=member,
        )

    def written(self) -> None:
        """The commit is durable: write the stores."""
        for node, stage in self._stages_by_node():
            if not isinstance(stage, StoreStage):
                continue
            flushed = self._flushed.pop(node.name, Flushed())
            store = self.stores[node.name]
            before = store.position()
            position = structs.replace(
                before,
                stream_time_ms=stage.now_ms
                if isinstance(stage, TimedStage)
                else self.stream_time_ms,
                inputs=self._inputs_read(),
            )
            if flushed.changes or position != before:
                position = structs.replace(position, commit_number=self._commit_number)
                store.write(flushed.changes, position)
            stage.fit_into(self._memory)
            stage.written(self.stream_time_ms)
        self.committed_offsets = dict(self.next_offsets)
        self.committed_position = self.position()
        self._commit_number += 1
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
        """Close the stores."""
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

    def settle_time(self) -> None:
        """See `StreamTime.settle`."""
        if self.upstream.time is not None:
            self._is_dirty |= self.marks.settle()
            self._is_dirty |= self.upstream.time.settle() > self.stream_time_ms
            self.stream_time_ms = self.upstream.time.now_ms

    def expects_records(self) -> bool:
        """Whether in-flight records may still need the current rows of this task's tables."""
        return self.is_loaded and not self.upstream.are_writers_idle

    def _is_holding(self, node: Node) -> bool:
        """Whether a step holds results back until time advances."""
        stage = self._stages.get(node)  # Some branches of a merge run in other tasks.
        if isinstance(stage, TimedStage) and stage.table.idle_stream_time_ms() is not None:
            return True
        schedule = node.schedule if isinstance(node, StoreNode) else None
        return schedule in self.side_stores and not self.side_stores[schedule].is_empty

    # Wiring

    def send(
        self,
        step: Node,
        topic: Any,
        key: Any,
        value: Any,
        timestamp_ms: int,
        headers: Headers | None,
        message: Any,
    ) -> Callable[[], None]:
        """See `Send`."""
        if isinstance(topic, str):
            if topic not in self._declared_topics:
                raise ValueError(f'topic "{topic}" is not declared: add app.topic("{topic}", ...)')
            topic = self._declared_topics[topic]
        if reader := self._topology.combined_topics.get(topic.name):
            self._warn_of_own_topic(topic.name, reader)
        key_bytes = None if key is None else topic.key_serde_or_text.encode(key)
        encoded = None if value is None or value is Tombstone else topic.value_serde.encode(value)
        row = (key_bytes, encoded, timestamp_ms, headers, SentBy(step, message))
        if topic.partitioner is None:
            self.outputs.append_to(topic.name)(row)
        else:
            self._append_partitioned(topic, row)
        return lambda: self.outputs.remove(topic.name, row)

    def append_to(self, topic: Topic[Any, Any]) -> Callable[[OutRow], Any]:
        """The function that adds a row for the topic. It raises if the topic's partitioner does."""
        append = self.outputs.append_to(topic.name)
        return append if topic.partitioner is None else partial(self._append_partitioned, topic)

    def _append_partitioned(self, topic: Topic[Any, Any], row: OutRow) -> None:
        partition = topic.choose_partition(row[0], row[1], self._partition_counts[topic.name])
        self.outputs.append_at(topic.name, partition, row)

    def _warn_of_own_topic(self, topic: str, step: str) -> None:
        """The compiler refuses `to=` such a topic, but cannot see `ctx.send`."""
        if topic not in self.outputs.topics:
            log.warning(
                "ctx.send writes %s, which %s combines with another topic: on a backlog their"
                " records meet in the wrong order. Return the records from a step, and use that step",
                topic,
                step,
            )

    def lookup_in(self, table: StoreNode) -> Callable[..., Any]:
        """A function that returns a key's value in one of this task's tables, or None.

        If a `ttl` applies, it also takes the stream time; for a history, the record's time.
        """
        if isinstance(history := self._stages[table], HistoryStage):
            value_at: Callable[..., Any] = history.table.value_at
            return value_at
        stage = self.table_stage(table)
        if isinstance(stage, ExpiringStage):
            return stage.value_at
        expiring = [self.table_stage(node).table for node in expiring_tables(table)]
        return partial(read_at, expiring, stage.value_of) if expiring else stage.value_of

    def reader_of(self, table: StoreNode) -> Lookup:
        """Like `lookup_in`, but the function also returns the value's timestamp."""
        value_of: Lookup = self.table_stage(table).table.value_of
        return value_of

    def table_stage(self, table: StoreNode) -> TableStage:
        """The stage of one of its tables."""
        stage = self._stages[table]
        assert isinstance(stage, TableStage), table.name
        return stage

    def _bind(
        self, segment: Segment | None, origin: Node, topic: str = ""
    ) -> Callable[[Sequence[Any]], None]:
        """Bind a segment to this task; the result runs it and advances stream time."""
        if segment is None:
            return lambda rows: None
        bound = segment
        arguments = dict(bound.constants)
        arguments["fail"] = lambda error, message, row=None: self.failures.handle(
            error, bound.step_of(error.__traceback__), message, row, origin.value_serde
        )
        arguments["pulse"] = self.pulse
        arguments["dropped"] = self._count_dropped
        arguments["keyless"] = self._count_keyless
        arguments["set_aside"] = self.times.set_aside
        arguments["version"] = lambda: (self.stream_time_ms, self._commit_number)
        arguments["leads"] = self.upstream.time is None
        arguments["moved"] = partial(self.upstream.apply, topic)
        arguments["seen"] = lambda latest_ms: max(latest_ms, self.stream_time_ms)
        arguments["time_in"] = lambda headers, now_ms: (now_ms, time_in(headers, now_ms)[1])
        if self.upstream.time is not None:
            time = self.upstream.time
            arguments["seen"] = time.seen
            arguments["time_in"] = time_in
        for parameter, written in bound.sinks.items():
            arguments[parameter] = self.append_to(written)
        for parameter, (node, side) in bound.stages.items():
            arguments[parameter] = self._stages[node].inputs[side].append
        for parameter, written in bound.clocks.items():
            arguments[parameter] = self.marks.sent[written.name]
        for parameter, table in bound.lookups.items():
            if isinstance(table, GlobalTableNode):
                arguments[parameter] = self._global_rows.reader_of(table)
            else:
                arguments[parameter] = self.lookup_in(table)
        for parameter, (step, serde) in bound.contexts.items():
            arguments[parameter] = Ctx(serde, partial(self.send, step))
        for parameter, owner in bound.aheads.items():
            arguments[parameter] = self.times.ahead_check(owner)
        for parameter, step in bound.units.items():
            arguments[parameter] = self.times.unit_check(step)
        run = bound.make(*(arguments.get(parameter) for parameter in bound.parameters))

        def run_and_advance(rows: Sequence[Any]) -> None:
            self.stream_time_ms = run(rows, self.stream_time_ms)

        return run_and_advance

    def _async_stages(self) -> list[AsyncStage]:
        return [stage for stage in self._stages.values() if isinstance(stage, AsyncStage)]

    def _shared_concurrency(self) -> Concurrency | None:
        """The concurrency all suspending async steps allow; None if calls cannot overlap."""
        steps = [stage.concurrency for stage in self._async_stages() if stage.may_suspend]
        if not steps or any(source.is_one_by_one for source in self.sub_topology.sources):
            return None
        return Concurrency(min(step.calls for step in steps), any(step.by_key for step in steps))

    def _find_gathering_step(self) -> tuple[AsyncStage | None, list[TaskStage]]:
        """Inputs may alternate with every record, so a turn alone would run one call at a time."""
        if self._concurrency is None or len(self.sub_topology.sources) == 1:
            return None, self._in_order
        steps = [step for step in self._async_stages() if step.may_suspend]
        held = self.sub_topology.independent_from(steps[0].node)
        if not held.issuperset(step.node for step in steps):
            return None, self._in_order
        stages = zip(self.sub_topology.stages, self._in_order, strict=True)
        return steps[0], [stage for one, stage in stages if one.node not in held]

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
        if len(self.sub_topology.sources) > 1 or _may_query(self.sub_topology):
            return False
        return any(map(_may_query, self._topology.sub_topologies))

    def _on_refused(self, topic: str, refused: Refused) -> None:
        error, (key, value, timestamp_ms, _, origin) = refused
        step: Node | None
        if isinstance(origin, SentBy):
            step, message = origin
        else:  # A row does not say which step wrote it.
            step, message = self.failures.strictest(self._writers_of(topic)), origin
        row = key, None if isinstance(error, RecordTooLargeError) else value, timestamp_ms
        is_letter = topic in self._topology.dead_letter_topics
        self.failures.handle(error, step, message, None if is_letter else row)

    def _writers_of(self, topic: str) -> Iterator[Node]:
        """The steps whose results go to a topic."""
        left: list[Node] = [source.node for source in self.sub_topology.sources]
        seen: set[Node] = set()
        while left:
            node = left.pop()
            if node not in seen:
                seen.add(node)
                if any(isinstance(c, SinkNode) and c.topic.name == topic for c in node.children):
                    yield node
                left += node.children

    def _count_dropped(self, message: Any) -> None:
        """Count a record without a value, which steps skip."""
        self.dropped_count += 1
        if (topic := message.topic()) not in self._tombstone_topics:
            self._tombstone_topics.add(topic)
            log.warning(
                "steps skip the records of %s that have no value; a function gets these deletes"
                " if its value may be None and it reads the topic directly, without by= or window=",
                topic,
            )

    def _count_keyless(self, step: str) -> None:
        """Count a record that a rekeying step or a join drops because its key is None."""
        self.dropped_count += 1
        if step not in self._keyless_steps:
            self._keyless_steps.add(step)
            log.warning("%s skips records whose key is None", step)

    def _stages_by_node(self) -> list[tuple[Node, TaskStage]]:
        return [(stage.node, self._stages[stage.node]) for stage in self.sub_topology.stages]

    def _store_stages(self) -> list[tuple[str, StoreStage]]:
        return [
            (node.name, stage)
            for node, stage in self._stages_by_node()
            if isinstance(stage, StoreStage)
        ]


def _may_query(sub_topology: SubTopology) -> bool:
    nodes = (stage.node for stage in sub_topology.stages)
    return any(isinstance(node, MapNode) and may_suspend(node.function.call) for node in nodes)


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
