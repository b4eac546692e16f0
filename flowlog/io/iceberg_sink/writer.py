"""Commits a batch to an Iceberg table, together with its offset.

Offsets are table properties, which outlive snapshots. A commit cannot require a property's value, but
it does require the snapshot that it was made from. So every offset moves with a new snapshot.
"""

from __future__ import annotations

import logging
import random
import time
from collections.abc import Collection, Mapping
from functools import partial
from typing import Any, Final

import pyarrow as pa

from flowlog.base.backoff import Backoff
from flowlog.io.writing.arrow import table_of
from flowlog.io.writing.arrow_options import ColumnOptions
from flowlog.io.writing.columns import layout_of
from flowlog.io.writing.equal_keys import KeyChange, RememberedOwners
from flowlog.io.writing.target_rules import TargetRules, rules_for
from flowlog.streams.connectors.protocols import ConnectorError, SinkBatch, SinkRun
from flowlog.streams.losses import note_loss

from .catalog import ConflictError, Connection
from .files import FileChanges, write_files
from .schemas import arrow_schema, new_schema

log: Final = logging.getLogger("flowlog.io.iceberg")

_FORMAT: Final = "flowlog.format"
"""The property that is the format mark; see `target_rules`."""
_OFFSET: Final = "flowlog.offset."
_ATTEMPTS: Final = 8
_BACKOFF_S: Final = Backoff(0.02, 2.56)


class TableColumns:
    """The columns that a sink writes. It checks that they fit an Iceberg table's schema."""

    def __init__(self, name: str, run: SinkRun, options: ColumnOptions) -> None:
        """Raises ConnectorError if no table can take the rows."""
        self._name = name
        self.layout = layout_of(run, key=options.key, timestamp=options.timestamp)
        self.key_count = self.layout.key_count if run.is_table else 0
        columns = self.layout.columns
        for column in columns[: self.key_count]:
            if column.plain().kind == "float":
                raise ConnectorError(f"the key {column.name!r} is a float, which Iceberg forbids")
        # A key such as `int | float` is JSON text.
        columns = tuple(
            column.plain() if column.is_key and column.kind == "float" else column
            for column in columns
        )
        self.new_schema = new_schema(columns, options.decimals, self.key_count)

    def arrow_schema(self, table: Any) -> Any:
        """The Arrow schema of the rows for this table.

        Raises ConnectorError if this table cannot take the rows.
        """
        return arrow_schema(self._name, table.schema(), self.layout.columns, self.key_count)

    def warning(self, table: Any) -> str:
        """Says which of the table's columns an upsert empties; "" if there are none."""
        written = {column.name for column in self.layout.columns}
        others = [repr(field.name) for field in table.schema().fields if field.name not in written]
        if not (others and self.key_count):
            return ""
        return f"each upsert into the table {self._name} sets {', '.join(others)} to null"


class IcebergWriter:
    """The sink's writer to an Iceberg table, which makes one snapshot for each batch."""

    def __init__(
        self, connection: Connection, name: str, run: SinkRun, options: ColumnOptions
    ) -> None:
        """Raises ConnectorError if the table cannot take the rows."""
        self._connection = connection
        self._name = name
        self._run = run
        self._rolled_back: set[int] = set()
        """The ids of the snapshots whose loss it has reported."""
        self._columns = TableColumns(name, run, options)
        self._layout = self._columns.layout
        self._key_count = self._columns.key_count
        checks_keys = run.is_table and self._layout.may_have_equal_keys
        self._key_owners = (
            RememberedOwners(f"the Iceberg table {self._name}") if checks_keys else None
        )
        with connection.mapped_errors():
            table = connection.load_or_create(name, self._columns.new_schema)
            self._columns.arrow_schema(table)
        if warning := self._columns.warning(table):
            log.warning("%s", warning)

    def stored_offsets(self) -> Mapping[int, int]:
        with self._connection.mapped_errors():
            table = self._connection.load(self._name)
        for partition in self._run.partitions:
            self._warn_of_rollback(table, partition)
        offsets = {
            partition: self._offset_in(table, partition) for partition in self._run.partitions
        }
        return {partition: offset for partition, offset in offsets.items() if offset is not None}

    def stored_checksums(self) -> Mapping[int, int]:
        with self._connection.mapped_errors():
            stored = self._connection.load(self._name).properties
        names = {
            partition: self._property(partition, "checksum") for partition in self._run.partitions
        }
        return {partition: int(stored.get(name, 0)) for partition, name in names.items()}

    def appending_sinks(self) -> Collection[str]:
        """The ids of the sinks that have appended to the table; see `AppendingWriter`."""
        if self._run.is_table:
            return ()
        with self._connection.mapped_errors():
            table = self._connection.load(self._name)
        snapshot = table.current_snapshot()
        if snapshot is None or (snapshot.summary and snapshot.summary["total-records"] == "0"):
            return ()
        names = (name for name in table.properties if name.startswith(_OFFSET))
        return {name.removeprefix(_OFFSET).rpartition(".")[0] for name in names}

    def write(self, batch: SinkBatch) -> None:
        rows, keys = self._tuples_of(batch)
        with self._connection.mapped_errors():
            table = self._load_for(batch)
            self._warn_of_rollback(table, batch.partition)
            for attempt in range(_ATTEMPTS):
                changes = self._write_files(table, rows, keys)
                try:
                    self._commit(table, batch, changes)
                except ConflictError:
                    time.sleep(random.uniform(0, _BACKOFF_S.pause(attempt + 1)))
                    table = self._load_for(batch)
                    for file in changes.added:  # The offset shows that they are not committed.
                        table.io.delete(file.file_path)
                else:
                    if self._key_owners:
                        self._key_owners.commit()
                    return
            raise ConflictError(f"other writers came first {_ATTEMPTS} times")

    def _tuples_of(self, batch: SinkBatch) -> tuple[list[tuple[Any, ...]], list[tuple[Any, ...]]]:
        """The rows to add, and the keys to remove before."""
        tuples = list(map(self._layout.tuple_of, batch.rows))
        if not self._run.is_table:
            return tuples, []
        keys = [cells[: self._key_count] for cells in tuples]
        values = [
            None if row.value is None else cells
            for row, cells in zip(batch.rows, tuples, strict=True)
        ]
        if self._key_owners:
            changes = self._key_owners.claim(list(map(KeyChange.of, keys, keys, values)))
            keys = [change.key for change in changes]
            values = [change.row for change in changes]
        last = dict(zip(keys, values, strict=True))
        return [row for row in last.values() if row is not None], list(last)

    def _write_files(
        self, table: Any, rows: list[tuple[Any, ...]], keys: list[tuple[Any, ...]]
    ) -> FileChanges:
        columns = self._layout.columns
        count = self._key_count
        schema = self._columns.arrow_schema(table)
        convert = partial(table_of, rules=_rules_of(table))
        removed = convert(columns[:count], pa.schema(list(schema)[:count]), keys) if keys else None
        return write_files(table, convert(columns, schema, rows), removed)

    def _commit(self, table: Any, batch: SinkBatch, changes: FileChanges) -> None:
        offset = {self._property(batch.partition): str(batch.next_offset)}
        with table.transaction() as transaction:
            update = transaction.update_snapshot(snapshot_properties=offset)
            with update.overwrite() if changes.removed else update.merge_append() as snapshot:
                for file in changes.removed:
                    snapshot.delete_data_file(file)
                for file in changes.added:
                    snapshot.append_data_file(file)
            stored = offset | {self._property(batch.partition, "checksum"): str(batch.checksum)}
            mark = {_FORMAT: "2"} if _rules_of(table).takes_mark else {}
            transaction.set_properties(stored | mark)

    def _load_for(self, batch: SinkBatch) -> Any:
        table = self._connection.load(self._name)
        if self._offset_in(table, batch.partition) != batch.stored_offset:
            raise ConflictError(f"another worker has written partition {batch.partition}")
        return table

    def _warn_of_rollback(self, table: Any, partition: int) -> None:
        """Warn if the table was rolled back.

        A rollback leaves the offset, but not the snapshot that has it in its summary.
        """
        name = self._property(partition)
        snapshots = {snapshot.snapshot_id: snapshot for snapshot in table.snapshots()}
        stored = table.properties.get(name)
        last = [
            snapshot
            for snapshot in snapshots.values()
            if stored and snapshot.summary and snapshot.summary[name] == stored
        ]
        if not last or last[-1].snapshot_id in self._rolled_back:
            return
        ancestor = table.current_snapshot()
        while ancestor is not None and ancestor.snapshot_id != last[-1].snapshot_id:
            if ancestor.sequence_number < last[-1].sequence_number:
                self._rolled_back.add(last[-1].snapshot_id)
                note_loss("target")
                log.warning(
                    "the table %s was rolled back; the rows of partition %d that it lost are not written again",
                    *(self._name, partition),
                )
                return
            ancestor = snapshots.get(ancestor.parent_snapshot_id)

    def _offset_in(self, table: Any, partition: int) -> int | None:
        text = table.properties.get(self._property(partition))
        return None if text is None else int(text)

    def _property(self, partition: int, kind: str = "offset") -> str:
        return f"flowlog.{kind}.{self._run.id}.{partition}"


def _rules_of(table: Any) -> TargetRules:
    names = table.properties
    has_offsets = any(name.startswith(_OFFSET) for name in names)
    return rules_for(has_mark=_FORMAT in names, is_begun=has_offsets)
