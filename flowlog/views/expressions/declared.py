"""Maps declared Python types to SQL's and back: a class's columns, and how they are read."""

from __future__ import annotations

import typing
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import EnumType
from operator import attrgetter
from types import GenericAlias
from typing import Annotated, Any, Final
from uuid import UUID

import msgspec

from flowlog.schema.annotations import describe
from flowlog.schema.declarations import for_columns
from flowlog.schema.model import DataField, DataType, enum_value

from . import numbers, times
from .errors import SqlValueError, UnsupportedSqlError
from .sql_types import HUGEINT, INTEGER_BITS, SqlType

Convert = Callable[[Any], Any]

_KINDS: Final = {
    "bool": "boolean",
    "int": "bigint",
    "float": "double",
    "text": "varchar",
    "bytes": "blob",
    "duration": "interval",
    "uuid": "uuid",
    "date": "date",
    "time": "time",
}
_CLASSES: Final[dict[str, Any]] = {
    **dict.fromkeys(INTEGER_BITS, int),
    "boolean": bool,
    "float": float,
    "double": float,
    "decimal": Decimal,
    "varchar": str,
    "blob": bytes,
    "uuid": UUID,
    "date": date,
    "time": time,
    "interval": timedelta,
    "null": int,
    "timestamp": Annotated[datetime, msgspec.Meta(tz=False)],
    "timestamptz": Annotated[datetime, msgspec.Meta(tz=True)],
}


@dataclass(frozen=True, slots=True)
class DeclaredColumn:
    """A column of a declared type, or a field of such a column.

    name: its stored name, as in `flowlog sql`.
    attribute: its name in Python, or "" if the column is the whole value.
    by_key: the value is a dict.
    may_be_unset: the key may be missing, or the attribute be `msgspec.UNSET`.
    convert: makes the SQL value of what is not None, if they differ.
    fields: those of a struct.
    """

    name: str
    type: SqlType
    attribute: str = ""
    by_key: bool = False
    may_be_unset: bool = False
    convert: Convert | None = None
    fields: tuple[DeclaredColumn, ...] = ()

    def read(self, value: Any) -> Any:
        """The column's SQL value."""
        if self.attribute:
            value = value.get(self.attribute) if self.by_key else getattr(value, self.attribute)
        if value is None or value is msgspec.UNSET:
            return None
        return self.convert(value) if self.convert else value


def columns_of(declared: Any) -> tuple[DeclaredColumn, ...]:
    """The columns of an annotation or a `DataType`. What is not a class is the one column `value`.

    A `datetime` is a timestamptz unless it is declared to have no zone, and a value without one is in
    UTC. A `Decimal` without a declared scale keeps all its digits.
    """
    whole = whole_value(declared)
    return whole.fields or (whole,)


def whole_value(declared: Any) -> DeclaredColumn:
    """A value of this type as one column."""
    return _column("value", declared if isinstance(declared, DataType) else describe(declared))


def _column(name: str, described: DataType, **place: Any) -> DeclaredColumn:
    fields: tuple[DeclaredColumn, ...] = ()
    convert: Convert | None
    if described.kind == "record" and described.form == "root":
        root = _field(described, described.fields[0])
        kind = root.type
        convert = root.read
    elif fields := _fields(described):
        kind = SqlType("struct", fields=tuple((field.name, field.type) for field in fields))
        convert = lambda value: {field.name: field.read(value) for field in fields}  # noqa: E731
    elif described.kind in ("list", "set", "tuple") and len(set(described.items)) == 1:
        kind, convert = _list(described)
    else:
        kind, convert = _scalar(described)
    nullable = kind.nullable or described.is_optional or place.get("may_be_unset", False)
    return DeclaredColumn(name, kind.or_null(nullable), convert=convert, fields=fields, **place)


def _fields(described: DataType) -> tuple[DeclaredColumn, ...]:
    """The columns of a class. A union of classes has the fields of all, as far as their types agree."""
    if described.kind == "record":
        if described.cls is None and described.annotation is not None:
            raise UnsupportedSqlError(
                f"views cannot read {described.name}, a class of Protobuf",
                hint="map it to a class of your own, in a step before the view",
            )
        return (*_tag(described), *(_field(described, field) for field in described.fields))
    members = described.items if described.kind == "union" else ()
    if not all(
        member.kind == "record" and member.cls and not issubclass(member.cls, dict)
        for member in members
    ):
        return ()
    by_name: dict[str, dict[type, DeclaredColumn]] = {}
    for member in members:
        for column in _fields(member):
            by_name.setdefault(column.name, {})[member.cls] = column
    return tuple(_of_union(name, by_class, len(members)) for name, by_class in by_name.items())


def _of_union(name: str, by_class: dict[type, DeclaredColumn], members: int) -> DeclaredColumn:
    def read(value: Any) -> Any:
        column = by_class.get(type(value))
        return column.read(value) if column else None

    kind, *others = {column.type.or_null(): None for column in by_class.values()}
    if others:
        return DeclaredColumn(
            name, SqlType("json", True), convert=lambda value: _plain(read(value))
        )
    nullable = len(by_class) < members or any(column.type.nullable for column in by_class.values())
    return DeclaredColumn(name, kind.or_null(nullable), convert=read)


def _field(record: DataType, field: DataField) -> DeclaredColumn:
    by_key = record.cls is None or issubclass(record.cls, dict)
    place = {"attribute": field.name, "by_key": by_key, "may_be_unset": field.may_be_unset}
    return _column(field.stored_name, field.type, **place)


def _tag(record: DataType) -> list[DeclaredColumn]:
    if record.tag is None:
        return []
    name, tag = record.tag
    kind = SqlType("varchar" if isinstance(tag, str) else "bigint")
    return [DeclaredColumn(name, kind, convert=lambda _: tag)]


def _list(described: DataType) -> tuple[SqlType, Convert]:
    item = _column("", described.items[0])
    kind = SqlType("list", item=item.type)
    if described.kind == "set":  # Its own order differs between processes.
        return kind, lambda items: sorted(map(item.read, items), key=_set_order(item.type))
    return kind, (lambda items: list(map(item.read, items))) if item.convert else list


def _set_order(item: SqlType) -> Convert:
    return (lambda value: (value is None, value)) if item.is_ordered else repr


def _scalar(described: DataType) -> tuple[SqlType, Convert | None]:
    stored = for_columns(described)
    if stored.kind == "decimal":
        kind = SqlType("decimal", precision=stored.precision, scale=stored.scale)
        fit = numbers.to_decimal(kind)
        return kind, (
            lambda number: fit(Decimal(str(number)))
        ) if described.kind == "union" else fit
    if stored.kind == "datetime":
        if stored.has_zone is False:
            return SqlType("timestamp"), times.without_zone
        return SqlType("timestamptz"), times.in_utc
    if stored.kind not in _KINDS:
        return SqlType("json", nullable=True), _plain
    kind = HUGEINT if stored.is_unsigned else SqlType(_KINDS[stored.kind])
    if described.kind == "union":
        return kind, float if stored.kind == "float" else enum_value
    if isinstance(described.cls, EnumType):
        return kind, enum_value if described.symbols else attrgetter("value")
    if stored.kind == "time":
        return kind, _plain_time
    return kind, bytes if described.cls is bytearray else None


def _plain(value: Any) -> Any:
    """What JSON gives back, so that a stored row equals a new one."""
    plain = msgspec.to_builtins(
        value, str_keys=True, enc_hook=lambda model: model.model_dump(mode="json")
    )
    return copy_of(plain)


def copy_of(value: Any) -> Any:
    """A copy of lists and dicts, in which tuples are lists."""
    if type(value) is dict:
        return {key: copy_of(member) for key, member in value.items()}
    return [copy_of(element) for element in value] if type(value) in (list, tuple) else value


def _plain_time(value: time) -> time:
    if value.tzinfo is not None:
        raise SqlValueError(f"views have no time of day with a zone, such as {value}")
    return value


def python_type(kind: SqlType) -> Any:
    """The annotation of a column's values. A struct is a TypedDict."""
    if kind.kind == "months":
        raise UnsupportedSqlError(
            "an interval of months or years cannot be a column", hint="add it to a date or a time"
        )
    if kind.kind == "json":
        return Any
    bare: Any
    if kind.item is not None:
        bare = GenericAlias(list, python_type(kind.item))
    elif kind.kind == "struct":
        fields = {name: python_type(field_type) for name, field_type in kind.fields}
        struct = typing.TypedDict("struct", fields)  # type: ignore[misc]  # made at run time
        bare = struct
    elif kind.scale is not None:
        bare = Annotated[Decimal, DataType("decimal", precision=kind.precision, scale=kind.scale)]
    else:
        bare = _CLASSES[kind.kind]
    return bare | None if kind.nullable else bare
