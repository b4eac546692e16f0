"""The format of a *commit batch*: all rows that one commit of a task sends to the views' task.

A commit batch has one or more *parts*, each of which is a record in the gather topic. Its key names the
writing task, whose commit batches never overlap. Its value has a *load* for each exchange that it
carries rows of:

    msgpack: [is last part, [[exchange, changelog, changelog id, [[key, value, time ms, headers], …]], …]]

An `Exchange` stands for the repartition topic that a step would write if its view were partitioned.

A task that reads a `TransactionalSource` appends the fields that have defaults
in `Load` and `Part`. They say which transaction each row belongs to, and how far the task has read.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from flowlog.streams.log_positions import LogPosition
from flowlog.streams.operators.rows import ROW_STREAM_TIME
from flowlog.streams.records import Headers

PART_BYTES: Final = 200_000
"""Only a part with a single row is larger."""
_CREATE_TIME: Final = 1


class Run(NamedTuple):
    """Consecutive rows of a load that come from one transaction, or from records without a position.

    keys: checksums of the keys that those records change in their table; None if they could be any.
    """

    position: LogPosition | None
    keys: tuple[int, ...] | None
    row_count: int


class InputOffset(NamedTuple):
    """The offset below which a task has sent the rows of a source's partition."""

    topic: str
    partition: int
    offset: int


class Load(msgspec.Struct, array_like=True, frozen=True, omit_defaults=True):
    """The encoded rows of one exchange in one part.

    changelog, changelog_id: of the store that they go to. They tell a view from an earlier one of its name.
    topic, partition: of the source that the rows come from.
    runs: they cover all rows. Either all of them have a position, or none has.
    """

    exchange: str
    changelog: str
    changelog_id: str
    rows: msgspec.Raw
    topic: str = ""
    partition: int = 0
    runs: tuple[Run, ...] = ()


class Part(msgspec.Struct, array_like=True, frozen=True, omit_defaults=True):
    """The value of one record in the gather topic. Only the last part of a commit batch has `offsets`."""

    is_last: bool
    loads: list[Load]
    offsets: tuple[InputOffset, ...] = ()


class CommitBatchRow(msgspec.Struct, array_like=True, gc=False):
    """A row of a commit batch. To the steps it is a message of its exchange, at the offset of its part."""

    row_key: bytes | None
    row_value: bytes | None
    time_ms: int
    row_headers: list[tuple[str, Any]] | None
    exchange: str = ""
    part_offset: int = 0

    def key(self) -> bytes | None:
        return self.row_key

    def value(self) -> bytes | None:
        return self.row_value

    def timestamp(self) -> tuple[int, int]:
        return _CREATE_TIME, self.time_ms

    def headers(self) -> Headers | None:
        return self.row_headers

    def topic(self) -> str:
        return self.exchange

    def partition(self) -> int:
        return 0

    def offset(self) -> int:
        return self.part_offset


pack: Final = msgspec.msgpack.Encoder().encode
unpack_part: Final = msgspec.msgpack.Decoder(Part).decode
unpack_load: Final = msgspec.msgpack.Decoder(Load).decode
_unpack_raw_rows: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_unpack_rows: Final = msgspec.msgpack.Decoder(list[CommitBatchRow]).decode


def pack_rows(rows: Iterable[tuple[Any, ...]]) -> msgspec.Raw:
    """Encode output rows, which begin with key, value, time and headers."""
    return msgspec.Raw(pack([row[:ROW_STREAM_TIME] for row in rows]))


def unpack_rows(load: Load, part_offset: int) -> list[CommitBatchRow]:
    """The rows of a load, as messages."""
    rows = _unpack_rows(load.rows)
    exchange = load.exchange
    for row in rows:
        row.exchange = exchange
        row.part_offset = part_offset
    return rows


def split_load(load: Load, run_count: int) -> tuple[Load, Load]:
    """A load with the first so many runs, and one with the others."""
    rows = _unpack_raw_rows(load.rows)
    runs = load.runs
    count = sum(run.row_count for run in runs[:run_count])
    first = replace(load, rows=msgspec.Raw(pack(rows[:count])), runs=runs[:run_count])
    return first, replace(load, rows=msgspec.Raw(pack(rows[count:])), runs=runs[run_count:])
