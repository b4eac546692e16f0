"""`Lease`: how long this broker may trust that it still leads what its metadata says. Pure.

The controller moves a broker's partitions one session timeout after its last heartbeat, and cannot
tell a broker that it does not reach. So the broker keeps the same time:

    held ──session timeout──► in doubt ──time for an election──► cut off
      ▲                          │                                  │
      └───── a heartbeat is answered, and the metadata is current ──┘

The state follows from the clock, so it is right for the first request after a pause of the process.
See docs/decisions, 0195.
"""

from __future__ import annotations

from math import inf
from typing import Final

from flowlog.base.clock import Clock

ELECTION_MS: Final = 5_000
"""While the voters elect a controller, no heartbeat is answered, and nobody is fenced."""


class Lease:
    """This broker's lease on its partitions. `check` must be called several times a second."""

    def __init__(self, clock: Clock, session_ms: int) -> None:
        self._clock = clock
        self._session_ms = session_ms
        self._until_ms = inf
        """Infinite before the first heartbeat: until then, the broker serves no clients."""
        self._checked_ms = inf
        self._was_cut_off = False
        self._offered_ms = -inf
        """The end that the latest heartbeat would give."""
        self._answered_ms = inf
        """When heartbeats began to be answered again, after the lease had run out."""

    @property
    def is_in_doubt(self) -> bool:
        """Whether the controller may have given this broker's partitions to others."""
        return self._clock.monotonic_ms() >= self._until_ms

    @property
    def is_cut_off(self) -> bool:
        """Whether no election explains the doubt. Once true, only `check` makes it false."""
        now_ms = self._clock.monotonic_ms()
        if now_ms < self._until_ms:
            return False
        was_paused = now_ms > self._checked_ms + self._session_ms / 2
        return self._was_cut_off or was_paused or now_ms >= self._until_ms + ELECTION_MS

    def extend(self, until_ms: float) -> None:
        """A heartbeat was answered: the controller does not fence this broker before then."""
        now_ms = self._clock.monotonic_ms()
        if now_ms < self._until_ms:
            self._until_ms = until_ms
            return
        if now_ms >= self._offered_ms:  # It may have been fenced once more.
            self._answered_ms = now_ms
        self._offered_ms = until_ms

    def check(self, metadata_as_of_ms: float) -> None:
        """Take the lease back if the metadata shows all that happened while it had run out.

        A heartbeat alone does not tell: the controller unfences a broker in the same answer.
        """
        self._was_cut_off = self.is_cut_off
        self._checked_ms = now_ms = self._clock.monotonic_ms()
        if now_ms < self._offered_ms and metadata_as_of_ms > self._answered_ms:
            self._until_ms = self._offered_ms
            self._was_cut_off = False
            self._offered_ms = -inf
            self._answered_ms = inf
