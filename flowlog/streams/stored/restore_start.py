"""Encodes the changelog offset at which a store's restore may start, skipping older records.

From that offset on, every live row has a record.

A task moves the offset by writing its rows again; see `runtime/steps/rewrite.py`. It is a header on
the record that ends each commit, so whoever ends a commit without it, like a command,
sends restores back to the changelog's start, which is always right.

    checksum u32 of the changelog's id and partition | offset i64

The checksum keeps a copy of the changelog, whose offsets differ, from using it.
"""

from __future__ import annotations

from struct import Struct
from typing import Any, Final
from zlib import crc32

START_HEADER: Final = "flowlog.from"
REPEAT_HEADER: Final = "flowlog.same"
"""On a row that is written again, unchanged."""

_START: Final = Struct(">Iq")


def encode_start(changelog_id: str, partition: int, offset: int) -> bytes:
    return _START.pack(_checksum(changelog_id, partition), offset)


def start_in(message: Any, changelog_id: str, partition: int) -> int:
    """The start that a commit's last record names; 0 if it names none for this changelog."""
    value = dict(message.headers() or ()).get(START_HEADER)
    if not changelog_id or value is None or len(value) != _START.size:
        return 0
    checksum, offset = _START.unpack(value)
    is_ours = checksum == _checksum(changelog_id, partition) and 0 <= offset <= message.offset()
    return int(offset) if is_ours else 0


def _checksum(changelog_id: str, partition: int) -> int:
    return crc32(f"{changelog_id} {partition}".encode())
