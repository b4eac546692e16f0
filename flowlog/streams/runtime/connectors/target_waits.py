"""Measures for how long a sink has waited for its target without progress, and logs a long wait.

Only the calls to the target count. So a sink that is idle, or collects rows for a batch, has no wait.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, Literal

from flowlog.streams.activity.connector_status import STALLED_S, ConnectorStatus

log: Final = logging.getLogger("flowlog.streams.connectors")

Call = Literal["open", "write", "other"]

REMINDER_S: Final = 300.0
_PURPOSES: Final[dict[Call, str]] = {"open": "to open", "write": "to write to", "other": "for"}


class TargetWaits:
    """The calls to a sink's target that have begun and not succeeded yet.

    A failed call keeps its time until the same kind of call succeeds, so retries add up. The sink's
    thread notes the calls. Other threads read them, because that thread may hang.
    """

    def __init__(self) -> None:
        self._since_s: dict[Call, float] = {}
        self._warned_s: float | None = None

    @contextmanager
    def during(self, call: Call, now_s: float) -> Iterator[None]:
        self.begin(call, now_s)
        yield
        self.end(call)

    def begin(self, call: Call, now_s: float) -> None:
        self._since_s.setdefault(call, now_s)

    def end(self, call: Call) -> None:
        self._since_s.pop(call, None)

    def clear(self) -> None:
        """The sink has nothing to do on this worker."""
        self._since_s.clear()

    def stalled_s(self, now_s: float) -> float:
        return max(0.0, now_s - min(self._since_s.copy().values(), default=now_s))

    def maybe_warn(self, app: str, status: ConnectorStatus, now_s: float) -> None:
        """Log a wait of `STALLED_S`, again after each `REMINDER_S`, and its end. For one thread."""
        waits = ((now_s - since_s, call) for call, since_s in self._since_s.copy().items())
        stalled_s, call = max(waits, default=(0.0, "other"))
        if stalled_s < STALLED_S:
            if self._warned_s is not None:
                log.info("sink %s/%s no longer waits for %s", app, status.name, status.description)
            self._warned_s = None
        elif self._warned_s is None or now_s - self._warned_s >= REMINDER_S:
            self._warned_s = now_s
            log.warning(
                "sink %s/%s makes no progress: it has waited %d s %s %s",
                *(app, status.name, stalled_s, _PURPOSES[call], status.description),
            )
