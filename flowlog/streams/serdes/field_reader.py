"""Some fields of a batch of JSON values, without an object for each value.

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

from .dataclass_json import is_native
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
    """For paths of Python names that lead to scalars. None if only the serde can read the values."""
    is_msgspec = is_native(serde.decode) or strict_form(serde.decode) is not serde.decode
    if native.codec is None or serde.format != "json" or not is_msgspec:
        return None
    try:
        return FieldReader(serde.type, paths)
    except TypeError:
        return None


class FieldReader:
    """Its methods return None if a value is invalid or unusual. Then use the serde."""

    def __init__(self, value_type: Any, paths: Sequence[Path]) -> None:
        """Raises TypeError for a type or a path that it cannot read."""
        self._paths = paths
        self._places: dict[Path, _Place] = {}
        self._kinds: dict[_Place, Kind] = {}
        self._converted: dict[_Place, Any] = {}
        """The scalars that msgspec checks and converts, a list at a time."""
        self._shape = self._shape_of(info.type_info(value_type), (), ())._replace(is_kept=True)
        if not self._places.keys() >= set(paths):
            raise TypeError("a path leads to no scalar")

    def lists(self, values: list[bytes | None]) -> list[list[Any]] | None:
        """For each path, the field of each value. It is None also below a value that is None."""
        if (found := self._read(values)) is None:
            return None
        root, converted = found
        return [converted.get(at := self._places[p]) or self._list(root, at) for p in self._paths]

    def columns(self, values: list[bytes | None]) -> list[Column | list[Any]] | None:
        """Like `lists`, but a plain number, bool or text stays a `Column`."""
        if (found := self._read(values)) is None:
            return None
        root, converted = found
        return [converted.get(at := self._places[p]) or _column_at(root, at) for p in self._paths]

    def _read(self, values: list[bytes | None]) -> tuple[Column, dict[_Place, Any]] | None:
        if (root := read_columns("json", self._shape, values)) is None:
            return None
        try:
            return root, {
                place: msgspec.convert(self._list(root, place), hint)
                for place, hint in self._converted.items()
            }
        except (msgspec.ValidationError, ArithmeticError):
            return None

    def _list(self, root: Column, place: _Place) -> list[Any]:
        cells: list[Any] = native.codec.list_cells(self._kinds[place], _column_at(root, place))
        return cells

    def _shape_of(self, own: Any, path: Path, place: _Place) -> Shape:
        if len(place) > _DEPTH_MAX:
            raise TypeError("the type may contain itself")
        match own:
            case info.Metadata():
                return self._shape_of(own.type, path, place)
            case info.AnyType():
                return Shape(Kind.ANY, is_kept=False)
            case info.UnionType(types=(inner, info.NoneType()) | (info.NoneType(), inner)):
                return self._shape_of(inner, path, place)._replace(is_optional=True)
            case info.ListType() | info.VarTupleType() if (
                not own.min_length and own.max_length is None
            ):
                return Shape.around(
                    Kind.LIST, [self._shape_of(own.item_type, (*path, ""), (*place, 0))]
                )
            case info.DictType(
                key_type=info.StrType() | info.AnyType(), min_length=None, max_length=None
            ):
                parts = enumerate((own.key_type, own.value_type))
                entry = [self._shape_of(one, (*path, ""), (*place, 0, at)) for at, one in parts]
                return Shape.around(Kind.MAP, [Shape.around(Kind.RECORD, entry)])
            case info.DataclassType() | info.TypedDictType() | info.StructType(array_like=False):
                return self._record(own, path, place)
        self._kinds[place], hint = _scalar(own)
        self._places[path] = place
        if hint not in _KINDS:
            self._converted[place] = list[hint | None]  # type: ignore[valid-type]  # made at run time
        return Shape(self._kinds[place], is_kept=path in self._paths or place in self._converted)

    def _record(self, own: Any, path: Path, place: _Place) -> Shape:
        if _runs_code(getattr(own.cls, "__origin__", own.cls), [one.name for one in own.fields]):
            raise TypeError("the class may check or change its fields")
        fields, parts = own.fields, []
        if tag_name := getattr(own, "tag_field", None):
            fields = (info.Field("", tag_name, info.LiteralType((own.tag,))), *fields)
        for at, field in enumerate(fields):
            inner = (*path, field.name)
            if any(one[: len(inner)] == inner for one in self._paths):
                is_required = field.default is not None
            else:
                is_required = field.required or field.default_factory not in (
                    msgspec.NODEFAULT,
                    list,
                    dict,
                )
            shape = self._shape_of(field.type, inner, (*place, at))
            parts.append(shape._replace(name=field.encode_name, is_required=is_required))
        is_closed = getattr(own, "forbid_unknown_fields", False)
        return Shape.around(Kind.RECORD, parts)._replace(is_closed=is_closed)


def _scalar(own: Any) -> tuple[Kind, Any]:
    """How it is stored, and its annotation."""
    match own:
        case info.LiteralType() if own.values:
            return _KINDS.get(type(own.values[0]), Kind.TEXT), Literal[own.values]
        case info.EnumType():
            return Kind.TEXT if any(
                type(one.value) is str for one in own.cls
            ) else Kind.INT, own.cls
    if (cls := _SCALARS.get(type(own))) is None:
        raise TypeError(f"{type(own).__name__} is no scalar")
    limits = {name: one for name, one in msgspec.structs.asdict(own).items() if one is not None}
    return _KINDS.get(cls, Kind.TEXT), Annotated[cls, msgspec.Meta(**limits)] if limits else cls


def _runs_code(cls: type, names: Collection[str]) -> bool:
    if issubclass(cls, dict):
        return False
    attributes = [inspect.getattr_static(cls, name, None) for name in names]
    return (
        any(hasattr(cls, hook) for hook in _HOOKS)
        or inspect.isfunction(cls.__getattribute__)
        or any(
            hasattr(one, "__set__") and not inspect.ismemberdescriptor(one) for one in attributes
        )
    )


def _column_at(column: Column, place: _Place) -> Column:
    for index in place:
        column = column.parts[index]
    return column
