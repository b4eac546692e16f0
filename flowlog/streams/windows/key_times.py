"""The rows that a table with `time_per_key=True` stores beside its windows, and when those windows close.

Windows lie in the store by time (see `keys`), so nothing there says how far one key is:

    3f "keyopen" | length of the key, uint32 | key … | the window's times     empty
    3f "keypart" | 8 zero bytes                                               `PartitionTimes`
    3f "keytime" | 8 zero bytes | key …                                       `KeyTime`

A window is *listed* while it is still to be emitted, or a record may need it. A key's own row lists a few,
and the first kind of row any others.
"""

from __future__ import annotations

import struct
from typing import Final

import msgspec

from flowlog.streams.state.entry import without_timestamp
from flowlog.streams.state.store import StoreReader

from .keys import SPAN_BYTES, START_BYTES, SUFFIX_BYTES, split_store_key, unflagged
from .kinds import CustomWindow, SessionWindow, SlidingWindow, SpanWindow, WindowKind

LISTED: Final = b"\x3fkeyopen"
PARTITION_ROW: Final = b"\x3fkeypart" + bytes(8)
KEY_ROWS: Final = b"\x3fkeytime" + bytes(8)
KEY_ROWS_END: Final = b"\x3fkeytimf"

_MARKERS: Final = LISTED, PARTITION_ROW[:START_BYTES], KEY_ROWS[:START_BYTES]
_LENGTH: Final = struct.Struct(">I")


class KeyTime(msgspec.Struct, array_like=True):
    """The event time of one key.

    latest_ms: the greatest time of its records.
    time_ms: the time by which its windows are closed. It is earlier while records may be on their way,
        and later once `idle_close` has closed them.
    emitted_ms: the time up to which those windows are emitted.
    seen_ms: the partition's `active_ms` at its last record.
    listed: the times in the store keys of its listed windows, except for `row_count` that have rows.
    """

    latest_ms: int = -1
    time_ms: int = -1
    emitted_ms: int = -1
    seen_ms: int = 0
    listed: list[bytes] = []
    row_count: int = 0


class PartitionTimes(msgspec.Struct, array_like=True):
    """The times of a whole partition.

    active_ms: for how long it has had records, by the wall clock. Long pauses count only in part.
    wall_ms: the wall clock at the last of them.
    checked_ms: the `active_ms` at which it was last searched for keys that have gone.
    removed_ms: no window that was removed has had a record of this time or later.
    forgotten_ms: the same, for the windows of keys that have gone.
    """

    active_ms: int = 0
    wall_ms: int = 0
    checked_ms: int = 0
    removed_ms: int = 0
    forgotten_ms: int = 0


encode: Final = msgspec.msgpack.Encoder().encode
decode_key_time: Final = msgspec.msgpack.Decoder(KeyTime).decode


def key_time_in(stored: bytes) -> KeyTime:
    """Decode the stored value of a key's row."""
    return decode_key_time(without_timestamp(stored))


def read_key_time(store: StoreReader, key: bytes) -> KeyTime | None:
    """A key's time; None if it has had no record, or is forgotten."""
    stored = store.get(KEY_ROWS + key)
    return None if stored is None else key_time_in(stored)


def read_partition_times(store: StoreReader) -> PartitionTimes:
    if (stored := store.get(PARTITION_ROW)) is None:
        return PartitionTimes()
    return msgspec.msgpack.decode(without_timestamp(stored), type=PartitionTimes)


def listed_prefix(key: bytes) -> bytes:
    """What the rows that list a key's windows begin with."""
    return LISTED + _LENGTH.pack(len(key)) + key


def key_of_listed(row_key: bytes) -> bytes:
    (length,) = _LENGTH.unpack_from(row_key, len(LISTED))
    return row_key[len(LISTED) + _LENGTH.size :][:length]


def row_in_changelog(key: bytes) -> bytes:
    """The first 8 bytes of the store key, if a changelog's key is that of one of these rows; else none."""
    starts = key[-SUFFIX_BYTES:][:START_BYTES], key[-SPAN_BYTES:][:START_BYTES]
    return next((start for start in starts if start in _MARKERS), b"")


def times_bytes(window: WindowKind) -> int:
    """How many bytes at the start of a window's store key are its times."""
    return SPAN_BYTES if isinstance(window, SpanWindow) else START_BYTES


def closing_ms(window: WindowKind, row_key: bytes) -> int:
    """The first time at which the window with this store key is closed."""
    first_ms, _ = split_store_key(unflagged(row_key))
    if isinstance(window, SpanWindow):
        return first_ms + window.wait_ms + 1
    return window.end_of(first_ms) + window.grace_ms


def has_open_windows(window: WindowKind, time: KeyTime) -> bool:
    """Whether a key may have a window that is not closed and emitted."""
    return time.emitted_ms < all_closed_ms(window, time.latest_ms)


def all_closed_ms(window: WindowKind, latest_ms: int) -> int:
    """The first time at which all windows of a key are closed, if this is its latest record."""
    if latest_ms < 0:
        return -1
    if isinstance(window, SessionWindow):
        return latest_ms + window.wait_ms + 1
    if isinstance(window, SlidingWindow):
        return latest_ms + window.size_ms + window.wait_ms + 1
    if isinstance(window, CustomWindow):
        return window.bounds(latest_ms)[1] + window.grace_ms
    return latest_ms - latest_ms % window.every_ms + window.wait_ms
