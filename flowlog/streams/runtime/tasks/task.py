"""A task: one partition of one sub-topology. It owns its stores, its buffers and its progress.

It is Kafka Streams' `StreamTask`, but knows nothing of Kafka: messages go in and rows for topics come out.

    add --> inputs --> process --> pipeline --> outputs
            buffers                the steps    rows for topics and changelogs

`progress` keeps its event time, and writes watermarks to its repartition topics.

The worker drives a commit in three steps. `flush` produces output and changelog rows. The worker commits
them with the offsets, whose metadata is the task's `position`. Then `written` updates the stores. Until
then the stores reflect the previous commit, so a task recreated from them can redo the work.

Two things decide what a task may do next:

- Its `state` says where it is: running, waiting for async calls, in a flush, suspended or closed.
  `steps/lifecycle.py` draws the transitions.
- Its `holds` say what jobs, async steps and gathered views hold back: its input, its time, its commits
  or its queries. `holds.py` has that interface.

It may take input if it is running, and its holds allow it; see `process`. The worker's loop chooses which
such task runs next. It skips one that is far ahead of the other writers of its topics, and one with
async steps while the worker's tables load.

A commit includes the task if it `is_dirty` or is being released, if it `may_flush`, and if that `flush`
completes. The loop's own commits also leave it out while a hold defers them, but a rebalance's do not.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from flowlog.streams.operators.gathering.inbox import turn_size
from flowlog.streams.progress.joint_watermarks import JointWatermarks
from flowlog.streams.progress.merged_input import MergedInput
from flowlog.streams.progress.routed_input import RoutedInput
from flowlog.streams.progress.task_progress import TaskProgress
from flowlog.streams.progress.upstream import Upstream
from flowlog.streams.refusals import kept_table_queried
from flowlog.streams.runtime.results.crash_trail import TRAIL
from flowlog.streams.runtime.steps.lifecycle import RUNNING, Lifecycle, TaskState
from flowlog.streams.runtime.steps.pipeline import Pipeline
from flowlog.streams.runtime.steps.step_writer import StepWriter
from flowlog.streams.runtime.steps.task_calls import TaskCalls
from flowlog.streams.runtime.steps.task_context import TaskContext
from flowlog.streams.runtime.steps.task_time import TaskTime
from flowlog.streams.state.store import Store, StoreSnapshot
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.analysis.calls import acts_on_new_events
from flowlog.streams.topology.analysis.progress import plan_progress
from flowlog.streams.topology.graph.nodes import Node, StoreNode
from flowlog.streams.topology.operator_chain import OperatorChain
from flowlog.streams.topology.topology import SubTopology, TaskId
from flowlog.streams.topology.upkeep.row_paths import compile_rows

from .commit_stamp import CommitStamp
from .copartitioning import PlacementCheck
from .first_rows import FirstRows
from .holds import MakeJobHolds, TaskHolds
from .input_buffers import open_inputs
from .key_times import KeyTimesHold
from .step_holds import step_holds
from .time_checks import TimeChecks
from .wall_timers import WallTimers

ALL: Final = 2**31
BUILDING_WAIT_FACTOR: Final = 10
"""A version that is being built waits so many times longer before it moves a step's own time."""


class Task:
    """A worker's unit of work: it runs one sub-topology over one partition of its topics."""

    def __init__(
        self,
        task_context: TaskContext,
        sub_topology: SubTopology,
        partition: int,
        *,
        stores: Mapping[str, Store],
        position: TaskPosition,
        offsets: Mapping[str, int],
        topics: Collection[str],
        placement_check: PlacementCheck,
        make_job_holds: MakeJobHolds,
        tasks: Iterable[Task] = (),
    ) -> None:
        """Build the task on its stores.

        Args:
            offsets: the next offset to read per topic, where known.
            topics: the source topics assigned to this task.
            tasks: a live view of the worker's running tasks.
        """
        topology = task_context.topology
        timing = task_context.timing
        self._task_context = task_context
        self._placement_check = placement_check
        self.id = TaskId(sub_topology.number, partition)
        self.app = topology.app
        self.wall_clock = task_context.wall_clock
        self.sub_topology = sub_topology
        self.stores = dict(stores)
        self.topics = tuple(topics)
        self.parts = [(topic, partition) for topic in topics]
        for node in sub_topology.stores:
            if node.mirrors_topic:
                placement_check.sample_stored(node.name, partition, stores[node.name])

        # How far it is
        self.committed_position = position
        self.committed_offsets = dict(offsets)
        self.next_offsets = dict(offsets)
        self.record_count = 0
        self._stamp = CommitStamp(sub_topology, position, now_ms=self.wall_clock())
        """Has the number of its next commit."""

        # What it may do
        self.lifecycle = Lifecycle()
        self.calls = TaskCalls(topology, sub_topology, task_context.pool, position.calls_of(topics))
        """Its async steps, whose calls the worker starts and polls. `calls.queues` has one for each."""
        has_key_times = any(stage.node.time.is_per_key for stage in sub_topology.stages)
        self.key_times = KeyTimesHold(self, timing.arrival_s) if has_key_times else None
        """The hold of its tables with `time_per_key=True`, whose keys' times the worker moves."""
        self.holds = TaskHolds(
            self, [*make_job_holds(self, position), *step_holds(self, task_context)]
        )

        # Its input, its output and its time
        writer = StepWriter(task_context, sub_topology, partition)
        self.outputs = writer.outputs
        self.time = TaskTime(task_context, sub_topology, self.stores, position, self.holds)
        plan = plan_progress(topology, self.id, topics, task_context.partition_counts, timing)
        upstream = Upstream(plan, position, task_context.commits)
        self.inputs = open_inputs(
            task_context,
            sub_topology,
            plan,
            upstream,
            topics=topics,
            position=position,
            offsets=offsets,
            stream_time_ms=lambda: self.time.stream_time_ms,
        )
        self._merged = {
            topic.name: topic for topic in self.inputs.topics if isinstance(topic, MergedInput)
        }
        """The inputs that it takes in the order of time, and not of offsets."""
        self.external_topics = [topic for topic in topics if topic not in plan.reads]
        """Its inputs, except repartition topics."""
        self.progress = TaskProgress(
            plan,
            position,
            upstream,
            task_context.commits,
            buffers=self.inputs,
            steps=self.time,
            output=self.outputs,
            next_offsets=self.next_offsets,
        )
        if task_context.idle_clock_ms is not None:
            self.progress.idleness.clock_ms = task_context.idle_clock_ms
        self.time_checks = TimeChecks(self, topology.time_rules, tasks, position.first_times)
        """The checks for event times in a wrong unit, or too far ahead."""
        for topic in self.external_topics:
            self.inputs[topic].time_limit = self.time_checks.input

        # Facts for its commits
        self._stream_topics = topology.stream_topics()
        self._acts_on_new_events = bool(plan.reads) and acts_on_new_events(topology, sub_topology)

        # Its steps
        self.pipeline = Pipeline(
            task_context,
            sub_topology,
            partition,
            stores=self.stores,
            writer=writer,
            calls=self.calls,
            time=self.time,
            progress=self.progress,
            lifecycle=self.lifecycle,
            holds=self.holds,
            time_arguments=self._time_arguments,
        )
        self.holds.start()
        self._first_rows = FirstRows(self.pipeline)
        """The rows that its tables must get before any input, such as an overall count of 0."""
        self.wall_timers = WallTimers(
            (self.app, str(self.id)),
            self.pipeline,
            self.progress.hindrances.waits_for,
            self.wall_clock,
        )

    @property
    def partition(self) -> int:
        """The partition that it reads of each of its topics."""
        return self.id.partition

    @property
    def state(self) -> TaskState:
        """Whether it may take input or be committed; `lifecycle.py` has the transitions."""
        return self.lifecycle.state

    @property
    def stream_time_ms(self) -> int:
        """The latest event time that counts; -1 before any record."""
        return self.time.stream_time_ms

    @property
    def is_loaded(self) -> bool:
        """Whether its tables can be queried: their initial contents are read and committed."""
        return self.progress.is_loaded

    def serves(self, table: str) -> bool:
        """Whether one of its tables can be queried. Raises StateError if a rebuild leaves it out."""
        if any(node.has_store and node.name == table for node in self._task_context.topology.off):
            raise kept_table_queried(table)
        return self.is_loaded and self.holds.has_answer(table)

    def last_answer_of(self, table: str) -> StoreSnapshot | None:
        """A view's table as it was before a change that takes several commits; None at other times."""
        return None if self.pipeline.views is None else self.pipeline.views.last_answer_of(table)

    # Work

    def add(self, topic: str, messages: Sequence[Any], now_s: float = 0.0) -> None:
        """Buffer fetched messages, except those that it has received before."""
        if messages := self.progress.inputs[topic].only_new(messages):
            self._placement_check.sample(topic, self.partition, messages)
            self.progress.add(topic, self.holds.receive(topic, messages), now_s)

    def note_end(self, topic: str, end_offset: int) -> None:
        """Record that a topic is fetched to its current end offset, markers included."""
        if self.progress.note_end(topic, end_offset) and not self.is_loaded:
            self.progress.needs_commit = True

    @property
    def is_resting(self) -> bool:
        """Whether the loop may skip it until the next poll. With async steps, a call may end any time."""
        has_messages = any(self.inputs.topics)
        return not (has_messages or self.wall_timers.may_be_due or self.calls.queues)

    def process(self, limit: int = ALL) -> int:
        """Process the next messages or wall-clock timers, at most `limit`; return how many.

        The worker calls it only if the task is `RUNNING`, or is leaving and has yet to take the messages
        whose calls it has started. A batch that has to wait for async calls leaves it in a waiting state.

        Raises:
            ProcessingError: a step raised and its policy is to stop.
        """
        if not self.holds.takes_input:
            return 0
        self.pipeline.writer.failures.end_replay()  # From here on, what fails is new input.
        if fired := self.wall_timers.fire(limit):
            self.progress.needs_commit = True
            return fired
        count = self._take_turn(limit)
        # With several inputs, its async steps collect several turns, to overlap the calls.
        if self.calls.collecting and count:
            while count < limit and (more := self._take_turn(limit - count)):
                count += more
            self.pipeline.process_stages()
        elif count and len(self.inputs.topics) > 1 and not self.calls.queues:
            # Where the times of two topics alternate, a turn has a single message.
            while count < limit and not self.holds.holds_input and not self.wall_timers.may_be_due:
                if not (more := self._take_turn(limit - count)):
                    break
                count += more
        return count

    def _take_turn(self, limit: int) -> int:
        """Process messages of the input whose turn it is; return how many."""
        # `TRAIL` names the first batches of a process, to find a record that crashes it.
        if TRAIL.batches_left and not (self.calls.queues or self.pipeline.takes_frames):
            limit = TRAIL.limit(self.parts, limit)
        if self.pipeline.views is not None:  # A message for views may have many rows.
            limit = turn_size(self.inputs.topics[0].peek(0, limit)) or limit
        taken = self.inputs.take(limit, self.holds.allowed_count if self.holds.polled else None)
        if taken is None:
            return 0
        topic, messages = taken
        self.progress.needs_commit = True
        if topic not in self._merged:  # A flush computes the offsets of merged inputs.
            self.next_offsets[topic] = messages[-1].offset() + 1
        self.record_count += len(messages)
        before_ms = self.time.stream_time_ms
        self.progress.begin_batch(topic, messages)
        if TRAIL.batches_left and messages:
            TRAIL.run_batch(partial(self.pipeline.run, topic), messages)
        else:
            self.pipeline.run(topic, messages)
        has_moved_time = self.progress.end_batch(topic)
        if has_moved_time:
            self.pipeline.follow_time()
        if self.time.stream_time_ms - before_ms > self.time_checks.ahead_ms:
            self.time_checks.note_jump(topic, messages)
        return len(messages)

    def close_idle_windows(self, tables: Sequence[str]) -> None:
        """Move stream time to where the open windows of these tables are closed."""
        for step in self.sub_topology.stages:
            if step.node.name in tables and not self.holds.held_times:
                time_ms = self.time.held_until_ms(step.node)
                if time_ms is not None and self.time_checks.may_close(step.node, time_ms):
                    self._close_at(step.node, time_ms + (step.delay_ms or 0))
        self.pipeline.process_stages()

    def _close_at(self, node: Node, time_ms: int) -> None:
        """Move the time that a step goes by, and note that for the warning about late records."""
        self.progress.advance_step_to(node, time_ms)
        if self.time.step_times.is_behind(node):
            self.time.step_times.advance_to(node, time_ms)
            self.progress.hindrances.forced_ms = time_ms
            self.progress.needs_commit = True

    def follow_step_times(self, *, is_live: bool) -> None:
        """Move the times behind the steps that give records earlier times.

        A version that is being built must not get ahead of the live one, whose times it takes over.
        """
        wait_ms = round(self._task_context.timing.wait_s * 1000)
        if not is_live:
            wait_ms = (wait_ms + 1) * BUILDING_WAIT_FACTOR
        is_silent = is_live and self.progress.watermarks.is_idle
        self.progress.needs_commit |= self.time.follow_step_times(wait_ms, is_silent=is_silent)

    # Commit

    @property
    def is_dirty(self) -> bool:
        """Whether there is anything to commit."""
        return self.progress.needs_commit or self._owes_first_rows

    @property
    def wants_commit(self) -> bool:
        """Whether its work is a reason for the loop to schedule a commit."""
        return self.is_dirty and not (self.state.is_waiting or self.holds.defers_commit)

    def may_flush(self, *, is_released: bool) -> bool:
        """Whether a commit may include it. `is_released`: the worker gives it up with that commit.

        A batch that waits for calls has to end first. A flush that waits goes on once no hold blocks it.
        """
        if not self.state.is_waiting:
            return True
        return self.state.is_flushing and (is_released or not self.holds.blocks_flush)

    @property
    def needs_partition_counts(self) -> bool:
        """Whether its work since the last commit is right only if no input has gained partitions."""
        has_read = self.next_offsets != self.committed_offsets
        return has_read and self._placement_check.needs_partition_counts(
            self.topics, self.outputs.topics
        )

    @property
    def awaits_commit(self) -> bool:
        """Whether it has work that goes on after a commit, and no sooner."""
        holds = self.holds
        if self.state.owes_commit and not holds.blocks_flush:
            return True
        return holds.awaits_commit and not holds.holds_input

    @property
    def _owes_first_rows(self) -> bool:
        if not self._first_rows:
            return False
        # No answer of a gathered view may lack them. Its first commit comes before any job's step.
        return self.pipeline.may_run if self.pipeline.views else not self.holds.holds_input

    @property
    def is_at_commit(self) -> bool:
        """Whether it has done nothing since its last commit, so that its stores are current."""
        return self.state is RUNNING and not self.is_dirty

    @property
    def has_committed_all(self) -> bool:
        """Whether it `is_at_commit`, and neither a call nor a job owes it records."""
        return self.is_at_commit and not self.holds.owes_records

    def flush(self, joint_watermarks: JointWatermarks | None = None) -> bool:
        """Encode what changed: changelog rows, updates and watermarks go to the outputs.

        Returns False if it has to wait for async calls; call it again when they have ended.
        Commit the task at once if it returns True. `joint_watermarks` collects the watermarks of
        all tasks in the commit, to send one message for them.
        """
        has_waited = self.state.is_flushing
        if not has_waited:
            self.lifecycle.begin_flush()
        try:
            is_complete = self._flush(joint_watermarks, has_waited=has_waited)
        except BaseException:  # `app.test()` goes on behind a record that has failed.
            self.lifecycle.end_flush()
            if has_waited:
                self.lifecycle.miss_commit()
            raise
        if is_complete:
            self.lifecycle.end_flush()
        return is_complete

    def _flush(self, joint_watermarks: JointWatermarks | None, *, has_waited: bool) -> bool:
        for name, merged in self._merged.items():
            before = self.next_offsets.get(name, 0)  # It may count markers at the end.
            self.next_offsets[name] = max(before, merged.next_offset)
        if self._owes_first_rows and not has_waited:
            self._first_rows.add()
        if not self.pipeline.flush(self._inputs_read(), self._stamp.number):
            return False
        self.holds.flush()
        self.outputs.end_commit_batch()
        self.progress.write_watermarks(joint_watermarks)
        return True

    def _inputs_read(self) -> dict[str, tuple[str, int]]:
        ids = self._task_context.topic_ids
        return {topic: (ids.get(topic, ""), offset) for topic, offset in self.next_offsets.items()}

    def position(self, *, owner: str = "", producer: str = "", member: str = "") -> TaskPosition:
        """The metadata of its next commit. `TaskPosition` explains the fields."""
        output_topics = {*self.outputs.topics, *self.committed_position.own_inputs}
        senders = {*self.pipeline.ids.command_senders(), *self.committed_position.command_senders}
        position = TaskPosition(
            stream_time_ms=self.stream_time_ms,
            done={name: merged.pack_done() for name, merged in self._merged.items()},
            own_inputs=tuple(sorted(self._stream_topics & output_topics)),
            command_senders=tuple(sorted(senders)),
            routed={
                name: dict(merged.input_offsets)
                for name, merged in self._merged.items()
                if isinstance(merged, RoutedInput)
            },
            placement=self._task_context.topology.placement.number,
            loading=self.inputs.loading,
            first_times=self.time_checks.first_times(),
            owner=owner,
            producer=producer,
            member=member,
            acts_on_new_events=self._acts_on_new_events,
            exchanges=tuple(self.outputs.commit_batches.exchanges)
            if self.outputs.commit_batches
            else (),
            **self.time.step_times.position_fields(),
            **self.progress.position_fields(),
            **self.holds.position_fields(),
        )
        return self._stamp.apply(position)

    def written(self, position: TaskPosition, now_s: float = 0.0) -> None:
        """The commit with this position is durable: write the stores."""
        self.pipeline.written(self._inputs_read(), self._stamp.number)
        self.committed_position = position  # First, because queries read the offsets first.
        self.committed_offsets = dict(self.next_offsets)
        self.holds.written()
        self._stamp.number += 1
        self.progress.written(position, now_s)

    def announce(self) -> None:
        """Force a commit even without input, to publish the task's owner and producer."""
        self.progress.needs_commit = True
        self.progress.defer_watermarks()

    # Rebalances

    def suspend(self) -> None:
        """Cancel its async calls, and drop buffered input, which is fetched again if it resumes."""
        self.lifecycle.suspend()
        self.progress.rewind()
        self.calls.cancel()

    def resume(self) -> None:
        """Run again, because its partitions have come back unchanged."""
        self.lifecycle.resume()
        self.announce()  # Else nobody could end its transaction if this worker dies.

    def close(self) -> None:
        """Cancel its async calls, and close the stores."""
        self.lifecycle.close()
        self.calls.cancel()
        self.pipeline.release_memory()
        for store in self.stores.values():
            store.close()

    # Operator chains

    def bind_rows(
        self, table: StoreNode, steps: Collection[Node]
    ) -> Callable[[Sequence[Any]], None]:
        """The function that hands updates of a table to some of the steps after it."""
        chain = compile_rows(self.sub_topology, table, steps)
        return self.pipeline.chains.bind_replay(chain, table, "")

    def _time_arguments(self, chain: OperatorChain, topic: str) -> dict[str, Any]:
        """What generated code needs to keep and check time. `topic`: its input; "" after a stage."""
        arguments: dict[str, Any] = self.progress.time_functions(topic)
        arguments["set_aside"] = self.time_checks.set_aside
        # A foreign-key join orders its subscriptions by this.
        arguments["version"] = lambda: (self.stream_time_ms, self._stamp.number)
        for parameter, written in chain.clocks.items():
            arguments[parameter] = self.progress.watermarks.sent[written.name]
        for parameter, owner in chain.aheads.items():
            arguments[parameter] = self.time_checks.ahead_check(owner)
        for parameter, step in chain.units.items():
            arguments[parameter] = self.time_checks.unit_check(step)
        return arguments
