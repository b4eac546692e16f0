"""A sink whose target `flowlog dev` and `flowlog run` can empty, before the app computes its results again."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Protocol, runtime_checkable

from .protocols import SinkRun


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetFacts:
    """What clearing a target would mean.

    is_local: it is on this machine.
    has_own_offsets: a sink with one of the own ids has written it.
    has_other_rows: it has rows that may come from elsewhere.
    keeps_other_rows: clearing leaves those.
    may_repeat_rows: it appends, and the app may have written some of those rows under other ids.
    is_shared: another app writes it, or other data refers to its rows.
    """

    is_local: bool
    has_own_offsets: bool = False
    has_other_rows: bool = False
    keeps_other_rows: bool = False
    may_repeat_rows: bool = False
    is_shared: bool = False

    @property
    def loses_other_rows(self) -> bool:
        return self.has_other_rows and not self.keeps_other_rows


@runtime_checkable
class ClearableSink(Protocol):
    """`own_ids`: each `SinkRun.id` that the app's sinks have had. The columns need not fit the code."""

    def describe_target(self, run: SinkRun, own_ids: Collection[str]) -> TargetFacts:
        """Change nothing."""
        ...

    def clear_target(self, run: SinkRun, own_ids: Collection[str], *, may_drop: bool) -> None:
        """Delete the rows and the offsets, so that the sink opens as a new one. Safe to repeat.

        No worker writes the target meanwhile. `may_drop`: a table whose columns no longer fit goes too.
        """
        ...
