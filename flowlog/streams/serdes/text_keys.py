"""Keys that JSON would write as a string, such as a UUID, are written without the quotes.

That is how other producers write them, and a join compares the bytes.
"""

from __future__ import annotations

from typing import Any

from .serde import STR, Serde
from .typed_json import type_name


def text_serde(key_type: Any) -> Serde[Any] | None:
    """The serde of a type that msgspec knows; None unless all its values are strings in JSON."""
    import msgspec
    from msgspec import inspect

    info = inspect.type_info(key_type)
    info = info.type if isinstance(info, inspect.Metadata) else info
    match info:
        case inspect.StrType():
            return STR
        case inspect.EnumType():
            is_text = all(isinstance(member.value, str) for member in info.cls)
        case inspect.LiteralType():
            is_text = all(isinstance(value, str) for value in info.values)
        case inspect.DateType() | inspect.TimeType() | inspect.DateTimeType():
            is_text = True
        case _:
            is_text = isinstance(info, inspect.UUIDType | inspect.DecimalType)
    if not is_text:
        return None

    literals = frozenset(info.values if isinstance(info, inspect.LiteralType) else ())

    def encode(key: Any) -> bytes:
        text: str = msgspec.to_builtins(key)
        if type(key) is not key_type and not (type(key) is str and key in literals):
            try:
                msgspec.convert(text, key_type)
            except msgspec.ValidationError:
                raise TypeError(f"{key!r} is not a {type_name(key_type)}") from None
        return str.encode(text)

    def decode(data: bytes) -> Any:
        try:
            return msgspec.convert(data.decode(), key_type)
        except msgspec.ValidationError:
            if not data.startswith(b'"'):
                raise
            return msgspec.json.decode(data, type=key_type)  # See `first_keys`.

    return Serde(f"text:{type_name(key_type)}", key_type, encode, decode, "text", is_immutable=True)
