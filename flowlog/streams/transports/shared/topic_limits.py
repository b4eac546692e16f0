"""Checks a worker's output records (rows) against a topic's limits on size, timestamp and key.

The broker rejects a whole batch, and does not say for which record. This finds it on the retry.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.client.configs import ResourceKind, describe_settings
from flowlog.client.errors import TOPIC_NOT_FOUND, ClientError, is_transient
from flowlog.streams.errors import KeyMissingError, RecordTimeError, RecordTooLargeError
from flowlog.streams.ports import OutRow, Refused, SendError

log: Final = logging.getLogger("flowlog.streams.commit")

_BATCH_BYTES: Final = 61
_RECORD_BYTES: Final = 24  # lengths, offset delta and timestamp delta
_HEADER_BYTES: Final = 6
_SLACK_MAX: Final = 5_000
_CLOCK_SLACK_MAX_MS: Final = 120_000
"""A topic that still refuses rows so far within its limits has another time than this machine."""
_TIMES: Final = ("message.timestamp.before.max.ms", "message.timestamp.after.max.ms")
NO_LIMIT: Final = 2**63 - 1
_LIMITS: Final = {"MSG_SIZE_TOO_LARGE", "RECORD_TOO_LARGE"}
_INVALID_TIME: Final = "INVALID_TIMESTAMP"
_INVALID_BATCH: Final = {"INVALID_RECORD", "_INVALID_DIFFERENT_RECORD"}
"""What is reported instead if a batch has several invalid timestamps, and for a missing key."""


class TopicLimits:
    """One topic's limits on a record's uncompressed size, its timestamp and its key."""

    def __init__(
        self, topic: str, *, bytes_max: int, before_ms: int, after_ms: int, needs_key: bool = False
    ) -> None:
        self._needs_key = needs_key
        self._bytes_max = bytes_max
        self._topic = topic
        self._before_ms = before_ms
        self._after_ms = after_ms
        self._slack = self._clock_slack_ms = 0

    @property
    def batch_bytes(self) -> int:
        """The maximum batch size."""
        return max(1, self._bytes_max - self._slack)

    @property
    def is_tight(self) -> bool:
        """Whether the margin is so wide that another rejection must have another reason."""
        return self._slack > _SLACK_MAX

    @property
    def is_tight_in_time(self) -> bool:
        """Whether the margin in time is so wide that only a wrong clock explains a rejection."""
        return self._clock_slack_ms > _CLOCK_SLACK_MAX_MS

    @property
    def limits_time(self) -> bool:
        return min(self._before_ms, self._after_ms) < NO_LIMIT

    def problem(self, row: OutRow) -> Exception | None:
        """Why the topic would reject the row; None if it would accept it."""
        key, value, timestamp_ms, headers, _ = row
        if key is None and self._needs_key:
            return KeyMissingError(self._topic)
        size_bytes = _BATCH_BYTES + _RECORD_BYTES + len(key or b"") + len(value or b"")
        for name, content in headers or ():
            size_bytes += _HEADER_BYTES + len(name.encode()) + len(content or b"")
        if size_bytes > self.batch_bytes:
            return RecordTooLargeError(self._topic, size_bytes, key)
        ahead_ms = timestamp_ms - time.time_ns() // 1_000_000
        limit_ms = self._after_ms if ahead_ms > 0 else self._before_ms
        # A row of this moment is never blamed: if that is refused, the clock is wrong.
        slack_ms = min(max(self._slack, self._clock_slack_ms), limit_ms // 2)
        if abs(ahead_ms) > limit_ms - slack_ms:
            return RecordTimeError(self._topic, timestamp_ms)
        return None

    def tighten(self) -> None:
        """Widen the safety margin after another rejection: sizes and clocks are approximate."""
        self._slack = 2 * self._slack + 100

    def tighten_in_time(self) -> None:
        """Widen only the margin in time, after a rejection that says nothing about sizes."""
        self._clock_slack_ms = 4 * self._clock_slack_ms + 100


def limits_of(cluster: Cluster, topic: str) -> TopicLimits:
    """A topic's limits.

    Raises:
        ClientError: the cluster does not respond.
    """
    settings = {
        setting.name: setting.value
        for setting in describe_settings(cluster, ResourceKind.TOPIC, topic)
        if setting.value is not None
    }
    before_ms, after_ms = (int(settings.get(name, NO_LIMIT)) for name in _TIMES)
    return TopicLimits(
        topic,
        bytes_max=int(settings.get("max.message.bytes", NO_LIMIT)),
        before_ms=before_ms,
        after_ms=after_ms,
        needs_key="compact" in settings.get("cleanup.policy", ""),
    )


class KnownLimits:
    """The limits of the topics that have rejected a sender's records. Others are not checked."""

    def __init__(self, cluster: Cluster) -> None:
        self.refusing: set[str] = set()
        """The topics that have rejected records since `learn`."""
        self._refusing_times: set[str] = set()
        """Those of them that have named a timestamp as the reason."""
        self._cluster = cluster
        self._limits: dict[str, TopicLimits] = {}

    def __contains__(self, topic: str) -> bool:
        return topic in self._limits

    def get(self, topic: str) -> TopicLimits | None:
        return self._limits.get(topic)

    def batch_bytes(self, wanted_bytes: int, topic: str | None = None) -> int:
        """The batch size for a topic, or for all."""
        known = [limits for name, limits in self._limits.items() if topic in (None, name)]
        return min([wanted_bytes, *(limits.batch_bytes for limits in known)])

    def checked(
        self, topic: str, rows: Sequence[OutRow], refused: list[Refused]
    ) -> Sequence[OutRow]:
        """The rows that the topic takes; the others go to `refused`."""
        if (limits := self._limits.get(topic)) is None:
            return rows
        taken = []
        for row in rows:
            if (problem := limits.problem(row)) is None:
                taken.append(row)
            else:
                refused.append((problem, row))
        return taken

    def note_refusal(self, topic: str, error_name: str) -> bool:
        """Take the error for a batch; return whether a limit may be its reason."""
        limits = self._limits.get(topic)
        if error_name == _INVALID_TIME:
            if may_be_limit := not (limits and limits.is_tight_in_time):
                self._refusing_times.add(topic)
        else:
            is_tight = limits is not None and limits.is_tight
            may_be_limit = error_name in _LIMITS or (error_name in _INVALID_BATCH and not is_tight)
        if may_be_limit:
            self.refusing.add(topic)
        return may_be_limit

    def final_error(self, topic: str, error_name: str, text: str) -> SendError:
        """The error for a batch that is refused for good, although each row seems to fit."""
        limits = self._limits.get(topic)
        may_be_time = error_name in _INVALID_BATCH and limits is not None and limits.limits_time
        if error_name != _INVALID_TIME and not may_be_time:
            return SendError(text)
        now = datetime.fromtimestamp(time.time_ns() // 10**9, UTC)
        verb = "may differ" if may_be_time else "differs"
        return SendError(
            f"{text}. This machine's clock, which says {now:%Y-%m-%d %H:%M:%S} UTC, {verb} from the broker's:"
            " run NTP on both, and start the worker again"
        )

    def learn(self) -> None:
        """Look up the limits of the refusing topics. Raises `SendError` if the cluster hides them."""
        for topic in list(self.refusing):
            if topic in self._limits and topic in self._refusing_times:
                self._limits[topic].tighten_in_time()
            elif topic in self._limits:
                self._limits[topic].tighten()
            else:
                try:
                    self._limits[topic] = limits_of(self._cluster, topic)
                except ClientError as error:
                    if not is_transient(error) and error.code != TOPIC_NOT_FOUND:
                        raise SendError(
                            f"{topic} refuses a record for its size, timestamp or missing key,"
                            f" and its limits are unknown: {error}"
                        ) from None
                    log.warning("the limits of %s are not known yet: %s", topic, error)
                    continue
            self.refusing.discard(topic)
            self._refusing_times.discard(topic)
