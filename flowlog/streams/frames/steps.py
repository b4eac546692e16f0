"""For user functions that take Polars or Arrow dataframes: converts records to frames and back."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from flowlog.streams.records import Rec
from flowlog.streams.serdes.serde import Serde

from .arrays import BINARY
from .columns import (
    RECORD_COLUMNS,
    KeyColumn,
    ValueColumns,
    headers_array,
    headers_of,
    is_untyped,
    milliseconds_of,
    rows_of,
    times_of,
)

log: Final = logging.getLogger("flowlog.streams.tasks")

_WITHOUT: Final = {
    "_key": "its results have no keys",
    "_timestamp": "its results get the latest time of the frame that it was given",
}
_LACKS: Final = "%s returns a frame without %s, so %s; select that column too, or set it to null"


class InputFrames:
    """A converter from records to the frames that a step gets.

    Its methods raise if a key or a value does not fit its column.
    """

    def __init__(
        self, library: str, key: Serde[Any], value: Serde[Any], extras: Sequence[str]
    ) -> None:
        """`extras`: the record's columns that the step wants beside `_key` and `_timestamp`."""
        self._polars = import_module("polars") if library == "polars" else None
        self._keys = KeyColumn(key)
        self.values = ValueColumns(value)
        self._extras = extras

    def of_rows(self, rows: Sequence[Any]) -> Any:
        """Make a frame of `Record`s."""
        keys, values, times_ms, messages, _, headers = zip(*rows, strict=True)
        arrays = self.values.arrays(values)
        times = self.times_ms(times_ms)
        return self.of_arrays(arrays, keys, times, messages, values, headers)

    def of_arrays(
        self,
        arrays: dict[str, Any],
        keys: Sequence[bytes | None],
        times_ms: Any,
        messages: Sequence[Any],
        values: Sequence[Any],
        headers: Sequence[Any] | None = None,
    ) -> Any:
        """Make a frame of the values' `arrays`, and add the columns of the records.

        Without `headers`, those of the messages are used.
        """
        arrays["_key"] = self._keys.decoded(pa.array(keys, BINARY))
        arrays["_timestamp"] = times_of(times_ms)
        for name in self._extras:
            if name == "_headers":
                arrays[name] = headers_array(headers or _of_messages(messages, "headers"))
            elif name == "_deleted":
                arrays[name] = pa.array([value is None for value in values], pa.bool_())
            else:
                kind = pa.int32() if name == "_partition" else pa.int64()
                arrays[name] = pa.array(_of_messages(messages, name[1:]), kind)
        if (polars := self._polars) is None:
            return pa.table(arrays)
        # Column by column: for a whole frame, Polars waits for its pool of threads.
        return polars.DataFrame([polars.Series(name, array) for name, array in arrays.items()])

    def times_ms(self, times: Sequence[int]) -> Any:
        """The times as the array that `of_arrays` takes."""
        return pa.array(times, pa.int64())


def _of_messages(messages: Sequence[Any], method: str) -> list[Any]:
    """Call a method of each message. A table's update or a timer's result has no message."""
    return [
        getattr(message, method)() if hasattr(message, method) else None for message in messages
    ]


class ResultFrames:
    """A converter from the frames that a step returns to records.

    Its methods raise whatever the types raise for a row that they refuse.
    """

    def __init__(self, step: str, key: Serde[Any], value: Serde[Any]) -> None:
        self._step = step
        self._keys = KeyColumn(key)
        self._values = None if is_untyped(value) else ValueColumns(value)
        self._encode = value.encode
        self._warnings = dict(_WITHOUT)

    def table_of(self, result: Any) -> Any:
        """What the function returned, as an Arrow table; None if it has no rows."""
        if type(result).__module__.startswith("polars."):
            result = result.collect() if hasattr(result, "collect") else result
            result = _from_polars(result) if hasattr(result, "columns") else result
        if isinstance(result, pa.RecordBatch):
            result = pa.Table.from_batches([result])
        if result is not None and not isinstance(result, pa.Table):
            raise TypeError(f"{self._step} returned a {type(result).__name__}, not a frame or None")
        if result is None or not result.num_rows:
            return None
        names = result.column_names
        if len(set(names)) < len(names):
            raise ValueError(f"{self._step} returned two columns of one name: {', '.join(names)}")
        for name in [name for name in self._warnings if name not in names]:
            log.warning(_LACKS, self._step, name, self._warnings.pop(name))
        return result

    def records(self, table: Any, latest_ms: int) -> list[Rec[Any, Any]]:
        """A record for each row.

        `latest_ms`: the time of the rows that have none.
        """
        names = table.column_names
        nothing = [None] * table.num_rows
        keys = self._keys.keys(table["_key"]) if "_key" in names else nothing
        headers = headers_of(table["_headers"]) if "_headers" in names else nothing
        times_ms = _times_ms(table, latest_ms).to_pylist()
        values = self._values_of(table, list)
        return list(map(Rec, values, keys, times_ms, headers))

    def rows(self, table: Any, latest_ms: int) -> list[Any]:
        """Like `records`, but as `OutRow`s for a topic."""
        names = table.column_names
        nothing = [None] * table.num_rows
        keys = self._keys.encoded(table["_key"]).to_pylist() if "_key" in names else nothing
        headers = headers_of(table["_headers"]) if "_headers" in names else nothing
        times_ms = _times_ms(table, latest_ms).to_pylist()
        values = self._values_of(table, lambda values: list(map(self._encode, values)))
        return list(zip(keys, values, times_ms, headers, nothing, strict=True))

    def _values_of(self, table: Any, finish: Callable[[list[Any]], list[Any]]) -> list[Any]:
        """The value of each row, passed through `finish`; None for a delete."""
        deleted = _deleted(table)
        fields = _fields_of(table if deleted is None else table.filter(pc.invert(deleted)))
        values = finish(rows_of(fields) if self._values is None else self._values.values(fields))
        if deleted is None:
            return values
        kept = iter(values)
        return [None if is_deleted else next(kept) for is_deleted in deleted.to_pylist()]


def _from_polars(frame: Any) -> Any:
    columns = frame.get_columns()
    if object_columns := [column.name for column in columns if column.dtype.is_object()]:
        raise TypeError(
            f"{object_columns[0]} is a column of Python objects; give it a type of Polars"
        )
    return pa.table({column.name: column.to_arrow() for column in columns})


def _fields_of(table: Any) -> Any:
    return table.select([name for name in table.column_names if name not in RECORD_COLUMNS])


def _times_ms(table: Any, latest_ms: int) -> Any:
    has_times = "_timestamp" in table.column_names
    return milliseconds_of(table["_timestamp"] if has_times else pa.nulls(len(table)), latest_ms)


def _deleted(table: Any) -> Any:
    """Which rows delete their key; None if none does."""
    if "_deleted" not in table.column_names:
        return None
    if table["_deleted"].type not in (pa.bool_(), pa.null()):
        raise ValueError(f"_deleted is {table['_deleted'].type}, not a boolean")
    deleted = table["_deleted"].cast(pa.bool_()).fill_null(False)
    return deleted if pc.any(deleted).as_py() else None
