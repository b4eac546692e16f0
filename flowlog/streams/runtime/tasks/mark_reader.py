"""What a task knows of the tasks that write its repartition topics, from their marks.

Marks give the stream time (`topology.stream_time`) and the order of inputs (`topology.progress`).
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence
from math import inf
from typing import Any, Final

from flowlog.logs import RARELY
from flowlog.streams.runtime.kafka.positions import TaskPosition
from flowlog.streams.topology.delays import is_awaited
from flowlog.streams.topology.loops import loop_inputs, loops_fed
from flowlog.streams.topology.progress import EVERYTHING, Progress
from flowlog.streams.topology.stream_time import StreamTime, WriterTimes, is_idle_mark
from flowlog.streams.topology.topology import NO_TASK, TaskId, Topology

from .inputs import MANY_MESSAGES, Inputs
from .merged_input import HELD_MAX, PATIENCE_S, MergedInput, ReorderDelay

log: Final = logging.getLogger("flowlog.streams.tasks")

_HOLDING_HINT: Final = (
    "It gets no input, but has open windows, unmatched records or timers: set idle_close= on that"
    " step, or put by= before it"
)
_SILENT_HINT: Final = (
    "It sends nothing newer: is its worker missing or stuck, or are all its records filtered out?"
)
_OVERFLOW: Final = (
    "%s: task %s cannot hold more than %d records of %s while it waits for a slower partition, so"
    " it processes some out of order"
)


class MarkReader:
    """The progress of one task's upstream tasks."""

    def __init__(
        self,
        topology: Topology,
        task_id: TaskId,
        partition_counts: Mapping[str, int],
        position: TaskPosition,
    ) -> None:
        sub_topology = topology.sub_topologies[task_id.sub_topology]
        sources = {s.topic.name: s for s in sub_topology.sources if s.is_repartition}
        self._topology = topology
        self._task_id = task_id
        self._loop_topics = loop_inputs(topology, sub_topology)
        self._idle_since_s = inf
        self._needs_time = any(is_awaited(source.node) for source in sub_topology.sources)
        self._stalled_at_ms: int | None = None
        self._stalled_since_s = inf
        self._warned_lag_ms = 0
        self.writers = {name: topology.writer_tasks(name, partition_counts) for name in sources}
        """The upstream tasks, by repartition topic."""
        absent = {
            name: {number for number, task in enumerate(tasks) if task == NO_TASK}
            for name, tasks in self.writers.items()
        }
        self.merged: dict[str, MergedInput] = {}
        self.progress: dict[str, Progress] = {}
        for name in filter(topology.reports_progress, sources):
            self.progress[name] = Progress(len(self.writers[name]), absent[name])
            self.progress[name].restore(position.progress.get(name, ""))
        self.time: StreamTime | None = None
        """None if the timestamps of records show the writers' progress."""
        if topology.needs_marks(sub_topology, partition_counts):
            times = {
                name: WriterTimes(
                    name, len(self.writers[name]), moves_time=source.moves_time, absent=absent[name]
                )
                for name, source in sources.items()
            }
            loops = loops_fed(topology, sub_topology)
            self.time = StreamTime(position.stream_time_ms, times, loops)
            self.time.restore(position.writers)

    def add_merged_input(
        self, topic: str, *, is_table: bool, offset: int, done: str
    ) -> MergedInput:
        """Create the input buffer of a topic whose records are ordered by time."""
        self.merged[topic] = MergedInput(
            topic,
            self.progress[topic],
            is_table=is_table,
            writer_count=len(self.writers[topic]),
            offset=offset,
            done=done,
        )
        if self._topology.needs_order(topic):
            most = max(max(self._topology.hop_counts(name)) for name in self.writers)
            extra_hops = most - min(self._topology.hop_counts(topic))
            if len(self.writers[topic]) > 1 or extra_hops:
                busy = () if self.time is None else self.time.busy_writers(topic)
                self.merged[topic].delay = ReorderDelay(busy, extra_hops)
        return self.merged[topic]

    @property
    def topics(self) -> tuple[str, ...]:
        """The repartition topics whose marks the task depends on."""
        return tuple(self.writers if self.time else self.progress)

    @property
    def has_everything(self) -> bool:
        """Whether the writers that report their progress have sent everything."""
        return all(progress.time_ms == EVERYTHING for progress in self.progress.values())

    @property
    def has_silent_writer(self) -> bool:
        """Whether a writer that kept up has stopped sending marks, and may have records waiting."""
        return any(merged.has_stalled_writer for merged in self.merged.values())

    @property
    def are_writers_idle(self) -> bool:
        """Whether no writer will move stream time until it gets new input."""
        return self.time is None or self.time.are_writers_idle

    def are_idle_except(self, lookups: Collection[str]) -> bool:
        """Like `are_writers_idle`, but the writers of these topics only have to keep up."""
        busy = [] if self.time is None else self.time.busy_topics()
        return all(
            topic in lookups
            and topic in self.progress
            and self.progress[topic].time_ms == EVERYTHING
            for topic in busy
        )

    def are_repeated_marks(self, topic: str, messages: Sequence[Any]) -> bool:
        """Whether the messages only repeat that writers are idle, as they do while a table changes."""
        if topic not in self.writers or topic in self._loop_topics:
            return False
        is_busy = self.time is not None and topic in self.time.busy_topics()
        return not is_busy and all(map(is_idle_mark, messages))

    def apply(self, topic: str, message: Any, now_ms: int) -> int:
        """Apply a mark; return the new stream time."""
        if topic in self.progress:
            self.progress[topic].note(message)
        if self.time is None:
            return now_ms
        return self.time.marked(topic, message.value(), message.offset())

    def invalidate(self, behind: Collection[TaskId], end_offsets: Mapping[str, int]) -> None:
        """Distrust the marks below `end_offsets` from the `behind` tasks."""
        for topic, writers in self.writers.items():
            end_offset = end_offsets.get(topic, 0)
            for writer in (n for n, task_id in enumerate(writers) if task_id in behind):
                if self.time is not None:
                    self.time.invalidate(topic, writer, end_offset)
                if topic in self.progress:
                    self.progress[topic].invalidate(writer, end_offset)
                if topic in self.merged:
                    self.merged[topic].progress.invalidate(writer, end_offset)

    def idle_writers_in_the_way(self) -> set[TaskId]:
        """See `StreamTime`; none if no step depends on time or order."""
        if self.time is None or not (self._needs_time or self.merged):
            return set()
        return {
            writers[number]
            for topic, writers in self.writers.items()
            for number in self.time.idle_writers_in_the_way(topic)
            if number < len(writers)
        }

    def writers_ahead(self) -> set[TaskId]:
        """The writers that should wait for slower ones: too much of their output is held here."""
        return {
            task_id
            for topic, merged in self.merged.items()
            if len(merged) - merged.ready_count > MANY_MESSAGES
            and len(self._topology.writers_of(topic)) == 1
            for writer, task_id in enumerate(self.writers[topic])
            if merged.progress.is_ahead(writer)
        }

    def check_writers(self, inputs: Inputs, now_s: float, *, is_restoring: bool) -> None:
        """Called periodically: stop waiting for writers that stay silent."""
        if is_restoring or not inputs.is_idle or self._idle_since_s == inf:
            self._idle_since_s = now_s
        elif self.time is not None and now_s - self._idle_since_s > PATIENCE_S:
            self.time.restore_idle()
        if self.time is not None and self._needs_time:
            self._maybe_warn_of_stall(self.time, now_s, is_restoring=is_restoring)
        for topic, merged in self.merged.items():
            if missing := merged.note_held(now_s, is_held=inputs.is_held and not is_restoring):
                self._warn_of_silence(topic, missing)
            if merged.has_overflowed:
                merged.has_overflowed = False
                log.warning(
                    _OVERFLOW, self._topology.app, self._task_id, HELD_MAX, topic, extra=RARELY
                )

    def tick(self, now_s: float, *, is_draining: bool) -> None:
        """Called once per commit interval; see `ReorderDelay`."""
        for topic, merged in self.merged.items():
            if is_draining:
                merged.forget_writers()
            if missing := merged.tick(now_s):
                self._warn_of_silence(topic, missing)

    def _warn_of_silence(self, topic: str, writers: Collection[int]) -> None:
        log.warning(
            "%s: task %s stops waiting for %s, which reported no progress for %d s on %s: is a"
            " worker missing or stuck, or a transaction open in its input? Its records will be out of order, and may join newer rows",
            self._topology.app,
            self._task_id,
            ", ".join(self._name_of(topic, writer) for writer in writers),
            PATIENCE_S,
            topic,
        )

    def _maybe_warn_of_stall(self, time: StreamTime, now_s: float, *, is_restoring: bool) -> None:
        """Warn if one writer keeps stream time from advancing; again each time the lag doubles."""
        if is_restoring or time.now_ms != self._stalled_at_ms or time.lag_ms <= 0:
            self._stalled_at_ms, self._stalled_since_s = time.now_ms, now_s
        if now_s - self._stalled_since_s < PATIENCE_S or time.lag_ms <= 2 * self._warned_lag_ms:
            return
        if blocker := time.blocker():
            topic, writer, is_holding = blocker
            # Before the first time is known, the lag counts from 1970 and would never double.
            self._warned_lag_ms = time.lag_ms if time.now_ms >= 0 else 0
            self._stalled_since_s = now_s if time.now_ms >= 0 else inf
            log.warning(
                "%s: windows and timers of task %s wait for task %s, which writes %s. %s",
                self._topology.app,
                self._task_id,
                self._name_of(topic, writer),
                topic,
                _HOLDING_HINT if is_holding else _SILENT_HINT,
            )

    def _name_of(self, topic: str, writer: int) -> str:
        writers = self.writers[topic]
        return str(writers[writer]) if writer < len(writers) else "?"
