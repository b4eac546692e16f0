"""Commit metadata and repartition records of f987fd9, which are called format 1.

Its workers write no transactions. A commit says where each changelog ends for it, and what follows
there is the work of a killed worker. Such a worker also writes records to repartition topics twice, so
each has a stamp as its last header, and a commit has the last stamp that the task took from each source.

    header "flowlog.mark":   source, 8 bytes | offset or window start, int64 | index, int64
    source:                  CRC-32 of a topic's name, or of "table " and a step's | partition, int32
"""

from __future__ import annotations

import struct
from base64 import b64decode
from collections.abc import Sequence
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

STAMP_HEADER: Final = "flowlog.mark"
_STAMP: Final = struct.Struct(">Iiqq")

Source = tuple[int, int]
"""The checksum of a name, and a partition."""


class Stamp(NamedTuple):
    """The header that says where a record of a repartition topic came from.

    Those of one source ascend.
    """

    source: Source
    position: int
    number: int


class FirstCommit(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The metadata of a commit in format 1. It always has these four fields, and no others.

    changelog_ends: by table, exclusive; a table that has written nothing is left out.
    """

    stream_time_ms: int = msgspec.field(name="t")
    changelog_ends: dict[str, int] = msgspec.field(name="c")
    packed_stamps: str = msgspec.field(name="m")
    owner: str = msgspec.field(name="h")

    def stamps(self) -> dict[Source, Stamp]:
        """The last stamp that the task took from each source."""
        stamps = (_stamp(*fields) for fields in _STAMP.iter_unpack(b64decode(self.packed_stamps)))
        return {stamp.source: stamp for stamp in stamps}


def decode_first_commit(metadata: str | None) -> FirstCommit | None:
    """Decode the metadata of a commit in format 1. None if the metadata has another format."""
    try:
        return msgspec.json.decode(metadata or "", type=FirstCommit)
    except msgspec.DecodeError:
        return None


def stamp_of(headers: Sequence[tuple[str, bytes | None]]) -> Stamp | None:
    """A record's stamp; the changes of a table have none."""
    if not headers or headers[-1][0] != STAMP_HEADER:
        return None
    return _stamp(*_STAMP.unpack(headers[-1][1] or b""))


def topic_source(topic: str, partition: int) -> Source:
    """The source of records that come straight from a topic."""
    return crc32(topic.encode()), partition


def step_source(step: str, partition: int) -> Source:
    """The source of closed windows, and of the results of an async step."""
    return topic_source(f"table {step}", partition)


def _stamp(checksum: int, partition: int, position: int, number: int) -> Stamp:
    return Stamp((checksum, partition), position, number)
