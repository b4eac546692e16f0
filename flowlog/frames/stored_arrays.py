"""Building blocks of the JSON, Avro and Protobuf column readers, for SQL and dataframes.

They turn the buffers that the *native codec*, flowlog's C extension, has decoded into Arrow arrays.

A *shape* tells the native codec which structure a value must have; see `records.shapes`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from flowlog.records.shapes import Column, Kind, Shape

SECONDS: Final = range(-62_135_596_800, 253_402_300_800)
"""Since 1970, from the year 1 to 9999. Python has no other times."""
_TYPES: Final = {
    Kind.BOOL: (pa.int64(), pa.bool_()),
    Kind.FLOAT: (pa.float64(), pa.float64()),
    Kind.WORD: (pa.int64(), pa.uint32()),
    Kind.DECIMAL: (pa.large_binary(), pa.binary(16)),
    Kind.TEXT: (pa.large_string(), pa.string()),
    Kind.BYTES: (pa.large_binary(), pa.binary()),
}
"""Of the buffers, and of the array."""


class ArrayReader(NamedTuple):
    """A shape to decode, and the function that makes an Arrow array of the result.

    The function raises one of `MISFITS` if a value does not fit.
    """

    shape: Shape
    to_array: Callable[[Column], Any]

    def shaped(self, **changes: Any) -> ArrayReader:
        return ArrayReader(self.shape._replace(**changes), self.to_array)

    def then(self, convert: Callable[[Any], Any]) -> ArrayReader:
        return ArrayReader(self.shape, lambda column: convert(self.to_array(column)))

    def viewed(self, stored: Any, wide: Any) -> ArrayReader:
        """The same reader, for bits that are a number of the type `stored`."""
        return self.then(lambda array: array.view(stored).cast(wide))

    def without_nulls(self) -> ArrayReader:
        """A missing value is zero, or is empty."""
        return ArrayReader(self.shape, lambda column: self.to_array(column._replace(validity=b"")))


NOTHING: Final = ArrayReader(Shape(Kind.NOTHING), lambda column: pa.nulls(column.length))
"""For a type that has no fast way. It declines the batches that have such a value."""


def scalar_reader(kind: Kind, is_kept: bool = True) -> ArrayReader:
    stored, final = _TYPES.get(kind, (pa.int64(), pa.int64()))
    return ArrayReader(
        Shape(kind, is_kept=is_kept), lambda column: _array(stored, column).cast(final)
    )


def record_reader(fields: Sequence[ArrayReader], is_kept: bool = True) -> ArrayReader:
    """The reader for a record. Its structs have the fields that are kept."""

    def to_array(column: Column) -> Any:
        pairs = zip(fields, column.parts, strict=True)
        arrays = {field.shape.name: field.to_array(part) for field, part in pairs if part}
        kind = pa.struct({name: array.type for name, array in arrays.items()})
        return _array(kind, column, list(arrays.values()))

    reader = ArrayReader(Shape.around(Kind.RECORD, [field.shape for field in fields]), to_array)
    return reader.shaped(is_kept=True) if is_kept else reader


def list_reader(item: ArrayReader) -> ArrayReader:
    def to_array(column: Column) -> Any:
        items = item.to_array(column.parts[0])
        return _array(pa.large_list(items.type), column, [items]).cast(pa.list_(items.type))

    return ArrayReader(Shape.around(Kind.LIST, [item.shape]), to_array)


def map_reader(key: ArrayReader, value: ArrayReader, *, sorts: bool = False) -> ArrayReader:
    def to_map(lists: Any) -> Any:
        places = pa.table({"row": lists.value_parent_indices(), "key": lists.values.field("key")})
        order = pc.sort_indices(places, [("row", "ascending"), ("key", "ascending")])
        repeats = (pc.equal(column[1:], column[:-1]) for column in places.take(order).columns)
        if pc.any(pc.and_(*repeats)).as_py():
            raise ValueError("a map has a key twice")
        entries = lists.values.take(order) if sorts else lists.values
        return pa.MapArray.from_arrays(lists.offsets, *entries.flatten(), mask=lists.is_null())

    entry = record_reader([key.shaped(name="key"), value.shaped(name="value")], is_kept=False)
    entries = list_reader(entry.shaped(is_closed=True)).shaped(kind=Kind.MAP)
    return entries.then(to_map) if key.shape.is_kept else entries


def checked(numbers: Any, start: int, end: int) -> Any:
    """Raises ValueError unless they are from `start` to before `end`."""
    least, most = pc.min_max(numbers).as_py().values()
    if least is not None and not start <= least <= most < end:
        raise ValueError("a number is out of range")
    return numbers


def _array(kind: Any, column: Column, children: list[Any] | None = None) -> Any:
    validity = pa.py_buffer(column.validity) if column.validity else None
    buffers = [validity, pa.py_buffer(column.cells), pa.py_buffer(column.data)]
    return pa.Array.from_buffers(
        kind, column.length, buffers[: kind.num_buffers], children=children
    )
