"""Computes `ctx.id`, by which a user function can recognize a record that it gets again.

It is a hash of the app, the step, the record's *cause* (such as an input message, an aggregate's event or a
timer), and its number among the records of that cause.

Users store these ids as idempotency keys: what is hashed must never change.

A table's update gets a random id. Two updates with one id would lose an effect without an error,
whereas two ids for one update only repeat it. The same holds if a sorter may spread the results of one
record over several commits, because they are counted only within a commit.
"""

from __future__ import annotations

import dis
import itertools
import os
from collections.abc import Callable, Hashable
from hashlib import blake2b
from types import FunctionType
from typing import Any
from uuid import UUID

from flowlog.streams.functions.context import Ctx, NumberedCtx, Send
from flowlog.streams.functions.signatures import read_function
from flowlog.streams.operators.event_sourcing.command_records import is_event
from flowlog.streams.operators.steps.timers import TimerCause
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.stored.dead_letters import LetterMessage
from flowlog.streams.topology.graph.names import is_outbox_topic, name_and_version
from flowlog.streams.topology.graph.nodes import Node

from .event_causes import Cause, EventCauses, emits_one, is_by_command, last_count


class RecordIds:
    """The generator of `ctx.id` for the records of one step in one task."""

    def __init__(self, app: str, node: Node, *, is_replaying: bool = False) -> None:
        """`is_replaying`: the app's version is being built, so the live one processes its records too."""
        self.is_replaying = is_replaying
        self._events = EventCauses(node)
        self._gets_one = all(map(emits_one, node.parents))
        """Whether an event gives the step at most one record."""
        self._names = name_and_version(app).name, node.name
        origin = _origin(node)
        self._has_closed_windows = (
            origin is not None
            and origin.emits_on_close
            and _origin(node, keeping_keys=True) is origin
        )
        self.is_numbered = not (origin and origin.decodes_stream) and any(
            map(may_read_id, node.senders)
        )
        """Whether a cause may give the step several records, and the step may ask for their ids."""
        self._is_spread = self.is_numbered and may_be_spread(node)
        self.has_repeatable_commands = False
        """Whether the step has sent a command that it would send again after a reset."""
        self.latest_number = 0
        """Of the record that the step is working on."""
        self._reads_topics = _reads_topics(node)
        self._counts: dict[Hashable, int] = {}
        self._update_count = 0
        self._salt = os.urandom(16)

    def context(self, key_serde: Serde[Any], send: Send) -> Ctx:
        """A context that is bound to one record after the other."""
        return (NumberedCtx if self.is_numbered else Ctx)(key_serde, send, self)

    def next_number(self, message: Any) -> int:
        """Count a record that has reached the step."""
        if message is None or self._is_spread:
            self.latest_number = self._update_count = self._update_count + 1
            return self._update_count
        cause = self.counted_cause(message)
        number = self.latest_number = self._counts[cause] = self._counts.get(cause, -1) + 1
        return number

    def counted_cause(self, message: Any) -> Hashable:
        """The cause among whose records those of a message are numbered."""
        if type(message) is TimerCause:
            return message
        if type(message) is LetterMessage:
            return message.letter.identity
        return self._event_of(message) or (message.topic(), message.partition(), message.offset())

    def _event_of(self, message: Any) -> Cause | None:
        return self._events.of(message) if self._events else None

    def note_command(self, message: Any) -> None:
        """The step has sent a command. A reset repeats no tick of a cron, and marks old events."""
        is_tick = type(message) is TimerCause and not message.step
        if not is_tick and (self._reads_topics or not is_event(message)):
            self.has_repeatable_commands = True

    def committed(self) -> None:
        """All records of the causes so far have reached the step, except in a replay of a command's events."""
        self._counts = last_count(self._counts) if self._events else {}

    def id_of(self, message: Any, key: bytes | None, number: int) -> str:
        """The id of a record. Any thread may ask."""
        cause: tuple[object, ...]
        if type(message) is TimerCause:
            cause = "timer", message.step, message.name, message.state_key, message.due_ms, number
        elif type(message) is LetterMessage and self.is_numbered:
            letter = message.letter  # Its source record's numbers are taken by other results.
            if letter.step == self._names[1] and letter.input and letter.input.id:
                return letter.input.id
            event = self._event_of(message) if self._gets_one else None
            cause = (
                *(event if event and not is_by_command(event) else ("letter", letter.identity)),
                number,
            )
        elif message is not None and (event := self._event_of(message)):
            is_counted = is_by_command(event) and is_outbox_topic(message.topic())
            cause = event if is_counted and not number else (*event, number)
        elif message is not None:  # The timestamp tells a topic from an earlier one of its name.
            place = message.topic(), message.partition(), message.offset(), message.timestamp()[1]
            cause = "record", *place, number
        elif self._has_closed_windows:
            cause = "window", key
        else:
            cause = "update", self._salt, number
        if self._is_spread and message is not None:
            cause = "update", self._salt, number
        digest = blake2b(ascii((*self._names, *cause)).encode(), digest_size=16).digest()
        return str(UUID(bytes=digest, version=4))


def _origin(node: Node, *, keeping_keys: bool = False) -> Node | None:
    """The nearest earlier step that does more than pass each record on at most once."""
    while len(node.parents) == 1:
        [node] = node.parents
        if not node.passes_on or (keeping_keys and node.changes_key):
            return node
    return None


def may_be_spread(node: Node) -> bool:
    """Whether a sorter may hold one result of a record while another reaches the step."""
    for sorter in _steps_before(node):
        if sorter.sorted_by is sorter:
            origin = _origin(sorter)
            if not (origin and origin.decodes_stream) or origin in _steps_before(node, sorter):
                return True
    return False


def _steps_before(node: Node, avoided: Node | None = None) -> set[Node]:
    """The steps of its task whose records may reach this one."""
    earlier: set[Node] = set()
    left = [node]
    while left:
        new = set(left.pop().parents) - earlier - {avoided}
        earlier |= new
        left += (step for step in new if not step.decodes_stream)
    return earlier


def _reads_topics(node: Node) -> bool:
    """Whether it gets records of a plain topic. They may look like events, but no reset marks them."""
    return any(
        parent.owner is None if parent.decodes_stream else _reads_topics(parent)
        for parent in node.parents
        if not parent.folding
    )


def may_read_id(function: Callable[..., Any]) -> bool:
    """False if the function's code only uses other attributes of its `fl.Ctx`."""
    if not isinstance(function, FunctionType) or hasattr(function, "__wrapped__"):
        return True
    code = function.__code__
    names = [
        parameter.name
        for parameter in read_function(function).parameters or ()
        if parameter.type is Ctx
    ]
    if (
        not names
        or names[0] in code.co_cellvars
        or not {"locals", "vars"}.isdisjoint(code.co_names)
    ):
        return True
    instructions = list(dis.get_instructions(code))
    for instruction, following in itertools.pairwise(instructions):
        loaded = (
            instruction.argval if isinstance(instruction.argval, tuple) else (instruction.argval,)
        )
        if "LOAD_FAST" in instruction.opname and names[0] in loaded:
            is_attribute = following.opname == "LOAD_ATTR"
            if names[0] in loaded[:-1] or not is_attribute or following.argval == "id":
                return True
    return False
