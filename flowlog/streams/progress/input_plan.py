"""Chooses the input buffer for a topic, which orders its records among a task's other topics."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal

from .inputs import InputTopic, TimeOf
from .table_input import FoldedInput, TableInput

InputKind = Literal["plain", "timeless table", "folded", "commands", "events"]


@dataclass(frozen=True, slots=True)
class InputPlan:
    """The description of one input of a task, as the topology gives it.

    timestamp_of: reads the event time from a decoded value; None if the timestamp counts.
    is_table: other inputs look up what its records change.
    """

    topic: str
    kind: InputKind
    decode: Callable[[bytes], Any]
    timestamp_of: Callable[[Any], int] | None
    is_table: bool

    def open(self, stream_time: TimeOf, *, loads: bool) -> InputTopic:
        """The buffer of an input that is not sorted. `loads`: it is read to its end before the others."""
        name = self.topic
        time_of = self._time_of()
        if self.kind in ("commands", "events"):  # An aggregate's topics do not move time.
            is_own = self.kind == "events"
            return InputTopic(name, stream_time, is_table=is_own, is_loading=is_own)
        if self.kind == "timeless table":
            return TableInput(name, time_of, is_loading=loads)
        if self.kind == "folded":
            return FoldedInput(name, time_of)
        return InputTopic(name, time_of, is_table=self.is_table, is_loading=loads)

    def _time_of(self) -> TimeOf:
        """The function that gives a message's event time.

        A stream's record that has no time goes first, so that it holds up none of those after it.
        """
        decode = self.decode
        timestamp_of = self.timestamp_of
        is_table = self.is_table
        if timestamp_of is None:
            return _timestamp

        def event_time(message: Any) -> int:
            try:
                return timestamp_of(decode(message.value()))
            except Exception:  # The step that reads it will report the error.
                return _timestamp(message) if is_table and message.value() is None else -1

        return event_time


def _timestamp(message: Any) -> int:
    timestamp_ms: int = message.timestamp()[1]
    return timestamp_ms
