"""Parses the times, durations and sizes that users type, and formats values for messages.

Text with two plausible meanings is refused, and the hint shows how to write each.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

from flowlog.errors import ConfigError

DURATION_UNITS_MS: Final = {
    "ms": 1,
    "s": 1000,
    "m": 60_000,
    "h": 3_600_000,
    "d": 86_400_000,
    "w": 604_800_000,
}
_SIZE_UNITS: Final = {
    "": 1,
    **{unit: 1000**power for power, unit in enumerate("KMGT", start=1)},
    **{f"{unit}I": 1024**power for power, unit in enumerate("KMGT", start=1)},
}
_NUMBER: Final = r"\d{1,30}(?:\.\d{1,30})?"
_DURATION_PART: Final = re.compile(rf"({_NUMBER})(ms|s|m|h|d|w)")
_ISO_TIME: Final = re.compile(
    r"(?P<date>\d{4}-\d\d-\d\d|\d{8}|\d{4}-?W\d\d(?:-?\d)?)"
    r"(?:[T _](?P<clock>\d\d(?::?\d\d(?::?\d\d(?:[.,]\d+)?)?)?))?"
    r" ?(?P<zone>Z|UTC|[+-]\d\d(?::?[0-5]\d){0,2})?",
    re.ASCII,
)
_TIME_FORMS: Final = "as in 2026-11-22T12:00Z, 2026-11-22 (local time), -1h, now, 1763812800000"
_MILLISECONDS: Final = range(10**10, 10**13)  # April 1970 to the year 2286
_LAST_MS: Final = 253_402_300_799_999  # the end of the year 9999


@lru_cache(256)  # `timeout="30s"` is read at every call.
def parse_duration(text: str) -> int:
    """Milliseconds of `90s`, `1h30m`, `1.5h`, `250ms`.

    Raises:
        ConfigError: anything else.
    """
    compact = "".join(text.split())
    parts = _DURATION_PART.findall(compact)
    if not parts or "".join(number + unit for number, unit in parts) != compact:
        raise ConfigError(f"{text!r} is not a duration", hint=_duration_hint(compact))
    return sum(_scaled(number, DURATION_UNITS_MS[unit], text, unit) for number, unit in parts)


def _duration_hint(text: str) -> str:
    if re.fullmatch(_NUMBER, text):
        return f"add a unit: {text}s or {text}ms"
    if re.search(r"\d(M|mo|months?|y|years?)$", text):
        return "m is minutes; write months and years in days, as in 30d"
    return 'as in "500ms", "30s", "1h30m", "7d"'


def parse_size(text: str) -> int:
    """Bytes of `950`, `1.2kB`, `34MB` (powers of 1000) or `64MiB` (powers of 1024).

    Raises:
        ConfigError: anything else.
    """
    found = re.fullmatch(
        rf"({_NUMBER})\s?(((?:[KMGT]I?)?)B?)", text.strip(), re.IGNORECASE | re.ASCII
    )
    if found is None:
        raise ConfigError(f"{text!r} is not a size", hint="as in 950, 1.2kB, 50MB, 64MiB")
    number, unit, prefix = found.groups()
    if re.fullmatch("[MGT]i?b", unit):
        raise ConfigError(f"{text!r} may be bits or bytes", hint=f"bytes are {number}{prefix}B")
    return _scaled(number, _SIZE_UNITS[prefix.upper()], text, unit)


def _scaled(number: str, factor: int, text: str, unit: str) -> int:
    """`number` times `factor`, rounded, without the errors of a float."""
    whole, _, fraction = number.partition(".")
    # Many countries write a thousand as 1.000. Seconds are the exception: 1.500s is common.
    is_grouped = re.fullmatch(r"[1-9]\d{0,2}\.\d{3}", number) and unit != "s"
    if is_grouped and (factor == 1 or fraction.endswith("0")):
        decimal = number.rstrip("0").rstrip(".")
        other = "" if decimal == number else f" or {decimal}{unit}"
        raise ConfigError(
            f"the point in {text!r} may separate thousands or decimals",
            hint=f"write {whole}{fraction}{unit}{other}",
        )
    divisor: int = 10 ** len(fraction)
    exact = int(whole + fraction) * factor
    rounded = round(exact, -len(fraction)) // divisor
    if exact and not rounded:
        raise ConfigError(f"{text!r} would be rounded to zero", hint="write 0, or a larger value")
    return rounded


def parse_time(text: str, *, now_ms: int) -> int:
    """Milliseconds since 1970 of `now`, `-1h30m`, ISO 8601 or a number of milliseconds.

    Raises:
        ConfigError: none of the forms fits, or more than one does.
    """
    text = text.strip()
    if text == "now":
        return now_ms
    if text.startswith("-"):
        return now_ms - parse_duration(text[1:])
    if re.fullmatch(r"[0-9]{9,30}", text):
        return _epoch_ms(text)
    return parse_iso_time(text)


def _epoch_ms(digits: str) -> int:
    number = int(digits)
    if date := _date_without_dashes(digits):
        raise ConfigError(
            f"{digits} may be a date or a count since 1970",
            hint=f"write the date as {date}; a time in milliseconds has 13 digits",
        )
    if number not in _MILLISECONDS:
        raise ConfigError(
            f"{digits} is not a time in milliseconds",
            hint="those have 13 digits" + ("; add 000 to seconds" if len(digits) <= 10 else ""),
        )
    return number


def _date_without_dashes(digits: str) -> str | None:
    """The ISO form of YYYYMMDDhh, YYYYMMDDhhmm or YYYYMMDDhhmmss."""
    if len(digits) not in (10, 12, 14) or not digits.startswith(("19", "20")):
        return None
    try:
        return datetime.fromisoformat(f"{digits[:8]}T{digits[8:]}").isoformat()
    except ValueError:
        return None


def likely_unit(timestamp: int) -> str:
    """The unit that puts a count since 1970 between 1973 and 2286: s, ms, us or ns.

    It is ms also if none does.
    """
    for unit, first, end in (("s", 8, 10), ("us", 14, 16), ("ns", 17, 19)):
        if 10**first <= timestamp < 10**end:
            return unit
    return "ms"


def parse_iso_time(text: str) -> int:
    """Milliseconds since 1970 of an ISO 8601 date or time; without a zone it is local time.

    Raises:
        ConfigError: it is not one, or it does not name exactly one moment.
    """
    not_a_time = ConfigError(f"{text!r} is not a time", hint=_TIME_FORMS)
    found = _ISO_TIME.fullmatch(text.strip().upper())
    if found is None:
        raise not_a_time
    date = found["date"]
    clock = found["clock"]
    zone = (found["zone"] or "").replace("UTC", "Z")
    if clock is None and zone not in ("", "Z"):
        raise ConfigError(
            f"the {zone} in {text!r} may be a time zone or a time of day",
            hint=f"write {date}T00:00{zone} or {date}T{zone[1:]}",
        )
    try:
        moment = datetime.fromisoformat(f"{date}T{clock or '00'}{zone}")
        first = moment.timestamp()
        second = moment.replace(fold=1).timestamp()
    except ValueError, OverflowError, OSError:
        raise not_a_time from None
    if clock is not None and first != second:
        choices = [format_time(round(seconds * 1000)) for seconds in sorted((first, second))]
        raise ConfigError(
            f"the local time {text!r} {'occurs twice' if first < second else 'does not exist'}, "
            "because the clocks change",
            hint=f"add the zone: {' or '.join(choices)}",
        )
    return round(first * 1000)


def format_time(timestamp_ms: int) -> str:
    """ISO 8601 in UTC with milliseconds; "" without a timestamp, the number beyond year 9999."""
    if timestamp_ms < 0:
        return ""
    if timestamp_ms > _LAST_MS:
        return str(timestamp_ms)
    moment = datetime.fromtimestamp(timestamp_ms // 1000, UTC)
    return moment.strftime("%Y-%m-%dT%H:%M:%S.") + f"{timestamp_ms % 1000:03d}Z"


def plural(count: int, noun: str) -> str:
    """`1 record`, `3 records`."""
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"


def listed(names: Sequence[str], most: int = 3) -> str:
    """As in "a, b and c", or "a, b and 2 more"."""
    if len(names) > most:
        names = [*names[: most - 1], f"{len(names) - most + 1} more"]
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))
