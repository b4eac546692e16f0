"""A topic or topic pattern as the app declares it. `time_readers` has what its `ts=` becomes."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from numbers import Integral
from typing import Any

from flowlog.errors import ConfigError
from flowlog.streams.functions.signatures import signature_of
from flowlog.streams.serdes.serde import STR, Serde
from flowlog.streams.serdes.subclass_fields import SubclassWatch

from .time_readers import TimestampOf

Partitioner = Callable[[Any, Any, int], int]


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


class Exchange(Topic[Any, Any]):
    """A stand-in for the repartition topic of a gathered view's step.

    It does not exist on the cluster.

    Its rows travel in the commit batches of the `carrier`, to a store that has the `changelog`.
    """

    def __init__(self, replaced: Topic[Any, Any], carrier: Topic[Any, Any], changelog: str) -> None:
        super().__init__(
            replaced.name, key_serde=replaced.key_serde, value_serde=replaced.value_serde
        )
        self.carrier = carrier
        self.changelog = changelog


def subclass_watch(topic: Topic[Any, Any]) -> SubclassWatch:
    """The encoder of the values that steps write to a topic."""
    if topic._subclass_watch is None or topic._subclass_watch.serde is not topic.value_serde:
        topic._subclass_watch = SubclassWatch(topic.name, topic.value_serde)
    return topic._subclass_watch


def carrier_of(topic: Topic[Any, Any]) -> Topic[Any, Any]:
    """The topic on the cluster that has the records of this topic or exchange."""
    return topic.carrier if isinstance(topic, Exchange) else topic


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
