"""Keeps a worker's transactions small enough to pass through a quota before they time out.

A transaction can end only between input records, so the input is rationed, and not the send queue.
A broker does not tell a client its quota, so the first transaction that is too large is redone.
"""

from __future__ import annotations

import logging
import time
from math import inf
from typing import Final

from flowlog.client.direct.producer import THROTTLED

log: Final = logging.getLogger("flowlog.streams.commit")

RENEW_S: Final = 2.0
"""Records that wait in a join lead to no commit, so a ration is also renewed after this time."""


class QuotaRation:
    """A limit on the input records between two commits, once a quota has slowed a transaction."""

    def __init__(self) -> None:
        self.count = 0
        """How many records of the current ration are used. The input adds to it."""
        self._limit = inf
        self._renew_s = 0.0

    def allow(self, wanted: int, timeout_s: float) -> int:
        """How many records a poll may return. If none, sleep for `timeout_s` in its place."""
        if self.count < self._limit:
            self._renew_s = time.monotonic() + RENEW_S
        elif time.monotonic() >= self._renew_s:
            self.count = 0
        else:
            time.sleep(timeout_s)
        return int(max(0, min(wanted, self._limit - self.count)))

    def note_transaction(self, used_share: float, *, was_throttled: bool) -> None:
        """Adjust the ration after a transaction, which used this share of its timeout."""
        if was_throttled and used_share > 0.5 and self.count:
            self._limit = max(1, self.count // 8)
            log.warning("%s; the next transactions take %d records", THROTTLED, self._limit)
        elif self.count >= self._limit and (used_share < 0.1 or not was_throttled):
            self._limit *= 2
        self.count = 0
