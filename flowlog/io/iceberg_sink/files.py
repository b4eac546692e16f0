"""Iceberg sink: the data files that a commit adds and removes.

Rows are replaced by rewriting their files.

pyiceberg writes no delete files, and its `upsert` deletes nothing.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.expressions import AlwaysTrue, And, GreaterThanOrEqual, LessThanOrEqual, Reference
from pyiceberg.io.pyarrow import ArrowScan, _dataframe_to_data_files

_MERGED_BYTES: Final = 32 << 20
"""What remains of rewritten files is merged up to this size in memory."""


@dataclass(slots=True)
class FileChanges:
    """The data files of one commit. The added files are written, but not committed."""

    added: list[Any] = field(default_factory=list)
    removed: list[Any] = field(default_factory=list)


def write_files(table: Any, rows: Any, keys: Any | None) -> FileChanges:
    """Write `rows`, and copy the files that hold any of `keys` without those. Both are Arrow tables."""
    changes = FileChanges()
    waiting = [rows]

    def flush() -> None:
        if filled := [part for part in waiting if part.num_rows]:
            merged = pa.concat_tables(filled, promote_options="permissive")
            changes.added += _dataframe_to_data_files(table.metadata, merged, table.io)
        waiting.clear()

    if keys is not None:
        reader = ArrowScan(table.metadata, table.io, table.schema(), AlwaysTrue())
        for task in table.scan(_range_of(keys)).plan_files():
            stored = reader.to_table([task])
            kept = _without(stored, keys)
            if kept.num_rows < stored.num_rows:
                changes.removed.append(task.file)
                waiting.append(kept)
                if sum(part.nbytes for part in waiting) > _MERGED_BYTES:
                    flush()
    flush()
    return changes


def _range_of(keys: Any) -> Any:
    """A filter that all keys pass. Files outside it are not read."""
    bounds = AlwaysTrue()
    for column, values in zip(keys.schema, keys.columns, strict=True):
        if column.type in (pa.int32(), pa.int64(), pa.string(), pa.timestamp("us", "UTC")):
            ends = pc.min_max(values).as_py()
            term = Reference(column.name)
            low = GreaterThanOrEqual(term, ends["min"])
            high = LessThanOrEqual(term, ends["max"])
            bounds = And(bounds, low, high)
    return bounds


def _without(stored: Any, keys: Any) -> Any:
    """The stored rows that have none of the keys.

    Only the keys are joined, as a join takes neither UUIDs nor nested columns.
    """
    types = [getattr(column.type, "storage_type", column.type) for column in keys.schema]
    names = [str(index) for index in range(len(types))]

    def plain(table: Any) -> Any:
        columns = zip(keys.column_names, types, strict=True)
        return pa.table([table[name].cast(arrow_type) for name, arrow_type in columns], names)

    numbered = plain(stored).append_column("row", pa.arange(0, stored.num_rows))
    kept = numbered.join(plain(keys), names, join_type="left anti")
    return stored.take(kept["row"].sort())
