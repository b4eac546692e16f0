"""Runs one task's records through the app's steps.

A *stage* is a step that buffers rows: an operator with state, such as a table or a join, or an async step.
The stateless steps between a topic or stage and the next ones form an operator chain.

    messages --> chain --> stage --> chain --> stage --> chain --> outputs
                               |                     |
                               +------- flush -------+--> changelogs --> written --> stores

`run` gives a batch to its topic's chain, which fills the buffers of the first stages. Each stage then
gets a turn, in the order of the graph, and hands its results to the chain after it (`follow`).
In a `flush` each stage gets a last turn, and emits its changes. Those still pass through the later
stages, so one commit has all effects of its input. `written` updates the stores once that is durable.

Two things interrupt this order. An async step may have to wait for its calls: the later stages then get
no turn until `process_stages` or `flush` is called again, and the task is in a waiting state
(`lifecycle.py`). And a job may keep steps at another time than the task's, or stop them all (`Holds`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol

from flowlog.streams.functions.context import Ctx
from flowlog.streams.operators.gathering.inbox import Delivery
from flowlog.streams.operators.operator import Table
from flowlog.streams.operators.steps.cron_clock import CronClock
from flowlog.streams.operators.steps.frame_step import FrameStep
from flowlog.streams.progress.waits import Lateness
from flowlog.streams.runtime.results.cause_writer import CauseWriter
from flowlog.streams.runtime.results.commit_batch_writer import CommitBatchWriter
from flowlog.streams.runtime.results.counters import Tally, TaskCounts
from flowlog.streams.runtime.results.drops import Drops
from flowlog.streams.runtime.results.missed_rows import MissedRows
from flowlog.streams.runtime.results.newer_rows import NewerRows
from flowlog.streams.runtime.results.output_metadata import OutputMetadata
from flowlog.streams.runtime.results.record_ids import RecordIds
from flowlog.streams.runtime.results.unreported import Unreported
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import Flushed
from flowlog.streams.state.store import Store
from flowlog.streams.stored.positions import OpenCalls, TaskPosition
from flowlog.streams.topology.analysis.delays import outlasts_silence
from flowlog.streams.topology.code.batch_plan import plan_batches
from flowlog.streams.topology.graph.nodes import GlobalTableNode, MapNode, Node, OperatorNode
from flowlog.streams.topology.operator_chain import OperatorChain
from flowlog.streams.topology.topology import SubTopology, TaskId

from .async_stage import AsyncStage
from .batch_ways import ColumnWay, FrameWay, writers_of
from .building import OperatorStages
from .call_queue import CallTools
from .lifecycle import Lifecycle
from .old_records import OldRecords, take_erasure_epochs
from .stages import OperatorStage, TaskStage, delayed_ms
from .state_calls import StateCallStage
from .step_times import StepTimes
from .step_writer import StepWriter
from .store_writer import InputsRead, StoreWriter
from .task_calls import TaskCalls
from .task_context import TaskContext
from .transaction_input import TransactionInput
from .views_task import ViewsTask

log: Final = logging.getLogger("flowlog.streams.tasks")


class Holds(Protocol):
    """What the task's jobs, such as a backfill, hold back in its steps."""

    @property
    def holds_steps(self) -> bool:
        """Whether no step may run, because its store or its queue is not ready."""

    @property
    def held_times(self) -> Mapping[Node, int]:
        """The steps whose time is behind the task's."""

    @property
    def end_times(self) -> Mapping[Node, int]:
        """The steps whose time is ahead of the task's, because their input has ended."""

    def filling_stores(self) -> Collection[str]:
        """The stores that still lack earlier rows."""


class Owner(Protocol):
    """What a pipeline asks of its task. It calls no method before `Pipeline.bind`."""

    @property
    def lifecycle(self) -> Lifecycle:
        """The task's state, which knows the steps that wait for async calls."""

    @property
    def holds(self) -> Holds: ...

    def time_arguments(self, chain: OperatorChain, topic: str) -> Mapping[str, Any]:
        """What a chain needs to keep time. The topic is the one it reads; "" after a stage."""

    def expects_records(self) -> bool:
        """Whether records in flight may still need a table's current rows."""

    def time_before_loop(self, step: Node) -> int:
        """The time that a step's records have reached, if the task's time waits for its results."""

    def why_late(self, time_ms: int) -> Lateness:
        """The likely reason why a record with this time is late."""


class Pipeline:
    """A task's connected steps, which run a sub-topology's messages into stores and outputs.

    It does not decide which message comes next, or when to commit. Call `bind` before `run`.
    """

    def __init__(
        self,
        task_context: TaskContext,
        sub_topology: SubTopology,
        partition: int,
        *,
        stores: Mapping[str, Store],
        owner: Owner,
        last: TaskPosition,
        open_calls: Mapping[str, OpenCalls],
    ) -> None:
        """`open_calls`: by step, the waiting records that the `last` commit has stored."""
        topology = task_context.topology
        self._task_context = task_context
        self.owner = owner
        self._holds = owner.holds
        self.sub_topology = sub_topology
        self.lifecycle = owner.lifecycle
        self.id = TaskId(sub_topology.number, partition)
        self.stores = stores
        self.wall_clock = task_context.wall_clock
        self.stream_time_ms = last.stream_time_ms
        """Records advance it. The task may too."""
        self.tally = Tally()
        """What it has counted since the last commit."""
        self.writer = StepWriter(
            topology, sub_topology, task_context.partition_counts, self.tally, partition
        )
        """Encodes what steps send, and applies `on_error=` to their failures."""
        self.outputs = self.writer.outputs
        """The rows for topics that the worker has not taken yet."""
        if exchanges := [written.exchange for written in sub_topology.writes if written.exchange]:
            self.outputs.commit_batches = CommitBatchWriter(
                exchanges,
                f"{sub_topology.topics[0]}-{partition}",
                task_context.topic_ids,
                has_transactions=task_context.has_transactions,
            )
        self.views: ViewsTask | None = None
        """Only in the task of the gathered views, whose input comes in exchanges of one topic."""
        if sub_topology.exchanges:
            self.views = ViewsTask(
                sub_topology, task_context.wall_clock, self._holds.filling_stores
            )
        self.pool = task_context.pool
        self.calls = TaskCalls(topology, sub_topology, task_context.pool, open_calls)
        """Its async steps. Their waiting records hold back the time of the steps behind them."""
        self.step_times = StepTimes(
            sub_topology,
            stores,
            last,
            has_one_partition=topology.has_one_partition(
                sub_topology, task_context.partition_counts
            ),
            stage_of=self.stage_of,
        )
        """The times that its steps give records. They hold back the time of the steps behind them too."""
        self.old_records = OldRecords(task_context.erased, topology, sub_topology)
        """The filter for records from before the erasure of their key."""
        self._causes = CauseWriter(sub_topology)
        self.outputs.filters += (
            self._causes.before_send,
            self.old_records.before_send,
            OutputMetadata(topology, sub_topology).before_send,
        )
        self.has_event_ids = True
        """Whether `ctx.id` goes by the event for the events that its aggregate decides; see `jobs.outboxes`."""
        self.writer.failures.is_erased = self.old_records.is_old_failure
        stores_on = (node for node in sub_topology.stores if node not in topology.off)
        self.unreported = Unreported(
            stores_on, lambda node: self.stage_of(node).operator, self.writer.failures
        )
        self.writer.failures.hold = self.unreported.hold
        self.writer.failures.look_up = self._look_up
        self._ids = self.writer.inputs.ids
        self._drops = Drops(self.tally)
        self._missed_rows = MissedRows()
        self._newer_rows = NewerRows(topology, self.tally, task_context.joined_newer_rows)
        self.store_writer = StoreWriter(
            task_context,
            sub_topology,
            partition,
            stores=stores,
            outputs=self.outputs,
            views=self.views,
        )
        self.migrated: dict[str, Flushed] = {}
        """By store, the rows that the next commit replaces."""
        self._followers: dict[Node, Callable[[Sequence[Any]], None]] = {}
        """The chain downstream of each stage; bound once all stages exist."""
        self.list_paths = task_context.list_paths
        self._operators = OperatorStages(self, task_context, self.follow, self._drops)
        self._stages: dict[Node, TaskStage] = {
            stage.node: self._async_stage(stage.node)
            if isinstance(stage.node, MapNode)
            else self._operators.of(stage.node)
            for stage in sub_topology.stages
        }
        self.operator_stages = list(self._operators)
        if self.views is not None:
            self.views.bind(self)
        self._joins = [stage for stage in self.operator_stages if outlasts_silence(stage.node)]
        self.is_expiring = False
        """Whether a step has rows left to delete, convert or evict, for which it needs a commit."""
        self.apply_holds()
        self.takes_frames = any(node.takes_frames for node in self._stages)
        self.wants_long_batches = any(
            stage.operator.wants_long_batches for stage in self.operator_stages
        )
        self.has_wall_timers = any(node.time.has_wall_timers for node in self._stages)
        self.takes_columns = False
        """Whether its batches bypass the generated code as columns; `bind` decides."""
        self.may_use_packed_format = False
        """Whether it may write partial aggregates to repartition topics; see `PACKED_FORMAT`."""
        self._in_order: list[TaskStage] = list(self._stages.values())
        queues = [
            stage if isinstance(stage, AsyncStage) else stage.calls
            for stage in self._in_order
            if isinstance(stage, AsyncStage | StateCallStage)
        ]
        self.calls.bind(queues, task_context.heartbeat)
        stages = zip(sub_topology.stages, self._in_order, strict=True)
        self._after_turn = [
            stage for planned, stage in stages if planned.node not in self.calls.held
        ]
        """The stages that run after each batch. The others collect several, to overlap their calls."""
        self._flush_at = 0
        """The place in `_in_order` at which a flush that has waited for async calls goes on."""
        self._runs: dict[str, Callable[[Sequence[Any]], None]] = {}
        """By input topic, its chain."""
        self._one_by_one = {
            source.topic.name for source in sub_topology.sources if source.is_one_by_one
        }
        """The topics of which each message must pass all stages before the next one starts."""
        self.transactions: dict[str, TransactionInput] = {}
        """The topics whose records it takes one transaction at a time; see `jobs.transactions`."""

    def bind(self) -> None:
        """Connect the generated code to the stages, the outputs and the task's time."""
        for index, stage in enumerate(self.sub_topology.stages, 1):
            run = self._bind(stage.chain, stage.node)
            if stage.is_one_by_one:
                run = partial(self._run_one_by_one, run, self._in_order[index:])
            self._followers[stage.node] = run
        for source in self.sub_topology.sources:
            topic = source.topic.name
            self._runs[topic] = self._bind(source.chain, source.node, topic)
        if self.views is not None:
            self._bind_exchanges()
        elif self.writer.traces is None:
            self._bind_ways()

    def _bind_exchanges(self) -> None:
        """Let the steps that read the exchanges take what the inbox emits."""
        [gather_topic] = self.sub_topology.topics
        runs = {
            source.topic.name: self._bind(source.chain, source.node, gather_topic)
            for source in self.sub_topology.exchanges
        }

        def deliver(deliveries: Sequence[Delivery]) -> None:
            for exchange, messages in deliveries:
                runs[exchange](
                    take_erasure_epochs(messages)
                    if self._task_context.erased.requests
                    else messages
                )

        self._followers[self.sub_topology.stages[0].node] = deliver

    def _run_one_by_one(
        self, run: Callable[[Sequence[Any]], None], later: Sequence[TaskStage], rows: Sequence[Any]
    ) -> None:
        for row in rows:
            run((row,))
            self._process(later)

    def _bind_ways(self) -> None:
        """Let batches run as columns or frames where the steps allow it; see `batch_ways`."""
        for stage in self.operator_stages:
            if isinstance(stage.operator, FrameStep):
                stage.operator.writers = writers_of(stage.node, self.outputs)
        if plan := plan_batches(self._task_context.topology, self.sub_topology):
            topic = plan.source.topic.name
            arguments = self.owner.time_arguments(plan.source.chain, topic)
            way = FrameWay if plan.frame_step else ColumnWay
            self._runs[topic] = way(self, plan, arguments, self._runs[topic]).run
            self.takes_columns = True

    def bind_silent(
        self,
        chain: OperatorChain,
        origin: Node,
        targets: tuple[str, ...],
    ) -> Callable[[Sequence[Any]], None]:
        """Bind a chain for records that only the targets of a backfill lack: `ctx.send` writes nothing."""
        silent: dict[str, Any] = {"fail": self.writer.on_chain_failure(chain, origin, targets)}
        for parameter, (_, serde) in chain.contexts.items():
            silent[parameter] = Ctx(serde, lambda *record: lambda: None)
        return self._bind(chain, origin, replaced=silent)

    def bind_replay(
        self, chain: OperatorChain, step: Node, topic: str
    ) -> Callable[[Sequence[Any]], None]:
        """Bind a chain for dead letters or stored rows, which no look-ahead has seen."""
        return self._bind(chain, step, topic, looks_ahead=False)

    def set_follower(self, node: Node, run: Callable[[Sequence[Any]], None]) -> None:
        """Replace the code that gets what a stage emits."""
        self._followers[node] = run

    # Work

    def apply_holds(self) -> None:
        """Give the stages the times that `Holds` has for them now; the others follow the task's again."""
        for stage in self.operator_stages:
            holds = self._holds
            node = stage.node
            stage.hold(held_ms=holds.held_times.get(node), end_ms=holds.end_times.get(node))

    def set_join_time(self, time_ms: int | None) -> None:
        """Give its joins the time by which they forget rows; None if that is the stream time."""
        for stage in self._joins:
            own_ms = None if time_ms is None else delayed_ms(time_ms, stage.delay_ms)
            stage.operator.join_time_ms = own_ms

    def time_of(self, node: Node) -> int:
        """The stream time that a step sees."""
        time_ms = max(self._reached_ms(node), self._holds.end_times.get(node, -1))
        return min(time_ms, self._holds.held_times.get(node, time_ms))

    def _reached_ms(self, node: Node) -> int:
        """The time that a step's input has reached, behind the calls and the times of earlier steps."""
        return self.step_times.time_of(node, self.calls.time_of(node, self.stream_time_ms))

    def time_of_topic(self, topic: str) -> int | None:
        """See `StepTimes.time_of_topic`."""
        return self.step_times.time_of_topic(topic)

    def follow_step_times(self, wait_ms: int, *, is_silent: bool) -> bool:
        """Move the times behind its steps as far as the input allows; return whether one has moved."""
        has_moved = False
        held_ms = partial(self.calls.time_of, stream_time_ms=self.stream_time_ms)
        for time, input_ms in self.step_times.with_inputs(held_ms):
            before_ms = time.time_ms
            time.follow(input_ms, wait_ms)
            if is_silent and not self.calls.has_records:
                time.catch_up(input_ms)
            has_moved |= time.time_ms > before_ms
        return has_moved

    def run(self, topic: str, messages: Sequence[Any]) -> None:
        """Process messages of a topic. The steps in `calls.held` wait for `process_stages`."""
        if transactions := self.transactions.get(topic):
            transactions.run(messages, partial(self._run, topic))
        else:
            self._run(topic, messages)

    def _run(self, topic: str, messages: Sequence[Any]) -> None:
        run = self._runs[topic]
        self.tally.topics[topic] += len(messages)
        if self.old_records.aggregate:
            messages = self.old_records.without_old_events(messages)
        if topic in self._one_by_one:
            for message in messages:
                run((message,))
                self._process(self._in_order)
        else:
            run(messages)
            self._process(self._after_turn)

    def follow_time(self) -> None:
        """Let the stages see a stream time that has moved after a `run`."""
        if not self.lifecycle.waiting_steps:
            self._process(self._after_turn)

    def process_stages(self) -> None:
        """Let each stage process its buffered rows, and see the stream time."""
        self._process(self._in_order)

    def _process(self, stages: Sequence[TaskStage]) -> None:
        times = self.step_times
        for stage in stages:
            if not (self.calls.stages or times.is_on or times.unused):
                stage.process(self.stream_time_ms)
                continue
            self._give_turn(stage)
            if stage.node in self.lifecycle.waiting_steps:
                return

    def _give_turn(self, stage: TaskStage) -> int:
        """Let a stage process its rows at the time that its input has reached; return that time."""
        self.step_times.note_rows(stage)
        time_ms = self._reached_ms(stage.node)
        if isinstance(stage, OperatorStage) and self.step_times.is_behind(stage.node):
            stage.limit_rows_to(time_ms)  # Those of other branches have the task's time.
        stage.process(time_ms)
        return time_ms

    @property
    def may_run(self) -> bool:
        """Whether its steps can read their stores, and have their waiting records."""
        return not self._holds.holds_steps

    def follow(self, node: Node, rows: Sequence[Any]) -> None:
        """Run the steps after a stage over its results."""
        self._followers[node](rows)

    def fire_wall_timers(self, until_ms: int, limit: int) -> int:
        """Call one step for at most `limit` timers that are due; return how many."""
        for stage in self.operator_stages:
            if count := stage.fire_wall_timers(until_ms, self.time_of(stage.node), limit):
                if not any(source.is_repartition for source in self.sub_topology.sources):
                    self.stream_time_ms = max(self.stream_time_ms, stage.operator.fired_ms)
                self.process_stages()
                return count
        return 0

    def skip_ticks(self, last_ticks: Mapping[str, int]) -> None:
        """Let its crons skip the ticks that the replaced version of the app has run, by step."""
        for stage in self.operator_stages:
            if isinstance(stage.operator, CronClock) and stage.node.name in last_ticks:
                stage.operator.skip_until(last_ticks[stage.node.name])

    def held_until_ms(self, node: Node) -> int | None:
        """The step's own time at which its open windows are all closed; None if it has none."""
        stage = self._stages.get(node)  # Some branches of a merge run in other tasks.
        return stage.operator.held_until_ms() if isinstance(stage, OperatorStage) else None

    def is_holding(self, node: Node) -> bool:
        """Whether a step holds results back until time advances."""
        if node in self._task_context.topology.off:
            return True  # It may, so its readers must not get ahead of those of the live version.
        stages = (self._stages.get(step) for step in (node, node.schedule) if step is not None)
        return any(
            isinstance(stage, OperatorStage) and stage.operator.is_holding() for stage in stages
        )

    # Commit

    @property
    def counts(self) -> TaskCounts:
        """What the task has committed in this worker."""
        return self._task_context.counters.snapshot().get(self.id, TaskCounts())

    def dirty_count(self) -> int:
        """How many keys, and rows of exchanges, wait for the next commit."""
        key_count = sum(stage.dirty_count() for stage in self.operator_stages)
        return key_count + self.outputs.commit_batch_row_count()

    def pin_changes(self) -> bool:
        """Count the changes since the last commit in the memory budget, until the next; False if too many."""
        size_bytes = sum(stage.dirty_bytes() for stage in self.operator_stages)
        return self._task_context.memory.pin_changes(self, size_bytes)

    def expired_count(self) -> int:
        """How many of the keys that wait for the next commit have expired."""
        return sum(stage.operator.expired_count() for stage in self.operator_stages)

    def set_releases_updates(self, releases: bool) -> None:
        """Say whether a flush also emits the updates that `emit=fl.every(...)` would hold back."""
        for stage in self.operator_stages:
            stage.operator.releases_updates = releases

    def flush(self, inputs: InputsRead, commit_number: int) -> bool:
        """Encode what changed: changelog rows and updates go to the outputs.

        Returns False if it has to wait for async calls; call it again then.
        """
        if not self.may_run:  # The commit has only the rows that a migration has converted.
            while self.migrated:
                name, flushed = self.migrated.popitem()
                migrating = next(stage for stage in self.operator_stages if stage.node.name == name)
                migrating.to_log_form(flushed)
                self._add_flushed(migrating, flushed, inputs, commit_number)
            return True
        first = self._flush_at
        self._flush_at = 0
        for index, stage in enumerate(self._in_order[first:], first):
            if not self._prepare_flush(stage):
                self._flush_at = index
                return False
            if isinstance(stage, OperatorStage):
                if stage.node.mirrors_topic and stage.dirty_count():
                    self._missed_rows.check(stage.node)
                flushed = stage.flush()
                self._add_flushed(stage, flushed, inputs, commit_number)
        return True

    def _prepare_flush(self, stage: TaskStage) -> bool:
        """Give a stage its last turn before a commit. Returns False if it waits for async calls."""
        time_ms = self._give_turn(stage)
        if isinstance(stage, OperatorStage):
            stage.catch_up(time_ms)
        if queue := self.calls.queues.get(stage.node):
            queue.prepare_commit()
        return stage.node not in self.lifecycle.waiting_steps

    def _add_flushed(
        self, stage: OperatorStage, flushed: Flushed, inputs: InputsRead, number: int
    ) -> None:
        self.store_writer.add(
            stage.node.name,
            flushed,
            inputs,
            number,
            has_open_calls=self.calls.has_records and self.may_run,
            time_ms=self._expiry_ms(stage),
        )

    def written(self, inputs: InputsRead, commit_number: int) -> None:
        """The commit is durable: write the stores, and publish the counts."""
        self._task_context.memory.release(self)
        for stage in self.operator_stages:
            if stage.node.has_store:
                self._write_store(stage, inputs, commit_number)
            if self.may_run:
                stage.written(self._reached_ms(stage.node), self._task_context.memory, self._shrink)
        self.is_expiring = any(stage.needs_commit for stage in self.operator_stages)
        self.old_records.deleting.clear()
        self._task_context.counters.commit(self.id, self.tally)
        for ids in self._ids.values():
            ids.committed()
        self._causes.committed()
        if self.writer.traces is not None:
            self.writer.traces.committed()

    def _write_store(self, stage: OperatorStage, inputs: InputsRead, commit_number: int) -> None:
        time_ms = stage.now_ms if stage.node.time.has_windows else self.time_of(stage.node)
        end_ms = None
        if stage.end_ms is not None:  # The end of the input does not move the time of retention.
            end_ms = time_ms
            time_ms = self._expiry_ms(stage)
        self.store_writer.write(
            stage.node.name, inputs, commit_number, stream_time_ms=time_ms, end_ms=end_ms
        )

    def _expiry_ms(self, stage: OperatorStage) -> int:
        return stage.expiry_ms(self.step_times.time_of(stage.node, self.stream_time_ms))

    def _shrink(self) -> None:
        """Ask for a commit, at which a stage gives cached rows back to the memory budget."""
        self.is_expiring = True

    def release_memory(self) -> None:
        """Give the stages' memory back to the budget, when the task has ended."""
        self._task_context.memory.release(self)
        for stage in self.operator_stages:
            self._task_context.memory.release(stage.memory_user)

    # Wiring

    def stage_of(self, node: OperatorNode) -> OperatorStage:
        """The stage of a step, or of one of its side stores."""
        return self._operators.of(node)

    def stores_for(self, node: Node) -> Mapping[str, Store]:
        """The task's stores as a step sees them. A view also sees its rows that are not published."""
        return self.stores if self.views is None else self.views.stores_for(node, self.stores)

    def _look_up(self, table: OperatorNode, key: bytes) -> tuple[Any, int]:
        operator = self.stage_of(table).operator
        assert isinstance(operator, Table), table.name
        return operator.value_of(key)

    def new_ctx(self, step: Node, key_serde: Serde[Any]) -> Ctx:
        """A context for a step that runs on the task thread."""
        return self._ids_of(step).context(key_serde, partial(self.writer.send, step))

    @property
    def numbers_ids(self) -> bool:
        """Whether a step numbers the records that come from one message, for `ctx.id`."""
        return bool(self._causes.topics) or any(ids.is_numbered for ids in self._ids.values())

    def command_senders(self) -> list[str]:
        """The steps that have sent commands which a reset would make them send again."""
        return [step.name for step, ids in self._ids.items() if ids.has_repeatable_commands]

    def _ids_of(self, step: Node) -> RecordIds:
        if step not in self._ids:
            task_context = self._task_context
            self._ids[step] = RecordIds(
                task_context.topology.app, step, is_replaying=not task_context.is_live
            )
        return self._ids[step]

    def _async_stage(self, node: MapNode) -> TaskStage:
        tools = self.call_tools(node)
        heartbeat = self._task_context.heartbeat
        return AsyncStage(node, tools, heartbeat, has_stored=self.calls.has_stored(node))

    def call_tools(self, node: Node) -> CallTools:
        """What a step whose calls go to the pool needs from the task."""
        return CallTools(
            task=self.id,
            lifecycle=self.lifecycle,
            pool=self.pool,
            ids=self._ids_of(node),
            prepare_send=partial(self.writer.prepare_send, node),
            add_sent=self.writer.add_sent,
            fail=self.writer.on_failure(node),
            then=partial(self.follow, node),
            counts=self.tally.steps[node.name],
            traces=self.writer.traces,
            time_ms=self.time_of(node),
        )

    def _bind(
        self,
        chain: OperatorChain | None,
        origin: Node,
        topic: str = "",
        replaced: Mapping[str, Any] | None = None,
        *,
        looks_ahead: bool = True,
    ) -> Callable[[Sequence[Any]], None]:
        """Bind a chain to this task; the result runs it and advances stream time."""
        if chain is None:
            return lambda rows: None
        bound = chain
        arguments = {**bound.constants, **self.owner.time_arguments(bound, topic)}
        arguments["fail"] = self.writer.on_chain_failure(bound, origin)
        arguments["heartbeat"] = self._task_context.heartbeat
        arguments["dropped"] = self._drops.without_value
        arguments["missed_row"] = self._missed_rows.note
        arguments["newer_row"] = self._newer_rows.note
        arguments["keyless"] = self._drops.without_key
        for parameter, written in bound.sinks.items():
            arguments[parameter] = self.writer.append_to(written)
        for parameter, (node, side) in bound.stages.items():
            arguments[parameter] = self._stages[node].inputs[side].append
        for parameter, table in bound.lookups.items():
            if isinstance(table, GlobalTableNode):
                arguments[parameter] = self._task_context.global_rows.reader_of(table)
            else:
                arguments[parameter] = table.lookup(self._operators.context_of(table))
        for parameter, step in bound.retimers.items():
            arguments[parameter] = self.step_times.by_step[step.name]
        for parameter, step in bound.counts.items():
            arguments[parameter] = self.tally.steps[step.name]
        for parameter, (step, serde) in bound.contexts.items():
            arguments[parameter] = self.new_ctx(step, serde)
        for parameter, step in bound.functions.items():
            if (function := step.record_function) and function.resources:
                arguments[parameter] = self.pool.resources.bind(function)
        for parameter, step in bound.changers.items():
            arguments[parameter] = self.unreported.watching(step, arguments[parameter])
        arguments.update(replaced or {})
        traces = None if replaced else self.writer.traces
        if traces is not None:
            traces.wrap_arguments(bound, arguments)
        look_ahead = self.calls.look_aheads.get(topic) if looks_ahead else None
        if look_ahead is not None:
            look_ahead.replace(arguments, traces)
        run = bound.make(*(arguments.get(parameter) for parameter in bound.parameters))

        def run_and_advance(rows: Sequence[Any]) -> None:
            self.stream_time_ms = run(rows, self.stream_time_ms)

        run_rows: Callable[[Sequence[Any]], None] = run_and_advance
        if traces is not None:
            run_rows = traces.row_by_row(run_rows, origin, reads_topic=bool(topic))
        return run_rows if look_ahead is None else partial(look_ahead.run, run_rows)
