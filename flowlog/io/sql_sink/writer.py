"""SQL sink: creates a sink's tables, and writes each batch with its offset in one transaction."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final

import sqlalchemy as sa

from flowlog.base.logs import RARELY
from flowlog.io.databases.urls import DatabaseUrl
from flowlog.io.writing.columns import Column
from flowlog.io.writing.equal_keys import KeyChange
from flowlog.io.writing.target_rules import MARKED
from flowlog.streams.connectors.protocols import (
    BadRowError,
    SinkBatch,
    SinkRow,
    SinkRun,
)

from .connecting import connected, translated
from .dialect import Convert, Dialect, Found, Row, Target, execute
from .key_owners import StoredOwners
from .offsets import FORMAT_MARK, REMOVED_MARK, StoredOffsets
from .own_tables import POSTPONED_TABLE, exists, keys_table
from .postponed import StoredPostponed
from .row_counts import RowCounter
from .stale_rows import StaleAppends, StaleKeys, StaleRows
from .table_checks import check_key, columns_to_add, converters_for
from .target_rows import delete_rows, has_rows
from .unique_values import OrderedUpsert

log: Final = logging.getLogger("flowlog.io")

_Changes = Sequence[tuple[Row, Row | None]]
"""Keys with their rows, or with None to delete them. They are not converted yet."""


class _NamedType(sa.types.UserDefinedType[Any]):
    """A SQLAlchemy type that is spelled exactly as given."""

    cache_ok = True

    def __init__(self, name: str) -> None:
        self.name = name

    def get_col_spec(self, **_: Any) -> str:
        return self.name


@contextmanager
def open_writer(
    url: DatabaseUrl, target: Target, dialect: Dialect, run: SinkRun
) -> Iterator[SqlWriter]:
    """Connect, create what is missing, and check what is there."""
    with connected(url, dialect) as connection:
        writer = SqlWriter(url, target, dialect, connection, run)
        writer.prepare()
        yield writer


class SqlWriter:
    """The writer of one sink's batches and offsets to its table, over an open connection.

    It implements the protocols `RepairableWriter`, `AppendingWriter` and `PostponingWriter`.
    """

    def __init__(
        self,
        url: DatabaseUrl,
        target: Target,
        dialect: Dialect,
        connection: sa.Connection,
        run: SinkRun,
        begin: Callable[[], AbstractContextManager[Any]] | None = None,
        stale: StaleRows | None = None,
    ) -> None:
        """Set up the writer.

        Nothing is written yet.

        Args:
            begin: what a staged output has in place of the connection's transactions.
            stale: the table's earlier rows, if a staged output replaces them.
        """
        self._stale = stale
        sink_id = run.id
        self._run = run
        self._begin = begin or connection.begin
        self._url = url
        self._target = target
        self._dialect = dialect
        self._connection = connection
        self._offsets = StoredOffsets(connection, target, sink_id)
        self._postponed = StoredPostponed(connection, dialect, target, sink_id)
        self._counter = RowCounter(connection, dialect, target, self._offsets)
        checks_keys = target.is_keyed and target.layout.may_have_equal_keys
        self._key_owners = (
            StoredOwners(connection, dialect, target, sink_id) if checks_keys else None
        )
        self._found: Sequence[Found] | None = None
        self._converters: list[tuple[int, Convert]] = []
        """The converters for the columns in `_found`, by place in a row."""

    def create_own_tables(self) -> None:
        """Create flowlog's own tables before a staged output begins.

        Within the staged output, other apps would wait for them, or they could not be created at all.
        """
        connection = self._connection
        dialect = self._dialect
        with self._transaction():
            dialect.begin_creating(connection)
            self._offsets.table.create(connection, checkfirst=True)
            if self._key_owners:
                with dialect.unless_denied(connection):
                    keys_table(self._target.schema).create(connection, checkfirst=True)
            if self._target.is_keyed and not dialect.rolls_back_ddl:
                with dialect.unless_denied(connection):
                    self._postponed.table.create(connection, checkfirst=True)

    def prepare(self) -> None:
        """Create and check the tables.

        Raises ConnectorError if the table is gone, or does not fit the rows.
        """
        connection = self._connection
        offsets = self._offsets
        with self._transaction():
            if not self._dialect.is_staging:  # It would keep all other sinks from opening.
                self._dialect.begin_creating(connection)
            has_offsets_table = exists(connection, offsets.table)
            has_table = self._has_table()
            is_new = not (has_table or (has_offsets_table and offsets.read()))
            if self._run.is_resync and not (is_new or has_table):
                return
            self._dialect.rules = offsets.rules() if has_offsets_table and not is_new else MARKED
            # The checks come before any change, because MySQL cannot roll back DDL.
            added = [] if is_new else self._check_table()
            if not has_offsets_table:
                offsets.table.create(connection)
            if self._dialect.rules.takes_mark:
                offsets.mark(FORMAT_MARK)
            if self._key_owners:
                self._key_owners.prepare(is_new_target=is_new)
            if is_new:
                self._new_table().create(connection)
            statements = list(map(self._add_column, added))
            self._check_columns()
            self._counter.prepare(is_new_target=is_new)
            self._note_columns(is_new_target=is_new)
            if isinstance(self._stale, StaleKeys) and self._stale.are_keys_changed:
                self._stale.delete_unmatched()
        if not has_offsets_table:
            log.info("created table %s in %s", offsets.table.name, self._url)
        if is_new:
            log.info("created table %s in %s", self._target.quoted, self._url)
        for statement in statements:
            log.info("ran %s in %s", statement, self._url)

    def stored_offsets(self) -> Mapping[int, int]:
        with self._transaction():
            return self._offsets.read()

    def stored_checksums(self) -> Mapping[int, int]:
        with self._transaction():
            return self._offsets.checksums()

    def appending_sinks(self) -> Collection[str]:
        if self._target.is_keyed:
            return ()
        with self._transaction():
            ids = self._offsets.sinks() - {FORMAT_MARK, REMOVED_MARK}
            with self._dialect.unless_denied(self._connection):  # A stream needs only INSERT.
                if ids and not (self._has_table() and has_rows(self._connection, self._target)):
                    return ()
            return ids

    def referring_tables(self) -> Sequence[str]:
        with self._transaction():
            return self._dialect.referring_tables(self._connection)

    def may_start_over(self) -> bool:
        is_referenced = bool(self.referring_tables())
        with self._transaction():
            is_shared = is_referenced or self._offsets.has_other_sinks()
            return not (
                is_shared and self._has_table() and has_rows(self._connection, self._target)
            )

    def start_over(self, offsets: Mapping[int, int]) -> None:
        connection = self._connection
        table = self._new_table()
        with self._transaction():
            # The offsets come first: their locks wait for the batches that workers are writing.
            for partition, offset in offsets.items():
                self._offsets.replace(partition, offset)
            self._postponed.delete([entry.digest for entry in self._postponed.lock_all()])
            self._offsets.set_row_count(0)
            if self._key_owners:
                self._key_owners.prepare(is_new_target=True)
            if not self._has_table():  # It comes last, because MySQL commits here.
                self._offsets.mark(FORMAT_MARK)
                self._note_columns(is_new_target=True)
                table.create(connection)
                return
            delete_rows(connection, self._target)

    def write(self, batch: SinkBatch) -> None:
        with self._transaction(has_rows=True):
            self._check_columns()
            self._offsets.move(batch)
            if self._target.is_keyed:
                rows, deleted = self._split(self._take_changes(batch))
                with self._counter.changing(rows, deleted):
                    self._dialect.write(self._connection, rows, deleted)
                self._note_written(rows)
            else:
                rows = self._converted(list(map(self._target.layout.tuple_of, batch.rows)))
                if isinstance(self._stale, StaleAppends):
                    rows = self._stale.append_new(self._target, self._dialect, rows)
                else:
                    self._dialect.write(self._connection, rows, ())
                self._counter.note_appended(len(rows))

    def write_or_postpone(self, batch: SinkBatch, records: Sequence[bytes]) -> None:
        layout = self._target.layout
        digest = self._postponed.digest
        digests = (digest(layout.tuple_of(row)[: layout.key_count]) for row in batch.rows)
        last_records = dict(zip(digests, records, strict=False))
        may_postpone = bool(records) and self._may_postpone()
        with self._transaction(has_rows=True):
            self._check_columns()
            self._offsets.move(batch)
            changes = self._take_changes(batch)
            rows, deleted = self._split(changes)
            with self._counter.changing(rows, deleted, may_refuse=True):
                self._dialect.write(self._connection, (), deleted)
                refused = self._write_what_fits(rows)
            if refused and not may_postpone:
                raise BadRowError(refused[min(refused)])
            keys = [digest(key) for key, row in changes if row is not None]
            self._postponed.add(
                batch, {keys[position]: last_records[keys[position]] for position in refused}
            )

    def retry_postponed(
        self, row_of: Callable[[bytes], SinkRow], *, is_last_try: bool = False
    ) -> Mapping[bytes, str]:
        entries = []
        rows = {}
        left = {}
        try:
            with self._transaction(has_rows=True):
                self._check_columns()
                if not (entries := self._postponed.lock_all()):
                    return {}
                offsets = self._offsets.read()
                tuple_of = self._target.layout.tuple_of
                for entry in entries:
                    try:
                        if (row := row_of(entry.record)).value is None:
                            continue
                        if offsets.get(entry.partition) != entry.next_offset:
                            raise BadRowError("the row was postponed, and may be out of date")
                        [rows[entry.record]] = self._converted([tuple_of(row)])
                    except BadRowError as error:
                        left[entry.record] = str(error)
                records = list(rows)
                waiting = list(rows.values())
                with self._counter.changing(waiting, may_refuse=True):
                    refused = self._write_what_fits(waiting)
                    if refused and is_last_try and isinstance(self._stale, StaleKeys):
                        self._stale.delete_except(waiting)  # These may hold the unique values.
                        refused = self._write_what_fits(waiting)
                left |= {records[position]: reason for position, reason in refused.items()}
                self._postponed.delete(
                    [entry.digest for entry in entries if entry.record not in left]
                )
        except BadRowError as error:  # The commit is refused, as for a deferred foreign key.
            return {entry.record: str(error) for entry in entries}
        return left

    def discard_postponed(self, records: Collection[bytes]) -> None:
        with self._transaction():
            entries = self._postponed.lock_all()
            self._postponed.delete([entry.digest for entry in entries if entry.record in records])

    @contextmanager
    def _transaction(self, *, has_rows: bool = False) -> Iterator[None]:
        with translated(self._url, self._dialect, has_rows=has_rows), self._begin():
            yield

    def _may_postpone(self) -> bool:
        with self._transaction(), self._dialect.unless_denied(self._connection):
            self._postponed.prepare()
            return True
        log.warning(
            "a row of %s cannot wait until another row gives up a unique value; to allow that, let"
            " the user create, read and change the table %s",
            self._target.quoted,
            POSTPONED_TABLE,
            extra=RARELY,
        )
        return False

    def _write_what_fits(self, rows: Sequence[Row]) -> dict[int, str]:
        refused = OrderedUpsert(self._connection, self._dialect, self._target, rows).run()
        self._note_written([row for position, row in enumerate(rows) if position not in refused])
        return refused

    def _note_written(self, rows: Sequence[Row]) -> None:
        if isinstance(self._stale, StaleKeys):
            self._stale.note_written(self._target, rows)

    def _note_columns(self, *, is_new_target: bool) -> None:
        if is_new_target:  # The record may be that of a table that was dropped.
            with self._dialect.unless_denied(self._connection):
                self._offsets.forget_columns()
        self._offsets.note_columns(self._target)

    def _has_table(self) -> bool:
        return sa.inspect(self._connection).has_table(self._target.name, self._target.schema)

    def _new_table(self) -> sa.Table:
        target = self._target
        type_of = self._dialect.column_type
        types = {column.name: _NamedType(type_of(column)) for column in target.layout.columns}
        columns = [
            sa.Column(
                column.name, types[column.name], primary_key=True, autoincrement=False, quote=True
            )
            if column.is_key and target.is_keyed
            else sa.Column(column.name, types[column.name], nullable=column.is_nullable, quote=True)
            for column in target.layout.columns
        ]
        return sa.Table(target.name, sa.MetaData(), *columns, schema=target.schema, quote=True)

    def _check_table(self) -> list[Column]:
        """Check the existing table. Return the columns to add."""
        target = self._target
        dialect = self._dialect
        self._found = dialect.columns(self._connection)
        added = columns_to_add(target, self._found)
        self._converters = converters_for(
            target, dialect, self._found, rules=self._dialect.rules, added=added
        )
        check_key(target, dialect.unique_indexes(self._connection))
        return added

    def _add_column(self, column: Column) -> str:
        """Add a column. Return the statement."""
        statement = self._dialect.adding_statement(self._target, column)
        self._dialect.limit_lock_wait(self._connection)
        execute(self._connection, statement)
        return statement

    def _check_columns(self) -> None:
        """Check the columns again if they have changed.

        This runs for each batch: a column that was narrowed meanwhile would round without an error.
        """
        columns = self._dialect.columns(self._connection)
        if columns != self._found:
            self._converters = converters_for(
                self._target, self._dialect, columns, rules=self._dialect.rules
            )
            self._found = columns

    def _take_changes(self, batch: SinkBatch) -> _Changes:
        """Each key's last change, which replaces a postponed row of that key."""
        tuple_of = self._target.layout.tuple_of
        key_count = self._target.layout.key_count
        rows = batch.rows
        tuples = list(map(tuple_of, rows))
        keys = [cells[:key_count] for cells in tuples]
        values = [
            None if row.value is None else cells for row, cells in zip(rows, tuples, strict=True)
        ]
        if any(None in key for key in keys):
            raise BadRowError("a part of the key is None")
        self._postponed.supersede(batch, keys)
        if self._key_owners:
            changes = list(map(KeyChange.of, keys, self._converted(keys), values))
            return [(change.key, change.row) for change in self._key_owners.claim(changes)]
        return list(dict(zip(keys, values, strict=True)).items())

    def _split(self, changes: _Changes) -> tuple[Sequence[Row], Sequence[Row]]:
        """The rows to write and the keys to delete now."""
        rows = [row for _, row in changes if row is not None]
        deleted = self._converted([key for key, row in changes if row is None])
        if isinstance(self._stale, StaleKeys) and not self._stale.are_keys_changed:
            self._stale.delete_later(self._target, deleted)
            deleted = ()
        return self._converted(rows), deleted

    def _converted(self, rows: Sequence[Row]) -> Sequence[Row]:
        if not (rows and self._converters):
            return rows
        columns: list[Sequence[Any]] = list(zip(*rows, strict=True))
        for position, convert in self._converters:
            if position < len(columns):  # A key has only the first columns.
                try:
                    columns[position] = [
                        None if value is None else convert(value) for value in columns[position]
                    ]
                except (ValueError, OverflowError) as error:
                    raise BadRowError(f"column {self._target.names[position]!r}: {error}") from None
        return list(zip(*columns, strict=True))
