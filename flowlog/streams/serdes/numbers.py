"""Numbers that JSON libraries do not take: NaN, the infinities, and NumPy's scalars.

msgspec and pydantic write the first as `null`, which is another value. flowlog writes and reads `NaN`,
`Infinity` and `-Infinity`, as Python's `json` does. Other values keep the libraries' fast paths.
"""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Callable
from contextlib import suppress
from math import isfinite
from typing import Any, Final

import msgspec

_NOT_FINITE: Final = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")
"""How such a float begins in MessagePack."""
_NOT_FINITE_TEXT: Final = re.compile(rb'("(?:[^"\\]|\\.)*")|NaN|-?Infinity')
"""Such a float in JSON; or a string, as the first group."""


def plain_number(value: Any) -> Any:
    """msgspec's `enc_hook`: a NumPy scalar or array as Python's own types."""
    if hasattr(value, "__array_interface__") and type(plain := value.tolist()) is not type(value):
        return plain
    raise TypeError(f"a value of type {type(value).__name__} cannot be encoded")


def json_encoder(enc_hook: Callable[[Any], Any]) -> Callable[[Any], bytes]:
    """Like `msgspec.json.Encoder(enc_hook=enc_hook).encode`."""
    to_json = msgspec.json.Encoder(enc_hook=enc_hook).encode
    to_msgpack = msgspec.msgpack.Encoder(enc_hook=enc_hook).encode

    def encode(value: Any) -> bytes:
        encoded = to_json(value)
        if encoded.find(b"null") < 0:  # `in` takes twice as long.
            return encoded
        with suppress(OverflowError):  # an integer beyond 64 bits
            if not _NOT_FINITE.search(to_msgpack(value)):
                return encoded
        plain = msgspec.to_builtins(value, str_keys=True, enc_hook=enc_hook)
        return keep_not_finite(plain, encoded)

    return encode


encode_json: Final = json_encoder(plain_number)


def keep_not_finite(plain: Any, encoded: bytes) -> bytes:
    """The JSON of lists, dicts and atoms if they hold such a number; else `encoded`."""
    with suppress(OverflowError, TypeError):  # This tells it of most values, and far faster.
        if not _NOT_FINITE.search(msgspec.msgpack.encode(plain)):
            return encoded
    try:
        json.dumps(plain, allow_nan=False)
    except ValueError:
        return json.dumps(plain, separators=(",", ":"), ensure_ascii=False).encode()
    return encoded


def json_decoder(
    value_type: Any, *, has_decimals: bool = False, enc_hook: Any = None, dec_hook: Any = None
) -> Callable[[bytes], Any]:
    """Like `msgspec.json.Decoder(value_type).decode`; it also skips a byte order mark."""
    strict = msgspec.json.Decoder(value_type, dec_hook=dec_hook).decode

    def decode(data: bytes) -> Any:
        try:
            return strict(data)
        except msgspec.DecodeError:
            if data.startswith(codecs.BOM_UTF8):
                return decode(data.removeprefix(codecs.BOM_UTF8))
            if b"NaN" not in data and b"Infinity" not in data:
                raise
        plain = json.loads(data)
        if has_decimals:
            finite = _NOT_FINITE_TEXT.sub(lambda token: token[1] or b"1", data)
            exact = msgspec.to_builtins(strict(finite), str_keys=True, enc_hook=enc_hook)
            plain = _with_decimals(plain, exact)
        return msgspec.convert(plain, value_type, str_keys=True, dec_hook=dec_hook)

    vars(decode)["strict"] = strict  # See `typed_json.strict_form`.
    return decode


def _with_decimals(plain: Any, exact: Any) -> Any:
    """Put the exact decimals back into plain data.

    `json` has read each number as a float. `exact` has the text of those that are decimals.
    """
    if isinstance(plain, dict) and isinstance(exact, dict):
        return {name: _with_decimals(part, exact.get(name)) for name, part in plain.items()}
    if isinstance(plain, list) and isinstance(exact, list | tuple) and len(plain) == len(exact):
        return list(map(_with_decimals, plain, exact))
    return exact if isinstance(plain, float) and isfinite(plain) and type(exact) is str else plain
