"""`fl.earliest` and `fl.latest`, which choose a value by its event time."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, ClassVar

from flowlog.streams.aggregates.column import Column
from flowlog.streams.aggregates.inputs import Input, Of
from flowlog.streams.aggregates.state import (
    Part,
    StateBuilder,
    stored_type,
)


def earliest(of: Of) -> Column:
    """The value with the earliest event time, in whatever order they come; among equals, the least."""
    return Earliest(of)


def latest(of: Of) -> Column:
    """The value with the latest event time, in whatever order they come; among equals, the greatest."""
    return Latest(of)


class _TimedValue(Column):
    """An aggregate whose state is a time and a value."""

    needs_time = True
    replaces: ClassVar[str]
    """The condition under which the pair {new} replaces {old}."""

    def compile(self, values: Input, state: StateBuilder) -> str:
        is_better = self.replaces.format(new="{p}", old="s.{p}")
        is_later_better = self.replaces.format(new="b.{p}", old="a.{p}")
        part = Part(
            tuple[int, stored_type(values.type)] | None,  # type: ignore[misc]  # made at run time
            None,
            compute="{p} = t, {x}\nif s.{p} is not None and not " + is_better + ": {p} = s.{p}",
            store="s.{p} = {p}",
            merge="if b.{p} is not None and (a.{p} is None or "
            + is_later_better
            + "): a.{p} = b.{p}",
        )
        state.constants["is_before"] = is_before
        field = state.add(f"{self.kind} {values.label}", part, values)
        return f"s.{field} and s.{field}[1]"


class Earliest(_TimedValue):
    """The value with the earliest event time."""

    kind = "earliest"
    replaces = "is_before({new}, {old})"


class Latest(_TimedValue):
    """The value with the latest event time."""

    kind = "latest"
    keeps_latest = True
    replaces = "is_before({old}, {new})"


def is_before(timed: tuple[int, Any], other: tuple[int, Any]) -> bool:
    """Compares by time and then by value. Values without an order, such as NaN, go by their text."""
    time_ms, value = timed
    other_ms, other_value = other
    if time_ms != other_ms:
        return time_ms < other_ms
    with suppress(TypeError, ArithmeticError):
        if value < other_value or other_value < value:
            return bool(value < other_value)
    return repr(value) < repr(other_value)
