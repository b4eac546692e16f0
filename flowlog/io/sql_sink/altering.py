"""SQL sink: alters a table's columns and primary key to fit the app's edited code, when a run
replaces the table's rows.

Only the columns that sinks have written are changed or dropped. The table itself stays, and so do its
owner, rights, policies, indexes and triggers. A change that would take any of these away is refused.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import sqlalchemy as sa

from flowlog.streams.connectors.protocols import ConnectorError

from .dialect import Dialect, Found, TableChange, Target, execute, listed, quoted
from .offsets import ColumnRole
from .table_checks import can_hold, check_key, columns_to_add, converters_for
from .target_rows import primary_key

log: Final = logging.getLogger("flowlog.io")


class TableAlteration:
    """The alteration of a table that sinks have written before.

    It finds and makes the schema changes that one sink needs.
    """

    def __init__(
        self,
        connection: sa.Connection,
        dialect: Dialect,
        target: Target,
        roles: Mapping[str, ColumnRole],
        needed_names: Collection[str],
    ) -> None:
        """Look at the table.

        Args:
            roles: the columns that sinks have noted as theirs. Workers and earlier releases note none.
            needed_names: the columns that the table's sinks write from now on.
        """
        self._connection = connection
        self._dialect = dialect
        self._target = target
        self._roles = roles
        self._found = {column.name: column for column in dialect.columns(connection)}
        self._own_names = set(roles)
        created_names = () if roles else dialect.created_columns(connection)
        self._knows_owners = bool(roles or created_names)
        self._emptied_names: list[str] = []
        """The columns of unknown owners that lose their values to another key."""
        if not roles:  # No sink could have added a row without writing the required columns.
            required = (name for name, column in self._found.items() if column.is_required)
            self._own_names = {*needed_names, *required, *created_names}
        self._retired = [
            column
            for name, column in self._found.items()
            if name in self._own_names and name not in needed_names
        ]

    def alter(self) -> None:
        """Alter the table unless it fits. Raises ConnectorError if that is not possible."""
        if self._fits():
            return
        change = self._plan()
        self._dialect.limit_lock_wait(self._connection)
        try:
            self._dialect.alter(self._connection, change)
        except Exception as error:
            cause = getattr(error, "orig", None) or error
            if self._dialect.class_of(cause) in (None, "retry"):
                raise
            raise self._refusal(" ".join(str(cause).split())) from None
        self._retired = [column for column in self._retired if column.name not in change.dropped]
        log.info("altered table %s for the columns of the new code", self._target.quoted)
        for name in self._emptied_names:
            log.warning(
                "table %s has another key, so its column %r is empty now. If that was a field of"
                " earlier code, you can drop it",
                self._target.quoted,
                name,
            )

    def empty_retired_columns(self) -> None:
        """Remove the earlier results from the columns that stay, although no sink writes them now."""
        if not self._retired:
            return
        value = self._dialect.default_value
        changes = ", ".join(f"{quoted(column.name)} = {value}" for column in self._retired)
        execute(self._connection, f"UPDATE {self._target.quoted} SET {changes}")

    def _fits(self) -> bool:
        target = self._target
        columns = list(self._found.values())
        try:
            added = columns_to_add(target, columns)
            converters_for(target, self._dialect, columns, is_legacy=False, added=added)
            check_key(target, self._dialect.unique_indexes(self._connection))
        except ConnectorError:
            return False
        return not self._has_key_of_earlier_table()

    def _has_key_of_earlier_table(self) -> bool:
        """Whether the sink appends a stream now, to a table whose primary key is that of its upserts."""
        key = {name for name, role in self._roles.items() if role is ColumnRole.KEY}
        if self._target.is_keyed or not key:
            return False
        return key == set(primary_key(self._connection, self._target))

    def _plan(self) -> TableChange:
        change = TableChange()
        for column in self._target.layout.columns:
            existing = self._found.get(column.name)
            was_required = self._roles.get(column.name) is ColumnRole.REQUIRED
            if existing is None:
                change.added.append(column)
            elif not can_hold(self._dialect, column, existing.type):
                if column.name not in self._own_names:
                    raise self._refusal(f"its column {column.name!r} has another type")
                change.redefined.append(column)
            elif column.is_nullable and was_required and existing.is_required:
                change.redefined.append(column)
        used_names = self._dialect.used_columns(self._connection)
        for retired in self._retired:
            if retired.name not in used_names:
                change.dropped.append(retired.name)
            elif retired.is_required:
                raise self._refusal(
                    f"the code no longer writes its NOT NULL column {retired.name!r}, on which an"
                    " index, a constraint or the like depends"
                )
        old_key = primary_key(self._connection, self._target)
        if self._needs_other_key(change, old_key):
            self._plan_key(change, old_key)
        return change

    def _needs_other_key(self, change: TableChange, old_key: Sequence[str]) -> bool:
        if not self._target.is_keyed:
            loses_column = any(name in change.dropped for name in old_key)
            return loses_column or self._has_key_of_earlier_table()
        indexes = self._dialect.unique_indexes(self._connection)
        has_index = any(map(self._target.is_key_index, indexes))
        return not has_index or any(column.is_key for column in change.redefined)

    def _plan_key(self, change: TableChange, old_key: Sequence[str]) -> None:
        """Plan a new key. No stored row has a key of the new kind, so all rows go.

        If no sink has noted its columns, a nullable one may be a removed field, and stops nothing.
        The releases that noted none deleted all rows at every replacement.
        """
        for name, existing in self._found.items():
            if name in self._own_names or not (name in old_key or self._has_values(existing)):
                continue
            if self._knows_owners or name in old_key:
                raise self._refusal(f"another key would lose the values of its column {name!r}")
            self._emptied_names.append(name)
        if referring := self._dialect.referring_tables(self._connection):
            raise self._refusal(f"foreign keys of {', '.join(referring)} refer to its rows")
        change.old_key = old_key
        change.new_key = self._target.key_names if self._target.is_keyed else []
        for column in self._target.layout.columns:
            changes_role = (column.name in old_key) != (column.name in change.new_key)
            if changes_role and column not in (*change.added, *change.redefined):
                change.redefined.append(column)

    def _has_values(self, column: Found) -> bool:
        condition = f"{quoted(column.name)} IS NOT NULL"
        query = f"SELECT 1 FROM {self._target.quoted} WHERE {condition} LIMIT 1"
        return bool(execute(self._connection, query))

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
