"""Decodes a topic's messages into the rows that a sink connector writes to an external system.

An *erasure* is the removal of one key's data by `flowlog app forget`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from flowlog.streams.connectors.answer_marks import without_mark
from flowlog.streams.connectors.protocols import SinkRow
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.connectors import DeclaredSink
from flowlog.streams.topology.graph.sink_rows import sink_decoder

from .bad_rows import NOT_THE_ROW
from .table_rows import TableRowGuard


class SinkRowDecoder:
    """A decoder of a topic's messages into a sink's rows.

    The row of a key that was erased before the decoder was made becomes a delete.
    """

    def __init__(self, admin: Admin, sink: DeclaredSink, topic_id: str) -> None:
        self._sink = sink
        self._decode_migrated = sink_decoder(sink.table)
        self._guard = sink.table and TableRowGuard(admin, sink, sink.table, topic_id)

    def read_erasures(self) -> None:
        """Take in the keys that were erased since."""
        if self._guard:
            self._guard.read_erasures()

    def decode(self, messages: Sequence[Any], base: int) -> tuple[list[SinkRow], Exception | None]:
        """The rows before the first message that cannot be decoded, and that message's error.

        `base` is added to the offsets.
        """
        topic = self._sink.topic
        migrate = self._decode_migrated
        guard = self._guard
        decode = topic.value_serde.decode
        decode_key = topic.key_serde_or_text.decode
        if guard and messages:
            guard.check_type(messages[-1])
        is_erased = guard.is_erased if guard and guard.erased else None
        has_ts = topic.timestamp_of is not None
        rows: list[SinkRow] = []
        for message in messages:
            key = message.key()
            value = message.value()
            time_ms = message.timestamp()[1]
            if is_erased and is_erased(message):
                value = None
            try:
                key = None if key is None else decode_key(key)
                if value is not None:
                    value = migrate(value, message.headers() or ()) if migrate else decode(value)
                if has_ts:
                    time_ms = self._sink.time_of(value, time_ms)
            except NOT_THE_ROW:
                raise
            except Exception as error:  # A serde or `ts=` may raise anything on invalid input.
                return rows, error
            headers = () if migrate else message.headers() or ()
            if headers and guard:
                headers = without_mark(headers)
            rows.append(SinkRow(key, value, time_ms, base + message.offset(), headers))
        return rows, None
