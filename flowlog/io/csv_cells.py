"""Numbers, dates and truth values as people spell them in a cell.

A cell has a reading for each convention that it fits: `1,234` has two, and `1,5` has one. Which
convention a column follows is for `csv_columns` to say.
"""

from __future__ import annotations

import re
import unicodedata
from contextlib import suppress
from datetime import datetime, time
from decimal import Decimal
from typing import Final

MISSING: Final = frozenset({"", "NA", "N/A", "n/a", "#N/A", "NULL", "null", "None", "\\N"})
"""What stands for no value, except in a column of text."""
DAY_FIRST: Final = "day-first"
MONTH_FIRST: Final = "month-first"
ANY: Final = ""
"""The convention of a cell that reads the same in all of them."""

_NUMBERS: Final = {
    mark: re.compile(
        rf"(?P<whole>\d*|[1-9]\d{{0,2}}(?P<gap>[{other} '\u2019])(?:\d{{3}}(?P=gap))*\d{{3}}"
        rf"|[1-9]\d?(?:[{other}]\d\d)+[{other}]\d{{3}})"  # as in India: 12,34,567
        rf"(?:[{mark}](?P<fraction>\d+))?(?P<exponent>[eE][-+]?\d{{1,3}})?",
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
    r" ?(?P<zone>z|utc|gmt|[-+]\d\d(?::?\d\d)?)?"
)
_TIME: Final = re.compile(_CLOCK, re.ASCII)
_DATES: Final = [
    re.compile(rf"{date}(?:(?:t|,? +){_CLOCK})?", re.ASCII)
    for date in (
        r"(?P<year>\d{4})[-/.](?P<month>\d\d?)[-/.](?P<day>\d\d?)",
        r"(?P<first>\d\d?)[-/.] ?(?P<second>\d\d?)[-/.] ?(?P<year>\d{4})",
        r"(?P<day>\d\d?)\.?[- /]?(?P<month>[a-z]{3,9})\.?,?[- /]?(?P<year>\d{4})",
        r"(?P<month>[a-z]{3,9})\.? (?P<day>\d\d?),? (?P<year>\d{4})",
        r"(?P<year>(?:19|20)\d\d)(?P<month>\d\d)(?P<day>\d\d)",
    )
]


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
    text = _plain(cell).lower()
    found = next(filter(None, (pattern.fullmatch(text) for pattern in _DATES)), None)
    if found is None:
        return {}
    if "first" in found.re.groupindex:
        first, second = int(found["first"]), int(found["second"])
        orders = {DAY_FIRST: (second, first), MONTH_FIRST: (first, second)}
        if first == second:
            orders = {ANY: (first, first)}
    else:
        month = found["month"]
        orders = {
            ANY: (int(month) if month.isdigit() else _MONTHS.get(month, 0), int(found["day"]))
        }
    readings = {}
    for order, month_and_day in orders.items():
        with suppress(ValueError):
            day = datetime(int(found["year"]), *month_and_day)
            readings[order] = datetime.combine(day, _clock(found)) if found["hour"] else day
    return readings


def time_of(cell: str) -> time:
    """Raises ValueError unless it is a time of day."""
    if found := _TIME.fullmatch(_plain(cell).lower()):
        return _clock(found)
    raise ValueError("is not a time of day")


def boolean_of(cell: str) -> bool:
    """Raises ValueError unless it is a truth value."""
    if (found := _BOOLEANS.get(cell.strip().lower())) is None:
        raise ValueError("is not true or false")
    return found


def int_of(number: str) -> int:
    """Raises ValueError unless the JSON number is a whole one with all its digits."""
    if "e" in number.lower():
        raise ValueError("has an exponent, so a spreadsheet may have cut off digits")
    whole, _, fraction = number.partition(".")
    if fraction.strip("0"):
        raise ValueError("is not a whole number")
    return int(whole)


def float_of(number: str) -> float:
    """Raises ValueError if the JSON number is too large, or a whole one that would be rounded."""
    value = float(number)
    if abs(value) >= 2**53 and Decimal(repr(value)) != Decimal(number) != Decimal(value):
        raise ValueError("does not fit a float; declare the field as int, Decimal or str")
    return value


def _plain(cell: str) -> str:
    """With ASCII in place of wide digits, no-break spaces and the minus sign."""
    if not cell.isascii() and not any(unicodedata.category(one) == "No" for one in cell):  # 10²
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
    hour, zone = int(found["hour"]), found["zone"] or ""
    if found["half"]:
        if not 1 <= hour <= 12:
            raise ValueError("is not a time of day")
        hour = hour % 12 + (12 if found["half"] == "pm" else 0)
    return time.fromisoformat(f"{hour:02}:{found['rest']}{'Z' if zone.isalpha() else zone}")
