"""`StoredApp`: the access to one app that the steps `app_NN` get."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import msgspec

from flowlog.client.bounded import read_records
from flowlog.client.offsets import Partition

if TYPE_CHECKING:
    from flowlog.streams.ports import Admin
    from flowlog.streams.topology.topology import Topology

Json = dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredApp:
    """An app without workers, with its code and the means to change what it has stored.

    create_topic: takes a name, a partition count and settings.
    wait_for_ids: returns the ids of topics, which may be new.
    append_definition: appends an entry to the definition log, and creates that if necessary.
    set_commits: takes offsets with their metadata, and fails if the group has got a member.
    record_json_keys: records that the app's keys keep JSON's spelling.
    """

    admin: Admin
    topology: Topology
    create_topic: Callable[[str, int, Mapping[str, str]], None]
    wait_for_ids: Callable[[Collection[str]], Mapping[str, str]]
    append_definition: Callable[[Json], None]
    set_commits: Callable[[Mapping[Partition, tuple[int, str]]], None]
    record_json_keys: Callable[[], None]

    @property
    def name(self) -> str:
        """The application id, which is also the group's."""
        return self.topology.app

    def log_entries(self) -> list[tuple[int, Json]]:
        """The entries of the definition log with their timestamps, oldest first.

        Like the log's other readers, it skips a record that is no entry.
        """
        parts = self.admin.partitions([f"{self.name}-flowlog-definition-changelog"])
        entries = []
        for record in read_records(self.admin, self.admin.offset_ranges(parts)):
            with suppress(msgspec.DecodeError):
                entry = msgspec.json.decode(record.value or b"", type=Json)
                entries.append((record.timestamp_ms, entry))
        return entries

    def last_definition(self) -> Json:
        """The definition of the last worker to start; empty if there is none."""
        return next((entry for _, entry in reversed(self.log_entries()) if "id" in entry), {})
