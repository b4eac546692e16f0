"""Parses the cells of one text column, as in a CSV file, as numbers, dates or times.

The user's options or the column's other cells decide what an ambiguous cell such as `1,234` means.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Mapping, Set
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from typing import Final, Literal
from zoneinfo import ZoneInfo

from flowlog.errors import ConfigError

from . import spellings
from .spellings import ANY, DATE_ORDERS

Option = Literal["decimal", "dates"]
CLOCK_CHANGES: Final = {
    "ambiguous": ("first", "second"),
    "nonexistent": ("shift_forward", "shift_backward"),
}
"""The options for times that a change of the clocks repeats or skips, with their values."""


class TwoMeaningsError(Exception):
    """The error raised when a text has several meanings, and only an option can say which holds.

    The message continues a sentence about the text.
    """

    def __init__(self, message: str, hint: str) -> None:
        super().__init__(message)
        self.hint = hint


@dataclass(frozen=True, slots=True, kw_only=True)
class Conventions:
    """The user's options for reading numbers and dates. None is found out from the data.

    tz: the time zone of times without one. If None, they stay without.
    ambiguous, nonexistent: see `CLOCK_CHANGES`. If None, such a time is an error.
    as_flags: messages spell an option as on the command line.
    """

    decimal: str | None = None
    dates: str | None = None
    tz: ZoneInfo | None = None
    ambiguous: str | None = None
    nonexistent: str | None = None
    as_flags: bool = False

    def __post_init__(self) -> None:
        if self.decimal not in (None, ".", ","):
            raise ConfigError(f"{self.decimal!r} is not a decimal mark", hint='give "." or ","')
        if self.dates not in (None, *DATE_ORDERS) and not self.date_format:
            raise ConfigError(
                f"{self.dates!r} does not say how dates are written",
                hint=f"give {', '.join(DATE_ORDERS)}, or a format such as %d/%m/%y",
            )
        for name, values in CLOCK_CHANGES.items():
            if (given := getattr(self, name)) not in (None, *values):
                raise ConfigError(
                    f"{name} is {given!r}", hint=f"give {self.spelled(name, *values)}"
                )
            if given and self.tz is None:
                raise ConfigError(
                    f"{self.spelled(name, given)} needs a time zone",
                    hint=f"give it, as in {self.spelled('tz', 'America/New_York')}",
                )

    @property
    def date_format(self) -> str | None:
        """`dates`, if it is a format for `strptime`."""
        return self.dates if self.dates and "%" in self.dates else None

    def spelled(self, name: str, *values: object) -> str:
        """An option with each of the values, as the user would write it."""
        start = f"--{name.replace('_', '-')} " if self.as_flags else f"{name}="
        return " or ".join(f"{start}{value!r}" for value in values)


class TextReader:
    """A parser of one column's texts as numbers, dates or times.

    Its methods raise `TwoMeaningsError`, or a ValueError that continues a sentence about the text.
    """

    def __init__(
        self,
        conventions: Conventions,
        fitting: Callable[[Option], Set[str]],
        *,
        prefers_point: bool = False,
    ) -> None:
        """
        Args:
            fitting: the decimal marks or the orders of dates that fit all texts of the column.
            prefers_point: `1.234` has a decimal point unless the column shows otherwise.
        """
        self._conventions = conventions
        self._fitting = fitting
        self._prefers_point = prefers_point
        self.mark = conventions.decimal
        """The decimal mark of a text such as `1.234`, once it is known."""
        self.short_year: str | None = None
        """The first date whose century was assumed."""

    def number(self, text: str) -> str:
        """The text as a JSON number with all its digits."""
        readings = spellings.number_readings(text)
        mark = self._conventions.decimal
        if mark is None and len(readings) > 1:
            fitting = self._fitting("decimal")
            if self._prefers_point and len(fitting) > 1 and "," not in text:
                fitting = {"."}
            self.mark = mark = self._choice(readings, fitting, "decimal")
        return self._reading(readings, mark, "a number", "decimal")

    def day(self, text: str) -> date:
        moment = self._as_written(text)
        if moment.time() != time():
            raise ValueError("has a time of day")
        return moment.date()

    def moment(self, text: str) -> datetime:
        moment = self._as_written(text)
        zone = self._conventions.tz
        if zone is None or moment.tzinfo is not None:
            return moment
        first, second = (moment.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
        if first.utcoffset() == second.utcoffset():
            return first
        is_repeated = first.timestamp() < second.timestamp()
        name = "ambiguous" if is_repeated else "nonexistent"
        if (choice := getattr(self._conventions, name)) is None:
            raise ValueError(
                f"{'occurs twice' if is_repeated else 'does not occur'} in {zone}, as the clocks"
                f" change; give {self._conventions.spelled(name, *CLOCK_CHANGES[name])}"
            )
        if is_repeated:
            return first if choice == "first" else second
        return _edge_of_gap(second, first, is_end=choice == "shift_forward")

    def _as_written(self, text: str) -> datetime:
        order = self._conventions.dates
        if form := self._conventions.date_format:
            with suppress(ValueError):
                return datetime.strptime(text.strip(), form)
            order = None
        readings = spellings.date_readings(text)
        is_short = spellings.has_short_year(text)
        if form and is_short:
            raise ValueError(f"is not a date with {self._conventions.spelled('dates', form)}")
        if not readings and self._conventions.dates is None:
            example = self._conventions.spelled("dates", "%d%m%y")
            raise ValueError(f"is not a date; for other forms give a format, as in {example}")
        if order is None and len(readings) > 1:
            days = {convention: at.date() for convention, at in readings.items()}
            try:
                order = self._choice(days, self._fitting("dates"), "dates")
            except TwoMeaningsError as error:
                if not is_short:
                    raise
                raise ValueError(f"{error}; {error.hint}") from None  # It may be no date at all.
        if is_short:
            self.short_year = self.short_year or text
        return self._reading(readings, order, "a date", "dates")

    def _choice(self, readings: Mapping[str, object], fitting: Set[str], option: Option) -> str:
        left = [convention for convention in readings if convention in fitting]
        if len({readings[convention] for convention in left}) == 1:
            return left[0]
        raise TwoMeaningsError(
            f"may be {' or '.join(dict.fromkeys(map(str, readings.values())))}, and the column"
            f" {'does not show which' if left else 'has both forms'}",
            f"give {self._conventions.spelled(option, *readings)}",
        )

    def _reading[T](
        self, readings: dict[str, T], convention: str | None, what: str, option: str
    ) -> T:
        for own, reading in readings.items():
            if convention is None or own in (ANY, convention):
                return reading
        given = f" with {self._conventions.spelled(option, convention)}" if readings else ""
        raise ValueError(f"is not {what}{given}")


def _edge_of_gap(before: datetime, after: datetime, *, is_end: bool) -> datetime:
    """The first time after the clocks have jumped between these instants, or the last one before."""
    zone = before.tzinfo
    seconds = range(int(before.timestamp()) - 1, int(after.timestamp()) + 2)
    offset = datetime.fromtimestamp(seconds[-1], zone).utcoffset()
    at = bisect_left(
        seconds, True, key=lambda s: datetime.fromtimestamp(s, zone).utcoffset() == offset
    )
    if is_end:
        return datetime.fromtimestamp(seconds[at], zone)
    return datetime.fromtimestamp(seconds[at] - 1, zone) + timedelta(microseconds=999_999)
