"""`DataType`: flowlog's format-neutral description of the type of a key, a value or a field.

Python annotations, Avro, Protobuf, JSON Schema, Arrow and SQL types are converted through it.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final, Literal, Protocol, runtime_checkable
from uuid import UUID

Kind = Literal[
    "bool", "int", "float", "decimal", "text", "bytes", "uuid", "date", "time", "datetime", "duration",
    "list", "set", "tuple", "map", "record", "union", "reference", "null", "json",
]  # fmt: skip
"""A "reference" names a record that encloses it. "json" is any value that has no other kind."""

SCALAR_CLASSES: Final[dict[Kind, type]] = {
    "bool": bool,
    "int": int,
    "float": float,
    "decimal": Decimal,
    "text": str,
    "bytes": bytes,
    "uuid": UUID,
    "datetime": datetime,
    "date": date,
    "time": time,
    "duration": timedelta,
}
"""Subclasses come before their bases."""

EXPANDED_MAX: Final = 1000
DECIMAL_PRECISION: Final = 38
DECIMAL_SCALE: Final = 18
"""The digits of a decimal column, in all and after the point, if its type declares none."""
UNKNOWN_DEFAULT: Final = ""
"""In the types of columns, a default that only the app can compute, or on which apps disagree."""


@dataclass(frozen=True, slots=True)
class DataType:
    """The format-neutral description of the type of a key, a value or a field.

    An attribute that is None or empty was not declared, or does not apply to the kind.

    is_optional: the value may be None.
    bits, is_unsigned: the size of an int or a float. Python's integers have no size.
    precision, scale: the digits of a decimal, in all and after the point.
    has_zone: whether a datetime or a time is aware or naive. A plain `datetime` may be either.
    spelling: how pydantic writes bytes or a duration in JSON: "utf8", "base64" (for URLs), "hex" or
        "iso8601" (with years). Without it, bytes are standard base 64, and a duration has no years.
        Inferred dates have the order of day and month here, and text of several kinds has "mixed".
        Declared text that SQL reads as dates or times, if all of it spells them, has "times".
    symbols: the values of an enum or a `Literal`.
    name: of a record, an enum or the entries of a Protobuf map; or the target of a reference.
    items: the item of a list or a set; the key and the value of a map; the parts of a tuple or a union.
    form: whether a record is stored as an object, as an array, or as its only field ("root").
    tag: the name and the value of a stored field that identifies a record's class.
    omits_defaults: a record is stored without the fields that have their default.
    is_inferred: the type was found from values, and not declared.
    annotation, cls: the Python annotation that was described, and the class of its values. They are
        neither compared nor stored.
    serde: the `fl.serde` that the annotation names. It is neither compared nor stored.
    """

    kind: Kind
    is_optional: bool = False
    bits: int | None = None
    is_unsigned: bool = False
    precision: int | None = None
    scale: int | None = None
    has_zone: bool | None = None
    spelling: str = ""
    symbols: tuple[str | int, ...] = ()
    name: str = ""
    items: tuple[DataType, ...] = ()
    fields: tuple[DataField, ...] = ()
    form: Literal["object", "array", "root"] = "object"
    tag: tuple[str, str | int] | None = None
    omits_defaults: bool = False
    is_inferred: bool = False
    annotation: Any = field(default=None, compare=False, repr=False)
    cls: Any = field(default=None, compare=False, repr=False)
    serde: Any = field(default=None, compare=False, repr=False)

    def optional(self, is_optional: bool = True) -> DataType:
        """The same type, with or without None."""
        return replace(self, is_optional=is_optional)

    def walk(self) -> Iterator[DataType]:
        """This type, and all types within it."""
        yield self
        for part in (*self.items, *(member.type for member in self.fields)):
            yield from part.walk()

    @property
    def column_kind(self) -> Kind:
        """The kind of a column without parts that holds such values: a scalar kind, or "json"."""
        if self.kind == "union":
            kinds = {member.column_kind for member in self.items}
            if kinds in ({"int", "float"}, {"int", "decimal"}):
                kinds.remove("int")
            return kinds.pop() if len(kinds) == 1 else "json"
        return self.kind if self.kind in SCALAR_CLASSES else "json"


@dataclass(frozen=True, slots=True)
class DataField:
    """A field of a record.

    name: its name in Python, which is also the name of its column.
    alias: its name in stored data, if that differs.
    other_names: further names under which it is read.
    is_required: False if stored data may lack it.
    default: its default as JSON text. A factory such as `uuid4` has no fixed default.
    computes_default: it has a default, but no fixed one.
    default_tags: if there are any, only records with one of these tags have the default.
    may_be_unset: a value may lack it too, as with `NotRequired` and `msgspec.UNSET`.
    hint: its annotation before type variables were filled in. It is neither compared nor stored.
    """

    name: str
    type: DataType
    alias: str | None = None
    other_names: tuple[str, ...] = ()
    is_required: bool = True
    default: str | None = None
    may_be_unset: bool = False
    computes_default: bool = False
    default_tags: tuple[tuple[str, str | int], ...] = ()
    hint: Any = field(default=None, compare=False, repr=False)

    @property
    def stored_name(self) -> str:
        return self.name if self.alias is None else self.alias

    @property
    def read_names(self) -> tuple[str, ...]:
        return self.stored_name, *self.other_names

    @property
    def has_default(self) -> bool:
        """Whether a record that lacks the field has another value than null."""
        return self.default not in (None, "null")

    @property
    def is_nullable(self) -> bool:
        """Whether its column needs nulls."""
        return self.type.is_optional or self.may_be_unset


@runtime_checkable
class DescribedSource(Protocol):
    """A source connector whose files or table say more about its values' type than their class does."""

    def data_type(self) -> DataType:
        """The type of its values. This does I/O, and raises as the source's `read`."""
        ...


class Expansion:
    """A tracker of the enclosing records while a schema is converted to a `DataType`.

    It limits recursion.

    A description is a tree, so records that refer to each other would expand exponentially. After
    `EXPANDED_MAX` records, those that were described before are "json".
    """

    def __init__(self) -> None:
        self.enclosing: list[Hashable] = []
        self._seen: set[Hashable] = set()
        self._count = 0

    def expand(self, record: Hashable, describe: Callable[[], DataType]) -> DataType:
        self._count += 1
        if self._count > EXPANDED_MAX and record in self._seen:
            return ANY_JSON
        self._seen.add(record)
        self.enclosing.append(record)
        described = describe()
        self.enclosing.pop()
        return described


ANY_JSON: Final = DataType("json", is_optional=True)
NULL: Final = DataType("null", is_optional=True)


def enum_value(value: Any) -> Any:
    """A column holds the member of an enum as its value."""
    return value.value if isinstance(value, Enum) else value


def union_of(members: Iterable[DataType]) -> DataType:
    """The type of a value that has any of these types. None makes it optional, and is no member."""
    is_optional = False
    found = []
    for member in members:
        is_optional |= member.is_optional
        for alternative in member.items if member.kind == "union" else [member.optional(False)]:
            if alternative.kind != "null" and alternative not in found:
                found.append(alternative)
    if len(found) > 1:
        return DataType("union", is_optional, items=tuple(found))
    return found[0].optional(is_optional) if found else NULL


def refined(declared: DataType, stored: DataType) -> DataType:
    """A class's type, with what it leaves open filled in from the schema or table that holds its data."""
    is_plain_dict = declared.kind == "map" and declared.items[1].kind == "json"
    if declared.kind == "json" or (is_plain_dict and stored.kind in ("record", "union")):
        return stored
    if declared.kind != stored.kind:
        return declared
    types = {member.stored_name: member.type for member in stored.fields}
    fields = tuple(
        replace(member, type=refined(member.type, found))
        if (found := types.get(member.stored_name) or types.get(member.name))
        else member
        for member in declared.fields
    )
    items = declared.items
    if declared.kind in ("list", "map"):
        items = tuple(map(refined, items, stored.items))
    open_names = [n for n in ("precision", "scale", "has_zone") if getattr(declared, n) is None]
    details = {name: getattr(stored, name) for name in open_names}
    return replace(declared, fields=fields, items=items, **details)
