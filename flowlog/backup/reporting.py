"""Tells the cluster that a backup is complete, so that its brokers can report the backup's age."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing
from typing import Final

from flowlog.client.settings import ClientSettings
from flowlog.client.wire_client import WireClient
from flowlog.errors import FlowlogError
from flowlog.wire.backup import CompletedBackup

from .cut import CutTaker
from .manifest import Manifest
from .taking import BACKOFF_S

WAIT_S: Final = 15.0
"""Long enough for the election of a controller."""


def report_backup(
    settings: ClientSettings, manifest: Manifest, notice: Callable[[str], None]
) -> None:
    """Tell the brokers of a finished backup.

    A failure is only a notice: the backup is whole, and the alert for its age will fire.
    """
    completed = CompletedBackup(manifest.cluster_id, manifest.time_ms)
    try:
        with closing(WireClient(settings.pinned())) as wire:
            _record(CutTaker(wire), completed)
    except FlowlogError as error:
        notice(f"backup {manifest.number} is whole, but the brokers' metrics may lack it: {error}")


def _record(brokers: CutTaker, completed: CompletedBackup) -> None:
    deadline_s = time.monotonic() + WAIT_S
    attempt = 0
    while True:
        if any(answer.has_recorded for answer in brokers.announce(completed)):
            return
        if time.monotonic() >= deadline_s:
            raise FlowlogError("no active controller has recorded it")
        attempt += 1
        time.sleep(BACKOFF_S.pause(attempt))
