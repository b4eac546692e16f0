"""What a stored value has beyond its JSON: which lists were tuples, and the zones of its times.

Few values need it. It follows their JSON after a zero byte, which JSON never holds, and only the app
reads it: queries and topics get the JSON alone.

    JSON … | 0 | MessagePack: [what the part is, [[name of an inner part, its shape], …]]
"""

from __future__ import annotations

from datetime import datetime
from typing import Any, Final
from zoneinfo import ZoneInfo

import msgspec

from .losses import parts_of

Shape = tuple[str, list[tuple[Any, Any]]]

_END: Final = b"\0"
_TUPLE: Final = "()"


def shape_of(before: Any, after: Any) -> Shape | None:
    """What the decoded `after` lacks of `before`; None if nothing that a shape can hold."""
    if isinstance(before, datetime) and isinstance(after, datetime):
        return (key, []) if (key := getattr(before.tzinfo, "key", None)) else None
    old, new = parts_of(before), parts_of(after)
    if old is None or new is None:
        return None
    inner = [
        (_text(name), shape)
        for name, part in new.items()
        if name in old and (shape := shape_of(old[name], part))
    ]
    kind = _TUPLE if type(before) is tuple and type(after) is list else ""
    return (kind, inner) if kind or inner else None


def with_shape(encoded: bytes, shape: Shape) -> bytes:
    """The bytes to store."""
    return encoded + _END + msgspec.msgpack.encode(shape)


def without_shape(stored: bytes) -> bytes:
    """The JSON alone."""
    return stored.partition(_END)[0]


def split_shape(stored: bytes) -> tuple[bytes, Shape | None]:
    """The reverse of `with_shape`."""
    encoded, _, packed = stored.partition(_END)
    return encoded, msgspec.msgpack.decode(packed) if packed else None


def reshape(value: Any, shape: Shape) -> Any:
    """Give a decoded value its shape. Parts that its type has lost since are left out."""
    kind, inner = shape
    if isinstance(value, datetime):
        return value.astimezone(ZoneInfo(kind)) if kind not in ("", _TUPLE) else value
    parts = parts_of(value) or {}
    by_text = {_text(name): name for name in parts}
    changed = {by_text[at]: reshape(parts[by_text[at]], one) for at, one in inner if at in by_text}
    if isinstance(value, tuple):
        items = (parts | changed).values()
        return value._make(items) if hasattr(value, "_make") else tuple(items)
    for name, part in changed.items():
        if hasattr(value, "__setitem__"):
            value[name] = part
        elif isinstance(value, msgspec.Struct):
            msgspec.structs.force_setattr(value, name, part)
        else:
            object.__setattr__(value, name, part)
    return tuple(value) if kind == _TUPLE and type(value) is list else value


def _text(name: Any) -> int | str:
    return name if type(name) is int and abs(name) < 2**63 else str(name)
