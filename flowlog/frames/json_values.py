"""SQL and dataframes: JSON to Python values and back, without rounding a number."""

from __future__ import annotations

import codecs
import json
from collections.abc import Callable
from decimal import Decimal
from functools import lru_cache
from math import isfinite
from typing import Any, Final, TypedDict

import msgspec

SAFE_DIGITS: Final = 15
"""A double keeps every number with so many digits."""


def json_number(text: str) -> float | Decimal:
    """A float if that prints as the same number."""
    value = float(text)
    if (len(text) <= SAFE_DIGITS and 1e-300 < abs(value) < 1e300) or (shown := repr(value)) == text:
        return value
    return value if Decimal(shown) == (exact := Decimal(text)) else exact


_decode: Final = msgspec.json.Decoder(float_hook=json_number).decode
_encode: Final = msgspec.json.Encoder(decimal_format="number", enc_hook=str).encode


def from_json(data: bytes) -> Any:
    """Decode JSON without rounding a number. NaN is read, as Python writes it."""
    try:
        return _decode(data)
    except msgspec.DecodeError:
        if b"NaN" not in data and b"Infinity" not in data and data[:3] != codecs.BOM_UTF8:
            raise
    value = json.loads(data.decode("utf-8-sig"), parse_float=json_number)
    msgspec.json.encode(value)  # It refuses half a surrogate pair.
    return value


@lru_cache(64)
def object_decoder(names: tuple[str, ...] | None) -> Callable[[bytes], dict[str, Any]]:
    """A decoder for strict JSON objects. It builds only the fields with these names, or all."""
    kind: Any = dict
    if names is not None and all(map(str.isidentifier, names)):
        kind = TypedDict("kind", dict.fromkeys(names, Any), total=False)  # type: ignore[misc,no-redef]  # made at run time
    return msgspec.json.Decoder(kind, float_hook=json_number).decode


def as_text(value: Any) -> str:
    """A scalar as in JSON, but without quotes, so that 7 and "7" are the same. Other values are JSON."""
    return value if isinstance(value, str) else as_json(value).strip('"')


def as_json(value: Any, not_finite: Callable[[str], Any] = str) -> str:
    """JSON with every digit. NaN and the infinities are strings, or bare with `msgspec.Raw`."""
    encoded = _encode(value)
    return (_encode(_finite(value, not_finite)) if b"null" in encoded else encoded).decode()


def _finite(value: Any, spell: Callable[[str], Any]) -> Any:
    if isinstance(value, dict):
        return {name: _finite(part, spell) for name, part in value.items()}
    if isinstance(value, list | tuple):
        return [_finite(part, spell) for part in value]
    return spell(str(Decimal(value))) if isinstance(value, float) and not isfinite(value) else value
