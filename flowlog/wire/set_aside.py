"""Reports a broker's set-aside records: JSON in our own tagged field of DescribeLogDirs.

These are records that a replica had and its leader lacks, which were saved in a separate folder.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from .primitives import ProtocolError


class SetAside(NamedTuple):
    """Offsets that a partition's leader lacks, and the name of the folder that has them."""

    topic: str
    partition: int
    start_offset: int
    end_offset: int
    folder: str


def encode_set_aside(rows: Sequence[SetAside]) -> bytes:
    """The field's bytes. They are empty without rows, so that the field is not sent."""
    return msgspec.json.encode(rows) if rows else b""


def decode_set_aside(data: bytes) -> list[SetAside]:
    """The rows in the field's bytes. Raises ProtocolError."""
    try:
        return msgspec.json.decode(data, type=list[SetAside]) if data else []
    except msgspec.DecodeError as error:
        raise ProtocolError(f"set_aside: {error}") from None
