"""The protocol for sinks with append-only targets, where reprocessing would duplicate rows.

A sink's *target* is the table, file or other system that it writes to.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol, runtime_checkable


@runtime_checkable
class AppendingWriter(Protocol):
    """An open sink that can tell which sinks have added rows to its target."""

    def appending_sinks(self) -> Collection[str]:
        """Each `SinkRun.id` with an offset in the target; none if that is empty, or upserted by key."""
        ...
