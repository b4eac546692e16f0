"""SQL sink: counts the rows that sinks have put into a table, to detect rows that others have added.

Every writer keeps the count. `flowlog run` and `flowlog dev` ask before they delete rows of a table
that has more, or whose count is unknown.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import sqlalchemy as sa

from .dialect import Dialect, Row, Target
from .offsets import FORMAT_MARK, StoredOffsets
from .target_rows import has_rows


class RowCounter:
    """A counter that keeps the stored count of a table's rows up to date.

    Its methods run within the connection's transaction.
    """

    def __init__(
        self, connection: sa.Connection, dialect: Dialect, target: Target, offsets: StoredOffsets
    ) -> None:
        self._connection = connection
        self._dialect = dialect
        self._target = target
        self._offsets = offsets

    def prepare(self, *, is_new_target: bool) -> None:
        """Begin to count, if the table has no row of a sink.

        The count of other rows stays unknown, and a table without the format mark has no place for one.
        """
        offsets = self._offsets
        if not self._dialect.rules.takes_mark or (self._is_counting() and not is_new_target):
            return
        if is_new_target or offsets.sinks() == {FORMAT_MARK}:
            offsets.set_row_count(0)
            return
        with self._dialect.unless_denied(self._connection):  # A stream needs only INSERT.
            if not has_rows(self._connection, self._target):
                offsets.set_row_count(0)

    def note_appended(self, count: int) -> None:
        if count:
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
        connection = self._connection
        dialect = self._dialect
        target = self._target
        if self._may_share_keys():
            self._offsets.add_to_row_count(0)  # Its lock keeps two sinks from counting one new key.
        keys = [*(row[: target.layout.key_count] for row in rows), *deleted]
        before = len(dialect.stored_keys(connection, keys))
        yield
        is_known = not (deleted or may_refuse)  # A trigger may keep a deleted row.
        after = len(rows) if is_known else len(dialect.stored_keys(connection, keys))
        if after != before:
            self._offsets.add_to_row_count(after - before)

    def _may_share_keys(self) -> bool:
        """Whether another sink writes the table. Before its first batch, only its columns show that."""
        other_names = self._offsets.column_roles().keys() - self._target.names
        return bool(other_names) or self._offsets.has_other_sinks()

    def _is_counting(self) -> bool:
        return self._offsets.row_count() is not None
