"""Parses the times and keys in table queries, and formats keys and values for JSON responses."""

from __future__ import annotations

import codecs
import json
import re
from base64 import b64encode
from datetime import datetime, timedelta
from math import isfinite
from typing import Any, Final

import msgspec

from flowlog.base.text_values import parse_time
from flowlog.errors import ConfigError
from flowlog.registry.errors import RegistryError
from flowlog.streams.durations import to_ms
from flowlog.streams.serdes.arrays import with_readable_arrays
from flowlog.streams.serdes.serde import BYTES, STR, Converted, Serde
from flowlog.streams.windows.stored import TIME_MAX_MS

Time = int | str | timedelta | datetime
"""`"-1h"` and a `timedelta` are before now; an int, or a text of digits, is ms since 1970; ISO 8601."""

KEY_DEPTH_MAX: Final = 100

_PLAIN_MS: Final = re.compile(r"(?!\d{10}$|(?:19|20)(?:\d\d){3,6}$)\d{1,15}", re.ASCII)
"""Event times may be near 1970 or far ahead. Seconds and dates without dashes do not match."""
_JSON_MARKS: Final = re.compile(r'"(?:[^"\\]|\\.)*+"?|[][{}]', re.DOTALL)

_check_json: Final = msgspec.json.Decoder(msgspec.Raw).decode


def time_span(since: Time | None, until: Time | None, now_ms: int) -> tuple[int, int]:
    """The start and end of a time range, in ms since 1970; None means unbounded.

    Raises:
        ConfigError: a time cannot be read, or the end does not come after the beginning.
    """
    since_ms = 0 if since is None else _time_ms(since, now_ms)
    until_ms = TIME_MAX_MS if until is None else _time_ms(until, now_ms)
    if until_ms <= since_ms and until is not None:
        raise ConfigError(f"until={until} is not after since={since}")
    return since_ms, until_ms


def _time_ms(time: Time, now_ms: int) -> int:
    if isinstance(time, timedelta):
        time_ms = now_ms - to_ms(abs(time))
    elif isinstance(time, int):
        time_ms = time if time >= 0 else now_ms + time
    elif isinstance(time, datetime):
        time_ms = round(time.timestamp() * 1000)
    elif time.startswith("-"):
        time_ms = now_ms - to_ms(time[1:])
    elif _PLAIN_MS.fullmatch(time):
        time_ms = int(time)
    else:
        time_ms = parse_time(time, now_ms=now_ms)
    return min(max(0, time_ms), TIME_MAX_MS)


def value_field(name: str, serde: Serde[Any], data: bytes) -> dict[str, Any]:
    """A value as a field of a JSON object.

    Non-text bytes, and values that do not decode as the type, go in `name_base64`.
    """
    if serde in (STR, BYTES):
        return _text_field(name, data)
    try:
        if serde.format == "json":
            return {name: _as_json(with_readable_arrays(data.removeprefix(codecs.BOM_UTF8)))}
        if isinstance(serde, Converted):
            return value_field(name, serde.plain, serde.plain.encode(serde.decode(data)))
        value = serde.decode(data)
        if serde.to_json is not None:
            value = msgspec.Raw(serde.to_json(value))
        elif isinstance(value, float) and not isfinite(value):  # msgspec would write null.
            value = msgspec.Raw(json.dumps(value))
        return {name: value}
    except RegistryError:
        raise
    except Exception:  # a serde may raise anything on invalid input
        return _base64_field(name, data)


def _as_json(data: bytes) -> msgspec.Raw:
    """Raises if the bytes are not JSON. As in topics, it may have `NaN` and `Infinity`."""
    text = data.decode()
    try:
        return _check_json(data)
    except msgspec.DecodeError:
        json.loads(text)
        return msgspec.Raw(data)


def key_field(serde: Serde[Any], key: bytes) -> dict[str, Any]:
    """A key as the field `key`, in the form that `key_from_text` reads."""
    if serde.format == "json":
        try:
            value = json.loads(key)
            if isinstance(value, str) and key_from_text(serde, value) == key:
                return {"key": value}
        except ValueError, RecursionError, ConfigError:
            pass
        return _text_field("key", key)
    if serde.format in ("str", "int", "float", "bytes", "text"):
        return _text_field("key", key)
    try:
        return {"key": str(serde.decode(key))}
    except Exception:  # a serde may raise anything on invalid input
        return _base64_field("key", key)


def key_from_text(serde: Serde[Any], text: str) -> bytes:
    """The key that a text names; JSON for types that are JSON, where quotes may be left out.

    Non-UTF-8 bytes in `text` are represented with Python's `surrogateescape`.

    Raises:
        ConfigError: it is not of the key's type, or is nested too deeply.
    """
    if serde in (STR, BYTES):
        return text.encode(errors="surrogateescape")
    if serde.format == "json":
        _check_depth(text)
    try:
        if serde.format == "json":
            try:
                return serde.encode(serde.decode(text.encode()))
            except Exception:  # a type may raise anything on invalid input
                return serde.encode(serde.decode(json.dumps(text).encode()))
        if serde.format == "text":
            return serde.encode(serde.decode(text.encode()))
        if serde.type in (int, float, str):
            return serde.encode(serde.type(text))
    except Exception:  # a type may raise anything on invalid input
        pass
    raise ConfigError(
        f"{text[:200]!r} is not a valid key for this table", hint=f"its keys are {serde.name}"
    )


def _check_depth(text: str) -> None:
    depth = 0
    for mark in _JSON_MARKS.findall(text):
        depth += (mark in ("[", "{")) - (mark in ("]", "}"))
        if depth > KEY_DEPTH_MAX:
            raise ConfigError(f"the key is nested more than {KEY_DEPTH_MAX} levels deep")


def _text_field(name: str, data: bytes) -> dict[str, str]:
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return _base64_field(name, data)


def _base64_field(name: str, data: bytes) -> dict[str, str]:
    return {f"{name}_base64": b64encode(data).decode()}
