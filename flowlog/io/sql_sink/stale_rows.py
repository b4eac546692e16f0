"""SQL sink: tracks and deletes the rows of an earlier run that the new run does not write again.

When a draft begins to replace a table's rows, all of them are *stale*. A row that the sink writes again
is no longer stale, and keeps its id and its other columns. The rest are deleted at the draft's end.
The stale rows are listed in memory, because the sink's user may lack the right to create a table.

A *draft* takes a sink's writes under `flowlog run` or `flowlog dev`, and hides them until it is published.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from contextlib import closing
from functools import partial
from typing import Final

import sqlalchemy as sa

from flowlog.streams.connectors.protocols import BadRowError

from .dialect import Dialect, Row, Target, execute, listed, look_up, matching
from .target_rows import primary_key

_DELETES_PER_WRITE: Final = 10_000


class StaleRows(ABC):
    """The base class for tracking a table's stale rows: earlier ones that are not written again.

    Call its methods within a step of the draft's transaction.
    """

    def __init__(self, connection: sa.Connection, dialect: Dialect, target: Target) -> None:
        self._connection = connection
        self._dialect = dialect
        self._target = target
        self._stale: set[Row] = set()
        """What identifies each stale row, as the database gives it."""
        self._undo: list[Callable[[], object]] = []

    def end_step(self, *, is_rolled_back: bool) -> None:
        """Keep what the step has noted, or take it back together with the step's writes."""
        if is_rolled_back:
            for undo in reversed(self._undo):
                undo()
        self._undo.clear()

    def delete(self) -> int:
        """Delete the rows that are stale now; return how many."""
        identities = self._unmark(self._stale)
        self._delete(identities)
        return len(identities)

    def _unmark(self, identities: Collection[Row]) -> list[Row]:
        """Mark rows as no longer stale. Return those that were stale."""
        unmarked = self._stale.intersection(identities)
        self._stale -= unmarked
        self._undo.append(partial(self._stale.update, unmarked))
        return list(unmarked)

    @abstractmethod
    def _delete(self, identities: Sequence[Row]) -> None: ...


class StaleKeys(StaleRows):
    """A tracker of stale rows for a sink that upserts, which identifies rows by their keys."""

    def __init__(self, connection: sa.Connection, dialect: Dialect, target: Target) -> None:
        super().__init__(connection, dialect, target)
        query = f"SELECT {dialect.comparable(target.key_names)} FROM {target.quoted}"
        self._stale.update(key for key in execute(connection, query) if None not in key)
        self.are_keys_changed = False
        """Whether a trigger stores rows under other keys. The next writer then deletes all stale rows."""

    def note_written(self, rows: Sequence[Row]) -> None:
        """Mark written rows as no longer stale.

        Raises RuntimeError, after which the sink opens again, if a row could stay stale by mistake.
        """
        if not self._stale:
            return
        keys = self._stored_keys(rows)
        if len(keys) < len(rows):
            self.are_keys_changed = True
            raise RuntimeError(
                f"table {self._target.quoted} does not show a written row under its key, so its"
                " earlier rows are deleted instead of updated"
            )
        self._unmark(keys)

    def delete_later(self, keys: Sequence[Row]) -> None:
        """Only mark deleted keys, because a later result may bring them back."""
        marked = self._stored_keys(keys) - self._stale
        self._stale |= marked
        self._undo.append(partial(self._stale.difference_update, marked))

    def delete_except(self, rows: Sequence[Row]) -> None:
        """Delete the stale rows, but not those with the keys of these rows."""
        self._delete(self._unmark(self._stale - self._stored_keys(rows)))

    def _stored_keys(self, rows: Sequence[Row]) -> set[Row]:
        if not rows:
            return set()
        keys = [row[: self._target.layout.key_count] for row in rows]
        return self._dialect.stored_keys(self._connection, keys)

    def _delete(self, identities: Sequence[Row]) -> None:
        for start in range(0, len(identities), _DELETES_PER_WRITE):
            keys = identities[start : start + _DELETES_PER_WRITE]
            self._dialect.write(self._connection, (), keys)


class StaleAppends(StaleRows):
    """A tracker of stale rows for a sink that appends.

    A row stays if a new one has all the same values.
    """

    def __init__(
        self, connection: sa.Connection, dialect: Dialect, target: Target, id_names: Sequence[str]
    ) -> None:
        super().__init__(connection, dialect, target)
        self._id_names = id_names
        self._unique_columns = [
            index.columns
            for index in dialect.unique_indexes(connection)
            if set(index.columns) <= set(target.names)
        ]
        self._ids_by_values = defaultdict[Row, list[Row]](list)
        """Equal rows are in descending order, so that the oldest is matched first."""
        order = ", ".join(f"{place + 1} DESC" for place in range(len(id_names)))
        selected = f"{listed(id_names)}, {dialect.comparable(target.names)}"
        for row in execute(connection, f"SELECT {selected} FROM {target.quoted} ORDER BY {order}"):
            row_id = row[: len(id_names)]
            self._ids_by_values[dialect.same_form(row[len(id_names) :])].append(row_id)
            self._stale.add(row_id)

    def without_stored(self, rows: Sequence[Row]) -> list[Row]:
        """Return the rows that have to be inserted, and free their unique values."""
        compared = self._dialect.as_comparable(self._connection, rows)
        new_rows = [row for row in compared if not self._keep_equal_row(row)]
        for names in self._unique_columns:
            places = [self._target.names.index(name) for name in names]
            values = [[row[place] for place in places] for row in new_rows]
            holders = look_up(self._connection, self._target, names, values, self._id_names)
            self._delete(self._unmark(holders.values()))
        return new_rows

    def _keep_equal_row(self, row: Row) -> bool:
        ids = self._ids_by_values.get(self._dialect.same_form(row), [])
        while ids:
            row_id = ids.pop()
            self._undo.append(partial(ids.append, row_id))
            if self._unmark([row_id]):
                return True
        return False

    def _delete(self, identities: Sequence[Row]) -> None:
        if not identities:
            return
        rows = matching(self._connection, self._target, self._id_names)
        with closing(self._connection.connection.cursor()) as cursor:
            cursor.executemany(f"DELETE FROM {rows}", identities)
            if cursor.rowcount < len(identities):
                raise BadRowError(
                    "a trigger, a policy or another writer has kept a DELETE from them"
                )


def find_stale_rows(
    connection: sa.Connection, dialect: Dialect, target: Target
) -> StaleRows | None:
    """Mark all rows of the table as stale.

    None if a stream's rows have nothing to keep, or cannot be told apart.
    """
    found_names = {column.name for column in dialect.columns(connection)}
    own_names = set(target.names)
    if target.is_keyed:
        return StaleKeys(connection, dialect, target)
    if not own_names < found_names:
        return None
    for index in dialect.unique_indexes(connection):
        can_look_up = index.is_plain and own_names.issuperset(index.columns)
        if not (can_look_up or own_names.isdisjoint(index.columns)):
            return None  # A stale row could keep a new one out, and would not be found.
    id_names = primary_key(connection, target) or dialect.row_id_names
    if not id_names or target.name in sa.inspect(connection).get_view_names(target.schema):
        return None
    return StaleAppends(connection, dialect, target, id_names)
