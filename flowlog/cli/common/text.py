"""Formats values for the command line: short counts, sizes and times, and escaped text and JSON."""

from __future__ import annotations

import json
from contextlib import suppress
from datetime import datetime
from typing import Final

from flowlog.base.logs import escaped, shortened
from flowlog.base.text_values import plural as plural

_COUNT_UNITS: Final = ("", "k", "M", "G", "T")
_SIZE_UNITS: Final = ("B", "kB", "MB", "GB", "TB")
CELL_MAX: Final = 250  # characters; a topic's name has at most 249


def short_count(number: int) -> str:
    """A count in short, as in 950, 1.2k, 34k or 5.6M."""
    return _scaled(number, _COUNT_UNITS)


def short_size(size_bytes: int) -> str:
    """A size in powers of 1000, as in 950B, 1.2kB or 34MB."""
    return _scaled(size_bytes, _SIZE_UNITS)


def short_duration(seconds: float) -> str:
    """A duration in at most two units, as in 0.4s, 12s, 3m20s, 5h10m or 2d4h."""
    if seconds < 10:
        return f"{seconds:.1f}s"
    whole = round(seconds)
    for size, unit, smaller, small_unit in (
        (86_400, "d", 3600, "h"),
        (3600, "h", 60, "m"),
        (60, "m", 1, "s"),
    ):
        if whole >= size:
            return f"{whole // size}{unit}{whole % size // smaller}{small_unit}"
    return f"{whole}s"


def short_time(seconds: float) -> str:
    """A brief duration, as in 12us, 1.5ms, 40ms or 2.1s."""
    value = seconds
    unit = "s"
    for smaller in "ms", "us":
        if value < 1:
            value = value * 1000
            unit = smaller
    return f"{value:.1f}{unit}" if value < 10 else f"{value:.0f}{unit}"


def local_time(time_ms: int, *, exact: bool = False) -> str:
    """A time in the local zone, as in 2025-03-03 09:05:00; `exact` adds the milliseconds.

    A time before 1970 or after the year 9999 stays a number.
    """
    if time_ms >= 0:
        with suppress(ValueError, OverflowError, OSError):
            text = f"{datetime.fromtimestamp(time_ms // 1000):%Y-%m-%d %H:%M:%S}"
            return f"{text}.{time_ms % 1000:03}" if exact else text
    return str(time_ms)


def printable(text: str) -> str:
    """Escape control characters for a terminal, keeping tabs and newlines."""
    return escaped(text, keep="\t\n")


def cell(value: object) -> str:
    """An untrusted value as a table cell: escaped and shortened."""
    return shortened(escaped(str(value)), CELL_MAX)


def to_json(document: object, *, indented: bool = False) -> str:
    """JSON that is safe for a terminal: unprintable characters are escaped as \\uXXXX."""
    text = _indented_json(document) if indented else json.dumps(document, ensure_ascii=False)
    if text.replace("\n", "").isprintable():
        return text
    return "".join(
        character if character.isprintable() or character == "\n" else json.dumps(character)[1:-1]
        for character in text
    )


def _indented_json(document: object) -> str:
    """Use orjson, which is faster, unless it would refuse or change a value.

    Output with one object a line always uses `json`: that format is stable, and has a space after
    `:` and `,`, which orjson cannot write.
    """
    import orjson  # not at the top: `flowlog broker` does not need it

    with suppress(orjson.JSONEncodeError):  # an integer beyond 64 bits, a lone surrogate
        encoded = orjson.dumps(document, option=orjson.OPT_INDENT_2)
        if orjson.loads(encoded) == document:  # NaN and infinity become null
            return encoded.decode()
    return json.dumps(document, indent=2, ensure_ascii=False)


def bytes_as_text(data: bytes | None) -> str:
    """Decode as UTF-8, with invalid bytes as \\xNN; "" for None."""
    return "" if data is None else data.decode("utf-8", "backslashreplace")


def _scaled(number: float, units: tuple[str, ...]) -> str:
    sign, size = ("-", -number) if number < 0 else ("", number)
    unit = 0
    while size >= 999.5 and unit < len(units) - 1:
        size /= 1000
        unit += 1
    digits = f"{size:.1f}" if unit and size < 9.95 else f"{size:.0f}"
    return f"{sign}{digits}{units[unit]}"
