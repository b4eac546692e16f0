"""The end offsets of one partition over time, which say when its records were written.

A task needs that to tell an idle partition from one whose records have not been fetched yet.

That the client reports the end of a partition does not prove that there is nothing more. The worker
may have been frozen since, the leader may be silent, and an open transaction hides all records after
it. So only a leader's answer counts, and only for the moment at which it was asked.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from math import inf
from typing import Final

ENDS_MAX: Final = 1_000
"""Beyond this every other end is dropped, which only makes the answers more cautious."""


class EndOffsets:
    """The history of one partition's end offsets (high watermarks).

    They ascend, and each has the first and the last moment that it was valid.
    """

    __slots__ = ("_confirmed_s", "_offsets", "_seen_s")

    def __init__(self) -> None:
        self._offsets: list[int] = []
        self._seen_s: list[float] = []
        """The records below the offset had been written by this time."""
        self._confirmed_s: list[float] = []
        """No record from the offset on had been written at this time."""

    def __bool__(self) -> bool:
        return bool(self._offsets)

    def note(self, end_offset: int, seen_s: float, confirmed_s: float = -inf) -> None:
        """Record that the partition had reached this end by `seen_s`.

        It had no more records at `confirmed_s`.
        """
        offsets = self._offsets
        confirmed = self._confirmed_s
        if not offsets or end_offset > offsets[-1]:
            if len(offsets) >= ENDS_MAX:
                for column in offsets, self._seen_s, confirmed:
                    del column[1:-1:2]
            offsets.append(end_offset)
            self._seen_s.append(seen_s)
            confirmed.append(max(confirmed_s, confirmed[-1]) if confirmed else confirmed_s)
        elif end_offset == offsets[-1]:
            confirmed[-1] = max(confirmed[-1], confirmed_s)
        elif confirmed_s > self._seen_s[-1]:  # The log was truncated. Else the answer is just old.
            index = bisect_left(offsets, end_offset)
            del offsets[index:], self._seen_s[index:], confirmed[index:]
            self.note(end_offset, seen_s, confirmed_s)

    def forget_below(self, offset: int) -> None:
        """Drop the ends that only questions about lower offsets would need."""
        if (index := bisect_right(self._offsets, offset) - 1) > 0:
            del self._offsets[:index], self._seen_s[:index], self._confirmed_s[:index]

    @property
    def last_offset(self) -> int:
        """The latest end offset; -1 if none is known."""
        return self._offsets[-1] if self._offsets else -1

    @property
    def last_moved_s(self) -> float:
        """When the last end was first seen. An end must be known."""
        return self._seen_s[-1]

    @property
    def last_confirmed_s(self) -> float:
        """Until when the last end is known to have been the end. An end must be known."""
        return self._confirmed_s[-1]

    def complete_s(self, offset: int) -> float:
        """A time at which the partition had no record from this offset on; -inf if none is known."""
        index = bisect_right(self._offsets, offset)
        return self._confirmed_s[index - 1] if index else -inf

    def written_s(self, offset: int) -> float:
        """A time by which the record with this offset had been written; inf if none is known."""
        index = bisect_right(self._offsets, offset)
        return self._seen_s[index] if index < len(self._offsets) else inf

    def end_at(self, time_s: float) -> int:
        """The offset below which all records are known to have been written by that time."""
        index = bisect_right(self._seen_s, time_s)
        return self._offsets[index - 1] if index else -1
