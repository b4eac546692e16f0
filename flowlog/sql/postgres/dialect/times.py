"""Translates PostgreSQL's functions of dates, times and intervals to DuckDB's SQL.

The session has the client's time zone.
"""

from __future__ import annotations

import re
from typing import Final

from ..errors import PgError, SqlState
from ..variables import time_zones
from . import numbers
from .literals import DAY_US, interval_parts
from .values import Value, checked, fill, string, type_name, unsupported

DATE_FIELDS: Final = (
    *("year", "quarter", "month", "week", "day", "dow", "isodow", "doy", "isoyear", "decade"),
)
CLOCK_FIELDS: Final = {"hour": 0, "minute": 0, "second": 6, "milliseconds": 3, "microseconds": 0}
"""With the scale of each."""
TRUNCATIONS: Final = ("second", "minute", "hour", "day", "week", "month", "quarter", "year")
MONTHS: Final = "(datepart('year', @0) * 12 + datepart('month', @0))"
DAYS: Final = "datepart('day', @0)"
MICROS: Final = "((datepart('hour', @0) * 60 + datepart('minute', @0)) * 60000000 + datepart('microseconds', @0))"
"""These three templates give the parts of an interval."""

NUMBER_PATTERNS: Final = {
    "YYYY": ("year(@0)", 4),
    "IYYY": ("isoyear(@0)", 4),
    "YY": ("year(@0) % 100", 2),
    "MM": ("month(@0)", 2),
    "DDD": ("dayofyear(@0)", 3),
    "DD": ("day(@0)", 2),
    "D": ("dayofweek(@0) + 1", 1),
    "ID": ("isodow(@0)", 1),
    "IW": ("week(@0)", 2),
    "WW": ("(dayofyear(@0) + 6) // 7", 2),
    "Q": ("quarter(@0)", 1),
    "HH24": ("hour(@0)", 2),
    "HH12": ("(hour(@0) + 11) % 12 + 1", 2),
    "HH": ("(hour(@0) + 11) % 12 + 1", 2),
    "MI": ("minute(@0)", 2),
    "SS": ("second(@0)", 2),
    "MS": ("millisecond(@0) % 1000", 3),
    "US": ("microsecond(@0) % 1000000", 6),
}
"""Of `to_char`, each with its width. A name is padded with spaces."""
NAME_PATTERNS: Final = {
    "Month": ("%B", 9),
    "Mon": ("%b", 3),
    "Day": ("%A", 9),
    "Dy": ("%a", 3),
    "AM": ("%p", 2),
    "PM": ("%p", 2),
}
_SPELLINGS: Final = {
    spelled: name
    for name in (*NUMBER_PATTERNS, *NAME_PATTERNS)
    for spelled in (name, name.upper(), name.lower())
}
_PATTERN: Final = re.compile(
    rf"(?!(?i:ssss|iddd|y,y|yyy(?!y)))(FM|fm)?({'|'.join(sorted(_SPELLINGS, key=len, reverse=True))})"
    r'|"([^"\\]*)"|([^A-Za-z"\\])'
)
_ISO_DATE: Final = r"\d{4}-\d\d-\d\d"
_ISO_CLOCK: Final = r"([01]\d|2[0-3]):\d\d:\d\d"
READ_FORMATS: Final = {
    "YYYY-MM-DD": _ISO_DATE,
    "YYYY-MM-DD HH24:MI:SS": f"{_ISO_DATE} {_ISO_CLOCK}",
    "YYYY-MM-DD HH24:MI:SS.US": rf"{_ISO_DATE} {_ISO_CLOCK}\.\d{{1,6}}",
}


def extract(field: Value, value: Value) -> Value:
    name = field.text_of_constant("a field of a time").lower()
    if name == "epoch":
        return _epoch(value)
    fields = {
        "date": DATE_FIELDS,
        "time": (*CLOCK_FIELDS,),
        "interval": ("year", "month", "day", *CLOCK_FIELDS),
    }.get(value.type, (*DATE_FIELDS, *CLOCK_FIELDS))
    if name not in fields:
        raise unsupported(f"the field {name} of the type {type_name(value.type)}")
    scale = CLOCK_FIELDS.get(name, 0)
    return numbers.from_units(
        f"datepart('{'microseconds' if scale else name}', {value.sql})", scale
    )


def _epoch(value: Value) -> Value:
    if value.type == "date":
        return numbers.from_units(f"(epoch_us({value.sql}) // 1000000)")
    if value.type == "interval":  # A year has 365.25 days, and a month 30.
        days = f"datepart('year', @0) * 1461 + datepart('month', @0) * 120 + {DAYS} * 4"
        return numbers.from_units(fill(f"({days}) * {DAY_US // 4} + {MICROS}", value.sql), 6)
    return numbers.from_units(f"epoch_us({value.sql})", 6)


def date_part(field: Value, value: Value) -> Value:
    exact = extract(field, value)
    return Value(f"({exact.units}::double / {10**exact.scale})", "float8")


def date_trunc(unit: Value, value: Value, zone: Value | None = None) -> Value:
    if (name := unit.text_of_constant("a unit of date_trunc").lower()) not in TRUNCATIONS:
        raise unsupported(f"date_trunc to {name!r}")
    if value.type == "timestamp":
        return value.with_sql(f"date_trunc('{name}', {value.sql})::timestamp")
    local = "@0::timestamp" if zone is None else f"timezone({_zone(zone)}, @0)"
    start = f"date_trunc('{name}', {local})::timestamp"
    if name in ("second", "minute", "hour"):  # The offset stays, also in a repeated hour.
        template = f"make_timestamptz(epoch_us(@0) - epoch_us({local}) + epoch_us({start}))"
    else:
        template = f"{start}::timestamptz" if zone is None else f"timezone({_zone(zone)}, {start})"
    return value.with_sql(fill(template, value.sql))


def date_bin(stride: Value, value: Value, origin: Value) -> Value:
    months, days, micros = interval_parts(stride.text_of_constant("a stride of date_bin"))
    if months or (size_us := days * DAY_US + micros) <= 0:
        raise PgError(SqlState.NOT_SUPPORTED, "date_bin needs a positive stride without months")
    past = f"((epoch_us(@0) - epoch_us(@1)) % {size_us} + {size_us}) % {size_us}"
    return value.with_sql(fill(f"make_{value.type}(epoch_us(@0) - {past})", value.sql, origin.sql))


def shifted(operator: str, moment: Value, span: Value) -> Value:
    """Months first, then days, then hours. DuckDB's order varies, which shows where clocks change."""
    if span.constant is None:
        parts = f"to_months({MONTHS}::int)", f"to_days({DAYS}::int)", f"to_microseconds({MICROS})"
        steps = [fill(part, span.sql) for part in parts]
    else:
        sizes = zip(interval_parts(span.constant), ("months", "days", "microseconds"), strict=True)
        steps = [f"'{size} {unit}'::interval" for size, unit in sizes if size]
    return moment.with_sql(f"({f' {operator} '.join([moment.sql, *steps])})")


def difference(left: Value, right: Value) -> Value:
    """In days of 24 hours. DuckDB would count the days of the calendar."""
    template = f"to_days((@0 // {DAY_US})::int) + to_microseconds(@0 % {DAY_US})"
    return Value(fill(template, f"(epoch_us({left.sql}) - epoch_us({right.sql}))"), "interval")


def at_time_zone(zone: Value, value: Value) -> Value:
    kind = "timestamp" if value.type == "timestamptz" else "timestamptz"
    return Value(f"timezone({_zone(zone)}, {value.sql})", kind)


def _zone(zone: Value) -> str:
    """PostgreSQL takes CET for a fixed offset, and +02 for two hours west."""
    name = zone.text_of_constant("a time zone")
    found = time_zones().get(name.lower(), "")
    if "/" not in found and found not in ("UTC", "GMT"):
        raise unsupported(f"the time zone {name!r}", "use a name such as UTC or Europe/Oslo")
    return string(found)


def to_char(value: Value, pattern: Value) -> Value:
    text = pattern.text_of_constant("a format of to_char")
    position = 0
    parts = []
    while position < len(text):
        if (found := _PATTERN.match(text, position)) is None:
            raise unsupported(f"the pattern {text[position:]!r} of to_char")
        position = found.end()
        if found[2]:
            parts.append(_formatted(found[2], is_padded=not found[1]))
        else:  # In a template, @ is the place of an argument.
            parts.append(string(found[3] or found[4] or "").replace("@", "' || chr(64) || '"))
    if not parts:
        raise unsupported("an empty format of to_char")
    template = f"case when @0 is not null then {' || '.join(parts)} end"
    return Value(fill(template, f"{value.sql}::timestamp"), "text")


def _formatted(spelled: str, *, is_padded: bool) -> str:
    if (name := _SPELLINGS[spelled]) in NUMBER_PATTERNS:
        number, width = NUMBER_PATTERNS[name]
        return f"printf('%0{width if is_padded or name in ('MS', 'US') else 1}d', {number})"
    code, width = NAME_PATTERNS[name]
    text = f"strftime(@0, '{code}')"
    if spelled != name:
        text = f"{'upper' if spelled.isupper() else 'lower'}({text})"
    return f"rpad({text}, {width}, ' ')" if is_padded else text


def read_time(kind: str, text: Value, pattern: Value) -> Value:
    """`to_date` and `to_timestamp`, in which Superset writes the time range of each chart."""
    if (name := pattern.text_of_constant("a format of a time")) not in READ_FORMATS:
        raise unsupported(f"reading a time in the format {name!r}")
    fails = f"not regexp_full_match(@0, '{READ_FORMATS[name]}')"
    message = f"a text that is not exactly in the format {name} is not supported"
    template = checked(f"@0::timestamp::{kind}", fails, SqlState.NOT_SUPPORTED, message)
    return Value(fill(template, text.sql), kind)
