"""Writes a topic or an app's table to a Parquet file, for `flowlog export`.

The file's columns have the same types as in `flowlog sql`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from typing import IO, Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from flowlog.cli.common.export_rows import RECORD_COLUMNS, free_name
from flowlog.frames.layout import MisfitError
from flowlog.frames.raw import batch_of
from flowlog.frames.records import UNDECODED, Plan
from flowlog.frames.source import Batches
from flowlog.frames.tables import TableSource
from flowlog.frames.topics import TopicSource, in_threads

from .row_files import write_parquet

_BEFORE_VALUES: Final = {"_key": "key", "_window_start": "start", "_window_end": "end"}
_AFTER_VALUES: Final = {"_timestamp": "timestamp", "_closed": "closed", "_partition": "partition"}
"""The names of a table's own columns in SQL, and in an export."""


class _NewColumnError(Exception):
    """The error raised when a record needs a column that the file has left out as unused.

    Its arguments are the names of such columns. The file is then started again with them.
    """


def write_topic(
    source: TopicSource,
    read: Callable[[], Iterable[list[Any]]],
    file: IO[bytes],
    *,
    values_only: bool,
) -> Plan:
    """Write a topic as Parquet, and return the plan of the last scan.

    The file is started again if a record needs another type or column.
    """
    own = [] if values_only else [*RECORD_COLUMNS, "_key_base64", "_headers"]
    unused = {"_headers", "_deleted", *UNDECODED}
    while True:
        names = [*own, *source.columns.layout.columns, "_deleted", "_value_base64"]
        plan = source.columns.plan(names, True, "null")
        schema = pa.schema(field for field in plan.schema if field.name not in unused)
        convert = partial(source.columns.convert, plan=plan)
        try:
            with closing(in_threads(convert, map(batch_of, read()))) as batches:
                write_parquet(file, schema, _without(unused, batches))
            return plan
        except MisfitError:
            source.learn_from(lambda: map(batch_of, read()))
        except _NewColumnError as error:
            unused -= set(error.args)
        file.seek(0)
        file.truncate()


def _without(unused: set[str], batches: Batches) -> Batches:
    for batch in batches:
        names = list(unused.intersection(batch.schema.names))
        if needed := [name for name in names if _has_content(name, batch[name])]:
            raise _NewColumnError(*needed)
        yield batch.drop_columns(names)


def _has_content(name: str, column: Any) -> bool:
    if name == "_deleted":
        return bool(column.true_count)
    return bool(len(column.flatten()) if name == "_headers" else pc.count(column).as_py())


def write_table(source: TableSource, file: IO[bytes]) -> None:
    """Write a table as Parquet.

    The columns have the names that a worker gives the parts of an entry.
    """
    no_rows = pa.record_batch([pa.nulls(0, field.type) for field in source.schema], source.schema)
    batches = map(partial(_table_batch, source), source.scan(), source.entries())
    write_parquet(file, _table_batch(source, no_rows, []).schema, batches)


def _table_batch(source: TableSource, batch: Any, entries: list[dict[str, Any]]) -> Any:
    def as_given(name: str) -> Any:
        return pa.array([entry.get(name) for entry in entries], pa.string())

    fields = dict(zip(batch.schema.names, batch.columns, strict=True))
    before, after = (
        {new: fields.pop(old) for old, new in names.items() if old in fields}
        for names in (_BEFORE_VALUES, _AFTER_VALUES)
    )
    if before["key"].type == pa.binary():
        before |= {name: as_given(name) for name in ("key", "key_base64")}
    if source.has_value_bytes:
        del fields["value_bytes"]
        after["value_base64"] = as_given("value_base64")
    values = {free_name(name, before | after, fields): column for name, column in fields.items()}
    return pa.record_batch(before | values | after)
