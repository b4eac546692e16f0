"""SQL and dataframes: reads text that has a few bytes which are not UTF-8, as `fl.io.tail` does.

Each such byte becomes an escape such as `\\xe9`. Exports keep the bytes instead, so their formats are not here.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from flowlog.base.text_files import escaped_text

from .formats import Decode, Format, Reading

_CONTROL: Final = re.compile(rb"[\x00-\x08\x0e-\x1a\x1c-\x1f]")
"""Bytes that show binary data. Logs have white space, and ESC for their colors."""
_NOT_ASCII: Final = re.compile(rb"[\x80-\xff]+")


def value_decoder(reading: Reading, asked: Format) -> Decode:
    """The decoder of a reading, extended to text and JSON with stray bytes."""
    if asked == "text":
        return escaped_text
    if asked not in ("auto", "json") or reading.format not in ("text", "json"):
        return reading.decode
    decode_stray = escaped_text if reading.format == "text" else _in_json(reading.decode)

    def decode(data: bytes) -> Any:
        try:
            return reading.decode(data)
        except ValueError, msgspec.DecodeError:
            if not _has_stray_bytes(data):
                raise
        return decode_stray(data)

    return decode


def key_decoder(decode: Decode, asked: Format, sample: Sequence[bytes]) -> Decode:
    """The same for keys without a type. Unless most of the sample is text, they may be binary."""
    if asked == "text":
        return escaped_text
    text_count = sum(_is_utf8(key) and not _CONTROL.search(key) for key in sample)
    if asked != "auto" or 2 * text_count <= len(sample):
        return decode
    return lambda data: escaped_text(data) if _has_stray_bytes(data) else decode(data)


def _in_json(decode: Decode) -> Decode:
    def escaped(run: re.Match[bytes]) -> bytes:
        return escaped_text(run[0]).replace("\\", "\\\\").encode()

    return lambda data: decode(_NOT_ASCII.sub(escaped, data))


def _has_stray_bytes(data: bytes) -> bool:
    return not (_is_utf8(data) or _CONTROL.search(data))


def _is_utf8(data: bytes) -> bool:
    try:
        data.decode()
    except UnicodeDecodeError:
        return False
    return True
