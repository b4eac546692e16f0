"""A topic or topic pattern as the app declares it, and the readers of its event time (`ts=`)."""

from __future__ import annotations

import re
import typing
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import repeat
from numbers import Integral
from operator import attrgetter, floordiv, sub
from typing import Any, Final

from flowlog.errors import ConfigError
from flowlog.schema.type_hints import type_hints
from flowlog.streams.functions.signatures import signature_of
from flowlog.streams.records import event_time_ms_of, utc_time_ms_of
from flowlog.streams.serdes.serde import STR, Serde
from flowlog.streams.serdes.subclass_fields import SubclassWatch
from flowlog.streams.serdes.typed_json import is_dict, type_name

TimestampOf = Callable[[Any], int]
Partitioner = Callable[[Any, Any, int], int]

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_NO_FIELDS: Final = (str, bytes, int, float, list, tuple)


class Topic[K, V]:
    """A topic with the types of its keys and values.

    `key_serde` is None if the app did not declare a key type: keys are then passed through, and
    shown as the app writes them or as text. `timestamp_of` is None if the record's own timestamp is
    used. `partitioner` is None if the key's hash chooses the partition.
    """

    def __init__(
        self,
        name: str,
        *,
        key_serde: Serde[Any] | None,
        value_serde: Serde[Any],
        timestamp_of: TimestampOf | None = None,
        partitions: int | None = None,
        config: Mapping[str, str] | None = None,
        partitioner: Partitioner | None = None,
    ) -> None:
        self.name = name
        self.key_serde = key_serde
        self.value_serde = value_serde
        self.timestamp_of = timestamp_of
        self.partitions = partitions
        self.config = dict(config or {})
        self.partitioner = partitioner
        self.written_key_serde: Serde[Any] | None = None
        """The key serde of the step that writes the topic, if there is one."""
        self._subclass_watch: SubclassWatch | None = None

    def __repr__(self) -> str:
        return f"<topic {self.name}>"

    @property
    def key_serde_or_text(self) -> Serde[Any]:
        """The serde that decodes keys for display and for user functions."""
        return self.key_serde or self.written_key_serde or STR

    def choose_partition(self, key: bytes | None, value: bytes | None, partition_count: int) -> int:
        """Call the partitioner with the record as a reader of the topic would get it.

        Raises:
            ValueError: its result is not a partition of the topic.
            Exception: whatever the partitioner raises.
        """
        assert self.partitioner is not None, self.name
        partition: Any = self.partitioner(
            None if key is None else self.key_serde_or_text.decode(key),
            None if value is None else self.value_serde.decode(value),
            partition_count,
        )
        if not isinstance(partition, int | Integral) or not 0 <= int(partition) < partition_count:
            raise ValueError(
                f"the partitioner of {self.name} returned {partition!r}, not a number from 0 to"
                f" {partition_count - 1}"
            )
        return int(partition)


class Channel(Topic[Any, Any]):
    """A stand-in for the repartition topic of a gathered view's hop.

    It does not exist on the cluster.

    Its rows travel in the parcels of the `carrier`, to a store that has the `changelog`.
    """

    def __init__(self, replaced: Topic[Any, Any], carrier: Topic[Any, Any], changelog: str) -> None:
        super().__init__(
            replaced.name, key_serde=replaced.key_serde, value_serde=replaced.value_serde
        )
        self.carrier, self.changelog = carrier, changelog


def subclass_watch(topic: Topic[Any, Any]) -> SubclassWatch:
    """The encoder of the values that steps write to a topic."""
    if topic._subclass_watch is None or topic._subclass_watch.serde is not topic.value_serde:
        topic._subclass_watch = SubclassWatch(topic.name, topic.value_serde)
    return topic._subclass_watch


def carrier_of(topic: Topic[Any, Any]) -> Topic[Any, Any]:
    """The topic on the cluster that has the records of this topic or channel."""
    return topic.carrier if isinstance(topic, Channel) else topic


class TopicPattern(Topic[Any, Any]):
    """A regular expression that stands for all topics whose whole name matches; see `patterns`.

    Its name is the pattern between slashes. `partitions` is for the repartition topics behind it.
    """

    def __init__(self, pattern: str | re.Pattern[str], **options: Any) -> None:
        """Raises ConfigError unless the pattern is a regular expression."""
        try:
            self.regex = re.compile(pattern)
        except (re.error, TypeError) as error:
            raise ConfigError(
                f"{pattern!r} is not a regular expression: {error}", hint='as in r"clicks-.*"'
            ) from None
        super().__init__(f"/{self.regex.pattern}/", **options)

    def topic(self, name: str) -> Topic[Any, Any]:
        """One of the matching topics."""
        return Topic(
            name,
            key_serde=self.key_serde,
            value_serde=self.value_serde,
            timestamp_of=self.timestamp_of,
        )


def checked_partitioner(partitioner: Partitioner | None) -> Partitioner | None:
    """Raises ConfigError unless it can be called with a key, a value and a partition count."""
    if partitioner is not None:
        with suppress(ValueError):  # Some built-in functions have no signature.
            try:
                signature_of(partitioner).bind(None, None, 1)
            except TypeError:
                raise ConfigError(
                    "a partitioner is a function of three values",
                    hint="as in lambda key, value, partition_count: 0",
                ) from None
    return partitioner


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
