"""`strptime` in SQL views, which parses times as DuckDB does.

Python's own depends on the locale, and accepts other text.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from .errors import SqlLimitError, SqlValueError, UnsupportedSqlError
from .operators import fixed
from .sql_types import SqlType
from .times import MONTH_NAMES
from .tree import Expr, Function

_MONTHS: Final = [name[:3].lower() for name in MONTH_NAMES]
_FIELDS: Final = {
    "Y": ("year", r"\d{1,4}+"),
    "y": ("year", r"\d{1,2}+"),
    "m": ("month", r"\d{1,2}+"),
    "b": ("month", f"(?i:{'|'.join(_MONTHS)})"),
    "B": ("month", f"(?i:{'|'.join(MONTH_NAMES)})"),
    "d": ("day", r"\d{1,2}+"),
    "H": ("hour", r"\d{1,2}+"),
    "I": ("hour", r"\d{1,2}+"),
    "p": ("half of the day", "(?i:am|pm)"),
    "M": ("minute", r"\d{1,2}+"),
    "S": ("second", r"\d{1,2}+"),
    "g": ("fraction", r"\d{1,3}+"),
    "f": ("fraction", r"\d{1,6}+"),
    "z": ("offset", r"[+-]\d\d(?::?\d\d)?+"),
}
"""By its letter, what a field means and the text that it takes."""
_SPECIAL: Final = re.compile(r"\s*(-?infinity|epoch)", re.IGNORECASE)


def strptime(name: str, args: Sequence[Expr]) -> Expr | None:
    """The rule for `strptime` and `try_strptime`."""
    if any(arg.type.kind != "varchar" for arg in args):
        return None
    layout = fixed(args[1], "the format")
    or_null = name == "try_strptime"
    pieces = re.split(r"%-?(.?)", layout)
    parse = _parser(layout, pieces, or_null=or_null)
    function = Function(name, "{k}({0})", bound=parse, nulls="maybe" if or_null else "any")
    return function.of(args, SqlType("timestamptz" if "z" in pieces[1::2] else "timestamp"))


def _parser(layout: str, pieces: list[str], *, or_null: bool) -> Callable[[str], datetime | None]:
    letters = pieces[1::2]
    if unknown := [letter for letter in letters if letter not in _FIELDS]:
        known = " ".join(f"%{letter}" for letter in _FIELDS)
        raise UnsupportedSqlError(
            f"views cannot read the format %{unknown[0]}", hint=f"use {known}"
        )
    if len({_FIELDS[letter][0] for letter in letters}) < len(letters):
        raise UnsupportedSqlError(f"{layout!r} has a part of the time twice", hint="leave one out")
    texts = [
        r"\s++".join(map(re.escape, re.split(r"\s+", piece, flags=re.ASCII)))
        for piece in pieces[::2]
    ]
    fields = [f"(?P<{letter}>{_FIELDS[letter][1]})" for letter in letters]
    body = "".join(text + field for text, field in zip(texts, [*fields, ""], strict=True))
    pattern = re.compile(rf"\s*+{body}\s*", re.ASCII)

    def parse(text: str) -> datetime | None:
        match = pattern.fullmatch(text)
        if match and (moment := _moment(match.groupdict())):
            return moment
        if _SPECIAL.match(text) or (not match and "z" in letters and pattern.match(text)):
            raise SqlLimitError(f"views cannot read the time {text!r:.80}")
        if or_null:
            return None
        raise SqlValueError(f"{text!r:.80} is not like {layout!r}", hint="try_strptime gives NULL")

    return parse


def _moment(texts: dict[str, str]) -> datetime | None:
    """The time that these fields give, by their format letters; None if there is no such time."""
    given = {letter: int(text) for letter, text in texts.items() if text.isdigit()}
    year = given.get("Y", 1900)
    month = given.get("m", 1)
    if not year:
        raise SqlLimitError("views have no year 0")
    if "y" in given:
        year = given["y"] + (1900 if given["y"] >= 69 else 2000)
    if name := texts.get("b") or texts.get("B"):
        month = _MONTHS.index(name[:3].lower()) + 1
    hour = given.get("H", given.get("I", 0))
    if not 1 <= given.get("I", 1) <= 12 or ("p" in texts and hour > 12):
        return None
    if "p" in texts:
        hour = hour % 12 + 12 * (texts["p"].lower() == "pm")
    micros = int(texts.get("f", texts.get("g", "")).ljust(6, "0"))
    try:
        day = given.get("d", 1)
        minute = given.get("M", 0)
        second = given.get("S", 0)
        moment = datetime(year, month, day, hour, minute, second, micros)
    except ValueError:
        return None
    if (zone := texts.get("z")) is None:
        return moment
    offset = timedelta(hours=int(zone[1:3]), minutes=int(zone[3:].lstrip(":") or 0))
    return moment.replace(tzinfo=UTC) + (offset if zone[0] == "-" else -offset)
