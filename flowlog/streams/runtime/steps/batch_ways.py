"""The fast paths that take a batch of messages as columns; `topology/code/batch_plan.py` says where they apply.

They bypass the generated code, so they take only batches in which no record fails to decode or needs
a closer look at its time. Any other batch goes the usual way, which also reports the errors.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain
from operator import attrgetter, sub
from types import NoneType
from typing import TYPE_CHECKING, Any, Final

from flowlog.records.native import codec
from flowlog.registry.errors import RegistryError
from flowlog.streams.operators.column_batch import ColumnBatch
from flowlog.streams.operators.partial_aggregates import Combiner
from flowlog.streams.operators.steps.frame_step import FrameStep
from flowlog.streams.progress.watermark_writer import SentTime
from flowlog.streams.progress.watermarks import AHEAD_HEADER, EVERYTHING, time_in, with_time
from flowlog.streams.records import TIMESTAMP_MAX_MS, Headers
from flowlog.streams.runtime.results.outputs import Outputs
from flowlog.streams.serdes.serde import Converted
from flowlog.streams.serdes.typed_json import strict_form
from flowlog.streams.topology.code.batch_plan import BatchPlan, BatchStep
from flowlog.streams.topology.graph.nodes import Node, OperatorNode
from flowlog.streams.topology.graph.time_readers import declared_ts, has_unit, times_ms_of

if TYPE_CHECKING:
    from .pipeline import Pipeline

Run = Callable[[Sequence[Any]], None]
Effect = Callable[[], None]

COLUMN_ROWS_MIN: Final = 64
"""Fewer records are faster one by one."""


def writers_of(node: Node, outputs: Outputs) -> list[Run]:
    """See `FrameStep.writers`."""
    topics = node.sink_topics
    is_plain = len(topics) == len(node.children) and all(
        topic.partitioner is None
        and topic.value_serde == node.value_serde
        and not isinstance(topic.key_serde, Converted)
        for topic in topics
    )
    return [outputs.extend_to(topic.name) for topic in topics] if is_plain else []


class BatchWay:
    """The base class of the columnar fast paths, for the messages of a task's only topic."""

    def __init__(
        self, pipeline: Pipeline, plan: BatchPlan, arguments: Mapping[str, Any], usual: Run
    ) -> None:
        """`usual` runs the topic's operator chain, whose `TimeArguments` are `arguments`."""
        self._pipeline = pipeline
        self._plan = plan
        self._usual = usual
        self._topic = plan.source.topic
        operator_chain = plan.source.chain
        self._units = [arguments[name] for name in operator_chain.units]
        self._aheads = {owner: arguments[name] for name, owner in operator_chain.aheads.items()}
        self._sent: dict[str, SentTime] = {
            topic.name: arguments[name] for name, topic in operator_chain.clocks.items()
        }
        self._moves_time = arguments["leads"] or not plan.source.is_repartition

    def _check_times(self, earliest_ms: int, latest_ms: int, written: str | None = None) -> None:
        """Raises ValueError unless they simply move the clock of the input, or of a written topic."""
        floor_ms = max((unit.floor_ms for unit in self._units), default=0)
        is_time = floor_ms <= earliest_ms and latest_ms <= TIMESTAMP_MAX_MS
        if not is_time or self._aheads[written].is_beyond(latest_ms):
            raise ValueError("a time needs a closer look")

    def _count(self, node: Node, record_count: int) -> None:
        self._pipeline.tally.steps[node.name]["records"] += record_count


class FrameWay(BatchWay):
    """The fast path for a step whose user function takes a whole batch as a data frame."""

    def run(self, messages: Sequence[Any]) -> None:
        """Process a batch."""
        pipeline = self._pipeline
        node = self._plan.frame_step
        assert node is not None, self._topic
        step = pipeline.stage_of(node).operator
        assert isinstance(step, FrameStep), node.name
        try:
            frame, latest_ms = self._frame_of(step, messages)
            results = step.call(frame, latest_ms, pipeline.time.stream_time_ms)
        except RegistryError:
            raise
        except Exception:  # The usual way finds the records that fail.
            results = None
        if results is None:
            self._usual(messages)
            return
        self._count(node, len(messages))
        pipeline.time.stream_time_ms = max(pipeline.time.stream_time_ms, latest_ms)
        if results:
            pipeline.forward(node, results)

    def _frame_of(self, step: FrameStep, messages: Sequence[Any]) -> tuple[Any, int]:
        """The messages as a frame, and its latest time. It raises if any record is unusual."""
        from flowlog.streams.frames.columns import bounds_of

        keys, encoded = _keys_and_values(messages)
        if not all(encoded):
            raise ValueError("a value is missing or empty")
        arrays, times = self._arrays_of(step, encoded)
        if times is None:
            times = step.inputs.times_ms([message.timestamp()[1] for message in messages])
        if times.null_count:
            raise ValueError("a time is missing")
        earliest_ms, latest_ms = bounds_of(times)
        self._check_times(earliest_ms, latest_ms)
        return step.inputs.of_arrays(arrays, keys, times, messages, encoded), latest_ms

    def _arrays_of(self, step: FrameStep, encoded: list[Any]) -> tuple[dict[str, Any], Any]:
        """The values' columns, and their times if they have some."""
        inputs = step.inputs
        read = self._topic.timestamp_of
        field = None if read is None else declared_ts(read)
        is_column = field in inputs.values.names
        if (read is None or is_column) and (columns := inputs.values.read(encoded)):
            arrays, built = columns
            if field in built:
                return arrays, inputs.times_ms(times_ms_of(read, built[field]))
            if field is None or isinstance(read, attrgetter):
                return arrays, field and arrays[field]
        values = list(map(strict_form(self._topic.value_serde.decode), encoded))
        return inputs.values.arrays(values), read and inputs.times_ms(list(map(read, values)))


class ColumnWay(BatchWay):
    """The fast path that takes columns through filters and key functions to aggregations and repartitions.

    It first does all that may fail, which changes nothing, and only then applies the effects.
    """

    def run(self, messages: Sequence[Any]) -> None:
        """Process a batch. Deletes, watermarks and partial aggregates go the usual way, and split it."""
        if len(messages) < COLUMN_ROWS_MIN:
            self._usual(messages)
            return
        keys, values = _keys_and_values(messages)
        done = 0
        for piece in self._pieces(keys, values):
            if piece.start:
                self._usual(messages[done : piece.start])
                self._pipeline.process_stages()
            if piece.stop - piece.start == len(messages):  # Copies would cost 5 %.
                is_taken = self._take(messages, keys, values)
            else:
                is_taken = self._take(messages[piece], keys[piece], values[piece])
            done = piece.stop if is_taken else piece.start
        self._usual(messages[done:])

    def _pieces(self, keys: list[Any], values: list[Any]) -> Iterator[slice]:
        """The runs of plain records that are long enough."""
        cuts = [] if all(values) else [index for index, value in enumerate(values) if not value]
        if self._plan.source.is_repartition and not all(keys):
            cuts += [index for index, key in enumerate(keys) if key is None]
        start = 0
        for end in (*sorted(cuts), len(values)):
            if end - start >= COLUMN_ROWS_MIN:
                yield slice(start, end)
            start = end + 1

    def _take(self, messages: Sequence[Any], keys: list[Any], values: list[Any]) -> bool:
        """Process the messages as columns. Returns False if it leaves them to the usual way."""
        try:
            batch = self._batch_of(messages, keys, values)
            effects = list(self._effects(self._plan.steps, batch))
        except Exception:  # The usual way finds the records that fail.
            return False
        if self._moves_time:
            self._pipeline.time.stream_time_ms = batch.clocks[-1]
        for effect in effects:
            effect()
        return True

    def _batch_of(self, messages: Sequence[Any], keys: list[Any], values: list[Any]) -> ColumnBatch:
        plan = self._plan
        now_ms = self._pipeline.time.stream_time_ms
        fields = {} if plan.read is None else plan.read(values)
        if plan.time is None:
            times = [message.timestamp()[1] for message in messages]
        else:
            read = self._topic.timestamp_of
            times = plan.time.call(fields, len(values))
            if type(times[0]) is not int or has_unit(read):
                times = times_ms_of(read, times)
        if self._moves_time:
            clocks, earliest_ms = codec.running_max(times, now_ms)
            self._check_times(earliest_ms, clocks[-1])
        else:
            clocks = [
                _clock_in(headers, now_ms) if (headers := message.headers()) else now_ms
                for message in messages
            ]
        decode = self._topic.value_serde.decode
        return ColumnBatch(messages, keys, values, times, clocks, fields, decode)

    def _effects(self, steps: Sequence[BatchStep], batch: ColumnBatch) -> Iterator[Effect]:
        for step in steps:
            node = step.node
            if isinstance(node, OperatorNode) and (fold := node.group_fold):
                yield self._pipeline.stage_of(node).prepare_groups(batch, fold)
                continue
            assert step.selector is not None, node.name
            if not node.is_by:
                yield partial(self._count, node, len(batch))
            selected = batch.column(step.selector)
            if node.changes_key:
                is_constant = not step.selector.fields
                keys = (
                    _encoded(node, selected[:1]) * len(batch)
                    if is_constant
                    else _encoded(node, selected)
                )
                if step.written is None:
                    yield from self._effects(step.children, replace(batch, keys=keys))
                else:
                    yield self._prepare_send(step, replace(batch, keys=keys))
            elif kept := batch.where(selected):
                yield from self._effects(step.children, kept)

    def _prepare_send(self, step: BatchStep, batch: ColumnBatch) -> Effect:
        """The function that writes records with their new keys to a repartition topic."""
        assert step.written is not None, step.node.name
        topic = step.written.topic.name
        table = step.sole_reader
        sent = self._sent[topic]
        extend = self._pipeline.outputs.extend_to(step.written.destination.name)
        clocks, earliest_ms = codec.running_max(batch.times, sent.time_ms)
        self._check_times(earliest_ms, clocks[-1], topic)
        batch = replace(batch, clocks=clocks)
        saved_count = 0
        combiner = table and table.combiner
        if table and combiner and (combined := self._combine(table, combiner, batch, sent)):
            batch = batch.only(places := sorted(combined))
            state_headers = list(map(combined.get, places))
            headers = [
                state or message.headers()
                for state, message in zip(state_headers, batch.messages, strict=True)
            ]
            values = [
                b"" if state else value
                for state, value in zip(state_headers, batch.values, strict=True)
            ]
            saved_count = len(clocks) - sum(
                combiner.rows_per_partial_aggregate if state else 1 for state in state_headers
            )
        else:
            headers = [message.headers() for message in batch.messages]
            values = batch.values
        if step.written.delay_ms is None and clocks[-1] - earliest_ms > sent.grace_ms:
            for index, lag_ms in enumerate(map(sub, batch.clocks, batch.times)):
                if lag_ms > sent.grace_ms:
                    headers[index] = with_time(headers[index], batch.clocks[index])

        def send() -> None:
            sent.time_ms = clocks[-1]
            rows = zip(batch.keys, values, batch.times, headers, batch.messages, strict=True)
            extend(list(rows))
            if table is not None and saved_count:
                self._count(table, saved_count)

        return send

    def _combine(
        self, table: Node, combiner: Combiner, batch: ColumnBatch, sent: SentTime
    ) -> Mapping[int, Headers | None] | None:
        """See `Combiner.combine`. The table may drop records of erased keys, and those of the future."""
        pipeline = self._pipeline
        if batch.clocks[-1] > pipeline.time.wall_clock():
            return None
        seen = batch.without_keys(pipeline.old_records.erased_keys(table))
        return combiner.combine(seen, tells_lateness=sent.grace_ms != EVERYTHING)


def _clock_in(headers: Headers, now_ms: int) -> int:
    """See `time_in`. Raises ValueError for a record that is too far ahead."""
    if AHEAD_HEADER in headers:
        raise ValueError("a time needs a closer look")
    return time_in(headers, now_ms)[0]


def _keys_and_values(messages: Sequence[Any]) -> tuple[list[Any], list[Any]]:
    columns = codec and codec.keys_and_values(messages)
    return columns or (
        [message.key() for message in messages],
        [message.value() for message in messages],
    )


def _encoded(node: Node, keys: list[Any]) -> list[bytes]:
    """Encode keys.

    Raises whatever the serde raises, and ValueError for None, which the usual way reports.
    """
    assert node.key_serde is not None, node.name
    if not all(keys) and None in keys:
        raise ValueError("a key is missing")
    encode = node.key_serde.encode
    # Each distinct key is encoded once, unless equal keys may have different bytes, as 1 and 1.0 do.
    classes = set(map(type, keys))
    if classes == {tuple}:
        classes = set(map(type, chain.from_iterable(keys)))
    if classes <= {str, int, NoneType} and len(distinct := set(keys)) <= len(keys) // 2:
        encode = dict(zip(distinct, map(encode, distinct), strict=True)).__getitem__
    return list(map(encode, keys))
