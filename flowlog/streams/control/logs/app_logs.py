"""The control logs of an app's versions, of its definitions, and of its dead letters' replays.

A *control log* is a topic of one partition through which workers and commands agree. A *definition*
describes what the stored state depends on in the app's code.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from flowlog.client.bounded import read_records
from flowlog.streams.formats import EXTENDED_FORMAT
from flowlog.streams.ports import Admin
from flowlog.streams.stored.dead_letters import Entry, ReplayLog
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.graph.names import definition_topic, replay_topic
from flowlog.streams.topology.identity.definition import Definition, Staleness

from .control_log import ControlLog


class VersionLog(ControlLog[Versions]):
    """The log of which version of an app is live, and which is being built; see `stored.versions`."""

    def __init__(self, admin: Admin, app: str, *, refuses_hidden: bool = False) -> None:
        """`app`: the name without a version."""
        super().__init__(admin, f"{app}.versions", Versions, refuses_hidden=refuses_hidden)
        self.versions = Versions()
        self.last_erasure = self.finished_upgrade_ms = 0

    def take(self, offset: int, entry: Versions) -> None:
        self.versions = self.versions.take(entry)
        self.last_erasure = max(self.last_erasure, entry.erasure)
        self.finished_upgrade_ms = max(self.finished_upgrade_ms, entry.finished_upgrade_ms)

    def refresh(self) -> Versions:
        return self.read().versions

    def propose(self, entry: Versions) -> bool:
        """Append an entry; return whether it took effect."""
        self.append(entry)
        return self.refresh() == entry

    def lock_out_earlier_releases(self, *, erasure: int = 0) -> None:
        """Append an entry in a format that earlier releases refuse.

        Every release follows this log, where an entry with the number 0 changes no version.
        """
        self.append(Versions(erasure=erasure), data_format=EXTENDED_FORMAT)


class LetterLog(ControlLog[Entry]):
    """The log of what was done with an app's dead letters.

    `dead_letters` says what its entries mean.
    """

    def __init__(self, admin: Admin, app: str, *, refuses_hidden: bool = False) -> None:
        super().__init__(
            admin, replay_topic(app), Entry, msgspec.msgpack, refuses_hidden=refuses_hidden
        )
        self.replays = ReplayLog()

    def take(self, offset: int, entry: Entry) -> None:
        self.replays.take(offset, entry)

    def forget(self) -> None:
        self.replays = ReplayLog()


def read_definitions(admin: Admin, app: str) -> tuple[Definition, ...]:
    """The definitions that the app has run with, oldest first; see `topology.identity.definition`."""
    entries = ControlLog(admin, definition_topic(app), Definition).read().entries
    return tuple(definition for definition in entries if definition.id)


def upgrade_time_ms(admin: Admin, app: str) -> int | None:
    """When the app first ran with 0.2.0 or later; None unless it has run with 02b56778 before."""
    ranges = admin.offset_ranges(admin.partitions([definition_topic(app)]))
    upgraded_ms = None
    was_earlier = False
    for record in read_records(admin, ranges):
        stores = msgspec.json.decode(record.value or b"{}", type=Definition).stores
        if any(
            store.outputs is None for store in stores.values()
        ):  # Only later releases have them.
            upgraded_ms = None
            was_earlier = True
        elif was_earlier and upgraded_ms is None:
            upgraded_ms = record.timestamp_ms
    return upgraded_ms


def record_definition(
    admin: Admin, app: str, definition: Definition, known: Sequence[Definition]
) -> None:
    """Make a definition the log's last entry. Call this before a commit names the definition.

    `known`: the log as it was just read. Workers that start together may each append the same entry.
    """
    last = known[-1] if known else Definition()
    if definition.id and _logged_facts(last) != _logged_facts(definition):
        ControlLog(admin, definition_topic(app), Definition).append(definition)


def _logged_facts(definition: Definition) -> object:
    """A definition's id, and what that does not cover."""
    stores = {
        name: (store.used_code, store.input_code, store.enums, store.event_enums)
        for name, store in definition.stores.items()
    }
    return definition.id, definition.stale, definition.enums, stores


def read_stale_tables(admin: Admin, app: str) -> dict[str, Staleness]:
    """The stale tables, as the last worker has logged them at its start."""
    definitions = read_definitions(admin, app)
    if not definitions:
        return {}
    return definitions[-1].stale or {}


def mark_partly_built(admin: Admin, app: str) -> None:
    """Have workers of earlier releases refuse this version; see `EXTENDED_FORMAT`."""
    ControlLog(admin, definition_topic(app), Definition).append(
        Definition(), data_format=EXTENDED_FORMAT
    )
