"""`fl.testing.check`: collects what a run leaves in topics and tables, and compares two runs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from flowlog.base.logs import shortened
from flowlog.streams.operators.event_sourcing import command_records
from flowlog.streams.queries.query import Query
from flowlog.streams.records import Windowed
from flowlog.streams.serdes.serde import STR, Serde
from flowlog.streams.stored.dead_letters import PREFIX
from flowlog.streams.topology.graph.nodes import (
    FoldNode,
    Node,
    SinkNode,
    StatefulNode,
    StoreNode,
    TableSourceNode,
)
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.memory.log import Message
from flowlog.testing.workers import WorkerSimulation

SHOWN_RECORDS: Final = 3
SHOWN_CHARACTERS: Final = 300
_VARYING_HEADERS: Final = (
    command_records.COMMAND_OFFSET,
    command_records.ORIGIN,
    command_records.EVENT_ID,
    command_records.CAUSATION_ID,
    command_records.CORRELATION_ID,
)
_FAILED_STEP: Final = f"{PREFIX}step"


@dataclass(frozen=True, slots=True)
class Place:
    """A place at which two runs are compared: one key of a topic or table.

    kind: "records" are all those of a topic, in any order; "latest" is its last record.
    """

    kind: Literal["table", "records", "latest"]
    name: str
    key: bytes | None
    window: tuple[int, int] | None = None
    key_serde: Serde[Any] = field(default=STR, compare=False)

    def __str__(self) -> str:
        key = _decoded(self.key_serde, self.key)
        if self.window is not None:
            key = Windowed(key, *self.window)
        keyed = "records without a key" if key is None else f"key {key!r}"
        return f"{self.title} differs for {keyed}"

    @property
    def title(self) -> str:
        """The topic or table."""
        return f"{'table' if self.kind == 'table' else 'topic'} {self.name}"


@dataclass(frozen=True, slots=True, eq=False)
class Value:
    """A record or row that a run has left, for comparison with those of another run.

    Different bytes may be equal: a set has no order.
    """

    encoded: bytes | None
    serde: Serde[Any]
    timestamp_ms: int | None = None
    headers: tuple[tuple[str, bytes | None], ...] = ()

    def __eq__(self, other: object) -> bool:
        assert isinstance(other, Value)
        return (self.timestamp_ms, self.headers) == (other.timestamp_ms, other.headers) and (
            self.encoded == other.encoded or (self.decoded == other.decoded) is True
        )

    @property
    def decoded(self) -> Any:
        """The value; its bytes if they are not of the topic's type."""
        return _decoded(self.serde, self.encoded)

    def text(self, *, in_full: bool) -> str:
        """The value as text for a report; with its time and headers if `in_full`."""
        text = shortened(repr(self.decoded), SHOWN_CHARACTERS)
        if in_full:
            if self.timestamp_ms is not None:
                text += f" at {self.timestamp_ms}"
            if self.headers:
                text += f" with headers {list(self.headers)}"
        return text


Results = Mapping[Place, list[Value]]


@dataclass(frozen=True, slots=True)
class Difference:
    """The values that only one of two runs has in a place, and how many both have."""

    place: Place
    lacking: list[Value]
    extra: list[Value]
    shared_count: int

    def sides(self) -> tuple[str, str]:
        """What the first run has, and what the second has."""
        texts = self._side(self.lacking, in_full=False), self._side(self.extra, in_full=False)
        if texts[0] != texts[1]:
            return texts
        return self._side(self.lacking, in_full=True), self._side(self.extra, in_full=True)

    def _side(self, values: list[Value], *, in_full: bool) -> str:
        texts = [value.text(in_full=in_full) for value in values[:SHOWN_RECORDS]]
        shown = ", ".join(texts + ["..."] * (len(values) > SHOWN_RECORDS))
        if self.place.kind != "records":
            return (
                shown + " (the last record)" * (self.place.kind == "latest") if shown else "nothing"
            )
        count = self.shared_count + len(values)
        total = f"{count} record{'s' * (count != 1)}"
        return f"{total}, and only this run has {shown}" if shown else total


def differences(first: Results, second: Results) -> Iterator[Difference]:
    """The places in which two runs differ, with those of tables first."""
    for place in sorted({**first, **second}, key=lambda place: place.kind != "table"):
        lacking = []
        extra = list(second.get(place, ()))
        for value in first.get(place, ()):
            try:
                extra.remove(value)
            except ValueError:
                lacking.append(value)
        if lacking or extra:
            yield Difference(place, lacking, extra, len(second.get(place, ())) - len(extra))


def results_of(simulation: WorkerSimulation, topology: Topology) -> Results:
    """The rows of all tables, and the committed records of all topics but the app's internal ones."""
    results: dict[Place, list[Value]] = {}
    for _, node in topology.tables():
        for row in simulation.tables.scan_here(Query(node.name)):
            window = None if row.start_ms < 0 else (row.start_ms, row.end_ms)
            place = Place("table", node.name, row.key, window, node.state_key_serde)
            results.setdefault(place, []).append(Value(row.value, node.result_serde))
    declared = {topic.name: topic for topic in topology.external_topics}
    updated = _topics_of_updates(topology)
    for name in sorted(declared.keys() | topology.dead_letter_topics):
        topic = declared.get(name)
        key_serde, serde = (topic.key_serde_or_text, topic.value_serde) if topic else (STR, STR)
        for message in simulation.cluster.read(name):
            value = _value_of(message, serde)
            place = Place("records", name, message.key(), key_serde=key_serde)
            if name not in updated:
                results.setdefault(place, []).append(value)
                continue
            place = Place("latest", name, message.key(), key_serde=key_serde)
            results[place] = [] if value.encoded is None else [Value(value.encoded, serde)]
    return results


def _value_of(message: Message, serde: Serde[Any]) -> Value:
    """The parts of a record that must be the same in every run.

    A dead letter's time, offset and stack trace say when it failed; only its step counts.

    A command's offset depends on the transaction markers before it, and its origin on the clock.
    The ids of events and chains are hashes of such offsets and times.
    """
    headers = tuple(
        header for header in message.headers() or () if header[0] not in _VARYING_HEADERS
    )
    kept = tuple(
        header
        for header in headers
        if header[0] == _FAILED_STEP or not header[0].startswith(PREFIX)
    )
    return Value(message.value(), serde, message.timestamp()[1] if kept == headers else None, kept)


def _topics_of_updates(topology: Topology) -> set[str]:
    """The topics made from the updates of a table. How many there are depends on the commits."""
    pending: list[Node] = [node for _, node in topology.stores() if _emits_updates(node)]
    seen = set(pending)
    while pending:
        new = {child for child in pending.pop().children if not child.keeps_versions} - seen
        pending += new
        seen |= new
    return {node.topic.name for node in seen if isinstance(node, SinkNode)}


def _emits_updates(node: StoreNode) -> bool:
    if isinstance(node, FoldNode):
        return not node.emits_on_close
    # A table of a topic gets one record at a time. Steps with state emit what they return.
    return node.is_table and not isinstance(node, TableSourceNode | StatefulNode)


def _decoded(serde: Serde[Any], encoded: bytes | None) -> Any:
    with suppress(Exception):  # A dead letter may be one because it cannot be decoded.
        return None if encoded is None else serde.decode(encoded)
    return encoded
