"""Generates the code that reads a record's event time, advances stream time, and diverts future records.

`progress/horizon.py` has the rule, and `runtime/tasks/time_checks.py` the checks that these lines call.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from keyword import iskeyword
from operator import attrgetter
from typing import Any

from flowlog.streams.progress.watermarks import AHEAD_HEADER
from flowlog.streams.topology.analysis.delays import (
    awaited_backdating_ms,
    gets_ahead,
    is_guarded,
    late_topics,
    sets_aside,
    timed_steps,
)
from flowlog.streams.topology.graph.nodes import Node, SourceNode, TableSourceNode
from flowlog.streams.topology.graph.time_readers import before_all_records, declared_ts
from flowlog.streams.topology.operator_chain import Gate

from .writer import CodeWriter, Cursor


class TimeWriter(CodeWriter):
    """The part of the code generator that writes the lines about event time."""

    _is_routed = False
    """Whether a router has judged the times of the messages. A dead letter has no such verdict."""

    def _source_time(
        self,
        cursor: Cursor,
        clock: str | None,
        source: SourceNode | TableSourceNode | None = None,
        *,
        condition: str = "",
    ) -> Cursor:
        """The record's time; `clock` is the variable that it moves, on a condition."""
        if source is None or source.topic.timestamp_of is None:
            self._line("time = message.timestamp()[1]")
        else:
            self._line(f"time = {self._time_in(cursor, source.topic.timestamp_of)}")
            if source.topic.timestamp_of is not before_all_records:
                self._check_unit(source, cursor)
        if clock is None:
            return cursor
        if self._is_routed:
            self._line("is_ahead = getattr(message, 'is_ahead', False)")
            self._line(f"if leads: {clock} = max({clock}, getattr(message, 'router_ms', -1))")
            return replace(cursor, is_ahead="is_ahead")
        is_ahead = self._move(clock, cursor, None, condition)
        if clock == "latest":
            self._line(
                "if latest > stream_time < cap: stream_time = latest if latest < cap else cap"
            )
        return replace(cursor, is_ahead=is_ahead)

    def _time_in(self, cursor: Cursor, reader: Any) -> str:
        """The expression of a value's time. An attribute costs far less than a call."""
        field = declared_ts(reader) if isinstance(reader, attrgetter) else ""
        if field.isascii() and field.isidentifier() and not iskeyword(field):
            return f"{cursor.value}.{field}"
        return f"{self._constant('timestamp_of', reader)}({cursor.value})"

    def _check_rec_time(
        self, node: Node, before: Cursor, cursor: Cursor, step_time: str, late_at: str
    ) -> Cursor:
        """Check a time that a function has set. An earlier one switches its `step_time` on, if it has one."""
        is_ahead = self._name_for("is_ahead")
        check = self._ahead_check(node.name)
        self._line(f"{is_ahead} = {before.is_ahead or False}")
        self._open(f"if {cursor.time} != {before.time}:")
        self._check_unit(node, cursor)
        self._move(f"{check}.latest_ms", cursor, node.name, is_ahead=is_ahead)
        if step_time:
            is_earlier = f"0 <= {cursor.time} < {before.time} - {awaited_backdating_ms(node)}"
            begin = f"{step_time}.begin({before.time}, {late_at})"
            self._line(f"if not {step_time}.is_on and {is_earlier} and not {is_ahead}: {begin}")
        self._close()
        return replace(cursor, is_ahead=is_ahead)

    def _time_behind(self, step_time: str, before: Cursor, cursor: Cursor, late_at: str) -> str:
        """The variable with the time that decides whether a step's result is late; see `StepTime`."""
        own = self._name_for("late_at")
        is_on = f"{step_time}.is_on" + (f" and not {cursor.is_ahead}" if cursor.is_ahead else "")
        note = f"{step_time}.note({cursor.time}, {before.time}, {late_at})"
        self._line(f"{own} = {note} if {is_on} else {late_at}")
        return own

    def _check_unit(self, node: Node, cursor: Cursor) -> None:
        unit = self._unit_check(node)
        self._open(f"if not {unit}.floor_ms <= {cursor.time} <= TIMESTAMP_MAX_MS:")
        self._line(f"{unit}.check({cursor.time}, {cursor.message}, {cursor.key})")
        self._close()

    def _move(
        self, clock: str, cursor: Cursor, owner: str | None, condition: str = "", is_ahead: str = ""
    ) -> str:
        """Move a clock unless the time is too far ahead; return the variable that says so."""
        check = self._ahead_check(owner)
        time = cursor.time
        is_ahead = is_ahead or self._name_for("is_ahead")
        self._line(f"{is_ahead} = False")
        self._open(f"if {condition}{time} > {clock}:")
        self._line(f"if {time} <= {check}.limit_ms: {clock} = {time}")
        judged = f"{check}.judge({time}, {clock}, {cursor.message}, {cursor.key})"
        self._line(f"else: {clock}, {is_ahead} = {judged}")
        self._close()
        return is_ahead

    def _unless_ahead(self, cursor: Cursor, steps: Sequence[Node]) -> None:
        """If these steps get no record that is too far ahead, open a block for the others."""
        if cursor.is_ahead is None or not sets_aside(steps):
            return
        timed = tuple(timed_steps(steps))
        gate = self._constant(
            "gate", Gate(timed, tuple(dict.fromkeys(late_topics(steps))), cursor.serde)
        )
        row = f"{cursor.key}, {cursor.value}, {cursor.time}, {cursor.message}"
        self._line(f"if {cursor.is_ahead}: set_aside({gate}, {row})")
        self._open("else:")

    def _mark_ahead(self, cursor: Cursor, *verdicts: str | None) -> Cursor:
        """Tell the readers of a repartition topic if one of these variables is true."""
        if not any(verdicts):
            return cursor
        headers = self._name_for("headers")
        mark = self._constant("ahead_header", AHEAD_HEADER)
        self._line(f"{headers} = {cursor.headers}")
        is_ahead = " or ".join(filter(None, verdicts))
        self._line(f"if {is_ahead}: {headers} = [*({headers} or ()), {mark}]")
        return replace(cursor, headers=headers)

    def _read_ahead_mark(self, source: SourceNode, cursor: Cursor) -> Cursor:
        """The reader of a repartition topic has no clock that could judge a time, but its writer has.

        The verdict ends when the time has come, so that a dead letter can be replayed.
        """
        if not gets_ahead(source.children):
            return cursor
        is_ahead = self._name_for("is_ahead")
        mark = self._constant("ahead_header", AHEAD_HEADER)
        self._line(f"{is_ahead} = {cursor.is_ahead or False}")
        self._open(f"if headers and {mark} in headers:")
        self._line(f"headers = [header for header in headers if header != {mark}] or None")
        self._line(f"{is_ahead} = {self._ahead_check(None)}.is_beyond({cursor.time})")
        self._close()
        return replace(cursor, is_ahead=is_ahead)

    def _gathered_time(self, node: Node, cursor: Cursor, late_at: str) -> str:
        """The stream time for the row of a step that gathers. It may open a block, as `_unless_ahead`."""
        if not _passes_ahead_on(node):
            self._unless_ahead(cursor, [node])
        elif cursor.is_ahead is not None:
            mark = self._constant("ahead_mark", AheadMark)
            return f"{mark}({late_at}) if {cursor.is_ahead} else {late_at}"
        return late_at

    def _read_gathered_time(self, node: Node, cursor: Cursor) -> Cursor:
        """Write the line that reads the mark of `_gathered_time` from a step's results."""
        if not _passes_ahead_on(node):
            return cursor
        is_ahead = self._name_for("is_ahead")
        mark = self._constant("ahead_mark", AheadMark)
        self._line(f"{is_ahead} = type(late_at) is {mark}")
        return replace(cursor, is_ahead=is_ahead)


class AheadMark(int):
    """A stream time whose type flags a buffered record, and its results, as too far in the future."""


def _passes_ahead_on(node: Node) -> bool:
    """Whether a step that gathers takes records that are too far ahead, and a later one does not."""
    return not node.time.refuses_ahead and is_guarded(node)
