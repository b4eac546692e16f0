"""Traces a record back to the aggregate's event that it comes from, so that its `ctx.id` outlasts a rebuild.

In the aggregate's task and behind an outbox, the event's own headers say that. Further on, a step may have
replaced them, or made several records of one event. So the writer of a repartition topic adds the header
`CAUSE`, with the event's id, and the name and the record's number at each such topic on the way.

Up to 0.5.0, `ctx.id` went by the offset of the event's command. An event with the header `ID_BY_COMMAND` keeps
that rule in the aggregate's task, and its outbox passes the record's number on.

**Boundary:** a cause is hashed into `ctx.id`, and must never change.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Any, Final

import msgspec

from flowlog.streams.operators.event_sourcing import command_records as records
from flowlog.streams.topology.graph.names import is_outbox_topic
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import reachable

Cause = tuple[str | int, ...]
_decode: Final = msgspec.json.Decoder(Cause).decode


class EventCauses:
    """The look-up of the event behind each source message that reaches one step."""

    def __init__(self, step: Node) -> None:
        aggregates = [facts for node in reachable([step], _parents) if (facts := node.events)]
        self._commands = {facts.topic: facts.commands_topic for facts in aggregates}
        """By the topic of an aggregate's events or commands, the latter."""
        self._commands |= {topic: topic for topic in self._commands.values()}

    def __bool__(self) -> bool:
        return bool(self._commands)

    def of(self, message: Any, *, is_for_topic: bool = False) -> Cause | None:
        """The cause of a message's records; None if it is not known to come from an event.

        `is_for_topic`: for a repartition topic, behind which no id has ever gone by the command.
        """
        topic = message.topic()
        headers = dict(message.headers() or ())
        is_event = records.VERSION in headers and (
            topic in self._commands or is_outbox_topic(topic)
        )
        if not is_event:
            return _carried(headers) if topic.endswith("-repartition") else None
        is_old = records.ID_BY_COMMAND in headers or records.EVENT_ID not in headers
        if not is_old or (is_for_topic and records.REPLAYED in headers):
            return "event", headers[records.EVENT_ID].decode()
        if is_for_topic:
            return None  # Behind that topic, its id goes by the record's offset there.
        return _carried(headers) if is_outbox_topic(topic) else self._command_of(message, headers)

    def _command_of(self, message: Any, headers: Mapping[str, Any]) -> Cause:
        topic = message.topic()
        partition = message.partition()
        offset = message.offset()
        if topic != self._commands[topic]:
            offset = int(headers.get(records.COMMAND_OFFSET) or -1)
            if offset < 0 and (place := headers.get(records.SENT_TO)):
                partition, offset = map(int, place.split()[:2])
        return "record", self._commands[topic], partition, offset, message.timestamp()[1]


def is_by_command(cause: Cause) -> bool:
    """Whether the cause is a command, which several events may share."""
    return cause[0] == "record"


def last_count(counts: dict[Hashable, int]) -> dict[Hashable, int]:
    """The counts by cause that a commit keeps: only that of the latest cause, and only if it is a command.

    A replay may bring more events of that command.
    """
    last = next(reversed(counts), None)
    return {last: counts[last]} if isinstance(last, tuple) and is_by_command(last) else {}


def emits_one(step: Node) -> bool:
    """Whether a step emits at most one record for each event."""
    return bool(step.events) or (step.keeps_records_whole and all(map(emits_one, step.parents)))


def _carried(headers: Mapping[str, Any]) -> Cause | None:
    return _decode(value) if (value := headers.get(records.CAUSE)) else None


def _parents(node: Node) -> list[Node]:
    return node.parents
