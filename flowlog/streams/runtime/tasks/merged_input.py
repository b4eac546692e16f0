"""Orders the messages of a repartition topic by timestamp.

Many tasks write such a topic, and on a backlog one can be hours ahead of another. So a message is
held until the writers' marks show that nothing earlier is in flight. Each writer's messages keep
their order. The processed messages are then no longer a prefix of the log, so a commit also records
a processed offset per writer.
"""

from __future__ import annotations

import struct
from base64 import b64decode, b64encode
from bisect import bisect_left
from collections.abc import Sequence
from typing import Any, Final

from flowlog.streams.topology.progress import EVERYTHING, UNKNOWN_WRITER, Progress, take_signature
from flowlog.streams.topology.stream_time import read_mark

from .async_steps import Concurrency
from .inputs import InputTopic

HELD_MAX: Final = 200_000
"""The most messages held for slow writers; beyond this, the earliest is released anyway."""
PATIENCE_S: Final = 30.0
"""How long to wait for a silent writer."""

_MARK: Final = -1
_DONE: Final = struct.Struct(">HI")


class MergedInput(InputTopic):
    """One partition of a repartition topic that a task reads beside other topics."""

    __slots__ = (
        "_done",
        "_end_offset",
        "_last",
        "_next_offset",
        "_rows",
        "_stuck_at",
        "_stuck_since_s",
        "progress",
        "worked",
    )

    def __init__(
        self,
        name: str,
        worked: Progress,
        *,
        is_table: bool,
        writer_count: int,
        offset: int,
        done: str,
    ) -> None:
        """Resume from a commit.

        Args:
            worked: the progress according to the marks that the task has processed.
            offset: at or before the first unprocessed offset.
            done: the result of `pack_done`.
        """
        super().__init__(name, lambda message: 0, is_table=is_table)
        self.worked = worked
        self.progress = Progress(writer_count)
        """The progress according to all marks received."""
        self.progress.restore(worked.pack())
        self._rows: list[tuple[int, int, int, Any]] = []
        """Time, offset, writer, message, in this order; those before `_at` are taken."""
        self._last: dict[int, tuple[int, int]] = {}
        """Time and offset of each writer's last message."""
        self._end_offset = offset
        self._next_offset: int | None = offset
        """None if it must be recomputed."""
        self._done = {w: offset + ahead for w, ahead in _DONE.iter_unpack(b64decode(done))}
        """By writer, the first offset that may be unprocessed."""
        self._stuck_at = 0
        self._stuck_since_s: float | None = None

    def __len__(self) -> int:
        return len(self._rows) - self._at

    # Messages

    def add(self, messages: Sequence[Any]) -> None:
        del self._rows[: self._at]
        self._at = 0
        self.is_at_end = False
        rows, last, done = self._rows, self._last, self._done
        sorted_count, first_offset = len(rows), messages[0].offset()
        for message in messages:
            offset = message.offset()
            if message.key() is None:
                self.progress.note(message)
                writer, time_ms, _ = read_mark(message.value())
                # Sort a mark after its writer's records; a sole writer's are unsigned.
                sent_ms, _ = last.get(writer) or last.get(UNKNOWN_WRITER, (-1, 0))
                rows.append((max(time_ms, sent_ms), offset, _MARK, message))
                continue
            writer, time_ms = take_signature(message), message.timestamp()[1]
            if offset < done.get(writer, 0):
                continue
            before = last.get(writer)
            if before is not None and time_ms < before[0]:
                at = bisect_left(rows, before, 0, sorted_count)
                is_waiting = at < sorted_count and rows[at][1] == before[1]
                if is_waiting or before[1] >= first_offset:
                    time_ms = before[0]
            last[writer] = time_ms, offset
            rows.append((time_ms, offset, writer, message))
        self._end_offset = messages[-1].offset() + 1
        self._next_offset = None
        rows.sort()

    def clear(self) -> None:
        self._end_offset = self.next_offset
        self._rows, self._at = [], 0
        self._last.clear()
        self.is_at_end = False
        self.progress.restore(self.worked.pack())

    @property
    def head_ms(self) -> int:
        return self._rows[self._at][0]

    @property
    def last_ms(self) -> int:
        return self._rows[self._at - 1][0]

    @property
    def until_ms(self) -> int:
        return EVERYTHING if len(self) > HELD_MAX else self.progress.time_ms

    @property
    def ready_count(self) -> int:
        return bisect_left(self._rows, (self.until_ms + 1,), self._at) - self._at

    @property
    def settled_count(self) -> int:
        return len(self)

    def widen(self, limit: int, concurrency: Concurrency | None) -> int:
        if concurrency is None or limit >= concurrency.calls:
            return limit
        rows = self._rows[self._at : self._at + concurrency.calls]
        return concurrency.widen(limit, [message for _, _, _, message in rows])

    def take(self, limit: int) -> Sequence[Any]:
        return self._take_to(self._at + limit)

    def take_until(self, end_ms: int, limit: int) -> Sequence[Any]:
        end = bisect_left(self._rows, (end_ms,), self._at)
        return self._take_to(min(max(end, self._at + 1), self._at + limit))

    def _take_to(self, end: int) -> Sequence[Any]:
        rows = self._rows[self._at : end]
        self._at += len(rows)
        self._next_offset = None
        self._done.update((writer, offset + 1) for _, offset, writer, _ in rows)
        return [message for _, _, _, message in rows]

    # Commits

    @property
    def next_offset(self) -> int:
        """The offset below which all messages are processed."""
        if self._next_offset is None:
            waiting = (offset for _, offset, _, _ in self._rows[self._at :])
            self._next_offset = min(waiting, default=self._end_offset)
        return self._next_offset

    def pack_done(self) -> str:
        """Encode the processed offsets of the writers that are ahead of `next_offset`."""
        offset = self.next_offset
        ahead = [(w, end - offset) for w, end in self._done.items() if end > offset and w != _MARK]
        return b64encode(b"".join(_DONE.pack(*one) for one in ahead)).decode()

    # Silent writers

    def note_held(self, now_s: float, *, is_held: bool) -> list[int]:
        """Called periodically; `is_held`: the task is blocked waiting for marks.

        Returns the writers that timed out and are no longer waited for.
        """
        if (
            not is_held
            or self._stuck_since_s is None
            or self._stuck_at != self.progress.slowest_mark_count
        ):
            self._stuck_at = self.progress.slowest_mark_count
            self._stuck_since_s = now_s if is_held else None
            return []
        if now_s - self._stuck_since_s < PATIENCE_S:
            return []
        self._stuck_since_s = now_s
        missing = self.progress.last_writers()
        for writer in missing:
            self.progress.forget(writer)
            self.worked.forget(writer)
        return missing
