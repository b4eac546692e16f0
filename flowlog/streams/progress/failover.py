"""Keeps a broker failover from making a partition look idle, which would advance event time.

The partition may be quiet only because its producers have not found its new leader yet.

A producer waits for a silent leader until its request times out: a minute, by librdkafka's default.
The worker reads from the new leader long before that, and finds nothing. If the partition counted as
idle, time would pass it, and the records that the producer still holds would be late.
The same holds if the leader stays, but its connections die in silence, as when a firewall forgets them.

If the same leader comes back after closing its connections, as a single broker does, the producers have
only to connect again. The outage is then no silence, and neither is their pause between two attempts.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Final

from .timing import TIMING

NO_EPOCH: Final = -1


@dataclass(frozen=True, slots=True)
class LeaderView:
    """A snapshot of what the client knows of a partition's leader.

    epoch: `NO_EPOCH` if it is not known.
    confirmed_s: a time at which the leader had no records beyond `end_offset`, or -inf.
    failed_s: when the client last had a broken connection, or waited for this leader in vain.
    lost_s: when a connection to this leader last timed out, or -inf.
    """

    epoch: int
    end_offset: int
    confirmed_s: float
    failed_s: float
    lost_s: float


class Failover:
    """A tracker of one partition's leaders, which notices when one has failed.

    A leader has failed if it fell silent, and the partition then got a new leader epoch. The same holds
    if the records stopped before the change: a leader that is cut from its followers still answers.
    One that hands over in good order takes records until then, and sends its producers on to the next.
    """

    def __init__(self, first: LeaderView, wait_s: float, writable_s: float = -inf) -> None:
        """`wait_s`: for how long after a failure the producers are waited for."""
        self._wait_s = wait_s
        self._epoch = first.epoch
        self._end_offset = first.end_offset
        self._confirmed_s = first.confirmed_s
        self.writable_s = writable_s
        """When the producers can be back after the leader's last outage."""
        self._followed_s = inf
        """When the checks began. An outage counts from then if the leader has not answered yet."""
        self._noted_s = inf
        self._written_s = -inf
        """When the end offset last moved."""
        self._silent_s = -inf
        """When the leader was last found silent or stalled while the partition was busy."""
        self._failed_s = -inf
        """When the failure was noticed; -inf once the producers are back."""
        self._lost_s = -inf

    @property
    def has_failed(self) -> bool:
        """Whether the producers were still awaited after a failure, as of the last view."""
        return self._noted_s < self._failed_s + self._wait_s

    @property
    def settled_epoch(self) -> int:
        """The last epoch whose leader the producers are taken to have found."""
        return self._epoch - self.has_failed

    def note_busy(self, now_s: float) -> None:
        """Note that the partition had records shortly before the worker began to follow it."""
        self._written_s = now_s

    def begin_wait(self, now_s: float) -> None:
        """Wait for the producers, which may not have noticed a failure yet."""
        self._failed_s = self._noted_s = now_s

    def end_wait(self) -> None:
        """Stop waiting for the producers."""
        self._failed_s = -inf

    def note_outage(self, view: LeaderView, now_s: float) -> None:
        """Detect an outage of the leader, and work out when its producers can be back.

        Call it before `note`. A gap between two answers is not enough: the worker itself may be
        slow.
        """
        self._followed_s = min(self._followed_s, now_s)
        since_s = self._followed_s if self._confirmed_s == -inf else self._confirmed_s
        gap_s = now_s - since_s
        if gap_s > TIMING.silent_s and view.failed_s > since_s:
            # A producer doubles its pause after each attempt, so that grows with the outage.
            self.writable_s = now_s + min(gap_s, TIMING.reconnect_s)

    def note(self, view: LeaderView, now_s: float) -> bool:
        """Take the latest view of the leader; return whether a wait for the producers begins.

        It is called periodically while the partition is fetched.
        """
        self._noted_s = now_s
        if self._is_silent(now_s) or self._has_stalled(now_s):
            self._silent_s = now_s
        if view.end_offset > self._end_offset:
            self._written_s = now_s
            # The first records of a new leader may be the last ones that the old one took.
            if self._confirmed_s >= self._failed_s + TIMING.takeover_s:
                self.end_wait()
        has_failed = 0 <= self._epoch < view.epoch and now_s - self._silent_s < TIMING.takeover_s
        if view.lost_s > self._lost_s and now_s < view.lost_s + self._wait_s:
            self._lost_s = view.lost_s
            was_busy = self._written_s > view.lost_s - TIMING.timeout_s - TIMING.busy_s
            has_failed |= was_busy and not self.has_failed
        if has_failed:
            self.begin_wait(now_s)
        self._epoch = max(self._epoch, view.epoch)
        self._end_offset = view.end_offset
        self._confirmed_s = max(self._confirmed_s, view.confirmed_s)
        return has_failed

    def awaits_producers(self, now_s: float) -> bool:
        """Whether the leader has failed, or may be failing, and the producers are not back."""
        return now_s < self._failed_s + self._wait_s or self._is_silent(now_s)

    def is_outdated(self, now_s: float) -> bool:
        """Whether the partition was not fetched for so long that any wait would be over."""
        return now_s - self._noted_s > self._wait_s + TIMING.busy_s

    def _has_stalled(self, now_s: float) -> bool:
        """Whether the partition's records stopped so recently that a failure may be the cause."""
        return TIMING.silent_s < now_s - self._written_s < TIMING.busy_s

    def _is_silent(self, now_s: float) -> bool:
        """Whether the leader is silent, and the partition was busy when it last answered."""
        busy_until_s = max(self._written_s + TIMING.busy_s, self._failed_s + self._wait_s)
        return self._confirmed_s < min(busy_until_s, now_s - TIMING.silent_s)
