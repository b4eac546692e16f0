"""A task's input buffers: the topic with the smallest event time is processed first.

Each partition keeps its arrival order regardless of timestamps; for repartition topics see
`merged_input`. Event times may be inside the values, so they are extracted only while several
topics have buffered messages. A topic with an empty buffer blocks the others while it has more to
fetch; a repartition topic blocks them while an earlier record is in flight. On a task's first
start, lookup tables are read to their end before anything else.

Records that are written to several partitions together are not fetched together, and an open transaction
may hide some. A message that was processed on arrival would join with an older row, or with none. So it
also waits until the task has all that was written elsewhere before it, or a moment after it. Records that
were written in the order of their times are therefore processed in that order. No message waits for one
that was written later, so a topic whose times stay behind holds up no other. For tables see `table_input`.

Source: PartitionGroup in Kafka Streams.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from math import inf
from operator import attrgetter, methodcaller
from typing import Any, ClassVar, Final, Protocol

from .input_progress import AllInputs, InputProgress
from .sizes import Sizes
from .watermarks import EVERYTHING

TimeOf = Callable[[Any], int]
Allowed = Callable[[str, int], int]
"""Returns how many of a topic's next messages may be taken, at most the given number."""

_head_of: Final = attrgetter("head_ms")
_is_loading: Final = attrgetter("progress.is_loading")
_offset_of: Final = methodcaller("offset")

FEW_MESSAGES: Final = 8
SOME_MESSAGES: Final = 256
MANY_MESSAGES: Final = 50_000
"""Fetching a topic pauses when this many of its messages are buffered."""
MANY_BYTES: Final = 64 << 20
"""Or this many bytes; see `scale_for`."""


def scale_for(size_bytes: int, count: int) -> float:
    """The factor, at most 1, for all limits that count the messages of a buffer of this size.

    They shrink together, so a buffer is never paused before it is as long as a join needs.
    """
    return (
        min(1.0, MANY_BYTES / MANY_MESSAGES * count / size_bytes) if size_bytes and count else 1.0
    )


class TimeLimit(Protocol):
    """The interface that tells whether a time is too far ahead to be believed; see `AheadCheck`."""

    limit_ms: int

    def is_beyond(self, time_ms: int) -> bool: ...


class InputTopic:
    """The input buffer of one topic partition."""

    __slots__ = (
        "_at",
        "_messages",
        "_times",
        "is_table",
        "name",
        "progress",
        "scale",
        "sizes",
        "time_limit",
        "time_of",
    )

    is_sorted: ClassVar[bool] = False

    def __init__(
        self, name: str, time_of: TimeOf, *, is_table: bool = False, is_loading: bool = False
    ) -> None:
        """Start with an empty buffer.

        Args:
            is_table: on equal timestamps, its messages go before those of non-table topics.
            is_loading: other topics are not processed until this one is read to its end.
        """
        self.name = name
        self.is_table = is_table
        self.progress = InputProgress(is_loading=is_loading)
        self.sizes = Sizes()
        self.scale = 1.0
        """As of the last `rescale`; see `scale_for`."""
        self.time_limit: TimeLimit | None = None
        self.time_of = time_of
        self._messages: list[Any] = []
        self._times: list[int] = []
        """The event times of the first messages, computed on demand."""
        self._at = 0

    def __len__(self) -> int:
        """The number of buffered messages."""
        return len(self._messages) - self._at

    def add(self, messages: Sequence[Any]) -> None:
        """Buffer fetched messages."""
        self._append(messages)
        self.progress.note_buffered(len(self))

    def _append(self, messages: Sequence[Any]) -> None:
        del self._messages[: self._at], self._times[: self._at]
        self._at = 0
        self._messages += messages

    def clear(self) -> None:
        """Drop all buffered messages."""
        self._messages = []
        self._times = []
        self._at = 0
        self.progress.clear()
        self.sizes = Sizes()
        self.scale = 1.0

    def weigh(self, messages: Sequence[Any]) -> None:
        """Count the bytes of the messages that were just added."""
        self.sizes.add(messages)
        self.rescale()

    def rescale(self) -> None:
        """Fit the limits to the messages that are left."""
        self.sizes.drop_before(self._head_place() if self else None)
        self.scale = scale_for(self.sizes.total_bytes, len(self))

    def _head_place(self) -> tuple[int, ...]:
        return (self._messages[self._at].offset(),)

    @property
    def may_get_earlier(self) -> bool:
        """Whether a message that is still to come could be due before all buffered ones."""
        return not self

    def note_passed(self, other: InputTopic) -> None:
        """Note that messages of another topic have just been taken."""

    @property
    def head_ms(self) -> int:
        """The time of the next message. One that is too far ahead does not hold up those after it."""
        index = self._at
        times = self._times
        limit = self.time_limit
        head_ms = times[index] if index < len(times) else self._next_times(1)[0]
        if limit is None or head_ms <= limit.limit_ms or not limit.is_beyond(head_ms):
            return head_ms
        return next(
            (time_ms for time_ms in self._next_times(SOME_MESSAGES) if time_ms <= limit.limit_ms),
            head_ms,
        )

    def sample(self) -> Sequence[Any]:
        """Some of the buffered messages, and of those that were just taken."""
        return self._messages[:: len(self._messages) // SOME_MESSAGES + 1]

    @property
    def last_ms(self) -> int:
        """The time of the message that was taken last."""
        index = self._at - 1
        times = self._times
        return times[index] if 0 <= index < len(times) else self.time_of(self._messages[index])

    @property
    def believed_last_ms(self) -> int | None:
        """Like `last_ms`; None if that is too far ahead."""
        return self._believed(self.last_ms)

    @property
    def believed_head_ms(self) -> int:
        """Like `head_ms`; -1 if that is too far ahead."""
        return self._believed(self.head_ms) or -1

    def believed_ms(self, message: Any) -> int | None:
        """The time of a message; None if it has none, or is too far ahead."""
        return self._believed(self.time_of(message))

    def _believed(self, time_ms: int) -> int | None:
        limit = self.time_limit
        is_ahead = limit is not None and time_ms > limit.limit_ms and limit.is_beyond(time_ms)
        return None if is_ahead or time_ms < 0 else time_ms

    # When its messages were written

    def written_times(self) -> Sequence[float]:
        """The moments by which the last buffered message, and the next one, had been written."""
        ends = self.progress.ends
        last_s = ends.written_s(self._messages[-1].offset())
        head_s = ends.written_s(self._messages[self._at].offset())
        return (last_s,) if head_s == last_s else (last_s, head_s)

    def count_written_by(self, time_s: float) -> int:
        """How many of the next messages had been written by one of the `written_times`."""
        if (end_offset := self.progress.ends.end_at(time_s)) > self._messages[-1].offset():
            return len(self._messages) - self._at
        return bisect_left(self._messages, end_offset, self._at, key=_offset_of) - self._at

    @property
    def taken_s(self) -> float:
        """The latest moment up to which all records of the partition have been taken."""
        offset = self._messages[self._at].offset() if self else self.progress.fetched_offset
        return self.progress.ends.complete_s(offset)

    def has_taken(self, written_s: float) -> bool:
        """Whether no message is left to take that comes from input written before this time."""
        return self.taken_s >= written_s

    def until_ms(self, written_s: float) -> int:
        """The least event time of messages written before `written_s` that may still arrive."""
        return EVERYTHING if self.progress.complete_s >= written_s else -EVERYTHING

    def own_end_ms(self, written_s: float) -> int:
        """The event time from which its messages wait for earlier ones of the same topic."""
        return EVERYTHING

    @property
    def ready_count(self) -> int:
        """How many buffered messages are ready to process."""
        return len(self)

    def peek(self, skip: int, limit: int) -> Sequence[Any]:
        """At most `limit` buffered messages after the first `skip`. Not for a sorted topic."""
        return self._messages[self._at + skip : self._at + skip + limit]

    def take(self, limit: int) -> Sequence[Any]:
        """The next messages, at most `limit`."""
        begin = self._at
        self._at = min(len(self._messages), begin + limit)
        self.progress.buffered_count -= self._at - begin
        return self._messages[begin : self._at]

    def load(self, limit: int) -> Sequence[Any]:
        """Like `take`, during a table's first load, which it may end."""
        messages = self.take(limit)
        self.progress.is_loading = bool(self) or not self.progress.is_at_end
        return messages

    def take_until(self, end_ms: int, limit: int) -> Sequence[Any]:
        """The next message, and those after it up to the first whose time is `end_ms` or later."""
        if self._at + 1 < len(self._times) and self._times[self._at + 1] >= end_ms:
            return self.take(1)
        count = FEW_MESSAGES  # mostly the turn ends soon
        while max(times := self._next_times(min(count, limit))) < end_ms:
            if len(times) < count:
                return self.take(len(times))
            count *= 8
        return self.take(
            next(index for index, time_ms in enumerate(times) if time_ms >= end_ms) or 1
        )

    def _next_times(self, limit: int) -> Sequence[int]:
        """The times of the next messages, at most `limit`."""
        end = self._at + limit
        self._times += map(self.time_of, self._messages[len(self._times) : end])
        return self._times[self._at : end]


class Inputs:
    """The input buffers of one task. It chooses which topic's messages are processed next."""

    def __init__(self, topics: Sequence[InputTopic], arrival_s: float = 0.0) -> None:
        """`arrival_s`: see `Timing`."""
        # On equal timestamps the table's row goes first, so that the lookup finds it.
        self.topics = sorted(topics, key=lambda topic: not topic.is_table)
        self._by_name = {topic.name: topic for topic in topics}
        self.progress = AllInputs({topic.name: topic.progress for topic in self.topics})
        self._only = topics[0] if len(topics) == 1 else None
        self._arrival_s = arrival_s
        self.awaited: InputTopic | None = None
        """The topic for whose earlier messages the last `take` had to wait."""
        self.has_moved = False
        """Set whenever messages are taken in their turn."""
        self.written_s = -inf
        """The messages that were taken last come from input that was written by this time."""

    @property
    def is_waiting(self) -> bool:
        """Whether buffered messages wait for earlier ones that may be on their way."""
        return self.awaited is not None

    def __getitem__(self, topic: str) -> InputTopic:
        return self._by_name[topic]

    def add(self, topic: str, messages: Sequence[Any]) -> None:
        """Buffer fetched messages."""
        self._by_name[topic].add(messages)

    def note_end(self, topic: str) -> None:
        """Note that the topic has no more messages for now."""
        self.progress[topic].note_end(self.progress[topic].end_offset)

    def clear(self) -> None:
        """Drop all buffered messages."""
        for topic in self.topics:
            topic.clear()
        self.awaited = None

    def waiting(self, topic: str) -> int:
        """The number of buffered messages of a topic."""
        return len(self._by_name[topic])

    def crowded(self) -> list[InputTopic]:
        """The topics that hold too many messages for slow writers."""
        return [
            topic
            for topic in self.topics
            if len(topic) > (max_count := MANY_MESSAGES * topic.scale)
            and len(topic) - topic.ready_count > max_count
        ]

    @property
    def is_loading(self) -> bool:
        """Whether any table is still loading."""
        return any(map(_is_loading, self.topics))

    @property
    def loading(self) -> tuple[str, ...]:
        """The tables that are still loading."""
        return tuple(topic.name for topic in self.topics if topic.progress.is_loading)

    @property
    def is_idle(self) -> bool:
        """Whether all available input has been processed."""
        return self.progress.is_idle

    def take(self, limit: int, allowed: Allowed | None = None) -> tuple[str, Sequence[Any]] | None:
        """The next topic to process and at most `limit` of its messages; None if none is ready."""
        self.awaited = None
        if self.is_loading:
            return self._take_loading(limit)
        if (only := self._only) is not None and not only.is_sorted:
            limit = limit if allowed is None else allowed(only.name, limit)
            return self._taken(only, only.take(limit)) if only and limit else None
        waiting = []
        for topic in self.topics:
            if topic:
                waiting.append(topic)
            elif topic.progress.has_more:
                return None
        if len(waiting) > 1:
            waiting.sort(key=_head_of)
        for index, topic in enumerate(waiting):
            if not (allowed_count := limit if allowed is None else allowed(topic.name, limit)):
                return None
            if messages := self._take_in_turn(topic, waiting[:index], allowed_count):
                self.awaited = None
                self.has_moved = True
                return topic.name, messages
        return None

    def _taken(self, topic: InputTopic, messages: Sequence[Any]) -> tuple[str, Sequence[Any]]:
        """Note when messages that needed no turn were written; return them as `take` does."""
        progress = topic.progress
        offset = progress.received_offset - 1 if topic.is_sorted else messages[-1].offset()
        self.written_s = progress.ends.written_s(offset)
        return topic.name, messages

    def _take_in_turn(
        self, topic: InputTopic, earlier: Sequence[InputTopic], limit: int
    ) -> Sequence[Any]:
        """Take a topic's next messages, up to the first that another topic must precede.

        `earlier`: the topics whose next messages have earlier times, and have to wait.
        """
        for written_s in topic.written_times():
            due_s = written_s + self._arrival_s
            if earlier and not all(other.has_taken(due_s) for other in earlier):
                continue
            end_ms, awaited = self._end_of_turn_ms(topic, earlier, due_s)
            if end_ms <= -EVERYTHING + 1 or (end_ms < EVERYTHING and topic.head_ms >= end_ms):
                self.awaited = self.awaited or awaited
                continue
            limit = min(limit, topic.count_written_by(written_s))
            self.written_s = written_s
            if end_ms >= EVERYTHING:
                return topic.take(limit)
            messages = topic.take_until(end_ms, limit)
            if not topic.is_table:
                for other in self.topics:
                    other.note_passed(topic)
            return messages
        return ()

    def _end_of_turn_ms(
        self, first: InputTopic, earlier: Sequence[InputTopic], written_s: float
    ) -> tuple[int, InputTopic]:
        """The time at which `first` must yield to buffered or in-flight messages, and their topic.

        Only messages from before `written_s` are waited for. On equal timestamps, the topic listed
        earlier goes first.
        """
        end_ms = first.own_end_ms(written_s)
        awaited = first
        is_before = 0
        for topic in self.topics:
            if topic is first:
                is_before = 1
            elif topic not in earlier:
                own_ms = topic.head_ms if topic else EVERYTHING
                if topic.is_sorted or (not topic if first.is_table else topic.may_get_earlier):
                    own_ms = min(own_ms, topic.until_ms(written_s))
                if own_ms + is_before < end_ms:
                    end_ms = own_ms + is_before
                    awaited = topic
        return end_ms, awaited

    def end_empty_loads(self) -> bool:
        """End the load of a routed table whose last watermarks came before the start; True if one ends."""
        idle = [
            topic for topic in self.topics if topic.progress.is_loading and topic.progress.is_idle
        ]
        for topic in idle:
            if not topic.progress.loads_to_end:
                topic.load(0)
        return not all(topic.progress.is_loading for topic in idle)

    def _take_loading(self, limit: int) -> tuple[str, Sequence[Any]] | None:
        for topic in self.topics:
            if topic.progress.is_loading and topic and (messages := topic.load(limit)):
                return self._taken(topic, messages)
        return None


class UnorderedInputs(Inputs):
    """The input buffers of an event-sourced `app.aggregate`, which are not ordered by time.

    Its own events and outcomes go before commands, and no topic waits for another.
    """

    def take(self, limit: int, allowed: Allowed | None = None) -> tuple[str, Sequence[Any]] | None:
        for topic in self.topics:
            if topic.progress.is_loading:  # All events go before the first outcome.
                return self._taken(topic, topic.load(limit)) if topic else None
        return next((self._taken(topic, topic.take(limit)) for topic in self.topics if topic), None)
