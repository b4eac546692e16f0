"""Idle-partition detection: when a partition's producers were last heard, and their delay.

A task's event time stops waiting for a partition that has been silent for the app's `wait`.

Silence is about producers, and the end offset alone does not show it. With `wait="10s"`:

    second 0    a click arrives                        the silence begins
    second 4    a record that cannot be decoded        it goes on: time cannot follow that record
    second 6    a transaction is aborted               it begins again, but only once: a retry may follow
    second 8    a click from a clock reset to 2000     it goes on: that is late in its own partition
    second 16                                          silent, so time passes the partition

If the broker is away meanwhile, the silence begins again once producers can be
back. If the app itself writes the topic, it lasts only as far as those steps have finished their input.
"""

from __future__ import annotations

from math import inf
from typing import Final

from .ends import EndOffsets

DELAY_DECAY: Final = 0.9
"""A long delay is forgotten slowly, so that one punctual record does not make the next one late."""


class Producers:
    """A tracker of when one input partition's producers were last active, and of their delay."""

    __slots__ = ("_heard_s", "delay_s", "own_steps_s", "quiet_s", "send_only_useless", "writable_s")

    def __init__(self) -> None:
        self.send_only_useless = False
        """Whether the last records that the task has processed were of no use for time."""
        self.writable_s = -inf
        """The moment before which the producers may have been unable to write; see `Failover`."""
        self.own_steps_s = inf
        """The app's steps that write the topic have sent the results of all input up to this moment."""
        self.delay_s = 0.0
        """How long after its event time a record is written."""
        self.quiet_s: float | None = None
        """When the silence began, if the end offset has moved since then without a record to read."""
        self._heard_s = -inf

    def note_heard(self, now_s: float) -> None:
        """Note that a record has arrived that time can follow.

        A task's start counts too, because one may have arrived just before.
        """
        self._heard_s = now_s
        self.send_only_useless = False

    def note_delay(self, delay_s: float) -> None:
        self.delay_s = max(delay_s, self.delay_s * DELAY_DECAY)

    def heard_s(self, ends: EndOffsets) -> float:
        """When the producers last wrote a useful record; -inf if they were silent at the start."""
        if self.send_only_useless:
            return self._heard_s
        return ends.last_moved_s if self.quiet_s is None else self.quiet_s

    def silence_s(
        self, ends: EndOffsets, *, counts_own_steps: bool = True, until_s: float = inf
    ) -> float:
        """For how long the producers are known to have had nothing to write, at most until then."""
        since_s = max(self.heard_s(ends), self.writable_s)
        if since_s == -inf:
            return inf
        until_s = min(until_s, ends.last_confirmed_s)
        if counts_own_steps:
            until_s = min(until_s, self.own_steps_s)
        return until_s - since_s
