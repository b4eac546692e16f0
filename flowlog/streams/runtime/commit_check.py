"""Notices that the cluster has lost a worker's commits, as a single broker can in a power cut.

The worker would go on from offsets and tables that nobody else has, and skip the new records at those
offsets. Its next commit would hide that, so it checks first whenever a broker was away. It may have
skipped all new records and have nothing to commit, so it also checks once the broker is back.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from math import inf
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.client.errors import ClientError, is_transient
from flowlog.errors import FlowlogError
from flowlog.streams.losses import note_loss
from flowlog.streams.ports import GiveUp, GroupInput
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import decode_position
from flowlog.streams.topology.topology import TaskId

from .session_context import SessionContext

log: Final = logging.getLogger("flowlog.streams.commit")

RETRY_PAUSE_S: Final = 0.2
BACK_AFTER_S: Final = 3.0
"""A broker counts as back after so long without an error."""


class CommitsLostError(FlowlogError):
    """The error for a cluster that has lost commits of this worker.

    The worker has to start again from what the cluster has.
    """

    def __init__(self) -> None:
        super().__init__(
            "the cluster has lost the last commits; the worker starts again from those that are left."
            " If a broker lost power, tables may be off by its last seconds until the app is reset",
            code="COMMITS_LOST",
        )


class CommitCheck:
    """A check that compares a worker's last commits with those that the cluster has.

    Used by the task thread only.
    """

    def __init__(self, context: SessionContext) -> None:
        self._reader = context.input
        self._sender = context.output
        self._clock = context.clock
        self._failed_s = -inf
        self._checked_error_s: float | None = context.input.last_error_s
        """The time of the reader's last error when the commits were checked; None forces a check."""

    def note_refusal(self) -> None:
        """A commit was refused, perhaps by a broker that has just come back."""
        self._checked_error_s = None

    def maybe_check_idle(self, tasks: Collection[Task]) -> None:
        """Check the commits when there is nothing to commit. It tries once, and raises as
        `maybe_check`.
        """
        error_s = self._reader.last_error_s
        if self._checked_error_s == error_s or not tasks:
            return
        if self._clock.monotonic_s() >= max(error_s, self._failed_s) + BACK_AFTER_S:
            try:
                self._check(tasks)
            except ClientError as error:
                log.debug("cannot read the group's commits: %s", error)
                self._failed_s = self._clock.monotonic_s()

    def maybe_check(self, tasks: Collection[Task], give_up: GiveUp) -> None:
        """Check the commits before the next one. Like a commit, it waits for a broker that is away.

        Raises:
            CommitsLostError: the cluster has an older commit of a task.
            CommitRefusedError: a failed producer cannot be replaced yet.
        """
        while self._checked_error_s != self._reader.last_error_s and not give_up():
            try:
                self._check(tasks)
            except ClientError as error:
                if not is_transient(error):
                    return  # The commit will say why.
                log.warning("the commit waits: %s; trying again", error, extra=RARELY)
                self._clock.sleep(RETRY_PAUSE_S)  # Clients are not notified when a broker is back.

    def _check(self, tasks: Collection[Task]) -> None:
        self._sender.replace_failed_producer()  # Its transaction may hold the offsets.
        if any(count < 0 for count in commits_ahead(self._reader, tasks).values()):
            note_loss("commits")
            raise CommitsLostError
        self._checked_error_s = self._reader.last_error_s


def commits_ahead(reader: GroupInput, tasks: Collection[Task]) -> dict[TaskId, int]:
    """For each task, the group's commit number minus the one that this worker committed last.

    Raises:
        ClientError: the cluster does not say.
    """
    by_part = {(topic, task.partition): task for task in tasks for topic in task.committed_offsets}
    ahead: dict[TaskId, int] = {}
    for entry in reader.committed(list(by_part)):
        task = by_part[entry.topic, entry.partition]
        if (position := decode_position(entry.metadata)) is not None:
            count = position.commit_number - task.committed_position.commit_number
            ahead[task.id] = max(count, ahead.get(task.id, count))
    return ahead
