"""Keys of windows: the key's bytes, then the window's times as 8 bytes each, big-endian.

The same bytes as Kafka Streams' TimeWindowedSerializer and SessionWindowedSerializer. The end of a
window is not encoded, so the caller says how to find it, if it can; a session's key includes its end.

    key bytes … | start ms, int64
    key bytes … | end ms, int64 | start ms, int64        sessions
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any, Final

from flowlog.streams.records import Windowed

from .serde import Serde

START: Final = struct.Struct(">q")
START_BYTES: Final = START.size
_SPAN: Final = struct.Struct(">qq")


def windowed_serde(
    inner: Serde[Any], end_of: Callable[[int], int] | None = None, size_ms: int | None = None
) -> Serde[Windowed[Any]]:
    """The serde of `Windowed[K]`; without `end_of`, a function of the start, `end` is None on reading.

    `size_ms`: that of all windows, for readers without the app's code.
    """
    encode_key = inner.encode
    decode_key = inner.decode
    pack = START.pack
    unpack_from = START.unpack_from

    def encode(windowed: Windowed[Any]) -> bytes:
        return encode_key(windowed.key) + pack(windowed.start)

    def decode(data: bytes) -> Windowed[Any]:
        if len(data) < START_BYTES:
            raise ValueError(f"a windowed key has at least {START_BYTES} bytes, not {len(data)}")
        (start_ms,) = unpack_from(data, len(data) - START_BYTES)
        end_ms = None if end_of is None else end_of(start_ms)
        return Windowed(decode_key(data[:-START_BYTES]), start_ms, end_ms)

    key_type = Windowed[inner.type]  # type: ignore[name-defined]  # made at run time
    options = None if size_ms is None else {"size_ms": size_ms}
    return Serde(
        f"windowed:{inner.name}",
        key_type,
        encode,
        decode,
        "windowed",
        is_immutable=True,
        options=options,
    )


def session_serde(inner: Serde[Any]) -> Serde[Windowed[Any]]:
    """The serde of `Windowed[K]` where the windows are sessions."""

    def encode(windowed: Windowed[Any]) -> bytes:
        return inner.encode(windowed.key) + _SPAN.pack(windowed.end, windowed.start)

    def decode(data: bytes) -> Windowed[Any]:
        if len(data) < _SPAN.size:
            raise ValueError(f"a session's key has at least {_SPAN.size} bytes, not {len(data)}")
        end_ms, start_ms = _SPAN.unpack_from(data, len(data) - _SPAN.size)
        return Windowed(inner.decode(data[: -_SPAN.size]), start_ms, end_ms)

    key_type = Windowed[inner.type]  # type: ignore[name-defined]  # made at run time
    return Serde(f"session:{inner.name}", key_type, encode, decode, "session", is_immutable=True)
