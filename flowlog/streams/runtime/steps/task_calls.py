"""Tracks a task's unfinished async calls, to decide when it may read, commit and advance time.

A *stage* is a step that buffers rows, such as a table, a join or an async step. A *call* is one run of
a step's user function, beside the worker's loop.

A step's records wait in its `CallQueue`, and the task goes on. A step without state that reads a topic
leaves them in that topic instead (`LookAhead`), so that the topic's other readers get them afterwards.

A queue whose records cannot be stored makes the task wait; `lifecycle.py` draws those states.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from math import inf
from typing import TYPE_CHECKING

from flowlog.streams.operators.rows import ROW_TIMESTAMP
from flowlog.streams.progress.watermark_writer import CallHold
from flowlog.streams.runtime.calls.call_pool import CallPool
from flowlog.streams.runtime.results.cause_writer import writes_causes
from flowlog.streams.runtime.results.crash_trail import TRAIL
from flowlog.streams.runtime.results.record_ids import RecordIds
from flowlog.streams.stored.positions import OpenCalls
from flowlog.streams.topology.analysis.calls import (
    may_go_past,
    may_share_messages,
    needs_input_order,
    steps_behind,
)
from flowlog.streams.topology.analysis.delays import input_delay_ms, is_awaited
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import SubTopology, Topology

from .async_stage import AsyncStage, may_suspend
from .call_queue import CallQueue, QueueRules
from .heartbeat import StepHeartbeat
from .look_ahead import LookAhead

if TYPE_CHECKING:
    from flowlog.streams.progress.inputs import Inputs


class TaskCalls:
    """The async steps of one task, with their unfinished calls.

    Used by the task thread only. The pipeline adds the queues when it builds the steps.
    """

    def __init__(
        self,
        topology: Topology,
        sub_topology: SubTopology,
        pool: CallPool,
        unloaded: Mapping[str, OpenCalls],
    ) -> None:
        self.unloaded = dict(unloaded)
        """By step, what the last commit has stored, until `jobs.open_calls` has read it."""
        self.queues: list[CallQueue] = []
        """The queues of the steps that use the pool."""
        self.by_step: dict[Node, CallQueue] = {}
        self.look_aheads: dict[str, LookAhead] = {}
        self.collecting: set[Node] = set()
        """The steps that run after several turns of the inputs, not after each."""
        self.may_store: Callable[[], bool] = lambda: False
        """Whether a commit may store records and results now; `jobs.open_calls` decides."""
        self.leave_by_s = self._start_until_s = inf
        self._topology = topology
        self._sub_topology = sub_topology
        self._pool = pool
        self._one_by_one = {
            source.topic.name for source in sub_topology.sources if source.is_one_by_one
        }
        self._calls_before: dict[Node, list[Node]] = {}
        for stage in sub_topology.stages:
            if stage.node.concurrency:
                for later in steps_behind(sub_topology, stage.node):
                    self._calls_before.setdefault(later, []).append(stage.node)

    def set_queues(self, queues: Sequence[CallQueue], heartbeat: StepHeartbeat) -> None:
        """Take over the queues of the task's async steps, and decide how each one waits."""
        topology = self._topology
        sub_topology = self._sub_topology
        self.queues = [
            queue for queue in queues if queue.may_suspend and queue.node not in topology.off
        ]
        self.by_step = {queue.node: queue for queue in self.queues}
        may_be_ahead: dict[Node, AsyncStage] = {}
        for queue in self.queues:
            goes_past = may_go_past(topology, sub_topology, queue.node)
            queue.rules = self._rules_of(queue, goes_past=goes_past)
            is_queued = goes_past and queue.node.options.independent
            if isinstance(queue, AsyncStage) and not (is_queued or self.has_stored(queue.node)):
                may_be_ahead[queue.node] = queue
        for source in sub_topology.sources:
            if source.is_repartition and topology.is_merged_by_time(source.topic.name):
                continue
            if source.topic.name in topology.outboxes:  # Its steps work as in the aggregate's task.
                continue
            if look_ahead := LookAhead(source, may_be_ahead, self._pool, heartbeat):
                self.look_aheads[source.topic.name] = look_ahead
        self.collecting = _collecting_steps(sub_topology, self.queues)

    def _rules_of(self, queue: CallQueue, *, goes_past: bool) -> QueueRules:
        node = queue.node
        sub_topology = self._sub_topology
        writers = {written.node for written in sub_topology.writes}
        later = steps_behind(sub_topology, node)
        is_counted = any(RecordIds("", step).is_numbered for step in later) or any(
            map(writes_causes, writers & {node, *later})
        )
        return QueueRules(
            may_go_past=lambda: goes_past and not queue.is_ahead and self.may_store(),
            keeps_order=needs_input_order(node) or not (node.has_store or node.options.independent),
            keeps_groups=is_counted and may_share_messages(node),
            has_delayed_input=input_delay_ms(node, writers) is not None,
            needs_exact_time=node.time.affects_results or is_awaited(node),
        )

    def has_stored(self, step: Node) -> bool:
        """Whether the step has records that are not loaded yet."""
        return step.name in self.unloaded and self.unloaded[step.name].has_records

    # What the task may do

    @property
    def may_go_on(self) -> bool:
        """Whether all calls that the task waits for have ended."""
        return all(queue.may_go_on for queue in self.queues)

    @property
    def is_full(self) -> bool:
        return any(queue.is_full for queue in self.queues)

    @property
    def has_records(self) -> bool:
        """Whether the task has passed records whose results are still to come."""
        return any(queue.records or self.has_stored(queue.node) for queue in self.queues)

    @property
    def has_news(self) -> bool:
        return any(queue.has_news for queue in self.queues)

    @property
    def has_results_to_keep(self) -> bool:
        """Whether calls ahead of the task have ended since the last commit."""
        return (
            any(ahead.has_new_results for ahead in self.look_aheads.values()) and self.may_store()
        )

    @property
    def is_ahead(self) -> bool:
        """Whether it has looked at messages that the task has not taken."""
        return any(ahead.seen_count for ahead in self.look_aheads.values())

    @property
    def is_running(self) -> bool:
        """Whether any of its calls has not ended."""
        return any(queue.is_running for queue in self.queues) or any(
            ahead.ready_count(ahead.seen_count) < ahead.seen_count
            for ahead in self.look_aheads.values()
        )

    @property
    def oldest_s(self) -> float:
        """Since when its oldest record has waited for a call; inf if none waits."""
        holds = (self._hold_of(queue.node) for queue in self.queues)
        return min((hold.since_s for hold in holds if hold), default=inf)

    @property
    def longest_s(self) -> float:
        """The duration of the slowest recent call."""
        return max(queue.longest_s for queue in self.queues)

    def poll(self) -> None:
        """Let the queues start what is due. Called in each pass of the loop."""
        for queue in self.queues:
            if self.leave_by_s < inf and not self._has_time_for_calls(queue):
                queue.stop_starting()
            queue.poll()

    def _has_time_for_calls(self, queue: CallQueue) -> bool:
        """Whether a call that starts now is likely to end before the task leaves."""
        now_s = self._pool.now_s()
        return now_s < self._start_until_s and now_s + 2 * queue.slowest_call_s() < self.leave_by_s

    def look_ahead(self, inputs: Inputs) -> None:
        """Start the calls for more of the buffered messages."""
        for topic, ahead in self.look_aheads.items():
            if room := ahead.room():
                messages = inputs[topic].peek(ahead.seen_count, room)
                if TRAIL.batches_left and messages:
                    TRAIL.run_batch(ahead.see, messages)
                else:
                    ahead.see(messages)
            ahead.maybe_flush(len(inputs[topic]))

    def allowed_count(self, topic: str, limit: int) -> int:
        """How many of a topic's next messages the task may take, at most `limit`."""
        if self.queues and topic in self._one_by_one:  # It cannot wait within a batch.
            limit = 1
        ahead = self.look_aheads.get(topic)
        return limit if ahead is None else ahead.ready_count(limit)

    # What waiting records hold back

    def time_of(self, step: Node, stream_time_ms: int) -> int:
        """The stream time that a step sees, if the task has this one."""
        for earlier in self._calls_before.get(step, ()):
            if (hold := self._hold_of(earlier)) is not None:
                stream_time_ms = min(stream_time_ms, hold.time_ms)
        return stream_time_ms

    def watermark_holds(self) -> dict[str, CallHold]:
        """For the repartition topics that waiting records may still reach."""
        by_topic: dict[str, list[CallHold]] = {}
        for written in self._sub_topology.writes:  # Several may write to the gather topic.
            for step in written.node, *self._calls_before.get(written.node, ()):
                if hold := self._hold_of(step):
                    by_topic.setdefault(written.topic.name, []).append(hold)
        return {
            topic: CallHold(*map(min, zip(*holds, strict=True)))
            for topic, holds in by_topic.items()
        }

    def _hold_of(self, step: Node) -> CallHold | None:
        if step.concurrency and self.has_stored(step):
            return CallHold(self.unloaded[step.name].time_ms, -1, -inf)
        if step not in self.by_step or not self.by_step[step].records:
            return None
        oldest = next(iter(self.by_step[step].records.values()))
        return CallHold(oldest.hold_ms, oldest.row[ROW_TIMESTAMP], oldest.since_s)

    def settled_offsets(self, steps: Sequence[Node], offsets: Mapping[str, int]) -> dict[str, int]:
        """The offsets below which no record waits in these steps, if the task has read up to `offsets`."""
        settled = dict(offsets)
        for step in steps:
            if step in self.by_step and self.by_step[step].records:
                oldest = next(iter(self.by_step[step].records.values()))
                settled = {
                    topic: min(offset, oldest.offsets.get(topic, 0))
                    for topic, offset in settled.items()
                }
        return settled

    def note_offsets(self, offsets: Mapping[str, int]) -> None:
        """The task has committed these. A step's next records may still come from an earlier queue."""
        for step, queue in self.by_step.items():
            queue.offsets = self.settled_offsets(self._calls_before.get(step, ()), offsets)

    def keep_results(self) -> None:
        """Have the next commit store the results of the calls ahead of the task."""
        if self.may_store():
            for ahead in self.look_aheads.values():
                ahead.keep_results()

    # Leaving

    def leave(self, end_s: float) -> None:
        """The task is to leave by this time, and takes only the input that running calls need.

        Its queues start calls for at most the first half of that time, so that they are mostly empty in
        the end. They stop earlier if their calls are slow, because a cancelled call is made again.
        """
        if self.leave_by_s < inf:
            return
        self._start_until_s = (self._pool.now_s() + end_s) / 2
        self.leave_by_s = end_s
        for queue in self.queues:
            queue.leave_by_s = end_s
        for ahead in self.look_aheads.values():
            ahead.drop_unstarted()

    def cancel(self) -> None:
        """Cancel all calls. A task that was waiting cannot go on afterwards."""
        self.leave_by_s = self._start_until_s = inf
        for ahead in self.look_aheads.values():
            ahead.clear()
        for queue in self.queues:
            queue.cancel()


def may_query(sub_topology: SubTopology) -> bool:
    """Whether a step may query any table and wait for the result."""
    nodes = (stage.node for stage in sub_topology.stages if stage.node.concurrency)
    return any(may_suspend(function.call) for node in nodes for function in node.functions)


def _collecting_steps(sub_topology: SubTopology, queues: Sequence[CallQueue]) -> set[Node]:
    """The steps for `TaskCalls.collecting`.

    Inputs may alternate with every record, so a turn alone would run one call at a time.
    """
    sources = sub_topology.sources
    if not queues or len(sources) == 1 or any(source.is_one_by_one for source in sources):
        return set()
    later = sub_topology.independent_from(queues[0].node)
    return later if later.issuperset(queue.node for queue in queues) else set()
