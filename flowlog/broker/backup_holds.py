"""`BackupHolds`: lets a backup suspend this broker's writes, compaction and remote retention.

All three end by themselves, so a backup that dies harms nobody. They only help a backup to finish:
it checks for itself that nothing was written or compacted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final
from uuid import UUID, uuid4
from weakref import WeakKeyDictionary

WRITES: Final = frozenset({0, 8, 22, 24, 25, 26, 28, 78, 79})
"""The APIs that wait in a pause: Produce, commits of offsets, transactions, share consumers."""


class BackupHolds:
    """The record of which backups have suspended writes, compaction or remote retention, by id."""

    def __init__(self) -> None:
        self.run_id = uuid4()
        self.pauses: dict[UUID, asyncio.TimerHandle] = {}
        """The timers that end the pauses of writes.

        While there is one, connections `enqueue` instead of serving `WRITES`.
        """
        self.holds: dict[UUID, asyncio.TimerHandle] = {}
        """The timers that end the holds on compaction.

        While there is one, the cleaner replaces no segment.
        """
        self.retention_holds: dict[UUID, asyncio.TimerHandle] = {}
        """The timers that end the holds on remote retention.

        While there is one, no remote record expires. That takes no space on the disk.
        """
        self.cleanings: WeakKeyDictionary[object, int] = WeakKeyDictionary()
        """By log: how often the cleaner has replaced segments."""
        self._waiting: list[Callable[[], None]] = []

    def pause(self, backup_id: UUID, duration_ms: int) -> None:
        """Pause writes from now on for so long; 0 ends this backup's pause."""
        loop = asyncio.get_running_loop()
        if timer := self.pauses.pop(backup_id, None):
            timer.cancel()
        if duration_ms:
            self.pauses[backup_id] = loop.call_later(duration_ms / 1000, self.pause, backup_id, 0)
        elif not self.pauses:
            waiting = self._waiting
            self._waiting = []
            for resume in waiting:
                loop.call_soon(resume)

    def hold(self, backup_id: UUID, duration_ms: int) -> None:
        """Keep the cleaner waiting from now on for so long; 0 ends this backup's hold."""
        _renew(self.holds, backup_id, duration_ms)

    def hold_retention(self, backup_id: UUID, duration_ms: int) -> None:
        """Keep remote records from now on for so long; 0 ends this backup's hold."""
        _renew(self.retention_holds, backup_id, duration_ms)

    def enqueue(self, resume: Callable[[], None]) -> None:
        """Call `resume` once, when the last pause has ended."""
        self._waiting.append(resume)

    def note_cleaning(self, log: object) -> None:
        self.cleanings[log] = self.cleanings.get(log, 0) + 1


def _renew(holds: dict[UUID, asyncio.TimerHandle], backup_id: UUID, duration_ms: int) -> None:
    if timer := holds.pop(backup_id, None):
        timer.cancel()
    if duration_ms:
        loop = asyncio.get_running_loop()
        holds[backup_id] = loop.call_later(duration_ms / 1000, holds.pop, backup_id)
