"""The format of the watermarks in a repartition topic.

With them a task tells the topic's readers its stream time, which is how far it is in event time.

Records alone cannot tell a reader that: a writer may have none for the reader's partition, or may
be far behind. Suppose that tasks A and B write the topic, and both are `BUSY`:

    the reader gets         A       B       its stream time
    watermarks of A and B   10:00   10:00   10:00
    a record of A, 10:07    10:00   10:00   10:00    only watermarks move time
    a watermark of A        10:07   10:00   10:00    B may still send earlier records
    a record of B, 10:02    10:07   10:00   10:00    so this one is not late
    a watermark of B        10:07   10:05   10:05    the slowest writer's time

A watermark is a record without a key, which each writer sends to every partition between its records:

    writer, uint32 | its stream time in ms, int64 | format, 4 bits | state, 4 bits

The format counts from `STATE_FORMAT`. The watermark's timestamp is the time up to which the writer has
processed its input.

A *joint watermark* is that of the slowest of several writers in the same state. A header names them all:

    the stream time of the fastest, int64 | a bit for each writer, from the last byte's lowest

Where readers sort the records, a signature after each value names the writer. A header would work
too, but costs more than all the other handling of the record.

    value | 00 "flw" | writer, uint16
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple

from flowlog.streams.formats import STATE_FORMAT, check_format
from flowlog.streams.records import Headers

EVERYTHING: Final = 2**62
"""Later than any record: a writer has sent all there is."""

BUSY: Final = 0
"""The writer's input is not silent. Any state that is not listed here means the same."""
IDLE: Final = 1
"""Its input is silent, so it is not waited for."""
HOLDING: Final = 3
"""The writer is idle, but holds results back. Stream time must not pass them."""
FILTERING: Final = 5
"""The writer has input, but has sent none of it for the whole `wait`.

The watermark's timestamp is the time of that input.
"""

UNKNOWN_WRITER: Final = 2**16 - 1
"""The writer of records without a signature."""
CARRIED: Final = 2**15
"""Added to the writer of a record that was in flight when the app was repartitioned."""
HEADER: Final = "flowlog.time"
"""Set on a record that is later than a downstream window's grace: the writing task's stream time.
This makes lateness independent of other tasks' progress."""

AHEAD_HEADER: Final = ("flowlog.ahead", b"1")
"""Set on a record whose time is too far ahead, if only some of the readers' steps set it aside."""

JOINT_HEADER: Final = "flowlog.writers"

_WATERMARK: Final = struct.Struct(">IqB")
_SIGNATURE: Final = struct.Struct(">4sH")
_MAGIC: Final = b"\0flw"
_TIME: Final = struct.Struct(">q")

pack_watermark = _WATERMARK.pack


def read_watermark(watermark: bytes) -> tuple[int, int, int]:
    """Decode a watermark's value into writer, time and state. Raises NewerFormatError."""
    if newer := watermark[12] >> 4:
        check_format(STATE_FORMAT + newer, "a watermark in a repartition topic")
    return _WATERMARK.unpack(watermark)


class Watermark(NamedTuple):
    """A decoded watermark, of one writer or of several.

    writers: a bit for each. time_ms, latest_ms: the least and the greatest of their times.
    """

    writers: int
    time_ms: int
    latest_ms: int
    state: int


def watermark_in(message: Any) -> Watermark:
    """What a message without a key says. Raises NewerFormatError."""
    headers = message.headers()
    is_joint = headers and headers[0][0] == JOINT_HEADER
    return _decode(message.value(), headers[0][1] if is_joint else b"")


@lru_cache(maxsize=256)  # Each of a worker's readers gets the same bytes.
def _decode(value: bytes, joint: bytes) -> Watermark:
    number, time_ms, state = read_watermark(value)
    state = state if state in (IDLE, HOLDING, FILTERING) else BUSY
    if not joint:
        return Watermark(1 << number, time_ms, time_ms, state)
    return Watermark(
        int.from_bytes(joint[_TIME.size :]), time_ms, _TIME.unpack_from(joint)[0], state
    )


def joint_headers(writers: int, latest_ms: int) -> Headers:
    """The headers of a joint watermark of these writers."""
    bits = writers.to_bytes((writers.bit_length() + 7) // 8)
    return [(JOINT_HEADER, _TIME.pack(latest_ms) + bits)]


def numbers_in(writers: int) -> Iterator[int]:
    """The writers whose bits are set, in order."""
    while writers:
        lowest = writers & -writers
        yield lowest.bit_length() - 1
        writers ^= lowest


def signature(writer: int) -> bytes:
    """What a writer puts after its values."""
    return _SIGNATURE.pack(_MAGIC, writer)


def carried_writer(writer: int) -> int:
    """The number under which a writer's records are carried over a repartitioning."""
    return CARRIED | writer % UNKNOWN_WRITER


def is_signed(message: Any) -> bool:
    return (message.value() or b"")[-6:-2] == _MAGIC


def take_signature(message: Any) -> int:
    """Strip the signature from the message's value and return the writer's number."""
    value = message.value()
    if value is None or value[-6:-2] != _MAGIC:
        return UNKNOWN_WRITER
    message.set_value(value[:-6])
    return value[-2] << 8 | value[-1]  # type: ignore[no-any-return]


def with_time(headers: Headers | None, stream_time_ms: int) -> Headers:
    """Headers with the time of the writing task."""
    return [*(headers or ()), (HEADER, _TIME.pack(stream_time_ms))]


def time_in(headers: Headers, stream_time_ms: int) -> tuple[int, Headers | None]:
    """The record's stream time, at least `stream_time_ms`, and its headers without `HEADER`."""
    name, value = headers[-1]
    if name != HEADER or value is None:
        return stream_time_ms, headers
    (time_ms,) = _TIME.unpack(value)
    return max(time_ms, stream_time_ms), headers[:-1] or None
