"""Fast decoding: reads chosen fields from a batch of JSON values, without an object for each.

All other fields are checked against the class too. The description of the class is msgspec's own,
because a `DataType` lacks its constraints.
"""

from __future__ import annotations

import inspect
from collections.abc import Collection, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Any, Final, Literal
from uuid import UUID

import msgspec
from msgspec import inspect as info

from flowlog.records import native
from flowlog.records.shapes import Column, Kind, Shape, read_columns

from .dataclass_json import is_in_class, is_native
from .serde import Serde
from .typed_json import strict_form

Path = tuple[str, ...]
_Place = tuple[int, ...]
"""The indexes of the parts that lead to a shape."""

_KINDS: Final = {bool: Kind.BOOL, int: Kind.INT, float: Kind.FLOAT, str: Kind.TEXT}
_SCALARS: Final[dict[type, Any]] = {
    info.BoolType: bool,
    info.IntType: int,
    info.FloatType: float,
    info.StrType: str,
    info.BytesType: bytes,
    info.DateTimeType: datetime,
    info.DateType: date,
    info.TimeType: time,
    info.TimeDeltaType: timedelta,
    info.UUIDType: UUID,
    info.DecimalType: Decimal,
}
_HOOKS: Final = ("__post_init__", "__attrs_attrs__")
_DEPTH_MAX: Final = 16


def field_reader(serde: Serde[Any], paths: Sequence[Path]) -> FieldReader | None:
    """Make a reader for paths of Python names that lead to scalars.

    Returns None if only the serde can read the values.
    """
    is_msgspec = is_native(serde.decode) or strict_form(serde.decode) is not serde.decode
    if native.codec is None or serde.format != "json" or not is_msgspec:
        return None
    try:
        return FieldReader(serde.type, paths)
    except TypeError:
        return None


class FieldReader:
    """A decoder that reads chosen fields from a batch of JSON values.

    Its methods return None if a value is invalid or unusual. Then use the serde.
    """

    def __init__(self, value_type: Any, paths: Sequence[Path]) -> None:
        """Raises TypeError for a type or a path that it cannot read."""
        self._paths = paths
        self._places: dict[Path, _Place] = {}
        self._kinds: dict[_Place, Kind] = {}
        self._converted: dict[_Place, Any] = {}
        """The scalars that msgspec checks and converts, a list at a time."""
        type_info = info.type_info(value_type)
        self.has_attributes = isinstance(type_info, info.DataclassType | info.StructType)
        """Whether each value has its fields as attributes: it is no dict, and never None."""
        self._shape = self._shape_of(type_info, (), ())._replace(is_kept=True)
        if not self._places.keys() >= set(paths):
            raise TypeError("a path leads to no scalar")

    def lists(self, values: list[bytes | None]) -> list[list[Any]] | None:
        """For each path, the field of each value. It is None also below a value that is None."""
        if (parsed := self._read(values)) is None:
            return None
        root, converted = parsed
        return [
            converted.get(place := self._places[path]) or self._list(root, place)
            for path in self._paths
        ]

    def columns(self, values: list[bytes | None]) -> list[Column | list[Any]] | None:
        """Like `lists`, but a plain number, bool or text stays a `Column`."""
        if (parsed := self._read(values)) is None:
            return None
        root, converted = parsed
        return [
            converted.get(place := self._places[path]) or _column_at(root, place)
            for path in self._paths
        ]

    def _read(self, values: list[bytes | None]) -> tuple[Column, dict[_Place, Any]] | None:
        if (root := read_columns("json", self._shape, values)) is None:
            return None
        try:
            return root, {
                place: msgspec.convert(self._list(root, place), hint)
                for place, hint in self._converted.items()
            }
        except msgspec.ValidationError, ArithmeticError:
            return None

    def _list(self, root: Column, place: _Place) -> list[Any]:
        cells: list[Any] = native.codec.list_cells(self._kinds[place], _column_at(root, place))
        return cells

    def _shape_of(self, type_info: Any, path: Path, place: _Place) -> Shape:
        if len(place) > _DEPTH_MAX:
            raise TypeError("the type may contain itself")
        match type_info:
            case info.Metadata():
                return self._shape_of(type_info.type, path, place)
            case info.AnyType():
                return Shape(Kind.ANY, is_kept=False)
            case info.UnionType(types=(inner, info.NoneType()) | (info.NoneType(), inner)):
                return self._shape_of(inner, path, place)._replace(is_optional=True)
            case info.ListType() | info.VarTupleType() if (
                not type_info.min_length and type_info.max_length is None
            ):
                return Shape.around(
                    Kind.LIST, [self._shape_of(type_info.item_type, (*path, ""), (*place, 0))]
                )
            case info.DictType(
                key_type=info.StrType() | info.AnyType(), min_length=None, max_length=None
            ):
                parts = enumerate((type_info.key_type, type_info.value_type))
                entry = [
                    self._shape_of(part_type, (*path, ""), (*place, 0, index))
                    for index, part_type in parts
                ]
                return Shape.around(Kind.MAP, [Shape.around(Kind.RECORD, entry)])
            case info.DataclassType() | info.TypedDictType() | info.StructType(array_like=False):
                return self._record(type_info, path, place)
        self._kinds[place], hint = _scalar(type_info)
        self._places[path] = place
        if hint not in _KINDS:
            self._converted[place] = list[hint | None]  # type: ignore[valid-type]  # made at run time
        return Shape(self._kinds[place], is_kept=path in self._paths or place in self._converted)

    def _record(self, type_info: Any, path: Path, place: _Place) -> Shape:
        if _runs_code(
            getattr(type_info.cls, "__origin__", type_info.cls),
            [field.name for field in type_info.fields],
        ):
            raise TypeError("the class may check or change its fields")
        fields = type_info.fields
        parts = []
        if tag_name := getattr(type_info, "tag_field", None):
            fields = (info.Field("", tag_name, info.LiteralType((type_info.tag,))), *fields)
        for index, field in enumerate(fields):
            inner = (*path, field.name)
            if any(wanted[: len(inner)] == inner for wanted in self._paths):
                is_required = _default_of(type_info.cls, field) is not None
            else:
                is_required = field.required or field.default_factory not in (
                    msgspec.NODEFAULT,
                    list,
                    dict,
                )
            shape = self._shape_of(field.type, inner, (*place, index))
            parts.append(shape._replace(name=field.encode_name, is_required=is_required))
        is_closed = getattr(type_info, "forbid_unknown_fields", False)
        return Shape.around(Kind.RECORD, parts)._replace(is_closed=is_closed)


def _default_of(cls: type, field: info.Field) -> Any:
    return getattr(cls, field.name) if is_in_class(cls, field.name) else field.default


def _scalar(type_info: Any) -> tuple[Kind, Any]:
    """How a scalar is stored, and its annotation."""
    match type_info:
        case info.LiteralType() if type_info.values:
            return _KINDS.get(type(type_info.values[0]), Kind.TEXT), Literal[type_info.values]
        case info.EnumType():
            return Kind.TEXT if any(
                type(member.value) is str for member in type_info.cls
            ) else Kind.INT, type_info.cls
    if (cls := _SCALARS.get(type(type_info))) is None:
        raise TypeError(f"{type(type_info).__name__} is no scalar")
    limits = {
        name: limit
        for name, limit in msgspec.structs.asdict(type_info).items()
        if limit is not None
    }
    return _KINDS.get(cls, Kind.TEXT), Annotated[cls, msgspec.Meta(**limits)] if limits else cls


def _runs_code(cls: type, names: Collection[str]) -> bool:
    if issubclass(cls, dict):
        return False
    attributes = [inspect.getattr_static(cls, name, None) for name in names]
    return (
        any(hasattr(cls, hook) for hook in _HOOKS)
        or inspect.isfunction(cls.__getattribute__)
        or any(
            hasattr(attribute, "__set__") and not inspect.ismemberdescriptor(attribute)
            for attribute in attributes
        )
    )


def _column_at(column: Column, place: _Place) -> Column:
    for index in place:
        column = column.parts[index]
    return column
