"""PostgreSQL source. One run of the source: prepare the server, finish the snapshot, then follow the slot."""

from __future__ import annotations

import logging
import time
from contextlib import closing
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from flowlog.schema.model import DataType
from flowlog.streams.connectors.protocols import (
    SNAPSHOT_POSITION,
    Chunk,
    ConnectorError,
    MissedChangesError,
    SourceRun,
)

from . import catalog, continuity, partitions, publishing, slots, snapshot
from .connection import Chunks, Command, connect, one_row, translated
from .pgoutput import Decoder, LogComparison, relations_in, status_message
from .progress import Origin, Progress, stored_in
from .records import Change, RecordMaker, row_type
from .setup import SourceSetup, describe

if TYPE_CHECKING:
    from . import PostgresSource

log: Final = logging.getLogger("flowlog.streams.connectors")

IDLE_S: Final = 5.0
"""How often the table is checked, and the slot of an idle table moves on."""
STATUS_S: Final = 1.0
_PAUSE_S: Final = 0.01
_IN_STEP_S: Final = 0.05
"""The least time between two commits of an idle table's position, if other sources wait for it."""
_LEAVES_PER_CHECK: Final = 10


def read_table(source: PostgresSource, run: SourceRun) -> Chunks:
    """Yield the table's rows, and then its changes; see `Source.read`."""
    with translated(source.url), connect(source.url) as connection:
        catalog.check_server(connection)
        setup = SourceSetup(source, run, connection)
        reported_s = -inf
        with closing(_Reader(setup).read()) as chunks:
            for chunk in chunks:
                if time.monotonic() - reported_s > IDLE_S:
                    reported_s = time.monotonic()
                    run.report_held_bytes(slots.held_bytes(connection, setup.slot_names))
                yield chunk


def read_type(source: PostgresSource) -> DataType:
    """Ask the server for the type of the rows; see `DescribedSource`."""
    with translated(source.url), connect(source.url) as connection:
        return row_type(connection, describe(source, connection), source.value_type)


class _Reader:
    """The reader for one run of the source, which does the setup, the snapshot and the changes.

    Long commands get connections of their own, so that the first is always free for checks.
    """

    _origin: Origin
    _progress: Progress

    def __init__(self, setup: SourceSetup) -> None:
        self._setup = setup
        self._url = setup.source.url
        self._run = setup.run
        self._connection = setup.connection
        self._server = continuity.identify(self._url)
        self._table = describe(setup.source, self._connection)
        self._maker = RecordMaker(self._connection, self._table, setup.source, self._run.generation)
        self._confirmed_lsn = 0
        """The `lsn` of the last progress that is committed."""
        self._written_lsn = 0
        """The position of the last row that was yielded."""
        self._logged_refusal = ""
        self._leaves_to_check = list(self._table.partitions)

    def read(self) -> Chunks:
        setup = self._setup
        if self._run.positions:
            self._origin, self._progress = stored_in(self._run.positions)
        else:
            if self._run.is_resync:
                setup.clear_for_resync(self._table)
            self._origin = yield from setup.prepare(self._table, self._server)
            self._progress = Progress(slots.slot_lsn(self._connection, setup.slot) or 0)
        progress = self._progress
        continuity.check_log(self._connection, self._server, self._origin, progress)
        progress.timeline = self._server.timeline
        progress.last_commit = progress.last_commit or (progress.lsn, 0, 0)
        if not self._run.positions:
            yield self._positions()
        slots.check_slot(self._connection, self._origin.slot, progress.lsn)
        yield from self._check_table()
        yield from continuity.check_snapshot(self._url, self._origin.slot, progress)
        for stray in setup.strays():
            log.warning("%s; %s", stray.message, stray.hint)
        if SNAPSHOT_POSITION not in self._run.positions:
            yield from self._copy()
        if progress.lsn <= progress.snapshot_lsn:
            # Only a commit has an idle server flush its log, and so send all up to the snapshot.
            one_row(self._connection, "SELECT pg_current_xact_id()")
        yield from self._drop_retired_slot()
        if self._origin.slot != setup.slot:
            yield from self._change_slot()
        yield from self._follow()

    def _positions(self) -> Chunk[Any, Any]:
        return Chunk(positions=self._origin.positions() | self._progress.positions())

    def _copy(self) -> Chunks:
        try:
            with translated(self._url), connect(self._url) as connection:
                snapshot.check_rights(connection, self._table)
                yield from snapshot.copy_rows(
                    connection, self._table, self._maker, self._progress, self._origin.slot
                )
        except ConnectorError:
            # No row needs the slot.
            if not any(key_range.last_key for key_range in self._progress.ranges):
                yield Chunk(positions={"origin": None, "progress": None})
                self._setup.retire(self._origin.slot)
            raise

    def _change_slot(self) -> Chunks:
        """Read the old slot up to a place from which the new slot has all changes."""
        new = yield from self._setup.prepare(self._table, self._server)
        (until_lsn,) = one_row(self._connection, "SELECT pg_current_wal_flush_lsn() - '0/0'")
        yield from self._follow(int(until_lsn))
        yield from self._check_table()
        self._origin = replace(
            self._origin,
            slot=new.slot,
            membership=new.membership,
            publication=new.publication,
            retired_slot=self._origin.slot,
        )
        self._progress.last_commit = self._progress.lsn, 0, 0
        yield self._positions()
        yield from self._drop_retired_slot()

    def _drop_retired_slot(self) -> Chunks:
        if self._origin.retired_slot:
            self._setup.retire(self._origin.retired_slot)
            self._origin = replace(self._origin, retired_slot="")
            yield self._positions()

    def _check_table(self) -> Chunks:
        """Compare the catalog with the origin. Every change that was decoded must have been yielded."""
        # A table may have thousands of partitions, so each call looks into only the next few.
        checked = self._leaves_to_check[:_LEAVES_PER_CHECK]
        was_empty = self._progress.empty_partitions
        # This comes first, so that the catalog shows that they were still attached.
        empty = was_empty | partitions.find_empty(self._connection, checked)
        table = describe(self._setup.source, self._connection)
        before = self._origin
        now = continuity.check_origin(self._connection, table, before, was_empty)
        if added := [
            partition for partition in table.partitions if partition.oid not in before.partitions
        ]:
            yield from partitions.admit(self._setup, table, added, before.slot, self._progress)
        self._log_refused_writes(
            table.with_only([partition for partition in checked if partition in table.partitions])
        )
        self._leaves_to_check = self._leaves_to_check[len(checked) :] or list(table.partitions)
        self._progress.empty_partitions = empty.intersection(now.partitions)
        if now != before or empty != was_empty:
            self._origin = now
            yield self._positions()

    def _log_refused_writes(self, table: catalog.Table) -> None:
        refusal = publishing.why_writes_fail(self._connection, table)
        if refusal and refusal != self._logged_refusal:
            log.error("%s", refusal)
        self._logged_refusal = refusal

    def _check_partitions(self, oids: set[int]) -> Chunks:
        """Admit new partitions, which must happen before their first change is decoded."""
        if oids.difference(self._origin.partitions):
            yield from self._check_table()
        if oids.difference(self._origin.partitions):  # Its creation may not be visible yet.
            yield from snapshot.wait_for_older_transactions(self._connection, self._run.wait)
            yield from self._check_table()
        if oids.difference(self._origin.partitions):
            raise MissedChangesError(f"table {self._table.name} {continuity.LOST_PARTITION}")
        self._progress.empty_partitions -= oids

    def _follow(self, until_lsn: float = inf) -> Chunks:
        slot = self._origin.slot
        progress = self._progress
        assert progress.last_commit is not None
        high, low = divmod(min(progress.lsn, progress.last_commit[0]), 1 << 32)
        with connect(self._url, replication="database") as replication:
            # With several hosts in the URL, this connection may have reached a new primary.
            if continuity.identity_of(replication) != self._server:
                raise ConnectionError(f"{self._url} leads to another server than a moment ago")
            yield from slots.enable_failover(self._connection, replication, slot)
            command = Command(
                replication,
                f'START_REPLICATION SLOT "{slot}" LOGICAL {high:X}/{low:X}'
                f" (proto_version '1', publication_names '\"{slot}\"')",
            )
            with slots.explaining_loss(slot):
                yield from command.wait_for_result()
                yield from self._stream(command, until_lsn)

    def _stream(self, command: Command, until_lsn: float) -> Chunks:
        progress = self._progress
        # Nobody else can move the slot now.
        slot_lsn = reported_lsn = slots.check_slot(
            self._connection, self._origin.slot, progress.lsn
        )
        decoder = Decoder(self._table, progress)
        comparison = LogComparison(progress, slot_lsn)
        self._confirmed_lsn = progress.lsn
        self._written_lsn = max(progress.open_lsn, progress.snapshot_lsn)
        reported_s = checked_s = time.monotonic()
        while not command.has_ended:
            now_s = time.monotonic()
            if is_due := now_s - checked_s > IDLE_S:
                yield from self._check_table()
                checked_s = time.monotonic()
            # A slot that moved before the comparison would hide a restore from the next start.
            lsn = self._confirmed_lsn if comparison.is_done else slot_lsn
            if reported_lsn != lsn or now_s - reported_s > STATUS_S or decoder.wants_reply:
                reported_lsn = lsn
                reported_s = now_s
                decoder.wants_reply = False
                command.send(status_message(lsn, time.time_ns() // 1_000_000))
            messages, is_full = command.read()
            if not comparison.is_done:
                messages = comparison.unread(messages)
            yield from self._decode(decoder, messages)
            has_moved = progress.lsn != self._confirmed_lsn
            # Views wait for the position that completes the rows which were written last.
            completes_rows = self._confirmed_lsn <= self._written_lsn < progress.lsn
            # A server that shuts down asks for replies until all that it has sent is confirmed.
            is_wanted = is_due or decoder.wants_reply or completes_rows
            if decoder.changes or (has_moved and is_wanted):
                yield self._chunk(decoder, progress, has_more=is_full or decoder.is_in_transaction)
            elif has_moved and self._run.keeps_in_step:
                yield self._chunk(decoder, progress, has_more=is_full)
                self._run.wait(0 if is_full else _IN_STEP_S)
            else:
                yield Chunk()
                if messages and not is_full:  # Each commit to any table brings a message.
                    self._run.wait(_PAUSE_S)
            if comparison.is_done and progress.lsn >= until_lsn and not progress.open_lsn:
                return
        yield from command.wait_for_result()
        raise ConnectionError(f"{self._url} has ended the replication")

    def _decode(self, decoder: Decoder, messages: list[bytes]) -> Chunks:
        if self._table.is_partitioned:
            yield from self._check_partitions(relations_in(messages))
        try:
            decoder.feed(messages)
            partitions.check_counts(self._table, self._progress)
        except ConnectorError:
            yield self._chunk(decoder, self._progress, has_more=False)
            raise

    def _chunk(self, decoder: Decoder, progress: Progress, *, has_more: bool) -> Chunk[Any, Any]:
        """Take the decoder's changes, without those that the snapshot has."""
        changes: list[Change] = []
        for seen_from, run in decoder.changes:
            if seen_from is None:
                changes += run
            elif run:
                last_key = decoder.last_keys[seen_from - 1]
                changes += snapshot.up_to_key(self._connection, self._table, run, last_key)
        decoder.changes.clear()
        if changes:
            *_, self._written_lsn = changes[-1]
        records, bad_rows = self._maker.records(changes)
        confirm = partial(self._confirm, progress.lsn)
        return Chunk(records, progress.positions(), bad_rows, has_more, confirm)

    def _confirm(self, lsn: int) -> None:
        self._confirmed_lsn = lsn
