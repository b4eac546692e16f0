"""The Parquet sink's writer, and the check that all files of a folder have the same columns."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Final

import pyarrow as pa
import pyarrow.parquet as pq

from flowlog.io.writing.arrow import schema_of, table_of
from flowlog.io.writing.arrow_options import ColumnOptions
from flowlog.io.writing.columns import Column, layout_of
from flowlog.io.writing.target_rules import rules_for
from flowlog.schema.model import DataType
from flowlog.streams.connectors.protocols import (
    ConnectorError,
    Diagnosis,
    SinkBatch,
    SinkRow,
    SinkRun,
)

from .commits import (
    STATE_FOLDER,
    Files,
    PartitionCommits,
    delete_files,
    has_commits,
    has_other_files,
    has_other_sinks,
    note_sink,
    sinks_with_files,
)

log: Final = logging.getLogger("flowlog.io.parquet")

_SHARED: Final = "was also written by another sink or topic, whose _offset is not comparable"
_COLUMNS_FILE: Final = f"{STATE_FOLDER}/columns.json"
_FORMAT_FILE: Final = f"{STATE_FOLDER}/format"
"""The file that is the format mark; see `target_rules`."""
_CHANGE_COLUMNS: Final = (
    Column("_offset", DataType("int"), False),
    Column("_deleted", DataType("bool"), False),
)


class ParquetWriter:
    """The sink's writer, which makes a Parquet file for each batch of a topic's records."""

    def __init__(self, store: Files, run: SinkRun, options: ColumnOptions) -> None:
        """Raises ConnectorError if the folder has other columns."""
        self._store = store
        self._run = run
        self._tuple_of, self._columns = _columns_of(run, options)
        schema = schema_of(self._columns, options.decimals)
        self._commits = {
            partition: PartitionCommits(store, run.id, partition) for partition in run.partitions
        }
        if (content := store.read_durable(_COLUMNS_FILE)) is None:
            store.create(_FORMAT_FILE, b"2")
            store.create(_COLUMNS_FILE, json.dumps(_type_names(schema), indent=1).encode())
            content = store.read_durable(_COLUMNS_FILE) or b"{}"
        has_mark = store.read_durable(_FORMAT_FILE) is not None
        self._rules = rules_for(has_mark=has_mark, is_begun=True)
        self._schema = _folder_schema(content, self._columns, options)
        if store.create(_COLUMNS_FILE, content):
            raise ConnectorError(
                "the server ignores If-None-Match, so records could be written twice",
                hint="use a version that supports conditional writes",
            )
        if run.partitions:
            note_sink(store, run.id)
        if run.is_table and has_other_sinks(store, run.id):
            log.warning("%s %s", store.name, _SHARED)

    def stored_offsets(self) -> Mapping[int, int]:
        offsets = {partition: commits.recover() for partition, commits in self._commits.items()}
        return {partition: offset for partition, offset in offsets.items() if offset is not None}

    def stored_checksums(self) -> Mapping[int, int]:
        return {partition: commits.checksum for partition, commits in self._commits.items()}

    def appending_sinks(self) -> Collection[str]:
        """The ids of the sinks with files here; see `AppendingWriter`.

        A table's changes are appended too.
        """
        ids = sinks_with_files(self._store)
        if ids and has_commits(self._store, self._run.id):  # Its own files may have been moved.
            ids.append(self._run.id)
        return ids

    def write(self, batch: SinkBatch) -> None:
        content = self._encode(batch) if batch.rows else None
        commits = self._commits[batch.partition]
        commits.commit(batch.stored_offset or 0, batch.next_offset, content, batch.checksum)

    def _encode(self, batch: SinkBatch) -> bytes:
        tuple_of = self._tuple_of
        if self._run.is_table:
            rows = [(*tuple_of(row), row.offset, row.value is None) for row in batch.rows]
        else:
            rows = list(map(tuple_of, batch.rows))
        file = pa.BufferOutputStream()
        table = table_of(self._columns, self._schema, rows, self._rules)
        pq.write_table(table, file, compression="zstd")
        return bytes(file.getvalue())


def clear_folder(store: Files, sink_ids: Collection[str]) -> None:
    """Delete the files of these sinks. A folder without files may then get other columns."""
    written = [sink_id for sink_id in sink_ids if delete_files(store, sink_id)]
    if (written or not has_other_files(store, ())) and not has_other_sinks(store, ""):
        store.delete(_COLUMNS_FILE)


def diagnose_folder(store: Files, run: SinkRun, options: ColumnOptions) -> Iterator[Diagnosis]:
    """Check the columns as `ParquetWriter` does, but write nothing."""
    _, columns = _columns_of(run, options)
    schema_of(columns, options.decimals)
    if (content := store.read_durable(_COLUMNS_FILE)) is not None:
        _folder_schema(content, columns, options)
        yield Diagnosis("ok", f"{store.name} has the right columns")
    if run.is_table and has_other_sinks(store, run.id):
        yield Diagnosis("warning", f"{store.name} {_SHARED}", "give this sink a folder of its own")


def _columns_of(
    run: SinkRun, options: ColumnOptions
) -> tuple[Callable[[SinkRow], tuple[Any, ...]], tuple[Column, ...]]:
    """What makes the cells of a row, and the columns of a file."""
    layout = layout_of(run, key=options.key, timestamp=options.timestamp)
    added = _CHANGE_COLUMNS if run.is_table else ()
    if taken := {column.name for column in added} & {
        column.name.casefold() for column in layout.columns
    }:
        raise ConnectorError(f"the sink adds a column {min(taken)!r}", hint="rename the field")
    return layout.tuple_of, (*layout.columns, *added)


def _folder_schema(content: bytes, columns: tuple[Column, ...], options: ColumnOptions) -> Any:
    """The columns' schema, with the types of `Column.plain` where the folder's columns file has those.

    Most readers take the columns of one file for those of all, and drop or cast the rest.
    """
    schema = schema_of(columns, options.decimals)
    plain = schema_of([column.plain() for column in columns], {})
    others = [field for field in plain if field.name not in options.decimals]
    wanted = _type_names(schema)
    stored = json.loads(content)
    for field in others:
        if stored.get(field.name) == _type_name(field.type):
            schema = schema.set(schema.get_field_index(field.name), field)
            wanted[field.name] = stored[field.name]
    changes = [
        f"{name!r} is {stored.get(name, 'missing')} there, but {wanted.get(name, 'missing')} here"
        for name in wanted | stored
        if stored.get(name) != wanted.get(name)
    ]
    if changes:
        raise ConnectorError(
            f"the folder has other columns: {'; '.join(changes)}",
            hint=f"write to another folder. To mix the files, delete {_COLUMNS_FILE} in this one",
        )
    return schema


def _type_names(schema: Any) -> dict[str, str]:
    return {field.name: _type_name(field.type) for field in schema}


def _type_name(arrow_type: Any) -> str:
    return "uuid" if arrow_type == pa.uuid() else str(arrow_type)
