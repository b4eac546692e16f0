"""The stage of an `async def` step."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import wraps
from typing import Any

from flowlog.streams.context import Ctx, Send
from flowlog.streams.errors import TableMovingError
from flowlog.streams.operators.rows import OnFailure
from flowlog.streams.serdes.serde import STR
from flowlog.streams.topology.nodes import MapNode, Node
from flowlog.streams.topology.topology import SubTopology

from .async_steps import AsyncFunction, AsyncRunner, Concurrency, may_suspend
from .stages import Continue


class AsyncStage:
    """An `async def` step: a batch at a time, its results in input order."""

    def __init__(
        self,
        node: MapNode,
        runner: AsyncRunner,
        send: Send,
        fail: OnFailure,
        then: Continue,
    ) -> None:
        self.inputs: Sequence[list[Any]] = ([],)
        self.node = node
        self._runner = runner
        self._send = send
        self._fail = fail
        self._then = then
        self.may_suspend = may_suspend(node.function.call)
        self.concurrency = Concurrency(node.concurrency, by_key=node.ordered == "key")

    def process(self, stream_time_ms: int) -> None:
        [gathered] = self.inputs
        if not gathered:
            return
        rows = list(gathered)
        gathered.clear()
        calls = [(row[0], self._arguments(row)) for row in rows]
        function = self.node.function.call
        if self.may_suspend:
            if self.node.function.takes_context:
                function = _closing_context(function)
            results = self._runner.run(function, calls, self.concurrency)
        else:
            results = self._runner.run_at_once(function, calls)
        done = []
        for (key, values, timestamp_ms, message, row_time_ms, headers), call, result in zip(
            rows, calls, results, strict=True
        ):
            if isinstance(result, BaseException):
                if isinstance(result, TableMovingError) or not isinstance(result, Exception):
                    raise result
                if self.node.function.takes_context:
                    context: Ctx = call[1][-1]
                    context.take_back()
                self._fail(result, (key, values[0], timestamp_ms, message, row_time_ms))
            else:
                done.append((key, result, timestamp_ms, message, row_time_ms, headers))
        self._then(done)

    def has_room(self, limit: int) -> bool:
        """Whether more rows would run in the time of `limit` sequential calls."""
        [rows] = self.inputs
        keys = Counter(row[0] for row in rows if self.concurrency.by_key and row[0] is not None)
        return len(rows) < self.concurrency.calls and max(keys.values(), default=0) <= limit

    def _arguments(self, row: Any) -> tuple[Any, ...]:
        key, values, timestamp_ms, message, _, _ = row
        if not self.node.function.takes_context:
            return tuple(values)
        context = Ctx(self.node.input_key_serde or STR, self._send)
        context.bind(message, key, timestamp_ms)
        return (*values, context)


def _closing_context(function: AsyncFunction) -> AsyncFunction:
    """A task that outlives the call must not send: its record may have failed, or be committed."""

    @wraps(function)
    async def call(*arguments: Any) -> Any:
        try:
            return await function(*arguments)
        finally:
            arguments[-1].close()

    return call


def may_query(sub_topology: SubTopology) -> bool:
    """Whether a step may query any table and wait for the result."""
    nodes = (stage.node for stage in sub_topology.stages)
    return any(isinstance(node, MapNode) and may_suspend(node.function.call) for node in nodes)


def shared_concurrency(
    sub_topology: SubTopology, stages: Sequence[AsyncStage]
) -> Concurrency | None:
    """The concurrency all suspending async steps allow; None if calls cannot overlap."""
    steps = [stage.concurrency for stage in stages if stage.may_suspend]
    if not steps or any(source.is_one_by_one for source in sub_topology.sources):
        return None
    return Concurrency(min(step.calls for step in steps), any(step.by_key for step in steps))


def find_gathering_step(
    sub_topology: SubTopology, stages: Sequence[AsyncStage]
) -> tuple[AsyncStage | None, set[Node]]:
    """The step that gathers rows over several turns, and the steps that wait for it.

    Inputs may alternate with every record, so a turn alone would run one call at a time.
    """
    if shared_concurrency(sub_topology, stages) is None or len(sub_topology.sources) == 1:
        return None, set()
    steps = [step for step in stages if step.may_suspend]
    held = sub_topology.independent_from(steps[0].node)
    if not held.issuperset(step.node for step in steps):
        return None, set()
    return steps[0], set(held)
