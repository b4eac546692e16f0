"""How a command waits for the workers to do what it has asked for."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from flowlog.client.bounded import Clock
from flowlog.client.errors import TIMED_OUT, ClientError, is_transient
from flowlog.streams.topology.graph.connectors import DeclaredConnector

POLL_S: Final = 0.2
CONNECTOR_POLL_S: Final = 1.0
PATIENCE_S: Final = 120.0

Report = Callable[[str], None]
Pause = Callable[[float], None]
"""Waits for so many seconds, and raises to give up. What was asked for then stays in force."""


def wait_for_workers(
    work_left: Callable[[], str], pause: Pause, report: Report, *, of_connector: bool = False
) -> None:
    """Poll until `work_left` returns "", and report each change of its text.

    The wait for tasks outlasts an outage of the cluster. The wait for a connector does not.
    """
    reported = ""
    while True:
        try:
            if not (text := work_left()):
                return
        except ClientError as error:
            if of_connector or not is_transient(error):
                raise
            text = f"waiting for the cluster: {error}"
        if text != reported:
            reported = text
            report(text)
        pause(CONNECTOR_POLL_S if of_connector else POLL_S)


class Patience:
    """A timeout for a command's wait on a connector, which restarts whenever that makes progress.

    Once it has passed, `pause` raises TIMED_OUT.
    """

    def __init__(self, clock: Clock, connector: DeclaredConnector, question: str) -> None:
        self._clock = clock
        self._connector = connector
        self._question = question
        self._limit_s = PATIENCE_S + (connector.info.batch_s if connector.kind == "sink" else 0)
        self.note_progress()

    def note_progress(self) -> None:
        self._progress_s = self._clock.monotonic_s()

    def pause(self, duration_s: float) -> None:
        if self._clock.monotonic_s() - self._progress_s > self._limit_s:
            raise ClientError(
                f"{self._connector.kind} {self._connector.name} makes no progress",
                code=TIMED_OUT,
                hint=f"the resync stays in force. {self._question}",
                try_command=f"flowlog doctor {self._connector.app}",
            )
        self._clock.sleep(duration_s)
