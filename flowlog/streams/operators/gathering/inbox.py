"""The first step of the views' task: it passes on the rows of each parcel once all its parts are there.

The parts of two writers may alternate in the gather topic. Each writer's last part has a star here:

    offset      0     1     2     3
    part        A1    B1    B2*   A2*
    it emits                B1 B2 A1 A2

A large parcel is emitted in steps, as work that is `due`. The store has the parts that wait at a commit:

    "p" | offset, uint64                          ->  msgpack: [writer, the part]
    "u" | offset, uint64 | place in it, uint32    ->  a load for an unknown channel

While workers restart one by one with a new view, some write a channel that the views' task does not have yet.
Such a load is kept until code with that view runs here, or until the view's changelog is deleted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import LEFT, Row
from flowlog.streams.state.entry import Flushed, PendingWrites, unpack_value
from flowlog.streams.state.layout import PARTITION, Expiry, RowKind, StoreLayout
from flowlog.streams.state.store import Store, prefix_end

from .parcels import Load, pack, unpack_part, unpack_rows

STEP_BYTES: Final = 1_000_000
"""The task takes about so much input in a turn, and emits about so much of it at once."""

_PARTS: Final = b"p"
_UNKNOWN: Final = b"u"
_unpack_stored: Final = msgspec.msgpack.Decoder(tuple[bytes, bytes]).decode
_unpack_load: Final = msgspec.msgpack.Decoder(Load).decode

INBOX_LAYOUT: Final = StoreLayout(RowKind("part of a parcel", PARTITION, Expiry.WHEN_DUE))

Delivery = tuple[str, Sequence[Any]]
"""A channel, and messages of it."""


class _WaitingPart(NamedTuple):
    """A part that has been read from the gather topic, and has not been emitted."""

    offset: int
    writer: bytes
    data: bytes

    @property
    def row_key(self) -> bytes:
        return _PARTS + self.offset.to_bytes(8)


class Inbox(Operator):
    """The operator that reads the gather topic, and emits a `Delivery` for each load."""

    def __init__(self, store: Store, changelog_ids: Mapping[str, str]) -> None:
        """`changelog_ids`: for each channel that this code has, the id that its loads must name."""
        super().__init__()
        self._store, self._changelog_ids = store, changelog_ids
        self._writes = PendingWrites()
        self._open: dict[bytes, list[_WaitingPart]] = {}
        """By writer, the first parts of a parcel."""
        self._complete: deque[_WaitingPart] = deque()
        self._stored_offsets: set[int] = set()
        self._kept_loads: deque[bytes] = deque()
        """The keys of the loads that earlier code has kept for this code. They go before any part."""
        self.unknown_loads: dict[tuple[str, str], list[bytes]] = {}
        """The keys of the other kept loads, by the name and id of their changelog, as of the start."""
        for row_key, stored in store.scan(_PARTS, prefix_end(_PARTS)):
            offset = int.from_bytes(row_key[1:])
            self._stored_offsets.add(offset)
            self._receive(_WaitingPart(offset, *_unpack_stored(unpack_value(stored)[1])))
        for row_key, stored in store.scan(_UNKNOWN, prefix_end(_UNKNOWN)):
            load = _unpack_load(unpack_value(stored)[1])
            if load.channel in changelog_ids:
                self._kept_loads.append(row_key)
            else:
                self.unknown_loads.setdefault((load.changelog, load.changelog_id), []).append(
                    row_key
                )
        self._note_due()

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        for writer, data, _, message, _ in rows:
            assert writer is not None, "a record without a key is a mark"
            self._receive(_WaitingPart(message.offset(), writer, data))

    def advance(self, stream_time_ms: int) -> list[Delivery]:
        deliveries: list[Delivery] = []
        size_bytes = 0
        while self._complete and size_bytes < STEP_BYTES:
            size_bytes += len(self._complete[0].data)
            deliveries += self._open_next_part()
        self._note_due()
        return deliveries

    def take_due(self, limit: int) -> list[Delivery]:
        deliveries = list(self._open_kept_load() if self._kept_loads else self._open_next_part())
        self._note_due()
        return deliveries

    def discard_unknown(self, changelog: tuple[str, str]) -> None:
        """Delete the `unknown_loads` of a view whose state has been deleted."""
        for row_key in self.unknown_loads.pop(changelog):
            self._writes.delete(row_key, 0)

    def dirty_count(self) -> int:
        return len(self._writes)

    def pinned_bytes(self) -> int:
        return sum(len(part.data) for part in self._waiting_parts())

    def flush(self) -> Flushed:
        for part in self._waiting_parts():
            if part.offset not in self._stored_offsets:
                self._stored_offsets.add(part.offset)
                self._writes.put(part.row_key, pack((part.writer, part.data)), 0, is_new=True)
        return self._writes.flush()

    def _waiting_parts(self) -> Iterator[_WaitingPart]:
        yield from self._complete
        for parts in self._open.values():
            yield from parts

    def _receive(self, part: _WaitingPart) -> None:
        self._open.setdefault(part.writer, []).append(part)
        if unpack_part(part.data).is_last:
            self._complete += self._open.pop(part.writer)

    def _note_due(self) -> None:
        self.due = iter(()) if self._kept_loads or self._complete else None

    def _open_next_part(self) -> Iterator[Delivery]:
        part = self._complete.popleft()
        if part.offset in self._stored_offsets:
            self._stored_offsets.remove(part.offset)
            self._writes.delete(part.row_key, 0)
        for place, load in enumerate(unpack_part(part.data).loads):
            if load.channel in self._changelog_ids:
                yield from self._open_load(load, part.offset)
            else:
                row_key = _UNKNOWN + part.offset.to_bytes(8) + place.to_bytes(4)
                self._writes.put(row_key, pack(load), 0, is_new=True)

    def _open_kept_load(self) -> Iterator[Delivery]:
        row_key = self._kept_loads.popleft()
        stored = self._store.get(row_key)
        assert stored is not None, "it was there at the start"
        self._writes.delete(row_key, 0)
        return self._open_load(_unpack_load(unpack_value(stored)[1]), int.from_bytes(row_key[1:9]))

    def _open_load(self, load: Load, offset: int) -> Iterator[Delivery]:
        known_ids = {load.changelog_id, self._changelog_ids[load.channel]} - {""}
        if len(known_ids) < 2:  # Otherwise the rows are for a deleted view of the same name.
            yield load.channel, unpack_rows(load, offset)


def turn_size(messages: Iterable[Any]) -> int:
    """How many of these records of the gather topic the task takes in one turn. Each may have many rows."""
    count = size_bytes = 0
    for message in messages:
        size_bytes += len(message.value() or b"")
        if count and size_bytes > STEP_BYTES:
            break
        count += 1
    return count
