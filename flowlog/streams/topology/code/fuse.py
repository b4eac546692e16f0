"""Generates Python code that fuses consecutive steps into one function, an operator chain.

That is a loop over a batch of records, with the calls of the user's functions in its body.

The source text is our own template; user code appears in it only as calls of functions that are
passed in as parameters. A value is decoded only if a step reads it, and unchanged bytes are passed
through.

Each kind of step without a store has its own lines here, so only this file asks for a step's class.
All operators share theirs.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence, Set
from dataclasses import replace
from functools import partial
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.streams.errors import TopologyError
from flowlog.streams.functions.signatures import Form
from flowlog.streams.operators.event_sourcing.command_records import CAUSE, is_replayed
from flowlog.streams.operators.partial_aggregates import is_partial_aggregate
from flowlog.streams.progress.watermarks import with_time
from flowlog.streams.records import TIMESTAMP_MAX_MS, UNSET, Rec, Tombstone
from flowlog.streams.serdes.arrays import with_arrays_as_lists
from flowlog.streams.serdes.copying import copy_value
from flowlog.streams.serdes.serde import BYTES, STR, Converted, Serde, plain_of, rewriter_of
from flowlog.streams.serdes.shapes import without_padding
from flowlog.streams.serdes.stand_ins import partial_decoder
from flowlog.streams.serdes.typed_json import strict_form
from flowlog.streams.serdes.windowed import START_BYTES
from flowlog.streams.topology.analysis.delays import (
    gets_ahead,
    is_guarded,
    may_backdate,
    output_delay_ms,
)
from flowlog.streams.topology.analysis.deletes import (
    cut_off_from_deletes,
    is_delete,
    keeps_deletes,
    past_merges,
    sends_deletes,
    with_delete,
)
from flowlog.streams.topology.analysis.rekeying import grace_behind_ms
from flowlog.streams.topology.analysis.used_fields import Repartitions, used_fields
from flowlog.streams.topology.graph.function_checks import require_result_class
from flowlog.streams.topology.graph.nodes import (
    AsOfJoinNode,
    FilterNode,
    JoinInputNode,
    KeyNode,
    MapNode,
    MergeNode,
    Node,
    OperatorNode,
    OutboxNode,
    SinkNode,
    SourceNode,
    SubscribeNode,
    TableKeyNode,
    TableSourceNode,
)
from flowlog.streams.topology.graph.nodes.changes import ChangeStepNode
from flowlog.streams.topology.graph.sink_rows import migrated_headers
from flowlog.streams.topology.graph.table_rows import regrouper, subscriber
from flowlog.streams.topology.graph.topics import Topic, carrier_of, subclass_watch
from flowlog.streams.topology.graph.walks import (
    filtered_aggregate,
    follows_aggregate,
    has_state,
    leads_to_state,
)
from flowlog.streams.topology.operator_chain import UNREAD, InputNames, OperatorChain
from flowlog.streams.windows.kinds import HoppingWindow

from .time_code import TimeWriter
from .writer import Cursor

log: Final = logging.getLogger("flowlog.streams.tasks")

_GLOBALS: Final = {
    "Rec": Rec,
    "Tombstone": Tombstone,
    "UNSET": UNSET,
    "TIMESTAMP_MAX_MS": TIMESTAMP_MAX_MS,
    "with_time": with_time,
}
_SKIPS_DELETES: Final = (
    "%s skips deletes, so %s does not get them; use a step whose value may be None"
)
_DELETES_OLD_KEY: Final = (
    "%s sets keys, but its fl.Tombstone deletes the key that the record came with; name the key:"
    " fl.rec(None, key=...)"
)
_FAIL_WITH_ROW: Final = "fail(error, message, (key, value, time))"


class Fuser(TimeWriter):
    """The code generator for one operator chain: consecutive steps that are fused into one function."""

    skips_old_events = True
    """Whether an aggregate's replayed events go only to the branches with state."""

    def __init__(
        self,
        name: str,
        repartitions: Repartitions,
        *,
        has_watermarks: bool = False,
        shares_time: bool = False,
    ) -> None:
        """Start with no code.

        Args:
            has_watermarks: among the task's inputs are repartition topics, whose watermarks move its time.
            shares_time: see `SubTopology.shares_time`; `has_watermarks` implies it.
        """
        super().__init__(name, _GLOBALS)
        self._has_watermarks = has_watermarks
        self._shares_time = shares_time or has_watermarks
        self._repartitions = repartitions
        self._buffered: set[str | None] = set()
        """The variables whose values an aggregate has buffered, to read them after the batch."""
        self._fail = "fail(error, message)"
        """The statement that reports a step's exception."""
        self._late_at = "stream_time"
        """The variable with the stream time that decides whether a record is late."""
        self._joined_at = "stream_time"
        """Like `_late_at`, for joins, which use only the task's time."""
        self._has_rows = False
        """Whether the records are a table's updates, which must never be left out."""

    def fuse_source(
        self,
        source: SourceNode | TableSourceNode,
        *,
        is_repartition: bool = False,
        moves_time: bool = True,
        route: str = "",
    ) -> OperatorChain:
        """`run(messages, stream_time) -> stream_time` over messages of one partition.

        `is_repartition`: among the messages are watermarks, which have no key.
        `moves_time`: whether its timestamps move stream time.
        `route`: the messages are those of this routed topic's `RoutedInput`, with its watermarks.
        """
        has_own_clock = self._shares_time and moves_time and not (is_repartition or route)
        topic = source.topic
        self._step = source
        self._input = UNREAD
        self._open("def run(messages, stream_time):")
        if has_own_clock:  # See `InputClock`.
            self._line("latest, cap = own_clock.time_ms, own_clock.cap_ms")
        self._loop("for message in messages:")
        self._open("try:")
        cursor = Cursor(
            None, "raw", topic.value_serde, "key", topic.key_serde, "time", "headers", "message"
        )
        self._line("raw = message.value()")
        self._line("key = message.key()")
        self._is_routed = bool(route)
        if is_repartition or route:
            self._open("if key is None" + f" and message.topic() == {route!r}" * bool(route) + ":")
            self._line("stream_time = moved(message, stream_time)")
            self._line("continue")
            self._close()
        cursor = self._rewrite(cursor)
        has_times = is_repartition and grace_behind_ms(source) is not None
        clock = "latest" if has_own_clock else "stream_time"
        moved = clock if moves_time else None
        if isinstance(source, TableSourceNode):
            self._source_time(cursor, moved)
            append = self._stage(source)
            self._line(f"{append}((key, raw, time, message, stream_time))")
            self._versions(source, cursor)
        else:
            has_deletes = is_repartition and sends_deletes(source)
            if is_repartition:
                self._partial_aggregate(source, cursor, moved, has_times=has_times)
            if has_deletes:
                self._constants["is_delete"] = is_delete
            self._open("if raw is None" + " and not is_delete(message)" * has_deletes + ":")
            if is_repartition:
                self._line("dropped(message)")
            else:
                self._delete(source, cursor, moved)
                self._input = UNREAD  # What was done with a delete was not done with a value.
            self._line("continue")
            self._close()
            if has_deletes:
                cursor = self._decode_or_delete(cursor)
            elif topic.timestamp_of is not None or self._reads_value(source, cursor.serde):
                used = used_fields(source, _known(cursor.serde, source), self._repartitions)
                cursor = self._decode(
                    cursor, used, is_stored=any(child.is_side for child in source.children)
                )
            cursor = self._source_time(
                cursor, moved, source, condition="leads and " * is_repartition
            )
            self._line("headers = message.headers()")
            if has_deletes:
                self._line("if raw is None: headers = headers[1:] or None")
            if is_repartition:
                cursor = self._read_ahead_mark(source, cursor)
            if has_times:
                self._late_at = "late_at"
                self._line("late_at = stream_time")
                self._open("if headers:")
                self._line("late_at, headers = time_in(headers, stream_time)")
                self._close()
            if is_repartition and any(map(follows_aggregate, source.children)):
                kept = f"[header for header in headers if header[0] != {CAUSE!r}]"
                self._line(f"if headers: headers = {kept} or None")
            if route and (grace_ms := grace_behind_ms(source)) is not None:
                self._late_at = "late_at"  # What was late in its partition of the input stays late.
                self._line("late_at = getattr(message, 'router_ms', -1)")
                self._line(
                    f"if late_at <= max(time + {grace_ms}, stream_time): late_at = stream_time"
                )
            self._children(source, cursor)
        self._end_of_record(self._fail)
        if has_own_clock:
            check = self._ahead_check(None)
            self._line(f"{check}.latest_ms = max({check}.latest_ms, latest)")
            self._line("own_clock.time_ms = latest")
        self._end_of_run()
        return self._finish()

    def fuse_stage(self, node: Node) -> OperatorChain:
        """The code that runs on whatever a step that gathers emits."""
        if isinstance(node, OperatorNode) and not node.emits_results:
            return self.fuse_updates(node)
        return self.fuse_results(node)

    def fuse_updates(self, table: OperatorNode) -> OperatorChain:
        """`run(updates, stream_time)` over what a table emits."""
        self._step = table
        self._fail = _FAIL_WITH_ROW
        self._has_rows = True
        self._open("def run(updates, stream_time):")
        self._line("message = None")
        self._line("headers = None")
        self._loop("for key, value, time, raw, old in updates:")
        self._open("try:")
        is_source = table.mirrors_topic
        cursor = Cursor(
            None if is_source else "value",
            "raw" if table.emits_deletes else None,
            table.value_serde,
            "key",
            table.key_serde,
            "time",
            "headers",
            "message",
            may_delete=table.emits_deletes,
            is_shared=table.reuses_results,
        )
        later = table.children
        if is_source and self._reads_value(table, table.value_serde):
            # These must retract the old row even if the new one cannot be read.
            first = [child for child in later if _follows_rows(child)]
            later = [child for child in later if child not in first]
            for child in first:
                with self._on_exception(self._fail):
                    self._child(child, cursor)
            name = self._name_for("value")
            self._constants["decode_update"] = _known(table.value_serde, table).decode
            self._line(f"{name} = Tombstone if value is Tombstone else decode_update(raw)")
            cursor = replace(cursor, value=name)
        self._children(table, cursor, later)
        self._end_of_record(self._fail)
        self._end_of_run()
        return self._finish()

    def fuse_results(self, node: Node) -> OperatorChain:
        """`run(rows, stream_time)` over the results of a step that gathers."""
        self._step = node
        self._fail = _FAIL_WITH_ROW
        self._late_at = "late_at"
        self._joined_at = "min(late_at, stream_time)" if self._has_watermarks else "late_at"
        self._open("def run(rows, stream_time):")
        self._loop("for key, value, time, message, late_at, headers in rows:")
        self._open("try:")
        key_serde = node.given_key_serde
        cursor = Cursor("value", None, None, "key", key_serde, "time", "headers", "message")
        if node.events:
            self._line("late_at = stream_time = max(stream_time, time)")
        else:
            cursor = self._read_gathered_time(node, cursor)
        self._after_function(node, cursor)
        self._end_of_record(self._fail)
        self._end_of_run()
        return self._finish()

    def _partial_aggregate(
        self, source: SourceNode, cursor: Cursor, clock: str | None, *, has_times: bool
    ) -> None:
        """A partial aggregate goes straight to its table. Its writer has checked it is not too far ahead.

        Any other step that reads the topic is newer than it, and needs only later records.
        """
        stores = (child.store for child in source.children)
        table = next((store for store in stores if store and store.partial_aggregate_reader), None)
        if table is None:
            return
        self._open(
            f"if not raw and {self._constant('is_partial_aggregate', is_partial_aggregate)}(message):"
        )
        if clock:
            self._line(f"if leads: {clock} = max({clock}, message.timestamp()[1])")
        late_at = "time_in(message.headers(), stream_time)[0]" if has_times else "stream_time"
        self._open(
            f"for aggregate, time in {self._constant('rows', table.partial_aggregate_reader)}(message):"
        )
        self._line(f"{self._stage(table)}((key, aggregate, time, message, {late_at}))")
        self._close()
        self._line("continue")
        self._close()

    def _rewrite(self, cursor: Cursor) -> Cursor:
        """Give a message's key, and a value that may stand for a delete, their plain form."""
        if plain_value := rewriter_of(cursor.serde):
            self._line(f"if raw is not None: raw = {self._constant('plain', plain_value)}(raw)")
            cursor = replace(cursor, serde=plain_of(cursor.serde))
        if plain_key := rewriter_of(cursor.key_serde):
            self._line(f"if key is not None: key = {self._constant('plain', plain_key)}(key)")
        return replace(cursor, key_serde=plain_of(cursor.key_serde))

    def _key_in(self, topic: Topic[Any, Any], key: str) -> str:
        """The expression of a key's bytes in a topic."""
        if not isinstance(topic.key_serde, Converted):
            return key
        encode = self._constant("encode", topic.key_serde.from_plain)
        return f"None if {key} is None else {encode}({key})"

    # Steps

    def _children(self, node: Node, cursor: Cursor, only: Sequence[Node] = ()) -> None:
        topic = self._repartitions.get(node)
        if topic is not None:
            self._repartition(node, topic, cursor)
        if not node.children:
            self._line("pass")
        # The other children read the repartition topic.
        children = [
            child for child in only or node.children if topic is None or not leads_to_state(child)
        ]
        for number, child in enumerate(children, 1):
            later = children[number:]
            is_shared = cursor.is_shared or not all(map(_only_counts, later))
            # A record that fails in one branch still goes to the others.
            with self._on_exception(self._fail if later else None):
                if self.skips_old_events and _ends_old_events(node, child):
                    self._open(f"if not {self._constant('is_replayed', is_replayed)}(message):")
                self._child(child, replace(cursor, is_shared=is_shared))

    def _child(self, child: Node, cursor: Cursor) -> None:
        before = (self._step, self._input)
        self._step = child
        names = InputNames(cursor.key, cursor.value, cursor.time, cursor.headers, cursor.raw)
        self._input = None if child.written_topic else names
        if cursor.may_delete and cursor.value and (taker := cut_off_from_deletes(child)):
            warn = partial(log.warning, _SKIPS_DELETES, child.name, taker.name, extra=RARELY)
            self._line(f"if {cursor.value} is Tombstone: {self._constant('warn', warn)}()")
        if not (child.buffers or child.is_by or child.written_topic or child.is_side):
            self._count(child)
        match child:
            case SinkNode():
                self._step = _answers_for(child)
                self._sink(child.topic, self._with_migration(child, cursor))
            case KeyNode():
                self._rekey(child, cursor)
            case TableKeyNode():
                self._regroup(child, cursor)
            case ChangeStepNode():
                self._change(child, cursor)
            case SubscribeNode():
                self._subscribe(child, cursor)
            case MapNode():
                self._map(child, cursor)
            case FilterNode():
                self._filter(child, cursor)
            case MergeNode() | OutboxNode():
                self._children(child, replace(cursor, key_serde=child.key_serde))
            case JoinInputNode():
                self._join_input(child, cursor)
            case AsOfJoinNode():
                self._line("pass")  # see `_versions`
            case OperatorNode() if child.emits_results:
                self._records_for(child, cursor)
            case OperatorNode():
                self._rows_for(child, cursor)
            case _:
                raise AssertionError(f"{child} is not a step after another")
        self._step, self._input = before

    def _delete(self, source: SourceNode, cursor: Cursor, clock: str | None) -> None:
        """A record without a value goes to topics, and to the functions that take None."""
        repartition = self._repartitions.get(source)
        here = [
            child for child in source.children if repartition is None or not leads_to_state(child)
        ]
        children = list(past_merges(replace(source, children=here)))
        is_sent = repartition is not None and sends_deletes(source)
        takers = [child for child in children if child.takes_deletes or keeps_deletes(child)]
        sinks = [child for child in children if isinstance(child, SinkNode)]
        for sink in sinks:
            key = self._key_in(sink.topic, "key")
            row = f"{key}, None, message.timestamp()[1], message.headers(), message"
            self._step = _answers_for(sink)
            self._input = None
            with self._on_exception(self._fail if sink.topic.partitioner else None):
                self._line(f"{self._append_to(sink.topic)}(({row}))")
        self._step = source
        self._input = None if sinks else UNREAD
        if len(sinks) + len(takers) < len(children) or (repartition and not is_sent):
            self._line("dropped(message)")
        if not takers and not is_sent:
            return
        if source.topic.timestamp_of is None:
            cursor = self._source_time(cursor, clock)
        else:  # There is no value to take the time from.
            self._line(f"time = max(stream_time, {'latest, ' * (clock == 'latest')}0)")
        self._line("headers = message.headers()")
        if repartition is not None and is_sent:
            self._repartition(
                source, repartition, replace(cursor, value="Tombstone", may_delete=True)
            )
        for child in takers:
            with self._on_exception(self._fail):
                if child.takes_deletes:
                    self._child(child, replace(cursor, value="None", raw=None))
                else:
                    self._child(child, replace(cursor, value="Tombstone", may_delete=True))

    def _filter(self, node: FilterNode, cursor: Cursor) -> None:
        outside = self._indent
        cursor = self._value_only(cursor)
        function = self._function_of(node, node.function)
        self._open(f"if {function}({cursor.value}):")
        self._children(node, cursor)
        self._indent = outside

    def _map(self, node: MapNode, cursor: Cursor) -> None:
        outside = self._indent
        self._call(node, self._argument(node, cursor))
        self._indent = outside

    def _call(self, node: MapNode, cursor: Cursor) -> None:
        arguments = str(cursor.value)
        table = node.history or node.table or node.global_table
        if table is not None:
            other = self._name_for("other")
            key = cursor.key
            if node.global_key is not None:
                key = f"{self._constant('global_key', node.global_key)}({cursor.value})"
            elif node.is_as_of:
                key = "..."
            if node.history is not None or node.is_as_of:
                key += f", {cursor.time}"
            elif node.table is not None and node.table.expiring_tables:
                key += f", max({cursor.time}, {self._late_at})"
            note_miss = ""
            if node.history or node.is_as_of or node.table is None or node.table.expiring_tables:
                self._line(f"{other} = {self._lookup_in(table)}({key})")
            else:
                lookup = self._lookup_in(table)
                self._line(f"{other}, row_ms = {lookup}({key})")
                step = self._constant("join", node)
                lead_ms = f"row_ms - {cursor.time}"
                is_newer = f"row_ms > {cursor.time} and {other} is not None"
                self._line(f"if {is_newer}: newer_row({step}, {lead_ms})")
                if node.table.mirrors_topic:
                    note_miss = f"missed_row({step}, {lookup}, {key}, {cursor.time})"
            if node.is_inner:
                outside = self._indent
                self._open(f"if {other} is None:")
                if node.global_table is None:
                    step = self._constant("step", node.name)
                    self._line(f"if {cursor.key} is None: keyless({step})")
                    self._open("else:")
                count = self._count(node, "unmatched")
                if note_miss:
                    self._line(f"if {count} == 1: {note_miss}")
                self._indent = outside
                self._open("else:")
            arguments += f", {other}"
        if node.buffers:
            self._gather_for_results(node, f"({arguments},)", cursor)
            return
        function = self._function_of(node, node.function.call)
        take_back = None
        if node.function.takes_context:
            context = self._name_for("context")
            self._contexts[context] = node, cursor.key_serde or STR
            self._line(f"{context}.bind({cursor.message}, {cursor.key}, {cursor.time})")
            arguments += f", {context}"
            take_back = f"{context}.take_back(); raise"
        result = self._name_for("value")
        if node.function.form is Form.GENERATOR:
            self._line(f"{result} = UNSET")
            self._input = self._input and self._input._replace(yielded=result)
            with self._on_exception(take_back):
                self._loop(f"for {result} in {function}({arguments}):")
                with self._on_exception(self._fail):
                    self._after_function(node, replace(cursor, value=result))
        else:
            with self._on_exception(take_back):
                self._line(f"{result} = {function}({arguments})")
            if take_back:  # What it has sent stays.
                self._input = None
            self._after_function(node, replace(cursor, value=result))

    def _records_for(self, node: OperatorNode, cursor: Cursor) -> None:
        outside = self._indent
        cursor = self._argument(node, cursor)
        self._gather_for_results(node, str(cursor.value), cursor)
        self._indent = outside

    def _gather_for_results(self, node: Node, value: str, cursor: Cursor) -> None:
        """A row for a step whose results keep the record's time and headers."""
        late_at = self._gathered_time(node, cursor, self._late_at)
        append = self._stage(node)
        self._line(
            f"{append}(({cursor.key}, {value}, {cursor.time}, {cursor.message},"
            f" {late_at}, {cursor.headers}))"
        )

    def _after_function(self, node: Node, cursor: Cursor) -> None:
        """Emit what a function returned: a value, `fl.rec`, a tombstone, or None for nothing."""
        depth = self._indent
        late_at = self._late_at
        cursor = replace(cursor, raw=None, serde=node.value_serde, may_delete=True)
        if node.reuses_results:
            cursor = replace(cursor, is_shared=True)
        if node.children:
            self._open(f"if {cursor.value} is not None:")
            step_time = self._step_time(node) if may_backdate(node) else ""
            before = cursor
            cursor = self._unpack_rec(node, cursor, step_time)
            if step_time:
                self._late_at = self._time_behind(step_time, before, cursor, late_at)
        self._children(node, cursor)
        self._indent = depth
        self._late_at = late_at

    def _unpack_rec(self, node: Node, cursor: Cursor, step_time: str) -> Cursor:
        key, time, headers = (self._name_for(part) for part in ("key", "time", "headers"))
        value = cursor.value
        self._open(f"if type({value}) is Rec:")
        self._line(f"rec = {value}")
        self._line(f"{value} = Tombstone if rec.value is None else rec.value")
        self._line(f"{time} = {cursor.time} if rec.timestamp_ms is None else rec.timestamp_ms")
        self._line(f"{headers} = {cursor.headers} if rec.headers is None else list(rec.headers)")
        self._line(f"{key} = rec.key")
        self._open(f"if {key} is UNSET:")
        self._line(f"{key} = {cursor.key}")
        self._close()
        self._open(f"elif {key} is not None:")
        encode = self._constant("encode", self._rec_key_encoder(node))
        self._line(f"{key} = {encode}({key})")
        self._close()
        key_serde = node.key_serde or cursor.key_serde
        result = replace(cursor, key=key, time=time, headers=headers, key_serde=key_serde)
        if is_guarded(node):
            result = self._check_rec_time(node, cursor, result, step_time, self._late_at)
        self._close()
        self._open("else:")
        self._line(f"{key}, {time}, {headers} = {cursor.key}, {cursor.time}, {cursor.headers}")
        if node.changes_key and sends_deletes(node):
            warn = partial(log.warning, _DELETES_OLD_KEY, node.name, extra=RARELY)
            self._line(f"if {value} is Tombstone: {self._constant('warn', warn)}()")
        if result.is_ahead != cursor.is_ahead:
            self._line(f"{result.is_ahead} = {cursor.is_ahead or False}")
        self._close()
        return result

    def _rec_key_encoder(self, node: Node) -> Any:
        if node.changes_key:
            return _known(node.key_serde, node).encode
        name = node.name

        def refuse(_key: Any) -> bytes:
            raise TypeError(f"{name} sets keys: annotate it with -> fl.Rec[K, V]")

        return refuse

    def _rekey(self, node: KeyNode, cursor: Cursor) -> None:
        outside = self._indent
        if node.key_of is None:
            stops_deletes = cursor.may_delete and not keeps_deletes(node)
            self._children(node, self._value_only(cursor) if stops_deletes else cursor)
            self._indent = outside
            return
        cursor = self._value_only(cursor)
        if node.moves_to_window_start:
            cursor = self._at_window_start(cursor)
        key = self._name_for("key")
        function = self._function_of(node, node.key_of, "key_of")
        encode = self._constant("encode", _known(node.key_serde, node).encode)
        self._line(f"{key} = {function}({cursor.value})")
        here = self._indent
        self._open(f"if {key} is not None:")
        self._line(f"{key} = {encode}({key})")
        self._children(node, replace(cursor, key=key, key_serde=node.key_serde))
        self._indent = here
        self._open("else:")
        self._line(f"keyless({self._constant('step', node.name)})")
        self._indent = outside

    def _at_window_start(self, cursor: Cursor) -> Cursor:
        """The timestamp of a hopping window lies in several windows: say which is meant."""
        time = self._name_for("time")
        self._line(f"{time} = int.from_bytes({cursor.key}[-{START_BYTES}:])")
        return replace(cursor, time=time)

    def _regroup(self, node: TableKeyNode, cursor: Cursor) -> None:
        """Write the lines that group a table's rows by a new key.

        Always directly follows a table: `raw` and `old` are the row's new and old bytes.
        """
        outside = self._indent
        key = self._name_for("key")
        change = self._name_for("change")
        keys = _known(node.key_serde, node)
        regroup = regrouper(node.name, node.key_of, keys=keys, rows=node.row_serde)
        function = self._constant("regroup", regroup)
        if _is_grouped_by_hops(node):
            cursor = self._at_window_start(cursor)
        self._open(f"for {key}, {change} in {function}(raw, old):")
        self._children_of_pair(node, cursor, key=key, value=change)
        self._indent = outside

    def _change(self, node: ChangeStepNode, cursor: Cursor) -> None:
        outside = self._indent
        key = self._name_for("key")
        change = self._name_for("change")
        function = self._constant("changer", node.changer())
        self._changers[function] = node
        given = (
            f"(old, raw, {cursor.key}, 1)" if node.carries_rows else self._value_only(cursor).value
        )
        loop = self._loop if node.gives_several else self._open
        loop(f"for {key}, {change} in {function}({cursor.key}, {given}):")
        # A row that fails in a later step must not take the other rows with it.
        with self._on_exception(self._fail if node.gives_several else None):
            self._children_of_pair(node, cursor, key=key, value=change)
        self._indent = outside

    def _subscribe(self, node: SubscribeNode, cursor: Cursor) -> None:
        """Write the lines that subscribe a row to its foreign key.

        Always directly follows a table, like `_regroup`.
        """
        outside = self._indent
        key = self._name_for("key")
        subscription = self._name_for("subscription")
        function = self._constant(
            "subscriptions", subscriber(node.name, node.foreign_key, node.row_serde)
        )
        self._open(f"for {key}, {subscription} in {function}(key, value, raw, old, version()):")
        self._children_of_pair(node, cursor, key=key, value=subscription)
        self._indent = outside

    def _children_of_pair(self, node: Node, cursor: Cursor, *, key: str, value: str) -> None:
        """The steps after a node that has made a new key and value, in these variables."""
        cursor = replace(
            cursor,
            value=value,
            raw=None,
            serde=node.value_serde,
            key=key,
            key_serde=node.key_serde,
            may_delete=False,
        )
        self._children(node, cursor)

    def _rows_for(self, node: OperatorNode, cursor: Cursor) -> None:
        outside = self._indent
        value = "None"
        # A count takes the value of a late record from its message, if that still has it.
        if node.changes_values:
            value = str(self._argument(node, cursor).value)
        elif cursor.may_delete or cursor.raw is None or node.reads_values:
            value = str(self._value_only(cursor).value)
            if not _only_counts(node):
                self._buffered.add(value)
        self._unless_ahead(cursor if value == "None" else replace(cursor, value=value), [node])
        append = self._stage(node)
        self._line(
            f"{append}(({cursor.key}, {value}, {cursor.time}, {cursor.message}, {self._late_at}))"
        )
        self._indent = outside

    def _join_input(self, node: JoinInputNode, cursor: Cursor) -> None:
        outside = self._indent
        [join] = node.children
        value = "None"
        if node.reads_values:
            cursor = self._own_value(cursor)
            value = str(cursor.value)
        self._unless_ahead(cursor, [node])
        append = self._stage(join, node.side)
        row = f"{cursor.key}, {value}, {cursor.time}, {cursor.message}, {self._joined_at}"
        self._line(f"{append}(({row}))")
        self._indent = outside

    def _versions(self, table: TableSourceNode, cursor: Cursor) -> None:
        """Hand a record of a table's topic to the joins that keep its history."""
        if table.as_of_joins and table.topic.timestamp_of is not None:
            self._open("if raw is not None:")
            self._source_time(self._decode(cursor), None, table)
            self._close()
        for join in table.as_of_joins:
            append = self._stage(join, join.parents.index(table))
            self._line(f"{append}((key, raw, time, message, stream_time))")

    def _with_migration(self, sink: SinkNode, cursor: Cursor) -> Cursor:
        """Tell a table's sink which type a row has."""
        table = sink.parents[0].store
        if not (sink.feeds_table_sink and table and migrated_headers(table)):
            return cursor
        return replace(cursor, headers=self._constant("migrated", migrated_headers(table)))

    def _sink(self, topic: Topic[Any, Any], cursor: Cursor) -> None:
        append = self._append_to(topic)
        value = self._encoded(cursor, topic)
        key = self._key_in(topic, cursor.key)
        self._line(f"{append}(({key}, {value}, {cursor.time}, {cursor.headers}, {cursor.message}))")

    def _repartition(self, node: Node, topic: Topic[Any, Any], cursor: Cursor) -> None:
        """Write the lines that send a record to a repartition topic.

        Records without a key belong to no task and have no state: they are left out.
        """
        outside = self._indent
        if cursor.may_delete and not sends_deletes(node):
            cursor = self._value_only(cursor)
        self._open(f"if {cursor.key} is None:")
        self._line(f"keyless({self._constant('step', node.name)})")
        self._close()
        self._open("else:")
        sent = self._late_at
        readers = [child for child in node.children if leads_to_state(child)]
        self._unless_ahead(cursor, readers)
        verdicts = [cursor.is_ahead]
        if not self._has_watermarks:
            sent = self._clock_of(carrier_of(topic))
            is_ahead = self._move(sent, cursor, carrier_of(topic).name)
            if not self._has_rows:
                self._unless_ahead(replace(cursor, is_ahead=is_ahead), readers)
                verdicts.append(is_ahead)
        if gets_ahead(readers):
            cursor = self._mark_ahead(cursor, *verdicts)
        if cursor.may_delete:
            cursor = self._mark_delete(cursor)
        grace_ms = grace_behind_ms(node)
        if grace_ms is not None and output_delay_ms(node, self._repartitions) is None:
            headers = self._name_for("headers")
            self._line(f"{headers} = {cursor.headers}")
            grace = (
                str(grace_ms) if self._has_watermarks else f"{sent.removeprefix('sent_')}.grace_ms"
            )
            # Another stream may have sent that time.
            if self._shares_time and not self._has_watermarks:
                self._open(
                    f"if {sent} - {cursor.time} > {grace} < {self._late_at} - {cursor.time}:"
                )
                sent = f"min({sent}, {self._late_at})"
            else:
                self._open(f"if {sent} - {cursor.time} > {grace}:")
            self._line(f"{headers} = with_time({headers}, {sent})")
            self._close()
            cursor = replace(cursor, headers=headers)
        self._sink(topic, cursor)
        self._indent = outside

    def _mark_delete(self, cursor: Cursor) -> Cursor:
        headers = self._name_for("headers")
        mark = self._constant("with_delete", with_delete)
        is_gone = f"{cursor.value} is Tombstone" if cursor.value else f"{cursor.raw} is None"
        self._line(f"{headers} = {mark}({cursor.headers}) if {is_gone} else {cursor.headers}")
        return replace(cursor, headers=headers)

    # Values

    def _decode_or_delete(self, cursor: Cursor) -> Cursor:
        """Decode a record of a repartition topic that carries deletes."""
        self._open("if raw or not is_delete(message):")
        cursor = self._decode(cursor)
        self._close()
        self._line(f"else: raw, {cursor.value} = None, Tombstone")
        return replace(cursor, may_delete=True)

    def _reads_value(self, node: Node, serde: Serde[Any] | None) -> bool:
        """Whether a step that follows needs the value decoded."""
        topic = self._repartitions.get(node)
        if topic is not None and topic.value_serde != serde:
            return True
        for child in node.children:
            if topic is not None and leads_to_state(child):
                continue
            match child:
                case SinkNode():
                    reads = child.topic.value_serde != serde
                case MergeNode():
                    reads = self._reads_value(child, serde)
                case KeyNode():
                    reads = child.key_of is not None or self._reads_value(child, serde)
                case _:
                    reads = child.reads_values and not child.keeps_versions
            if reads:
                return True
        return False

    def _decode(
        self, cursor: Cursor, used: Set[str] | None = None, *, is_stored: bool = False
    ) -> Cursor:
        """See `partial_decoder`."""
        if cursor.value is not None:
            return cursor
        assert cursor.raw is not None, "a value is decoded, or its bytes are at hand"
        assert cursor.serde is not None, "bytes come with their serde"
        name = self._name_for("value")
        if cursor.serde == BYTES:
            self._line(f"{name} = {cursor.raw}")
        else:
            lenient = partial_decoder(cursor.serde, used, is_stored=is_stored)
            strict = strict_form(lenient)
            decode = self._constant("decode", strict)
            if strict is lenient:
                self._line(f"{name} = {decode}({cursor.raw})")
            else:
                self._constants[f"lenient_{decode}"] = lenient
                self._line(f"try: {name} = {decode}({cursor.raw})")
                self._line(f"except Exception: {name} = lenient_{decode}({cursor.raw})")
        return replace(cursor, value=name)

    def _value_only(self, cursor: Cursor) -> Cursor:
        """Decode the value; if it may be a tombstone, open a block that skips tombstones."""
        cursor = self._decode(cursor)
        if not cursor.may_delete:
            return cursor
        self._open(f"if {cursor.value} is Tombstone:")
        self._skip_delete()
        self._close()
        self._open("else:")
        return replace(cursor, may_delete=False)

    def _skip_delete(self) -> None:
        """Count a delete that the step leaves out, and warn if a filter keeps it from a topic."""
        step = self._step
        if step is None or step.takes_deletes:
            self._line("pass")
            return
        self._count(step, "dropped")
        if isinstance(step, FilterNode):
            for topic in step.sink_topics:
                warn = partial(log.warning, _SKIPS_DELETES, step.name, topic.name, extra=RARELY)
                self._line(f"{self._constant('warn', warn)}()")

    def _own_value(self, cursor: Cursor) -> Cursor:
        """Like `_value_only`, for a function that may change the value: copy it if it is shared."""
        is_shared = cursor.value is not None and (
            cursor.is_shared or cursor.value in self._buffered
        )
        cursor = replace(self._value_only(cursor), is_shared=False)
        if not is_shared or (cursor.serde is not None and cursor.serde.is_immutable):
            return cursor
        # A function's result has no bytes, and that function may change it again.
        if self._step is not None and self._step.only_reads and cursor.raw is not None:
            self._buffered.add(cursor.value)  # A later step must not change what this one keeps.
            return cursor
        if cursor.raw is not None:
            return self._decode(replace(cursor, value=None))
        name = self._name_for("value")
        self._line(f"{name} = {self._constant('copy', copy_value)}({cursor.value})")
        return replace(cursor, value=name)

    def _argument(self, node: Node, cursor: Cursor) -> Cursor:
        """Like `_own_value`, but a tombstone becomes None for a function that takes deletes."""
        if not (node.takes_deletes and cursor.may_delete):
            return self._own_value(cursor)
        outside = self._indent
        name = self._name_for("value")
        self._line(f"{name} = None")
        cursor = self._own_value(cursor)
        self._line(f"{name} = {cursor.value}")
        self._indent = outside
        return replace(cursor, value=name, raw=None)

    def _encoded(self, cursor: Cursor, topic: Topic[Any, Any]) -> str:
        """The expression of the value's bytes for a topic; None for a tombstone."""
        serde = topic.value_serde
        if cursor.raw is not None and cursor.serde is not None and cursor.serde == serde:
            raw = cursor.raw
            if cursor.serde.has_padding and not serde.has_padding:
                raw = f"{self._constant('without_padding', without_padding)}({raw})"
            if serde.encode_compactly is not None:
                return f"{self._constant('as_lists', with_arrays_as_lists)}({raw})"
            return raw
        cursor = self._decode(cursor)
        watch = subclass_watch(topic)
        encode = self._constant("encode", watch.encode)
        if watch.plain_class is not None:
            is_plain = f"type({cursor.value}) is {self._constant('declared', watch.plain_class)}"
            encode = f"({self._constant('encode', serde.encode)} if {is_plain} else {encode})"
        encoded = f"{encode}({cursor.value})"
        return (
            f"None if {cursor.value} is Tombstone else {encoded}" if cursor.may_delete else encoded
        )


def _answers_for(sink: SinkNode) -> Node:
    """The step whose error policy applies to a sink: for a partitioner, the one that writes."""
    return sink if sink.topic.partitioner is None else sink.parents[0]


def _ends_old_events(node: Node, child: Node) -> bool:
    """Whether a branch of an aggregate's events that leads to no state begins with the child."""
    return filtered_aggregate(node) is not None and has_state(node) and not has_state(child)


def _is_grouped_by_hops(node: TableKeyNode) -> bool:
    return any(isinstance(child.window, HoppingWindow) for child in node.children)


def _follows_rows(node: Node) -> bool:
    """Whether the step keeps something in line with a table's rows, and decodes them itself."""
    return node.carries_rows or (node.is_side and not node.reads_values)


def _only_counts(node: Node) -> bool:
    """Whether a step never looks at values, not even to write late records."""
    return node.buffers and not node.reads_values and node.late_topic is None


def _known(serde: Serde[Any] | None, node: Node) -> Serde[Any]:
    if serde is None:
        require_result_class(node)
        raise TopologyError(
            f"the type of {node.name} is not known",
            code="TYPE_UNKNOWN",
            hint="annotate its function's result, or pass key=",
        )
    return serde
