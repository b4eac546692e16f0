"""The column through which a view's result includes the key of its group."""

from __future__ import annotations

from typing import Final

from flowlog.streams.aggregates.column import Column
from flowlog.streams.aggregates.inputs import Input
from flowlog.streams.aggregates.state import (
    Part,
    StateBuilder,
)


class GroupKey(Column):
    """The encoded key of a group without windows. The table sets it, so its part has no lines."""

    kind = "key"
    fixed_type = bytes
    min_values = 0
    can_subtract = True
    needs_input = False

    def compile(self, values: Input, state: StateBuilder) -> str:
        state.key_field = state.add("group_key", Part(bytes, b""))
        return f"s.{state.key_field}"


GROUP_KEY: Final = GroupKey()
