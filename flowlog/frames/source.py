"""SQL and dataframes: the common types for reading topics and tables as columns."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import pyarrow as pa

from flowlog.client.offsets import OffsetRange
from flowlog.errors import FlowlogError
from flowlog.schema.inference import FieldPath

from .caveats import Caveat

TIME: Final = pa.timestamp("us", "UTC")

Batches = Generator[Any]
"""Of `pyarrow.RecordBatch`. Close it to release its connections."""


class FieldRange(NamedTuple):
    """An inclusive range of values in a column of times, dates or integers, as Arrow stores them."""

    column: str
    low: int
    high: int


@dataclass(frozen=True, slots=True)
class Selection:
    """A selection of records to read. Times are in ms since 1970; `until_ms` is exclusive.

    offsets: by partition number; the other partitions are left out.
    field: only the records whose field has such a value.
    """

    offsets: Mapping[int, OffsetRange] | None = None
    since_ms: int | None = None
    until_ms: int | None = None
    field: FieldRange | None = None


EVERYTHING: Final = Selection()


class Gap(NamedTuple):
    """A warning that a result may have other rows than its reader expects; with `is_sure`, it does."""

    text: str
    hint: str
    is_sure: bool


@dataclass(slots=True)
class Watch:
    """A read's progress and warnings, and the hook that cancels it.

    check: called at least every 100 ms or so while it reads, from any thread. What it raises ends the read.
    total_count: offsets and rows that the scans so far are to read; `read_count` of them are done.
    """

    check: Callable[[], None] = lambda: None
    read_count: int = 0
    total_count: int = 0
    warnings: dict[str, str] = field(default_factory=dict)
    """By subject, so that a later one replaces an earlier one."""
    gaps: list[Gap] = field(default_factory=list)
    """The warnings that become errors where warnings are hidden."""


class ColumnsChangedError(FlowlogError):
    """The error raised when a scan meets a record that does not fit the columns.

    `learn()` reads on and widens them; then scan again.
    """

    def __init__(self, message: str, learn: Callable[[], None]) -> None:
        super().__init__(message, code="COLUMNS_CHANGED")
        self.learn = learn


class Source(ABC):
    """A topic or a table as of one moment, to scan as Arrow batches. Every scan gives the same rows."""

    name: str

    @property
    @abstractmethod
    def schema(self) -> Any:
        """The values' columns, then those of the record. See `layout.is_json` for nested text."""

    @abstractmethod
    def caveats(self) -> list[Caveat]:
        """The caveats about the records seen so far."""

    @abstractmethod
    def interpreted(self) -> list[str]:
        """The columns whose type may come from a declaration, or from the spelling of their text."""

    @abstractmethod
    def respelled(self) -> dict[FieldPath, str]:
        """The kinds of the dates and times that are text as stored, such as `3/25/2026`, by path."""

    @abstractmethod
    def map_keys(self) -> dict[tuple[str, ...], set[str]]:
        """The keys that scans have seen, by the map's path. It stops collecting beyond `FIELDS_MAX`."""

    @abstractmethod
    def read_as_stored(self, names: Collection[str]) -> None:
        """Give these columns, and no others, the types that their stored values have."""

    @abstractmethod
    def scan(
        self,
        columns: Sequence[str] | None = None,
        selection: Selection = EVERYTHING,
        *,
        finds_new_fields: bool = True,
    ) -> Batches:
        """Batches with these columns, or all. Those of one partition are in order.

        Args:
            columns: names from `schema`.
            selection: which records.
            finds_new_fields: whether a field that has no column is an error. It costs time.

        Raises:
            ColumnsChangedError: see there.
            FlowlogError: INVALID_RECORD, RECORDS_DELETED, or the cluster's error.
        """

    def read_all(self, selection: Selection = EVERYTHING) -> Any:
        """A `pyarrow.Table` whose columns fit every record. Raises `FlowlogError` as `scan`."""
        while True:
            try:
                return pa.Table.from_batches(list(self.scan(None, selection)), self.schema)
            except ColumnsChangedError as change:
                change.learn()
