"""Counts the losses of data that a worker notices and cannot undo, so that its report shows them.

Whoever notices a loss logs the details. The counts belong to the process, as its log does.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final, Literal

Kind = Literal[
    "input",
    "ahead",
    "clock",
    "commits",
    "deletes",
    "joined_rows",
    "keys",
    "late",
    "offsets",
    "source",
    "sums",
    "target",
]

MEANINGS: Final[Mapping[str, str]] = {
    "input": "input was deleted before the app read it",
    "ahead": "records were dropped because their times are too far ahead",
    "clock": "a view may lack rows that it has dropped while a clock was ahead",
    "commits": "the cluster has lost commits, so tables may lack records or count them twice",
    "deletes": "compaction may have removed deletes before a table read them",
    "joined_rows": "a join may have missed rows that were compacted or out of order",
    "keys": "equal keys have different bytes or partitions, so they have different rows and do not join",
    "late": "records came too late for their windows or joins, and were dropped",
    "offsets": "another program has set the offsets, so records may be skipped or repeated",
    "source": "a source has lost a file or a session, which may have had unread records",
    "sums": "a sum whose state lacks its finite part stays NaN until its table is rebuilt",
    "target": "a sink's target was rolled back, and lacks rows",
}

_counts: Final = Counter[str](dict.fromkeys(MEANINGS, 0))
"""The losses by kind. It has all its keys from the start, so that any thread can copy it."""


def note_loss(kind: Kind) -> None:
    """Count one event, however many records it concerns."""
    _counts[kind] += 1


def noted_losses() -> Counter[str]:
    """The events of each kind since the process started."""
    return _counts.copy()
