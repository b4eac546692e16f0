"""Adds a commit number and the names of a task's tables to its offset commit metadata.

From these, the task's next owner detects lost commits and new tables.
"""

from __future__ import annotations

from typing import Final

from msgspec import structs

from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.topology import SubTopology

JUMPS_KEPT: Final = 4


class CommitStamp:
    """The part of a task that numbers its commits, and names its tables in them."""

    def __init__(self, sub_topology: SubTopology, last: TaskPosition, *, now_ms: int) -> None:
        self.number = max(last.commit_number + 1, now_ms)
        """Of the next commit. It increases across owners; the wall clock stands in if the last
        number is unknown."""
        jump = last.commit_number, self.number
        self._jumps = (*last.jumps, jump)[-JUMPS_KEPT:] if last.commit_number else ()
        self._stores = tuple(node.name for node in sub_topology.stores)

    def apply(self, position: TaskPosition) -> TaskPosition:
        """The position with the number and the tables filled in."""
        return structs.replace(
            position, stores=self._stores, commit_number=self.number, jumps=self._jumps
        )
