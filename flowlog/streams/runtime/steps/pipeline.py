"""Runs one task's records through the app's steps.

A *stage* is a step that buffers rows: an operator with state, such as a table or a join, or an async step.
The stateless steps between a topic or stage and the next ones form an *operator chain*.

    messages --> chain --> stage --> chain --> stage --> chain --> outputs
                               |                     |
                               +------- flush -------+--> changelogs --> written --> stores

`run` gives a batch to its topic's chain, which fills the buffers of the first stages. Each stage then
gets a turn, in the order of the graph, and hands its results to the chain after it (`forward`).
In a `flush` each stage gets a last turn, and emits its changes. Those still pass through the later
stages, so a commit has the effects of its input, or stores what is still owed, such as records that wait
for calls. `written` updates the stores once that is durable.

Two things interrupt this order. An async step may have to wait for its calls: the later stages then get
no turn until `process_stages` or `flush` is called again, and the task is in a waiting state.
And a job, such as a migration, may stop all steps until their stores are ready (`may_run`).

A stage takes its turn at the time that its input has reached (`input_time_ms`). That is the task's
stream time, unless earlier records are still to come. `task_time.py` compares all times of a step.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any, Protocol

from flowlog.streams.operators.operator import Table
from flowlog.streams.operators.steps.cron_clock import CronClock
from flowlog.streams.progress.task_progress import TaskProgress
from flowlog.streams.runtime.results.counters import TaskCounts
from flowlog.streams.runtime.results.output_metadata import OutputMetadata
from flowlog.streams.runtime.results.unreported import Unreported
from flowlog.streams.state.entry import Flushed
from flowlog.streams.state.store import Store
from flowlog.streams.topology.graph.nodes import Node, OperatorNode
from flowlog.streams.topology.topology import SubTopology, TaskId

from .batch_ways import Run
from .building import Stages
from .chains import Chains, TimeArguments
from .lifecycle import Lifecycle
from .old_records import OldRecords
from .stages import OperatorStage, TaskStage
from .step_ids import StepIds
from .step_writer import StepWriter
from .store_writer import InputsRead, StoreWriter
from .task_calls import TaskCalls
from .task_context import TaskContext
from .task_time import TaskTime
from .transaction_input import TransactionInput
from .views_task import ViewsTask


class Holds(Protocol):
    """What the task's jobs, such as a backfill, hold back in its steps; see `TaskHold`."""

    @property
    def holds_steps(self) -> bool:
        """Whether no step may run, because its store or its queue is not ready."""

    def filling_stores(self) -> Collection[str]:
        """The stores that still lack earlier rows."""


class Pipeline:
    """A task's connected steps, which run a sub-topology's messages into stores and outputs.

    It does not decide which message comes next, or when to commit.
    """

    def __init__(
        self,
        task_context: TaskContext,
        sub_topology: SubTopology,
        partition: int,
        *,
        stores: Mapping[str, Store],
        writer: StepWriter,
        calls: TaskCalls,
        time: TaskTime,
        progress: TaskProgress,
        lifecycle: Lifecycle,
        holds: Holds,
        time_arguments: TimeArguments,
    ) -> None:
        """Build the stages and the chains between them, from the parts that the task has made.

        Args:
            writer: encodes what steps send, and applies `on_error=` to their failures.
            calls: gets the queues of the async steps.
            progress: tells operators why a record is late, and what is still on its way.
            lifecycle: the task's state, which knows the steps that wait for async calls.
        """
        topology = task_context.topology
        self._task_context = task_context
        self._holds = holds
        self.id = TaskId(sub_topology.number, partition)
        self.sub_topology = sub_topology
        self.stores = stores
        self.list_paths = task_context.list_paths
        """By store, where earlier types of its state had lists. Decoding needs that."""
        self.writer = writer
        self.outputs = writer.outputs
        self.tally = writer.tally
        self.calls = calls
        self.time = time
        self.lifecycle = lifecycle

        # What happens to results on their way out
        self.ids = StepIds(task_context, sub_topology, writer)
        self.old_records = OldRecords(task_context.erased, topology, sub_topology)
        """The filter for records from before the erasure of their key."""
        self.outputs.filters += (
            self.ids.causes.before_send,
            self.old_records.before_send,
            OutputMetadata(topology, sub_topology).before_send,
        )
        self.unreported = Unreported(
            (node for node in sub_topology.stores if node not in topology.off),
            lambda node: self.stage_of(node).operator,
            writer.failures,
        )
        """The failures of views' rows, which become dead letters only if the rows stay."""
        writer.failures.is_erased = self.old_records.is_old_failure
        writer.failures.postpone = self.unreported.postpone
        writer.failures.look_up = self._look_up
        self.views: ViewsTask | None = None
        """Only in the one task that runs the gathered views. It publishes their rows as whole answers."""
        if sub_topology.exchanges:  # Each brings the rows of one input to those views.
            self.views = ViewsTask(sub_topology, task_context.wall_clock, holds.filling_stores)
        self.store_writer = StoreWriter(
            task_context,
            sub_topology,
            partition,
            stores=stores,
            outputs=self.outputs,
            views=self.views,
        )

        # What jobs set
        self.migrated: dict[str, Flushed] = {}
        """By store, the rows that a job such as a migration has converted, and that the next commit replaces."""
        self.transactions: dict[str, TransactionInput] = {}
        """The topics whose records it takes one database transaction at a time, for gathered views."""

        # The steps
        self._stages = Stages(self, task_context, progress)
        self._all_stages: list[TaskStage] = list(self._stages.by_step.values())
        self.operator_stages = [
            stage for stage in self._all_stages if isinstance(stage, OperatorStage)
        ]
        if self.views is not None:
            self.views.bind(self)
        calls.set_queues(self._stages.call_queues(), task_context.heartbeat)
        self.chains = Chains(self, task_context, self._stages, time_arguments)

        # Their order
        self._after_batch = [
            stage for stage in self._all_stages if stage.node not in calls.collecting
        ]
        """The stages that run after each batch. The others collect several, to overlap their calls."""
        self._one_by_one = {
            source.topic.name for source in sub_topology.sources if source.is_one_by_one
        }
        """The topics of which each message must pass all stages before the next one starts."""
        followers = self.chains.after_stage
        for index, stage in enumerate(sub_topology.stages, 1):
            if stage.is_one_by_one:  # It sorts records, which join a table that they change.
                later = self._all_stages[index:]
                followers[stage.node] = partial(self._run_one_by_one, followers[stage.node], later)
        self._flush_at = 0
        """The place in `_all_stages` at which a flush that has waited for async calls goes on."""

        # What the worker's loop asks, to choose the size of batches and the moment of commits
        self.takes_frames = any(stage.node.takes_frames for stage in self._all_stages)
        self.wants_long_batches = any(
            stage.operator.wants_long_batches for stage in self.operator_stages
        )
        self.has_cleanup = False
        """Whether a step has rows left to delete, convert or evict, for which it needs a commit."""

    def stage_of(self, node: OperatorNode) -> OperatorStage:
        """The stage of a step, or of one of its side stores."""
        return self._stages.of(node)

    def stores_for(self, node: Node) -> Mapping[str, Store]:
        """The task's stores as a step sees them. A view also sees its rows that are not published."""
        return self.stores if self.views is None else self.views.stores_for(node, self.stores)

    def _look_up(self, table: OperatorNode, key: bytes) -> tuple[Any, int]:
        """A table's row and its time, to tell whether a step has only failed on an empty total."""
        operator = self.stage_of(table).operator
        assert isinstance(operator, Table), table.name
        return operator.value_of(key)

    # Work

    @property
    def may_run(self) -> bool:
        """Whether its steps can read their stores, and have their waiting records."""
        return not self._holds.holds_steps

    def run(self, topic: str, messages: Sequence[Any]) -> None:
        """Process messages of a topic. The steps in `calls.collecting` wait for `process_stages`."""
        if transactions := self.transactions.get(topic):
            transactions.run(messages, partial(self._run, topic))
        else:
            self._run(topic, messages)

    def _run(self, topic: str, messages: Sequence[Any]) -> None:
        run = self.chains.after_topic[topic]
        self.tally.topics[topic] += len(messages)
        if self.old_records.aggregate:  # It reads the outbox of that aggregate.
            messages = self.old_records.without_old_events(messages)
        if topic in self._one_by_one:
            self._run_one_by_one(run, self._all_stages, messages)
        else:
            run(messages)
            self._process(self._after_batch)

    def _run_one_by_one(self, run: Run, later: Sequence[TaskStage], rows: Sequence[Any]) -> None:
        for row in rows:
            run((row,))
            self._process(later)

    def forward(self, node: Node, rows: Sequence[Any]) -> None:
        """Run the chain after a stage over its results."""
        self.chains.after_stage[node](rows)

    def follow_time(self) -> None:
        """Let the stages see a stream time that has moved after a `run`."""
        if not self.lifecycle.waiting_steps:
            self._process(self._after_batch)

    def process_stages(self) -> None:
        """Let each stage process its buffered rows, and see the stream time."""
        self._process(self._all_stages)

    def _process(self, stages: Sequence[TaskStage]) -> None:
        time = self.time
        step_times = time.step_times
        for stage in stages:
            # Unless a step calls, sets times or has had no record yet, all have the task's time.
            if not (self.calls.queues or step_times.is_on or step_times.without_records):
                stage.process(time.stream_time_ms)
                continue
            self._give_turn(stage)
            if stage.node in self.lifecycle.waiting_steps:
                return

    def _give_turn(self, stage: TaskStage) -> int:
        """Let a stage process its rows at the time that its input has reached; return that time."""
        step_times = self.time.step_times
        step_times.note_rows(stage)
        time_ms = self.time.input_time_ms(stage.node)
        if isinstance(stage, OperatorStage) and step_times.is_behind(stage.node):
            stage.limit_rows_to(time_ms)  # Rows from other branches still carry the task's time.
        stage.process(time_ms)
        return time_ms

    def fire_wall_timers(self, until_ms: int, limit: int) -> int:
        """Call one step for at most `limit` timers that are due; return how many."""
        time = self.time
        for stage in self.operator_stages:
            if count := stage.fire_wall_timers(until_ms, time.time_of(stage.node), limit):
                # Behind a repartition topic, only the watermarks of its writers may move time.
                if not any(source.is_repartition for source in self.sub_topology.sources):
                    time.stream_time_ms = max(time.stream_time_ms, stage.operator.fired_ms)
                self.process_stages()
                return count
        return 0

    def skip_ticks(self, last_ticks: Mapping[str, int]) -> None:
        """Let its crons skip the ticks that the replaced version of the app has run, by step."""
        for stage in self.operator_stages:
            if isinstance(stage.operator, CronClock) and stage.node.name in last_ticks:
                stage.operator.skip_until(last_ticks[stage.node.name])

    # Commit

    @property
    def counts(self) -> TaskCounts:
        """What the task has committed in this worker."""
        return self._task_context.counters.snapshot().get(self.id, TaskCounts())

    def dirty_count(self) -> int:
        """How many keys, and rows for the gathered views, wait for the next commit."""
        key_count = sum(stage.dirty_count() for stage in self.operator_stages)
        return key_count + self.outputs.commit_batch_row_count()

    def pin_changes(self) -> bool:
        """To defer a commit, count the changes since the last one in the memory budget; False if too many."""
        size_bytes = sum(stage.dirty_bytes() for stage in self.operator_stages)
        return self._task_context.memory.pin_changes(self, size_bytes)

    def expired_count(self) -> int:
        """How many of the keys that wait for the next commit have expired."""
        return sum(stage.operator.expired_count() for stage in self.operator_stages)

    def set_releases_updates(self, releases: bool) -> None:
        """Say whether a flush also emits the updates that `emit=fl.every(...)` would hold back."""
        for stage in self.operator_stages:
            stage.operator.releases_updates = releases

    def flush(self, inputs_read: InputsRead, commit_number: int) -> bool:
        """Encode what changed: changelog rows and updates go to the outputs.

        `inputs_read` has the offsets that the stores then reflect. Returns False if it has to wait for
        async calls; call it again then.
        """
        if not self.may_run:  # The commit has only the rows that jobs have converted, if any.
            while self.migrated:
                name, flushed = self.migrated.popitem()
                migrating = next(stage for stage in self.operator_stages if stage.node.name == name)
                migrating.to_log_form(flushed)
                self._add_flushed(migrating, flushed, inputs_read, commit_number)
            return True
        first = self._flush_at
        self._flush_at = 0
        for index, stage in enumerate(self._all_stages[first:], first):
            if not self._prepare_flush(stage):
                self._flush_at = index
                return False
            if isinstance(stage, OperatorStage):
                if stage.node.mirrors_topic and stage.dirty_count():
                    self.chains.missed_rows.check(stage.node)  # Warns if a join came too early.
                flushed = stage.flush()
                self._add_flushed(stage, flushed, inputs_read, commit_number)
        return True

    def _prepare_flush(self, stage: TaskStage) -> bool:
        """Give a stage its last turn before a commit. Returns False if it waits for async calls."""
        time_ms = self._give_turn(stage)
        if isinstance(stage, OperatorStage):
            stage.catch_up(time_ms)
        if queue := self.calls.by_step.get(stage.node):
            queue.prepare_commit()
        return stage.node not in self.lifecycle.waiting_steps

    def _add_flushed(
        self, stage: OperatorStage, flushed: Flushed, inputs_read: InputsRead, number: int
    ) -> None:
        """While the steps run and records wait for calls, the changelog gets the offsets even without rows."""
        self.store_writer.add(
            stage.node.name,
            flushed,
            inputs_read,
            number,
            has_open_calls=self.calls.has_records and self.may_run,
            time_ms=self.time.expiry_ms(stage),
        )

    def written(self, inputs_read: InputsRead, commit_number: int) -> None:
        """The commit is durable: write the stores, and publish the counts."""
        memory = self._task_context.memory
        memory.release(self)
        for stage in self.operator_stages:
            if stage.node.has_store:
                self._write_store(stage, inputs_read, commit_number)
            if self.may_run:
                stage.written(self.time.input_time_ms(stage.node), memory, self._ask_for_cleanup)
        # Each cache has just been cut to its share, so earlier requests to shrink are met.
        self.has_cleanup = any(stage.needs_commit for stage in self.operator_stages)
        self.old_records.deleting.clear()
        self._task_context.counters.commit(self.id, self.tally)
        self.ids.committed()
        if self.writer.traces is not None:
            self.writer.traces.committed()

    def _write_store(
        self, stage: OperatorStage, inputs_read: InputsRead, commit_number: int
    ) -> None:
        """Write a store, with the time by which queries tell its closed and expired rows."""
        # Behind steps that hold rows back, windows go by an earlier time, which only their stage knows.
        time_ms = stage.now_ms if stage.node.time.has_windows else self.time.time_of(stage.node)
        has_ended = stage.end_ms is not None
        self.store_writer.write(
            stage.node.name,
            inputs_read,
            commit_number,
            stream_time_ms=self.time.expiry_ms(stage) if has_ended else time_ms,
            end_ms=time_ms if has_ended else None,
        )

    def _ask_for_cleanup(self) -> None:
        """Ask for a commit, at which a stage gives cached rows back to the memory budget."""
        self.has_cleanup = True

    def release_memory(self) -> None:
        """Give the stages' memory back to the budget, when the task has ended."""
        self._task_context.memory.release(self)
        for stage in self.operator_stages:
            self._task_context.memory.release(stage.memory_user)
