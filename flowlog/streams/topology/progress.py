"""Tracks the event time up to which a repartition topic's writers have sent all their records.

Where its records meet those of other topics, in a join or a table, all are processed in timestamp
order. On a backlog one writer may be hours behind another, and the reader cannot see what it has
yet to send. So each writer's marks also report its progress through its input: as the mark's
timestamp, or by saying that it has no more input for now; see `stream_time`.

In such a topic a few bytes after the value identify the writer; one writer's records stay in order,
whatever their timestamps. A header would work too, but costs more than all the other handling of
the record.

    value of a record:   value | 00 "flw" | writer, uint16
"""

from __future__ import annotations

import struct
from collections.abc import Collection
from typing import Any, Final

from .stream_time import BEHIND, read_mark

EVERYTHING: Final = 2**62
"""Later than any record: a writer has sent all there is."""

WRITERS_MAX: Final = 200
"""The most writers whose records can be ordered; a commit has limited room for each."""

_SIGNATURE: Final = struct.Struct(">4sH")
_MAGIC: Final = b"\0flw"
UNKNOWN_WRITER: Final = 2**16 - 1
"""The writer of records without a signature: older versions write none."""


def signature(writer: int) -> bytes:
    """What a writer puts after its values."""
    return _SIGNATURE.pack(_MAGIC, writer)


def take_signature(message: Any) -> int:
    """Strip the signature from the message's value and return the writer's number."""
    value = message.value()
    if value is None or value[-6:-2] != _MAGIC:
        return UNKNOWN_WRITER
    message.set_value(value[:-6])
    return value[-2] << 8 | value[-1]  # type: ignore[no-any-return]


class Progress:
    """The progress of a repartition topic's writers, according to the marks in one partition."""

    def __init__(self, writer_count: int, absent: Collection[int] = ()) -> None:
        """`absent`: numbers that no task has now; they have sent everything."""
        self.absent = absent
        self._times = [EVERYTHING if writer in absent else -1 for writer in range(writer_count)]
        self.time_ms = -1
        """Nothing earlier is on its way; `EVERYTHING` once all writers have sent all there is."""
        self.slowest_mark_count = 0
        """How many marks have come from a writer that was furthest behind then."""
        self._stale_until: dict[int, int] = {}
        """Writers that have received more input since their last mark, and the offset at which
        their newer marks begin."""

    def note(self, message: Any) -> None:
        """Apply a mark."""
        writer, _, state = read_mark(message.value())
        if writer in self.absent:
            return
        self._make_room(writer)
        if self._times[writer] == self.time_ms:
            self.slowest_mark_count += 1
        is_old = message.offset() < self._stale_until.get(writer, 0)
        self._times[writer] = message.timestamp()[1] if state == BEHIND or is_old else EVERYTHING
        self.time_ms = min(self._times)

    def invalidate(self, writer: int, end_offset: int) -> None:
        """A writer has more input: treat its marks before this offset as stale."""
        self._make_room(writer)
        self._stale_until[writer] = end_offset
        self._times[writer] = self.time_ms = -1

    def last_writers(self) -> list[int]:
        """The writers that are furthest behind; none if all have sent everything."""
        if self.time_ms == EVERYTHING:
            return []
        return [writer for writer, time_ms in enumerate(self._times) if time_ms == self.time_ms]

    def is_ahead(self, writer: int) -> bool:
        """Whether a writer is ahead of the slowest one."""
        return writer < len(self._times) and self._times[writer] > self.time_ms

    def _make_room(self, writer: int) -> None:
        """The topics that are read may have grown since this worker started."""
        self._times += [-1] * (writer + 1 - len(self._times))

    def assume(self, writer: int, time_ms: int) -> None:
        """Take this for the writer's progress until its next mark."""
        self._times[writer] = time_ms
        self.time_ms = min(self._times)

    def forget(self, writer: int) -> None:
        """Do not wait for a writer until its next mark."""
        self.assume(writer, EVERYTHING)

    def pack(self) -> str:
        """A bitmap of the writers that have sent everything; the others will send more marks."""
        done = (1 << writer for writer, time in enumerate(self._times) if time == EVERYTHING)
        return f"{sum(done):x}"

    def restore(self, packed: str) -> None:
        """Restore the state saved by `pack`."""
        done = int(packed or "0", 16) | sum(1 << writer for writer in self.absent)
        self._times = [EVERYTHING if done >> n & 1 else -1 for n in range(len(self._times))]
        self.time_ms = min(self._times)
