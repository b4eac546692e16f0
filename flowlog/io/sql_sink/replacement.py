"""SQL sink: replaces the rows that an earlier run has left in a table with the new results.

Before the sinks write, it alters the table to fit them and deletes their offsets. Afterwards it
deletes the rows that were not written again. All of that happens within a draft.

A *draft* takes a sink's writes under `flowlog run` or `flowlog dev`, and hides them until it is published.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from typing import Final

import sqlalchemy as sa

from flowlog.base.text_values import plural
from flowlog.streams.connectors.protocols import ConnectorError

from .altering import TableAlteration
from .dialect import Dialect, Target
from .offsets import CHECKSUM_OF, FORMAT_MARK, StoredOffsets
from .own_tables import exists, keys_table, postponed_table
from .stale_rows import StaleRows, find_stale_rows
from .table_checks import check_key
from .target_rows import count_rows, delete_rows, has_rows, primary_key, table_of

log: Final = logging.getLogger("flowlog.io")


class Replacement:
    """The replacement of one table's rows, by all the sinks that write it.

    stale: set by `begin`, unless the table is empty then.
    """

    def __init__(self, target: Target, dialect: Dialect) -> None:
        """`target` and `dialect` are those of the first sink."""
        self.target = target
        self.stale: StaleRows | None = None
        self._dialect = dialect
        self._sinks: list[tuple[Target, Dialect]] = []
        self._replaced_ids: set[str] = set()

    def add_sink(self, target: Target, dialect: Dialect, replaced_ids: Collection[str]) -> None:
        self._sinks.append((target, dialect))
        self._replaced_ids.update(replaced_ids)

    def alter(self, connection: sa.Connection) -> TableAlteration | None:
        """Make the table fit its sinks. One that no sink has ever opened is left as it is."""
        offsets = StoredOffsets(connection, self.target, "")
        if not (exists(connection, offsets.table) and offsets.sinks()):
            return None
        if not exists(connection, table_of(self.target)):
            self._forget_sinks(connection, is_filled=False)
            return None
        needed_names = {name for target, _ in self._sinks for name in target.names}
        roles = offsets.column_roles()
        for target, dialect in self._sinks:
            alteration = TableAlteration(connection, dialect, target, roles, needed_names)
            alteration.alter()
        return alteration

    def begin(self, connection: sa.Connection) -> None:
        """Let the sinks open as new ones. Raises ConnectorError if the rows cannot be replaced."""
        target = self.target
        alteration = self.alter(connection)
        is_filled = exists(connection, table_of(target)) and has_rows(connection, target)
        self._forget_sinks(connection, is_filled=is_filled)
        if not is_filled:
            return
        if referring := endangered_tables(connection, self._dialect, target):
            raise ConnectorError(
                f"the rows of an earlier run cannot be deleted from {target.quoted}, because"
                f" foreign keys of {', '.join(referring)} refer to them",
                hint="write to another table",
            )
        if alteration is not None:
            alteration.empty_retired_columns()
        check_key(target, self._dialect.unique_indexes(connection))
        shapes = {(sink.is_keyed, *sink.names) for sink, _ in self._sinks}
        if len(shapes) == 1:
            self.stale = find_stale_rows(connection, self._dialect, target)
        if self.stale is None:
            delete_rows(connection, target)

    def end(self, connection: sa.Connection) -> None:
        """Delete the rows that the sinks have not written again."""
        if self.stale is None:
            return
        if deleted_count := self.stale.delete():
            self._warn_of_other_columns(connection, deleted_count)
        offsets = StoredOffsets(connection, self.target, "")
        if exists(connection, offsets.table) and offsets.row_count() is not None:
            offsets.set_row_count(count_rows(connection, self.target))

    def _warn_of_other_columns(self, connection: sa.Connection, deleted_count: int) -> None:
        own_names = {*self.target.names, *primary_key(connection, self.target)}
        names = [
            column.name
            for column in self._dialect.columns(connection)
            if column.name not in own_names
        ]
        if names:
            log.warning(
                "table %s loses %s that the results no longer have, with their values in %s",
                self.target.quoted,
                plural(deleted_count, "row"),
                ", ".join(names),
            )

    def _forget_sinks(self, connection: sa.Connection, *, is_filled: bool) -> None:
        """Delete what the sinks have noted about the earlier rows."""
        target = self.target
        offsets = StoredOffsets(connection, target, "")
        if not exists(connection, offsets.table):
            return
        ids = offsets.sinks() - {FORMAT_MARK}
        # The offsets of other sinks stay true as long as none of their rows is deleted.
        keeps_others = not is_filled and bool(ids - self._replaced_ids)
        if keeps_others:
            ids = self._replaced_ids
        names = [*ids, *(CHECKSUM_OF + sink_id for sink_id in ids)]
        for table in offsets.table, postponed_table(target.schema):
            if exists(connection, table):
                is_theirs = (table.c.table_name == target.name) & table.c.sink.in_(names)
                connection.execute(table.delete().where(is_theirs))
        offsets.set_row_count(None)
        offsets.forget_columns()
        keys = keys_table(target.schema)
        if not keeps_others and exists(connection, keys):
            connection.execute(keys.delete().where(keys.c.table_name == target.name))


def endangered_tables(connection: sa.Connection, dialect: Dialect, target: Target) -> list[str]:
    """The tables whose foreign keys rule out a replacement of the target's rows.

    A sink that upserts deletes only the keys that are gone, and a plain foreign key refuses that if need be.
    """
    return list(dialect.referring_tables(connection, only_cascading=target.is_keyed))
