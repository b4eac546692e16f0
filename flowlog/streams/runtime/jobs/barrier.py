"""Lets a long-running job wait until the tasks of all workers have committed the same phase of it.

A *session* is one membership of the worker in its app's group.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from math import inf
from typing import Final

from flowlog.streams.ports import TopicPart
from flowlog.streams.runtime.session_context import SessionContext
from flowlog.streams.stored.positions import TaskPosition

CHECK_S: Final = 0.2
"""How often the jobs ask the cluster how far the other tasks are."""

Positions = Mapping[TopicPart, TaskPosition]


class Barriers:
    """The check that tells a job whether the tasks of all workers have committed one of its phases.

    The jobs of a session share it, so that a pass reads the app's commits once at most.
    """

    def __init__(self, session_context: SessionContext) -> None:
        self._session_context = session_context
        self._passed: set[Hashable] = set()
        self._next_check_s = -inf
        self._is_checking = False
        self._positions: Positions | None = None

    def begin_pass(self) -> None:
        self._is_checking = False
        self._positions = None

    def may_ask(self) -> bool:
        """Whether this is one of the passes in which the jobs ask the cluster."""
        if (
            not self._is_checking
            and (now_s := self._session_context.clock.monotonic_s()) >= self._next_check_s
        ):
            self._is_checking = True
            self._next_check_s = now_s + CHECK_S
        return self._is_checking

    def positions(self) -> Positions:
        """The app's commits, as read in this pass. Raises ClientError."""
        if self._positions is None:
            self._positions = self._session_context.quick_admin.positions(self._session_context.app)
        return self._positions

    def has_passed(self, point: Hashable, is_reached: Callable[[Positions], bool]) -> bool:
        """Whether the commits have reached a point, at any check so far. Raises ClientError."""
        if point not in self._passed and self.may_ask() and is_reached(self.positions()):
            self._passed.add(point)
        return point in self._passed
