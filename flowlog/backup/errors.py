"""The errors of backups.

A backup's *cut* is where every log of the cluster ended at one instant.
"""

from __future__ import annotations

from flowlog.errors import FlowlogError


class DisturbedError(Exception):
    """The error raised when a cut cannot be copied, so that another must be taken.

    The cluster has changed, or a broker has failed.
    """


class DamagedError(FlowlogError):
    """The error raised when a file of a backup is missing, or is not what was written."""

    def __init__(self, path: str, what: str) -> None:
        super().__init__(
            f"{path} {what}",
            code="BACKUP_DAMAGED",
            hint="`flowlog backups verify --all` shows which backups are intact",
        )
