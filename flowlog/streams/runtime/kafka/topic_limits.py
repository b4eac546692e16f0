"""Which rows a topic would reject. The broker rejects a whole batch, and does not say for which row."""

from __future__ import annotations

import time
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.client.configs import ResourceKind, describe_settings
from flowlog.streams.errors import KeyMissingError, RecordTimeError, RecordTooLargeError
from flowlog.streams.runtime.tasks.outputs import OutRow

_BATCH_BYTES: Final = 61
_RECORD_BYTES: Final = 24  # lengths, offset delta and timestamp delta
_HEADER_BYTES: Final = 6
_SLACK_MAX: Final = 5_000
_TIMES: Final = ("message.timestamp.before.max.ms", "message.timestamp.after.max.ms")
NO_LIMIT: Final = 2**63 - 1


class TopicLimits:
    """A topic's limits on uncompressed record size and on timestamp distance from now, and its need for keys."""

    def __init__(
        self, topic: str, *, bytes_max: int, before_ms: int, after_ms: int, needs_key: bool = False
    ) -> None:
        self._needs_key = needs_key
        self._bytes_max = bytes_max
        self._topic = topic
        self._before_ms = before_ms
        self._after_ms = after_ms
        self._slack = 0

    @property
    def batch_bytes(self) -> int:
        """The maximum batch size."""
        return max(1, self._bytes_max - self._slack)

    @property
    def is_tight(self) -> bool:
        """Whether the margin is so wide that another rejection must have another reason."""
        return self._slack > _SLACK_MAX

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
        if ahead_ms > self._after_ms - self._slack or -ahead_ms > self._before_ms - self._slack:
            return RecordTimeError(self._topic, timestamp_ms)
        return None

    def tighten(self) -> None:
        """Widen the safety margin after another rejection: sizes and clocks are approximate."""
        self._slack = 2 * self._slack + 100


def limits_of(cluster: Cluster, topic: str) -> TopicLimits:
    """A topic's limits.

    Raises:
        ClientError: the cluster does not respond.
    """
    found = {
        setting.name: setting.value
        for setting in describe_settings(cluster, ResourceKind.TOPIC, topic)
        if setting.value is not None
    }
    before_ms, after_ms = (int(found.get(name, NO_LIMIT)) for name in _TIMES)
    return TopicLimits(
        topic,
        bytes_max=int(found.get("max.message.bytes", NO_LIMIT)),
        before_ms=before_ms,
        after_ms=after_ms,
        needs_key="compact" in found.get("cleanup.policy", ""),
    )
