"""The first step of the views' task: it passes on the rows of each commit batch once all its parts are there.

The parts of two writers may alternate in the gather topic. Each writer's last part has a star here:

    offset      0     1     2     3
    part        A1    B1    B2*   A2*
    it emits                B1 B2 A1 A2

A large commit batch is emitted in steps, as work that is `due`. The store has the parts that wait at a
commit:

    "p" | offset, uint64                          ->  msgpack: [writer, the part]
    "u" | offset, uint64 | place in it, uint32    ->  a load for an unknown exchange

While workers restart one by one with a new view, some write an exchange that the views' task does not
have yet.
Such a load is kept until code with that view runs here, or until the view's changelog is deleted.

The rows of a database's transactions first pass the queues of `waiting_rows`, which has further rows in the store.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import LEFT, Row
from flowlog.streams.state.entry import Flushed, PendingWrites, without_timestamp
from flowlog.streams.state.layout import PARTITION, Expiry, RowKind, StoreLayout
from flowlog.streams.state.store import Store, prefix_end

from .commit_batches import Load, pack, unpack_load, unpack_part, unpack_rows
from .waiting_rows import WaitingRows

STEP_BYTES: Final = 1_000_000
"""The task takes about so much input in a turn, and emits about so much of it at once."""

_PARTS: Final = b"p"
_UNKNOWN: Final = b"u"
_unpack_stored: Final = msgspec.msgpack.Decoder(tuple[bytes, bytes]).decode

INBOX_LAYOUT: Final = StoreLayout(RowKind("part of a commit batch", PARTITION, Expiry.WHEN_DUE))

Delivery = tuple[str, Sequence[Any]]
"""An exchange, and messages of it."""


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
        """`changelog_ids`: for each exchange that this code has, the id that its loads must name."""
        super().__init__()
        self._store = store
        self._changelog_ids = changelog_ids
        self._writes = PendingWrites()
        self.waiting = WaitingRows(store, self._writes)
        self._open: dict[bytes, list[_WaitingPart]] = {}
        """By writer, the first parts of a commit batch."""
        self._complete: deque[_WaitingPart] = deque()
        self._stored_offsets: set[int] = set()
        self._kept_loads: deque[bytes] = deque()
        """The keys of the loads that earlier code has kept for this code. They go before any part."""
        self.unknown_loads: dict[tuple[str, str], list[bytes]] = {}
        """The keys of the other kept loads, by the name and id of their changelog, as of the start."""
        for row_key, stored in store.scan(_PARTS, prefix_end(_PARTS)):
            offset = int.from_bytes(row_key[1:])
            self._stored_offsets.add(offset)
            self._receive(_WaitingPart(offset, *_unpack_stored(without_timestamp(stored))))
        for row_key, stored in store.scan(_UNKNOWN, prefix_end(_UNKNOWN)):
            load = unpack_load(without_timestamp(stored))
            if load.exchange in changelog_ids:
                self._kept_loads.append(row_key)
            else:
                self._note_unknown(row_key, load)
        for row_key, load in self.waiting.unknown_loads(changelog_ids):
            self._note_unknown(row_key, load)
        self._note_due()

    def process(self, rows: Iterable[Row], side: int = LEFT) -> None:
        for writer, data, _, message, _ in rows:
            assert writer is not None, "a record without a key is a watermark"
            self._receive(_WaitingPart(message.offset(), writer, data))

    def advance(self, stream_time_ms: int) -> list[Delivery]:
        deliveries: list[Delivery] = []
        size_bytes = 0
        while size_bytes < STEP_BYTES:
            if waiting := self.waiting.take():
                size_bytes += len(waiting.load.rows)
                deliveries += self._deliver(waiting.load, waiting.offset)
            elif self._complete:
                size_bytes += len(self._complete[0].data)
                deliveries += self._open_next_part()
            else:
                break
        self._note_due()
        return deliveries

    def take_due(self, limit: int) -> list[Delivery]:
        deliveries: Iterable[Delivery] = ()
        if waiting := self.waiting.take():
            deliveries = self._deliver(waiting.load, waiting.offset)
        elif self._kept_loads:
            deliveries = self._open_kept_load()
        elif self._complete:
            deliveries = self._open_next_part()
        deliveries = list(deliveries)
        self._note_due()
        return deliveries

    def discard_unknown(self, changelog: tuple[str, str]) -> None:
        """Delete the `unknown_loads` of a view whose state has been deleted."""
        self.waiting.discard(row_keys := self.unknown_loads.pop(changelog))
        for row_key in row_keys:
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

    def written(self, stream_time_ms: int) -> None:
        self.waiting.written()

    def _note_unknown(self, row_key: bytes, load: Load) -> None:
        self.unknown_loads.setdefault((load.changelog, load.changelog_id), []).append(row_key)

    def _waiting_parts(self) -> Iterator[_WaitingPart]:
        yield from self._complete
        for parts in self._open.values():
            yield from parts

    def _receive(self, part: _WaitingPart) -> None:
        self._open.setdefault(part.writer, []).append(part)
        if unpack_part(part.data).is_last:
            self._complete += self._open.pop(part.writer)

    def _note_due(self) -> None:
        has_work = self._kept_loads or self._complete or self.waiting.has_due_rows
        self.due = iter(()) if has_work else None

    def _open_next_part(self) -> Iterator[Delivery]:
        part = self._complete.popleft()
        if part.offset in self._stored_offsets:
            self._stored_offsets.remove(part.offset)
            self._writes.delete(part.row_key, 0)
        unpacked = unpack_part(part.data)
        self.waiting.note_offsets(unpacked.offsets)
        for place, load in enumerate(unpacked.loads):
            if load.exchange in self._changelog_ids:
                yield from self._open_load(load, part.offset, place)
            else:
                row_key = _UNKNOWN + part.offset.to_bytes(8) + place.to_bytes(4)
                self._writes.put(row_key, pack(load), 0, is_new=True)

    def _open_kept_load(self) -> Iterator[Delivery]:
        row_key = self._kept_loads.popleft()
        stored = self._store.get(row_key)
        assert stored is not None, "it was there at the start"
        self._writes.delete(row_key, 0)
        offset = int.from_bytes(row_key[1:9])
        place = int.from_bytes(row_key[9:])
        return self._open_load(unpack_load(without_timestamp(stored)), offset, place)

    def _open_load(self, load: Load, offset: int, place: int) -> Iterator[Delivery]:
        if not self.waiting.maybe_keep(load, offset, place):
            yield from self._deliver(load, offset)

    def _deliver(self, load: Load, offset: int) -> Iterator[Delivery]:
        known_ids = {load.changelog_id, self._changelog_ids[load.exchange]} - {""}
        if len(known_ids) < 2:  # Otherwise the rows are for a deleted view of the same name.
            yield load.exchange, unpack_rows(load, offset)


def turn_size(messages: Iterable[Any]) -> int:
    """How many of these records of the gather topic the task takes in one turn. Each may have many rows."""
    count = size_bytes = 0
    for message in messages:
        size_bytes += len(message.value() or b"")
        if count and size_bytes > STEP_BYTES:
            break
        count += 1
    return count
