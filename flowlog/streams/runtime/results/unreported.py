"""Stores the rows that a task's SQL views fail to compute, until they are retracted or reported.

Such a failure may be transient; see `jobs.failure_reports`.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final

from msgspec import UNSET

from flowlog.streams.operators.changing_rows.row_changes import (
    CHANGE_COUNT,
    CHANGE_IDENTITY,
    CHANGE_OLD,
    CHANGES,
    Changer,
    RowChange,
)
from flowlog.streams.operators.changing_rows.unreported import (
    Failure,
    Place,
    UnreportedFailures,
    place_of,
)
from flowlog.streams.operators.operator import Operator
from flowlog.streams.operators.rows import OnRetraction
from flowlog.streams.topology.graph.nodes import Node, StoreNode
from flowlog.streams.topology.operator_chain import Given

from .failures import Failures, StoredError, excerpt, line_of_user

FAILURE_MAX_BYTES: Final = 400_000
"""A larger row is reported at once, because the changelog may refuse it."""


class Unreported:
    """The failures that one task has kept and not reported yet.

    The job sets `commit`, which is above the numbers of the task's earlier commits.
    """

    def __init__(
        self,
        stores: Iterable[StoreNode],
        operator_of: Callable[[StoreNode], Operator],
        failures: Failures,
    ) -> None:
        self.stores = [store for store in stores if store.failing_steps]
        self.commit = 1
        self._by_step = {step: store for store in self.stores for step in store.failing_steps}
        self._operator_of = operator_of
        self._failures = failures

    @property
    def oldest_commit(self) -> int:
        """See `TaskPosition.unreported`."""
        return min(
            filter(None, (self._kept(store).oldest_commit for store in self.stores)), default=0
        )

    def postpone(self, error: Exception, step: Node, given: Given) -> bool:
        """Keep a failure for later; False if it has to be reported at once."""
        if step not in self._by_step or given.key is None:
            return False
        if step.carries_rows:
            row = given.raw
            identity = given.key
            count = 1
        else:
            _, row, identity, count = given.value or CHANGES.decode(given.raw or b"")
        if row is None or len(row) + 2 * len(identity) > FAILURE_MAX_BYTES:
            return False
        has_functions = step.in_view is not None and bool(step.in_view.functions)
        failure = Failure(
            step.name,
            given.key,
            identity,
            row,
            given.time_ms,
            type(error).__qualname__,
            excerpt(str(error)),
            excerpt("".join(traceback.format_exception(error))) if has_functions else "",
            line_of_user(error) if has_functions else "",
        )
        place = place_of(step.name, given.key, identity, step.window_bytes)
        self._kept(self._by_step[step]).hold(place, failure, error, count=count, commit=self.commit)
        return True

    def on_retraction(self, step: Node) -> OnRetraction:
        return partial(self._retract, step) if step in self._by_step else lambda *_: None

    def watching(self, step: Node, changer: Changer) -> Changer:
        """Wrap a changer, so that a retraction cancels its row's failure.

        For a step without a store, which may not compute a retracted row again.
        """
        if step not in self._by_step:
            return changer

        def change(key: Any, given: RowChange) -> Iterable[tuple[Any, RowChange]]:
            if key is not None and (given[CHANGE_OLD] is not None or step.carries_rows):
                self._retract(step, key, given[CHANGE_IDENTITY], given[CHANGE_COUNT])
            return changer(key, given)

        return change

    def places(self) -> Iterator[tuple[StoreNode, Place]]:
        return ((store, place) for store in self.stores for place in self._kept(store).places())

    def maybe_report(
        self, store: StoreNode, place: Place, *, unchanged_since: int, failing_since: int
    ) -> None:
        """See `UnreportedFailures.take`. Raises as `Failures.handle`."""
        kept = self._kept(store)
        taken = kept.take(place, unchanged_since=unchanged_since, failing_since=failing_since)
        if taken is None:
            return
        failure, raised = taken
        step = next(
            (step for step in store.failing_steps if step.name == failure.step),
            store.failing_steps[0],
        )
        error = raised or StoredError.like(
            failure.kind, failure.message, failure.trace, failure.place
        )
        given = Given(failure.key, (None, failure.row, failure.identity, 1), failure.time_ms, UNSET)
        if step.carries_rows:
            given = given._replace(value=None, raw=failure.row)
        row = failure.key, failure.row, failure.time_ms
        self._failures.handle(error, step, None, row, None, given, may_wait=False)

    def _retract(self, step: Node, key: bytes, identity: bytes, count: int) -> None:
        if not (kept := self._kept(self._by_step[step])).is_empty:
            kept.retract(place_of(step.name, key, identity, step.window_bytes), count)

    def _kept(self, store: StoreNode) -> UnreportedFailures:
        operator = self._operator_of(store)
        assert isinstance(operator, UnreportedFailures), store.name
        return operator
