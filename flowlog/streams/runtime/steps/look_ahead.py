"""Keeps async steps busy: calls their functions early, for messages that a task has yet to process.

A *call* is one run of a step's user function, beside the worker's loop. `LookAhead` starts calls
for the messages that wait in the task's input buffer, so the worker's pool of calls stays full.

The task takes a message from that buffer only when the message's calls have ended. So stores,
outputs and time never get ahead of the first unfinished record, and the task can commit at any
moment. A commit also stores the results of the calls that have ended for later messages, so that a
restart does not repeat them.

This works for an async step that gets its records from a topic through filters, `by=` and plain
functions without `fl.Ctx`. Those functions are called here, once. When the task takes the message,
its generated code gets their recorded results. Other async steps start their calls only when the
rows reach them; see `CallQueue`.

A *stage* is a step that buffers rows, such as a table, a join or an async step.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from flowlog.streams.records import UNSET, Rec, Tombstone
from flowlog.streams.runtime.calls.call_pool import Call, CallPool
from flowlog.streams.runtime.calls.sizes import size_of
from flowlog.streams.serdes.copying import copy_value
from flowlog.streams.serdes.serde import rewriter_of
from flowlog.streams.topology.analysis.deletes import sends_deletes
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import Source

from .async_stage import AsyncStage
from .heartbeat import StepHeartbeat

if TYPE_CHECKING:
    from .traces import TaskTraces

MESSAGES_MAX: Final = 10_000
BYTES_MAX: Final = 16 << 20
"""A task looks so far beyond its first unfinished message, by their count and their size.

The size includes what steps have returned for them.
"""
QUEUED: Final = 256
"""A task looks further ahead while fewer calls than this wait for a place.

It also does so while fewer than four calls wait for each place.
"""


@dataclass(slots=True)
class _Seen:
    """The notes on a buffered message that was processed early.

    They have its plain steps' results or errors, and its calls.
    """

    message: Any
    size_bytes: int
    results: dict[Node, Any] = field(default_factory=dict)
    errors: dict[Node, Exception] = field(default_factory=dict)
    calls: dict[Node, Call] = field(default_factory=dict)


class LookAhead:
    """A reader that runs ahead of a task in one input buffer, and starts async steps' calls early.

    It is false if no step there can run ahead.
    """

    def __init__(
        self,
        source: Source,
        stages: Mapping[Node, AsyncStage],
        pool: CallPool,
        heartbeat: StepHeartbeat,
    ) -> None:
        """`stages`: those of the task's steps that use the pool."""
        self._source = source
        self._pool = pool
        self._heartbeat = heartbeat
        self._next: dict[Node, list[Node]] = {}
        """The ways from the source to the async steps."""
        self._stages: dict[Node, AsyncStage] = {}
        if source.node.decodes_stream and not (
            source.is_repartition and sends_deletes(source.node)
        ):
            self._find_ways(source.node, stages)
        functions = {node: node.record_function for node in self._next}
        self._functions = {
            node: pool.resources.bind(function) for node, function in functions.items() if function
        }
        self._traces: TaskTraces | None = None
        self._seen: deque[_Seen] = deque()
        """The first messages of the input buffer."""
        self._size_bytes = self._ready_count = 0
        self._handed_counts = dict.fromkeys(self._stages, 0)
        self._kept_count = 0
        """How many calls had ended at the last `keep_results`."""
        self._current = _Seen(None, 0)
        """The message in the generated code."""

    def __bool__(self) -> bool:
        return bool(self._stages)

    @property
    def seen_count(self) -> int:
        """How many of the buffered messages it has looked at."""
        return len(self._seen)

    # Ahead of the task

    def room(self) -> int:
        """How many more messages it wants to see."""
        wanted = 0
        for node, stage in self._stages.items():
            most = max(QUEUED, 4 * stage.node.concurrency, 2 * (stage.node.options.batch or 0))
            queued = self._handed_counts[node] - stage.caller.started_count
            if queued < most or self._pool.has_free_place(stage.node):
                wanted = max(wanted, most)
        return 0 if self._is_full() else min(wanted, MESSAGES_MAX - len(self._seen))

    def _is_full(self) -> bool:
        result_bytes = sum(stage.caller.result_bytes for stage in self._stages.values())
        return bool(self._seen) and self._size_bytes + result_bytes >= BYTES_MAX

    def see(self, messages: Sequence[Any]) -> None:
        """Start the calls for the next messages, or for the first of them if that takes long."""
        calls: dict[Node, list[Call]] = {node: [] for node in self._stages}
        if self._heartbeat.is_due:
            self._heartbeat.beat()
        for stage in self._stages.values():
            if not (self._seen or stage.records):
                stage.caller.release_all()
        try:
            for message in messages:
                raw = message.value()
                seen = _Seen(message, len(raw or b""))
                self._seen.append(seen)
                if self._traces is None:
                    self._read(seen, raw)
                else:
                    with self._traces.within(message):
                        self._read(seen, raw)
                self._size_bytes += seen.size_bytes
                for node, call in seen.calls.items():
                    if not call.is_done:
                        calls[node].append(call)
                if self._heartbeat.is_due:
                    self._heartbeat.beat()
                    return
                if self._size_bytes >= BYTES_MAX:
                    return
        finally:
            for node, step_calls in calls.items():
                self._stages[node].submit(step_calls)

    def maybe_flush(self, buffered_count: int) -> None:
        """Start the batches that are not full, if they have waited long enough or cannot grow."""
        may_grow = len(self._seen) < MESSAGES_MAX and not self._is_full()
        if may_grow and buffered_count > len(self._seen) and self.room():
            return
        for stage in self._stages.values():
            if stage.batcher is not None:
                stage.batcher.maybe_flush(may_grow=may_grow)

    def _read(self, seen: _Seen, raw: bytes | None) -> None:
        message = seen.message
        topic = self._source.topic
        key = message.key()
        if raw is None or (key is None and self._source.is_repartition):  # a delete, or a watermark
            return
        try:
            value = topic.value_serde.decode(raw)
            if value is None:  # a delete in Debezium's format
                return
            if key is not None and (plain_key := rewriter_of(topic.key_serde)):
                key = plain_key(key)
            time_ms = topic.timestamp_of(value) if topic.timestamp_of else message.timestamp()[1]
        except Exception:  # The generated code meets the same error, and reports it.
            return
        self._pass_on(self._source.node, seen, key, value, time_ms)

    def _pass_on(self, parent: Node, seen: _Seen, key: Any, value: Any, time_ms: int) -> None:
        is_shared = len(self._next[parent] if parent is self._source.node else parent.children) > 1
        for node in self._next[parent]:
            try:
                self._visit(node, seen, key, copy_value(value) if is_shared else value, time_ms)
            except Exception as error:  # The generated code raises it, when it gets to the step.
                seen.errors[node] = error

    def _visit(self, node: Node, seen: _Seen, key: Any, value: Any, time_ms: int) -> None:
        if node in self._stages:
            stage = self._stages[node]
            call = seen.calls[node] = stage.new_call(key, (value,), time_ms, seen.message)
            stage.recall(seen.message, call)
            if not call.is_done:
                self._handed_counts[node] += 1
            return
        if node not in self._functions:
            result, goes_on, key = node.preview(key, value)
            if result is not UNSET:
                seen.results[node] = result
            if not goes_on:
                return
        else:
            seen.results[node] = value = self._functions[node](value)
            seen.size_bytes += size_of(value)
            if type(value) is Rec:
                if value.key is not UNSET and value.key is not None:
                    if not node.changes_key or node.key_serde is None:
                        return  # The generated code refuses the key.
                    key = node.key_serde.encode(value.key)
                key = None if value.key is None else key
                time_ms = time_ms if value.timestamp_ms is None else value.timestamp_ms
                value = value.value
            if value is None or value is Tombstone:
                return
        self._pass_on(node, seen, key, value, time_ms)

    # The task

    def ready_count(self, limit: int) -> int:
        """How many of the next messages have no unfinished call, at most `limit`."""
        seen = self._seen
        end = min(limit, len(self._seen))
        while self._ready_count < end:
            if not all(call.is_done for call in seen[self._ready_count].calls.values()):
                break
            self._ready_count += 1
        return min(limit, self._ready_count)

    def replace(self, arguments: dict[str, Any], traces: TaskTraces | None) -> None:
        """Change the arguments of the source's operator chain, so that it uses what was done ahead."""
        if traces is not None:
            self._traces = traces
            self._functions = {
                step: traces.around(step, function) for step, function in self._functions.items()
            }
        chain = self._source.chain
        for name, node in chain.functions.items():
            if node in self._next:
                arguments[name] = partial(self._recall, node)
        for name, (node, _) in chain.stages.items():
            if node in self._stages:
                arguments[name] = partial(self._gather, self._stages[node])

    def run(self, chain: Callable[[Sequence[Any]], None], messages: Sequence[Any]) -> None:
        """Run the source's chain over messages that are ready."""
        for message in messages:
            self._current = seen = self._seen.popleft()
            assert seen.message is message, "the task takes its messages in the order of the buffer"
            self._size_bytes -= seen.size_bytes
            for call in seen.calls.values():
                call.caller.released_bytes += call.result_bytes
            self._ready_count -= 1
            chain((message,))

    def _recall(self, node: Node, _value: Any) -> Any:
        if node in self._current.errors:
            raise self._current.errors[node]
        return self._current.results[node]

    def _gather(self, stage: AsyncStage, row: Any) -> None:
        if stage.node in self._current.errors:
            raise self._current.errors[stage.node]
        stage.inputs[0].append(row)
        stage.ended_ahead.append(self._current.calls[stage.node])

    # Commits

    @property
    def has_new_results(self) -> bool:
        """Whether calls may have ended for messages that the task has not taken."""
        return bool(self._seen) and self._ended_count() != self._kept_count

    def _ended_count(self) -> int:
        return sum(stage.caller.ended_count for stage in self._stages.values())

    def keep_results(self) -> None:
        """See `AsyncStage.keep_results`."""
        if not self.has_new_results:
            return
        self._kept_count = self._ended_count()
        for node, stage in self._stages.items():
            stage.keep_results(
                (seen.message, seen.calls[node]) for seen in self._seen if node in seen.calls
            )

    def forget_results_below(self, offset: int) -> None:
        """The task has taken these messages."""
        for stage in self._stages.values():
            stage.forget_results_below(offset)

    # Leaving

    def drop_unstarted(self) -> None:
        """Forget the messages after the last one whose call has started."""
        dropped: list[Call] = []
        while self._seen and all(call.started_s is None for call in self._seen[-1].calls.values()):
            seen = self._seen.pop()
            self._size_bytes -= seen.size_bytes
            dropped += seen.calls.values()
        self._ready_count = min(self._ready_count, len(self._seen))
        self._pool.cancel(dropped)
        for stage in self._stages.values():
            if stage.batcher is not None:  # Another step may have started on their records.
                stage.batcher.flush()

    def clear(self) -> None:
        """Forget all messages, and cancel their calls."""
        self._pool.cancel([call for seen in self._seen for call in seen.calls.values()])
        self._seen.clear()
        self._size_bytes = self._ready_count = 0
        self._handed_counts = {
            node: stage.caller.started_count for node, stage in self._stages.items()
        }

    def _find_ways(self, parent: Node, stages: Mapping[Node, AsyncStage]) -> bool:
        """Note the steps after this one that lead to an async step; return whether there are any."""
        chain = self._source.chain
        in_chain = {*chain.functions.values(), *(node for node, _ in chain.stages.values())}
        for node in parent.children:
            if node not in in_chain or not _is_plain(node):
                continue
            if node in stages:
                self._stages[node] = stages[node]
                stages[node].is_ahead = True
            elif not self._find_ways(node, stages):
                continue
            self._next.setdefault(parent, []).append(node)
        return parent in self._next


def _is_plain(node: Node) -> bool:
    """Whether a step gets each message at most once, and needs nothing but its value."""
    return len(node.parents) <= 1 and not node.takes_deletes and node.runs_ahead
