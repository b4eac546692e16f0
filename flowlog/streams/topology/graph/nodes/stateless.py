"""The graph nodes of stateless steps: map, filter, merge, change of key, and writing to a topic.

`fuse` generates their code. A `MapNode` whose function runs concurrently buffers its rows in a stage.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from flowlog.streams.column_functions import fields_read
from flowlog.streams.functions.signatures import Form, Function
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.topics import Topic

from .base import Node, StoreNode
from .calling import CallingNode
from .facts import CodeFacts, KeyingFacts, TimeFacts
from .sources import GlobalTableNode, source_topics

_KINDS: Final = {Form.PLAIN: "map", Form.GENERATOR: "flat-map", Form.COROUTINE: "async map"}


@dataclass(eq=False, kw_only=True)
class MapNode(CallingNode):
    """A stateless step that calls a function per record.

    table: the function also gets the value that the record's key has there.
    history: the earlier rows of that table, where the compiler finds that they are needed.
    global_table: like `table`, for a global table; `global_key` returns the encoded key.
    is_as_of: it gets the global table's row as of the record's time; without `global_key`, all rows.
    is_inner: records without such a value are left out.
    keeps_order: its function is known to set no key and no time.
    backdates_ms: its function is known to date a result up to so much before its input.
    """

    input_key_serde: Serde[Any] | None
    table: StoreNode | None = None
    history: StoreNode | None = None
    global_table: GlobalTableNode | None = None
    global_key: Callable[[Any], bytes | None] | None = None
    is_as_of: bool = False
    is_inner: bool = False
    keeps_order: bool = False
    backdates_ms: int = 0

    takes_replays = skips_deletes = True

    @property
    def time(self) -> TimeFacts:
        return TimeFacts(backdates_ms=self.backdates_ms)

    @property
    def sorted_by(self) -> Node | None:
        return self.parents[0].sorted_by if self.keeps_order else None

    @property
    def kind(self) -> str:
        if self.options.batch is not None:
            return "batch map"
        return _KINDS[self.function.form] if self.table is None else "join"

    @property
    def buffers(self) -> bool:
        return self.uses_pool

    @property
    def reuses_results(self) -> bool:
        return super().reuses_results or self.options.batch is not None

    @property
    def senders(self) -> list[Callable[..., Any]]:
        return super().senders if self.options.batch is None else [self.function.call]

    @property
    def given_key_serde(self) -> Serde[Any] | None:
        return self.input_key_serde

    @property
    def tables_read(self) -> tuple[StoreNode, ...]:
        return () if self.table is None else (self.table,)

    @property
    def global_table_read(self) -> Node | None:
        return self.global_table

    @property
    def history_read(self) -> StoreNode | None:
        return self.history

    @property
    def right_side(self) -> Node | None:
        return self.table

    @property
    def record_function(self) -> Function:
        return self.function

    @property
    def code(self) -> CodeFacts:
        others = {f"the on= of {self.name}": self.global_key} if self.global_key else {}
        return super().code._replace(others=others)

    @property
    def used_fields(self) -> set[str] | None:
        is_plain = not (self.buffers or self.global_key or self.function.resources)
        return fields_read(self.function.call) if is_plain else None

    @property
    def passes_on(self) -> bool:
        return self.function.form is not Form.GENERATOR

    @property
    def emits_latest_rows(self) -> bool:
        is_plain = self.passes_on and not (self.changes_key or self.buffers)
        return is_plain and self.parents[0].emits_latest_rows

    @property
    def runs_ahead(self) -> bool:
        is_join = self.table is not None or self.global_table is not None
        return not is_join and (
            self.buffers or (self.passes_on and not self.function.takes_context)
        )


@dataclass(eq=False, kw_only=True)
class FilterNode(Node):
    """A step that emits only the records for whose value its function is true."""

    function: Callable[[Any], Any]

    kind = replay_role = "filter"
    is_filter = keeps_values = passes_on = takes_replays = skips_deletes = True
    has_own_name = False

    @property
    def code(self) -> CodeFacts:
        return CodeFacts(self.function)

    @property
    def sorted_by(self) -> Node | None:
        return self.parents[0].sorted_by

    @property
    def emits_latest_rows(self) -> bool:
        return self.parents[0].emits_latest_rows

    @property
    def selector(self) -> Callable[[Any], Any] | None:
        return self.function

    @property
    def used_fields(self) -> set[str] | None:
        return fields_read(self.function)

    def preview(self, key: Any, value: Any) -> tuple[Any, bool, Any]:
        is_kept = bool(self.function(value))
        return is_kept, is_kept, key


@dataclass(eq=False, kw_only=True)
class OutboxNode(Node):
    """A step that passes an aggregate's events to the task of an async step; see `passes/outboxes.py`."""

    kind = "outbox"
    is_outbox = keeps_values = passes_on = True

    @property
    def used_fields(self) -> set[str] | None:
        return set()


@dataclass(eq=False, kw_only=True)
class MergeNode(Node):
    """A step that merges the records of several steps into one stream."""

    kind = "merge"
    is_merge = keeps_values = True
    has_own_name = False

    @property
    def used_fields(self) -> set[str] | None:
        return set()

    @property
    def keeps_records_whole(self) -> bool:
        """A record that takes two of its branches gives two results."""
        topics = [topic for parent in self.parents for topic in source_topics(parent)]
        return self.in_view is None and len(set(topics)) == len(topics)


@dataclass(eq=False, kw_only=True)
class KeyNode(Node):
    """A step that gives records a new key.

    Without a function they keep theirs, and are only repartitioned.

    moves_to_window_start: its records are windows, and get their start as their time.
    key_fields: the fields that `key_of` reads, if its code does not show them; see `origins_of`.
    """

    key_of: Callable[[Any], Any] | None
    partitions: int | None = None
    moves_to_window_start: bool = False
    key_fields: str = ""

    replay_role = "key"
    changes_key = keeps_values = passes_on = takes_replays = skips_deletes = True

    @property
    def code(self) -> CodeFacts:
        return CodeFacts(key_of=self.key_of)

    @property
    def keying(self) -> KeyingFacts:
        return KeyingFacts("records", self.partitions, self.key_of is None, self.key_fields)

    @property
    def kind(self) -> str:
        return "repartition" if self.key_of is None else "group by"

    @property
    def selector(self) -> Callable[[Any], Any] | None:
        return self.key_of

    @property
    def used_fields(self) -> set[str] | None:
        return set() if self.key_of is None else fields_read(self.key_of)

    def preview(self, key: Any, value: Any) -> tuple[Any, bool, Any]:
        if self.key_of is None or self.key_serde is None:
            return UNSET, True, key
        key = self.key_of(value)
        return key, key is not None, None if key is None else self.key_serde.encode(key)


@dataclass(eq=False, kw_only=True)
class SinkNode(Node):
    """A step that writes its records to a topic.

    backfill: if it is added to an app that has run, it first gets the earlier results.
    """

    topic: Topic[Any, Any]
    backfill: bool = False

    kind = "sink"
    has_own_name = False
    feeds_table_sink = False
    """Whether only a table's sink reads the topic, and so the app may add headers of its own."""

    @property
    def written_topic(self) -> Topic[Any, Any]:
        return self.topic
