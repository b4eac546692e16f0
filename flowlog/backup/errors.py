"""The errors of backups.

A backup's *cut* is where every log of the cluster ended at one instant.
"""

from __future__ import annotations

from flowlog.errors import FlowlogError


class DisturbedError(Exception):
    """The cluster changed, or a broker failed, so that this cut cannot be copied. Take another."""


class DamagedError(FlowlogError):
    """A file of a backup is missing, or is not what was written."""

    def __init__(self, path: str, what: str) -> None:
        super().__init__(
            f"{path} {what}",
            code="BACKUP_DAMAGED",
            hint="`flowlog backups verify --all` shows which backups are intact",
        )
