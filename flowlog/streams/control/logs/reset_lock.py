"""Lets one reset or repartitioning of an app run at a time.

The lock is the topic `APP.flowlog-reset`. As in the version log, only the first entry with each number
counts. The holder appends the next entry between its steps. If none comes for `LEASE_S`, another reset
takes over, and the earlier one stops before its next step. No two machines' clocks are compared.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import Final
from uuid import uuid4

import msgspec

from flowlog.errors import FlowlogError
from flowlog.streams.control.creating import RECHECK_AFTER_S
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.names import reset_topic
from flowlog.streams.topology.placement import Placement

from .control_log import ControlLog

log: Final = logging.getLogger("flowlog.streams.reset")

LEASE_S: Final = 20.0
RENEW_S: Final = 2.0
POLL_S: Final = 0.5


class StateMove(msgspec.Struct, frozen=True):
    """The goal of a repartitioning, and the partition counts that the app's topics had before it."""

    placement: Placement
    counts: dict[str, int]


class Attempt(msgspec.Struct, frozen=True):
    """An entry of the lock's topic: a reset or repartitioning takes, renews or releases the lock.

    topics, rewritten: those of the `ResetPlan`; a later attempt cannot get them from deleted commits.
    holder: the id of the running reset; "" once it has failed.
    move: None for a reset.
    """

    topics: tuple[str, ...] = ()
    rewritten: tuple[str, ...] = ()
    number: int = 0
    holder: str = ""
    move: StateMove | None = None


def read_attempts(admin: Admin, app: str) -> list[Attempt]:
    """The records of the reset topic; none if no reset is under way."""
    return ControlLog(admin, reset_topic(app), Attempt, refuses_hidden=True).read().entries


class ResetLock:
    """One reset's hold on an app. Its methods raise StateError, RESET_RUNS, if another one has it."""

    def __init__(
        self,
        admin: Admin,
        app: str,
        *,
        topics: Sequence[str],
        rewritten: Sequence[str],
        move: StateMove | None = None,
    ) -> None:
        self._admin = admin
        self._app = app
        self._own = Attempt(tuple(topics), tuple(rewritten), holder=uuid4().hex, move=move)
        self._last = Attempt()
        self._renewed_s = 0.0

    def wait_until_free(self) -> None:
        """Find out whether the last holder is alive. It writes nothing."""
        self._last = self._read()
        if not self._last.holder:
            return
        log.warning(
            "another %s of %s has begun: waiting up to %.0f s to see whether it still runs",
            self._last_command,
            self._app,
            LEASE_S,
        )
        deadline_s = self._admin.clock.monotonic_s() + LEASE_S
        while self._admin.clock.monotonic_s() < deadline_s:
            self._admin.clock.sleep(POLL_S)  # Clients are not notified when a topic is deleted.
            if self._read() != self._last:
                raise self._other_reset()

    def take(self) -> None:
        """Take or renew the lock, unless another reset has appended an entry since the last read."""
        self._append(self._own.holder)

    def keep(self) -> None:
        """Renew the lock if that is due. Call it before each step."""
        if self._admin.clock.monotonic_s() - self._renewed_s >= RENEW_S:
            self.take()

    def release(self) -> None:
        """After a failure, let the next attempt begin at once. Workers stay locked out."""
        with suppress(FlowlogError):  # Then the lease runs out.
            self._append("")

    def _append(self, holder: str) -> None:
        started_s = self._admin.clock.monotonic_s()
        if self._read() != self._last:  # Also, the append would create a finished reset's topic.
            raise self._other_reset()
        entry = msgspec.structs.replace(self._own, number=self._last.number + 1, holder=holder)
        ControlLog(self._admin, reset_topic(self._app), Attempt).append(entry)
        if self._read(is_written=True) != entry:
            raise self._other_reset()
        self._last = entry
        self._renewed_s = started_s

    def _read(self, *, is_written: bool = False) -> Attempt:
        """The last entry that counts."""
        attempts = read_attempts(self._admin, self._app)
        if not attempts and (is_written or self._last.number):
            self._admin.clock.sleep(RECHECK_AFTER_S)  # This broker may not know the new topic yet.
            attempts = read_attempts(self._admin, self._app)
        last = Attempt()
        for attempt in attempts:
            if attempt.number == last.number + 1:
                last = attempt
        return last

    @property
    def _last_command(self) -> str:
        return "repartitioning" if self._last.move else "reset"

    def _other_reset(self) -> StateError:
        return StateError(
            f"another {self._last_command} of {self._app} is running, or has just ended",
            code="RESET_RUNS",
            hint="wait for it; run this one again only if the app still needs it",
            try_command=f"flowlog app describe {self._app}",
        )
