"""The columns for the fields of values: their names and types, and the way from Python values to them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import pyarrow as pa

from flowlog.errors import FlowlogError

from .shapes import Shape, as_json
from .source import Mixed

COLUMNS_MAX: Final = 2000
_JSON_MARK: Final = {b"flowlog": b"json"}

Fields = dict[str, Any]


def is_json(field: Any) -> bool:
    """Whether a field of a schema holds JSON text, because no other type holds its values."""
    return bool(field.metadata == _JSON_MARK)


def fields_of(value: Any) -> Fields:
    """The fields of an object. Anything else is the field `value`."""
    if isinstance(value, dict) and all(type(name) is str for name in value):
        return value
    return {} if value is None else {"value": value}


@dataclass(frozen=True, slots=True)
class ValueColumn:
    """key: the field's name in the values. in_json, signature: see `Shape`."""

    field: Any
    key: str
    in_json: Any
    signature: Any


class Layout:
    """The fields that have been seen, and a column for each."""

    def __init__(self, source: str, reserved: Collection[str]) -> None:
        """`reserved`: the names of the record's own columns."""
        self._source = source
        self._shapes: dict[str, Shape] = {}
        self._names: dict[str, str] = {}
        self._taken = set(reserved)
        self.columns: dict[str, ValueColumn] = {}
        """As of the last `settle`, which replaces it."""

    def learn(self, rows: Iterable[Fields]) -> None:
        """Widen the shapes. Raises TOO_MANY_COLUMNS."""
        shapes = self._shapes
        for row in rows:
            for key, value in row.items():
                (shapes.get(key) or self._new_shape(key)).add(value)

    def _new_shape(self, key: str) -> Shape:
        if len(self._shapes) == COLUMNS_MAX:
            raise FlowlogError(
                f"the values of {self._source} have over {COLUMNS_MAX:,} different fields",
                code="TOO_MANY_COLUMNS",
                hint="read them in the format text, and use JSON functions",
            )
        name = key if key and key.isprintable() else f"value.{key!r}"
        while name.lower() in self._taken:  # SQL ignores case.
            name = f"value.{name}"
        self._taken.add(name.lower())
        self._names[key] = name
        return self._shapes.setdefault(key, Shape(1))

    def settle(self) -> None:
        """Make the columns fit all that was learned."""
        columns = {}
        for key, shape in self._shapes.items():
            name, (kind, in_json, fit) = self._names[key], shape.plan()
            field = pa.field(name, kind, metadata=_JSON_MARK if fit is as_json else None)
            columns[name] = ValueColumn(field, key, in_json, shape.signature())
        self.columns = columns

    def change(self, columns: Iterable[ValueColumn], *, counts_new_fields: bool) -> str:
        """What was learned that these columns do not hold; empty if nothing."""
        for one in columns:
            if self._shapes[one.key].signature() != one.signature:
                return f"the field {one.key!r} is not always {one.field.type}"
        if counts_new_fields and len(self._shapes) > len(self.columns):
            return f"there is also a field {list(self._shapes)[len(self.columns)]!r}"
        return ""

    def mixed(self) -> list[Mixed]:
        """The places whose values have several types, in all that was learned."""
        return [one for key, shape in self._shapes.items() for one in shape.mixed(self._names[key])]

    def renamed(self) -> dict[str, str]:
        """The columns of fields whose own names could not be used, by field."""
        return {key: name for key, name in self._names.items() if key != name}

    def array(self, column: ValueColumn, rows: Sequence[Fields]) -> Any:
        """The column of rows that were learned without a `change`."""
        values, fit = [row.get(column.key) for row in rows], self._shapes[column.key].plan()[2]
        if fit is not None:
            values = [None if one is None else fit(one) for one in values]
        return pa.array(values, column.field.type)
