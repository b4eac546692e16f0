"""Creates a sink's tables, and writes each batch with its offset in one transaction.

The table `flowlog_offsets` is a stored format. A row whose `sink` begins with "checksum of" has a
`SinkBatch.checksum` in place of an offset.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final

import sqlalchemy as sa

from flowlog.io.columns import Column
from flowlog.io.equal_keys import KeyChange
from flowlog.io.sql_urls import DatabaseUrl
from flowlog.schema.clock_times import in_utc, local_in_utc
from flowlog.streams.connectors.protocols import (
    BadRowError,
    ConnectorError,
    SinkBatch,
    SinkRow,
    SinkRun,
)

from .dialect import Convert, Dialect, Found, Row, Target
from .key_owners import StoredOwners

OFFSETS_TABLE: Final = "flowlog_offsets"
_FORMAT_ROW: Final = {"sink": "flowlog format 2", "partition": -1, "next_offset": 0}
"""A table that has offsets without this row was written by the release 02b56778."""


class _NamedType(sa.types.UserDefinedType[Any]):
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
    with ExitStack() as stack:
        with _translated(url, dialect):
            engine = dialect.engine(url)
            stack.callback(engine.dispose)
            connection = stack.enter_context(engine.connect())
            writer = SqlWriter(url, target, dialect, connection, run.id)
            writer.prepare(may_be_gone=run.is_resync)
        yield writer


@contextmanager
def _translated(url: DatabaseUrl, dialect: Dialect) -> Iterator[None]:
    """Turn a driver's errors into those that the worker knows."""
    try:
        yield
    except Exception as error:
        cause = getattr(error, "orig", None) or error
        match dialect.blame(cause):
            case "row":
                raise BadRowError(url.text_of(cause)) from None
            case "setup":
                raise ConnectorError(f"{url}: {url.text_of(cause)}") from None
            case "passing":
                raise ConnectionError(f"{url}: {url.text_of(cause)}") from None
        raise


class SqlWriter:
    """An open sink."""

    def __init__(
        self,
        url: DatabaseUrl,
        target: Target,
        dialect: Dialect,
        connection: sa.Connection,
        sink_id: str,
    ) -> None:
        self._url = url
        self._target = target
        self._dialect = dialect
        self._connection = connection
        self._owner = {"sink": sink_id, "table_name": target.name}
        self._checksum_owner = self._owner | {"sink": f"checksum of {sink_id}"}
        self._offsets = sa.Table(
            OFFSETS_TABLE,
            sa.MetaData(),
            sa.Column("sink", sa.Text, primary_key=True),
            sa.Column("table_name", sa.Text, primary_key=True),
            sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
            sa.Column("next_offset", sa.BigInteger, nullable=False),
            schema=target.schema,
        )
        checks_keys = target.is_keyed and target.layout.may_have_equal_keys
        self._key_owners = StoredOwners(connection, target, sink_id) if checks_keys else None
        self._is_legacy = False
        self._found: Sequence[Found] | None = None
        self._converters: list[tuple[int, Convert]] = []
        """For the columns in `_found`, by place in a row."""

    def prepare(self, *, may_be_gone: bool) -> None:
        """Raises ConnectorError if the table is gone, or does not fit the rows."""
        connection, target = self._connection, self._target
        with connection.begin():
            self._dialect.begin_creating(connection)
            self._offsets.create(connection, checkfirst=True)
            if may_be_gone and self._read(self._owner) and not self._has_table():
                return
            is_new = not (self._read(self._owner) or self._has_table())
            if is_new:
                self._new_table().create(connection)
            self._is_legacy = not self._claim_format(is_new)
            self._check_columns()
            if self._key_owners:
                self._key_owners.prepare(is_new_target=is_new)
            if target.is_keyed and set(target.key_names) not in self._unique_keys():
                raise ConnectorError(
                    f"table {target.quoted} has no primary key or unique index on"
                    f" ({', '.join(target.key_names)})",
                    hint="add one, or name the columns of its primary key with key=",
                )

    def stored_offsets(self) -> Mapping[int, int]:
        with _translated(self._url, self._dialect), self._connection.begin():
            return self._read(self._owner)

    def stored_checksums(self) -> Mapping[int, int]:
        with _translated(self._url, self._dialect), self._connection.begin():
            return self._read(self._checksum_owner)

    def may_start_over(self) -> bool:
        own = {one["sink"] for one in (self._owner, self._checksum_owner, _FORMAT_ROW)}
        with _translated(self._url, self._dialect), self._connection.begin():
            return self._sinks_of_table() <= own or not (self._has_table() and self._has_rows())

    def start_over(self, offsets: Mapping[int, int]) -> None:
        connection, table = self._connection, self._new_table()
        with _translated(self._url, self._dialect), connection.begin():
            # The offsets come first: their locks wait for the batches that workers are writing.
            for partition, offset in offsets.items():
                self._put(self._owner, partition, offset)
                self._put(self._checksum_owner, partition, 0)
            if not self._has_table():
                table.create(connection)
                self._claim_format(is_new=True)
            connection.execute(table.delete())
            if self._key_owners:
                self._key_owners.prepare(is_new_target=True)
            if self._has_rows():
                raise ConnectorError(
                    f"table {self._target.quoted} still has rows after a DELETE",
                    hint="does row security or a trigger keep them? Empty the table yourself",
                )

    def write(self, batch: SinkBatch) -> None:
        with _translated(self._url, self._dialect), self._connection.begin():
            self._check_columns()
            self._move_offset(batch)
            self._put(self._checksum_owner, batch.partition, batch.checksum)
            self._dialect.write(self._connection, *self._net_changes(batch.rows))

    def _claim_format(self, is_new: bool) -> bool:
        """Add `_FORMAT_ROW` unless the table has older rows. Returns whether it is there."""
        offsets, name = self._offsets, self._target.name
        sinks = self._sinks_of_table()
        if _FORMAT_ROW["sink"] in sinks:
            return True
        if sinks and not is_new:
            return False
        self._connection.execute(offsets.insert().values({**_FORMAT_ROW, "table_name": name}))
        return True

    def _sinks_of_table(self) -> set[str]:
        columns = self._offsets.c
        query = sa.select(columns.sink).where(columns.table_name == self._target.name)
        return set(self._connection.scalars(query))

    def _has_table(self) -> bool:
        return sa.inspect(self._connection).has_table(self._target.name, self._target.schema)

    def _has_rows(self) -> bool:
        query = sa.select(sa.literal(1)).select_from(self._new_table()).limit(1)
        return self._connection.scalar(query) is not None

    def _new_table(self) -> sa.Table:
        target, type_of = self._target, self._dialect.column_type
        types = {one.name: _NamedType(type_of(one.type)) for one in target.layout.columns}
        columns = [
            sa.Column(one.name, types[one.name], primary_key=True, autoincrement=False, quote=True)
            if one.is_key and target.is_keyed
            else sa.Column(one.name, types[one.name], nullable=one.is_nullable, quote=True)
            for one in target.layout.columns
        ]
        return sa.Table(target.name, sa.MetaData(), *columns, schema=target.schema, quote=True)

    def _unique_keys(self) -> list[set[Any]]:
        inspector, at = sa.inspect(self._connection), (self._target.name, self._target.schema)
        return [
            set(inspector.get_pk_constraint(*at)["constrained_columns"]),
            *(set(one["column_names"]) for one in inspector.get_unique_constraints(*at)),
            *(set(one["column_names"]) for one in inspector.get_indexes(*at) if one["unique"]),
        ]

    def _check_columns(self) -> None:
        """Runs for each batch: a column that was narrowed meanwhile would round without an error."""
        found = self._dialect.columns(self._connection)
        if found != self._found:
            self._converters = _converters(self._target, self._dialect, found, self._is_legacy)
            self._found = found

    def _rows_of(self, owner: Mapping[str, str]) -> list[sa.ColumnElement[bool]]:
        return [self._offsets.c[name] == value for name, value in owner.items()]

    def _read(self, owner: Mapping[str, str]) -> dict[int, int]:
        columns = self._offsets.c
        query = sa.select(columns.partition, columns.next_offset).where(*self._rows_of(owner))
        return {row[0]: row[1] for row in self._connection.execute(query)}

    def _put(self, owner: Mapping[str, str], partition: int, number: int) -> None:
        offsets, execute = self._offsets, self._connection.execute
        update = offsets.update().where(*self._rows_of(owner), offsets.c.partition == partition)
        if not execute(update.values(next_offset=number)).rowcount:
            execute(offsets.insert().values(**owner, partition=partition, next_offset=number))

    def _move_offset(self, batch: SinkBatch) -> None:
        """Compare and set. It also locks the offset against other workers."""
        offsets, execute = self._offsets, self._connection.execute
        if batch.stored_offset is None:
            row = {"partition": batch.partition, "next_offset": batch.next_offset}
            try:
                execute(offsets.insert().values(self._owner | row))
                return
            except sa.exc.IntegrityError:
                pass
        else:
            update = offsets.update().where(
                *self._rows_of(self._owner),
                offsets.c.partition == batch.partition,
                offsets.c.next_offset == batch.stored_offset,
            )
            if execute(update.values(next_offset=batch.next_offset)).rowcount == 1:
                return
        raise RuntimeError(f"another worker has written partition {batch.partition}")

    def _net_changes(self, rows: Sequence[SinkRow]) -> tuple[Sequence[Row], Sequence[Row]]:
        """The rows to write and the keys to delete. Of a table, only each key's last change counts."""
        tuple_of, key_count = self._target.layout.tuple_of, self._target.layout.key_count
        if not self._target.is_keyed:
            return self._converted(list(map(tuple_of, rows))), []
        tuples = list(map(tuple_of, rows))
        keys = [one[:key_count] for one in tuples]
        values = [None if row.value is None else one for row, one in zip(rows, tuples, strict=True)]
        if any(None in key for key in keys):
            raise BadRowError("a part of the key is None")
        if self._key_owners:
            changes = list(map(KeyChange.of, keys, self._converted(keys), values))
            last = [(one.key, one.row) for one in self._key_owners.claim(changes)]
        else:
            last = list(dict(zip(keys, values, strict=True)).items())
        deleted = [key for key, one in last if one is None]
        return self._converted([one for _, one in last if one is not None]), self._converted(
            deleted
        )

    def _converted(self, rows: Sequence[Row]) -> Sequence[Row]:
        if not (rows and self._converters):
            return rows
        columns: list[Sequence[Any]] = list(zip(*rows, strict=True))
        for at, convert in self._converters:
            if at < len(columns):  # A key has only the first columns.
                try:
                    columns[at] = [None if one is None else convert(one) for one in columns[at]]
                except (ValueError, OverflowError) as error:
                    raise BadRowError(f"column {self._target.names[at]!r}: {error}") from None
        return list(zip(*columns, strict=True))


def _converters(
    target: Target, dialect: Dialect, found: Sequence[Found], is_legacy: bool
) -> list[tuple[int, Convert]]:
    """Raises ConnectorError unless the table has a fitting column for each of the sink's."""
    table = f"table {target.quoted}"
    if not found:
        raise ConnectorError(
            f"{table} is gone, but {OFFSETS_TABLE} says that rows were written to it",
            hint="restore it, or write it anew with flowlog sink resync",
        )
    types, converters = {one.name: one.type for one in found}, []
    for at, column in enumerate(target.layout.columns):
        needed = dialect.column_type(column.type)
        if column.name not in types:
            raise ConnectorError(
                f"{table} has no column {column.name!r}",
                hint="if the field was renamed, rename the column too;"
                f" otherwise add it with the type {needed}"
                + (", or name the key's column with key=" if column.is_key else ""),
            )
        try:
            convert = _converter(dialect, column, types[column.name], is_legacy)
        except TypeError:
            raise ConnectorError(
                f"column {column.name!r} of {table} is {types[column.name]}, which cannot hold"
                f" {column.kind} values exactly",
                hint=f"change its type to {needed}",
            ) from None
        if convert is not None:
            converters.append((at, convert))
    for one in found:
        if one.is_required and one.name not in target.names:
            raise ConnectorError(
                f"column {one.name!r} of {table} needs a value, but the rows have no such field",
                hint="give it a default, or allow NULL",
            )
    return converters


def _converter(
    dialect: Dialect, column: Column, column_type: str, is_legacy: bool
) -> Convert | None:
    """A text column may fit both forms of a column. It then keeps the form that its rows have."""
    first, second = (column.legacy(), column) if is_legacy else (column, column.legacy())
    to_utc = local_in_utc if is_legacy else in_utc
    with suppress(TypeError):
        return dialect.converter(first, column_type, to_utc)
    return dialect.converter(second, column_type, to_utc)
