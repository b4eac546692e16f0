"""A task's stream time: the time up to which its input has arrived.

A task that reads external topics uses the greatest timestamp it has seen, and so does one that
reads a repartition topic written directly by a single task. With many writers, one may be hours
ahead on a backlog. So each writes progress marks between its records, and the reader's time is
their minimum. A writer that has had nothing to send for a while marks itself idle and is not waited
for, unless it still holds results back, such as those of open windows.

    value of a mark, whose key is null:   partition of the writing task, uint32 | time ms, int64 | state, uint8

The state is `BEHIND`, `IDLE`, `HOLDING`, `AT_END` or `NEAR_END`. See `progress` and `ReorderDelay`
for the use of the last two, and of the mark's timestamp. The upper four bits of byte 12, the state,
count the formats since `UNNUMBERED`.
"""

from __future__ import annotations

import struct
from base64 import b64decode, b64encode
from collections.abc import Collection, Mapping
from typing import Any, Final

from flowlog.streams.errors import TopologyError
from flowlog.streams.formats import UNNUMBERED, check_format
from flowlog.streams.records import Headers

_MARK: Final = struct.Struct(">IqB")

BEHIND: Final = 0
IDLE: Final = 1
AT_END: Final = 2
"""The task has sent all there is, but is not idle yet: to stream time that is the same as `BEHIND`."""
HOLDING: Final = 3
"""The task is idle, but holds results back: stream time must not pass them."""
NEAR_END: Final = 4
"""Like `AT_END`, but the task may not have processed the last second or so of its input."""

WRITERS_MAX: Final = 2_000
"""As many writers as fit into the metadata of an offset commit, a byte each."""
_IDLE: Final = 255
_UNKNOWN: Final = 254
_HOLDING: Final = 128

pack_mark = _MARK.pack


def read_mark(mark: bytes) -> tuple[int, int, int]:
    """Writer, time and state. Raises NewerFormatError."""
    if newer := mark[12] >> 4:
        check_format(UNNUMBERED + newer, "a mark in a repartition topic")
    return _MARK.unpack(mark)


def is_idle_mark(message: Any) -> bool:
    """Whether a message of a repartition topic only says that its writer has nothing to send."""
    return message.key() is None and read_mark(message.value())[2] in (IDLE, HOLDING)


RECENT_S: Final = 1.0
"""A task keeps up if it has processed all that was in its topics this long ago."""
SETTLE_S: Final = 0.5
"""The usual upper bound on the time from a task receiving a record to reporting it in a mark."""


class SentTime:
    """The greatest timestamp that a task has sent to a repartition topic; -1: none yet.

    Records that are later than `grace_ms` say so in a header.
    """

    __slots__ = ("grace_ms", "time_ms")

    def __init__(self, time_ms: int, grace_ms: int) -> None:
        self.time_ms = time_ms
        self.grace_ms = grace_ms


HEADER: Final = "flowlog.time"
"""Set on a record that is later than a downstream window's grace: the writing task's stream time.
This makes lateness independent of other tasks' progress."""

_TIME: Final = struct.Struct(">q")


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


class WriterTimes:
    """The progress of the tasks that write one partition of a repartition topic."""

    def __init__(
        self,
        topic: str,
        writer_count: int,
        *,
        moves_time: bool = True,
        absent: Collection[int] = (),
    ) -> None:
        """Start without any marks.

        Args:
            moves_time: without it the writers are waited for, but do not advance stream time.
            absent: numbers that no task has now. They are idle, whatever their last marks say.
        """
        if writer_count > WRITERS_MAX:
            raise TopologyError(
                f"{writer_count} tasks write {topic}; the maximum is {WRITERS_MAX}",
                hint="read topics with fewer partitions, or send them through one that has fewer",
            )
        self._times = [-1] * writer_count
        self._absent = absent
        self._is_idle = [writer in absent for writer in range(writer_count)]
        self._holding: set[int] = set()
        self.moves_time = moves_time
        self._stale_until: dict[int, int] = {}
        """Writers with new input since their last mark, and the offset where newer marks begin."""

    @property
    def writer_count(self) -> int:
        """How many tasks write the topic."""
        return len(self._times)

    def note(self, mark: bytes, offset: int = 0) -> None:
        """Apply a mark."""
        writer, time_ms, state = read_mark(mark)
        if writer in self._absent:
            state = IDLE
        if writer >= len(self._times):  # the topic has grown since this worker started
            self._times += [-1] * (writer + 1 - len(self._times))
            self._is_idle += [False] * (writer + 1 - len(self._is_idle))
        self._times[writer] = max(self._times[writer], time_ms)
        if offset >= self._stale_until.get(writer, 0):
            self._stale_until.pop(writer, None)
        self._is_idle[writer] = state == IDLE and writer not in self._stale_until
        self._holding.discard(writer)
        if state == HOLDING and writer not in self._stale_until:
            self._holding.add(writer)

    def invalidate(self, writer: int, end_offset: int) -> None:
        """A writer has more input: ignore the idle state in its marks before this offset."""
        self._stale_until[writer] = end_offset
        self._holding.discard(writer)
        self._is_idle[writer] = False

    def wake(self, time_ms: int) -> None:
        """Wait again for the writers that have not reached this time: they get more to send."""
        for writer, reached_ms in enumerate(self._times):
            if reached_ms < time_ms and writer not in self._absent:
                self._is_idle[writer] = False

    def restore_idle(self) -> None:
        """Mark the invalidated writers idle again: they sent nothing after all."""
        for writer in self._stale_until:
            self._is_idle[writer] = True
        self._stale_until.clear()

    @property
    def time_ms(self) -> int | None:
        """The time of the writer that is furthest behind; None if all are idle."""
        if True not in self._is_idle:
            return min(self._times)
        pairs = zip(self._times, self._is_idle, strict=True)
        return min((time_ms for time_ms, is_idle in pairs if not is_idle), default=None)

    @property
    def are_idle(self) -> bool:
        """Whether no writer will send more until it gets new input."""
        return self._is_idle.count(False) == len(self._holding)

    def busy_writers(self) -> list[int]:
        """The writers that will send another mark even without new input."""
        return [n for n, idle in enumerate(self._is_idle) if not idle and n not in self._holding]

    def idle_writers(self) -> list[int]:
        """The writers that are not waited for, because they said that they have no input."""
        return [n for n, idle in enumerate(self._is_idle) if idle and n not in self._absent]

    @property
    def are_holding(self) -> bool:
        """Whether an idle writer holds results back."""
        return bool(self._holding)

    @property
    def has_idle_writer(self) -> bool:
        """Whether any writer is idle, and so is not waited for."""
        return True in self._is_idle

    @property
    def latest_ms(self) -> int:
        """The time of the writer that is furthest ahead."""
        return max(self._times) if self.moves_time else -1

    def blocker(self, now_ms: int) -> tuple[int, bool] | None:
        """A writer that keeps stream time at `now_ms`, and whether it holds results back."""
        for writer, time_ms in enumerate(self._times):
            if time_ms <= now_ms and not self._is_idle[writer]:
                return writer, writer in self._holding
        return None

    def pack(self, base_ms: int) -> bytes:
        """A byte for each writer: its time as `base_ms` plus the power of two below the rest."""
        return bytes(
            _IDLE
            if is_idle
            else _UNKNOWN
            if time_ms < 0 and writer not in self._holding
            else max(0, time_ms - base_ms).bit_length() + _HOLDING * (writer in self._holding)
            for writer, (time_ms, is_idle) in enumerate(
                zip(self._times, self._is_idle, strict=True)
            )
        )

    def restore(self, packed: bytes, base_ms: int) -> None:
        """Restore the state saved by `pack`; a time may be earlier than it was, never later."""
        for writer, code in enumerate(packed[: len(self._times)]):
            if writer in self._absent:
                continue
            self._is_idle[writer] = code == _IDLE
            if code not in (_IDLE, _UNKNOWN):
                is_holding, bits = divmod(code, _HOLDING)
                self._times[writer] = base_ms + (1 << bits - 1 if bits else 0)
                if is_holding:
                    self._holding.add(writer)


class StreamTime:
    """The stream time of a task that reads repartition topics; it never decreases.

    While a writer is idle, time follows the others with a short delay. Otherwise records written to
    all partitions at once could move it hours ahead before the idle writer has reported its share.
    """

    def __init__(
        self,
        now_ms: int,
        writers: Mapping[str, WriterTimes],
        loops: Mapping[str, Collection[str]] | None = None,
    ) -> None:
        """`writers`: by repartition topic. `loops`: see `loops.loops_fed`."""
        self._loops = loops or {}
        self._parts: list[StreamTime] = []
        self.now_ms = now_ms
        self._writers = writers
        self._seen_ms = now_ms
        self._reached_ms = self._settled_ms = now_ms
        """What the busy writers had reached at the last call of `settle`, and at the one before."""

    @property
    def topics(self) -> Collection[str]:
        """The repartition topics."""
        return self._writers.keys()

    def without(self, topics: Collection[str], now_ms: int) -> StreamTime:
        """A stream time that ignores these topics; it advances along with this one."""
        writers = {name: one for name, one in self._writers.items() if name not in topics}
        self._parts.append(StreamTime(now_ms, writers))
        return self._parts[-1]

    def marked(self, topic: str, mark: bytes, offset: int = 0) -> int:
        """Apply a mark and return the new stream time."""
        # A table's time would never be reached, so the woken writers might never report again.
        if (loops := self._loops.get(topic)) and self._writers[topic].moves_time:
            _, time_ms, _ = read_mark(mark)
            if time_ms > max(self.now_ms, self._writers[topic].latest_ms):
                for loop in loops:
                    self._writers[loop].wake(time_ms)
        self._writers[topic].note(mark, offset)
        for part in self._parts:
            part._move()
        return self._move()

    def invalidate(self, topic: str, writer: int, end_offset: int) -> None:
        """See `WriterTimes`."""
        self._writers[topic].invalidate(writer, end_offset)

    def busy_writers(self, topic: str) -> list[int]:
        """See `WriterTimes`."""
        return self._writers[topic].busy_writers()

    def idle_writers_in_the_way(self, topic: str) -> list[int]:
        """The idle writers of a topic, if time is about to move on without them."""
        return self._writers[topic].idle_writers() if self._reached() > self.now_ms else []

    def restore_idle(self) -> None:
        """See `WriterTimes`."""
        for writers in self._writers.values():
            writers.restore_idle()

    def seen(self, timestamp_ms: int) -> int:
        """Record the greatest timestamp of a batch from other topics; return the stream time."""
        self._seen_ms = max(self._seen_ms, timestamp_ms)
        for part in self._parts:
            part.seen(timestamp_ms)
        return self._move()

    def settle(self) -> int:
        """Called every `SETTLE_S`: idle writers have had time to say that they have more."""
        self._settled_ms, self._reached_ms = self._reached_ms, self._reached()
        return self._move()

    @property
    def is_settling(self) -> bool:
        """Whether time, or one made by `without`, waits only for calls of `settle`."""
        return self._reached() > self.now_ms or any(part.is_settling for part in self._parts)

    def _move(self) -> int:
        time_ms = self._reached()
        if any(writers.has_idle_writer for writers in self._writers.values()):
            settled_ms = self._settled_ms
            if self.are_writers_idle:
                settled_ms = max(settled_ms, self._latest_ms)
            time_ms = min(time_ms, settled_ms)
        self.now_ms = max(self.now_ms, time_ms)
        return self.now_ms

    def _reached(self) -> int:
        """The time reached by the writers that are not idle."""
        times = [writers.time_ms for writers in self._writers.values()]
        busy = [time_ms for time_ms in times if time_ms is not None]
        return min([*busy, max(self._latest_ms, self._seen_ms)])

    @property
    def _latest_ms(self) -> int:
        return max((writers.latest_ms for writers in self._writers.values()), default=-1)

    @property
    def are_writers_idle(self) -> bool:
        """Whether nothing more is on its way."""
        return all(writers.are_idle for writers in self._writers.values())

    def busy_topics(self) -> list[str]:
        """The topics whose writers are not all idle."""
        return [topic for topic, writers in self._writers.items() if not writers.are_idle]

    @property
    def are_writers_holding(self) -> bool:
        """Whether an idle writer holds results back."""
        return any(writers.are_holding for writers in self._writers.values())

    def is_holding(self, topic: str) -> bool:
        """Like `are_writers_holding`, for one topic."""
        return self._writers[topic].are_holding

    @property
    def lag_ms(self) -> int:
        """How far stream time is behind the input that is furthest ahead."""
        return max(self._latest_ms, self._seen_ms) - self.now_ms

    def blocker(self) -> tuple[str, int, bool] | None:
        """The topic of a writer that stream time waits for, then `WriterTimes.blocker`."""
        for topic, writers in self._writers.items():
            if found := writers.blocker(self.now_ms):
                return topic, *found
        return None

    def pack(self) -> dict[str, str]:
        """The writers' times by topic, for the metadata of a commit."""
        return {
            topic: b64encode(writers.pack(self.now_ms)).decode()
            for topic, writers in self._writers.items()
        }

    def restore(self, packed: Mapping[str, str]) -> None:
        """Restore the state saved by `pack`."""
        for topic, writers in self._writers.items():
            writers.restore(b64decode(packed.get(topic, "")), self.now_ms)
