"""SQL sink: stores a sink's Kafka offsets in the database, so that it writes each record once.

They are rows of the table `flowlog_offsets`, and change in the same transaction as the *target*,
the table that the sink writes.

A row whose `sink` begins with "checksum of" has a `SinkBatch.checksum` in place of an offset. The rows
of partition -1 are marks, which say something about the whole target. Those of partition -2 name the
columns that sinks write, each with its `ColumnRole`, and those that a run has emptied.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import IntEnum
from typing import Final

import sqlalchemy as sa

from flowlog.io.writing.target_rules import TargetRules, rules_for
from flowlog.streams.connectors.protocols import ConnectorError, SinkBatch

from .dialect import Target
from .own_tables import OFFSETS_TABLE, offsets_table

CHECKSUM_OF: Final = "checksum of "
FORMAT_MARK: Final = "flowlog format 2"
"""The format mark; see `target_rules`.

Its number is one more than the count of `row_counts`, or 0 if that is unknown.
"""
REMOVED_MARK: Final = "flowlog removed a sink"
"""The mark that a removed sink leaves behind.

It stands in for that sink's offsets where they tell other sinks about the table's rows.
"""
_COLUMN: Final = "column "
_EMPTIED: Final = "emptied column "
_OF_COLUMNS: Final = -2


class ColumnRole(IntEnum):
    """A column's role in the sink that has written it."""

    OPTIONAL = 0
    REQUIRED = 1
    KEY = 2


class StoredOffsets:
    """One sink's offsets and its target's marks in the database, which it reads and changes.

    Its methods run within the connection's transaction.
    """

    def __init__(self, connection: sa.Connection, target: Target, sink_id: str) -> None:
        self.table = offsets_table(target.schema)
        self._execute = connection.execute
        self._name = target.name
        self._sink_id = sink_id
        columns = self.table.c
        given = sa.bindparam
        self._setting = (
            self.table.update()
            .where(columns.sink == given("owner"), columns.partition == given("number"))
            .where(columns.table_name == target.name)
            .values(next_offset=given("new"))
        )
        self._moving = self._setting.where(columns.next_offset == given("old"))
        self._is_column = (columns.table_name == target.name) & (columns.partition == _OF_COLUMNS)
        is_mark = self._rows_of(FORMAT_MARK) & (columns.partition == -1)
        self._reading_count = sa.select(columns.next_offset - 1).where(is_mark)
        self._counting = self.table.update().where(is_mark, columns.next_offset > 0)

    def read(self) -> dict[int, int]:
        return self._read(self._sink_id)

    def checksums(self) -> dict[int, int]:
        return self._read(CHECKSUM_OF + self._sink_id)

    def sinks(self) -> set[str]:
        """The ids and marks that the target has."""
        query = sa.select(self.table.c.sink).where(self.table.c.table_name == self._name)
        query = query.where(self.table.c.partition != _OF_COLUMNS)
        return {row[0].removeprefix(CHECKSUM_OF) for row in self._execute(query)}

    def has_other_sinks(self) -> bool:
        return bool(self.sinks() - {self._sink_id, FORMAT_MARK})

    def rules(self) -> TargetRules:
        sinks = self.sinks()
        return rules_for(has_mark=FORMAT_MARK in sinks, is_begun=bool(sinks))

    def mark(self, mark: str) -> None:
        if mark not in self.sinks():
            self._insert(mark, -1, 0)

    def column_roles(self) -> dict[str, ColumnRole]:
        """The columns that sinks have written since the rows were last replaced, by name."""
        return {name: ColumnRole(role) for name, role in self._columns(_COLUMN).items()}

    def emptied_columns(self) -> set[str]:
        """The columns of removed fields. A sink has declared them, but none of their values is its own."""
        return set(self._columns(_EMPTIED))

    def note_columns(self, target: Target) -> None:
        noted = self.column_roles()
        for column in target.layout.columns:
            role = ColumnRole.OPTIONAL if column.is_nullable else ColumnRole.REQUIRED
            if column.is_key and target.is_keyed:
                role = ColumnRole.KEY
            if column.name not in noted:
                self._insert(_COLUMN + column.name, _OF_COLUMNS, role.value)

    def rename_column(self, old_name: str, new_name: str) -> None:
        for prefix in _COLUMN, _EMPTIED:
            update = self.table.update().where(self._rows_of(prefix + old_name))
            self._execute(update.values(sink=prefix + new_name))

    def forget_columns(self, *, emptied: Collection[str] = ()) -> None:
        """Delete the record of the columns, and note that these have been emptied."""
        # By key, or MySQL would wait for the rows of other staged outputs.
        for entry in self._columns(""):
            self._execute(self.table.delete().where(self._rows_of(entry)))
        for name in emptied:
            self._insert(_EMPTIED + name, _OF_COLUMNS, 0)

    def row_count(self) -> int | None:
        """How many of the target's rows sinks have written; None if that is unknown."""
        count = self._execute(self._reading_count).scalar()
        return None if count is None or count < 0 else count

    def set_row_count(self, count: int | None) -> None:
        self._update(FORMAT_MARK, -1, 0 if count is None else count + 1)

    def add_to_row_count(self, change: int) -> None:
        """Change the count of rows.

        It stops at 0, because a sink may delete rows that it has not written.
        """
        number = self.table.c.next_offset + change
        self._execute(self._counting.values(next_offset=sa.case((number < 1, 1), else_=number)))

    def replace(self, partition: int, offset: int) -> None:
        self._put(self._sink_id, partition, offset)
        self._put(CHECKSUM_OF + self._sink_id, partition, 0)

    def move(self, batch: SinkBatch) -> None:
        """Move the offset, if it is still the batch's `stored_offset`.

        This also locks the offset against other workers.
        """
        sink = self._sink_id
        partition = batch.partition
        overtaken = RuntimeError(f"another worker has written partition {partition}")
        if batch.stored_offset is None:
            try:
                self._insert(sink, partition, batch.next_offset)
            except sa.exc.IntegrityError:
                raise overtaken from None
        elif not self._update(sink, partition, batch.next_offset, old=batch.stored_offset):
            if self.read().get(partition) != batch.stored_offset:
                raise overtaken
            raise ConnectorError(
                f"an UPDATE of {OFFSETS_TABLE} had no effect",
                hint="let row security and triggers pass the sink's changes of that table",
            )
        self._put(CHECKSUM_OF + sink, partition, batch.checksum)

    def _columns(self, prefix: str) -> dict[str, int]:
        query = sa.select(self.table.c.sink, self.table.c.next_offset).where(self._is_column)
        rows = self._execute(query)
        return {row[0].removeprefix(prefix): row[1] for row in rows if row[0].startswith(prefix)}

    def _rows_of(self, sink: str) -> sa.ColumnElement[bool]:
        return (self.table.c.sink == sink) & (self.table.c.table_name == self._name)

    def _read(self, sink: str) -> dict[int, int]:
        query = sa.select(self.table.c.partition, self.table.c.next_offset)
        return {row[0]: row[1] for row in self._execute(query.where(self._rows_of(sink)))}

    def _put(self, sink: str, partition: int, number: int) -> None:
        if not self._update(sink, partition, number):
            self._insert(sink, partition, number)

    def _update(self, sink: str, partition: int, new: int, old: int | None = None) -> int:
        values = {"owner": sink, "number": partition, "new": new}
        if old is None:
            return self._execute(self._setting, values).rowcount
        return self._execute(self._moving, values | {"old": old}).rowcount

    def _insert(self, sink: str, partition: int, number: int) -> None:
        self._execute(self.table.insert().values((sink, self._name, partition, number)))
