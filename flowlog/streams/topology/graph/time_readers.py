"""Turns `ts=` and `ts_unit=` into a *reader*: a function from a value to its event time in ms.

Fast paths read the field themselves, and the app's definition notes it, so a reader also tells what
it was made from.
"""

from __future__ import annotations

import reprlib
import typing
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import repeat
from operator import attrgetter, floordiv, sub
from typing import Any, Final

from flowlog.errors import ConfigError
from flowlog.schema.type_hints import type_hints
from flowlog.streams.records import event_time_ms_of, time_ms_in_unit, utc_time_ms_of
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import is_dict, type_name
from flowlog.streams.time_units import UNIT_CHOICES, UNIT_NS, TimeUnit

TimestampOf = Callable[[Any], int]

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_NO_FIELDS: Final = (str, bytes, int, float, list, tuple)


def timestamp_reader(
    ts: str | Callable[[Any], Any] | None, value_type: Any, unit: TimeUnit | None = None
) -> TimestampOf | None:
    """Turn `ts=` and `ts_unit=` into a function from a value to its timestamp in milliseconds.

    Raises:
        ConfigError: the type has no such field, or the unit does not fit.
    """
    if unit not in (None, *UNIT_NS):
        raise ConfigError(f"ts_unit={unit!r} is not a unit of time", hint=f"write {UNIT_CHOICES}")
    if ts is None:
        if unit is not None:
            raise ConfigError(
                "ts_unit= needs ts=", hint=f'name the field too, as in ts="time", ts_unit="{unit}"'
            )
        return None
    if callable(ts):
        read = ts
        if unit is not None:
            return _in_unit(unit, ts, read)
        return _made_from(ts, lambda value: event_time_ms_of(read(value)))
    if not isinstance(ts, str):
        raise ConfigError(f"ts={ts!r} is not the name of one field, or a function of the value")
    return _field_reader(ts, value_type.type if isinstance(value_type, Serde) else value_type, unit)


def before_all_records(value: Any) -> int:
    """The reader that the compiler gives a topic without `ts=`; see `load_looked_up_files_first`."""
    return 0


def _made_from(ts: str | Callable[[Any], Any], reader: TimestampOf) -> TimestampOf:
    vars(reader)["ts"] = ts
    return reader


def declared_ts(reader: TimestampOf) -> Any:
    """The field or function that a reader was made from; the reader itself if that is unknown."""
    if isinstance(reader, attrgetter):
        return reader.__reduce__()[1][0]
    return getattr(reader, "ts", reader)


def ts_as_written(reader: TimestampOf) -> Any:
    """Like `declared_ts`, but also the name of a dict's entry, which no fast path reads."""
    if isinstance(reader, partial) and reader.func is _time_of_entry:
        return reader.args[0]
    return declared_ts(reader)


def has_unit(reader: TimestampOf | None) -> bool:
    """Whether the reader converts or checks numbers, so that not even an int may bypass it."""
    return hasattr(reader, "unit")


def other_unit(reader: TimestampOf | None) -> TimeUnit | None:
    """The reader's `ts_unit=`; None if its numbers are milliseconds, whether it says so or not."""
    unit: TimeUnit | None = getattr(reader, "unit", None)
    return None if unit == "ms" else unit


def without_local_times(reader: TimestampOf) -> TimestampOf:
    """A reader of the same field that goes by `utc_time_ms_of`. One of numbers, or of a function, stays."""
    field = ts_as_written(reader)
    if isinstance(reader, attrgetter) or has_unit(reader) or not isinstance(field, str):
        return reader
    checked: TimestampOf
    if isinstance(reader, partial):
        checked = partial(_time_of_entry, field, to_ms=utc_time_ms_of)
    else:
        checked = _made_from(field, lambda value: utc_time_ms_of(getattr(value, field)))
    vars(checked)["to_ms"] = utc_time_ms_of
    return checked


def times_ms_of(reader: TimestampOf | None, found: Sequence[Any]) -> list[int]:
    """What a reader makes of its `declared_ts`, for those who read a column of that themselves."""
    with suppress(TypeError):  # Times with a zone need no closer look.
        return list(map(floordiv, map(sub, found, repeat(_EPOCH)), repeat(_MILLISECOND)))
    return list(map(getattr(reader, "to_ms", event_time_ms_of), found))


def _time_of_entry(name: str, value: Any, to_ms: TimestampOf = event_time_ms_of) -> int:
    try:
        time = value[name]
    except KeyError:
        raise ValueError(
            f"the value has no field {name!r} for ts= to read, only {reprlib.repr(list(value))}"
        ) from None
    return to_ms(time)


def _field_reader(field: str, value_type: Any, unit: TimeUnit | None) -> TimestampOf:
    kind = _checked_kind(field, value_type, unit)
    if is_dict(value_type):
        if unit is None:
            return partial(_time_of_entry, field)
        to_ms = partial(time_ms_in_unit, unit)
        reader = partial(_time_of_entry, field, to_ms=to_ms)
        vars(reader).update(to_ms=to_ms, unit=unit)
        return reader
    if kind is int and unit in (None, "ms"):
        return attrgetter(field)  # Its serde gives an int, or refuses the record.
    if unit is not None:
        return _in_unit(unit, field, attrgetter(field))
    return _made_from(field, lambda value: event_time_ms_of(getattr(value, field)))


def _in_unit(
    unit: TimeUnit, ts: str | Callable[[Any], Any], read: Callable[[Any], Any]
) -> TimestampOf:
    reader = _made_from(ts, lambda value: time_ms_in_unit(unit, read(value)))
    vars(reader).update(to_ms=partial(time_ms_in_unit, unit), unit=unit)
    return reader


def _checked_kind(field: str, value_type: Any, unit: TimeUnit | None) -> Any:
    """The field's declared type, if it has one. Raises ConfigError if no value could give a time."""
    try:
        hints = type_hints(value_type)
    except NameError, TypeError:
        hints = {}
    if hints and field not in hints and not hasattr(value_type, field):
        raise ConfigError(
            f"{value_type.__name__} has no field {field!r} to take the time from",
            hint=f"ts= is one of {', '.join(hints)}, or a function of the value",
        )
    if (typing.get_origin(value_type) or value_type) in _NO_FIELDS:
        raise ConfigError(
            f"{type_name(value_type)} has no field {field!r} to take the time from",
            hint="declare a class with that field as value=, or pass a function of the value as ts=",
        )
    kind = hints.get(field)
    if kind is float and unit is None:
        raise ConfigError(
            f"the field {field!r} of {type_name(value_type)} is a float, so ts= needs its unit",
            hint='pass ts_unit="s" for seconds since 1970, or else "ms", "us" or "ns"',
        )
    if kind in (datetime, datetime | None) and unit is not None:
        raise ConfigError(
            f"the field {field!r} of {type_name(value_type)} is a datetime, which has no unit",
            hint="leave ts_unit= out, or declare the field as the int, float or str that is sent",
        )
    return kind
