"""`RunSummary`: the record counts and result tables of a batch run, which `App.run_once` returns."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Self

if TYPE_CHECKING:
    from .results import RunTables


class _WithTables:
    """The base class of `RunSummary` that holds its result tables.

    The tables are no field of the summary, so they are not compared, copied or pickled with it.
    """

    __slots__ = ("_tables",)
    _tables: RunTables


@dataclass(frozen=True, slots=True, kw_only=True)
class RunSummary(_WithTables):
    """The summary of one batch run: its record counts and its result tables.

    The counts are by the name of a source, topic, step or sink.

    read: the records that the sources have read, and that the steps have read of other input topics.
    written: the rows that the sinks have written.
    late: too late for a window or a join, whether they went to a `late=` topic or not.
    failed: skipped, or made dead letters; also those whose time is too far ahead.
    unreadable: the files that a source has had to leave out, or a part of which is damaged.
    dropped: left out for lack of a key or a value. That is no problem by itself.
    unmatched: left out by an inner join, because its table has no row for them.
    repeated_keys: the rows of a table's files that have the key of an earlier row, and replace it.
    losses: sentences on data that was lost in other ways.
    replaced: the sinks' targets in which it has replaced the rows of an earlier run.
    recomputed: why the results in a data folder were computed again; "" if they were not.
    has_closed_windows: false with a data folder or a cluster.
    """

    read: Mapping[str, int]
    written: Mapping[str, int]
    late: Mapping[str, int]
    failed: Mapping[str, int]
    unreadable: Mapping[str, int]
    dropped: Mapping[str, int]
    unmatched: Mapping[str, int] = field(default_factory=dict)
    repeated_keys: Mapping[str, int] = field(default_factory=dict)
    losses: tuple[str, ...]
    replaced: tuple[str, ...] = ()
    recomputed: str = ""
    has_closed_windows: bool

    @property
    def tables(self) -> RunTables:
        """By name, the tables and final streams, each with `rows`, `to_pandas`, `to_polars` and `to_arrow`.

        These are the methods of `Stream`. A copy of the summary has no tables.
        """
        from .results import RunTables

        return self._tables if hasattr(self, "_tables") else RunTables()

    def _with_tables(self, tables: RunTables) -> Self:
        object.__setattr__(self, "_tables", tables)
        return self

    @property
    def is_complete(self) -> bool:
        """Whether no record was late, failed or lost, and every file could be read."""
        return not (self.late or self.failed or self.unreadable or self.losses)
