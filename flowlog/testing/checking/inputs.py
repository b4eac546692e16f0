"""The test records and clock steps of `fl.testing.check`, collected once and replayed in every run."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from flowlog.errors import ConfigError
from flowlog.streams.api.table import GlobalTable, Table
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.ports import OutRow
from flowlog.streams.records import Headers, Rec, Tombstone, rec, timestamp_ms_of
from flowlog.streams.topology.graph.nodes.cron import CronNode, clock_stops
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.topology.passes.patterns import pattern_of
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.memory.cluster import START_MS


@dataclass(frozen=True, slots=True)
class Send:
    """An input of `check`: a record to send to a topic."""

    topic: Topic[Any, Any]
    row: OutRow
    partition: int | None


@dataclass(frozen=True, slots=True)
class Advance:
    """An input of `check`: a step by which the wall clock advances."""

    duration_ms: int


class Inputs:
    """A collector of the records and clock steps for `check`.

    Its methods take the same arguments as those of `app.test()`.
    """

    def __init__(self, topology: Topology) -> None:
        self._topology = topology
        self._now_ms = START_MS
        self._steps: list[Send | Advance] = []

    def send[K, V](
        self,
        topic: str | Topic[K, V] | Table[K, V] | GlobalTable[K, V],
        value: V | type[Tombstone] | None,
        *,
        key: K | None = None,
        timestamp: int | datetime | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
    ) -> None:
        """Add a record for a topic, given as itself, by its name, or by its table."""
        declared = self._topic(topic)
        self.send_raw(
            declared,
            None if value is None or value is Tombstone else declared.value_serde.encode(value),
            key=None if key is None else declared.key_serde_or_text.encode(key),
            timestamp=None if timestamp is None else timestamp_ms_of(timestamp),
            headers=headers,
            partition=partition,
        )

    def send_raw(
        self,
        topic: str | Topic[Any, Any],
        value: bytes | None,
        *,
        key: bytes | None = None,
        timestamp: int | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
    ) -> None:
        """Like `send`, with key and value as bytes."""
        row = key, value, self._now_ms if timestamp is None else timestamp, headers, None
        self._steps.append(Send(self._topic(topic), row, partition))

    def advance(self, duration: Duration) -> None:
        """Advance the wall clock, which otherwise stands still."""
        nodes = (node for _, node in self._topology.stores())
        now_ms = self._now_ms
        for at_ms in clock_stops(nodes, start_ms=now_ms, end_ms=now_ms + to_ms(duration)):
            self._steps.append(Advance(at_ms - self._now_ms))
            self._now_ms = at_ms

    @property
    def now_ms(self) -> int:
        """The wall clock."""
        return self._now_ms

    def _topic(self, topic: object) -> Topic[Any, Any]:
        if isinstance(topic, Table | GlobalTable):
            topic = topic._source_topic()
        name = topic.name if isinstance(topic, Topic) else topic
        topics = {external.name: external for external in self._topology.external_topics}
        if isinstance(name, str) and (declared := topics.get(name)):
            return declared
        if isinstance(name, str) and (pattern := pattern_of(self._topology, name)):
            return pattern.topic(name)
        known = [*topics, *(pattern.name for pattern in self._topology.patterns)]
        raise ConfigError(f"the app has no topic {name!r}", hint=f"one of {', '.join(known)}")


GivenInputs = Mapping[Any, Iterable[Any]] | Callable[[Inputs], object]


def steps_of(topology: Topology, given: GivenInputs) -> list[Send | Advance]:
    """Collect the given inputs as steps. Raises ConfigError if they give no record to send."""
    inputs = Inputs(topology)
    if isinstance(given, Mapping):
        for topic, values in given.items():
            _send_all(inputs, topic, values)
    elif callable(given):
        given(inputs)
    has_cron = any(isinstance(node, CronNode) for _, node in topology.stores())
    if not any(has_cron or isinstance(step, Send) for step in inputs._steps):
        raise ConfigError(
            "check has no records to send",
            hint="give a dict such as {topic: [value, ...]}, or a function that calls t.send(...)",
        )
    return inputs._steps


def _send_all(inputs: Inputs, topic: Any, values: Iterable[Any]) -> None:
    # A set has no order, so no seed would replay it.
    if isinstance(values, str | bytes | Mapping | set) or not isinstance(values, Iterable):
        raise ConfigError(
            f"the records for {topic!r} are not a list",
            hint="give a list of values, or of fl.rec(value, key=...)",
        )
    no_key: object = rec(None).key
    for value in values:
        record = value if isinstance(value, Rec) else rec(value)
        key = None if record.key is no_key else record.key
        inputs.send(
            topic, record.value, key=key, timestamp=record.timestamp_ms, headers=record.headers
        )


def by_time(steps: Sequence[Send | Advance]) -> list[Send | Advance]:
    """The same steps, with the records in the order of their event times."""
    sends = iter(sorted((step for step in steps if isinstance(step, Send)), key=_event_time_ms))
    return [next(sends) if isinstance(step, Send) else step for step in steps]


def _event_time_ms(send: Send) -> int:
    topic = send.topic
    _, value, timestamp_ms, *_ = send.row
    with suppress(Exception):  # The app reports a record that it cannot read.
        if topic.timestamp_of is not None and value is not None:
            return topic.timestamp_of(topic.value_serde.decode(value))
    return timestamp_ms
