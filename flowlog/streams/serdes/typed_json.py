"""Builds the JSON serde of a Python type, and has helpers that inspect types and their fields.

It takes every type that msgspec knows: dataclasses, Structs, TypedDicts, attrs, lists, dicts.

A type with a pydantic model or dataclass in it is written and read by pydantic.
"""

from __future__ import annotations

import codecs
import datetime
import enum
import inspect
import types
import typing
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from decimal import Decimal
from functools import cache, partial
from typing import Any, Final

from flowlog.errors import ConfigError
from flowlog.schema.class_fields import writes_aliases
from flowlog.schema.type_hints import import_field_types, import_hint, require_resolved, type_hints

from .serde import Serde, own_serde_hint

_IMMUTABLE: Final = (
    *(types.NoneType, str, bytes, int, float, bool),
    *(datetime.date, datetime.time, datetime.timedelta, uuid.UUID, enum.Enum),
)
_NO_MODELS: Final = frozenset((*_IMMUTABLE, datetime.datetime, Decimal, list, dict))


def json_serde(value_type: Any) -> Serde[Any]:
    """The JSON serde of a type.

    Raises:
        ConfigError: neither msgspec nor the type itself knows how to write and read it.
    """
    require_resolved(value_type)
    import_field_types(value_type)
    if models := models_in(value_type):
        return _pydantic(value_type, models)
    import msgspec
    import msgspec.inspect

    from .dataclass_json import fast_decoder, fast_encoder
    from .further_classes import FurtherClasses, is_further_class
    from .numbers import encode_json, json_decoder, json_encoder, plain_number

    further = None
    try:
        info = msgspec.inspect.type_info(value_type)
        if isinstance(info, msgspec.inspect.CustomType) and not is_further_class(info.cls):
            raise TypeError("it has no known fields")
        described = repr(info)
        hooks = {}
        if "CustomType(" in described:
            further = FurtherClasses(value_type)
            hooks = {"enc_hook": further.write, "dec_hook": further.read}
        decode = json_decoder(value_type, has_decimals=Decimal in types_in(value_type), **hooks)
    except (TypeError, NameError) as error:
        hint = (
            "use a dataclass, a msgspec.Struct, a TypedDict, or bytes; or give it a serde, as in"
            f" {own_serde_hint(type_name(value_type))}"
        )
        if typing.get_origin(value_type) in (typing.Union, types.UnionType):
            hint = "each type needs a tag: class Paid(msgspec.Struct, tag=True), ..."
        if isinstance(error, NameError):
            hint = import_hint(error.name or "that class")
        raise ConfigError(
            f"{type_name(value_type)} cannot be written as JSON: {error}", hint=hint
        ) from None
    encode: Callable[[Any], bytes] = msgspec.json.Encoder(enc_hook=plain_number).encode
    encode_compactly = None
    if further is not None and further.are_used:
        encode = json_encoder(further.write)
        if further.has_arrays:
            encode_compactly = json_encoder(further.write_compactly)
    elif "FloatType(" in described or "AnyType(" in described:
        encode = encode_json  # Only such types pay for NaN, with one more call per value.
    return Serde(
        f"json:{type_name(value_type)}",
        value_type,
        fast_encoder(value_type, encode),
        fast_decoder(value_type, decode),
        format="json",
        needs_check=True,
        is_immutable=_is_immutable(value_type),
        encode_compactly=encode_compactly,
    )


def strict_form(decode: Callable[[bytes], Any]) -> Callable[[bytes], Any]:
    """The library's own function behind `decode`, or `decode` itself.

    It saves a call, but fails on a byte order mark or a NaN: call `decode` when it raises.
    """
    return getattr(decode, "strict", decode)


def may_hold_datetimes(value_type: Any) -> bool:
    """Whether a type declares a datetime anywhere; pydantic has classes of its own for them."""
    return any(
        part is datetime.datetime or getattr(part, "__name__", "").endswith("Datetime")
        for part in types_in(value_type)
    )


def _is_immutable(value_type: Any, *around: Any) -> bool:
    """Whether no value of a type can be changed.

    A frozen Struct is immutable if its fields are; `around` holds the enclosing types.
    """
    import msgspec

    if typing.get_origin(value_type) in (typing.Union, types.UnionType):
        return all(_is_immutable(member, *around) for member in typing.get_args(value_type))
    if not isinstance(value_type, type) or typing.get_origin(value_type) is not None:
        return False
    if issubclass(value_type, msgspec.Struct):
        return value_type in around or (
            value_type.__struct_config__.frozen
            and all(
                _is_immutable(field.type, value_type, *around)
                for field in msgspec.structs.fields(value_type)
            )
        )
    return issubclass(value_type, _IMMUTABLE)


def models_in(value_type: Any) -> list[Any]:
    """The pydantic models and dataclasses within a type."""
    return [part for part in types_in(value_type) if hasattr(part, "__pydantic_validator__")]


def _pydantic(value_type: Any, models: list[Any]) -> Serde[Any]:
    from pydantic import PydanticUserError, TypeAdapter

    from .model_decimals import with_exact_decimals
    from .numbers import keep_not_finite

    _check_tags(value_type)
    try:
        adapter = TypeAdapter(value_type)
    except PydanticUserError as error:
        raise ConfigError(
            f"{type_name(value_type)} cannot be written as JSON: {error.message}",
            hint="use only pydantic models and dataclasses around a pydantic model. For a field"
            " that pydantic does not know, such as an array, give the whole type an fl.serde",
        ) from None
    by_alias = writes_aliases(models)
    # The adapter's own methods take as long as these, which they call. It lacks them until a model
    # that names a later class is complete.
    is_complete = getattr(adapter, "pydantic_complete", False)
    dump_json: Any = adapter.serializer.to_json if is_complete else adapter.dump_json
    dump_python: Any = adapter.serializer.to_python if is_complete else adapter.dump_python
    validate: Any = adapter.validator.validate_json if is_complete else adapter.validate_json
    validate_python: Any = adapter.validate_python
    if "by_name" in inspect.signature(adapter.validate_json).parameters:  # since pydantic 2.11
        validate = partial(validate, by_name=True)
        validate_python = partial(validate_python, by_name=True)
    # Only the schema sees through type aliases.
    if Decimal in types_in(value_type) or "'type': 'decimal'" in repr(adapter.core_schema):
        validate = with_exact_decimals(validate, validate_python)

    def decode(data: bytes) -> Any:
        return validate(data.removeprefix(codecs.BOM_UTF8))

    def encode(value: Any, exclude: Any = None) -> bytes:
        encoded: bytes = dump_json(value, by_alias=by_alias, exclude=exclude)
        if encoded.find(b"null") < 0:
            return encoded
        plain = dump_python(value, mode="json", by_alias=by_alias, exclude=exclude)
        return keep_not_finite(plain, encoded)

    return Serde(
        f"json:{type_name(value_type)}",
        value_type,
        encode,
        decode,
        format="json",
        needs_check=True,
        encode_in_flight=lambda value: encode(value, exclude=_unset_fields(value)),
    )


def _unset_fields(value: Any) -> dict[str, Any] | None:
    """The fields of a model that have their default and were never set: a patch depends on that."""
    given = getattr(value, "__pydantic_fields_set__", None)
    if given is None:
        return None
    parts = value.__dict__
    if given.issuperset(parts) and _NO_MODELS.issuperset(map(type, parts.values())):
        return None
    unset: dict[str, Any] = {}
    model: type = type(value)
    for name, default, is_tag in _model_fields(model):
        part = getattr(value, name)
        if name not in given and part == default and not is_tag:
            unset[name] = True
        elif type(part) not in _NO_MODELS and (inner := _unset_fields(part)):
            unset[name] = inner
    return unset or None


@cache
def _model_fields(model: Any) -> list[tuple[str, Any, bool]]:
    """For each field of a model: its name, its default, and whether it is a tag."""
    fields = model.model_fields.items()
    return [(name, field.default, _is_tag(field.annotation)) for name, field in fields]


def _is_tag(field_type: Any) -> bool:
    return typing.get_origin(field_type) is typing.Literal


def _check_tags(value_type: Any) -> None:
    """Raises ConfigError for a union of models that pydantic would tell apart by guessing."""
    for union in types_in(value_type):
        if typing.get_origin(union) in (typing.Union, types.UnionType):
            untagged = [
                frozenset(fields)
                for fields in map(field_types, typing.get_args(union))
                if fields and not any(map(_is_tag, fields.values()))
            ]
            if len(set(untagged)) < len(untagged):
                raise ConfigError(
                    f"the types of {type_name(union)} look the same in JSON",
                    hint='each type needs a tag: kind: Literal["paid"] = "paid"',
                )


def types_in(value_type: Any, *around: Any) -> Iterator[Any]:
    """A type, and those of its arguments and fields; `around` holds the enclosing types."""
    if value_type not in around:
        yield value_type
        for part in (*typing.get_args(value_type), *field_types(value_type).values()):
            yield from types_in(part, value_type, *around)


def type_name(value_type: Any) -> str:
    """A type's name for people and for comparing serdes."""
    if isinstance(value_type, type) and typing.get_origin(value_type) is None:
        return value_type.__qualname__.rpartition("<locals>.")[2]
    return str(value_type).replace("typing.", "")


def field_names(value_type: Any, *around: Any) -> set[str]:
    """The JSON field names of a type, nested ones as "a.b"; `around` holds the enclosing types."""
    if value_type in around:
        return set()
    around = (value_type, *around)
    names = {
        name for argument in typing.get_args(value_type) for name in field_names(argument, *around)
    }
    for name, field_type in field_types(value_type).items():
        names |= {name, *(f"{name}.{inner}" for inner in field_names(field_type, *around))}
    is_array = getattr(getattr(value_type, "__struct_config__", None), "array_like", False)
    if is_array or hasattr(value_type, "_fields"):  # JSON has only the places of their fields.
        names |= {f"{name}[{index}]" for index, name in enumerate(field_types(value_type))}
    return names


def field_types(value_type: Any) -> dict[str, Any]:
    """The types of a class's JSON fields, by name."""
    import msgspec

    if not isinstance(value_type, type):
        return {}
    import_field_types(value_type)
    if hasattr(value_type, "model_fields"):
        return {
            field.serialization_alias or name: field.annotation
            for name, field in value_type.model_fields.items()
        }
    if issubclass(value_type, msgspec.Struct):
        with suppress(NameError):  # `json_serde` reports it.
            return {field.encode_name: field.type for field in msgspec.structs.fields(value_type)}
    try:
        hints = type_hints(value_type)
    except NameError:  # A class that a pydantic model resolves in its own way.
        return {}
    return {
        name: hint for name, hint in hints.items() if typing.get_origin(hint) is not typing.ClassVar
    }


def is_dict(value_type: Any) -> bool:
    """Whether the fields of such values are read by key, not as attributes."""
    bare = typing.get_origin(value_type) or value_type
    return typing.is_typeddict(bare) or bare in (dict, Any)
