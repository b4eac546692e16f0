"""Runs the real rebuild, rollback and repartitioning for `app.test()`, on `LockstepWorker`s.

A *rebuild* computes the state of an app's next version beside the *live* one, which it then replaces.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from flowlog.streams.control.commands.driver import run_command
from flowlog.streams.control.commands.rebuild.rebuild import Rebuild
from flowlog.streams.control.commands.repartition.repartition import prepare_repartition
from flowlog.streams.control.waiting import Pause
from flowlog.streams.errors import StateError
from flowlog.streams.runtime.pacing import PAUSE_S
from flowlog.streams.topology.graph.names import name_and_version

from .lockstep import LockstepWorker

log: Final = logging.getLogger("flowlog.streams.versions")

PAUSES_MAX: Final = 1_000
"""The workers do all that they can in each pause, so a switch needs only a few."""


def repartition(worker: LockstepWorker, partitions: int) -> None:
    """Stop the worker, and move its state. Raises as `plan_repartition`."""
    worker.commit()
    worker.crash()
    run_command(prepare_repartition(worker.admin, worker.code, partitions))


class LockstepSwitch:
    """One run of a rebuild, or of a rollback to a lower version, in a test.

    The workers of both versions run whenever the command waits.
    """

    def __init__(self, live: LockstepWorker, new: LockstepWorker, **options: Any) -> None:
        """`options`: see `RebuildOptions`."""
        self._live = live
        self._new = new
        self._pause_count = 0
        self._last_report = ""
        is_rollback = name_and_version(new.code.app) < name_and_version(live.code.app)
        self._command = Rebuild(
            live.admin,
            new.code,
            None,
            self._report,
            kind="rollback" if is_rollback else "rebuild",
            checks_connectors=False,
            **options,
        )

    @property
    def has_switched(self) -> bool:
        return self._command.versions().live == self._command.version

    def run(self) -> None:
        """Raises what the command or a worker raises. Unlike the command, it never holds a version."""
        plan = self._command.plan()
        try:
            with self._command.apply(plan, self._new_worker):
                pass
        finally:
            if self._command.versions().next:
                self._command.abort()

    @contextmanager
    def _new_worker(self) -> Iterator[Pause]:
        try:
            self._new.start()
            yield self._pause
        finally:
            self._new.crash()

    def _pause(self, duration_s: float) -> None:
        self._pause_count += 1
        if self._pause_count > PAUSES_MAX:
            message = f"the switch to {self._new.code.app} does not end: {self._last_report}"
            raise StateError(message, code="CANNOT_REBUILD")
        for worker in self._live, self._new:
            worker.begin_pause()
        self._live.cluster.clock.advance(PAUSE_S)
        try:
            self._live.run_beside_command()
        except StateError as error:
            if error.code != "APP_REPLACED":
                raise
            self._live.crash()
        self._new.run_beside_command()

    def _report(self, text: str) -> None:
        self._last_report = text
        log.info("%s", text)
