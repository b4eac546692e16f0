"""Plans the fast path on which a task processes a batch as columns, and not record by record.

`runtime/steps/batch_ways` runs the plan.

It applies if the records go only to one step on data frames, or if they pass only simple filters
and key functions (see `column_functions`), and end in repartition topics or in steps that have a
`group_fold`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from flowlog.records.native import codec
from flowlog.streams.column_functions import (
    SCALARS,
    WHOLE,
    ColumnFunction,
    Fields,
    column_function,
)
from flowlog.streams.serdes.field_reader import field_reader
from flowlog.streams.serdes.serde import Converted
from flowlog.streams.serdes.typed_json import json_serde, may_hold_datetimes
from flowlog.streams.topology.graph.nodes import Node, OperatorNode, StoreNode
from flowlog.streams.topology.graph.time_readers import declared_ts
from flowlog.streams.topology.graph.walks import leads_to_state
from flowlog.streams.topology.topology import Repartition, Source, SubTopology, Topology

ReadFields = Callable[[list[Any]], Fields]
"""Reads fields from encoded values. It raises unless all values surely fit their type."""


@dataclass(frozen=True, slots=True)
class BatchStep:
    """One step of a columnar plan: a filter, a change of keys or an aggregation.

    selector: see `Node.selector`.
    written: the repartition topic that takes its records.
    sole_reader: the table that reads that topic, if it has a `combiner`.
    """

    node: Node
    selector: ColumnFunction | None = None
    children: Sequence[BatchStep] = ()
    written: Repartition | None = None
    sole_reader: StoreNode | None = None

    def functions(self) -> Iterator[ColumnFunction]:
        """All that it and its children compute from columns."""
        if self.selector is not None:
            yield self.selector
        combiner = self.sole_reader and self.sole_reader.combiner
        if fold := combiner.fold if combiner else self.node.group_fold:
            yield from (fold_input.function for fold_input in fold.inputs)
        for child in self.children:
            yield from child.functions()

    @property
    def makes_partial_aggregates(self) -> bool:
        return self.sole_reader is not None or any(
            child.makes_partial_aggregates for child in self.children
        )


@dataclass(frozen=True, slots=True)
class BatchPlan:
    """The plan by which a task processes a batch as columns.

    It has either a `frame_step` or `steps`. `time` is None if the messages' timestamps count.
    """

    source: Source
    frame_step: OperatorNode | None = None
    steps: Sequence[BatchStep] = ()
    time: ColumnFunction | None = None
    read: ReadFields | None = None

    @property
    def folds_input(self) -> bool:
        """Whether it folds an external topic, if only partially. Only then do large polls pay off."""
        is_folded = any(step.node.folding for step in self.steps) or self.makes_partial_aggregates
        return is_folded and not self.source.is_repartition

    @property
    def makes_partial_aggregates(self) -> bool:
        return any(step.makes_partial_aggregates for step in self.steps)


class _NeedsRecordsError(Exception):
    """The exception that rules out a columnar plan.

    A step, a function or a type needs the records one by one.
    """


def plan_batches(topology: Topology, sub_topology: SubTopology) -> BatchPlan | None:
    """A sub-topology's plan; None if its tasks must take every batch record by record."""
    if len(sub_topology.sources) != 1 or not _is_plain(source := sub_topology.sources[0]):
        return None
    match source.node.children:
        case [step] if step.takes_frames and not source.is_repartition:
            assert isinstance(step, OperatorNode), step.name
            return BatchPlan(source, frame_step=step)
    # A batch is processed in pieces, and no step may wait or look at a table between them.
    has_calls = any(stage.node.concurrency for stage in sub_topology.stages)
    if codec is None or has_calls or source.is_looked_up or not source.moves_time:
        return None
    try:
        return _Planner(topology, sub_topology).plan()
    except _NeedsRecordsError:
        return None


def _is_plain(source: Source) -> bool:
    """Whether its chain only decodes the records before the steps get them."""
    root = source.node
    topic = source.topic
    is_converted = any(
        isinstance(serde, Converted) for serde in (topic.key_serde, topic.value_serde)
    )
    is_special = root.owner or root.is_router or source.route or source.is_partial or is_converted
    return root.decodes_stream and bool(root.children) and not (is_special or root.changes_key)


class _Planner:
    """The planner that makes the `BatchPlan` of one sub-topology."""

    def __init__(self, topology: Topology, sub_topology: SubTopology) -> None:
        self._topology = topology
        [self._source] = sub_topology.sources
        self._serde = self._source.topic.value_serde
        self._writes = {written.node: written for written in sub_topology.writes}

    def plan(self) -> BatchPlan:
        source = self._source
        steps = [self._step(node) for node in source.node.children]
        reader = source.topic.timestamp_of
        time = None if reader is None else self._function(declared_ts(reader))
        # A count alone decodes nothing, so it also takes values that do not fit their type.
        if time is None and not any(step.node.reads_values for step in steps):
            return BatchPlan(source, steps=steps)
        functions = [time, *(function for step in steps for function in step.functions())]
        names = sorted({name for function in functions if function for name in function.fields})
        return BatchPlan(source, steps=steps, time=time, read=_reader(source, names))

    def _step(self, node: Node) -> BatchStep:
        if node.group_fold is not None and not node.window_bytes:
            return BatchStep(node)
        selector = self._function(node.selector)
        written = self._writes.get(node)
        skips_topic = written is None and any(map(leads_to_state, node.children))
        if not node.changes_key or skips_topic:
            return BatchStep(node, selector, [self._step(child) for child in node.children])
        if written is None or self._source.is_repartition:
            raise _NeedsRecordsError
        if written.destination.value_serde != self._serde or not all(
            map(leads_to_state, node.children)
        ):
            raise _NeedsRecordsError
        return BatchStep(node, selector, written=written, sole_reader=self._sole_reader(written))

    def _sole_reader(self, written: Repartition) -> StoreNode | None:
        reader, *others = written.node.children
        table = reader.store
        is_alone = len(self._topology.sub_topology_of(written.topic.name).sources) == 1
        return table if table and table.combiner and is_alone and not others else None

    def _function(self, function: Any) -> ColumnFunction:
        if (on_columns := column_function(function, self._serde.type)) is None:
            raise _NeedsRecordsError
        return on_columns


def _reader(source: Source, names: Sequence[str]) -> ReadFields:
    serde = source.topic.value_serde
    # See `with_round_trips`: a value in a repartition topic may have its time zones as padding.
    may_be_padded = (
        source.is_repartition and serde.format == "json" and may_hold_datetimes(serde.type)
    )
    if may_be_padded:
        serde = json_serde(serde.type)
    if serde.type in SCALARS and serde.format != "other" and set(names) <= {WHOLE}:
        return lambda values: {WHOLE: list(map(serde.decode, values))}
    # A dict, or None, raises for a missing field, where a column has None.
    reader = field_reader(serde, [(name,) for name in names])
    if reader is None or not reader.has_attributes:
        raise _NeedsRecordsError

    def read(values: list[Any]) -> Fields:
        is_padded = may_be_padded and any(value[-1:] == b"\t" for value in values)
        if is_padded or (columns := reader.lists(values)) is None:
            raise ValueError("a value is bad or unusual")
        return dict(zip(names, columns, strict=True))

    return read
