"""Calls and retries a concurrent user function that keeps state for each key.

Each try, or *attempt*, works on its own copy of the state, so a failed one leaves no trace.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from flowlog.streams.functions.context import Ctx, State
from flowlog.streams.functions.signatures import Form
from flowlog.streams.operators.steps.key_timers import DueTimer, TimerChanges
from flowlog.streams.operators.steps.timers import TimerClock, check_timer
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.nodes import StatefulNode

from .attempts import Attempts, Item
from .call_pool import CallPool


@dataclass(slots=True, kw_only=True)
class StateItem(Item):
    """The input of one call: a record or a timer, with the encoded state of its key."""

    state: bytes | None
    timer: DueTimer | None
    stream_time_ms: int


class StateChange(NamedTuple):
    """The results, new state and timer changes of one call. They take effect together."""

    results: Sequence[Any]
    state: bytes | None
    timers: TimerChanges


class StateAttempts(Attempts):
    """The attempts of one step with state in one task. `run` returns a `StateChange`."""

    def __init__(
        self,
        node: StatefulNode,
        pool: CallPool,
        serde: Serde[Any],
        clocks: Mapping[str, TimerClock],
    ) -> None:
        """`clocks`: by the name of each timer."""
        super().__init__(node, pool)
        self._handlers = node.timers | node.wall_timers
        self._serde = serde
        self._clocks = clocks

    async def _attempt(self, items: Sequence[Any], values: Sequence[Sequence[Any]]) -> StateChange:
        item: StateItem = items[0]
        function = self._node.function
        arguments = list(values[0])
        if item.timer is not None:
            check_timer(self._clocks, item.timer.name)
            function = self._handlers[item.timer.name]
            arguments = []
        state = State[Any](None if item.state is None else self._serde.decode(item.state))
        context = self._new_context(item)
        timers = TimerChanges(self._clocks, item.timer)
        if self._handlers:
            context.timers = timers
        for parameter in function.parameters or ():
            if parameter.is_resource:
                arguments.append(self._pool.resources.get(parameter))
            elif parameter.is_injected:
                arguments.append(context if parameter.origin is Ctx else state)
        try:
            returned = await self._call(function.call, function.form, arguments, item)
        finally:
            context.close()
        results = returned if function.form is Form.GENERATOR else (returned,)
        encoded = None if state.value is None else self._serde.encode(state.value)
        return StateChange(results, encoded, timers)
