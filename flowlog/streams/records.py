"""The small values that user functions take and give: `fl.rec`, `fl.Tombstone`, `fl.Windowed`.

It also converts the timestamps that users give to milliseconds since 1970.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cache
from typing import Any, Final, Generic, TypeVar

from flowlog.streams.time_units import (
    MODERN_MS,
    UNIT_CHOICES,
    GivenBy,
    TimeUnit,
    is_number,
    likely_unit,
    number_to_ms,
    parse_iso,
    time_text,
    unit_advice,
)

log: Final = logging.getLogger("flowlog.streams")


Headers = Sequence[tuple[str, bytes | None]]


class Unset:
    """The type of the "not given" sentinel; None is a valid value."""

    def __reduce__(self) -> str:
        """Stay a singleton in an app that is pickled."""
        return "UNSET"


UNSET: Final = Unset()
_KEEP: Final[Any] = UNSET


class Tombstone:
    """The marker that a function returns in place of a value, to delete the key.

    Written as a null value.
    """


Key = TypeVar("Key")
Value_co = TypeVar("Value_co", covariant=True)


class Rec(Generic[Key, Value_co]):  # noqa: UP046 - type checkers would infer that it is invariant
    """A value together with the key, timestamp or headers that a function wants to set."""

    __slots__ = ("headers", "key", "timestamp_ms", "value")

    def __init__(
        self, value: Value_co, key: Key, timestamp_ms: int | None, headers: Headers | None
    ) -> None:
        self.value = value
        self.key = key
        self.timestamp_ms = timestamp_ms
        self.headers = headers


class EncodedRec(Rec[Any, Any]):
    """A source's record, with the bytes to store for its value. They may hold more than the value."""

    __slots__ = ("encoded",)

    def __init__(self, record: Rec[Any, Any], encoded: bytes) -> None:
        super().__init__(record.value, record.key, record.timestamp_ms, record.headers)
        self.encoded = encoded


def rec[V, K](
    value: V,
    *,
    key: K = _KEEP,
    timestamp: int | datetime | None = None,
    headers: Headers | None = None,
) -> Rec[K, V]:
    """An output record; omitted fields keep the input record's values.

    A function that sets keys says so in its annotation: `-> fl.Rec[str, Order]`.
    """
    return Rec(value, key, None if timestamp is None else timestamp_ms_of(timestamp), headers)


TIMESTAMP_MAX_MS: Final = 253_402_300_799_999
"""The end of the year 9999: a later time is a mistake, such as a timestamp in microseconds."""


def refuse_timestamp(timestamp_ms: int, *, given_by: GivenBy = "either") -> None:
    """Reject a timestamp that is out of range, or in another unit.

    Raises:
        ValueError: always.
    """
    if timestamp_ms < 0:
        raise ValueError(f"{time_text(timestamp_ms)} is before 1970, where timestamps begin")
    problem = f"{timestamp_ms} is not a timestamp in ms since 1970"
    raise ValueError(_with_advice(problem, timestamp_ms, given_by))


def _with_advice(problem: str, value: object, given_by: GivenBy) -> str:
    return f"{problem}; {advice}" if (advice := unit_advice(value, given_by=given_by)) else problem


def timestamp_ms_of(value: int | datetime) -> int:
    """Convert to milliseconds since 1970; an int is returned unchanged.

    Raises:
        TypeError: neither an int nor a datetime.
    """
    if isinstance(value, int):
        return value
    if isinstance(value, datetime):
        return (
            round(value.timestamp() * 1e6) // 1000
        )  # Rounding up could cross into the next window.
    problem = f"a timestamp is an int (ms) or a datetime, not {type(value).__name__}"
    raise TypeError(_with_advice(problem, value, "code"))


def event_time_ms_of(value: int | datetime | str) -> int:
    """Like `timestamp_ms_of`, for what `ts=` has read, which may also be ISO 8601 text.

    It warns once of a time without a zone.

    Raises:
        TypeError, ValueError: it is no time, or a number that needs `ts_unit=`.
    """
    if isinstance(value, int):
        return value
    moment = value if isinstance(value, datetime) else _moment_in(value)
    if moment.tzinfo is None:
        _warn_of_local_time(is_text=moment is not value)
    return timestamp_ms_of(moment)


def time_ms_in_unit(unit: TimeUnit, value: Any) -> int:
    """Like `event_time_ms_of`, for a topic with `ts_unit=`. Only numbers and their digits have a unit.

    Raises:
        TypeError, ValueError: it is no time, or is far from these years and near them in another unit.
    """
    if type(value) is not int and not is_number(value):
        # A bool would pass for an int of milliseconds.
        return event_time_ms_of(_moment_in(value) if isinstance(value, bool) else value)
    time_ms = number_to_ms(value, unit)
    if time_ms > TIMESTAMP_MAX_MS or (time_ms < MODERN_MS and likely_unit(value)):
        problem = f'ts= has read {value!r:.80}, which does not fit ts_unit="{unit}"'
        raise ValueError(_with_advice(problem, value, "ts"))
    return time_ms


def _moment_in(value: object) -> datetime:
    """The time in ISO 8601 text. For anything else it raises, and says what `ts=` needs."""
    if isinstance(value, str) and (moment := parse_iso(value)) is not None:
        return moment
    error = ValueError if isinstance(value, str) else TypeError
    if is_number(value):
        advice = unit_advice(value, given_by="ts") or f"pass {UNIT_CHOICES} with ts="
        raise error(f"ts= has read {value!r:.80}, a number without a unit; {advice}")
    raise error(
        f"ts= has read {value!r:.80}, which is not a datetime, a number, or ISO 8601 text such as"
        " 2026-01-05T12:00:00Z; for another form, pass a function that returns one of these as ts="
    )


def utc_time_ms_of(value: int | datetime | str) -> int:
    """Like `event_time_ms_of`, for a time that SQL reads too. There a time without a zone is in UTC.

    Raises:
        ValueError: it has no zone, and this machine's local time is another.
    """
    if isinstance(value, int):
        return value
    moment = value if isinstance(value, datetime) else _moment_in(value)
    time_ms = event_time_ms_of(moment)
    if moment.tzinfo is None and time_ms != timestamp_ms_of(moment.replace(tzinfo=UTC)):
        raise ValueError(
            f"the event time {value} has no zone, so ts= takes it for local time, and a view with"
            " grace= for UTC: send times with a zone, or run the workers with TZ=UTC"
        )
    return time_ms


@cache
def _warn_of_local_time(*, is_text: bool) -> None:
    log.warning(
        "ts= has read %s without a time zone, and takes it for this machine's local time"
        " (%s). If the producer meant another zone, records fall into the wrong windows; send times"
        " with a zone, or add it, as in ts=lambda value: %s."
        " An app that has windows needs a reset if that changes the times",
        "text" if is_text else "a datetime",
        datetime.now().astimezone().tzname(),
        'value["at"] + "Z"' if is_text else "value.at.replace(tzinfo=UTC)",
    )


@dataclass(frozen=True, init=False)
class Windowed[K]:
    """A key together with its window, in milliseconds since 1970.

    `end` is exclusive, but inclusive for sessions and sliding windows. It is None where the reader
    does not know the window's size.
    """

    key: K
    start: int
    end: int | None = None

    def __init__(self, key: K, start: int, end: int | None = None) -> None:
        """Twice as fast as the generated one, which has to get around `frozen`."""
        fields = self.__dict__
        fields["key"] = key
        fields["start"] = start
        fields["end"] = end
