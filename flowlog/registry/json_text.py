"""Schema registry: writes decoded data as JSON for display, and parses JSON without rounding."""

from __future__ import annotations

import json
from decimal import Decimal
from typing import Any, Final

import msgspec

exact_json: Final = msgspec.json.Decoder(float_hook=Decimal).decode
"""Reads a number with a fraction as a `Decimal`."""


def as_json(datum: Any) -> bytes:
    """Decimals, NaN and the infinities are strings, times are ISO 8601, and bytes are base64."""
    encoded = msgspec.json.encode(datum)
    if b"null" not in encoded:  # That is how msgspec writes NaN.
        return encoded
    text = json.dumps(msgspec.to_builtins(datum, str_keys=True))
    return msgspec.json.encode(json.loads(text, parse_constant=str))
