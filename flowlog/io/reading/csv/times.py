"""CSV reader: converts a column of times such as `3/25/2026 1:05 PM` to ISO 8601 quickly.

It parses each distinct day and hour once: a column has many times, but few days and hours.

A cell stays as it is unless all its parts are valid, so the parser still judges the rest.
"""

from __future__ import annotations

from datetime import datetime, time
from functools import lru_cache
from typing import Final
from zoneinfo import ZoneInfo

import msgspec

from flowlog.schema import spellings
from flowlog.schema.text_reading import TextReader, TwoMeaningsError

from .text_columns import Part, TextColumn

IN_PARTS: Final = (
    r"(?P<day>[ -9A-Za-z]*?[0-9])(?:T|:|,? +)(?P<hour>[0-9][0-9]?)"
    r"(?P<rest>:[0-5][0-9](?::[0-5][0-9](?:\.[0-9]{1,6})?)?)(?P<end>(?:[ +A-Za-z-][ -:A-Za-z]*)?)"
)
_WHOLE_SECONDS: Final = r":[0-9][0-9]:[0-9][0-9]"
_HOUR: Final = "hour", "end"


def without_clocks(cells: TextColumn, unless: str = spellings.NO_FORM.pattern) -> TextColumn:
    """Move each time to midnight, which has the same type and fits the same orders of day and month."""
    return cells.rewritten(IN_PARTS, [Part(("day",), _valid_day), Part(_HOUR, _midnight)], unless)


class IsoTimes:
    """A converter of one column's times to ISO 8601, as `TextReader.moment` reads them."""

    def __init__(self, reader: TextReader, zone: ZoneInfo | None) -> None:
        self._reader = reader
        self._zone = zone
        remembered = lru_cache(spellings.REMEMBERED_TEXTS)
        self._day = remembered(self._read_day)
        self._parts = [
            Part(("day",), self._day),
            Part(_HOUR, remembered(self._hour)),
            Part(("rest",), _minutes_and_seconds, unless=_WHOLE_SECONDS),
            Part(("day",), remembered(self._day_offset)) if zone else Part(_HOUR, _own_offset),
        ]

    def rewritten(self, cells: TextColumn, unless: str) -> TextColumn:
        return cells.rewritten(IN_PARTS, self._parts, unless)

    def _read_day(self, text: str) -> str | None:
        try:
            return self._reader.day(text).isoformat()
        except ValueError, TwoMeaningsError:
            return None

    def _hour(self, text: str) -> str | None:
        clock = _clock(text)
        return None if clock is None or (self._zone and clock.tzinfo) else f"T{clock.hour:02}"

    def _day_offset(self, text: str) -> str | None:
        """The zone's offset on a day. None on a day on which the clocks change."""
        if (day := self._day(text)) is None:
            return None
        start = datetime.fromisoformat(day).replace(tzinfo=self._zone)
        end = start.replace(hour=23, minute=59, second=59, fold=1)
        return _offset(start) if start.utcoffset() == end.utcoffset() else None


@lru_cache(1024)
def _clock(hour_and_end: str) -> time | None:
    end = hour_and_end.lstrip("0123456789")
    try:
        return spellings.time_of(f"{hour_and_end.removesuffix(end)}:00{end}")
    except ValueError:
        return None


@lru_cache(spellings.REMEMBERED_TEXTS)
def _valid_day(text: str) -> str | None:
    return text if spellings.date_readings(text) else None


def _midnight(hour_and_end: str) -> str | None:
    if (clock := _clock(hour_and_end)) is None:
        return None
    return " 0:00Z" if clock.tzinfo else " 0:00"


def _minutes_and_seconds(text: str) -> str:
    return time.fromisoformat(f"00{text}").isoformat()[2:]


def _own_offset(hour_and_end: str) -> str | None:
    clock = _clock(hour_and_end)
    return None if clock is None else _offset(datetime.combine(datetime.min, clock))


def _offset(moment: datetime) -> str:
    """The offset as JSON spells it, for a time without a fraction of a second."""
    text: str = msgspec.to_builtins(moment)
    return text[len("2026-03-25T13:05:00") :]
