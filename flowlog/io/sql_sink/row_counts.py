"""SQL sink: counts the rows that sinks have put into a table, to detect rows that others have added.

`flowlog run` and `flowlog dev` ask before they replace the rows of a table that has more.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import sqlalchemy as sa

from flowlog.streams.connectors.protocols import SinkRun

from .dialect import Dialect, Row, Target
from .offsets import FORMAT_MARK, StoredOffsets
from .target_rows import count_rows


class RowCounter:
    """A counter that keeps the stored count of a table's rows up to date.

    Its methods run within the connection's transaction. See `SinkRun.counts_rows`.
    """

    def __init__(
        self,
        connection: sa.Connection,
        dialect: Dialect,
        target: Target,
        offsets: StoredOffsets,
        run: SinkRun,
    ) -> None:
        self._connection, self._dialect, self._target = connection, dialect, target
        self._offsets, self._run = offsets, run

    def prepare(self, *, is_new_target: bool) -> None:
        """Begin to count. The present rows are the app's if its sinks alone have offsets there."""
        offsets = self._offsets
        if not self._run.counts_rows or self._dialect.is_legacy:
            return
        if not is_new_target and offsets.row_count() is not None:
            return
        apps = {sink_id.partition("/")[0] for sink_id in offsets.sinks() - {FORMAT_MARK}}
        if is_new_target or not apps:
            offsets.set_row_count(0)
        elif apps == {self._run.id.partition("/")[0]}:
            with self._dialect.unless_denied(self._connection):
                offsets.set_row_count(count_rows(self._connection, self._target))

    def note_appended(self, count: int) -> None:
        if count and self._is_counting():
            self._offsets.add_to_row_count(count)

    @contextmanager
    def changing(
        self, rows: Sequence[Row], deleted: Sequence[Row] = (), *, may_refuse: bool = False
    ) -> Iterator[None]:
        """Count the effect of a block that upserts the rows and deletes the keys.

        `may_refuse`: it may leave out some rows.
        """
        if not ((rows or deleted) and self._is_counting()):
            yield
            return
        connection, dialect, target = self._connection, self._dialect, self._target
        keys = [*(row[: target.layout.key_count] for row in rows), *deleted]
        before = len(dialect.stored_keys(connection, keys))
        yield
        is_known = not (deleted or may_refuse)  # A trigger may keep a deleted row.
        after = len(rows) if is_known else len(dialect.stored_keys(connection, keys))
        if after != before:
            self._offsets.add_to_row_count(after - before)

    def _is_counting(self) -> bool:
        """Whether the count is kept. A writer that does not count makes the count unknown."""
        if self._offsets.row_count() is None:
            return False
        if not self._run.counts_rows:
            self._offsets.set_row_count(None)
        return self._run.counts_rows
