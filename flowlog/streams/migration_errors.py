"""The errors for an app that no worker has migrated yet; see `control/startup/migrating.py`."""

from __future__ import annotations

from typing import Final

from flowlog.client.errors import ClientError
from flowlog.streams.errors import StateError

OLD_WORKERS_RUN: Final = "OLD_WORKERS_RUN"
"""The code of the errors at which a worker waits, however long it takes."""


def unmigrated_workers(app: str, group: str) -> ClientError:
    """The error for a worker that cannot migrate the app, because a group has members."""
    return ClientError(
        f"{app} still has workers of an earlier release of flowlog",
        code=OLD_WORKERS_RUN,
        hint="stop them all; this worker then migrates the app and goes on",
        try_command=f"flowlog groups members {group}",
        retriable=True,
    )


def not_migrated(app: str) -> StateError:
    """The error for a command that needs today's format."""
    return StateError(
        f"the stored data of {app} is not migrated to this release of flowlog yet",
        code="NOT_MIGRATED",
        hint="stop its workers, and start them with this release and with unchanged code; then run this"
        " command again",
    )
