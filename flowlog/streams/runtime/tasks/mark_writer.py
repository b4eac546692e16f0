"""Writes the marks that report a task's progress to the readers of its repartition topics."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from math import inf
from typing import Final

from flowlog.logs import RARELY
from flowlog.streams.runtime.kafka.positions import TaskPosition
from flowlog.streams.topology.loops import inputs_behind, loop_inputs
from flowlog.streams.topology.nodes import Node
from flowlog.streams.topology.progress import WRITERS_MAX, signature
from flowlog.streams.topology.stream_time import (
    AT_END,
    BEHIND,
    HOLDING,
    IDLE,
    NEAR_END,
    RECENT_S,
    SentTime,
    StreamTime,
    pack_mark,
)
from flowlog.streams.topology.topology import Repartition, TaskId, Topology

from .inputs import Inputs
from .mark_reader import MarkReader
from .outputs import Outputs

log: Final = logging.getLogger("flowlog.streams.tasks")

_TOO_MANY: Final = (
    "%d tasks write %s, and only the records of %d can be sorted by time: on a backlog, joins and"
    " folds get them out of order. Read fewer partitions"
)
NEVER_LATE: Final = 2**62
LOOP_S: Final = 3.0
"""A task cannot see the records in its loop. After keeping up for this long it assumes none are old."""
FRESH_S: Final = 0.05
"""After this long without a poll, a task no longer knows that it is at the end of its input."""
HIDDEN_S: Final = 0.25
"""A transactional producer nearly always hides its newest records. Older ones count as a backlog."""
QUIET_S: Final = 10.0
"""A task that keeps up, and has filtered out all records for this long, is not waited for."""


@dataclass(slots=True)
class _LoopOutput:
    """The time and idleness that a task reports to a feedback topic, without `ignored` inputs."""

    ignored: Collection[str]
    time: StreamTime
    is_idle: bool = False


class MarkWriter:
    """What one task reports downstream. That depends on what its upstream tasks report to it."""

    def __init__(
        self,
        topology: Topology,
        task_id: TaskId,
        partition_counts: Mapping[str, int],
        position: TaskPosition,
        *,
        upstream: MarkReader,
        inputs: Inputs,
        outputs: Outputs,
    ) -> None:
        sub_topology = topology.sub_topologies[task_id.sub_topology]
        self.is_idle = False
        self.is_recent = False
        """Whether the task keeps up with its input without reaching the end; see `Recency`."""
        self.is_waking = False
        """Whether the task has input again, and its readers still take it for idle. They must hear
        of that before it starts on a batch, which may be slow."""
        self.since_poll_s = 0.0
        """How long before the commit the worker last saw whether there is input."""
        self._now_s: float | None = None
        self._caught_up_since_s = inf
        self.sent: dict[str, SentTime] = {}
        self._upstream, self._inputs, self._outputs = upstream, inputs, outputs
        self._partition_counts = partition_counts
        self._writes = sub_topology.writes
        self._reads_loop = bool(loop_inputs(topology, sub_topology))
        self._tables = {s.topic.name for s in sub_topology.sources if not s.moves_time}
        self._lookups = sub_topology.topics_only_looked_up([one.node for one in self._writes])
        """The tables whose rows are only looked up, so readers need not hear of them."""
        self._stream_input_s = -inf
        self._processed_ms = -1
        self._batch_count = 0
        self._numbers: dict[str, int] = {}
        self._loops: dict[str, _LoopOutput] = {}
        self._marked: dict[str, tuple[int, int, int]] = {}
        self._is_awaited = False
        for written in self._writes:
            topic = written.topic.name
            writers = topology.writer_tasks(topic, partition_counts)
            self._numbers[topic] = writers.index(task_id)
            if topology.reports_progress(topic) or (len(writers) > 1 and written.is_awaited):
                self._is_awaited = True
            sent_ms = position.sent.get(topic, -1)
            grace_ms = written.grace_ms if len(writers) > 1 else None
            self.sent[topic] = SentTime(sent_ms, NEVER_LATE if grace_ms is None else grace_ms)
            if _needs_signature(topology, topic, len(writers)):
                outputs.sign(topic, signature(self._numbers[topic]))
            ignored = inputs_behind(topology, sub_topology, written)
            if ignored and upstream.time is not None:
                self._loops[topic] = _LoopOutput(ignored, upstream.time.without(ignored, sent_ms))
        self.progress_topics = tuple(filter(topology.reports_progress, self.sent))
        """The topics whose marks also say how far the task has read its input."""

    def note_time(self, now_s: float) -> None:
        """Called periodically with the monotonic time."""
        self._now_s = now_s
        self._caught_up_since_s = min(self._caught_up_since_s, now_s) if self._is_caught_up else inf

    def note_input(self, topic: str) -> None:
        """The task has received messages."""
        if topic not in self._tables and self._now_s is not None:
            self._stream_input_s = self._now_s
        self.is_waking |= self.is_idle and self._is_awaited and topic not in self._lookups
        self.is_idle = False
        for loop in self._loops.values():
            loop.is_idle = loop.is_idle and topic in loop.ignored

    def note_hidden_input(self, topic: str) -> None:
        """An input has records that the task cannot receive yet. They may pass its filters."""
        if self.is_idle:
            self._outputs.forget_quiet()
        self.note_input(topic)

    def note_batch(self, topic: str) -> None:
        """The task has processed a batch from this input."""
        if self.progress_topics:
            last_ms, limit = self._inputs.last_ms(topic), self._inputs[topic].time_limit
            if limit is None or last_ms <= limit.limit_ms or not limit.is_beyond(last_ms):
                self._processed_ms = last_ms
            self._batch_count += 1

    def note_idle(self) -> bool:
        """The task has had no input for a while; return whether a mark is due."""
        if self.is_idle or not self._inputs.is_idle or not self._upstream.has_everything:
            return False
        is_due = self.is_idle = self._upstream.are_writers_idle
        for loop in self._loops.values():
            if not loop.is_idle and loop.time.are_writers_idle:
                is_due = loop.is_idle = True
        return is_due

    def heartbeat(self) -> bool:
        """The task has no input, but is not idle yet; return whether a mark must show it is alive."""
        if self.is_idle or not self.progress_topics:
            return False
        self._batch_count += 1
        return True

    def settle(self) -> bool:
        """Advance the times reported to loops; return whether a mark is due."""
        is_due = False
        for topic, loop in self._loops.items():
            is_due |= loop.time.settle() > self.sent[topic].time_ms
        return is_due

    def repeat(self) -> bool:
        """Have the next commit write the marks even if they are unchanged; False if there are none."""
        self._marked.clear()
        return bool(self._writes)

    def reset(self) -> None:
        """Readers distrust the marks written so far: report everything again."""
        self._marked.clear()
        self._caught_up_since_s = inf
        self.is_idle = False
        for loop in self._loops.values():
            loop.is_idle = False

    @property
    def has_unreported_end(self) -> bool:
        """Whether the task has caught up and its readers do not know yet."""
        marks = map(self._marked.get, self.progress_topics)
        return self._is_at_end and any(
            mark is None or mark[1] in (BEHIND, NEAR_END) for mark in marks
        )

    def write(self, stream_time_ms: int, is_holding: Callable[[Node], bool]) -> None:
        """Add the marks that have changed to the outputs.

        `is_holding`: whether a step holds results back until time advances.
        """
        for written in self._writes:
            topic, delay_ms = written.topic.name, written.delay_ms or 0
            is_direct = not (self._upstream.writers or written.holders)
            now_ms = self.sent[topic].time_ms if is_direct else stream_time_ms
            time_ms = processed_ms = max(-1, now_ms - delay_ms)
            state, batch_count = IDLE if self.is_idle else BEHIND, 0
            if loop := self._loops.get(topic):
                time_ms = processed_ms = self.sent[topic].time_ms = loop.time.now_ms
                state = IDLE if loop.is_idle else BEHIND
            elif topic in self.progress_topics:
                batch_count = self._batch_count  # newly started readers wait for a fresh mark
                if state == BEHIND:
                    state = self._busy_state()
                if state in (BEHIND, NEAR_END):
                    processed_ms = self._processed_to_ms(stream_time_ms) - delay_ms
            is_quiet = self._is_quiet(topic) if is_direct else self._gets_only_rows(topic)
            if is_quiet and self._keeps_up and not self.is_waking:
                state = IDLE
            if state == IDLE and written.is_awaited and self._holds_results(written, is_holding):
                state = HOLDING
            if self._marked.get(topic) != (time_ms, state, batch_count):
                self._marked[topic] = time_ms, state, batch_count
                mark = pack_mark(self._numbers[topic], time_ms, state)
                for partition in range(self._partition_counts[topic]):
                    self._outputs.add_to(topic, partition, [(None, mark, max(0, processed_ms))])
        self.is_waking = False

    def _busy_state(self) -> int:
        """How far the task is from the end of its input."""
        if not self._is_at_end:
            return BEHIND
        if self.since_poll_s > RECENT_S:
            return BEHIND
        return AT_END if self._inputs.is_idle and self.since_poll_s < FRESH_S else NEAR_END

    def _is_quiet(self, topic: str) -> bool:
        return self._now_s is not None and self._outputs.quiet_s(topic, self._now_s) >= QUIET_S

    def _gets_only_rows(self, topic: str) -> bool:
        """Whether the task is quiet, and has long had input only for tables, which move no time."""
        if not self._tables or topic in self._loops or not self._is_quiet(topic):
            return False
        is_long = (self._now_s or 0) - self._stream_input_s >= QUIET_S
        has_no_stream = {*self._tables, *self._upstream.writers}.issuperset(
            self._inputs.unfinished()
        )
        return is_long and has_no_stream and self._upstream.are_idle_except(self._tables)

    def _holds_results(self, written: Repartition, is_holding: Callable[[Node], bool]) -> bool:
        """Whether results for a topic are held until time advances, here or upstream."""
        if loop := self._loops.get(written.topic.name):
            return loop.time.are_writers_holding
        if self._upstream.time is not None and self._upstream.time.are_writers_holding:
            return True
        return any(map(is_holding, written.holders))

    def _processed_to_ms(self, stream_time_ms: int) -> int:
        """The time up to which the input has been processed."""
        if self._upstream.time is not None and (self._reads_loop or not self._upstream.merged):
            return stream_time_ms
        return self._processed_ms

    @property
    def _is_at_end(self) -> bool:
        """Whether all input is processed and no more is in flight."""
        if any(topic not in self._upstream.progress for topic in self._upstream.writers):
            return self.is_idle or self._caught_up_since_s + LOOP_S <= (self._now_s or 0)
        return self._is_caught_up

    @property
    def _is_caught_up(self) -> bool:
        """Whether neither the task nor the tasks before it have a backlog."""
        is_drained = self._inputs.is_drained and self._inputs.hidden_s <= HIDDEN_S
        return (self._keeps_up or is_drained) and self._upstream.has_everything

    @property
    def _keeps_up(self) -> bool:
        return self.is_recent and self._inputs.hidden_s <= HIDDEN_S


def _needs_signature(topology: Topology, topic: str, writer_count: int) -> bool:
    """Whether the topic's readers tell its writers apart; their commits have limited room."""
    if not topology.is_merged_by_time(topic):
        return False
    most = WRITERS_MAX // sum(s.is_repartition for s in topology.sub_topology_of(topic).sources)
    if writer_count > most:
        log.warning(_TOO_MANY, writer_count, topic, most, extra=RARELY)
    return 1 < writer_count <= most
