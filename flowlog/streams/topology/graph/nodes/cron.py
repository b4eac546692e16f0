"""The step that emits the ticks of `@app.cron`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.steps.cron_clock import CronClock
from flowlog.streams.operators.steps.cron_schedule import CronSchedule
from flowlog.streams.state.layout import PARTITION, Expiry, RowKind, StoreLayout

from .base import Node, StoreNode
from .facts import TimeFacts
from .step_context import StepContext


@dataclass(eq=False, kw_only=True)
class CronNode(StoreNode):
    """A step that emits a record for each tick of a cron schedule.

    Its parent is an empty topic, which gives it a task.
    """

    cron: CronSchedule
    key: str

    kind = "cron"
    is_clock = True
    has_keys = False
    is_table = False
    emits_results = True
    reads_values = False
    time = TimeFacts(has_wall_timers=True)

    def declare_rows(self) -> StoreLayout:
        return StoreLayout(RowKind("last tick", PARTITION, Expiry.NEVER))

    def build(self, context: StepContext) -> Operator:
        # If the topic has been given more partitions, their tasks must not tick too.
        if context.partition != 0:
            return Operator()
        return CronClock(
            context.stores[self.name], self.cron, self.key.encode(), context.wall_clock
        )


def clock_stops(nodes: Iterable[Node], *, start_ms: int, end_ms: int) -> Iterator[int]:
    """Where a test's clock stops on its way from start to end: at every tick, and at the end."""
    crons = [node.cron for node in nodes if isinstance(node, CronNode)]
    while (start_ms := min((cron.next_after(start_ms) for cron in crons), default=end_ms)) < end_ms:
        yield start_ms
    yield end_ms
