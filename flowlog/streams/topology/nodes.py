"""The steps of an app as the user wrote them: a graph, before it is cut into tasks."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from flowlog.streams.aggregates import ReadyAggregation
from flowlog.streams.on_error import OnError
from flowlog.streams.operators.foreign_key_join import result_key, result_of
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.serde import BYTES, Serde
from flowlog.streams.serdes.shapes import without_shape
from flowlog.streams.state.entry import unpack_value
from flowlog.streams.windows.emit import ON_UPDATE, Emit, When
from flowlog.streams.windows.kinds import WindowKind

from .functions import Function
from .topics import Topic

How = Literal["inner", "left", "outer"]


CONCURRENCY: Final = 16


@dataclass(eq=False, kw_only=True)
class Node:
    """One step; what it emits has keys and values of these serdes (None: not known)."""

    name: str
    key_serde: Serde[Any] | None
    value_serde: Serde[Any] | None
    parents: list[Node] = field(default_factory=list)
    children: list[Node] = field(default_factory=list)
    on_error: OnError | None = None
    takes_deletes: bool = False
    """Whether its function is called with None for a record without a value."""

    def add(self, child: Node) -> None:
        """Add a downstream step."""
        self.children.append(child)
        child.parents.append(self)


@dataclass(eq=False, kw_only=True)
class SourceNode(Node):
    """Reads a topic."""

    topic: Topic[Any, Any]


@dataclass(eq=False, kw_only=True)
class MapNode(Node):
    """Calls a function per record.

    table: the function also gets the value that the record's key has there.
    history: the earlier rows of that table, where the compiler finds that they are needed.
    global_table: like `table`, for a global table; `global_key` returns the encoded key.
    is_inner: records without such a value are left out.
    """

    function: Function
    input_key_serde: Serde[Any] | None
    concurrency: int = CONCURRENCY
    ordered: str = "key"
    table: StoreNode | None = None
    history: HistoryNode | None = None
    global_table: GlobalTableNode | None = None
    global_key: Callable[[Any], bytes | None] | None = None
    is_inner: bool = False


@dataclass(eq=False, kw_only=True)
class GlobalTableNode(Node):
    """Keeps the latest value of each key of a whole topic in every worker."""

    topic: Topic[Any, Any]


@dataclass(eq=False, kw_only=True)
class FilterNode(Node):
    """Emits the records for whose value the function is true."""

    function: Callable[[Any], Any]


@dataclass(eq=False, kw_only=True)
class MergeNode(Node):
    """Emits the records of several steps."""


@dataclass(eq=False, kw_only=True)
class KeyNode(Node):
    """Gives records a new key; without a function they keep theirs and are only repartitioned."""

    key_of: Callable[[Any], Any] | None
    partitions: int | None = None


@dataclass(eq=False, kw_only=True)
class TableKeyNode(Node):
    """Groups the rows of a table by a new key, emitting both the old and the new row."""

    key_of: Callable[[Any], Any]
    row_serde: Serde[Any]
    partitions: int | None = None


@dataclass(eq=False, kw_only=True)
class SinkNode(Node):
    """Writes a topic."""

    topic: Topic[Any, Any]


@dataclass(eq=False, kw_only=True)
class StoreNode(Node):
    """A step with a store of its own; `name` is the store's.

    state_key_serde: of the keys in the store, where `key_serde` may be windowed.
    schedule: a second store, for the step's timers or the updates that it holds back.
    """

    state_key_serde: Serde[Any]
    state_serde: Serde[Any]
    schedule: ScheduleNode | None = None

    @property
    def is_table(self) -> bool:
        """Whether the store can be queried by key; otherwise it is private to the step."""
        return True

    @property
    def side_stores(self) -> list[SideStoreNode]:
        """The step's other stores."""
        return [] if self.schedule is None else [self.schedule]

    @property
    def result_serde(self) -> Serde[Any]:
        """The serde of the values that readers see, which may be derived from the state."""
        return self.state_serde

    def result_of(self, state: bytes) -> bytes:
        """Convert a stored state to the encoded value that readers see."""
        return without_shape(state) if self.may_have_shapes else state

    @property
    def may_have_shapes(self) -> bool:
        """Whether its stored states may be more than their JSON; see `shapes`."""
        return self.state_serde.name.startswith("json:")

    def stored_key(self, key: bytes) -> bytes:
        """The store key for a key or a key prefix."""
        return key

    def stored_value(self, stored: bytes) -> tuple[int, bytes]:
        """Split a stored value into its timestamp in ms and the value that readers see."""
        timestamp_ms, state = unpack_value(stored)
        return timestamp_ms, self.result_of(state)


@dataclass(eq=False, kw_only=True)
class SideStoreNode(StoreNode):
    """One more store of another step; it is no part of the graph."""

    key_serde: Serde[Any] | None = None
    value_serde: Serde[Any] | None = None
    state_key_serde: Serde[Any] = BYTES
    state_serde: Serde[Any] = BYTES

    @property
    def is_table(self) -> bool:
        return False


@dataclass(eq=False, kw_only=True)
class ScheduleNode(SideStoreNode):
    """Keeps timers, or updates that are held back."""


@dataclass(eq=False, kw_only=True)
class StateMapNode(SideStoreNode):
    """Keeps an `fl.StateMap`; `state_serde` is that of its values."""

    entry_key_serde: Serde[Any]


@dataclass(eq=False, kw_only=True)
class TableSourceNode(StoreNode):
    """Keeps the latest value of each key of a topic.

    emits_each_row: at once, and not each changed key at the commit; see `lookups`.
    """

    topic: Topic[Any, Any]
    emits_each_row: bool = False

    @property
    def as_of_joins(self) -> list[Node]:
        """The joins that get every record of the topic, and not only the last one of a commit."""
        return [child for child in self.children if isinstance(child, AsOfJoinNode)]


@dataclass(eq=False, kw_only=True)
class FoldNode(StoreNode):
    """Folds values into a state per key, or per key and window.

    aggregation: the `fl.agg` to fold with, in place of a user function.
    merge: the user's function that merges two states; sessions need it.
    late_topic: where records for closed windows go; None: dropped and counted.
    idle_close_ms: close all windows after so long without records; None: never.
    ttl_ms: keys expire after this long without a change; None: never.
    folds_rows: the input is a table's rows, which may be retracted; `undo` subtracts them.
    row_window: its rows are the windows of its parent, and expire with them.
    """

    input_value_serde: Serde[Any] | None
    function: Callable[..., Any] | None
    init: Callable[[], Any]
    takes_context: bool = False
    aggregation: ReadyAggregation | None = None
    merge: Callable[[Any, Any], Any] | None = None
    window: WindowKind | None = None
    emit: Emit = ON_UPDATE
    late_topic: Topic[Any, Any] | None = None
    idle_close_ms: int | None = None
    ttl_ms: int | None = None
    folds_rows: bool = False
    undo: Callable[..., Any] | None = None
    undo_takes_context: bool = False
    row_window: WindowKind | None = None

    @property
    def is_count(self) -> bool:
        """Whether it only counts records, and so needs no value."""
        return self.function is None and self.aggregation is None and not self.folds_rows

    @property
    def emits_on_close(self) -> bool:
        """Whether windows are emitted once, when they close."""
        return self.emit.when is When.CLOSE

    @property
    def result_serde(self) -> Serde[Any]:
        return self.state_serde if self.aggregation is None else self.aggregation.result_serde

    def result_of(self, state: bytes) -> bytes:
        if self.aggregation is None:
            return super().result_of(state)
        value = self.aggregation.result(self.state_serde.decode(state))
        return self.aggregation.result_serde.encode(value)


@dataclass(eq=False, kw_only=True)
class StatefulNode(StoreNode):
    """Calls a function per record, which may read and change the state of the record's key.

    timers, wall_timers: by name, the functions that its timers call.
    wall_schedule: the store of its wall-clock timers.
    maps: the stores of its `fl.StateMap` parameters, by their names.
    """

    function: Function
    timers: dict[str, Function] = field(default_factory=dict)
    wall_timers: dict[str, Function] = field(default_factory=dict)
    wall_schedule: ScheduleNode | None = None
    maps: dict[str, StateMapNode] = field(default_factory=dict)

    @property
    def is_table(self) -> bool:
        return self.function.state_type is not UNSET

    @property
    def side_stores(self) -> list[SideStoreNode]:
        return [*filter(None, (self.schedule, self.wall_schedule)), *self.maps.values()]


@dataclass(eq=False, kw_only=True)
class HistoryNode(StoreNode):
    """Keeps the earlier rows of a table; see `loops`."""

    table: StoreNode

    @property
    def is_table(self) -> bool:
        return False


@dataclass(eq=False, kw_only=True)
class JoinInputNode(Node):
    """One side of a join; its only child is the join."""

    side: int


@dataclass(eq=False, kw_only=True)
class StreamJoinNode(StoreNode):
    """Pairs records of two streams that have the same key and lie close enough in time.

    before_ms, after_ms: the right record's time lies in [left - before, left + after].
    """

    function: Function
    side_serdes: tuple[Serde[Any], Serde[Any]]
    how: How
    before_ms: int
    after_ms: int
    grace_ms: int
    late_topic: Topic[Any, Any] | None = None
    idle_close_ms: int | None = None

    @property
    def is_table(self) -> bool:
        return False


@dataclass(eq=False, kw_only=True)
class AsOfJoinNode(StreamJoinNode):
    """Pairs a record with the last record before it in a table's topic.

    The table is its parent, without a `JoinInputNode`.
    """

    history_ms: int
    before_ms: int = 0
    after_ms: int = 0


@dataclass(eq=False, kw_only=True)
class SubscribeNode(Node):
    """Sends the rows of a table to the partition of another table's row that they refer to."""

    key_of: Callable[[Any], Any]
    foreign_key: Callable[[Any], bytes | None]
    key_field: str | None = None
    row_serde: Serde[Any]


@dataclass(eq=False, kw_only=True)
class SubscriptionsNode(StoreNode):
    """Keeps which rows refer to which row of `table`, and answers each when either changes."""

    function: Callable[[Any, Any], Any]
    row_serde: Serde[Any]
    joined_serde: Serde[Any]
    table: StoreNode
    is_inner: bool

    @property
    def is_table(self) -> bool:
        return False


@dataclass(eq=False, kw_only=True)
class ForeignKeyJoinNode(StoreNode):
    """The joined table: the newest answer for each row."""

    def stored_key(self, key: bytes) -> bytes:
        return result_key(key)

    def stored_value(self, stored: bytes) -> tuple[int, bytes]:
        return result_of(stored)


@dataclass(eq=False, kw_only=True)
class TableJoinNode(StoreNode):
    """A table computed from the rows that two tables have for a key."""

    function: Callable[[Any, Any], Any]
    tables: tuple[StoreNode, StoreNode]
    how: How


FunctionNode = MapNode | StatefulNode | StreamJoinNode
"""Steps that emit what the user's function returns."""

UserStateNode = FoldNode | StatefulNode | StateMapNode
"""Stores whose values are of a type that the user chose, and may change."""


def connect_join(join: StreamJoinNode | TableJoinNode, *inputs: Node) -> None:
    """Connect a join to its left and right inputs."""
    for side, parent in enumerate(inputs):
        node = JoinInputNode(
            name=join.name,
            key_serde=parent.key_serde,
            value_serde=parent.value_serde,
            side=side,
        )
        parent.add(node)
        node.add(join)


def expiring_tables(table: Node) -> list[FoldNode]:
    """The tables with a `ttl` that are read when a key is looked up in this one."""
    if isinstance(table, TableJoinNode):
        return [found for side in table.tables for found in expiring_tables(side)]
    return [table] if isinstance(table, FoldNode) and table.ttl_ms is not None else []


def window_of_rows(table: Node) -> WindowKind | None:
    """The kind of windows, if the table's rows are windows: see `WindowedTable.to_table`."""
    if isinstance(table, TableJoinNode):
        return window_of_rows(table.tables[0])
    return table.row_window if isinstance(table, FoldNode) else None


def tables_read(node: Node) -> tuple[StoreNode, ...]:
    """The tables that a step looks values up in."""
    if isinstance(node, MapNode) and node.table is not None:
        return (node.table,)
    if isinstance(node, TableJoinNode):
        return node.tables
    if isinstance(node, SubscriptionsNode):
        return (node.table,)
    return ()


def source_topics(node: Node) -> list[str]:
    """The topics that a step gets its records from, however far away."""
    if isinstance(node, SourceNode | TableSourceNode):
        return [node.topic.name]
    return list(dict.fromkeys(name for parent in node.parents for name in source_topics(parent)))
