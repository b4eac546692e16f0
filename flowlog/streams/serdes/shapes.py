"""Preserves what JSON loses of a stored value, which is called its shape.

That is its tuples, its time zones, each deque's `maxlen`, the unset fields of pydantic models, and the
parts that its class would change; see `originals`.

Most values need none. It follows the JSON after a zero byte, which JSON never holds, and only the app
reads it: queries and topics get the JSON alone.

    JSON … | 0 | MessagePack: [what the part is, [[name of an inner part, its shape], …]]

A value in a repartition topic, a command and an event keep no tuples. Their bytes must stay JSON, because
other programs read them. So the shape is white space, a character a bit:

    JSON … | the same MessagePack, with a space for 0 and a tab for 1 | tab
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from datetime import datetime
from functools import lru_cache, partial
from typing import Any, Final
from zoneinfo import ZoneInfo

import msgspec

from .losses import SCALARS, defaults_of, parts_of, stored_name, zone_name
from .originals import original_of, restored
from .unset_fields import UnsetFields, mark_unset

Shape = tuple[str, Sequence[tuple[Any, Any]]]

NO_SHAPE: Final[Shape] = "", ()

_END: Final = b"\0"
_TUPLE: Final = "()"
_MAXLEN: Final = "maxlen="
_DEFAULT: Final = None
"""The name of the part that a `defaultdict` gives for a missing key."""
_UNSET: Final = b""
"""The name under which a value has its `UnsetFields`. No part has that name."""
_ORIGINAL: Final = b"="
"""Likewise, the name under which a part has its `Original`."""
_UNBOUNDED: Final = b"unbounded"
"""Likewise, the name under which a state has its `unbounded_places`."""
_CACHED_PADDING_MAX_BYTES: Final = 2_000
_TO_SPACE: Final = bytes.maketrans(b"01", b" \t")
_FROM_SPACE: Final = bytes.maketrans(b" \t", b"01")


def shape_of(
    before: Any, after: Any, *, with_tuples: bool = True, with_originals: bool = False
) -> Shape | None:
    """What the decoded `after` lacks of `before`; None if nothing that a shape can hold."""
    old = parts_of(before)
    new = parts_of(after)
    if old is None or new is None:
        return _shape_of_atom(before, after, with_original=with_originals)
    inner: list[tuple[Any, Shape]] = []
    for name, part in new.items():
        if name not in old or (type(part) in SCALARS and _is_equal_scalar(old[name], part)):
            continue
        if shape := shape_of(
            old[name], part, with_tuples=with_tuples, with_originals=with_originals
        ):
            inner.append((stored_name(name), shape))
    if (defaults := defaults_of(before, after)) and (shape := shape_of(*defaults)):
        inner.append((_DEFAULT, shape))
    kind = ""
    if with_tuples and type(before) is tuple and type(after) is list:
        kind = _TUPLE
    elif type(before) is type(after) is deque and before.maxlen != after.maxlen:
        kind = _kind_of(before)
    return (kind, inner) if kind or inner else None


def _is_equal_scalar(before: Any, after: Any) -> bool:
    return type(before) is type(after) and before == after


def _shape_of_atom(before: Any, after: Any, *, with_original: bool) -> Shape | None:
    are_times = isinstance(before, datetime) and isinstance(after, datetime)
    zone = (are_times and zone_name(before)) or ""
    if with_original and (original := original_of(before, in_zone(after, zone) if zone else after)):
        return zone, [(_ORIGINAL, original)]
    return (zone, ()) if zone else None


def has_originals(shape: Shape | None) -> bool:
    """Whether the shape puts back a part that the value's class has changed."""
    return (
        any(name == _ORIGINAL or has_originals(part) for name, part in shape[1]) if shape else False
    )


def shape_of_fields(value: Any, names: Sequence[str]) -> Shape | None:
    """Like `shape_of`, if only these fields may be a time or a deque. "" is the value itself."""
    inner = []
    for name in names:
        if not name:
            return (kind, ()) if (kind := _kind_of(value)) else None
        if kind := _kind_of(getattr(value, name, None)):
            inner.append((name, (kind, ())))
    return ("", inner) if inner else None


def _kind_of(value: Any) -> str:
    if type(value) is datetime:
        return getattr(value.tzinfo, "key", None) or ""
    if type(value) is deque and value.maxlen is not None:
        return f"{_MAXLEN}{value.maxlen}"
    return ""


def with_unset_fields(shape: Shape | None, unset: UnsetFields) -> Shape:
    """A value's shape that also says which fields were never set."""
    kind, inner = shape or NO_SHAPE
    return kind, [*inner, (_UNSET, unset)]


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


def with_unbounded_places(stored: bytes, paths: Sequence[str]) -> bytes:
    """A stored state whose shape names the places at which it has a deque without a `maxlen`."""
    encoded, shape = split_shape(stored)
    kind, inner = shape or NO_SHAPE
    return with_shape(encoded, (kind, [(_UNBOUNDED, paths), *inner]))


def unbounded_places(stored: bytes) -> Sequence[str]:
    """The reverse of `with_unbounded_places`."""
    _, inner = (_UNBOUNDED in stored and split_shape(stored)[1]) or NO_SHAPE
    return inner[0][1] if inner and inner[0][0] == _UNBOUNDED else ()


def with_padding(encoded: bytes, shape: Shape) -> bytes:
    """The JSON, with the shape as white space after it."""
    packed = msgspec.msgpack.encode(shape)
    is_short = 8 * len(packed) < _CACHED_PADDING_MAX_BYTES
    return encoded + (_cached_padding(packed) if is_short else _padding(packed))


def split_padding(padded: bytes) -> tuple[bytes, Shape | None]:
    """The reverse of `with_padding`. White space that a producer wrote is no shape."""
    encoded = padded.rstrip()
    padding = padded[len(encoded) :]
    is_short = len(padding) < _CACHED_PADDING_MAX_BYTES
    return encoded, _cached_shape(padding) if is_short else _shape_in(padding)


def without_unset_fields(padded: bytes) -> bytes:
    """The JSON with the rest of its padding, so that all its fields count as set."""
    encoded, shape = split_padding(padded)
    kind, inner = shape or NO_SHAPE
    inner = [part for part in inner if part[0] != _UNSET]
    return with_padding(encoded, (kind, inner)) if kind or inner else encoded


def without_padding(padded: bytes | None) -> bytes | None:
    """The JSON alone. None is a delete."""
    return padded.rstrip() if padded and padded[-1:] == b"\t" else padded


def _padding(packed: bytes) -> bytes:
    bits = f"{int.from_bytes(packed):b}1"  # A shape's first bit is 1.
    return bits.encode().translate(_TO_SPACE)


def _shape_in(padding: bytes) -> Shape | None:
    bits = padding[:-1].translate(_FROM_SPACE)
    try:
        packed = int(bits, 2).to_bytes(len(bits) // 8)
        return msgspec.msgpack.decode(packed, type=tuple[str, list[tuple[Any, Any]]])
    except ValueError, OverflowError, msgspec.DecodeError:
        return None


# The values of a topic mostly have the same few shapes.
_cached_padding: Final = lru_cache(512)(_padding)
_zone_named: Final = lru_cache(1024)(ZoneInfo)
_cached_shape: Final = lru_cache(512)(_shape_in)


def in_zone(time: datetime, zone: str) -> datetime:
    """The same time with a `ZoneInfo`. One that the zone's clocks skip keeps its hour."""
    moved = time.astimezone(_zone_named(zone))
    if moved.time() == time.time() and moved.day == time.day:
        return moved
    as_written = (time.replace(tzinfo=moved.tzinfo, fold=fold) for fold in (0, 1))
    return next(
        (candidate for candidate in as_written if candidate.utcoffset() == time.utcoffset()), moved
    )


def reshape(value: Any, shape: Shape) -> Any:
    """Give a decoded value its shape. Parts that its type has lost since are left out."""
    kind, inner = shape
    if inner and inner[-1][0] == _UNSET:
        *inner, (_, unset) = inner
        mark_unset(value, unset)
    if inner and inner[0][0] == _ORIGINAL:
        value = restored(value, inner[0][1])
    elif inner:
        value = _with_shaped_parts(value, inner)
    if not kind:
        return value
    if isinstance(value, datetime):
        return value if kind.startswith((_TUPLE, _MAXLEN)) else in_zone(value, kind)
    if kind == _TUPLE and type(value) is list:
        return tuple(value)
    if type(value) is deque and kind.startswith(_MAXLEN):
        return deque(value, int(kind.removeprefix(_MAXLEN)))
    return value


def _with_shaped_parts(value: Any, inner: Sequence[tuple[Any, Shape]]) -> Any:
    # Mostly the only part is an attribute, which needs no search.
    attributes = getattr(value, "__dict__", None)
    if attributes and len(inner) == 1 and not isinstance(value, dict):
        [(name, shape)] = inner
        if name in attributes:
            attributes[name] = reshape(attributes[name], shape)
            return value
    parts = parts_of(value) or {}
    by_text = {stored_name(key): key for key in parts}
    changed = {}
    for text, shape in inner:
        if text is _DEFAULT:
            if isinstance(value, defaultdict) and value.default_factory is not None:
                value.default_factory = partial(_shaped_default, value.default_factory, shape)
        elif text in by_text:
            name = by_text[text]
            changed[name] = reshape(parts[name], shape)
    return with_parts(value, changed)


def _shaped_default(factory: Any, shape: Shape) -> Any:
    return reshape(factory(), shape)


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
