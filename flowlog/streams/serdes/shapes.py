"""What a stored value has beyond its JSON: which lists were tuples, and the zones of its times.

Few values need it. It follows their JSON after a zero byte, which JSON never holds, and only the app
reads it: queries and topics get the JSON alone.

    JSON … | 0 | MessagePack: [what the part is, [[name of an inner part, its shape], …]]

A value in a repartition topic keeps only its zones. Its bytes must stay JSON, because workers of an
earlier release read them, and dead letters copy them. So the shape is white space, a character a bit:

    JSON … | the same MessagePack, with a space for 0 and a tab for 1 | tab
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
_TO_SPACE: Final = bytes.maketrans(b"01", b" \t")
_FROM_SPACE: Final = bytes.maketrans(b" \t", b"01")


def shape_of(before: Any, after: Any, *, with_tuples: bool = True) -> Shape | None:
    """What the decoded `after` lacks of `before`; None if nothing that a shape can hold."""
    if isinstance(before, datetime) and isinstance(after, datetime):
        return (key, []) if (key := getattr(before.tzinfo, "key", None)) else None
    old, new = parts_of(before), parts_of(after)
    if old is None or new is None:
        return None
    inner = [
        (_text(name), shape)
        for name, part in new.items()
        if name in old and (shape := shape_of(old[name], part, with_tuples=with_tuples))
    ]
    kind = _TUPLE if with_tuples and type(before) is tuple and type(after) is list else ""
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


def with_padding(encoded: bytes, shape: Shape) -> bytes:
    """The JSON, with the shape as white space after it."""
    bits = f"{int.from_bytes(msgspec.msgpack.encode(shape)):b}1"  # A shape's first bit is 1.
    return encoded + bits.encode().translate(_TO_SPACE)


def shape_in_padding(padded: bytes) -> Shape | None:
    """The reverse of `with_padding`; None for white space that a producer wrote."""
    bits = padded[len(padded.rstrip(b" \t")) : -1].translate(_FROM_SPACE)
    try:
        packed = int(bits, 2).to_bytes(len(bits) // 8)
        return msgspec.msgpack.decode(packed, type=tuple[str, list[tuple[Any, Any]]])
    except (ValueError, OverflowError, msgspec.DecodeError):
        return None


def in_zone(time: datetime, zone: str) -> datetime:
    """The same time with a `ZoneInfo`. One that the zone's clocks skip keeps its hour."""
    moved = time.astimezone(ZoneInfo(zone))
    as_written = (time.replace(tzinfo=moved.tzinfo, fold=fold) for fold in (0, 1))
    return next((one for one in as_written if one.utcoffset() == time.utcoffset()), moved)


def reshape(value: Any, shape: Shape) -> Any:
    """Give a decoded value its shape. Parts that its type has lost since are left out."""
    kind, inner = shape
    if isinstance(value, datetime):
        return in_zone(value, kind) if kind not in ("", _TUPLE) else value
    parts = parts_of(value) or {}
    by_text = {_text(name): name for name in parts}
    changed = {by_text[at]: reshape(parts[by_text[at]], one) for at, one in inner if at in by_text}
    value = with_parts(value, changed)
    return tuple(value) if kind == _TUPLE and type(value) is list else value


def with_parts(value: Any, changed: dict[Any, Any]) -> Any:
    """Replace some of `parts_of` a value: in place, unless it is a tuple."""
    if isinstance(value, tuple):
        items = (dict(enumerate(value)) | changed).values()
        return value._make(items) if hasattr(value, "_make") else tuple(items)
    for name, part in changed.items():
        if hasattr(value, "__setitem__"):
            value[name] = part
        elif isinstance(value, msgspec.Struct):
            msgspec.structs.force_setattr(value, name, part)
        else:
            object.__setattr__(value, name, part)
    return value


def _text(name: Any) -> int | str:
    return name if type(name) is int and abs(name) < 2**63 else str(name)
