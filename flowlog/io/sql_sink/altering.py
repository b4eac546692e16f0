"""SQL sink: alters a table's columns and primary key to fit the app's edited code, when a run
replaces the table's rows.

Only the columns that are recorded as the sinks' own are changed, and none is dropped. So the table keeps
its owner, rights, policies, indexes and triggers, and the views on it keep working.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

import sqlalchemy as sa

from flowlog.io.writing.target_rules import MARKED
from flowlog.streams.connectors.protocols import ConnectorError

from .dialect import Dialect, TableChange, Target, execute, listed, quoted
from .offsets import ColumnRole
from .table_checks import can_hold, check_key, check_required, converters_for
from .target_rows import primary_key

log: Final = logging.getLogger("flowlog.io")


@dataclass(frozen=True, slots=True)
class OwnColumns:
    """The columns of a table that belong to its sinks.

    roles: the recorded ones, whose values the sinks have written.
    emptied: those of fields that were removed earlier.
    needed: those that the sinks write from now on.
    """

    roles: Mapping[str, ColumnRole]
    emptied: Collection[str]
    needed: Collection[str]

    @property
    def written(self) -> set[str]:
        """The columns whose values are the sinks' own.

        If none are recorded, that leaves those that each batch overwrites.
        """
        return set(self.roles or self.needed)

    @property
    def declared(self) -> set[str]:
        """The columns whose type a sink may change."""
        return self.written.union(self.emptied)

    @property
    def retired(self) -> set[str]:
        """The columns that still have the values of a removed field."""
        return self.written.difference(self.needed)


class TableAlteration:
    """The alteration of a table that sinks have written before.

    It finds and makes the schema changes that one sink needs.
    """

    def __init__(
        self, connection: sa.Connection, dialect: Dialect, target: Target, own: OwnColumns
    ) -> None:
        self._connection = connection
        self._dialect = dialect
        self._target = target
        self._own = own
        self._found = {column.name: column for column in dialect.columns(connection)}

    def respelled_columns(self) -> dict[str, str]:
        """The new names of the sinks' columns that the database takes for their old names."""
        if not self._dialect.ignores_case:
            return {}
        unused = self._own.declared.intersection(self._found).difference(self._own.needed)
        old_names = {name.lower(): name for name in unused}
        new_names = (name for name in self._target.names if name not in self._found)
        return {old_names[name.lower()]: name for name in new_names if name.lower() in old_names}

    def rename(self, old_name: str, new_name: str) -> None:
        action = f"RENAME COLUMN {quoted(old_name)} TO {quoted(new_name)}"
        with self._altering():
            execute(self._connection, f"ALTER TABLE {self._target.quoted} {action}")

    def plan(self) -> TableChange | None:
        """The change that the table needs; None if it fits. Raises ConnectorError if none would do."""
        if self._fits():
            return None
        change = TableChange()
        own = self._own
        others = [column for name, column in self._found.items() if name not in own.retired]
        check_required(self._target, self._dialect, others)
        for column in self._target.layout.columns:
            existing = self._found.get(column.name)
            was_required = own.roles.get(column.name) is ColumnRole.REQUIRED
            if existing is None:
                change.added.append(column)
            elif not can_hold(self._dialect, column, existing.type):
                if column.name not in own.declared:
                    raise self._refusal(f"its column {column.name!r} has another type")
                change.redefined.append(column)
            elif column.is_nullable and was_required and existing.is_required:
                change.relaxed.append(column.name)
        old_key = primary_key(self._connection, self._target)
        if self._needs_other_key(change):
            self._plan_key(change, old_key)
        for name, existing in self._found.items():
            if name in own.retired and name in old_key and change.new_key is None:
                raise self._refusal(f"the code no longer writes {name!r} of its primary key")
            if name in own.retired and (existing.is_required or name in old_key):
                change.relaxed.append(name)
        return change

    def apply(self, change: TableChange) -> None:
        """Raises ConnectorError if the database refuses the change."""
        with self._altering():
            self._dialect.alter(self._connection, change)
        log.info("altered table %s for the columns of the new code", self._target.quoted)

    @contextmanager
    def _altering(self) -> Iterator[None]:
        self._dialect.limit_lock_wait(self._connection)
        try:
            yield
        except Exception as error:
            cause = getattr(error, "orig", None) or error
            if self._dialect.class_of(cause) in (None, "retry"):
                raise
            raise self._refusal(" ".join(str(cause).split())) from None

    def _fits(self) -> bool:
        target = self._target
        columns = list(self._found.values())
        try:
            converters_for(target, self._dialect, columns, rules=MARKED)
            check_key(target, self._dialect.unique_indexes(self._connection))
        except ConnectorError:
            return False
        return not self._has_key_of_earlier_table()

    def _has_key_of_earlier_table(self) -> bool:
        """Whether the sink appends a stream now, to a table whose primary key is that of its upserts."""
        key = {name for name, role in self._own.roles.items() if role is ColumnRole.KEY}
        if self._target.is_keyed or not key:
            return False
        return key == set(primary_key(self._connection, self._target))

    def _needs_other_key(self, change: TableChange) -> bool:
        if not self._target.is_keyed:
            return self._has_key_of_earlier_table()
        indexes = self._dialect.unique_indexes(self._connection)
        has_index = any(map(self._target.is_key_index, indexes))
        return not has_index or any(column.is_key for column in change.redefined)

    def _plan_key(self, change: TableChange, old_key: Sequence[str]) -> None:
        """Plan a new key. No stored row has a key of the new kind, so all rows go."""
        for name in old_key:
            if name not in self._own.written:
                raise self._refusal(f"the column {name!r} of its primary key is not the sink's")
        if referring := self._dialect.referring_tables(self._connection):
            raise self._refusal(f"foreign keys of {', '.join(referring)} refer to its rows")
        change.old_key = old_key
        change.new_key = self._target.key_names if self._target.is_keyed else []
        for column in self._target.layout.columns:
            changes_role = (column.name in old_key) != (column.name in change.new_key)
            if changes_role and column not in (*change.added, *change.redefined):
                change.redefined.append(column)
        redefined_names = {column.name for column in change.redefined}
        change.relaxed = [name for name in change.relaxed if name not in redefined_names]

    def _refusal(self, reason: str) -> ConnectorError:
        target = self._target
        wanted = ", ".join(map(self._dialect.definition, target.layout.columns))
        if target.is_keyed:
            wanted += f", and a unique index on ({listed(target.key_names)})"
        return ConnectorError(
            f"table {target.quoted} does not fit the code, and the sink cannot alter it: {reason}",
            hint=f"write to another table, or alter this one yourself. It needs {wanted}."
            " Other columns must allow NULL or have a default",
        )
