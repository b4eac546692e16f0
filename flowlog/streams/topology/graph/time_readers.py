"""Turns `ts=` and `ts_unit=` into a *reader*: a function from a value to its event time in ms.

Fast paths read the field themselves, and the app's definition notes it, so a reader also tells what
it was made from.
"""

from __future__ import annotations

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
from flowlog.streams.records import event_time_ms_of, utc_time_ms_of
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import is_dict, type_name

TimestampOf = Callable[[Any], int]

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_NO_FIELDS: Final = (str, bytes, int, float, list, tuple)


def timestamp_reader(ts: str | Callable[[Any], Any] | None, value_type: Any) -> TimestampOf | None:
    """Turn `ts=` into a function from a value to its timestamp in milliseconds.

    Raises:
        ConfigError: the type has no such field.
    """
    if ts is None:
        return None
    if callable(ts):
        read = ts
        return _made_from(ts, lambda value: event_time_ms_of(read(value)))
    if not isinstance(ts, str):
        raise ConfigError(f"ts={ts!r} is not the name of one field, or a function of the value")
    return _field_reader(ts, value_type.type if isinstance(value_type, Serde) else value_type)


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


def without_local_times(reader: TimestampOf) -> TimestampOf:
    """A reader of the same field that goes by `utc_time_ms_of`. Any other reader is returned as it is."""
    field = ts_as_written(reader)
    if isinstance(reader, attrgetter) or not isinstance(field, str):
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
    return to_ms(value[name])


def _field_reader(field: str, value_type: Any) -> TimestampOf:
    try:
        hints = type_hints(value_type)
    except NameError, TypeError:
        hints = {}
    if hints and field not in hints and not hasattr(value_type, field):
        raise ConfigError(
            f"{value_type.__name__} has no field {field!r} to take the time from",
            hint=f"ts= is one of {', '.join(hints)}, or a function of the value",
        )
    kind = hints.get(field)
    if kind in (str, float) or (typing.get_origin(value_type) or value_type) in _NO_FIELDS:
        raise ConfigError(
            f"{type_name(value_type)} has no field {field!r} that is an int (ms) or a datetime",
            hint="declare such a field, or pass a function of the value as ts=; for seconds,"
            f" lambda value: int(float(value.{field}) * 1000)",
        )
    if is_dict(value_type):
        return partial(_time_of_entry, field)
    if kind is int:
        return attrgetter(field)  # Its serde gives an int, or refuses the record.
    return _made_from(field, lambda value: event_time_ms_of(getattr(value, field)))
