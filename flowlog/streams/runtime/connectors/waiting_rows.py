"""Collects the messages that a sink has read, and cuts them into the batches that it writes.

A sink that takes whole answers of a gathered view is never cut within one, unless memory runs short; see
`connectors/answer_marks.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import methodcaller
from typing import Any, Final

from flowlog.streams.connectors.answer_marks import NEXT_COMMIT, is_marked

MESSAGE_BYTES: Final = 300
"""What each message counts, besides its value."""
ANSWER_BYTES_MAX: Final = 256 << 20
"""A larger answer is written in parts."""
_VALUE: Final = methodcaller("value")


class WaitingRows:
    """A partition's messages that are not written yet."""

    def __init__(self, since_s: float, *, takes_answers: bool) -> None:
        self.since_s = since_s
        self.size_bytes = 0
        self.ready_count = 0
        """How many of them may be written. The others are the first rows of an answer."""
        self._takes_answers = takes_answers
        self._messages: list[Any] = []

    def __bool__(self) -> bool:
        return bool(self._messages)

    def add(self, messages: Sequence[Any]) -> None:
        count = len(messages)
        while self._takes_answers and count and is_marked(messages[count - 1].headers()):
            count -= 1
        if count:
            self.ready_count = len(self._messages) + count
        self._messages += messages
        self.size_bytes += _size_bytes(messages)

    def note_end(self, offset: int) -> None:
        """The partition is read up to this offset, where a commit ends."""
        last = self._messages[-1]
        if last.offset() < offset and NEXT_COMMIT not in (last.headers() or ()):
            self.ready_count = len(self._messages)

    @property
    def has_too_much(self) -> bool:
        """Whether it has nothing but a part of an answer, and no room for the rest."""
        return not self.ready_count and self.size_bytes > ANSWER_BYTES_MAX

    def take(self, now_s: float) -> list[Any]:
        """Remove and return the messages that are ready, or all if it `has_too_much`."""
        count = len(self._messages) if self.has_too_much else self.ready_count
        taken = self._messages[:count]
        self._messages = self._messages[count:]
        self.size_bytes = _size_bytes(self._messages)
        self.since_s = now_s
        self.ready_count = 0
        return taken


def answer_end(messages: Sequence[Any], count: int) -> int:
    """How many of the messages a batch has if it takes `count`, and the rest of the last one's answer."""
    while count < len(messages) and is_marked(messages[count - 1].headers()):
        count += 1
    return count


def middle_of(messages: Sequence[Any]) -> int:
    """Where to halve a batch: between two answers, if it has several."""
    half = len(messages) // 2
    if (count := answer_end(messages, half)) < len(messages):
        return count
    ends = (count for count in range(half, 0, -1) if not is_marked(messages[count - 1].headers()))
    return next(ends, half)


def _size_bytes(messages: Sequence[Any]) -> int:
    return sum(map(len, filter(None, map(_VALUE, messages)))) + MESSAGE_BYTES * len(messages)
