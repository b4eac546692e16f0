"""The fields of each kind of class: dataclass, Struct, pydantic, attrs, TypedDict and NamedTuple."""

from __future__ import annotations

import dataclasses
import typing
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from .type_hints import import_field_types, type_hints

NO_DEFAULT: Final[Any] = msgspec.NODEFAULT


class ClassField(NamedTuple):
    """A field as its class declares it. `notes` are what pydantic has taken out of `Annotated`."""

    name: str
    hint: Any
    default: Any = NO_DEFAULT
    factory: Any = NO_DEFAULT
    alias: str | None = None
    other_names: tuple[str, ...] = ()
    may_be_unset: bool = False
    notes: tuple[Any, ...] = ()


def class_fields(annotation: Any) -> list[ClassField] | None:
    """The fields of a class; None unless it is a class with fields."""
    cls = typing.get_origin(annotation) or annotation
    import_field_types(cls)
    if (declared := pydantic_fields(cls)) is not None:
        return [_pydantic_field(name, info) for name, info in declared.items()]
    if issubclass(cls, msgspec.Struct):
        return [
            ClassField(
                field.name, field.type, field.default, field.default_factory, field.encode_name
            )
            for field in msgspec.structs.fields(annotation)
        ]
    if dataclasses.is_dataclass(cls):
        hints = _hints(cls)
        return [
            ClassField(
                field.name, hints[field.name], _given(field.default), _given(field.default_factory)
            )
            for field in dataclasses.fields(cls)
        ]
    if hasattr(cls, "__required_keys__"):
        return [
            ClassField(name, hint, may_be_unset=not _is_required_key(cls, name, hint))
            for name, hint in _hints(cls).items()
        ]
    if hasattr(cls, "_field_defaults") and (hints := _hints(cls)):
        defaults = cls._field_defaults
        return [
            ClassField(name, field_hint, defaults.get(name, NO_DEFAULT))
            for name, field_hint in hints.items()
        ]
    if hasattr(cls, "__attrs_attrs__") and (hints := _hints(cls)):
        return [
            _attrs_field(attribute, hints.get(attribute.name, Any))
            for attribute in cls.__attrs_attrs__
        ]
    return None


def pydantic_fields(cls: Any) -> dict[str, Any] | None:
    """The `FieldInfo`s of a pydantic model or dataclass. None for any other class."""
    if not hasattr(cls, "__pydantic_validator__"):
        return None
    return getattr(cls, "model_fields", None) or getattr(cls, "__pydantic_fields__", {})


def writes_aliases(models: list[Any]) -> bool:
    """The aliases of pydantic models are written, unless one of them would not be read back."""
    fields = [field for model in models for field in (pydantic_fields(model) or {}).values()]
    return all(field.serialization_alias == field.validation_alias for field in fields)


def type_variables(annotation: Any, field: str) -> dict[Any, Any]:
    """What the type variables in a field's annotation stand for, also if the field is inherited."""
    cls = typing.get_origin(annotation) or annotation
    own = dict(zip(getattr(cls, "__parameters__", ()), typing.get_args(annotation), strict=False))
    # msgspec and pydantic fill in the variables of base classes themselves.
    if issubclass(cls, msgspec.Struct) or hasattr(cls, "model_fields"):
        return own
    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        parent = typing.get_origin(base) or base
        if isinstance(parent, type) and _hints(parent).get(field) == _hints(cls).get(field, Any):
            return type_variables(filled_in(base, own), field)
    return own


FILLED = TypeVar("FILLED")
"""The type variable that flowlog puts into `Annotated` for `is_generic`."""


def is_generic(hint: Any) -> bool:
    """Whether an annotation has a type variable. `Annotated[int, T]` says that `int` has filled one.

    Sinks need to know, because the plain form of such a field's column is JSON text. The same holds
    for the types that a step takes from `Serde.row_type`, so those have this mark too.
    """
    parts = hint, *getattr(hint, "__parameters__", ()), *getattr(hint, "__metadata__", ())
    return any(isinstance(part, TypeVar) for part in parts)


def filled_in(hint: Any, variables: dict[Any, Any]) -> Any:
    """The annotation with types in place of its variables. An unknown variable is its bound."""
    if isinstance(hint, TypeVar):
        return variables.get(hint, hint.__bound__ or Any)
    parameters = () if isinstance(hint, type) else getattr(hint, "__parameters__", ())
    return (
        hint[tuple(filled_in(parameter, variables) for parameter in parameters)]
        if parameters
        else hint
    )


def _hints(cls: Any) -> dict[str, Any]:
    return type_hints(cls, include_extras=True)


def _given(default: Any) -> Any:
    return NO_DEFAULT if default is dataclasses.MISSING else default


def _is_required_key(cls: Any, name: str, hint: Any) -> bool:
    """`__required_keys__` is wrong under `from __future__ import annotations`."""
    origin: Any = typing.get_origin(hint)
    if origin in (typing.Required, typing.NotRequired):
        return origin is typing.Required
    return name in cls.__required_keys__


def _pydantic_field(name: str, info: Any) -> ClassField:
    choices = getattr(info.validation_alias, "choices", [info.validation_alias])
    paths = [getattr(choice, "path", [choice]) for choice in choices if choice is not None]
    return ClassField(
        name,
        info.annotation,
        NO_DEFAULT if info.is_required() or info.default_factory else info.default,
        info.default_factory or NO_DEFAULT,
        info.serialization_alias,
        (name, *(path[0] for path in paths if len(path) == 1)),
        notes=tuple(info.metadata),
    )


def _attrs_field(attribute: Any, hint: Any) -> ClassField:
    default = attribute.default
    if hasattr(default, "takes_self"):
        return ClassField(attribute.name, hint, factory=default.factory)
    is_missing = type(default).__name__ == "_Nothing"
    return ClassField(attribute.name, hint, NO_DEFAULT if is_missing else default)
