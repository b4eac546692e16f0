"""Event sourcing: a local index from each key to the offsets of its events, for one partition.

With it, reading a key's history needs no scan of the whole partition.

    hash of the key, 16 bytes | version, uint64 | offset, uint64  ->  erasure epoch, as decimal text
    the empty key                                                 ->  `LastEvent`, as msgpack

It holds neither keys nor events, so an erasure leaves it as it is. It is derived from the topic alone.

So it needs no topic, and no code for upgrades, restores or repartitioning. A second copy of the events,
ordered by key, would double their size, and would have to be erased too. The task cannot write the
index with its commit, because it does not know the events' offsets yet.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from contextlib import closing
from hashlib import blake2b
from itertools import islice
from typing import Any, Final, NamedTuple, Self

import msgspec

from flowlog.streams.operators.event_sourcing.command_records import VERSION
from flowlog.streams.operators.event_sourcing.sealed_events import ERASURE_EPOCH
from flowlog.streams.state.store import Change, Store, StorePosition, StoreReader, prefix_end

PAGE_EVENTS: Final = 2_000
NO_VERSION: Final = 2**64 - 1
"""Stands for a missing or invalid version. It sorts last, so that readers meet such a record."""
_LAST_KEY: Final = b""
_PLACE: Final = struct.Struct(">QQ")


class LastEvent(NamedTuple):
    """The last record of an index. A log that lacks it is not the log that was indexed."""

    offset: int
    digest: bytes

    @classmethod
    def of(cls, message: Any) -> Self:
        parts = message.key(), message.value(), message.timestamp()[1], message.headers() or ()
        return cls(message.offset(), _hash(msgspec.msgpack.encode(parts)))


class EventPlaces(msgspec.Struct, frozen=True):
    """One page of a key's index entries, in the order of their versions.

    entries: the offset and the erasure epoch of each event.
    next: where to resume; None if there are no more.
    last: None if nothing is indexed yet.
    """

    entries: list[tuple[int, int]] = []
    next: bytes | None = None
    last: LastEvent | None = None


def version_in(headers: Mapping[str, Any]) -> int:
    """An event's version, or `NO_VERSION`."""
    text = headers.get(VERSION) or b""
    return int(text) if text.isdigit() and len(text) < 20 and text[:1] != b"0" else NO_VERSION


def first_place(version: int) -> bytes:
    """Where a key's entries of this version begin."""
    return _PLACE.pack(min(version, NO_VERSION), 0)


def last_event(index: StoreReader) -> LastEvent | None:
    stored = index.get(_LAST_KEY)
    return None if stored is None else msgspec.msgpack.decode(stored, type=LastEvent)


def add_events(index: Store, messages: Sequence[Any]) -> None:
    """Index the next messages of the partition."""
    changes: list[Change] = [(_LAST_KEY, msgspec.msgpack.encode(LastEvent.of(messages[-1])))]
    for message in messages:
        if (key := message.key()) is not None:
            headers = dict(message.headers() or ())
            place = _PLACE.pack(version_in(headers), message.offset())
            changes.append((_hash(key) + place, headers.get(ERASURE_EPOCH) or b"0"))
    index.write(changes, StorePosition())


def find_events(index: Store, key: bytes, begin: bytes) -> EventPlaces:
    """The key's next entries. `begin` is from `first_place`, or the `next` of an earlier answer."""
    head = _hash(key)
    with closing(index.snapshot()) as snapshot:
        rows = list(islice(snapshot.scan(head + begin, prefix_end(head)), PAGE_EVENTS + 1))
        resume_at = rows.pop()[0][len(head) :] if len(rows) > PAGE_EVENTS else None
        entries = [
            (_PLACE.unpack_from(index_key, len(head))[1], int(erasure_epoch))
            for index_key, erasure_epoch in rows
        ]
        return EventPlaces(entries, resume_at, last_event(snapshot))


def _hash(data: bytes) -> bytes:
    return blake2b(data, digest_size=16).digest()
