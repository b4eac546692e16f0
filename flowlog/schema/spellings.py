"""The parser of numbers, dates and truth values, as people, programs and spreadsheets spell them.

A text has a reading for each convention that it fits: `1,234` has two, and `1,5` has one. `TextReader`
decides which convention a column follows.
"""

from __future__ import annotations

import re
import unicodedata
from contextlib import suppress
from datetime import datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Final, NamedTuple

MISSING: Final = frozenset({"", "NA", "N/A", "n/a", "#N/A", "NULL", "null", "None", "\\N"})
"""What stands for no value, except in a column of text."""
DAY_FIRST: Final = "day-first"
MONTH_FIRST: Final = "month-first"
YEAR_FIRST: Final = "year-first"
DATE_ORDERS: Final = DAY_FIRST, MONTH_FIRST, YEAR_FIRST
ANY: Final = ""
"""The convention of a cell that reads the same in all of them."""
REMEMBERED_TEXTS: Final = 2**17
"""So many dates or times of one column are parsed only once. A day has fewer seconds."""

_NUMBERS: Final = {
    mark: re.compile(
        rf"(?P<whole>\d*|[1-9]\d{{0,2}}(?P<gap>[{other} '\u2019])(?:\d{{3}}(?P=gap))*\d{{3}}"
        rf"|[1-9]\d?(?:[{other}]\d\d)+[{other}]\d{{3}})"  # as in India: 12,34,567
        rf"(?:[{mark}](?P<fraction>\d+){'?' * (mark == '.')})?"  # C and NumPy write 5.0 as 5.
        rf"(?P<exponent>[eE][-+]?\d{{1,3}})?",
        re.ASCII,
    )
    for mark, other in (".,", ",.")
}
_NOT_DIGIT: Final = re.compile(r"\D")
_BOOLEANS: Final = {
    **dict.fromkeys(("true", "t", "yes", "y", "1", "wahr", "vrai"), True),
    **dict.fromkeys(("false", "f", "no", "n", "0", "falsch", "faux"), False),
}
_MONTH_NAMES: Final = (
    *("january", "february", "march", "april", "may", "june", "july"),
    *("august", "september", "october", "november", "december"),
)
_MONTHS: Final = {
    name[:length]: number
    for number, name in enumerate(_MONTH_NAMES, start=1)
    for length in (3, 4, None)
}
_CLOCK: Final = (
    r"(?P<hour>\d\d?):(?P<rest>\d\d(?::\d\d(?:[.,]\d+)?)?) ?(?P<half>[ap]m)?"
    r" ?(?:(?P<utc>z|utc|gmt)|(?:utc|gmt)?(?P<offset>[-+]\d\d(?::?\d\d)?))?"
)
_ZONE_NAME: Final = (
    r"(?(offset)(?: [a-z]{3,5}| \([a-z ]+\)|\[[-+\w/]+\])?|(?(utc)(?:\[[-+\w/]+\])?))"
)
"""Go, JavaScript and Java add the zone's name to its offset."""
_WEEKDAY: Final = r"(?:(?:mon|tues?|wed(?:nes)?|thu(?:rs)?|fri|sat(?:ur)?|sun)(?:day)?,? )?"
_TIME: Final = re.compile(_CLOCK, re.ASCII)
_DATES: Final = [
    re.compile(rf"{_WEEKDAY}{date}(?:(?:t|:|,? +){_CLOCK}{_ZONE_NAME})?", re.ASCII)
    for date in (
        r"(?P<year>\d{4})[-/.](?P<month>\d\d?)[-/.](?P<day>\d\d?)",
        r"(?P<first>\d\d?)[-/.] ?(?P<second>\d\d?)[-/.] ?(?P<year>\d{4})",
        r"(?P<first>\d\d?)(?P<gap>[-/])(?P<second>\d\d?)(?P=gap)(?P<year>\d\d)",
        r"(?P<first>\d\d)\.(?P<second>\d\d)\.(?P<year>\d\d)",  # 1.2.10 is a version.
        r"(?P<day>\d\d?)\.?[- /]?(?P<month>[a-z]{3,9})\.?,?[- /]?(?P<year>\d{4}|\d\d)",
        r"(?P<month>[a-z]{3,9})\.? +(?P<day>\d\d?),? (?P<year>\d{4})",
        r"(?P<year>(?:19|20)\d\d)(?P<month>\d\d)(?P<day>\d\d)",
    )
] + [
    re.compile(whole, re.ASCII)
    for whole in (
        rf"{_WEEKDAY}(?P<month>[a-z]{{3}}) +(?P<day>\d\d?) {_CLOCK} (?P<year>\d{{4}})",  # ctime
        r"(?P<year>\d{4})(?P<month>\d\d)(?P<day>\d\d)t(?P<hour>\d\d)(?P<rest>\d{4})(?P<half>)"
        r"(?:(?P<utc>z)|(?P<offset>[-+]\d{4}))?",
    )
]
_FIRST_SHORT_YEAR: Final = 1969
"""As in POSIX and `strptime`: 69 is 1969, and 68 is 2068."""
_NANOSECONDS: Final = re.compile(r"[.,]\d{6}0*[1-9]")
_NOT_FINITE: Final = re.compile(r"([-+]?)(nan|inf|infinity)", re.IGNORECASE | re.ASCII)
_DURATION: Final = re.compile(
    r"(?:(-?\d{1,8}) days?,? ?)?(?:([-+]?)(\d{1,9}):([0-5]\d):([0-5]\d)(?:\.(\d{1,6})0*)?)?",
    re.ASCII,
)


class PlainForm(NamedTuple):
    """A regular expression for texts that need no parser: quotes and one replacement make them JSON.

    The pattern means the same in Python and in RE2.
    """

    pattern: str
    quote: str = ""
    change: tuple[str, str] | None = None


_INT: Final = "-?[1-9][0-9]{0,14}|0"
_DAY: Final = (
    "[1-9][0-9]{3}-(?:(?:0[1-9]|1[0-2])-(?:0[1-9]|1[0-9]|2[0-8])"
    "|(?:0[13-9]|1[0-2])-(?:29|30)|(?:0[13578]|1[02])-31)"
)
_SECOND: Final = r"(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:\.[0-9]{1,6})?"
_ZONE: Final = "(?:Z|[-+](?:0[0-9]|1[0-4]):[0-5][0-9])"
NO_FORM: Final = PlainForm(r"[^\s\S]")
PLAIN: Final = {
    "text": PlainForm(r"""[^'"\\\x00-\x1f][^"\\\x00-\x1f]*""", '"'),  # ' may guard a formula.
    "bool": PlainForm("true|false"),
    "int": PlainForm(_INT),
    "uuid": PlainForm("[-0-9a-fA-F]{32,36}", '"'),
    "date": PlainForm(_DAY, '"'),
    "time": PlainForm(_SECOND, '"'),
    "datetime": PlainForm(f"{_DAY}[T ]{_SECOND}{_ZONE}?", '"', (" ", "T")),
    "aware": PlainForm(f"{_DAY}[T ]{_SECOND}{_ZONE}", '"', (" ", "T")),
}


def plain_number(marks: str, *, with_three_places: bool) -> PlainForm:
    """Numbers with one of these decimal marks. With three places, a mark may group thousands instead."""
    fraction = "[0-9]+" if with_three_places else "(?:[0-9][0-9]?|[0-9]{4,})"
    pattern = f"-?(?:0(?:[{marks}][0-9]+)?|[1-9][0-9]{{0,14}}(?:[{marks}]{fraction})?)"
    return PlainForm(pattern, change=(",", ".") if "," in marks else None)


def number_readings(cell: str) -> dict[str, str]:
    """The cell as a JSON number, by decimal mark. It has all the digits of the cell."""
    sign, text = _unsigned(_plain(cell))
    readings = {}
    for mark, pattern in _NUMBERS.items():
        if (found := pattern.fullmatch(text)) and (found["whole"] or found["fraction"]):
            whole = _NOT_DIGIT.sub("", found["whole"]).lstrip("0") or "0"
            fraction = f".{found['fraction']}" if found["fraction"] else ""
            readings[mark] = f"{sign}{whole}{fraction}{found['exponent'] or ''}"
    return {ANY: readings["."]} if readings.get(".", 0) == readings.get(",") else readings


def date_readings(cell: str) -> dict[str, datetime]:
    """The cell as a date with its time of day, by the order of day and month."""
    if (found := _date_match(cell)) is None:
        return {}
    year = _year(found["year"])
    if "first" in found.re.groupindex:
        first = int(found["first"])
        second = int(found["second"])
        orders = {DAY_FIRST: (year, second, first), MONTH_FIRST: (year, first, second)}
        if "gap" in found.re.groupindex and len(found["first"]) == 2:
            orders[YEAR_FIRST] = _year(found["first"]), second, int(found["year"])
        if len(set(orders.values())) == 1:
            orders = {ANY: orders[DAY_FIRST]}
    else:
        month = int(found["month"]) if found["month"].isdigit() else _MONTHS.get(found["month"], 0)
        orders = {ANY: (year, month, int(found["day"]))}
    readings = {}
    for order, parts in orders.items():
        with suppress(ValueError):
            day = datetime(*parts)
            readings[order] = datetime.combine(day, _clock(found)) if found["hour"] else day
    return readings


def has_short_year(cell: str) -> bool:
    """Whether it is a date without its century."""
    return (found := _date_match(cell)) is not None and len(found["year"]) == 2


def has_nanoseconds(cell: str) -> bool:
    """Whether a time has digits beyond microseconds, which its readings lack."""
    return _NANOSECONDS.search(cell) is not None


def has_clock(cell: str) -> bool:
    """Whether it is a date with a time of day."""
    return (found := _date_match(cell)) is not None and found["hour"] is not None


def not_finite(cell: str) -> str | None:
    """NaN or an infinity, as flowlog spells it in JSON."""
    if (found := _NOT_FINITE.fullmatch(cell.strip())) is None:
        return None
    return "NaN" if found[2].lower() == "nan" else f"{found[1].strip('+')}Infinity"


def duration_of(cell: str) -> timedelta | None:
    """A duration as Python, pandas and PostgreSQL print it: `2 days, 1:30:00`."""
    if not (text := cell.strip()) or (found := _DURATION.fullmatch(text)) is None:
        return None
    days, sign, hours, minutes, seconds, fraction = found.groups("0")
    whole_s = (int(hours) * 60 + int(minutes)) * 60 + int(seconds)
    clock = timedelta(seconds=whole_s, microseconds=int(fraction.ljust(6, "0")))
    return timedelta(int(days)) + (-clock if sign == "-" else clock)


def time_of(cell: str) -> time:
    """The cell as a time of day. Raises ValueError unless it is one."""
    if found := _TIME.fullmatch(_plain(cell).lower()):
        return _clock(found)
    raise ValueError("is not a time of day")


def boolean_of(cell: str) -> bool:
    """The cell as a truth value. Raises ValueError unless it is one."""
    if (found := _BOOLEANS.get(cell.strip().lower())) is None:
        raise ValueError("is not true or false")
    return found


def int_of(number: str) -> int:
    """A JSON number as an int. Raises ValueError unless it is whole and has all its digits."""
    if "e" in number.lower():
        raise ValueError("has an exponent, so a spreadsheet may have cut off digits")
    whole, _, fraction = number.partition(".")
    if fraction.strip("0"):
        raise ValueError("is not a whole number")
    return int(whole)


def float_of(number: str) -> float:
    """A JSON number as a float.

    Raises ValueError if the JSON number is too large, or a whole one that would be rounded.
    """
    value = float(number)
    if abs(value) >= 2**53 and Decimal(repr(value)) != Decimal(number) != Decimal(value):
        raise ValueError("does not fit a float; declare the field as int, Decimal or str")
    return value


@lru_cache(1)
def _date_match(cell: str) -> re.Match[str] | None:
    text = _plain(cell).lower()
    return next(filter(None, (pattern.fullmatch(text) for pattern in _DATES)), None)


def _year(digits: str) -> int:
    if len(digits) > 2:
        return int(digits)
    return _FIRST_SHORT_YEAR + (int(digits) - _FIRST_SHORT_YEAR) % 100


def _plain(cell: str) -> str:
    """The cell with ASCII in place of wide digits, no-break spaces and the minus sign."""
    if not cell.isascii() and not any(unicodedata.category(char) == "No" for char in cell):  # 10²
        cell = unicodedata.normalize("NFKC", cell).replace("\u2212", "-")
    return cell.strip()


def _unsigned(text: str) -> tuple[str, str]:
    """The sign and the rest. Accountants write -5 as (5) or 5-."""
    if text.startswith("(") and text.endswith(")"):
        return "-", text[1:-1]
    if text.startswith("-"):
        return "-", text[1:]
    return ("-", text[:-1]) if text.endswith("-") else ("", text.removeprefix("+"))


def _clock(found: re.Match[str]) -> time:
    hour = int(found["hour"])
    zone = "Z" if found["utc"] else found["offset"] or ""
    if found["half"]:
        if not 1 <= hour <= 12:
            raise ValueError("is not a time of day")
        hour = hour % 12 + (12 if found["half"] == "pm" else 0)
    if hour > 23:  # Python would read 24:00 as the start of the same day.
        raise ValueError("is not a time of day")
    return time.fromisoformat(f"{hour:02}{found['rest'].replace(':', '')}{zone}")
