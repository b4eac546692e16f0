"""Fetches an app's table from its workers for one SQL statement, with filter pushdown.

It fetches a sample to find the column types, and then the rows that the statement can use.

The type of a column must not depend on which rows are fetched. So rows are left out only if the
declaration and the sample settle the type of every column that the statement uses.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import ExitStack, suppress
from itertools import chain
from typing import Any, Final

from flowlog.schema.inference import FieldPath
from flowlog.streams.queries.retention import expired_error, incomplete_text
from flowlog.streams.queries.row_filter import ColumnPath, RowFilter

from .caveats import Caveat
from .source import EVERYTHING, Batches, ColumnsChangedError, Gap, Selection, Source, Watch
from .table_requests import SnapshotLostError, TableRequests
from .tables import TableSource

SAMPLE_ROWS: Final = 1_000
_ATTEMPTS: Final = 3
_ALL_ROWS: Final = RowFilter()


class AppTable(Source):
    """An app's table that SQL can scan as Arrow batches, fetched from its workers for one statement.

    Its methods raise as those of `TableRequests`. `stack` deletes its copies.
    """

    def __init__(self, requests: TableRequests, stack: ExitStack, watch: Watch) -> None:
        self.name = requests.table
        self._requests = requests
        self._stack = stack
        self._watch = watch
        self._filters: list[RowFilter] | None = None
        """The filters whose rows have been fetched."""
        self._lock = threading.Lock()
        limit = SAMPLE_ROWS // requests.listed.get("partition_count", 1) + 1
        self._copy = self._sample = self._fetch([RowFilter(limit=limit)])
        # Only a partition that has ended at the limit may have more.
        counts = Counter(entry["partition"] for page in self._sample.entries() for entry in page)
        self.is_whole = limit not in counts.values()
        """Whether it has all rows."""

    def path_of(self, column: str) -> ColumnPath | None:
        """See `TableSource.path_of`."""
        return self._sample.path_of(column)

    def select(self, columns: Collection[str], filters: list[RowFilter] | None) -> None:
        """Get ready for a statement that uses these columns. Without filters, it may need no row.

        Raises:
            ColumnsChangedError: the statement must be planned again.
        """
        if self.is_whole:
            return
        before = self.schema
        if not self._sample.has_final_types(columns) or _ALL_ROWS in (filters or ()):
            self.read_whole()
        elif filters is None:
            self._filters = None
        elif filters != self._filters:
            self._copy = self._fetch(filters, self._sample)
            self._filters = filters
            if not self._copy.has_final_types(columns) or not self._fits_sample(columns):
                self.read_whole()
        if not self.schema.equals(before, check_metadata=True):
            raise ColumnsChangedError(f"a row of {self.name} needs other columns", lambda: None)

    def check_retention(
        self, *, start_ms: int, since_ms: int, until_ms: int, compares_times: bool
    ) -> None:
        """A use of the table asks for the windows that start from one time on, and overlap the others.

        The first two are 0 if it names none. It warns if some of those windows are past their retention.
        A statement that names none but `compares_times` may ask for old windows in another way.

        Raises:
            StateError: WINDOWS_EXPIRED, all of them are.
        """
        last_start_ms = self._requests.expired["start"]
        kept_ms = self._requests.expired["end"]
        if start_ms > last_start_ms or since_ms >= kept_ms:
            return
        oldest: dict[int, int] = {}  # A partition's sample begins with its oldest window.
        for entry in chain.from_iterable(self._sample.entries()):
            oldest.setdefault(entry["partition"], entry["start"])
        if until_ms <= min([kept_ms, *oldest.values()]):
            raise expired_error(self.name, kept_ms)
        asked_ms = max(start_ms, since_ms)
        is_old = any(oldest_ms <= kept_ms for oldest_ms in oldest.values())
        text = incomplete_text(self.name, kept_ms)
        if asked_ms or is_old:
            self._watch.warnings[f"expired {self.name}"] = text
        if asked_ms or (compares_times and is_old):
            # A table may not know whether a window has expired. A young one lacks old windows too, but has
            # none that are about to expire.
            is_sure = any(0 < asked_ms < oldest_ms <= kept_ms for oldest_ms in oldest.values())
            hint = "compare _window_start itself with a later time; retention= of the window keeps future ones for longer"
            self._watch.gaps.append(Gap(text, hint, is_sure))

    def read_whole(self) -> None:
        if not self.is_whole:
            self._copy = self._fetch([_ALL_ROWS])
            self.is_whole = True

    @property
    def schema(self) -> Any:
        return self._copy.schema

    def caveats(self) -> list[Caveat]:
        return self._copy.caveats()

    def interpreted(self) -> list[str]:
        return self._copy.interpreted()

    def respelled(self) -> dict[FieldPath, str]:
        return self._copy.respelled()

    def map_keys(self) -> dict[tuple[str, ...], set[str]]:
        return self._copy.map_keys()

    def read_as_stored(self, names: Collection[str]) -> None:
        self.read_whole()
        self._copy.read_as_stored(names)

    def scan(
        self,
        columns: Sequence[str] | None = None,
        selection: Selection = EVERYTHING,
        *,
        finds_new_fields: bool = True,
    ) -> Batches:
        with self._lock:  # DuckDB may scan a table twice at a time.
            if self._filters is None:
                self.select((), [_ALL_ROWS])
        yield from self._copy.scan(columns, selection)

    def _fits_sample(self, columns: Collection[str]) -> bool:
        own = self._copy.schema
        sampled = self._sample.schema
        return all(own.field(name) == sampled.field(name) for name in columns)

    def _fetch(self, filters: list[RowFilter], sample: TableSource | None = None) -> TableSource:
        for _ in range(_ATTEMPTS - 1):
            with suppress(SnapshotLostError):
                return self._fetch_once(filters, sample)
        return self._fetch_once(filters, sample)

    def _fetch_once(self, filters: list[RowFilter], sample: TableSource | None) -> TableSource:
        listed = self._requests.listed
        pages = self._requests.pages(filters)
        copy = TableSource(self.name, listed, pages, self._stack, self._watch, sample=sample)
        if copy.has_value_bytes:
            self._watch.warnings[f"bytes {self.name}"] = (
                f"values of {self.name} that are not text, or do not decode, are in value_bytes"
            )
        return copy
