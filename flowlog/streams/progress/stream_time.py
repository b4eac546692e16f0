"""The stream time of a task behind repartition topics: the time up to which its input has arrived.

A task that reads external topics uses the greatest timestamp it has seen, and so does one that
reads a repartition topic written directly by a single task. With many writers, one may be hours
ahead on a backlog. So the reader's time is the least of the times in their marks. A writer that is
idle is not waited for, unless it still holds results back, such as those of open windows.
If its next results may be dated earlier than its next input, time leaves room for them.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from .plan import Backdating
from .writers import Writers


class StreamTime:
    """It never decreases.

    While a writer is idle, time follows the others with a short delay. Otherwise records written to
    all partitions at once could move it hours ahead before the idle writer has reported its share.
    Once all writers are idle, time goes to the latest of them without that delay, but only after
    `note_check`: a writer whose worker has died stays idle, whatever input it gets.
    """

    def __init__(
        self,
        now_ms: int,
        writers: Mapping[str, Writers],
        backdated: Mapping[str, Backdating],
        tables: Collection[str] = (),
        seen_ms: int = -1,
    ) -> None:
        """Follow the marks that the task has processed.

        Args:
            writers: by repartition topic.
            backdated: the topics whose records may be earlier than the input that causes them.
            tables: the topics whose writers are waited for, but do not advance stream time.
            seen_ms: the `unreached_ms` of the last commit.
        """
        self.now_ms = now_ms
        self._writers = writers
        self._backdated = {topic: one for topic, one in backdated.items() if topic in writers}
        self._tables = tables
        self._streams = [one for topic, one in writers.items() if topic not in tables]
        self._parts: list[StreamTime] = []
        self._seen_ms = max(now_ms, seen_ms)
        self._reached_ms = self._settled_ms = now_ms
        """What the busy writers had reached at the last call of `settle`, and at the one before."""
        self._checked_ms = now_ms
        self._waits_for_checks = True

    def without(self, topics: Collection[str], now_ms: int) -> StreamTime:
        """A stream time that ignores these topics; it advances along with this one."""
        writers = {name: one for name, one in self._writers.items() if name not in topics}
        part = StreamTime(now_ms, writers, self._backdated, self._tables, self.unreached_ms)
        self._parts.append(part)
        return part

    def follow_marks(self) -> int:
        """A writer has changed; return the stream time."""
        for part in self._parts:
            part._move()
        return self._move()

    def seen(self, timestamp_ms: int) -> int:
        """Record the greatest timestamp of a batch from other topics; return the stream time."""
        self._seen_ms = max(self._seen_ms, timestamp_ms)
        for part in self._parts:
            part.seen(timestamp_ms)
        return self._move()

    def settle(self) -> int:
        """Called every `settle_s`: idle writers have had time to say that they have more."""
        self._settled_ms, self._reached_ms = self._reached_ms, self._reached()
        return self._move()

    def note_check(self) -> int:
        """The idle writers have no input, so none has records before the times reported so far."""
        for part in self._parts:
            part.note_check()
        self._checked_ms = self._latest_ms
        return self._move()

    def skip_checks(self) -> None:
        """All writers run in step with this task, so none can have died."""
        for one in self, *self._parts:
            one._waits_for_checks = False

    @property
    def needs_check(self) -> bool:
        """Whether time is about to pass the idle writers, now or once the others are idle too."""
        return self.is_settling or self._latest_ms > max(self.now_ms, self._checked_ms)

    @property
    def is_settling(self) -> bool:
        """Whether time is about to move on without the idle writers."""
        return self._reached() > self.now_ms

    @property
    def is_any_settling(self) -> bool:
        """Like `is_settling`, also for the times made by `without`."""
        return self.is_settling or any(part.is_settling for part in self._parts)

    @property
    def are_writers_idle(self) -> bool:
        """Whether nothing more is on its way."""
        return not any(writers.has_busy for writers in self._writers.values())

    @property
    def are_writers_holding(self) -> bool:
        """Whether an idle writer holds results back."""
        return any(writers.has_holding for writers in self._writers.values())

    @property
    def unreached_ms(self) -> int:
        """A later time that the task will reach, and that no further mark will bring; else -1."""
        time_ms = max(self._seen_ms, self._reached() if self.are_writers_idle else -1)
        return time_ms if time_ms > self.now_ms else -1

    @property
    def lag_ms(self) -> int:
        """How far stream time is behind the input that is furthest ahead."""
        return max(self._latest_ms, self._seen_ms) - self.now_ms

    def _move(self) -> int:
        time_ms = self._reached()
        if any(writers.has_idle for writers in self._writers.values()):
            settled_ms = self._settled_ms
            if self.are_writers_idle:
                latest_ms = self._checked_ms if self._waits_for_checks else self._latest_ms
                settled_ms = max(settled_ms, latest_ms)
            time_ms = min(time_ms, settled_ms)
        self.now_ms = max(self.now_ms, time_ms)
        return self.now_ms

    def _reached(self) -> int:
        """The time reached by the writers that are not idle, less the room for those that are."""
        busy = [one.time_ms for one in self._writers.values() if one.time_ms is not None]
        reached_ms = min([*busy, max(self._latest_ms, self._seen_ms)])
        for topic, backdating in self._backdated.items():
            if self._writers[topic].has_idle:
                reached_ms = min(reached_ms, self._input_ms - backdating.records_ms)
        return reached_ms

    @property
    def _input_ms(self) -> int:
        """The time that the app's input has reached, from which an idle writer would go on."""
        times = [self._latest_ms, self._seen_ms]
        for topic, backdating in self._backdated.items():
            if (latest_ms := self._writers[topic].latest_ms) >= 0:
                times.append(latest_ms + backdating.marks_ms)
        return max(times)

    @property
    def _latest_ms(self) -> int:
        return max((writers.latest_ms for writers in self._streams), default=-1)
