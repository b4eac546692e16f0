"""Tells the readers of a task's repartition topics which event each record comes from; see `event_causes`."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any

import msgspec

from flowlog.streams.operators.event_sourcing.command_records import CAUSE, REPLAYED, is_replayed
from flowlog.streams.operators.steps.timers import TimerCause
from flowlog.streams.ports import OUT_MESSAGE, OutRow
from flowlog.streams.stored.dead_letters import LetterMessage
from flowlog.streams.topology.analysis.deletes import DELETE_HEADER
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import follows_aggregate, steps_from
from flowlog.streams.topology.topology import SubTopology

from .event_causes import Cause, EventCauses, emits_one, is_by_command, last_count
from .record_ids import may_be_spread


def writes_causes(writer: Node) -> bool:
    """Whether a step's repartition topic gets events, and a later step may ask about them in its `fl.Ctx`."""
    has_reader = any(step.senders for step in steps_from(*writer.children))
    return has_reader and follows_aggregate(writer) and not may_be_spread(writer)


class CauseWriter:
    """A filter that adds the header `CAUSE` to one task's records for repartition topics."""

    def __init__(self, sub_topology: SubTopology) -> None:
        self.topics = {
            topic.name: _NumberedCauses(writer)
            for writer, topic in sub_topology.destinations.items()
            if writes_causes(writer)
        }

    def before_send(self, topic: str, rows: list[OutRow]) -> None:
        """Give the rows their causes, if the topic needs them."""
        if causes := self.topics.get(topic):
            rows[:] = [_with_cause(row, causes.next_of(row[OUT_MESSAGE])) for row in rows]

    def committed(self) -> None:
        """See `RecordIds.committed`."""
        for causes in self.topics.values():
            causes.counts = last_count(causes.counts)


class _NumberedCauses:
    """The causes of the records that one step writes to its repartition topic."""

    def __init__(self, writer: Node) -> None:
        self._writer = writer
        self._events = EventCauses(writer)
        self._emits_one = emits_one(writer)
        self.counts: dict[Hashable, int] = {}

    def next_of(self, message: Any) -> Cause | None:
        """Count a record of this source message, and return its cause. None if the reader needs none."""
        if message is None or type(message) is TimerCause:
            return None
        is_outbox = self._writer.is_outbox
        if (cause := self._events.of(message, is_for_topic=not is_outbox)) is None:
            return None
        if is_outbox and not is_by_command(cause):
            return None  # The event's own headers have it.
        if type(message) is LetterMessage and (is_outbox or not self._emits_one):
            return None  # The other records of its cause have taken their numbers.
        number = self.counts[cause] = self.counts.get(cause, -1) + 1
        return (*cause, number) if is_outbox else (*cause, self._writer.name, number)


def _with_cause(row: OutRow, cause: Cause | None) -> OutRow:
    """The row with this cause and no other. It says that its event is replayed, even if a step has set its headers."""
    key, value, time_ms, headers, message = row
    kept = [header for header in headers or () if header[0] != CAUSE]
    added = [(CAUSE, msgspec.json.encode(cause))] if cause else []
    if cause and is_replayed(message) and (REPLAYED, b"") not in kept:
        added.append((REPLAYED, b""))
    at = int(
        bool(kept) and kept[0][0] == DELETE_HEADER
    )  # Readers look for other headers at both ends.
    return key, value, time_ms, [*kept[:at], *added, *kept[at:]] or None, message
