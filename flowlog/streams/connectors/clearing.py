"""The protocols for sinks whose rows `flowlog dev` and `flowlog run` replace after an edit.

The recomputed results are *staged*: they stay hidden until all are written.

A sink's *target* is the table, file or other system that it writes to.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, Protocol, runtime_checkable

from flowlog.errors import FlowlogError

from .protocols import SinkRun, SinkWriter


class StagedOutputLostError(FlowlogError):
    """The error for a staged output that has lost its writes, as with a lost connection.

    The run begins new staged outputs.
    """

    def __init__(self, message: str) -> None:
        super().__init__(message, code="CONNECTOR_FAILED")


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetFacts:
    """The facts about a sink's target that say what clearing it would mean.

    is_local: it is on this machine.
    has_own_offsets: a sink with one of the own ids has written it.
    has_other_rows: it has rows that may come from elsewhere.
    keeps_other_rows: clearing leaves those.
    may_repeat_rows: it appends, and the app may have written some of those rows under other ids.
    is_shared: another app writes it.
    added_count: at least so many rows were added to it by others, and clearing would delete them.
    """

    is_local: bool
    has_own_offsets: bool = False
    has_other_rows: bool = False
    keeps_other_rows: bool = False
    may_repeat_rows: bool = False
    is_shared: bool = False
    added_count: int = 0

    @property
    def loses_other_rows(self) -> bool:
        return self.has_other_rows and not self.keeps_other_rows


class StagedOutput(Protocol):
    """A staging area that takes a sink's writes during one run.

    Readers of the target see none of them before `publish`.
    """

    def open(self, run: SinkRun) -> AbstractContextManager[SinkWriter]:
        """As `Sink.open`, in the sink's thread. A later writer sees what the earlier ones wrote.

        It and its writer raise `StagedOutputLostError` once any of that is gone.
        """
        ...

    def publish(self) -> None:
        """Make the rows and the offsets those of the target, at once. No writer is open any more."""
        ...


@dataclass(frozen=True, slots=True)
class Losses:
    """What a staged output destroys that is not recorded as its sink's own.

    added_count: so many rows that others have added.
    risks: all else. Each completes the sentence "Replacing the rows would".
    """

    added_count: int = 0
    risks: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.added_count or self.risks)


@runtime_checkable
class AskingStagedOutput(Protocol):
    """A staged output whose losses depend on the results, so that it must ask while it runs."""

    def ask_with(self, confirm: Callable[[Losses], None]) -> None:
        """Set the function that raises unless the user agrees. Without one, all losses are refused.

        The staged output calls it before it makes any loss final, perhaps in a sink's thread.
        """
        ...

    def finish(self) -> Losses:
        """Do all that comes before `publish`, still hidden. No writer is open any more."""
        ...


@runtime_checkable
class ClearableSink(Protocol):
    """A sink that can replace its rows through a staged output.

    `own_ids`: each `SinkRun.id` that the app's sinks have had. The columns need not fit the code.
    """

    def describe_target(self, run: SinkRun, own_ids: Collection[str]) -> TargetFacts:
        """Report who has written the target, without changing anything."""
        ...

    def stage_output(
        self, run: SinkRun, replaced_ids: Collection[str] | None, shared: dict[Any, Any]
    ) -> AbstractContextManager[StagedOutput]:
        """Begin to stage output. Leaving the block, or a kill, discards all that is not published.

        A run begins the staged outputs of all its sinks, lets the sinks write side by side, and then
        publishes one staged output after the other.

        Args:
            replaced_ids: the sink opens as a new one, and what it writes takes the place of the rows
                of these sinks. With None, the staged output goes on from the target as it is now.
            shared: the same for all these staged outputs, so that those of one database can share a
                transaction.
        """
        ...
