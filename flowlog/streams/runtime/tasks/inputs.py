"""A task's input buffers: the topic with the smallest event time is processed first.

Each partition keeps its arrival order regardless of timestamps; for repartition topics see
`merged_input`. Event times may be inside the values, so they are extracted only while several
topics have buffered messages. A topic with an empty buffer blocks the others while it has more to
fetch; a repartition topic blocks them while an earlier record is in flight. On a task's first
start, lookup tables are read to their end before anything else.

Source: PartitionGroup in Kafka Streams.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, ClassVar, Final

from flowlog.streams.topology.progress import EVERYTHING

from .async_steps import Concurrency

TimeOf = Callable[[Any], int]

FEW_MESSAGES: Final = 8
MANY_MESSAGES: Final = 50_000
"""Fetching a topic pauses when this many of its messages are buffered."""


class InputTopic:
    """The input buffer of one topic partition."""

    __slots__ = (
        "_at",
        "_messages",
        "_seen_count",
        "_settled_count",
        "_time_of",
        "_times",
        "is_at_end",
        "is_loading",
        "is_table",
        "name",
        "partner_offsets",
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
        self.is_loading = is_loading
        self.is_at_end = False
        self._time_of = time_of
        self._messages: list[Any] = []
        self._times: list[int] = []
        """The event times of the first messages, computed on demand."""
        self._at = 0
        self._settled_count = self._seen_count = 0
        self.partner_offsets: dict[str, int] = {}
        """The high watermarks of the task's other topics at the last `settle`."""

    def __len__(self) -> int:
        """The number of buffered messages."""
        return len(self._messages) - self._at

    def add(self, messages: Sequence[Any]) -> None:
        del self._messages[: self._at], self._times[: self._at]
        self._at = 0
        self._messages += messages
        self.is_at_end = False

    def clear(self) -> None:
        self._messages, self._times, self._at = [], [], 0
        self._settled_count = self._seen_count = 0
        self.is_at_end = False

    def settle(self) -> None:
        """See `Inputs.settle`."""
        self._settled_count, self._seen_count = self._seen_count, len(self)

    def hold(self) -> None:
        """Called in place of `settle` while another topic has records that are not visible yet."""

    @property
    def settled_count(self) -> int:
        """How many messages need not wait for earlier ones of other topics."""
        return self._settled_count

    @property
    def undelayed_count(self) -> int:
        """How many messages need not wait for earlier ones of this topic."""
        return len(self)

    @property
    def head_ms(self) -> int:
        """The time of the next message."""
        return self._next_times(1)[0]

    @property
    def last_ms(self) -> int:
        """The time of the message that was taken last."""
        return self._time_of(self._messages[self._at - 1])

    @property
    def until_ms(self) -> int:
        """A lower bound on the time of messages still in flight."""
        return EVERYTHING

    @property
    def ready_count(self) -> int:
        """How many buffered messages are ready to process."""
        return len(self)

    def widen(self, limit: int, concurrency: Concurrency | None) -> int:
        """How many messages to take for `limit`; see `Concurrency.widen`."""
        if concurrency is None or limit >= concurrency.calls:
            return limit
        return concurrency.widen(limit, self._messages[self._at : self._at + concurrency.calls])

    def take(self, limit: int) -> Sequence[Any]:
        """The next messages, at most `limit`."""
        begin = self._at
        self._at = min(len(self._messages), begin + limit)
        self._note_taken(self._at - begin)
        return self._messages[begin : self._at]

    def _note_taken(self, count: int) -> None:
        self._settled_count = max(0, self._settled_count - count)
        self._seen_count = max(0, self._seen_count - count)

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
        self._only = topics[0] if len(topics) == 1 else None
        self.is_held = False
        """Whether the last `take` was blocked by an earlier message still in flight."""
        self.waits_to_settle = False
        """Whether messages wait a moment where another topic has none; see `settle`."""
        self.is_settling = False
        """Whether the last `take` was blocked only by that wait."""

    def add(self, topic: str, messages: Sequence[Any]) -> None:
        """Buffer fetched messages."""
        self._by_name[topic].add(messages)

    def note_end(self, topic: str) -> None:
        """There is nothing more in the topic just now."""
        found = self._by_name[topic]
        found.is_at_end = True
        if not found:
            found.is_loading = False

    def note_more(self, topic: str) -> None:
        """The topic has more messages after all; a table's initial load does not wait for them."""
        found = self._by_name[topic]
        found.is_at_end = found.is_at_end and found.is_loading

    def settle(
        self,
        high_watermarks: Mapping[str, int] | None = None,
        has_read: Callable[[str, int], bool] = lambda topic, offset: True,
    ) -> None:
        """Called periodically: release messages that were already buffered at the last call.

        Records written to several topics together are not fetched together. A message processed on
        arrival, without waiting for the other topics, would join with an older row or none. So it
        also waits until they are read as far as they were written then, open transactions included.
        """
        ends = {
            name: offset
            for name, offset in (high_watermarks or {}).items()
            if len(self._by_name[name]) < MANY_MESSAGES // 2  # Else it may not be fetched.
        }
        for topic in self.topics:
            wanted = topic.partner_offsets.items()
            if all(has_read(name, min(at, ends.get(name, 0))) for name, at in wanted):
                topic.settle()
                topic.partner_offsets = {n: at for n, at in ends.items() if n != topic.name}
            else:
                topic.hold()

    def clear(self) -> None:
        """Drop all buffered messages."""
        for topic in self.topics:
            topic.clear()

    def waiting(self, topic: str) -> int:
        """The number of buffered messages of a topic."""
        return len(self._by_name[topic])

    def last_ms(self, topic: str) -> int:
        """The time of the message of a topic that was taken last."""
        return self._by_name[topic].last_ms

    def ready_count(self, topic: str) -> int:
        """How many of a topic's buffered messages are ready to process."""
        return self._by_name[topic].ready_count

    @property
    def is_loading(self) -> bool:
        """Whether any table is still loading."""
        return any(topic.is_loading for topic in self.topics)

    @property
    def loading(self) -> tuple[str, ...]:
        """The tables that are still loading."""
        return tuple(topic.name for topic in self.topics if topic.is_loading)

    @property
    def is_idle(self) -> bool:
        """Whether all available input has been processed."""
        return all(topic.is_at_end and not topic for topic in self.topics)

    def unfinished(self) -> list[str]:
        """The topics that have, or may have, unprocessed messages."""
        return [topic.name for topic in self.topics if topic or not topic.is_at_end]

    def take(
        self, limit: int, concurrency: Concurrency | None = None
    ) -> tuple[str, Sequence[Any]] | None:
        """The next topic to process and its messages; None if no message is ready.

        Takes at most `limit`, or as many as async steps can process concurrently in the same time.
        """
        if self.is_loading:
            return self._take_loading(limit)
        self.is_held = self.is_settling = False
        if (only := self._only) is not None and not only.is_sorted:
            return (only.name, only.take(only.widen(limit, concurrency))) if only else None
        if any(not topic and not topic.is_at_end for topic in self.topics):
            return None
        waiting = [topic for topic in self.topics if topic]
        if not waiting:
            return None
        first, end_ms = waiting[0], EVERYTHING
        if len(waiting) > 1 or min(topic.until_ms for topic in self.topics) < EVERYTHING:
            first = min(waiting, key=lambda topic: topic.head_ms)
            end_ms = self._end_of_turn_ms(first)
            if first.head_ms >= end_ms:
                self.is_held = True
                return None
        limit = first.widen(limit, concurrency)
        if self.waits_to_settle:
            limit = min(limit, first.undelayed_count)
            if len(waiting) < len(self.topics):
                limit = min(limit, first.settled_count)
            if not limit:
                self.is_settling = True
                return None
        if end_ms >= EVERYTHING:
            return first.name, first.take(limit)
        return first.name, first.take_until(end_ms, limit)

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

    def _take_loading(self, limit: int) -> tuple[str, Sequence[Any]] | None:
        for topic in self.topics:
            if topic.is_loading and topic:
                messages = topic.take(limit)
                topic.is_loading = bool(topic) or not topic.is_at_end
                return topic.name, messages
        return None
