"""Rebuilds a store from the records of its changelog.

The changelog also holds the input offsets at the time of writing, under a reserved key. This
detects a rewind of the group's offsets, which would count records twice. That record also gives
the changelog's format: it is a msgpack map in `STATE_FORMAT`, and an array that begins with the number in later ones.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from flowlog.records.native import codec
from flowlog.streams.formats import NewerFormatError
from flowlog.streams.state.entry import pack_timestamp, without_timestamp
from flowlog.streams.state.store import NOTHING_EXPIRED, Store, StorePosition
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.topology import DELETES_KEPT_MS

STALE_AFTER_MS: Final = DELETES_KEPT_MS // 2
"""Compaction removes a delete after a while. A store that has missed it would keep the key for ever."""
INPUTS_KEY: Final = b"\x00flowlog.inputs\x00"
SPLIT_HEADER: Final = "flowlog.split"
"""On the delete of a row that moves to another partition, so that compaction cannot part the two.

A record with `INPUTS_KEY` before those deletes has it too.
"""
MIXED_HEADER: Final = "flowlog.mixed"
"""On the record with `INPUTS_KEY`, if that commit leaves a gathered view's table between two answers."""
EXPIRY_HEADER: Final = "flowlog.expiry"
"""On the record with `INPUTS_KEY` of a table with windows: its `StorePosition.expiry_ms`, in decimal digits.

Only the last such record counts, so a commit without it leaves that unknown.
"""

Inputs = dict[str, tuple[str, int]]
"""By source topic, its id and the next offset; see `StorePosition`."""

encode_inputs = msgspec.msgpack.Encoder().encode
_decode_inputs = msgspec.msgpack.Decoder(Inputs | list[Any]).decode


def decode_inputs(value: bytes) -> Inputs:
    """Decode the value of a record with `INPUTS_KEY`. Raises NewerFormatError."""
    inputs: Inputs | list[Any] = _decode_inputs(value)
    if isinstance(inputs, list):
        raise NewerFormatError("a changelog", inputs[0])
    return inputs


def expiry_header(expiry_ms: int) -> tuple[str, bytes]:
    return EXPIRY_HEADER, b"%d" % expiry_ms


def _expiry_in(message: Any) -> int | None:
    """The `StorePosition.expiry_ms` of a store whose changelog ends with this record."""
    headers = dict(message.headers() or ()) if message.key() == INPUTS_KEY else {}
    return int(digits) if (digits := headers.get(EXPIRY_HEADER)) else None


def start_over(store: Store, now_ms: int) -> None:
    """Empty a store, so that it is restored from the start of its changelog."""
    before = store.position()
    if before.changelog_offset or before.inputs:
        store.clear()
    empty = StorePosition(
        changelog_id=before.changelog_id, current_ms=now_ms, cluster_id=before.cluster_id
    )
    store.write((), empty)


class Restoring:
    """A restore in progress, which writes committed changelog records to one store.

    It goes on from the store's position.
    """

    def __init__(
        self, node: StoreNode, store: Store, stream_time_ms: int, *, is_from_start: bool = False
    ) -> None:
        """`stream_time_ms`: the task's stream time at its last commit.

        `is_from_start`: the store is new, and gets all that its changelog has ever had.
        """
        self.logged_number = store.position().logged_number
        self.logged_offset = store.position().logged_offset
        """The caller sets both before it applies the end of a commit; see `StorePosition`."""
        self._store = store
        self._stream_time_ms = stream_time_ms
        self._inputs = store.position().inputs
        self._is_view = node.in_view is not None
        self._is_mixed = store.position().is_mixed
        self._has_windows = node.window is not None
        self._expiry_ms = store.position().expiry_ms
        if self._has_windows and is_from_start:
            self._expiry_ms = NOTHING_EXPIRED
        self._key_form = node.layout.changelog
        self._log_form = node.layout.log_form and node.layout.log_form(store)

    def apply(self, messages: Sequence[Any]) -> None:
        """Write a batch of changelog records to the store."""
        if not messages:
            return
        if self._is_view:
            last = messages[-1]
            self._is_mixed = last.key() != INPUTS_KEY or MIXED_HEADER in dict(last.headers() or ())
        if self._has_windows:
            self._expiry_ms = _expiry_in(messages[-1])
        rows = _latest_rows(messages)
        rows.pop(None, None)
        if (inputs := rows.pop(INPUTS_KEY, None)) is not None:
            self._inputs = decode_inputs(without_timestamp(inputs))
        if self._key_form is not None:
            rows = dict(zip(map(self._key_form.to_store, rows), rows.values(), strict=True))
        if self._log_form is not None:
            self._log_form.read(rows)
        self._store.write(rows.items(), self._position(messages[-1].offset() + 1))

    def finish(self, end_offset: int, now_ms: int) -> None:
        """Record that the store has all of its changelog, which ends at `end_offset`."""
        self._store.write(
            (), msgspec.structs.replace(self._position(end_offset), current_ms=now_ms)
        )

    def _position(self, next_offset: int) -> StorePosition:
        return msgspec.structs.replace(
            self._store.position(),
            changelog_offset=max(next_offset, self._store.position().changelog_offset),
            stream_time_ms=self._stream_time_ms,
            inputs=self._inputs,
            logged_number=self.logged_number,
            logged_offset=self.logged_offset,
            is_mixed=self._is_mixed,
            expiry_ms=self._expiry_ms,
        )


def _latest_rows(messages: Sequence[Any]) -> dict[Any, bytes | None]:
    """Each key's last value, as a store holds it. A million messages is typical."""
    if codec is not None and type(messages[0]) is codec.Message:
        return {message.key(): message.stamped_value() for message in messages}
    return {
        message.key(): None
        if (value := message.value()) is None
        else pack_timestamp(message.timestamp()[1]) + value
        for message in messages
    }
