"""Finds the rows that differ between two changelogs, such as a table's in two app versions.

With only one topic it lists that topic's rows. They are in a temporary file, so memory stays bounded.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.ports import Admin
from flowlog.streams.state.entry import ChangelogRow
from flowlog.streams.windows.session_log import SessionRecords

from .changelog_reading import changelog_messages, logged_rows

_DIFFER: Final = "old IS NOT new OR (old IS NOT NULL AND old_ms IS NOT new_ms)"


class RowPair(NamedTuple):
    """A key's values in the old and the new changelog; None where it has no row."""

    key: bytes
    partition: int
    old: bytes | None
    new: bytes | None
    old_ms: int | None


class ChangelogPair:
    """A comparison of a store's changelogs in two versions.

    It has the latest rows of each, as far as it has read. A missing topic is empty.
    """

    def __init__(
        self, admin: Admin, old: str, new: str, *, by_partition: bool = False, is_raw: bool = False
    ) -> None:
        """`by_partition`: equal keys in different partitions are different rows.

        `is_raw`: compare the records as they are, and not each session under its end.
        """
        self._sessions = None if is_raw else {old: SessionRecords(), new: SessionRecords()}
        self.old = old
        self.new = new
        self.offsets: dict[Partition, int] = {}
        self._admin = admin
        self._by_partition = by_partition
        self._rows = sqlite3.connect("")
        self._rows.executescript(
            "PRAGMA journal_mode = OFF;"
            "CREATE TABLE rows (key, part, old, new, old_ms, new_ms, PRIMARY KEY (key, part));"
            f"CREATE INDEX differing ON rows (key) WHERE {_DIFFER}"
        )

    def close(self) -> None:
        self._rows.close()

    def read(
        self,
        ends: Mapping[Partition, int] | None = None,
        on_record: Callable[[], None] = lambda: None,
    ) -> None:
        """Go on reading up to these offsets; by default up to the high watermarks."""
        if ends is None:
            ends = self._admin.end_offsets(self._admin.partitions([self.old, self.new]))
        for side, topic in ("old", self.old), ("new", self.new):
            ranges = {
                part: OffsetRange(self.offsets.get(part, 0), end)
                for part, end in ends.items()
                if part.topic == topic
            }
            self._rows.executemany(
                f"INSERT INTO rows (key, part, {side}, {side}_ms) VALUES (?, ?, ?, ?)"
                f" ON CONFLICT (key, part) DO UPDATE"
                f" SET {side} = excluded.{side}, {side}_ms = excluded.{side}_ms",
                self._read_rows(ranges, on_record),
            )
            self.offsets |= {part: offsets.end for part, offsets in ranges.items()}

    def _read_rows(
        self, ranges: Mapping[Partition, OffsetRange], on_record: Callable[[], None]
    ) -> Iterator[tuple[bytes | None, int, bytes | None, int]]:
        for message in changelog_messages(self._admin, ranges):
            on_record()
            rows: Iterable[ChangelogRow] = [
                (message.key(), message.value(), message.timestamp()[1])
            ]
            if self._sessions is not None:
                rows = logged_rows([message], self._sessions[message.topic()])
            for key, value, time_ms in rows:
                yield key, message.partition() * self._by_partition, value, time_ms

    def forget_unread(self, keys: Iterator[bytes | None], topic: str) -> int:
        """Leave out those of these keys for which one topic has had no record; return how many."""
        side = "old" if topic == self.old else "new"
        statement = f"DELETE FROM rows WHERE key = ? AND {side}_ms IS NULL"
        return self._rows.executemany(statement, ((key,) for key in keys)).rowcount

    def values_of(self, key: bytes) -> list[bytes]:
        """The values that a key has in either topic."""
        rows = self._rows.execute("SELECT old, new FROM rows WHERE key = ?", (key,))
        return [value for row in rows for value in row if value is not None]

    def differences(self) -> Iterator[RowPair]:
        """The rows whose values or timestamps differ, in the order of their keys."""
        query = f"SELECT key, part, old, new, old_ms FROM rows WHERE {_DIFFER} ORDER BY key"
        return map(RowPair._make, self._rows.execute(query))
