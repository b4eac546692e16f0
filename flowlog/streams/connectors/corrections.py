"""The protocols by which a file source handles files that change after it has read them.

They serve to fill a table from files, and to recompute under `flowlog dev` and `flowlog run`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol, runtime_checkable

if TYPE_CHECKING:
    from .protocols import SourceRun


class SourceChange(NamedTuple):
    """A difference between a file and what the source has read of it.

    kind: "added" if it has new rows; "earlier" if a fresh start would read these before others that
        were read; "corrected" if rows that were read have changed; "gone" if they cannot be read again;
        "withdrawn" if they are gone and are not to count; "renamed" if they are now in a file of
        another name.
    row_count: how many of its rows were read.
    is_whole: all other rows that the source has read can be read again.
    """

    name: str
    kind: Literal["added", "earlier", "corrected", "gone", "withdrawn", "renamed"]
    row_count: int = 0
    is_whole: bool = True


def missing_names(changes: Iterable[SourceChange]) -> list[str]:
    """The names of the files whose rows still count, but cannot be read again."""
    return sorted(change.name for change in changes if change.kind == "gone" and change.row_count)


@runtime_checkable
class CorrectedSource(Protocol):
    """A file source that can list how its files differ from what it has read.

    It heeds `SourceRun.defers` and `SourceRun.table`.
    """

    def changes(self, run: SourceRun) -> Sequence[SourceChange]:
        """The changes that `read` would find now. It does not wait for files to settle."""
        ...


class TableChange(NamedTuple):
    """The updates and deletes that make a table match its source's files.

    `key_count`: how many rows the table has before.
    """

    updates: Sequence[Any]
    deletes: Sequence[Any]
    key_count: int


class SourceTable(Protocol):
    """The table that the app makes of a source's topic."""

    stops_at_bad_rows: bool

    def change_to(self, records: Iterable[Any]) -> TableChange:
        """Compare with the committed rows. Of several records with one key, the last counts."""
        ...
