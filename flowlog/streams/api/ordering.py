"""Implements the `Stream` methods that depend on event-time order, such as `in_order` and `distinct`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter, itemgetter
from types import GenericAlias
from typing import TYPE_CHECKING, Any

from flowlog.errors import ConfigError
from flowlog.streams.aggregates.aggregation import (
    Aggregation,
    Column,
    Of,
    ReadyAggregation,
    aggregation_of,
)
from flowlog.streams.aggregates.sequences import AllRows, FirstOfEachId, Lag, LastRows, Range
from flowlog.streams.durations import Duration, to_ms, to_text
from flowlog.streams.functions.signatures import read_function
from flowlog.streams.on_error import OnError
from flowlog.streams.on_error import checked as checked_policy
from flowlog.streams.operators.steps.state_maps import ENTRY_KEYS
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.round_trip import with_round_trips
from flowlog.streams.serdes.serde import BYTES, STR, Serde
from flowlog.streams.serdes.typed_json import is_dict
from flowlog.streams.topology.graph import wiring
from flowlog.streams.topology.graph.names import checked_name
from flowlog.streams.topology.graph.nodes import FoldNode, Node, StateMapNode
from flowlog.streams.topology.graph.nodes.ordering import (
    DeletesNode,
    LatestNode,
    SequenceNode,
    SorterNode,
    Ties,
)

from .decorators import add_latest, known_value_serde, late_topic
from .selectors import Selector, check_field, function_of
from .stream import StreamLike, Topic

if TYPE_CHECKING:
    from .app_core import AppCore


@dataclass(frozen=True, slots=True)
class Ordered:
    """A builder of the steps that depend on event-time order.

    It adds those of `in_order`, `distinct`, `lag`, `rolling` or `count_windows` to a stream.

    Its fields are the stream, and the options that these methods share.
    """

    app: AppCore
    parent: Node
    name: str
    grace: Duration | None
    late: str | Topic[Any, Any] | None
    idle_close: Duration | None
    ties: Selector | None
    on_error: OnError | None

    def __post_init__(self) -> None:
        checked_name(self.name, "step")
        if self.on_error is not None:
            checked_policy(self.on_error)

    def in_order(self) -> Node:
        return self._sorter(self.name, takes_deletes=True)

    def distinct(self, id_of: Selector | None, within: Duration | None) -> Node:
        serde = self._serde
        within_ms = None if within is None else to_ms(within)
        if not (id_of is None or isinstance(id_of, str)):
            id_of = function_of(id_of, serde)
        whole = dict if is_dict(serde.type) else serde.encode  # A dict's order must not count.
        logic = FirstOfEachId(whole if id_of is None else _reader(id_of, serde), within_ms)
        facts = [wiring.IdsIn(id_of)] if isinstance(id_of, str) else []
        return self._step("distinct", logic.step, serde, facts, [id_of], ttl_ms=within_ms)

    def lag(self, distance: int) -> Node:
        _check_count("lag", distance)
        kind = self._serde.type
        row = self._serde.row_type
        serde = _pair_serde(kind, kind | None, row and (row, row | None))
        logic = Lag(distance, with_round_trips(self._serde, "value", self.name, keeps_shapes=True))
        return self._step("lag", logic.step, serde, [wiring.Lag(distance)], [])

    def rolling(
        self, agg: Aggregation[Any] | Column, over: Duration | None, rows: int | str | None
    ) -> Node:
        if over is not None and rows is not None:
            raise ConfigError(f"{self.name}: give over= or rows=, not both")
        ready, states = self._aggregation(agg)
        results = ready.result_serde.row_type or ready.result_serde.type
        row = self._serde.row_type
        serde = _pair_serde(self._serde.type, results, row and (row, results))
        if rows is None:
            length_ms = None if over is None else to_ms(over)
            frame = (
                wiring.OverAllTimes()
                if length_ms is None
                else wiring.OverDuration(to_text(length_ms))
            )
            span = Range(ready, states, length_ms)
            step = span.step_without_limit if length_ms is None else span.step
            facts = [frame, wiring.Named(ready.state_serde.name)]
            return self._step(
                "rolling", step, serde, facts, _inputs(agg), ttl_ms=length_ms, takes_peers=True
            )
        logic: AllRows | LastRows = AllRows(ready, states)
        if rows != "all":
            logic = LastRows(ready, states, _check_count("rows", rows))
        return self._step(
            "rolling",
            logic.step,
            serde,
            [wiring.OverRows(rows), wiring.Named(ready.state_serde.name)],
            _inputs(agg),
        )

    def count_windows(self, size: int, agg: Aggregation[Any] | Column, every: int | None) -> Node:
        _check_count("size", size)
        every = size if every is None else _check_count("every", every)
        ready, states = self._aggregation(agg)
        logic: AllRows | LastRows = AllRows(ready, states, size)
        if every != size:
            logic = LastRows(ready, states, size, every)
        facts = [wiring.CountWindows(size, every), wiring.Named(ready.state_serde.name)]
        return self._step("count windows", logic.step, ready.result_serde, facts, _inputs(agg))

    @property
    def _serde(self) -> Serde[Any]:
        return known_value_serde(self.parent)

    def _aggregation(self, agg: Aggregation[Any] | Column) -> tuple[ReadyAggregation, Serde[Any]]:
        """The aggregation for the stream's values, and the serde that stores its states."""
        ready = aggregation_of(agg).for_values(self._serde.type, row_type=self._serde.row_type)
        return ready, with_round_trips(ready.state_serde, "state", self.name)

    def _sorter(self, name: str, *, takes_deletes: bool = False) -> Node:
        parent = self.parent
        node = SorterNode(
            name=name,
            key_serde=parent.key_serde or STR,
            value_serde=self._serde,
            state_key_serde=parent.key_serde or STR,
            state_serde=self._serde,
            wait_ms=to_ms(self.grace or 0),
            ties=_ties(self.ties or ("arrival" if _keeps_order(parent) else None), self._serde),
            late_topic=late_topic(self.app, parent, self.late),
            idle_close_ms=None if self.idle_close is None else to_ms(self.idle_close),
            on_error=self.on_error,
            takes_deletes=takes_deletes,
        )
        parent.add(node)
        return node

    def _sorted(self) -> Node:
        """The parent, or a new sorter behind it."""
        if (sorter := self.parent.sorted_by) is None:
            return self._sorter(f"{self.name}-sorted")
        for option in "late", "idle_close", "ties":
            if getattr(self, option) is not None:
                raise ConfigError(
                    f"{self.name}: {sorter.name} has sorted its input, so {option}= has no effect",
                    hint=f"give {option}= to that step",
                )
        return self.parent

    def _step(
        self,
        method: str,
        function: Callable[..., Any],
        results: Serde[Any] | None,
        facts: Sequence[wiring.Fact],
        given: list[Of | None],
        *,
        ttl_ms: int | None = None,
        takes_peers: bool = False,
    ) -> Node:
        read = read_function(function)
        parent = self._sorted()
        maps = {
            name: StateMapNode(
                name=f"{self.name}-{name}",
                state_key_serde=parent.key_serde or STR,
                entry_key_serde=ENTRY_KEYS[key_type],
                state_serde=serde_for(value_type),
                ttl_ms=ttl_ms,
            )
            for name, (key_type, value_type) in read.map_types.items()
        }
        node = SequenceNode(
            name=self.name,
            key_serde=parent.key_serde or STR,
            value_serde=results,
            state_key_serde=parent.key_serde or STR,
            state_serde=BYTES,
            on_error=self.on_error,
            function=read,
            maps=maps,
            ttl_ms=ttl_ms,
            method=method,
            own_wiring=tuple(facts),
            given=tuple(given),
            takes_peers=takes_peers,
        )
        parent.add(node)
        return node


def add_latest_by_time(
    app: AppCore, source: StreamLike[Any, Any], name: str, ties: Selector | None
) -> FoldNode:
    """Add a table of each key's latest value by event time."""
    order = _ties(ties, known_value_serde(source._as_node()))

    def kind(**fields: Any) -> LatestNode:
        return LatestNode(**fields, ties=order, deletes=DeletesNode(name=f"{name}-deletes"))

    return add_latest(app, source, name, kind)


def _keeps_order(node: Node) -> bool:
    """Whether a sorter has settled the order of equal times, although a function may have set other times."""
    if node.sorted_by or node.changes_key or len(node.parents) != 1:
        return node.sorted_by is not None
    return _keeps_order(node.parents[0])


def _inputs(agg: Aggregation[Any] | Column) -> list[Of | None]:
    return [column.of for column in aggregation_of(agg).columns.values()]


def _ties(ties: Selector | None, serde: Serde[Any]) -> Ties:
    if ties is None:
        return "value"
    return "arrival" if ties == "arrival" else _reader(ties, serde)


def _reader(of: Selector, serde: Serde[Any]) -> Callable[[Any], Any]:
    if not isinstance(of, str):
        return function_of(of, serde)
    check_field(of, serde)
    return itemgetter(of) if is_dict(serde.type) else attrgetter(of)


def _check_count(option: str, count: object) -> int:
    if type(count) is not int or count < 1:
        raise ConfigError(f"{option}: {count!r} is not a number of records", hint="1 or more")
    return count


def _pair_serde(first: Any, second: Any, rows: tuple[Any, Any] | None) -> Serde[Any] | None:
    """The serde of a pair; None if JSON cannot hold such pairs. A function can still take them.

    `rows`: the two `Serde.row_type`s, if they say more.
    """
    try:
        serde = serde_for(GenericAlias(tuple, (first, second)))
    except ConfigError:
        return None
    return serde if rows is None else replace(serde, row_type=GenericAlias(tuple, rows))
