"""The control logs of an app's versions, of its definitions, and of its dead letters' replays.

A *control log* is a topic of one partition through which workers and commands agree. A *definition*
describes what the stored state depends on in the app's code.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Self

import msgspec

from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.records import ReceivedRecord
from flowlog.streams.formats import FORMAT, LOG_FORMAT
from flowlog.streams.ports import Admin
from flowlog.streams.stored.dead_letters import Entry, ReplayLog
from flowlog.streams.stored.moved_records import as_first_written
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
        self.last_erasure = 0

    def take(self, offset: int, entry: Versions) -> None:
        self.versions = self.versions.take(entry)
        self.last_erasure = max(self.last_erasure, entry.erasure)

    def refresh(self) -> Versions:
        return self.read().versions

    def propose(self, entry: Versions) -> bool:
        """Append an entry; return whether it took effect."""
        self.append(entry)
        return self.refresh() == entry

    def note_erasure(self, number: int) -> None:
        """Record an erasure that the erasure log must have. An entry with the number 0 changes no version."""
        self.append(Versions(erasure=number))


class LetterLog(ControlLog[Entry]):
    """The log of what was done with an app's dead letters.

    `dead_letters` says what its entries mean. An erasure may copy all of them to the end, and trim it.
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

    def on_trimmed(self, part: Partition, offsets: OffsetRange) -> None:
        """Begin again with the copies. A new `replays` tells readers that it is incomplete."""
        if offsets.end > self.next_offset:  # Otherwise `read` has overtaken `poll`.
            self.forget()

    def offset_of(self, message: Any) -> int:
        return as_first_written(ReceivedRecord.of(message)).offset

    def read(self) -> Self:
        """After a trim it reads on, because the copies may lie beyond the end that it knew."""
        while True:
            replays = self.replays
            super().read()
            if self.replays is replays:
                return self


class DefinitionLog(ControlLog[Definition]):
    """The log of the definitions that an app has run with; see `topology.identity.definition`.

    Its `format` is the app's. An entry without an id is no definition.
    """

    def __init__(self, admin: Admin, app: str) -> None:
        super().__init__(admin, definition_topic(app), Definition)

    @property
    def definitions(self) -> tuple[Definition, ...]:
        """Those that have been read, oldest first."""
        return tuple(definition for definition in self.entries if definition.id)


def read_definitions(admin: Admin, app: str) -> tuple[Definition, ...]:
    """The definitions that the app has run with, oldest first."""
    return DefinitionLog(admin, app).read().definitions


class _UnnotedFailures(msgspec.Struct):
    """An entry of the definition log that a migration writes."""

    unnoted_until_ms: int = 0


def unnoted_until_ms(admin: Admin, app: str) -> int | None:
    """The time up to which the app may have skipped failing records without a note; None if it has not."""
    entries = ControlLog(admin, definition_topic(app), _UnnotedFailures).read().entries
    return max((entry.unnoted_until_ms for entry in entries), default=0) or None


def record_definition(
    admin: Admin, app: str, definition: Definition, known: Sequence[Definition]
) -> None:
    """Make a definition the log's last entry. Call this before a commit names the definition.

    `known`: the log as it was just read. Workers that start together may each append the same entry.
    """
    last = known[-1] if known else Definition()
    if definition.id and _logged_facts(last) != _logged_facts(definition):
        # Only a migration may raise the format of a log that has entries.
        DefinitionLog(admin, app).append(definition, data_format=LOG_FORMAT if known else FORMAT)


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
