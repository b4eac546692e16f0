"""Routes the results, `ctx.send` records and failures of a task's steps to its output buffers."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec import UNSET

from flowlog import tracing
from flowlog.streams.errors import RecordTooLargeError
from flowlog.streams.operators.rows import (
    ROW_HEADERS,
    ROW_KEY,
    ROW_MESSAGE,
    ROW_TIMESTAMP,
    ROW_VALUE,
    OnFailure,
    Record,
    Row,
)
from flowlog.streams.partitioner import partition_of
from flowlog.streams.ports import OUT_KEY, OUT_VALUE, OutRow, Refused
from flowlog.streams.records import Headers, Tombstone
from flowlog.streams.runtime.results.commit_batch_writer import CommitBatchWriter
from flowlog.streams.runtime.results.counters import Tally
from flowlog.streams.runtime.results.failures import Failures
from flowlog.streams.runtime.results.outputs import Outputs, PreparedSend, SentBy
from flowlog.streams.runtime.results.small_letters import smaller_letter
from flowlog.streams.runtime.results.step_inputs import HAS_EFFECTS, StepInputs
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.topics import Topic, subclass_watch
from flowlog.streams.topology.operator_chain import Given, OperatorChain
from flowlog.streams.topology.topology import SubTopology, Topology

from .task_context import TaskContext

if TYPE_CHECKING:
    from .traces import TaskTraces

log: Final = logging.getLogger("flowlog.streams.tasks")


class StepWriter:
    """The writer that fills the outputs of one task.

    A row that its topic refuses counts as a failure of its step.
    """

    def __init__(
        self, task_context: TaskContext, sub_topology: SubTopology, partition: int
    ) -> None:
        topology = task_context.topology
        self.tally = Tally()
        """What the task has counted since the last commit."""
        self.outputs = Outputs(self._on_refused)
        """The rows for topics that the worker has not taken yet."""
        if exchanges := [written.exchange for written in sub_topology.writes if written.exchange]:
            self.outputs.commit_batches = CommitBatchWriter(
                exchanges,
                f"{sub_topology.topics[0]}-{partition}",
                task_context.topic_ids,
                has_transactions=task_context.has_transactions,
            )
        self.inputs = StepInputs(topology, sub_topology, partition)
        self.failures = Failures(
            topology.app, topology.on_error, self.outputs, self.tally, self.inputs
        )
        self.traces = _traces(topology, sub_topology)
        """None unless tracing is on."""
        self._topology = topology
        self._sub_topology = sub_topology
        self._declared_topics = {topic.name: topic for topic in topology.external_topics}
        self._aggregate_topics = {
            self._declared_topics[name] for names in topology.aggregate_topics() for name in names
        }
        """`ctx.execute` and the aggregates write these through objects of their own."""
        self._partition_counts = task_context.partition_counts

    def send(self, step: Node, *record: Any) -> Callable[[], None]:
        """See `Send`."""
        return self.add_sent(self.prepare_send(step, *record))

    def prepare_send(
        self,
        step: Node,
        topic: Any,
        key: Any,
        value: Any,
        timestamp_ms: int,
        headers: Headers | None,
        message: Any,
    ) -> PreparedSend:
        """See `PrepareSend`. It changes nothing, so any thread may call it."""
        if isinstance(topic, str):
            if topic not in self._declared_topics:
                raise ValueError(f'topic "{topic}" is not declared: add app.topic("{topic}", ...)')
            topic = self._declared_topics[topic]
        if topic in self._aggregate_topics:
            raise ValueError(
                f"{topic.name} belongs to an aggregate: send commands with ctx.execute"
            )
        key_bytes = None if key is None else topic.key_serde_or_text.encode(key)
        is_delete = value is None or value is Tombstone
        encoded = None if is_delete else subclass_watch(topic).encode(value)
        if self.traces is not None:
            headers = self.traces.for_send(step, headers, message)
        row = (key_bytes, encoded, timestamp_ms, headers, SentBy(step, message))
        partition = None
        if topic.partitioner is not None:
            count = self._partition_counts[topic.name]
            partition = topic.choose_partition(key_bytes, encoded, count)
        return PreparedSend(topic.name, partition, row)

    def add_sent(self, send: PreparedSend) -> Callable[[], None]:
        """Add a record to the outputs; return the function that removes it again."""
        topic, partition, row = send
        if reader := self._topology.combined_topics.get(topic):
            self._warn_of_own_topic(topic, reader)
        if partition is None:
            self.outputs.append_to(topic)(row)
        else:
            self.outputs.append_at(topic, partition, row)
        return lambda: self.outputs.remove(topic, row)

    def partition_of(self, topic: str, key: bytes) -> int:
        """Where Kafka's default partitioner puts a key."""
        return partition_of(key, self._partition_counts[topic])

    def append_to(self, topic: Topic[Any, Any]) -> Callable[[OutRow], Any]:
        """The function that adds a row for the topic. It raises if the topic's partitioner does."""
        append = self.outputs.append_to(topic.name)
        return append if topic.partitioner is None else partial(self._append_partitioned, topic)

    def _append_partitioned(self, topic: Topic[Any, Any], row: OutRow) -> None:
        partition = topic.choose_partition(
            row[OUT_KEY], row[OUT_VALUE], self._partition_counts[topic.name]
        )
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

    def on_failure(self, node: Node) -> OnFailure:
        """The function that applies a step's error policy to a row."""
        serde = node.parents[0].value_serde if len(node.parents) == 1 else None

        def fail(error: Exception, row: Row | Record) -> None:
            headers = row[ROW_HEADERS] if len(row) > ROW_HEADERS else UNSET
            given = Given(row[ROW_KEY], row[ROW_VALUE], row[ROW_TIMESTAMP], headers)
            self.failures.handle(error, node, row[ROW_MESSAGE], row, serde, given)

        return fail

    def on_chain_failure(
        self, chain: OperatorChain, origin: Node, only: tuple[str, ...] = ()
    ) -> Callable[..., None]:
        """The `fail` of generated code. `origin`: the step whose records the code runs on."""

        def fail(error: Exception, message: Any, row: Any = None) -> None:
            trace = error.__traceback__
            given = None
            if trace is not None and trace.tb_frame.f_code.co_filename == chain.filename:
                given = chain.given_at(trace, message)
            step = chain.step_of(trace)
            serde = origin.value_serde
            self.failures.handle(error, step, message, row, serde, given or HAS_EFFECTS, only=only)

        return fail

    def _on_refused(self, topic: str, refused: Refused) -> None:
        error, (key, value, timestamp_ms, _, origin) = refused
        is_letter = topic in self._topology.dead_letter_topics
        if is_letter and (smaller := smaller_letter(refused)):
            self.outputs.append_to(topic)(smaller)
            return
        step: Node | None
        if isinstance(origin, SentBy):
            step, message = origin
        else:  # A row does not say which step wrote it.
            step = self.failures.strictest(self._writers_of(topic))
            message = origin
        row = key, None if isinstance(error, RecordTooLargeError) else value, timestamp_ms
        self.failures.handle(error, step, message, None if is_letter else row)

    def _writers_of(self, topic: str) -> Iterator[Node]:
        """The steps whose results go to a topic."""
        left: list[Node] = [source.node for source in self._sub_topology.entries]
        seen: set[Node] = set()
        while left:
            node = left.pop()
            if node not in seen:
                seen.add(node)
                if any(sink_topic.name == topic for sink_topic in node.sink_topics):
                    yield node
                left += node.children


def _traces(topology: Topology, sub_topology: SubTopology) -> TaskTraces | None:
    if tracing.tracer is None:
        return None
    from .traces import TaskTraces

    return TaskTraces(tracing.tracer, topology.app, sub_topology)
