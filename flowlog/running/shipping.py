"""Serializes an app for the worker processes that its program starts.

Functions, dataclasses and structs defined in a notebook or script are pickled by value; importable
objects by name. This is the only place where flowlog unpickles, and it reads only data from the
parent process.
"""

from __future__ import annotations

import io
import pickle
import struct
import sys
import typing
from collections.abc import Mapping
from types import FunctionType
from typing import Any, Final

import cloudpickle
import msgspec

from flowlog.errors import ConfigError
from flowlog.schema.type_hints import import_field_types, type_hints, unresolved_in
from flowlog.streams.runnable import RunnableApp

_CODECS: Final[Mapping[type, tuple[str, ...]]] = {
    msgspec.json.Encoder: ("enc_hook", "decimal_format", "uuid_format", "order"),
    msgspec.msgpack.Encoder: ("enc_hook", "decimal_format", "uuid_format", "order"),
    msgspec.json.Decoder: ("type", "strict", "dec_hook", "float_hook"),
    msgspec.msgpack.Decoder: ("type", "strict", "dec_hook", "ext_hook"),
    msgspec.Meta: (
        *("gt", "ge", "lt", "le", "multiple_of", "pattern", "min_length", "max_length", "tz"),
        *("title", "description", "examples", "extra_json_schema", "extra"),
    ),
    struct.Struct: ("format",),
}
"""Compiled encoders, decoders and constraints, and the arguments needed to recreate them."""
_CACHE: Final = "__msgspec_cache__"
_STRUCT_OPTIONS: Final = (
    *("frozen", "eq", "order", "array_like", "gc", "repr_omit_defaults", "omit_defaults"),
    *("forbid_unknown_fields", "weakref", "dict", "cache_hash", "tag", "tag_field"),
)


def pack_app(app: RunnableApp, properties: Mapping[str, Any] | None = None) -> bytes:
    """The app for `unpack_app` in another process of this machine.

    Raises:
        ConfigError: something that it uses cannot be sent, such as an open file.
    """
    packed = io.BytesIO()
    try:
        pickle.dump(sys.path, packed)  # First: the app's imports need it.
        _Packer(packed).dump((app, dict(properties or {})))
    except (pickle.PicklingError, TypeError, ValueError, RecursionError) as error:
        raise ConfigError(
            f"{app.name} cannot be sent to other processes: {error}",
            hint="open files and connections inside the functions that use them, or save the app "
            "as a file and start `flowlog worker FILE`",
        ) from error
    return packed.getvalue()


def unpack_app(packed: bytes) -> RunnableApp:
    """The app alone; see `unpack_with_properties`."""
    return unpack_with_properties(packed)[0]


def unpack_with_properties(packed: bytes) -> tuple[RunnableApp, dict[str, Any]]:
    """Restore `sys.path`, then unpickle the app and its client properties."""
    stream = io.BytesIO(packed)
    sys.path[:] = pickle.load(stream)
    app, properties = pickle.load(stream)
    return app, properties


class _Packer(cloudpickle.Pickler):  # type: ignore[misc]
    """A pickler that also takes msgspec's codecs, and local structs and typed dicts."""

    def reducer_override(self, obj: Any) -> Any:
        names = _CODECS.get(type(obj))
        if names is not None:
            return _compiled, (type(obj), {name: getattr(obj, name) for name in names})
        if isinstance(obj, type):
            if _CACHE in vars(obj):
                delattr(obj, _CACHE)  # msgspec recreates it.
            if issubclass(obj, msgspec.Struct) and not _can_be_imported(obj):
                return _struct, _struct_parts(obj)
            if typing.is_typeddict(obj) and not _can_be_imported(obj):
                required = vars(obj)["__required_keys__"]
                fields = type_hints(obj, include_extras=True)
                return _typed_dict, (obj.__name__, fields, required)
        if isinstance(obj, FunctionType):
            _drop_undefined_annotations(obj)
        return super().reducer_override(obj)


def _drop_undefined_annotations(function: FunctionType) -> None:
    """Otherwise cloudpickle would raise their NameError."""
    try:
        getattr(function, "__annotations__", None)
    except NameError:
        hints = type_hints(function, include_extras=True).items()
        function.__annotations__ = {name: hint for name, hint in hints if not unresolved_in(hint)}


def _can_be_imported(cls: type) -> bool:
    module = sys.modules.get(cls.__module__)
    if module is None or cls.__module__ == "__main__":
        return False
    here: Any = module
    for name in cls.__qualname__.split("."):
        here = getattr(here, name, None)
    return here is cls


def _struct_parts(cls: type[msgspec.Struct]) -> tuple[Any, ...]:
    """The fields, methods and options from which `_struct` recreates the class."""
    import_field_types(cls)
    fields = [
        (field.name, field.type, field.default, field.default_factory, field.encode_name)
        for field in msgspec.structs.fields(cls)
    ]
    recreated = {
        "__slots__",
        "__annotations__",
        "__dict__",
        "__weakref__",
        *cls.__struct_fields__,
    }
    namespace = {name: value for name, value in vars(cls).items() if name not in recreated}
    config = cls.__struct_config__
    options = {name: getattr(config, name) for name in _STRUCT_OPTIONS}
    return cls.__name__, fields, cls.__bases__, namespace, options


def _struct(
    name: str,
    fields: list[tuple[Any, ...]],
    bases: tuple[type, ...],
    namespace: dict[str, Any],
    options: dict[str, Any],
) -> type[msgspec.Struct]:
    field: Any = msgspec.field
    created = [
        (name, kind, field(default=default, default_factory=factory, name=encoded))
        for name, kind, default, factory, encoded in fields
    ]
    return msgspec.defstruct(name, created, bases=bases, namespace=namespace, **options)


def _typed_dict(name: str, fields: dict[str, Any], required: frozenset[str]) -> Any:
    make: Any = typing.TypedDict
    optional: Any = typing.NotRequired
    return make(
        name, {key: kind if key in required else optional[kind] for key, kind in fields.items()}
    )


def _compiled(kind: type, arguments: dict[str, Any]) -> Any:
    import_field_types(arguments.get("type"))
    return kind(**arguments)
