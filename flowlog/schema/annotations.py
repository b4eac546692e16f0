"""Translates a Python annotation to a `DataType`, flowlog's format-neutral description of a type.

`msgspec.inspect` is not used. It sees a pydantic model as opaque, refuses a union of dataclasses,
and sorts the values of a `Literal`, which would change registered Avro enums.
"""

from __future__ import annotations

import enum
import json
import re
import types
import typing
from collections import abc
from dataclasses import replace
from functools import reduce
from operator import or_
from typing import Annotated, Any, Final, Literal

import msgspec

from .class_fields import (
    NO_DEFAULT,
    ClassField,
    class_fields,
    filled_in,
    is_generic,
    pydantic_fields,
    type_variables,
    writes_aliases,
)
from .model import ANY_JSON, NULL, SCALAR_CLASSES, DataField, DataType, Kind, union_of

_COLLECTIONS: Final[dict[Any, Kind]] = {
    **dict.fromkeys((list, tuple, abc.Sequence, abc.MutableSequence, abc.Collection), "list"),
    **dict.fromkeys((set, frozenset, abc.Set, abc.MutableSet), "set"),
    **dict.fromkeys((dict, abc.Mapping, abc.MutableMapping), "map"),
}
_PYDANTIC_TYPES: Final = {
    "AwareDatetime": DataType("datetime", has_zone=True),
    "NaiveDatetime": DataType("datetime", has_zone=False),
    **dict.fromkeys(("PastDatetime", "FutureDatetime"), DataType("datetime")),
    **dict.fromkeys(("PastDate", "FutureDate"), DataType("date")),
}
_QUALIFIERS: Final = ("Final", "Required", "NotRequired", "ReadOnly")
_NOTES: Final = {
    "decimal": {"max_digits": "precision", "decimal_places": "scale"},
    "datetime": {"tz": "has_zone"},
    "time": {"tz": "has_zone"},
}
"""By kind: the attributes of pydantic's and msgspec's constraints, and their names in `DataType`."""


def describe(annotation: Any) -> DataType:
    """The type that an annotation declares. A class that flowlog cannot take apart is "json".

    `Annotated[X, DataType(...)]` states the type directly.
    """
    described = _AnnotationReader([]).read(annotation)
    models = [part.cls for part in described.walk() if pydantic_fields(part.cls) is not None]
    return _AnnotationReader(models).read(annotation) if models else described


def field_annotations(annotation: Any) -> dict[str, Any]:
    """The annotations of a class's fields, by their names in Python. Empty for any other type.

    Only a Struct's fields keep `Annotated`. The stored bytes of a source's keys depend on that.
    """
    record = describe(annotation)
    keeps_notes = hasattr(record.cls, "__struct_config__")
    return {
        field.name: field.type.annotation if keeps_notes else _without_notes(field.type.annotation)
        for field in record.fields
        if field.type.annotation is not None
    }


def is_message(annotation: Any) -> bool:
    """Whether it is a class that protoc has generated."""
    names = "DESCRIPTOR", "SerializeToString"
    return isinstance(annotation, type) and all(hasattr(annotation, name) for name in names)


class _AnnotationReader:
    """A translator of an annotation, and of all annotations within it, into a `DataType`."""

    def __init__(self, models: list[Any]) -> None:
        """`models`: the pydantic classes in the type. If there is one, pydantic writes all of it."""
        self._is_pydantic = bool(models)
        self._by_alias = writes_aliases(models)
        self._enclosing: list[Any] = []

    def read(self, hint: Any) -> DataType:
        if getattr(typing.get_origin(hint), "_name", None) in _QUALIFIERS:
            return self.read(typing.get_args(hint)[0])
        return replace(self._read(hint), annotation=hint)

    def _read(self, hint: Any) -> DataType:
        origin = typing.get_origin(hint) or hint
        arguments = typing.get_args(hint)
        if origin is Annotated:
            return reduce(_with_note, arguments[1:], self.read(arguments[0]))
        if origin in (typing.Union, types.UnionType):
            return union_of(
                self.read(argument) for argument in arguments if argument is not msgspec.UnsetType
            )
        if origin is Literal:
            return _choice([argument for argument in arguments if argument is not None]).optional(
                None in arguments
            )
        if hint is None or hint is types.NoneType:
            return NULL
        if hasattr(hint, "__supertype__"):
            return self.read(hint.__supertype__)
        if hint in self._enclosing:
            return DataType("reference", name=_name(hint)) if isinstance(origin, type) else ANY_JSON
        if origin is tuple and arguments and Ellipsis not in arguments:
            return DataType("tuple", items=tuple(map(self.read, arguments)), cls=tuple)
        if isinstance(origin, type) and (kind := _COLLECTIONS.get(origin)):
            parts = (arguments or (str, Any)) if kind == "map" else (arguments[:1] or (Any,))
            return DataType(kind, items=tuple(map(self.read, parts)), cls=origin)
        if is_message(hint):
            from .protobuf import type_of_message

            return type_of_message(hint.DESCRIPTOR)
        self._enclosing.append(hint)
        try:
            if hasattr(origin, "__value__"):  # type X = ...
                variables = dict(zip(origin.__type_params__, arguments, strict=False))
                return self.read(filled_in(origin.__value__, variables))
            is_class = isinstance(origin, type) and origin not in (Any, object)
            return replace(self._class(origin, hint), cls=origin) if is_class else ANY_JSON
        finally:
            self._enclosing.pop()

    def _class(self, cls: Any, hint: Any) -> DataType:
        if issubclass(cls, enum.Enum):
            return replace(_choice(list(cls)), name=cls.__name__)
        if known := _pydantic_type(cls):
            return known
        try:
            fields = class_fields(hint)
        except NameError:  # A class whose annotations only a pydantic model around it resolves.
            fields = None
        if fields is None and typing.get_args(hint):  # such as a deque, which may hold models
            return DataType("json", items=tuple(map(self.read, typing.get_args(hint))))
        if fields is None:
            kinds = (kind for kind, base in SCALAR_CLASSES.items() if issubclass(cls, base))
            kind: Kind = "bytes" if cls is bytearray else next(kinds, "json")
            return DataType(kind, spelling=self._spelling(kind) if self._is_pydantic else "")
        config = getattr(cls, "__struct_config__", None)
        is_array = config.array_like if config else issubclass(cls, tuple)
        is_root = getattr(cls, "__pydantic_root_model__", False)
        return DataType(
            "record",
            name=_name(hint),
            fields=tuple(self._field(cls, hint, field) for field in fields),
            form="root" if is_root else "array" if is_array else "object",
            tag=(config.tag_field, config.tag) if config and config.tag_field else None,
            omits_defaults=bool(config and config.omit_defaults),
        )

    def _spelling(self, kind: Kind) -> str:
        if kind != "bytes":
            return "iso8601" if kind == "duration" else ""
        configs = [
            enclosing.model_config
            for enclosing in self._enclosing
            if hasattr(enclosing, "model_config")
        ]
        return str(configs[-1].get("ser_json_bytes", "utf8")) if configs else "utf8"

    def _field(self, cls: Any, owner: Any, field: ClassField) -> DataField:
        hint = field.hint
        if is_generic(hint):
            hint = filled_in(hint, type_variables(owner, field.name))
        described = reduce(_with_note, field.notes, self.read(hint))
        uses_alias = self._by_alias or pydantic_fields(cls) is None
        stored_name = (uses_alias and field.alias) or field.name
        has_default = field.default is not NO_DEFAULT or field.factory is not NO_DEFAULT
        may_be_unset = msgspec.UnsetType in typing.get_args(_without_notes(hint))
        default = self._default(field)
        return DataField(
            field.name,
            described,
            alias=None if stored_name == field.name else stored_name,
            other_names=tuple(
                name for name in dict.fromkeys(field.other_names) if name != stored_name
            ),
            is_required=not (has_default or field.may_be_unset),
            default=default,
            computes_default=has_default and default is None and not may_be_unset,
            may_be_unset=field.may_be_unset or may_be_unset,
            hint=field.hint,
        )

    def _default(self, field: ClassField) -> str | None:
        """The field's default as JSON; None if it has no fixed one.

        No factory is called: its result could differ at each start.
        """
        if field.default is not NO_DEFAULT:
            try:
                plain = msgspec.to_builtins(field.default, str_keys=True, enc_hook=self._dump)
            except TypeError, ValueError:
                return None
            is_set = isinstance(field.default, abc.Set)
            return json.dumps(
                sorted(plain, key=lambda element: (len(str(element)), str(element)))
                if is_set
                else plain
            )
        made = self.read(field.factory) if isinstance(field.factory, type) else ANY_JSON
        if made.kind != "record" or made.form != "object":
            return {"list": "[]", "set": "[]", "map": "{}"}.get(made.kind)
        fixed = {
            inner.stored_name: json.loads(inner.default) for inner in made.fields if inner.default
        }
        return json.dumps(fixed) if len(fixed) == len(made.fields) and not made.tag else None

    def _dump(self, value: Any) -> Any:
        if not hasattr(value, "model_dump"):
            raise TypeError(f"a {type(value).__name__} has no JSON")
        return value.model_dump(by_alias=self._by_alias, round_trip=True)


def _name(hint: Any) -> str:
    """`Reading[int]` is Reading_int."""
    own = getattr(typing.get_origin(hint) or hint, "__name__", str(hint))
    own = re.sub(r"\W+", "_", own.rstrip("]")).replace("UnionType", "Union")
    return "_".join([own, *map(_name, typing.get_args(hint))])


def _choice(members: list[Any]) -> DataType:
    values = tuple(member.value if isinstance(member, enum.Enum) else member for member in members)
    classes = set(map(type, values))
    if classes in ({str}, {int}):
        return DataType("text" if str in classes else "int", symbols=values, cls=type(members[0]))
    classes = set(map(type, members))
    return DataType("bool" if classes == {bool} else "bytes" if classes == {bytes} else "json")


def _pydantic_type(cls: Any) -> DataType | None:
    return _PYDANTIC_TYPES.get(cls.__name__) if cls.__module__ == "pydantic.types" else None


def _with_note(described: DataType, note: Any) -> DataType:
    """Apply one of the further arguments of `Annotated`."""
    if isinstance(note, DataType):
        return note
    if getattr(note, "is_own", None) is True:
        return replace(described, serde=note)
    if known := _pydantic_type(note if isinstance(note, type) else type(note)):
        return described if known.has_zone is None else replace(described, has_zone=known.has_zone)
    if type(note).__name__ == "FieldInfo":
        return reduce(_with_note, note.metadata, described)
    if type(note).__name__ == "EncodedBytes":
        return replace(described, spelling="base64" if "Url" in note.encoder.__name__ else "")
    names = _NOTES.get(described.kind, {})
    found: dict[str, Any] = {ours: getattr(note, theirs, None) for theirs, ours in names.items()}
    return replace(described, **{name: value for name, value in found.items() if value is not None})


def _without_notes(hint: Any) -> Any:
    origin = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    if origin in (typing.Union, types.UnionType):
        return reduce(or_, map(_without_notes, arguments))
    return _without_notes(arguments[0]) if origin is Annotated else hint
