"""The state of `jobs.transactions` in the tasks that read a database's records, and in the views' task."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from flowlog.base.text_values import listed
from flowlog.streams.operators.gathering.commit_batches import InputOffset
from flowlog.streams.operators.gathering.frontiers import Frontiers
from flowlog.streams.operators.gathering.inbox import Inbox
from flowlog.streams.runtime.steps.transaction_input import TransactionInput
from flowlog.streams.stored.positions import NO_WAITS, TaskPosition, TransactionWaits
from flowlog.streams.topology.topology import Topology, TransactionPlan

from .holds import TaskHold

if TYPE_CHECKING:
    from .task import Task

STALLED_S: Final = 10.0
"""A source is named once the views have waited for so long without coming any further."""


class SourceHold(TaskHold):
    """The hold of a task that sends a source's rows to the views. It holds nothing back."""

    def __init__(self, task: Task, plan: TransactionPlan) -> None:
        super().__init__(task)
        self._ways = {topic: plan.ways[topic] for topic in task.topics if topic in plan.ways}
        self._sent: tuple[InputOffset, ...] = ()

    def start(self) -> None:
        task = self.task
        pipeline = self.task.pipeline
        assert task.outputs.commit_batches is not None, "it writes exchanges"
        task.progress.needs_commit = True
        for topic, way in self._ways.items():
            task.outputs.commit_batches.sources |= dict.fromkeys(
                way.exchanges, (topic, task.partition)
            )
            tables = [stage for stage in pipeline.operator_stages if stage.node in way.tables]
            pipeline.transactions[topic] = TransactionInput(
                task.outputs, way.exchanges, tables, lambda stage: pipeline.time.time_of(stage.node)
            )

    def flush(self) -> None:
        task = self.task
        if task.progress.defers_watermarks:  # See `defer_watermarks`; a commit follows.
            return
        offsets = tuple(
            InputOffset(topic, task.partition, task.next_offsets.get(topic, 0))
            for topic in self._ways
        )
        if offsets != self._sent:
            assert task.outputs.commit_batches is not None, "it writes exchanges"
            task.outputs.commit_batches.offsets = self._sent = offsets


class WaitingHold(TaskHold):
    """The hold of the views' task. It holds the rows and the queries of incomplete views, and a handover.

    frontiers: None while no view waits for transactions.
    streams: the views that only add rows, and so have none to hold.
    exempt: the views that publish what they have, because nothing else will come to them.
    wait: completes the words "waits for"; "" unless a source has kept the views waiting for long.
    """

    def __init__(self, task: Task, topology: Topology, last: TaskPosition, *, is_on: bool) -> None:
        super().__init__(task)
        self.frontiers: Frontiers | None = None
        self.streams: Collection[str] = ()
        self.exempt: Collection[str] = ()
        self.wait = ""
        self.is_rebuilt = bool(last.transactions.views)
        self.drained_request = 0
        self._topology = topology
        self._is_on = is_on
        self._inbox: Inbox | None = None
        self._stalled_since_s: dict[tuple[str, Any], float] = {}
        """By a topic that views wait for, and its frontier."""

    def start(self) -> None:
        if isinstance(inbox := self.task.pipeline.operator_stages[0].operator, Inbox):
            self._inbox = inbox  # A rebuild may leave it out.
            inbox.waiting.follow(dict.fromkeys(self._exchanges()))
            if self._is_on:
                self._let_views_wait(inbox)

    def _let_views_wait(self, inbox: Inbox) -> None:
        task = self.task
        plan = self._topology.transactions
        left_out = {step.public_name for step in self._topology.off if step.has_store}
        views = {view: sources for view, sources in plan.views.items() if view not in left_out}
        waiting = inbox.waiting
        names = self._exchanges()
        waiting.follow(
            {name: view if (view := plan.exchanges.get(name)) in views else None for name in names}
        )
        waiting.keep_cuts(views)
        self.frontiers = Frontiers(views, waiting)
        assert task.pipeline.views is not None, "it is the views' task"
        tables = [view for view in views if task.pipeline.views.staged_rows_of(view) is not None]
        self.streams = views.keys() - tables
        task.pipeline.views.is_incomplete = self._is_incomplete
        task.pipeline.views.unanswered = frozenset(
            view
            for view in tables
            if not (waiting.cut_of(view).has_begun or next(task.stores[view].scan(b"", None), None))
        )

    def _exchanges(self) -> list[str]:
        return [source.topic.name for source in self.task.sub_topology.exchanges]

    def _is_incomplete(self, view: str) -> bool:
        frontiers = self.frontiers
        if frontiers is None or view not in frontiers.views or view in self.exempt:
            return False
        return bool(frontiers.awaited(view))

    # Work

    @property
    def has_work(self) -> bool:
        """Whether the bounds matter: rows wait or are about to, or a view is incomplete."""
        assert self.frontiers is not None
        waits = self._waits()
        is_waiting = waits.offset is not None or waits.incomplete or self.frontiers.has_samples
        return bool(is_waiting or self.has_due_rows or self.task.inputs.topics[0])

    @property
    def has_due_rows(self) -> bool:
        return self._inbox is not None and self._inbox.waiting.has_due_rows

    def advance(self, now_s: float) -> None:
        """Move the bounds as far as the frontiers allow."""
        assert self.frontiers is not None
        names = self.task.holds.filling_stores()
        stores = self.task.sub_topology.stores
        self.frontiers.advance(now_s, {node.public_name for node in stores if node.name in names})
        self.exempt = ()

    def release(self, views: Iterable[str], *, exempt: Collection[str]) -> None:
        """Let these views take all rows."""
        assert self.frontiers is not None
        self.frontiers.release(views)
        self.exempt = exempt

    def take_due_rows(self) -> bool:
        """Run the steps over the rows that are within the bounds; return whether there were any."""
        if has_rows := self.has_due_rows:
            self.task.progress.needs_commit = True
            self.task.pipeline.process_stages()
        self.maybe_ask_for_commit()
        return has_rows

    def hold_handover(self, holds: bool) -> None:
        if holds != self.holds_handover:
            self.holds_handover = holds
            self.task.holds.refresh()

    def note_waits(self, now_s: float) -> None:
        """Update `wait`."""
        frontiers = self.frontiers
        assert frontiers is not None
        lagging = {view: frontiers.lagging(view) for view in frontiers.views}
        keys = {
            (topic, frontiers.positions.get(topic)) for own in lagging.values() for topic in own
        }
        self._stalled_since_s = {key: self._stalled_since_s.get(key, now_s) for key in keys}
        stalled = {
            key[0] for key, at_s in self._stalled_since_s.items() if now_s - at_s > STALLED_S
        }
        views = sorted(view for view, topics in lagging.items() if topics & stalled)
        logs = frontiers.logs or {}
        awaited = [
            f"the {'transactions' if topic in logs and logs[topic].complete_lsn else 'snapshot'}"
            f" of source {topic}"
            for topic in sorted(stalled)
        ]
        self.wait = f"{listed(awaited)}, which holds up {listed(views)}" if views else ""

    # Commits

    def maybe_ask_for_commit(self) -> None:
        assert self._inbox is not None
        if self._inbox.dirty_count() or self._waits() != self.task.committed_position.transactions:
            self.task.progress.needs_commit = True

    def position_fields(self) -> Mapping[str, Any]:
        return {"transactions": self._waits()}

    def written(self) -> None:
        views = self.task.pipeline.views
        if views is not None and views.unanswered:
            incomplete = self.task.committed_position.transactions.incomplete
            views.unanswered = frozenset(incomplete).intersection(views.unanswered)

    def _waits(self) -> TransactionWaits:
        frontiers = self.frontiers
        if frontiers is None or self._inbox is None:
            return NO_WAITS
        offset = min((head.offset for _, head in self._inbox.waiting.heads()), default=None)
        incomplete = tuple(filter(self._is_incomplete, frontiers.views))
        waits = TransactionWaits(tuple(self._topology.transactions.ways), offset, incomplete)
        if not self.is_rebuilt:
            return waits
        positions = self.task.committed_position.transactions.frontiers | frontiers.positions
        return replace(waits, views=tuple(frontiers.views), frontiers=positions)
