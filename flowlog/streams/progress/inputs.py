"""A task's input buffers: the topic with the smallest event time is processed first.

Each partition keeps its arrival order regardless of timestamps; for repartition topics see
`merged_input`. Event times may be inside the values, so they are extracted only while several
topics have buffered messages. A topic with an empty buffer blocks the others while it has more to
fetch; a repartition topic blocks them while an earlier record is in flight. On a task's first
start, lookup tables are read to their end before anything else.

Records that are written to several topics together are not fetched together, and an open transaction may
hide some. A message that was processed on arrival would join with an older row, or with none. So it also
waits until every topic with an empty buffer is complete up to the time it was written; see
`InputProgress`. For tables see `table_input`, and for a topic whose times stay behind, `Timing.skew_s`.

Source: PartitionGroup in Kafka Streams.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from math import inf
from typing import Any, ClassVar, Final, Protocol

from .input_progress import AllInputs, InputProgress
from .marks import EVERYTHING
from .sizes import Sizes
from .timing import TIMING

TimeOf = Callable[[Any], int]
Allowed = Callable[[str, int], int]
"""Returns how many of a topic's next messages may be taken, at most the given number."""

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
    """See `AheadCheck`."""

    limit_ms: int

    def is_beyond(self, time_ms: int) -> bool: ...


class InputTopic:
    """The input buffer of one topic partition."""

    __slots__ = (
        "_at",
        "_messages",
        "_time_of",
        "_times",
        "is_table",
        "name",
        "progress",
        "scale",
        "sizes",
        "time_limit",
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
        self._time_of = time_of
        self._messages: list[Any] = []
        self._times: list[int] = []
        """The event times of the first messages, computed on demand."""
        self._at = 0

    def __len__(self) -> int:
        """The number of buffered messages."""
        return len(self._messages) - self._at

    def add(self, messages: Sequence[Any]) -> None:
        """Buffer fetched messages."""
        had_everything = self.until_ms == EVERYTHING
        self._append(messages)
        self.progress.note_buffered(len(self), had_everything=had_everything)

    def _append(self, messages: Sequence[Any]) -> None:
        del self._messages[: self._at], self._times[: self._at]
        self._at = 0
        self._messages += messages

    def clear(self) -> None:
        """Drop all buffered messages."""
        self._messages, self._times, self._at = [], [], 0
        self.progress.clear()
        self.sizes, self.scale = Sizes(), 1.0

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
        """Messages of another topic have just been taken."""

    @property
    def is_backlog(self) -> bool:
        """Whether all its writers are behind, so that their marks alone decide the order."""
        return False

    @property
    def undelayed_count(self) -> int:
        """How many messages need not wait for earlier ones of this topic."""
        return len(self)

    @property
    def head_ms(self) -> int:
        """The time of the next message. One that is too far ahead does not hold up those after it."""
        head_ms, limit = self._next_times(1)[0], self.time_limit
        if limit is None or head_ms <= limit.limit_ms or not limit.is_beyond(head_ms):
            return head_ms
        return next((ms for ms in self._next_times(SOME_MESSAGES) if ms <= limit.limit_ms), head_ms)

    def sample(self) -> Sequence[Any]:
        """Some of the buffered messages, and of those that were just taken."""
        return self._messages[:: len(self._messages) // SOME_MESSAGES + 1]

    @property
    def last_ms(self) -> int:
        """The time of the message that was taken last."""
        return self._time_of(self._messages[self._at - 1])

    @property
    def believed_last_ms(self) -> int | None:
        """Like `last_ms`; None if that is too far ahead."""
        last_ms, limit = self.last_ms, self.time_limit
        is_believed = limit is None or last_ms <= limit.limit_ms or not limit.is_beyond(last_ms)
        return last_ms if is_believed else None

    @property
    def until_ms(self) -> int:
        """A lower bound on the time of messages still in flight."""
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
        self.progress.note_taken(self._at - begin)
        return self._messages[begin : self._at]

    def load(self, limit: int) -> Sequence[Any]:
        """Like `take`, during a table's first load, which it may end."""
        messages = self.take(limit)
        self.progress.is_loading = bool(self) or not self.progress.is_at_end
        return messages

    def take_until(self, end_ms: int, limit: int) -> Sequence[Any]:
        """The next message, and those after it up to the first whose time is `end_ms` or later."""
        count = FEW_MESSAGES  # mostly the turn ends soon
        while max(times := self._next_times(min(count, limit))) < end_ms:
            if len(times) < count:
                return self.take(len(times))
            count *= 8
        return self.take(next(n for n, time_ms in enumerate(times) if time_ms >= end_ms) or 1)

    def _next_times(self, limit: int) -> Sequence[int]:
        """The times of the next messages, at most `limit`."""
        end = self._at + limit
        self._times += map(self._time_of, self._messages[len(self._times) : end])
        return self._times[self._at : end]


class Inputs:
    """All inputs of one task."""

    def __init__(self, topics: Sequence[InputTopic]) -> None:
        # On equal timestamps the table's row goes first, so that the lookup finds it.
        self.topics = sorted(topics, key=lambda topic: not topic.is_table)
        self._by_name = {topic.name: topic for topic in topics}
        self.progress = AllInputs({topic.name: topic.progress for topic in self.topics})
        self._only = topics[0] if len(topics) == 1 else None
        self.is_held = False
        """Whether the last `take` was blocked by an earlier message still in flight."""
        self.waits_to_settle = False
        """Whether messages wait until other topics are complete, and for a `ReorderDelay`."""
        self.is_settling = False
        """Whether the last `take` was blocked only by that wait."""

    def __getitem__(self, topic: str) -> InputTopic:
        return self._by_name[topic]

    def add(self, topic: str, messages: Sequence[Any]) -> None:
        """Buffer fetched messages."""
        self._by_name[topic].add(messages)

    def note_end(self, topic: str) -> None:
        """There is nothing more in the topic just now."""
        self.progress[topic].note_end(self.progress[topic].end_offset)

    def clear(self) -> None:
        """Drop all buffered messages."""
        for topic in self.topics:
            topic.clear()

    def waiting(self, topic: str) -> int:
        """The number of buffered messages of a topic."""
        return len(self._by_name[topic])

    def crowded(self) -> list[str]:
        """The topics that hold too many messages for slow writers."""
        return [
            one.name
            for one in self.topics
            if len(one) - one.ready_count > MANY_MESSAGES * one.scale
        ]

    @property
    def is_loading(self) -> bool:
        """Whether any table is still loading."""
        return any(topic.progress.is_loading for topic in self.topics)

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
        if self.is_loading:
            return self._take_loading(limit)
        self.is_held = self.is_settling = False
        if (only := self._only) is not None and not only.is_sorted:
            limit = limit if allowed is None else allowed(only.name, limit)
            return (only.name, only.take(limit)) if only and limit else None
        if any(not topic and topic.progress.has_more for topic in self.topics):
            return None
        waiting = [topic for topic in self.topics if topic]
        if not waiting or self._would_overtake_producers(waiting):
            return None
        first, end_ms = waiting[0], EVERYTHING
        if len(waiting) > 1 or min(topic.until_ms for topic in self.topics) < EVERYTHING:
            first = min(waiting, key=lambda topic: topic.head_ms)
            end_ms = self._end_of_turn_ms(first)
            if first.head_ms >= end_ms:
                self.is_held = True
                return None
        most, limit = limit, limit if allowed is None else allowed(first.name, limit)
        if not limit:
            return None
        if self.waits_to_settle and not (first is only and first.is_backlog):
            limit = min(limit, first.undelayed_count, self._settled_count(first))
            if not limit:
                self.is_settling = True
                return self._take_overdue(most, allowed)
        if end_ms >= EVERYTHING:
            return first.name, first.take(limit)
        messages = first.take_until(end_ms, limit)
        if not first.is_table:
            for topic in self.topics:
                topic.note_passed(first)
        return first.name, messages

    def _would_overtake_producers(self, waiting: Sequence[InputTopic]) -> bool:
        """Whether these topics would move time past one whose producers seek its new leader."""
        is_awaited = any(one.progress.awaits_producers and not one for one in self.topics)
        return is_awaited and not all(one.is_table for one in waiting)

    def _take_overdue(
        self, limit: int, allowed: Allowed | None
    ) -> tuple[str, Sequence[Any]] | None:
        """Messages that would wait for ever, as another topic always has a new one that is earlier."""
        if any(topic.until_ms < EVERYTHING for topic in self.topics):
            return None
        waiting = sorted((topic for topic in self.topics if topic), key=lambda one: one.head_ms)
        for at, topic in enumerate(waiting[1:], 1):
            until_s = min(earlier.progress.taken_s for earlier in waiting[:at]) - TIMING.skew_s
            count = min(limit, topic.undelayed_count, self._settled_count(topic))
            count = count if allowed is None else allowed(topic.name, count)
            if count := min(count, topic.progress.count_written_by(until_s)):
                end_ms = min((later.head_ms for later in waiting[at + 1 :]), default=EVERYTHING)
                return topic.name, topic.take_until(end_ms, count)
        return None

    def _settled_count(self, first: InputTopic) -> int:
        """How many messages need not wait for earlier ones of the other topics."""
        others = self._others(first)
        awaited = (t for t in others if (not t if first.is_table else t.may_get_earlier))
        until_s = min((topic.progress.settled_s for topic in awaited), default=inf)
        return len(first) if until_s == inf else first.progress.count_written_by(until_s)

    def _others(self, one: InputTopic) -> Iterator[InputTopic]:
        """The topics whose messages may have to wait for each other; sorted ones have marks."""
        return (t for t in self.topics if t is not one and not (t.is_sorted and one.is_sorted))

    def unconfirmed(self) -> list[str]:
        """The topics whose leaders have yet to confirm that buffered messages of others may go."""
        return [
            topic.name
            for topic in self.topics
            if topic.progress.is_fetched
            and not topic.progress.is_behind
            and any(
                t.progress.last_written_s > topic.progress.confirmed_s for t in self._others(topic)
            )
        ]

    def _end_of_turn_ms(self, first: InputTopic) -> int:
        """The time at which `first` must yield to other topics' buffered or in-flight messages.

        On equal timestamps, the topic listed earlier goes first.
        """
        end_ms, is_before = first.until_ms + 1, 0
        for topic in self.topics:
            if topic is first:
                is_before = 1
                continue
            end_ms = min(end_ms, topic.until_ms + is_before)
            if topic:
                end_ms = min(end_ms, topic.head_ms + is_before)
        return end_ms

    def end_empty_loads(self) -> bool:
        """End the load of a routed table whose last marks came before the start; True if one ends."""
        idle = [one for one in self.topics if one.progress.is_loading and one.progress.is_idle]
        for topic in idle:
            if not topic.progress.loads_to_end:
                topic.load(0)
        return not all(one.progress.is_loading for one in idle)

    def _take_loading(self, limit: int) -> tuple[str, Sequence[Any]] | None:
        for topic in self.topics:
            if topic.progress.is_loading and topic and (messages := topic.load(limit)):
                return topic.name, messages
        return None


class UnorderedInputs(Inputs):
    """The topics of an aggregate. Its own events and outcomes go first, and no topic waits for another."""

    def take(self, limit: int, allowed: Allowed | None = None) -> tuple[str, Sequence[Any]] | None:
        for topic in self.topics:
            if topic.progress.is_loading:  # All events go before the first outcome.
                return (topic.name, topic.load(limit)) if topic else None
        return next(((topic.name, topic.take(limit)) for topic in self.topics if topic), None)

    def unconfirmed(self) -> list[str]:
        return []
