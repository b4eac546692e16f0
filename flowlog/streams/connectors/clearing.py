"""A sink whose target `flowlog dev` can empty, before the app computes its results again."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Protocol, runtime_checkable

from .protocols import SinkRun


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetFacts:
    """What clearing a target would mean.

    is_local: it is on this machine.
    has_other_rows: clearing would delete rows that may come from elsewhere.
    is_shared: another app writes it, or other data refers to its rows. It is never cleared.
    """

    is_local: bool
    has_other_rows: bool = False
    is_shared: bool = False


@runtime_checkable
class ClearableSink(Protocol):
    """`own_ids`: each `SinkRun.id` that the app's sinks have had. The columns need not fit the code."""

    def describe_target(self, run: SinkRun, own_ids: Collection[str]) -> TargetFacts:
        """Change nothing."""
        ...

    def clear_target(self, run: SinkRun, own_ids: Collection[str]) -> None:
        """Delete the rows and the offsets, so that the sink opens as a new one. Safe to repeat."""
        ...
