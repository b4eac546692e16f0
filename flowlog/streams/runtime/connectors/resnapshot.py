"""Carries out `flowlog source resync`: a new snapshot, then deletes for the keys that it lacked.

Its progress is among the source's positions, so it commits with the records. A key has vanished if its
last record lacks the header that marks the snapshot's records.

Deleting all keys first would empty the tables for a while, and a command that wrote the deletes
itself could overtake a new row.

A source's *positions* are named values that say how far it has read the other system.
"""

from __future__ import annotations

import logging
import sqlite3
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing
from typing import Any, Final
from uuid import uuid4

import msgspec

from flowlog.base.text_values import plural
from flowlog.client.bounded import BoundedReader, skip_deleted
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import OffsetRange
from flowlog.streams.connectors.protocols import BadRow
from flowlog.streams.control.creating import ids_of
from flowlog.streams.control.logs.connector_log import ConnectorLog, SnapshotWritten
from flowlog.streams.log_positions import TransactionalSource, position_headers
from flowlog.streams.ports import CommitRefusedError, Output, OutRow, Work
from flowlog.streams.stored.source_positions import (
    RESYNC_POSITION,
    RUNTIME_POSITION,
    SnapshotProgress,
    own_positions,
    progress_in,
)
from flowlog.streams.topology.graph.connectors import DeclaredSource

from .turn import Turn

log: Final = logging.getLogger("flowlog.streams.connectors")

DELETES_PER_COMMIT: Final = 10_000
MARK_HEADER: Final = "flowlog-resync"
_SPARED: Final = RUNTIME_POSITION + "spared "
"""Followed by the key of a bad row. That row exists, although the snapshot has no record of it."""


class Resnapshot:
    """The tracker that follows and completes a resync, during one run of a source."""

    def __init__(
        self,
        source: DeclaredSource,
        turn: Turn,
        events: ConnectorLog,
        output: Output,
        commit: Callable[[Mapping[str, Any]], None],
    ) -> None:
        """`commit` commits the open transaction of `output` with these changed positions."""
        self._source = source
        self._turn = turn
        self._events = events
        self._output = output
        self._commit = commit
        self._progress = SnapshotProgress()
        self._spared: set[str] = set()
        self._unwritten_event: SnapshotWritten | None = None

    @property
    def is_running(self) -> bool:
        return self._progress.starts is not None

    @property
    def generation(self) -> int:
        """See `log_positions`."""
        return self._progress.generation

    def start(self, stored: Mapping[str, Any]) -> dict[str, Any]:
        """Begin a resync if one is due. Return the positions that the source starts from."""
        admin = self._turn.admin
        self._progress = progress_in(stored)
        has_lost_positions = False
        topic = self._source.name
        if self._source.info.has_snapshot:
            topic_id = ids_of(admin, [topic])[topic]
            if self._events.find(SnapshotWritten, topic, topic_id):
                has_lost_positions = not stored
            else:  # Any records in the topic are another writer's, so their keys stay.
                self._unwritten_event = SnapshotWritten(topic, topic_id, {})
        if not ((request := self._new_request()) or has_lost_positions):
            self._spared = {name for name in stored if name.startswith(_SPARED)}
            return own_positions(stored)
        ends = admin.end_offsets(admin.partitions([self._source.name]))
        starts = {part.number: end for part, end in ends.items()}
        generation = max(self.generation, sum(starts.values())) + 1
        self._progress = SnapshotProgress(request, starts, uuid4().hex[:8], generation=generation)
        # A reader of the positions must not see the new generation beside the old ones.
        deleted = dict.fromkeys(name for name in stored if name != RESYNC_POSITION)
        self._commit({**deleted, RESYNC_POSITION: self._progress})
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

    def note_written(self) -> None:
        """Record, once, that the source has committed rows."""
        if self._unwritten_event is not None:
            try:
                self._events.append(self._unwritten_event)
            except ClientError as error:
                if is_transient(error):
                    raise
                log.warning(
                    "source %s will not notice if its positions are deleted: %s",
                    self._source.name,
                    error,
                )
            self._unwritten_event = None

    def marked(self, rows: list[OutRow]) -> list[OutRow]:
        """The rows, with the snapshot's mark during a resync."""
        if not self.is_running:
            return rows
        mark = MARK_HEADER, self._progress.mark.encode()
        return [
            (key, value, time_ms, [*(headers or ()), mark], origin)
            for key, value, time_ms, headers, origin in rows
        ]

    def positions_after(self, sent_count: int, bad_rows: Iterable[BadRow]) -> dict[str, Any]:
        """The positions that count a chunk's records, and keep its bad rows from being deleted."""
        if not self.is_running:
            return {}
        names = [_SPARED + row.key.hex() for row in bad_rows if row.key is not None]
        self._spared.update(names)
        count = self._progress.count + sent_count
        self._progress = msgspec.structs.replace(self._progress, count=count)
        return {**dict.fromkeys(names, True), RESYNC_POSITION: self._progress}

    def finish(self) -> Work:
        """Delete the vanished keys, after the snapshot is committed. If the turn ends, the next does."""
        count = 0
        with closing(sqlite3.connect("")) as keys:  # a temporary file
            yield from self._find_vanished(keys)
            vanished = keys.execute("SELECT key, part, time_ms FROM vanished")
            while not self._turn.is_over and (rows := vanished.fetchmany(DELETES_PER_COMMIT)):
                self._delete(rows)
                count += len(rows)
                yield from self._turn.pause(0)
        if not self._turn.is_over:
            self._progress = msgspec.structs.replace(self._progress, starts=None)
            self._commit({**dict.fromkeys(sorted(self._spared)), RESYNC_POSITION: self._progress})
            log.info("source %s has deleted %s", self._source.name, plural(count, "vanished key"))

    def _find_vanished(self, keys: sqlite3.Connection) -> Work:
        """Fill a database whose view `vanished` has the keys that the snapshot lacked.

        A topic that has grown may have a key in two partitions. A row in either one keeps it.
        """
        admin = self._turn.admin
        starts = self._progress.starts or {}
        keys.executescript(
            "PRAGMA journal_mode = OFF;"
            "CREATE TABLE last (key, part, time_ms, has_row, is_new, PRIMARY KEY (key, part)) WITHOUT ROWID;"
            "CREATE VIEW vanished AS SELECT * FROM last AS old WHERE has_row AND NOT EXISTS"
            " (SELECT 1 FROM last WHERE key = old.key AND has_row AND is_new)"
        )
        held = admin.offset_ranges(admin.partitions([self._source.name]))
        ranges = {
            part: OffsetRange(offsets.start, max(offsets.end, starts.get(part.number, 0)))
            for part, offsets in held.items()
        }
        expired = sum(
            max(0, offsets.start - starts.get(part.number, 0)) for part, offsets in held.items()
        )
        unseen = self._progress.count - expired
        mark = (MARK_HEADER, self._progress.mark.encode())
        with closing(BoundedReader(admin, ranges, on_deleted=skip_deleted)) as reader:
            while reader.left and not self._turn.is_over:
                for (_, part), messages in reader.poll().batches.items():
                    are_new = [mark in (message.headers() or ()) for message in messages]
                    unseen -= sum(are_new)
                    rows = (
                        (
                            message.key(),
                            part,
                            message.timestamp()[1],
                            message.value() is not None,
                            is_new,
                        )
                        for message, is_new in zip(messages, are_new, strict=True)
                        if message.key() is not None
                    )
                    keys.executemany("REPLACE INTO last VALUES (?, ?, ?, ?, ?)", rows)
                yield from self._turn.pause(0)
        if unseen > 0 and not self._turn.is_over:  # An end offset may be a deposed leader's.
            raise ConnectionError(
                f"{self._source.name} does not show {plural(unseen, 'record')} of the snapshot, so no"
                " key is deleted yet. If this lasts, raise the topic's min.compaction.lag.ms above"
                " the time that a snapshot takes, and run flowlog source resync again"
            )
        spared = ([bytes.fromhex(name.removeprefix(_SPARED))] for name in self._spared)
        keys.executemany("DELETE FROM last WHERE key = ?", spared)

    def _delete(self, rows: list[tuple[bytes, int, int]]) -> None:
        now_ms = self._turn.clock.now_ms()
        has_positions = isinstance(self._source.source, TransactionalSource)
        headers = position_headers(self.generation, 0) if has_positions else None
        for partition in sorted({part for _, part, _ in rows}):
            deletes = [
                (key, None, max(now_ms, time_ms), headers, None)
                for key, part, time_ms in rows
                if part == partition
            ]
            for error, _ in self._output.send(self._source.name, deletes, partition):
                raise CommitRefusedError(str(error))
        self._commit({})
