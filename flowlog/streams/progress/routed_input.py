"""Reads input that is rerouted by key after an app has been repartitioned.

An internal topic, the routed topic, carries the input's records to the tasks that have their keys.
The task that copies them there is the *router*.

The steps see each record as it was in the input, so `ctx.id`, dead letters and failures name its place
there. In the routed topic its timestamp is its event time, a missing key is empty, and its value is:

    partition, int32 | offset, int64 | timestamp ms, int64 | the router's time in ms, int64 |
    has a key, has a value, is too far ahead: a byte each | value …
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from math import inf
from typing import Any, Final

from flowlog.streams.errors import StateError

from .merged_input import MergedInput
from .sorted_rows import SORTED_MESSAGE
from .watermarks import EVERYTHING
from .writer_commits import WriterCommits
from .writers import Writers

_HEAD: Final = struct.Struct(">iqqq???")
_PARTITION, _OFFSET, _TIMESTAMP, _ROUTER_TIME, _HAS_KEY, _HAS_VALUE, _IS_AHEAD = range(7)
_CREATE_TIME: Final = 1
RECENT_KEYS: Final = 10_000
"""A task checks the order of at least so many of its latest keys."""
_TIE_MS: Final = 2**-11
"""A partition's number times this is less than a millisecond; see `WRITERS_MAX`."""


def routed_value(message: Any, router_ms: int, is_ahead: bool) -> bytes:
    """The value under which an input's message goes to the routed topic."""
    value: bytes | None = message.value()
    place = message.partition(), message.offset(), message.timestamp()[1]
    head = _HEAD.pack(*place, router_ms, message.key() is not None, value is not None, is_ahead)
    return head + (value or b"")


class RoutedMessage:
    """An input's message, from its copy in the routed topic."""

    __slots__ = ("_copy", "_head", "_topic", "is_ahead", "router_ms")

    def __init__(self, topic: str, copy: Any) -> None:
        self._topic = topic
        self._copy = copy
        self._head: tuple[int, ...] = _HEAD.unpack_from(copy.value())
        self.router_ms = self._head[_ROUTER_TIME]
        self.is_ahead = self._head[_IS_AHEAD]

    @property
    def routed_copy(self) -> Any:
        return self._copy

    def topic(self) -> str:
        return self._topic

    def partition(self) -> int:
        return self._head[_PARTITION]

    def offset(self) -> int:
        return self._head[_OFFSET]

    def timestamp(self) -> tuple[int, int]:
        return _CREATE_TIME, self._head[_TIMESTAMP]

    def key(self) -> Any:
        return self._copy.key() if self._head[_HAS_KEY] else None

    def value(self) -> Any:
        return self._copy.value()[_HEAD.size :] if self._head[_HAS_VALUE] else None

    def headers(self) -> Any:
        return self._copy.headers()


class RoutedInput(MergedInput):
    """The input buffer for one partition of a routed topic.

    Of records with the same time, those of the input's lower partition go first. When a topic grows to
    a multiple of its partitions, a key can only move to a higher one.
    """

    __slots__ = ("_checks_order", "_input", "_older", "_recent", "input_offsets")

    adjusts_times = True

    def __init__(
        self,
        name: str,
        writers: Writers,
        commits: WriterCommits,
        input_topic: str,
        input_offsets: Mapping[int, int],
        *,
        is_loading: bool,
        checks_order: bool,
        **options: Any,
    ) -> None:
        """The options are those of `MergedInput`."""
        super().__init__(name, writers, commits, **options)
        self._input = input_topic
        self._checks_order = checks_order
        self._recent: dict[bytes, bytes] = {}
        """By key, the head of its last record. `_older` is the generation before."""
        self._older: dict[bytes, bytes] = {}
        self.input_offsets = dict(input_offsets)
        """By partition of the input, the offset after the last record that the task has taken."""
        self.progress.is_loading = is_loading
        self.progress.loads_to_end = False

    def _sent_until_ms(self, written_s: float) -> int:
        """One ms less than usual: a lower partition may still send the time of its last watermark."""
        until_ms = super()._sent_until_ms(written_s)
        return until_ms if until_ms == EVERYTHING else until_ms - 1

    def load(self, limit: int) -> Sequence[Any]:
        """Take the next messages of a table's first load.

        A table is loaded once the task has taken what its input held at some moment.
        """
        messages = self.take(count) if (count := min(limit, self.ready_count)) else ()
        self.progress.is_loading = self.commits.complete_s(self.taken_s) == -inf
        return messages

    def _sort_time(self, message: Any, time_ms: int) -> float:
        return time_ms + int.from_bytes(message.value()[:4]) * _TIE_MS

    def clear(self) -> None:
        super().clear()
        self._recent = {}
        self._older = {}

    def _check_order(self, count: int) -> None:
        """Raises StateError if a key's record was overtaken by a newer one from a higher partition."""
        if len(self._recent) > RECENT_KEYS:
            self._older = self._recent
            self._recent = {}
        recent = self._recent
        older = self._older
        size = _HEAD.size
        for row in map(self._rows.__getitem__, range(count)) if self._checks_order else ():
            if key := row[SORTED_MESSAGE].key():
                head = row[SORTED_MESSAGE].value()[:size]
                last = recent.get(key) or older.get(key)
                if last and head < last:  # A head begins with the partition and the offset.
                    self._refuse_overtaken(_HEAD.unpack(head), _HEAD.unpack(last))
                recent[key] = head

    def _refuse_overtaken(self, head: tuple[int, ...], last: tuple[int, ...]) -> None:
        partition, offset, sent_ms = head[:3]
        last_partition, last_offset, last_ms = last[:3]
        if partition < last_partition and sent_ms < last_ms:
            raise StateError(
                f"{self._input}-{partition}@{offset} would be processed after a newer record of its"
                f" key, {self._input}-{last_partition}@{last_offset}: the key moved to another"
                " partition while event times were out of order",
                code="INPUT_GROWN",
                hint=f'to go on in this order, add accept_grown_input=["{self._input}"] to fl.App;'
                " then correct the key's rows if they depend on the order",
            )

    def take(self, limit: int) -> Sequence[Any]:
        messages = list(super().take(limit))
        for index, copy in enumerate(messages):
            if copy.key() is not None:
                message = messages[index] = RoutedMessage(self._input, copy)
                self.input_offsets[message.partition()] = message.offset() + 1
        return messages
