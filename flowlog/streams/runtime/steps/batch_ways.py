"""The short ways of a step on frames: from a topic's messages, and to the rows of its topics.

They pass the generated code by, so they take only batches for which that code would do nothing but
decode and encode. Any other batch goes the usual way, with the same results.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Any

from flowlog.registry.errors import RegistryError
from flowlog.streams.operators.frame_step import FrameStep
from flowlog.streams.records import TIMESTAMP_MAX_MS
from flowlog.streams.runtime.results.outputs import Outputs
from flowlog.streams.serdes.serde import Converted
from flowlog.streams.serdes.typed_json import strict_form
from flowlog.streams.time_units import MODERN_MS
from flowlog.streams.topology.nodes import FrameNode, Node
from flowlog.streams.topology.topology import Source

if TYPE_CHECKING:
    from .pipeline import Pipeline

Run = Callable[[Sequence[Any]], None]


def writers_of(node: FrameNode, outputs: Outputs) -> list[Run]:
    """See `FrameStep.writers`."""
    topics = node.sink_topics
    is_plain = len(topics) == len(node.children) and all(
        topic.partitioner is None
        and topic.value_serde == node.value_serde
        and not isinstance(topic.key_serde, Converted)
        for topic in topics
    )
    return [outputs.extend_to(topic.name) for topic in topics] if is_plain else []


def reads_alone(source: Source, node: Node) -> bool:
    """Whether a topic's records go to this step and nowhere else, just as they are."""
    root, topic = source.node, source.topic
    is_plain = root.decodes_stream and root.owner is None and not source.is_repartition
    is_converted = any(isinstance(one, Converted) for one in (topic.key_serde, topic.value_serde))
    return is_plain and not is_converted and root.children == [node]


class _FieldNames:
    """A value each of whose fields holds its own name."""

    def __getattr__(self, name: str) -> str:
        return name


class FrameWay:
    """Runs a step on frames over the messages of its task's only topic."""

    def __init__(
        self,
        pipeline: Pipeline,
        source: Source,
        step: FrameStep,
        aheads: Sequence[Callable[[int], bool]],
        *,
        usual: Run,
        then: Run,
    ) -> None:
        """`usual` runs the topic's segment, and `then` that after the step."""
        self._pipeline, self._step, self._aheads = pipeline, step, aheads
        self._usual, self._then = usual, then
        self._counts = pipeline.tally.steps[source.node.children[0].name]
        self._decode = strict_form(source.topic.value_serde.decode)
        self._timestamp_of = read = source.topic.timestamp_of
        self._time_field = read(_FieldNames()) if isinstance(read, attrgetter) else None

    def run(self, messages: Sequence[Any]) -> None:
        """Process a batch."""
        pipeline = self._pipeline
        try:
            frame, latest_ms = self._frame_of(messages)
            results = self._step.call(frame, latest_ms, pipeline.stream_time_ms)
        except RegistryError:
            raise
        except Exception:  # The usual way finds the records that fail.
            results = None
        if results is None:
            self._usual(messages)
            return
        self._counts["records"] += len(messages)
        pipeline.stream_time_ms = max(pipeline.stream_time_ms, latest_ms)
        if results:
            self._then(results)

    def _frame_of(self, messages: Sequence[Any]) -> tuple[Any, int]:
        """Also its latest time. It loops only in `map`, and raises if any record is unusual."""
        from flowlog.streams.frames.columns import bounds_of

        inputs, kind = self._step.inputs, type(messages[0])
        if not all(encoded := list(map(kind.value, messages))):
            raise ValueError("a value is missing or empty")
        values = list(map(self._decode, encoded))
        arrays = inputs.values.arrays(values)
        if self._time_field in arrays:
            times = arrays[self._time_field]
        elif self._timestamp_of is not None:
            times = inputs.times_ms(list(map(self._timestamp_of, values)))
        else:
            times = inputs.times_ms(list(map(itemgetter(1), map(kind.timestamp, messages))))
        earliest_ms, latest_ms = bounds_of(times)
        is_usual = (
            not times.null_count and MODERN_MS <= earliest_ms <= latest_ms <= TIMESTAMP_MAX_MS
        )
        if not is_usual or any(is_beyond(latest_ms) for is_beyond in self._aheads):
            raise ValueError("a time needs a closer look")
        keys = list(map(kind.key, messages))
        return inputs.of_arrays(arrays, keys, times, messages, values), latest_ms
