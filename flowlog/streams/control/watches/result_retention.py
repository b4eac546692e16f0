"""Warns of output records that are so old that the broker may delete them at once.

A topic's retention counts from their timestamps, which are event times.
"""

from __future__ import annotations

import logging
from math import inf
from typing import Final

from flowlog.client.configs import timestamp_retention_ms
from flowlog.streams.durations import to_text
from flowlog.streams.losses import note_loss
from flowlog.streams.ports import Admin

log: Final = logging.getLogger("flowlog.streams.topics")

FRESH_MS: Final = 60_000
"""Younger results are not checked, so an app that keeps up asks the cluster nothing."""
RECHECK_S: Final = 300.0


class RetentionWatch:
    """A watcher that compares the age of results with their topic's retention.

    It never blocks, and reports a topic at most once in `RECHECK_S`.
    """

    def __init__(self, admin: Admin) -> None:
        self._admin = admin
        self._clock = admin.clock
        self._quiet: dict[str, tuple[float, float]] = {}
        """By topic, the age in ms up to which results need no check, and until when that holds."""

    def check(self, topic: str, timestamp_ms: int) -> None:
        """Check a result's age in the background.

        Call it for one record of each batch: a broker deletes only whole segments of old records.
        """
        age_ms = self._clock.now_ms() - timestamp_ms
        now_s = self._clock.monotonic_s()
        limit_ms, until_s = self._quiet.get(topic, (FRESH_MS, inf))
        if timestamp_ms > 0 and age_ms > (limit_ms if now_s < until_s else FRESH_MS):
            self._quiet[topic] = inf, now_s + RECHECK_S
            self._admin.in_background(lambda: self._compare(topic, age_ms))

    def _compare(self, topic: str, age_ms: int) -> None:
        if (kept_ms := timestamp_retention_ms(self._admin.topic_settings(topic))) is None:
            return
        if age_ms <= kept_ms:
            self._quiet[topic] = kept_ms, self._clock.monotonic_s() + RECHECK_S
            return
        note_loss("results")
        log.warning(
            "%s gets results whose event time is older than its retention of %s, so the broker may"
            " delete them within minutes. To keep them: flowlog topics alter %s -s retention.ms=-1%s",
            *(topic, to_text(kept_ms), topic, self._admin.settings.option),
        )
