"""Slows commits down for a cluster that limits their rate, as Azure Event Hubs does."""

from __future__ import annotations

import logging
import time
from math import inf
from typing import Final

from flowlog.client.errors import ClientError

log: Final = logging.getLogger("flowlog.streams.commit")

GAPS_S: Final = (0.0, 0.3, 0.6, 1.0, 2.0, 4.0)
REFUSALS_MAX: Final = 12
"""After so many refusals in a row, the rate of commits cannot be their reason."""
RELAX_AFTER_S: Final = 60.0


class CommitThrottle:
    """A minimum time between two commits, which grows with each POLICY_VIOLATION."""

    def __init__(self) -> None:
        self._level = 0
        self._refusals = 0
        self._last_commit_s = -inf
        self._relax_s = inf

    def wait(self) -> None:
        """Sleep until the next commit is allowed. Call it before offsets are sent."""
        if self._level:
            time.sleep(max(0.0, self._last_commit_s + GAPS_S[self._level] - time.monotonic()))

    def note_success(self) -> None:
        """Note that the cluster has taken offsets, and shorten the gap after a while."""
        self._last_commit_s = time.monotonic()
        self._refusals = 0
        if self._level > 1 and self._last_commit_s >= self._relax_s:
            self._level -= 1
            self._relax_s = self._last_commit_s + RELAX_AFTER_S

    def note_refusal(self) -> None:
        """Lengthen the gap. Raises `ClientError` if the cluster refuses slow commits too."""
        self._refusals += 1
        if self._refusals >= REFUSALS_MAX:
            raise ClientError(
                "cannot commit: the cluster's policy refuses even one commit in"
                f" {GAPS_S[-1]:g} seconds",
                code="POLICY_VIOLATION",
                hint="check the cluster's quotas and its limits on offset commits",
            )
        self._level = min(self._level + 1, len(GAPS_S) - 1)
        self._last_commit_s = time.monotonic()
        self._relax_s = self._last_commit_s + RELAX_AFTER_S
        log.warning(
            "the cluster's policy refused a commit; leaving %g s between commits",
            GAPS_S[self._level],
        )
