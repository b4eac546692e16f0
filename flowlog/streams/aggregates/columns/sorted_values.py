"""Encodes the values of aggregates such as min and max over a table, whose rows can change.

No state of a fixed size can subtract a row from them, so each keeps its values in a sorted list
beside the state; see `operators/changing_rows/group_table.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from flowlog.streams.serdes.packed import packer, unpacker
from flowlog.streams.serdes.typed_json import may_hold_datetimes


def value_codec(kind: Any) -> tuple[Callable[[Any], bytes], Callable[[bytes], Any]]:
    """The functions that encode and decode a column's values.

    A value that lacks its declared type fails with its own row, and not once it is first.
    """
    pack = packer(has_datetimes=may_hold_datetimes(kind))
    unpack = unpacker(kind)

    def encode(value: Any) -> bytes:
        unpack(encoded := pack(value))
        return encoded

    return encode, unpack
