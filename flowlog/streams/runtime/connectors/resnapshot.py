"""Carries out `flowlog source resync`: a new snapshot, then deletes for the keys that it lacked.

Its progress is among the source's positions, so it commits with the records. A key has vanished if its
last record is older than the snapshot. See docs/decisions/0131-source-resync.md.
"""

from __future__ import annotations

import logging
import sqlite3
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing
from typing import Any, Final

import msgspec

from flowlog.base.text_values import plural
from flowlog.client.bounded import BoundedReader, skip_deleted
from flowlog.streams.connectors.protocols import BadRow
from flowlog.streams.control.connector_log import ConnectorLog
from flowlog.streams.control.connector_runs import RUNTIME_POSITION, own_positions
from flowlog.streams.control.source_resync import RESYNC_POSITION, SnapshotProgress, progress_in
from flowlog.streams.ports import CommitRefusedError, Output, Work
from flowlog.streams.topology.connectors import DeclaredSource

from .turn import Turn

log: Final = logging.getLogger("flowlog.streams.connectors")

DELETES_PER_COMMIT: Final = 10_000
_SPARED: Final = RUNTIME_POSITION + "spared "
"""Followed by the key of a bad row. That row exists, although the snapshot has no record of it."""


class Resnapshot:
    """For one run of a source."""

    def __init__(
        self,
        source: DeclaredSource,
        turn: Turn,
        events: ConnectorLog,
        output: Output,
        commit: Callable[[Mapping[str, Any]], None],
    ) -> None:
        """`commit` commits the open transaction of `output` with these changed positions."""
        self._source, self._turn, self._events = source, turn, events
        self._output, self._commit = output, commit
        self._progress = SnapshotProgress()
        self._spared: set[str] = set()

    @property
    def is_running(self) -> bool:
        return self._progress.starts is not None

    def start(self, stored: Mapping[str, Any]) -> dict[str, Any]:
        """Begin a resync if one was asked for. Return the positions that the source starts from."""
        admin, self._progress = self._turn.admin, progress_in(stored)
        if not (request := self._new_request()):
            self._spared = {name for name in stored if name.startswith(_SPARED)}
            return own_positions(stored)
        ends = admin.end_offsets(admin.partitions([self._source.name]))
        self._progress = SnapshotProgress(request, {part.number: at for part, at in ends.items()})
        self._commit({**dict.fromkeys(stored), RESYNC_POSITION: self._progress})
        log.info("source %s takes a new snapshot", self._source.name)
        return {}

    def is_requested(self) -> bool:
        """Whether the source has to start again for a new snapshot. It does not wait."""
        if self._source.info.has_snapshot:
            self._events.poll()
        return bool(self._new_request())

    def _new_request(self) -> str:
        request = self._events.last_snapshot_request(self._source.name)
        return (
            request if self._source.info.has_snapshot and request != self._progress.request else ""
        )

    def spare(self, bad_rows: Iterable[BadRow]) -> dict[str, bool]:
        """The positions that keep the keys of these rows from being deleted."""
        names = [_SPARED + x.key.hex() for x in bad_rows if self.is_running and x.key is not None]
        self._spared.update(names)
        return dict.fromkeys(names, True)

    def finish(self) -> Work:
        """Delete the vanished keys, after the snapshot is committed. If the turn ends, the next does."""
        count = 0
        with closing(sqlite3.connect("")) as keys:  # a temporary file
            yield from self._find_vanished(keys)
            found = keys.execute("SELECT key, part, time_ms FROM vanished")
            while not self._turn.is_over and (rows := found.fetchmany(DELETES_PER_COMMIT)):
                self._delete(rows)
                count += len(rows)
                yield from self._turn.pause(0)
        if not self._turn.is_over:
            self._progress = msgspec.structs.replace(self._progress, starts=None)
            self._commit({**dict.fromkeys(sorted(self._spared)), RESYNC_POSITION: self._progress})
            log.info("source %s has deleted %s", self._source.name, plural(count, "vanished key"))

    def _find_vanished(self, keys: sqlite3.Connection) -> Work:
        """A topic that has grown may have a key in two partitions. A row in either one keeps it."""
        admin, starts = self._turn.admin, self._progress.starts or {}
        keys.executescript(
            "PRAGMA journal_mode = OFF;"
            "CREATE TABLE last (key, part, time_ms, has_row, is_new, PRIMARY KEY (key, part)) WITHOUT ROWID;"
            "CREATE VIEW vanished AS SELECT * FROM last AS old WHERE has_row AND NOT EXISTS"
            " (SELECT 1 FROM last WHERE key = old.key AND has_row AND is_new)"
        )
        ranges = admin.offset_ranges(admin.partitions([self._source.name]))
        with closing(BoundedReader(admin, ranges, on_deleted=skip_deleted)) as reader:
            while reader.left and not self._turn.is_over:
                for (_, part), messages in reader.poll().batches.items():
                    start = starts.get(part, 0)
                    rows = (
                        (
                            x.key(),
                            part,
                            x.timestamp()[1],
                            x.value() is not None,
                            x.offset() >= start,
                        )
                        for x in messages
                        if x.key() is not None
                    )
                    keys.executemany("REPLACE INTO last VALUES (?, ?, ?, ?, ?)", rows)
                yield from self._turn.pause(0)
        spared = ([bytes.fromhex(name.removeprefix(_SPARED))] for name in self._spared)
        keys.executemany("DELETE FROM last WHERE key = ?", spared)

    def _delete(self, rows: list[tuple[bytes, int, int]]) -> None:
        now_ms = self._turn.clock.now_ms()
        for partition in sorted({part for _, part, _ in rows}):
            deletes = [
                (key, None, max(now_ms, time_ms), None, None)
                for key, part, time_ms in rows
                if part == partition
            ]
            for error, _ in self._output.send(self._source.name, deletes, partition):
                raise CommitRefusedError(str(error))
        self._commit({})
