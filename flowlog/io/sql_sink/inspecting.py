"""Inspects and cleans up an SQL sink's database, for `flowlog doctor`, `sink remove`, `dev` and `run`."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

import sqlalchemy as sa

from flowlog.io.databases.urls import DatabaseUrl
from flowlog.io.writing.target_rules import MARKED
from flowlog.streams.connectors.clearing import TargetFacts
from flowlog.streams.connectors.protocols import Diagnosis, OutsideResource

from .connecting import connected, translated
from .dialect import Dialect, Target
from .offsets import CHECKSUM_OF, FORMAT_MARK, REMOVED_MARK, StoredOffsets
from .own_tables import OFFSETS_TABLE, exists, keys_table, postponed_table
from .table_checks import check_key, columns_to_add, converters_for
from .target_rows import count_rows, has_rows, table_of


@dataclass(frozen=True, slots=True)
class SqlInspection:
    """Access to a sink's tables from outside a worker, to inspect them and remove its own rows."""

    url: DatabaseUrl
    target: Target
    dialect: Dialect
    sink_id: str

    def diagnose(self) -> Iterator[Diagnosis]:
        """Check the rights, the columns and the key. Raises what a worker's start would raise."""
        if not self.dialect.has_database(self.url):
            yield Diagnosis("ok", f"the sink will create {self.url}")
            return
        target = self.target
        dialect = self.dialect
        with self._transaction() as (connection, offsets):
            yield Diagnosis("ok", f"connected to {self.url}")
            has_offsets = exists(connection, offsets.table)
            has_table = sa.inspect(connection).has_table(target.name, target.schema)
            yield from self._rights(connection, has_table=has_table, has_offsets=has_offsets)
            if not (has_table or (has_offsets and offsets.read())):
                yield Diagnosis("ok", f"the sink will create table {target.quoted}")
                return
            columns = dialect.columns(connection)
            rules = offsets.rules() if has_offsets else MARKED
            added = columns_to_add(target, columns)
            converters_for(target, dialect, columns, rules=rules, added=added)
            check_key(target, dialect.unique_indexes(connection))
            yield Diagnosis("ok", f"the columns of table {target.quoted} fit the rows")
            for column in added:
                yield Diagnosis("ok", f"the sink will add column {column.name!r}")
            if added and not dialect.has_right(connection, target.name, "ALTER"):
                statements = "; ".join(dialect.adding_statement(target, column) for column in added)
                yield Diagnosis(
                    "failed",
                    f"the user may not alter table {target.quoted}",
                    f"connect as the table's owner, or ask the owner to run: {statements}",
                )
            yield from dialect.diagnose(connection)

    def resources(self) -> list[OutsideResource]:
        """The sink's rows in flowlog's own tables.

        The tables themselves stay, because other sinks share them and their grants.
        """
        if not self.dialect.has_database(self.url):
            return []
        with self._transaction() as (connection, offsets):
            return [
                OutsideResource(
                    f"the sink's rows in table {table.name} of {self.url}",
                    partial(self._remove, table.name),
                )
                for table, condition in self._own_rows(connection, offsets)
                if self._has_rows(connection, table, condition)
            ]

    def facts(self, own_ids: Collection[str]) -> TargetFacts:
        """Report who has written the table; see `ClearableSink.describe_target`."""
        if not self.dialect.has_database(self.url):
            return TargetFacts(is_local=self.url.is_local)
        with self._transaction() as (connection, offsets):
            has_table = exists(connection, table_of(self.target))
            has_offsets = exists(connection, offsets.table)
            ids = offsets.sinks() - {FORMAT_MARK} if has_offsets else set()
            apps = {sink_id.partition("/")[0] for sink_id in {*ids, self.sink_id} - {REMOVED_MARK}}
            is_filled = has_table and has_rows(connection, self.target)
            app = self.sink_id.partition("/")[0]
            is_earlier = any(sink_id.startswith(f"{app}/") for sink_id in ids - set(own_ids))
            own_count = offsets.row_count() if is_filled and has_offsets else None
            added_count = (
                0 if own_count is None else count_rows(connection, self.target) - own_count
            )
            return TargetFacts(
                is_local=self.url.is_local,
                added_count=max(0, added_count),
                may_repeat_rows=is_filled and is_earlier and not self.target.is_keyed,
                has_own_offsets=not ids.isdisjoint(own_ids),
                has_other_rows=is_filled and not (ids and ids <= set(own_ids)),
                is_shared=has_table and len(apps) > 1,
            )

    @contextmanager
    def _transaction(
        self, *, only_reads: bool = True
    ) -> Iterator[tuple[sa.Connection, StoredOffsets]]:
        url = self.url
        dialect = self.dialect
        dialect.only_reads = only_reads
        with connected(url, dialect) as connection, translated(url, dialect), connection.begin():
            yield connection, StoredOffsets(connection, self.target, self.sink_id)

    def _rights(
        self, connection: sa.Connection, *, has_table: bool, has_offsets: bool
    ) -> Iterator[Diagnosis]:
        of_offsets = ["SELECT", "INSERT", "UPDATE"]
        of_table = [*of_offsets, "DELETE"] if self.target.is_keyed else ["INSERT"]
        for right in of_offsets if has_offsets else ["CREATE"]:
            yield from self._lacking(connection, OFFSETS_TABLE, right)
        for right in of_table if has_table else ["CREATE"]:
            yield from self._lacking(connection, self.target.name, right)

    def _lacking(self, connection: sa.Connection, table: str, right: str) -> Iterator[Diagnosis]:
        if not self.dialect.has_right(connection, table, right):
            yield Diagnosis(
                "warning" if right == "DELETE" else "failed",  # Many tables never delete a row.
                f"the user lacks the right {right} for table {table}",
                "grant it, or connect as the table's owner",
            )

    def _own_ids(self, offsets: StoredOffsets) -> set[str]:
        """The sink's ids, also those for earlier topics of the same name.

        An id ends with the topic's id.
        """
        name = self.sink_id.split("/")[:2]
        return {sink_id for sink_id in offsets.sinks() if sink_id.split("/")[:2] == name}

    def _own_rows(
        self, connection: sa.Connection, offsets: StoredOffsets
    ) -> list[tuple[sa.Table, sa.ColumnElement[bool]]]:
        if not exists(connection, offsets.table):
            return []
        ids = self._own_ids(offsets)
        postponed = postponed_table(self.target.schema)
        is_last = offsets.sinks() <= {*ids, FORMAT_MARK, REMOVED_MARK}
        names = [*ids, *(CHECKSUM_OF + sink_id for sink_id in ids)]
        takes_marks = is_last and offsets.rules().takes_mark
        conditions: list[tuple[sa.Table, sa.ColumnElement[bool]]] = [
            (postponed, postponed.c.sink.in_(ids)),
            (keys_table(self.target.schema), sa.literal(is_last)),  # Its rows name no sink.
            (offsets.table, sa.true() if takes_marks else offsets.table.c.sink.in_(names)),
        ]
        return [
            (table, is_own & (table.c.table_name == self.target.name))
            for table, is_own in conditions
        ]

    def _has_rows(
        self, connection: sa.Connection, table: sa.Table, condition: sa.ColumnElement[bool]
    ) -> bool:
        """Whether a row matches.

        A table that the user may not read belongs to the sinks of other users.
        """
        with self.dialect.unless_denied(connection):
            query = table.select().where(condition).limit(1)
            return exists(connection, table) and connection.execute(query).first() is not None
        return False

    def _remove(self, name: str) -> None:
        with self._transaction(only_reads=False) as (connection, offsets):
            for table, condition in self._own_rows(connection, offsets):
                if table.name == name and self._has_rows(connection, table, condition):
                    is_unmarked = not offsets.rules().takes_mark
                    connection.execute(table.delete().where(condition))
                    if name == OFFSETS_TABLE and (is_unmarked or offsets.sinks()):
                        offsets.mark(REMOVED_MARK)
