"""The keys of windows, in the store and in the changelog.

Windows that do not depend on the records (tumbling, hopping, custom), by start:

    in the store:        start ms, int64 | key …                      a window's keys lie together
    in the changelog:    key … | start ms, int64 | sequence, int32    as Kafka Streams writes it

Windows whose bounds depend on the records (session, sliding), by end:

    in the store:        end ms, int64 | start ms, int64 | key …
    in the changelog:    key … | end ms, int64 | start ms, int64      as Kafka Streams' sessions

Times are not negative, so the first two bits of a store's key are free. They distinguish visible
windows (00) from an operator's internal entries: a window kept only to build others from, or the
end of a custom window (01), and a window whose latest change has not been emitted yet (1x). Keys
sort in this order.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from typing import Final

_START: Final = struct.Struct(">q")
_SUFFIX: Final = struct.Struct(">qi")
_SPAN: Final = struct.Struct(">qq")
_LENGTH: Final = struct.Struct(">I")
START_BYTES: Final = _START.size
SUFFIX_BYTES: Final = _SUFFIX.size
SPAN_BYTES: Final = _SPAN.size

HIDDEN: Final = 0x40
WAITING: Final = 0x80
NEW_ROWS: Final = b"\x3fflowlog"
"""In place of a key's first time, it marks the rows of `session_log` and `panes`."""
UNREADABLE: Final = b"\xc1\xff"
"""The prefix of the changelog values of the rows that `NEW_ROWS` marks.

No text, number, JSON or msgpack begins with it.
"""
WINDOWS_END: Final = NEW_ROWS
"""The exclusive upper bound of the keys of visible windows."""
HIDDEN_BEGIN: Final = bytes([HIDDEN])
HIDDEN_END: Final = bytes([WAITING])

pack_start = _START.pack
pack_span = _SPAN.pack


def store_key(key: bytes, start_ms: int) -> bytes:
    """The key in the store."""
    return _START.pack(start_ms) + key


def split_store_key(stored: bytes) -> tuple[int, bytes]:
    """Start and key of a key in the store."""
    (start_ms,) = _START.unpack_from(stored)
    return start_ms, stored[START_BYTES:]


def changelog_key(key: bytes, start_ms: int) -> bytes:
    """The key in the changelog; the sequence is 0."""
    return key + _SUFFIX.pack(start_ms, 0)


def changelog_key_of_store(stored: bytes) -> bytes:
    """From the store's form to the changelog's."""
    return stored[START_BYTES:] + stored[:START_BYTES] + b"\0\0\0\0"


def store_key_of_changelog(key: bytes) -> bytes:
    """From the changelog's form to the store's."""
    return key[-SUFFIX_BYTES:-4] + key[:-SUFFIX_BYTES]


def span_store_key(key: bytes, start_ms: int, end_ms: int) -> bytes:
    """The store key of a session or sliding window."""
    return _SPAN.pack(end_ms, start_ms) + key


def split_span_store_key(stored: bytes) -> tuple[int, int, bytes]:
    """Split a `span_store_key` into start, end and key."""
    end_ms, start_ms = _SPAN.unpack_from(stored)
    return start_ms, end_ms, stored[SPAN_BYTES:]


def span_changelog_key_of_store(stored: bytes) -> bytes:
    """Convert a session or sliding window's store key to its changelog key."""
    return stored[SPAN_BYTES:] + stored[:SPAN_BYTES]


def span_store_key_of_changelog(key: bytes) -> bytes:
    """Convert a session or sliding window's changelog key to its store key."""
    return key[-SPAN_BYTES:] + key[:-SPAN_BYTES]


def flagged(stored: bytes, flag: int) -> bytes:
    """The key of an operator's internal entry for a window; see the module docstring."""
    return bytes([stored[0] | flag]) + stored[1:]


def unflagged(stored: bytes) -> bytes:
    """The key of the window itself."""
    return bytes([stored[0] & (HIDDEN - 1)]) + stored[1:]


def pack_emitted_keys(keys: Iterable[bytes]) -> bytes:
    """The value of a waiting window's entry: the keys under which it was last emitted."""
    return b"".join(_LENGTH.pack(len(key)) + key for key in keys)


def emitted_keys_in(note: bytes) -> Iterator[bytes]:
    """The reverse of `pack_emitted_keys`."""
    position = 0
    while position < len(note):
        (length,) = _LENGTH.unpack_from(note, position)
        position += _LENGTH.size + length
        yield note[position - length : position]
