"""SQL sink: tracks and deletes the rows of an earlier run that the new run does not write again.

When a staged output begins to replace a table's rows, all of them are *stale*. A row that a sink writes
again is no longer stale, and keeps its id and its other columns. The rest are deleted at the staged
output's end.
The stale rows are listed in memory, because the sink's user may lack the right to create a table.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing
from functools import partial
from itertools import chain
from typing import Final

import sqlalchemy as sa

from flowlog.streams.connectors.protocols import BadRowError

from .dialect import Dialect, Row, Target, UniqueIndex, execute, listed, look_up, where_equal
from .other_values import OtherValues
from .target_rows import primary_key

_DELETES_PER_WRITE: Final = 10_000

Sinks = Sequence[tuple[Target, Dialect]]
"""The sinks that write one table."""


class StaleRows(ABC):
    """The base class for tracking a table's stale rows: earlier ones that are not written again.

    Call its methods within a step of the staged output's transaction.
    """

    def __init__(
        self, connection: sa.Connection, sinks: Sinks, others: OtherValues, id_names: Sequence[str]
    ) -> None:
        self._connection = connection
        self._others = others
        self._id_names = id_names
        self._target, self._dialect = sinks[0]
        query = f"SELECT {self._selected_ids()} FROM {self._target.quoted}"
        self._stale = set(execute(connection, query))
        """What identifies each stale row, as the database gives it."""
        self._deleted: dict[Row, Collection[str]] = {}
        """The deleted rows, each with its reasons of `OtherValues`."""
        self._undo: list[Callable[[], object]] = []

    @property
    def deleted_count(self) -> int:
        return len(self._deleted)

    def lost_values(self) -> Counter[str]:
        """For each reason of `OtherValues`, how many of the deleted rows have had it."""
        return Counter(chain.from_iterable(self._deleted.values()))

    def end_step(self, *, is_rolled_back: bool) -> None:
        """Keep what the step has noted, or take it back together with the step's writes."""
        if is_rolled_back:
            for undo in reversed(self._undo):
                undo()
        self._undo.clear()

    def delete(self) -> None:
        """Delete the rows that are stale now."""
        self._delete(self._stale)

    def _delete(self, ids: Collection[Row]) -> None:
        """Delete those of the rows that are stale, and note what goes with them."""
        if stale_ids := list(self._remove(self._stale, ids)):
            reasons = self._others.in_rows(self._id_names, stale_ids)
            self._note_deleted({row_id: reasons[row_id] for row_id in self._run_delete(stale_ids)})

    def _note_deleted(self, reasons: Mapping[Row, Collection[str]]) -> None:
        before = {row_id: self._deleted.get(row_id) for row_id in reasons}
        self._deleted |= {row_id: {*(before[row_id] or ()), *reasons[row_id]} for row_id in reasons}
        self._undo.append(partial(self._restore_deleted, before))

    def _restore_deleted(self, before: Mapping[Row, Collection[str] | None]) -> None:
        for row_id, reasons in before.items():
            if reasons is None:
                del self._deleted[row_id]
            else:
                self._deleted[row_id] = reasons

    def _add(self, rows: set[Row], ids: set[Row]) -> None:
        """Add to a set, until the step is rolled back."""
        added = ids - rows
        rows |= added
        self._undo.append(partial(rows.difference_update, added))

    def _remove(self, rows: set[Row], ids: Collection[Row]) -> set[Row]:
        """Remove from a set, until the step is rolled back. Return those that it had."""
        removed = rows.intersection(ids)
        rows -= removed
        self._undo.append(partial(rows.update, removed))
        return removed

    def _selected_ids(self) -> str:
        return listed(self._id_names)

    def _run_for_each(self, start: str, ids: Collection[Row]) -> int:
        """Run a statement for each of these rows. Return how many rows it has met."""
        with closing(self._connection.connection.cursor()) as cursor:
            cursor.executemany(where_equal(self._connection, start, self._id_names), list(ids))
            return cursor.rowcount

    @abstractmethod
    def _run_delete(self, ids: Sequence[Row]) -> Collection[Row]:
        """Delete rows. Return those that are gone."""


class StaleKeys(StaleRows):
    """A tracker of stale rows for sinks that upsert, which identifies rows by their keys.

    If the sinks fill different columns, a row stays while any of them has its key.
    """

    def __init__(self, connection: sa.Connection, sinks: Sinks, others: OtherValues) -> None:
        super().__init__(connection, sinks, others, sinks[0][0].key_names)
        self._stale = {key for key in self._stale if None not in key}  # No sink writes such a key.
        shapes = {frozenset(target.names) for target, _ in sinks}
        self._written = {names: set[Row]() for names in shapes} if len(shapes) > 1 else {}
        """By the names of a sink's columns, the keys that it has; nothing if all have the same names."""
        self.are_keys_changed = False
        """Whether a trigger stores rows under other keys. The next writer then deletes all stale rows."""

    def note_written(self, target: Target, rows: Sequence[Row]) -> None:
        """Mark a sink's written rows as no longer stale.

        Raises RuntimeError, after which the sink opens again, if a row could stay stale by mistake.
        """
        if self.are_keys_changed or not (self._stale or self._written):
            return
        keys = self._stored_keys(rows)
        if len(keys) < len(rows):
            self.are_keys_changed = True
            raise RuntimeError(
                f"table {self._target.quoted} does not show a written row under its key, so its"
                " earlier rows are deleted instead of updated"
            )
        self._remove(self._stale, keys)
        if self._written:
            self._add(self._written[frozenset(target.names)], keys)

    def delete_later(self, target: Target, keys: Sequence[Row]) -> None:
        """Only mark a sink's deleted keys, because a later result may bring them back."""
        stored = self._stored_keys(keys)
        if self._written:
            self._remove(self._written[frozenset(target.names)], stored)
        for written in self._written.values():
            stored = stored - written
        self._add(self._stale, stored)

    def delete_except(self, rows: Sequence[Row]) -> None:
        """Delete the stale rows, but not those with the keys of these rows."""
        self._delete(self._stale - self._stored_keys(rows))

    def delete_unmatched(self) -> None:
        """Delete the stale rows, although the sinks may write them again."""
        self._delete(self._stale)
        self._note_deleted(dict.fromkeys(self._deleted, self._others.unmatched_reasons))

    def delete(self) -> None:
        """Delete the stale rows. In the others, empty the columns of the sinks that lack their keys."""
        super().delete()
        keys = set[Row]().union(*self._written.values())
        for column in self._dialect.columns(self._connection) if keys else ():
            owners = [written for names, written in self._written.items() if column.name in names]
            if owners and (lacking := keys.difference(*owners)):
                update = f"UPDATE {self._target.quoted} SET {self._dialect.emptying(column)}"
                self._run_for_each(update, lacking)

    def _selected_ids(self) -> str:
        return self._dialect.comparable(self._id_names)

    def _stored_keys(self, rows: Sequence[Row]) -> set[Row]:
        if not rows:
            return set()
        keys = [row[: self._target.layout.key_count] for row in rows]
        return self._dialect.stored_keys(self._connection, keys)

    def _run_delete(self, ids: Sequence[Row]) -> Collection[Row]:
        gone = set(ids)
        for start in range(0, len(ids), _DELETES_PER_WRITE):
            keys = ids[start : start + _DELETES_PER_WRITE]
            self._dialect.write(self._connection, (), keys)
            gone -= self._stored_keys(keys)  # A trigger may only mark a row as deleted.
        return gone


class StaleAppends(StaleRows):
    """A tracker of stale rows for sinks that append.

    A row stays if a new one has all the same values.
    """

    def __init__(
        self, connection: sa.Connection, sinks: Sinks, others: OtherValues, id_names: Sequence[str]
    ) -> None:
        super().__init__(connection, sinks, others, id_names)
        self._indexes = self._dialect.unique_indexes(connection)
        own_names = {name for target, _ in sinks for name in target.names}
        by_names = {tuple(target.names): dialect for target, dialect in sinks}
        self._ids_by_values = {
            names: self._read_rows(dialect, names, own_names) for names, dialect in by_names.items()
        }
        """By the names of a sink's columns, the rows that it may have written."""

    def append_new(self, target: Target, dialect: Dialect, rows: Sequence[Row]) -> list[Row]:
        """Insert those of a sink's rows that the table lacks, and return them.

        A stale row that has one of their unique values is deleted first. Where an index has more
        than the sink's plain columns, only the database can tell whether there is such a row.
        """
        ids_by_values = self._ids_by_values[tuple(target.names)]
        new_rows = [
            row
            for row in dialect.as_comparable(self._connection, rows)
            if not self._keep_one(ids_by_values.get(dialect.same_form(row), []))
        ]
        own_names = set(target.names)
        plain = [
            index for index in self._indexes if index.is_plain and own_names >= set(index.columns)
        ]
        mixed = [
            index
            for index in self._indexes
            if index not in plain and own_names & set(index.columns)
        ]
        self._free_values(target, plain, new_rows)
        remedies = partial(self._free_values, target, mixed, new_rows), self.delete
        for make_room in remedies if mixed else ():
            if self._insert_unless_conflict(dialect, new_rows):
                return new_rows
            make_room()
        dialect.write(self._connection, new_rows, ())
        return new_rows

    def _read_rows(
        self, dialect: Dialect, names: Sequence[str], own_names: set[str]
    ) -> dict[Row, list[Row]]:
        """The ids of the rows that have no values of other sinks, by their values in these columns.

        Equal rows are in descending order, so that the oldest is matched first.
        """
        id_count = len(self._id_names)
        of_others = own_names.difference(names)
        conditions = [
            f"NOT ({dialect.has_value(column)})"
            for column in dialect.columns(self._connection)
            if column.name in of_others and not column.is_generated
        ]
        order = ", ".join(f"{place + 1} DESC" for place in range(id_count))
        query = (
            f"SELECT {self._selected_ids()}, {dialect.comparable(names)} FROM {self._target.quoted}"
            f" WHERE {' AND '.join(conditions) or '1 = 1'} ORDER BY {order}"
        )
        ids_by_values = defaultdict[Row, list[Row]](list)
        for row in execute(self._connection, query):
            ids_by_values[dialect.same_form(row[id_count:])].append(row[:id_count])
        return ids_by_values

    def _keep_one(self, equal_ids: list[Row]) -> bool:
        """Keep one of the earlier rows that equal a new one. False if none is left."""
        while equal_ids:
            row_id = equal_ids.pop()
            self._undo.append(partial(equal_ids.append, row_id))
            if self._remove(self._stale, [row_id]):
                return True
            if row_id in self._deleted:  # It had to make room for another row.
                self._note_deleted({row_id: self._others.unmatched_reasons})
                return False
        return False

    def _free_values(
        self, target: Target, indexes: Sequence[UniqueIndex], rows: Sequence[Row]
    ) -> None:
        """Delete the stale rows that equal a new one in the sink's columns of an index."""
        for index in indexes:
            names = [name for name in target.names if name in index.columns]
            places = list(map(target.names.index, names))
            values = [[row[place] for place in places] for row in rows]
            holders = look_up(self._connection, target, names, values, self._selected_ids())
            self._delete(holders.values())

    def _insert_unless_conflict(self, dialect: Dialect, rows: Sequence[Row]) -> bool:
        try:
            with self._connection.begin_nested():
                dialect.write(self._connection, rows, ())
        except Exception as error:
            if dialect.is_conflict(error):
                return False
            raise
        return True

    def _run_delete(self, ids: Sequence[Row]) -> Collection[Row]:
        if self._run_for_each(f"DELETE FROM {self._target.quoted}", ids) < len(ids):
            raise BadRowError("a trigger, a policy or another writer has kept a DELETE from them")
        return ids


def find_stale_rows(
    connection: sa.Connection, sinks: Sinks, others: OtherValues
) -> StaleRows | None:
    """Mark all rows of the table as stale.

    None if a stream's rows have nothing to keep, or if the rows cannot be told apart.
    """
    target, dialect = sinks[0]
    if any(sink.is_keyed for sink, _ in sinks):
        has_one_key = all(sink.is_keyed and sink.key_names == target.key_names for sink, _ in sinks)
        return StaleKeys(connection, sinks, others) if has_one_key else None
    found_names = {column.name for column in dialect.columns(connection)}
    if not (others.are_possible and all(found_names.issuperset(sink.names) for sink, _ in sinks)):
        return None
    id_names = primary_key(connection, target) or dialect.row_id_names
    if not id_names or target.name in sa.inspect(connection).get_view_names(target.schema):
        return None
    return StaleAppends(connection, sinks, others, id_names)
