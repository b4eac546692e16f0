"""Rolling upgrades: decides when an app may write a data format that earlier releases cannot read.

Each commit says which formats its worker reads, and when such a worker took the task from an earlier
release. A format begins in two steps:

1. No task has had a worker that cannot read it for `UPGRADE_WAIT_MS`, or the user has ended that wait.
   The commits then get the format's number, and an earlier release refuses to start from them.
2. All tasks have committed with that number. Only now `allows` is true, so the new form may also go into
   topics that other tasks read.

An app without commits takes both steps at once. So does a worker that is alone on its cluster.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Collection
from math import inf
from typing import Final

from msgspec.structs import replace

from flowlog.client.errors import ClientError
from flowlog.streams import formats
from flowlog.streams.durations import to_text
from flowlog.streams.ports import Admin
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.tasks")

OLD_LAYOUTS: Final = "FLOWLOG_OLD_LAYOUTS"
UPGRADE_WAIT_MS: Final = 86_400_000
WAITING_CHECK_S: Final = 5.0
BEGINNING_CHECK_S: Final = 0.2


class FormatGate:
    """The gate that tells a worker which formats it may write, and notes them in its commits.

    Used by the task thread only. With `OLD_LAYOUTS` set, the worker counts as one of 0.2.0.
    """

    def __init__(
        self,
        admin: Admin,
        topology: Topology,
        finished_upgrade_ms: Callable[[], int],
        *,
        is_alone: bool,
    ) -> None:
        """`finished_upgrade_ms`: see `Versions`."""
        self.keeps_old_formats = os.environ.get(OLD_LAYOUTS, "") not in ("", "0")
        self._admin = admin
        self._clock = admin.clock
        self._app = topology.app
        self._topics = set(topology.source_topics())
        self._finished_upgrade_ms = finished_upgrade_ms
        self._is_alone = is_alone
        self._announced = self._allowed = self._logged_ms = 0
        self._next_check_s: dict[int, float] = {}

    def allows(self, number: int) -> bool:
        """Whether data of this format may be written. Once it is true, it stays so until the `Session` ends.

        Ask only if the app has a use for the format, because asking leads to the lock-out of earlier
        releases. Ask when the session begins, and then as often as you like.
        """
        if number > self._allowed and not self.keeps_old_formats:
            if self._is_alone:
                self._announced = self._allowed = number
            elif self._clock.monotonic_s() >= self._next_check_s.get(number, -inf):
                self._check(number)
        return number <= self._allowed

    def has_begun(self, number: int) -> bool:
        """What `allows` has last said. It asks for nothing, and any thread may call it."""
        return number <= self._allowed

    def stamp(self, position: TaskPosition, last: TaskPosition) -> TaskPosition:
        """A task's next position, with what it says about formats."""
        # The rows of `LAYOUT_FORMAT` can be converted back, and a task that has any says so itself.
        begun = last.format if last.format > formats.LAYOUT_FORMAT else formats.FORMAT
        position = replace(position, format=max(begun, self._announced))
        if self.keeps_old_formats:
            return position
        is_upgrade = last.commit_number and last.newest_readable < formats.NEWEST_FORMAT
        upgraded_ms = self._clock.now_ms() if is_upgrade else last.upgraded_ms
        return replace(position, reads=formats.NEWEST_FORMAT, upgraded_ms=upgraded_ms)

    def announce(self, tasks: Collection[Task]) -> None:
        """Make the running tasks commit, also idle ones, while a format waits for their commits."""
        if self._announced > self._allowed:
            for task in tasks:
                task.progress.needs_commit |= task.committed_position.format < self._announced

    def _check(self, number: int) -> None:
        try:
            committed = self._admin.positions(self._app)
        except ClientError as error:
            log.debug("cannot read the group's committed offsets: %s", error)
        else:
            positions = [
                position for (topic, _), position in committed.items() if topic in self._topics
            ]
            has_number = [position.format >= number for position in positions]
            if any(has_number) or self._have_earlier_workers_left(number, positions):
                self._announced = max(self._announced, number)
            if all(has_number):
                self._allowed = number
        pause_s = BEGINNING_CHECK_S if self._announced >= number else WAITING_CHECK_S
        self._next_check_s[number] = self._clock.monotonic_s() + pause_s

    def _have_earlier_workers_left(self, number: int, positions: Collection[TaskPosition]) -> bool:
        if any(position.newest_readable < number for position in positions):
            return False
        upgraded_ms = max((position.upgraded_ms for position in positions), default=0)
        left_ms = upgraded_ms + UPGRADE_WAIT_MS - self._clock.now_ms()
        if left_ms <= 0 or upgraded_ms <= self._finished_upgrade_ms():
            return True
        if upgraded_ms != self._logged_ms:
            self._logged_ms = upgraded_ms
            log.info(
                "%s: all tasks run this release. Its formats begin in %s, and then workers of earlier"
                " releases cannot return. To begin now: flowlog app finish-upgrade %s%s",
                *(self._app, to_text(-(-left_ms // 60_000) * 60_000)),
                *(name_and_version(self._app).name, self._admin.settings.option),
            )
        return False
