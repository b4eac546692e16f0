"""Cleans up after the *switch*, at which a rebuilt version of an app replaces the live one.

The outputs are corrected, and later the replaced version is deleted.

The switch's entry in the version log has all that this needs, so workers do it if the command has ended.

The *version log* is the topic that says which version of the app is live. A *resync* has the tasks
write a table's rows to its outputs again.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from math import inf
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from flowlog.base.logs import RARELY
from flowlog.errors import FlowlogError
from flowlog.streams.control.commands.reset import delete_resources
from flowlog.streams.control.logs.app_logs import VersionLog, read_definitions
from flowlog.streams.control.logs.resync import ResyncLog, request_resyncs, unfinished_partitions
from flowlog.streams.control.resources.inventory import Inventory, state_folders, version_inventory
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Admin
from flowlog.streams.state.rocks_folders import delete_stores
from flowlog.streams.stored.positions import last_definition
from flowlog.streams.stored.resyncs import Resync
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.graph.names import application_id, reset_topic

from .new_failures import release_letters

log: Final = logging.getLogger("flowlog.streams.versions")

LEAVE_S: Final = 60.0
POLL_S: Final = 0.3
RETRY_S: Final = 60.0
RELEASE_S: Final = 30.0


def request_corrections(admin: Admin, app: str, versions: Versions) -> None:
    """Ask the live version for the corrections of its switch, unless that has been done."""
    if versions.replaced and (previous := versions.previous) and previous.corrections:
        live = application_id(app, versions.live)
        request_resyncs(admin, live, previous.corrections, previous.switch)


def open_resyncs(admin: Admin, app: str) -> list[Resync]:
    """The corrections and other resyncs that a version has yet to finish."""
    requests = ResyncLog(admin, app).read().entries
    if not requests:
        return []
    positions = admin.positions(app).values()
    tables = {name for position in positions for name in position.stores}
    definition, _ = last_definition(
        positions, {logged.id: logged for logged in read_definitions(admin, app)}.get
    )
    # Workers whose tables have no outputs do not read the requests.
    tables -= {name for name, store in definition.stores.items() if store.outputs == ()}
    return [
        request
        for request in requests
        if request.table in tables and unfinished_partitions(admin, app, request)
    ]


def delete_local_state(admin: Admin, app: str, state_dir: Path | None) -> None:
    """Wait until a version's workers have left, and delete its stores on this machine.

    Raises:
        StateError: APP_RUNS, they do not leave.
    """
    deadline_s = admin.clock.monotonic_s() + LEAVE_S
    while admin.members(app):
        if admin.clock.monotonic_s() > deadline_s:
            raise StateError(
                f"workers of {app} are still running",
                code="APP_RUNS",
                hint="stop them, and run this command again to finish the cleanup",
                try_command=f"flowlog groups members {app}",
            )
        admin.clock.sleep(POLL_S)  # The cluster sends no notification.
    for folder in state_folders(state_dir, app):
        delete_stores(folder)


def delete_version(admin: Admin, inventory: Inventory, topics: Collection[str]) -> None:
    """Delete a version's group and these topics."""
    known = inventory.partition_counts.keys() & {*topics, reset_topic(inventory.app)}
    delete_resources(admin, inventory.app, topics=known, producers=inventory.producers)


def delete_previous(admin: Admin, app: str, versions: Versions) -> None:
    """Delete the replaced version, unless it is in use or the versions have changed meanwhile."""
    previous = versions.previous
    entries = VersionLog(admin, app)
    if previous is None or versions.replaced or versions.next:
        return
    if open_resyncs(admin, application_id(app, versions.live)):
        return
    begun = versions.then(previous=replace(previous, until_ms=0))  # No rollback can begin now.
    if entries.propose(begun):
        inventory = version_inventory(admin, application_id(app, previous.version))
        delete_version(admin, inventory, {*previous.topics, *inventory.named_topics})
        while (versions := entries.refresh()).previous == begun.previous:
            entries.propose(versions.then(previous=None))


class LetterRelease:
    """A worker's fallback that writes the dead letters of a rebuild's accepted failures.

    It does so if the command is late with them.
    """

    def __init__(self, admin: Admin, app: str) -> None:
        """`app`: the worker's application id."""
        self._admin = admin
        self._app = app
        self._due_s: float | None = None

    def maybe_release(self, versions: Versions) -> None:
        """Write the letters in the background once they are overdue.

        Call it while the version is live.
        """
        previous = versions.previous
        clock = self._admin.clock
        if not (versions.replaced and previous):
            return
        if self._due_s is None:
            self._due_s = clock.monotonic_s() + RELEASE_S
        elif clock.monotonic_s() >= self._due_s:
            self._due_s = inf
            self._admin.in_background(lambda: self._release(previous.switch))

    def _release(self, switch: str) -> None:
        try:
            release_letters(self._admin, self._app, switch)
        except FlowlogError as error:
            self._due_s = self._admin.clock.monotonic_s() + RETRY_S
            log.error("the accepted failures have no dead letters yet: %s", error, extra=RARELY)


class VersionExpiry:
    """A worker's cleanup that deletes the replaced version once the time for a rollback is over."""

    def __init__(self, admin: Admin, app: str) -> None:
        self._admin = admin
        self._app = app
        self._due_s: float | None = None

    def maybe_delete(self, versions: Versions) -> None:
        """Delete the replaced version in the background, if that is due.

        A higher version is left to the commands, because a rebuild may use its number again.
        """
        previous = versions.previous
        clock = self._admin.clock
        if not previous or previous.version > versions.live or clock.now_ms() < previous.until_ms:
            return
        if self._due_s is None:  # The command may be doing it.
            self._due_s = clock.monotonic_s() + RETRY_S
        elif clock.monotonic_s() >= self._due_s:
            self._due_s = None
            self._admin.in_background(lambda: self._delete(versions))

    def _delete(self, versions: Versions) -> None:
        try:
            delete_previous(self._admin, self._app, versions)
        except FlowlogError as error:
            log.warning("the previous version is not deleted yet: %s", error, extra=RARELY)
