"""Saves the records and results that wait in an async step, so that they survive a restart.

It turns them into the rows of `stored.open_calls`, and back.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import astuple, dataclass
from functools import cached_property
from typing import Any
from zlib import crc32

from flowlog.streams.operators.rows import ROW_KEY, ROW_TIMESTAMP, ROW_VALUE, Record, with_value
from flowlog.streams.operators.steps.parked_records import ParkedMessage
from flowlog.streams.operators.steps.timers import TimerCause
from flowlog.streams.runtime.results.outputs import PreparedSend, SentBy
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.round_trip import with_round_trips
from flowlog.streams.serdes.serde import STR, Serde, plain_of
from flowlog.streams.serdes.stand_ins import whole_value
from flowlog.streams.stored.open_calls import (
    StoredCall,
    StoredRecord,
    StoredSend,
    StoredTimerResult,
    decode_result,
    encode_call,
    encode_result,
)
from flowlog.streams.topology.code.time_code import AheadMark
from flowlog.streams.topology.graph.nodes import CallingNode
from flowlog.streams.topology.identity.checksums import code_text


@dataclass(eq=False, slots=True)
class SourceMessage:
    """A topic's message that open records have come from. It is kept for their dead letters.

    number: that of the first of those records.
    stored_with: the number of the record whose row has its value.
    """

    message: Any
    number: int
    size_bytes: int
    record_count: int = 0
    stored_with: int | None = None


@dataclass(eq=False, slots=True)
class OpenRecord:
    """A record from its arrival at the step until its results are emitted.

    row: its value is the tuple of the function's arguments.
    number: its place in the queue.
    group: the `number` of the first record of its batch that has the same cause; see `QueueRules`.
    hold_ms: downstream steps must not pass this stream time before they have its results.
    offsets: by topic, the task's committed offsets before it read what has led to this record.
    size_bytes, result_bytes: of its values, and of the results that it has.
    id_number, id: for `ctx.id`; see `RecordIds`. Only a record that was stored has the latter.
    has_returned: its own call has ended. In a step with timers, calls of those may still follow.
    is_stored: it has not changed since its row was made.
    wall_ms: the key's wall-clock timers up to this time fire in its turn.
    """

    row: Record
    number: int
    group: int
    hold_ms: int
    offsets: Mapping[str, int]
    since_s: float
    size_bytes: int = 0
    result_bytes: int = 0
    source: SourceMessage | None = None
    id_number: int = 0
    id: str = ""
    trace: Any = None
    has_returned: bool = False
    is_done: bool = False
    is_stored: bool = False
    wall_ms: int = -1
    results: Sequence[Record] = ()
    sends: Sequence[PreparedSend] = ()


class CallLog:
    """The log that stores the records and results that wait in one async step of one task."""

    def __init__(self, node: CallingNode) -> None:
        self._node = node
        self.stored: dict[int, int] = {}
        """By the number of each row, an offset of the topic that is not after the row."""
        self._changes: dict[int, bytes | None] = {}
        self._timer_causes: dict[tuple[Any, ...], TimerCause] = {}

    def __contains__(self, number: int) -> bool:
        return number in self.stored or number in self._changes

    def take_changes(self, end_offset: int) -> dict[int, bytes | None]:
        """What a commit writes. `end_offset`: one that the topic has reached before."""
        changes = self._changes
        self._changes = {}
        for number, row in changes.items():
            if row is None:
                del self.stored[number]
            else:
                self.stored[number] = end_offset
        return changes

    def delete(self, number: int) -> None:
        if number in self.stored:
            self._changes[number] = None
        else:
            self._changes.pop(number, None)

    # Writing. These methods raise anything for what cannot be stored.

    def put_record(self, record: OpenRecord) -> None:
        """Have the next commit store a record with the results that it has."""
        key, values, timestamp_ms, cause, stream_time_ms, headers = record.row
        encoded = None
        if not record.has_returned:
            encoded = [
                None if value is None else serde.encode(whole_value(value))
                for serde, value in zip(self._argument_serdes, values, strict=True)
            ]
        timer = cause if type(cause) is TimerCause else None
        message = None
        source = record.source
        if source is not None:
            message = ParkedMessage.of(cause, getattr(cause, "erasure_epoch", 0))
            if source.stored_with != record.number:
                message.value_bytes = None
        stored = StoredRecord(
            key,
            encoded,
            int(stream_time_ms),
            type(stream_time_ms) is AheadMark,
            headers,
            message,
            timer,
            record.group,
            int(record.hold_ms),
            record.id,
            record.is_done,
            record.wall_ms,
            None if source is None else source.number,
        )
        self._put(record.number, timestamp_ms, cause, record.results, record.sends, stored)

    def put_results(
        self, message: Any, results: Sequence[Any], sends: Sequence[PreparedSend]
    ) -> bytes:
        """Have the next commit store the results of a message that the task has not taken.

        Returns the row.
        """
        rows = [(None, result, 0, message, 0, None) for result in results]
        return self._put(message.offset(), message.timestamp()[1], message, rows, sends, None)

    def _put(
        self,
        number: int,
        timestamp_ms: int,
        cause: Any,
        results: Sequence[Record],
        sends: Sequence[PreparedSend],
        record: StoredRecord | None,
    ) -> bytes:
        call = StoredCall(self.code, timestamp_ms, [], [], record)
        for _, result, result_ms, result_cause, stream_time_ms, _ in results:
            timer = None
            if result_cause is not cause:
                timer = StoredTimerResult(result_cause, result_ms, stream_time_ms)
            used = result if self._node.children else None
            call.results.append((encode_result(used, *self._result_serdes), timer))
        for topic, partition, (key, value, sent_ms, headers, _) in sends:
            pairs: Any = None if headers is None else list(headers)
            call.sends.append(StoredSend(topic, partition, key, value, sent_ms, pairs))
        encoded = self._changes[number] = encode_call(call)
        return encoded

    # Reading. These methods raise anything for a value whose type has changed.

    def record_of(self, number: int, call: StoredCall, offsets: Mapping[str, int]) -> OpenRecord:
        stored = call.record
        assert stored is not None, "the commit counts it as a record"
        cause = stored.message or (stored.timer and self._shared(stored.timer))
        time_ms = AheadMark(stored.stream_time_ms) if stored.is_ahead else stored.stream_time_ms
        record = OpenRecord(
            (
                stored.key,
                stored.values or (None,),
                call.timestamp_ms,
                cause,
                time_ms,
                stored.headers,
            ),
            number,
            stored.group,
            stored.hold_ms,
            offsets,
            since_s=0.0,
            id=stored.id,
            has_returned=stored.values is None,
            is_done=stored.is_done,
            wall_ms=stored.wall_ms,
            sends=self.sends_of(call, cause),
        )
        self._decode_values(record, call)
        return record

    def _decode_values(self, record: OpenRecord, call: StoredCall) -> None:
        key = record.row[ROW_KEY]
        encoded = record.row[ROW_VALUE]
        results: list[Record] = []
        for result, (_, timer) in zip(self.results_of(call), call.results, strict=True):
            if timer is None:
                results.append(with_value(record.row, result))
            else:
                results.append(
                    (
                        key,
                        result,
                        timer.timestamp_ms,
                        self._shared(timer.cause),
                        timer.stream_time_ms,
                        None,
                    )
                )
        record.results = results
        if not record.has_returned:
            values = tuple(
                None if value is None else serde.decode(value)
                for serde, value in zip(self._argument_serdes, encoded, strict=True)
            )
            record.row = (key, values, *record.row[ROW_TIMESTAMP:])

    def _shared(self, cause: TimerCause) -> TimerCause:
        """One object for all results of a timer's call, because `RecordIds` counts them by that."""
        return self._timer_causes.setdefault(astuple(cause), cause)

    def results_of(self, call: StoredCall) -> list[Any]:
        return [decode_result(result, *self._result_serdes) for result, _ in call.results]

    def sends_of(self, call: StoredCall, message: Any) -> list[PreparedSend]:
        sends = []
        for send in call.sends:
            headers: Any = send.headers
            row = send.key, send.value, send.timestamp_ms, headers, SentBy(self._node, message)
            sends.append(PreparedSend(send.topic, send.partition, row))
        return sends

    # What follows from the step's code

    @cached_property
    def code(self) -> int:
        """See `StoredCall`."""
        return crc32(code_text(getattr(self._node.function.call, "__code__", None)).encode())

    @cached_property
    def _argument_serdes(self) -> list[Serde[Any]]:
        """A join's function also gets a table's value."""
        node = self._node
        origins = [node.parents[0], node.right_side or node.global_table_read]
        return [self._checked(origin.given_serde) for origin in origins if origin is not None]

    @cached_property
    def _result_serdes(self) -> tuple[Serde[Any], Serde[Any]]:
        """The serdes of the results' keys and values."""
        node = self._node
        of_topics = (topic.value_serde for topic in node.sink_topics)
        return node.key_serde or STR, self._checked(node.value_serde or next(of_topics, None))

    def _checked(self, serde: Serde[Any] | None) -> Serde[Any]:
        """The serde, with a check that values read back unchanged.

        Without a type, only what JSON keeps as it is can be stored.
        """
        known = plain_of(serde) or serde_for(Any)
        return with_round_trips(known, "value", self._node.name, keeps_shapes=True)
