"""Lets the steps store rows of `LAYOUT_FORMAT` once every task of the app has a worker that reads them.

So workers of earlier releases go on during a rolling upgrade. The earlier rows need no conversion: the steps
read both layouts. With `OLD_LAYOUTS` set, the steps convert the new rows back, some at each commit.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping, Sequence
from typing import Any, Final

from flowlog.streams.runtime.tasks.shares import Share
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import LayoutUse, TaskPosition

from .barrier import Positions
from .job import IsOver, Job, JobTools, Need

log: Final = logging.getLogger("flowlog.streams.tasks")

OLD_LAYOUTS: Final = "FLOWLOG_OLD_LAYOUTS"


class LayoutShare(Share):
    """It holds nothing back."""

    def __init__(self, task: Task, last: LayoutUse, *, least: LayoutUse, is_allowed: bool) -> None:
        """`least`: what its commits say while the task has no such rows."""
        super().__init__(task)
        self.is_allowed = is_allowed
        self._committed, self._least = last, least

    def start(self) -> None:
        for stage in self.task.pipeline.operator_stages:
            stage.operator.may_use_new_layout = self.is_allowed

    def position_fields(self) -> Mapping[str, Any]:
        return {"layouts": self._use()}

    def written(self) -> None:
        before, self._committed = self._committed, self._use()
        if before is LayoutUse.STORED and self._committed is LayoutUse.UNKNOWN:
            log.info("%s: task %s has only the layouts of 0.2.0 now", self.task.app, self.task.id)

    def _use(self) -> LayoutUse:
        """A step that a rebuild has switched off does not know its rows."""
        stages = self.task.pipeline.operator_stages
        is_unknown = self._committed is LayoutUse.STORED and any(one.is_off for one in stages)
        is_stored = is_unknown or any(one.has_new_layout for one in stages)
        return LayoutUse.STORED if is_stored else self._least


class LayoutJob(Job[LayoutShare]):
    """The steps do its work as they flush, so it takes no steps itself."""

    name = "a change of layouts"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        has_use = any(node.knows_new_layout for _, node in tools.around.topology.stores())
        self._is_wanted = has_use and os.environ.get(OLD_LAYOUTS, "") in ("", "0")
        self._is_allowed = False

    def join(self, task: Task, last: TaskPosition) -> LayoutShare:
        self._is_allowed |= self._is_wanted and last.layouts is LayoutUse.STORED
        least = LayoutUse.READABLE if self._is_wanted else LayoutUse.UNKNOWN
        return LayoutShare(task, last.layouts, least=least, is_allowed=self._is_allowed)

    def poll(self, shares: Sequence[LayoutShare]) -> Sequence[LayoutShare]:
        if self._is_wanted and not self._is_allowed and shares:
            with self._asking_cluster():
                self._is_allowed = self._barriers.has_passed("layouts", self._can_all_read)
        for share in shares if self._is_allowed else ():
            if not share.is_allowed:
                share.is_allowed = True
                share.start()
        return ()

    def need(self, share: LayoutShare) -> Need | None:
        return None

    def step(self, share: LayoutShare, is_over: IsOver) -> bool:
        return False

    def _can_all_read(self, positions: Positions) -> bool:
        topics = self._links.topics.topology.source_topics()
        return all(one.layouts for (topic, _), one in positions.items() if topic in topics)
