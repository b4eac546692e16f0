"""How values lie in Arrow columns, and the way there and back. A value is kept exactly, or refused."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Context, Decimal, Inexact, InvalidOperation
from itertools import accumulate, chain
from types import NoneType
from typing import Any, Final
from uuid import UUID

import pyarrow as pa

from flowlog.streams.serdes.numbers import plain_number

TIME: Final = pa.timestamp("us", "UTC")
TEXT: Final = pa.large_string()
BINARY: Final = pa.large_binary()

_EXACT: Final = Context(prec=38, traps=[Inexact, InvalidOperation])
_DECIMAL_UNIT: Final = Decimal("1e-18")

Convert = Callable[[Any], Any]


@dataclass(frozen=True, slots=True)
class Cell:
    """How values of one type lie in a column. None is null, and is passed to neither function.

    classes: those that a value may have. Arrow takes more, but changes them: 1.5 would become 1.
    store: from a value to what Arrow takes.
    load: from what Arrow gives to what `builder_of` takes.
    """

    type: Any
    classes: tuple[type, ...] = (object,)
    store: Convert | None = None
    load: Convert | None = None

    def array(self, values: Sequence[Any]) -> Any:
        """Raises TypeError, ValueError or ArithmeticError for a value that does not fit."""
        held = set(map(type, values)) - {NoneType}
        if any(hasattr(one, "__array_interface__") for one in held):
            values = [plain_number(v) if hasattr(v, "__array_interface__") else v for v in values]
            held = set(map(type, values)) - {NoneType}
        for one in held:
            if not issubclass(one, self.classes) or (one is datetime and date in self.classes):
                raise TypeError(f"a {one.__name__} does not fit a column of {self.type}")
        return self._array(_each(self.store, values))

    def _array(self, values: Sequence[Any]) -> Any:
        return pa.array(values, self.type)

    def plain(self, values: Sequence[Any]) -> Sequence[Any]:
        """What `builder_of` takes, for the items of an Arrow array."""
        return _each(self.load, values)


@dataclass(frozen=True, slots=True, kw_only=True)
class ListCell(Cell):
    """A list."""

    item: Cell

    def _array(self, values: Sequence[Any]) -> Any:
        offsets = list(accumulate((len(one or ()) for one in values), initial=0))
        items = self.item.array(list(chain.from_iterable(filter(None, values))))
        return pa.LargeListArray.from_arrays(offsets, items, mask=_nulls(values))


@dataclass(frozen=True, slots=True)
class Member:
    """A field of a class. `label`: its name for `builder_of`. `is_optional`: null leaves it out."""

    cell: Cell
    read: Convert
    label: str
    is_optional: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class StructCell(Cell):
    """A class with fields. `is_array`: it is built from a list."""

    members: Mapping[str, Member]
    is_array: bool = False

    def arrays(self, values: Sequence[Any]) -> list[Any]:
        """One for each field. Raises ValueError, which names the field."""
        has_nulls, arrays = NoneType in set(map(type, values)), []
        for name, member in self.members.items():
            try:
                held = _each(member.read, values) if has_nulls else list(map(member.read, values))
                arrays.append(member.cell.array(held))
            except (TypeError, ValueError, ArithmeticError, AttributeError) as error:
                raise ValueError(f"{name} does not fit its column: {error}") from error
        return arrays

    def _array(self, values: Sequence[Any]) -> Any:
        fields = list(self.type)
        return pa.StructArray.from_arrays(self.arrays(values), fields=fields, mask=_nulls(values))

    def plain(self, values: Sequence[Any]) -> Sequence[Any]:
        return _each(self._plain, values)

    def _plain(self, row: Any) -> Any:
        if not isinstance(row, dict):
            return row
        if unknown := row.keys() - self.members.keys():
            raise ValueError(f"{min(unknown)!r} is none of the fields {', '.join(self.members)}")
        plain = {}
        for name, member in self.members.items():
            if (value := row.get(name)) is not None:
                [plain[member.label]] = member.cell.plain((value,))
            elif self.is_array or (name in row and not member.is_optional):
                plain[member.label] = None
        return list(plain.values()) if self.is_array else plain


def is_text(kind: Any) -> bool:
    """Whether an Arrow type holds text, in whichever layout."""
    kind = kind.value_type if pa.types.is_dictionary(kind) else kind
    return kind in (TEXT, pa.string(), pa.string_view())


def _each(convert: Convert | None, values: Sequence[Any]) -> Sequence[Any]:
    return values if convert is None else [None if one is None else convert(one) for one in values]


def _nulls(values: Sequence[Any]) -> Any:
    return pa.array([one is None for one in values], pa.bool_())


def _scaled(value: Decimal | int) -> Decimal:
    with suppress(ArithmeticError):
        if (scaled := _EXACT.quantize(value, _DECIMAL_UNIT)).is_finite():
            return scaled
    raise ValueError(f"{value} does not have at most 20 digits before the point and 18 after it")


def _trimmed(value: Any) -> Any:
    """A column pads its decimals with zeros."""
    return Decimal(f"{_EXACT.normalize(value):f}") if isinstance(value, Decimal) else value


def _in_utc(value: Any) -> Any:
    """A time without a zone is the worker's local time, as for `ts=`."""
    return value.astimezone(UTC)


def _aware_in_utc(value: Any) -> Any:
    return _in_utc(value) if isinstance(value, datetime) and value.tzinfo else value


def _without_zone(value: time) -> time:
    if value.tzinfo:
        raise ValueError("a column of times of day has no time zone")
    return value


SCALARS: Final[Mapping[type, Cell]] = {
    bool: Cell(pa.bool_(), (bool,)),
    int: Cell(pa.int64(), (int,)),
    float: Cell(pa.float64(), (float, int)),
    str: Cell(TEXT, (str,)),
    bytes: Cell(BINARY, (bytes, bytearray)),
    Decimal: Cell(pa.decimal128(38, 18), (Decimal, int), _scaled, _trimmed),
    datetime: Cell(TIME, (datetime,), _in_utc, _aware_in_utc),
    date: Cell(pa.date32(), (date,)),
    time: Cell(pa.time64("us"), (time,), _without_zone),
    timedelta: Cell(pa.duration("us"), (timedelta,)),
    UUID: Cell(TEXT, (UUID,), str),
}
"""Subclasses come before their bases."""


def list_cell(item: Cell, classes: tuple[type, ...] = (object,)) -> Cell:
    """For lists of such items."""

    def load(items: Any) -> Any:
        return item.plain(items) if isinstance(items, list) else items

    return ListCell(pa.large_list(item.type), classes, load=load, item=item)


def struct_cell(members: Mapping[str, Member], *, is_array: bool = False) -> StructCell:
    """For a class with these fields."""
    kind = pa.struct([(name, one.cell.type) for name, one in members.items()])
    return StructCell(kind, members=members, is_array=is_array)
