"""One run of the source: prepare the server, finish the snapshot, then follow the slot."""

from __future__ import annotations

import logging
import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flowlog.schema.annotations import field_annotations
from flowlog.schema.model import DataType
from flowlog.streams.connectors.protocols import SNAPSHOT_POSITION, Chunk, ConnectorError, SourceRun

from . import catalog, publishing, snapshot
from .connection import Chunks, Command, Connection, connect, one_row, translated
from .pgoutput import Decoder, status_message
from .progress import Origin, Progress
from .records import Change, RecordMaker, row_type

if TYPE_CHECKING:
    from . import PostgresSource

log: Final = logging.getLogger("flowlog.streams.connectors")

IDLE_S: Final = 5.0
"""How often the table is checked, and the slot of an idle table moves on."""
STATUS_S: Final = 1.0
_PAUSE_S: Final = 0.01


def read_table(source: PostgresSource, run: SourceRun) -> Chunks:
    """Implement `Source.read`."""
    with translated(source.url), connect(source.url) as connection:
        catalog.check_server(connection)
        yield from _Reader(source, run, connection).read()


def check_table(source: PostgresSource, run: SourceRun) -> None:
    """Implement `CheckedSource.check_start`."""
    with translated(source.url), connect(source.url) as connection:
        catalog.check_server(connection)
        _Reader(source, run, connection).check()


def read_type(source: PostgresSource) -> DataType:
    """Implement `DescribedSource.data_type`."""
    with translated(source.url), connect(source.url) as connection:
        return row_type(connection, _describe(source, connection), source.value_type)


def _describe(source: PostgresSource, connection: Connection) -> catalog.Table:
    path = [source.schema, source.table] if source.schema else [source.table]
    fields = list(field_annotations(source.value_type))
    return catalog.describe(connection, path, fields, source.key_names)


class _Reader:
    def __init__(self, source: PostgresSource, run: SourceRun, connection: Connection) -> None:
        self._source = source
        self._run = run
        self._connection = connection
        self._slot = source.slot or catalog.slot_name(run.app, run.name)
        self._table = _describe(self._source, self._connection)
        self._maker = RecordMaker(connection, self._table, source)
        self._confirmed_lsn = 0
        """The `lsn` of the last progress that is committed."""
        self._logged_refusal = ""

    def read(self) -> Chunks:
        connection, positions = self._connection, self._run.positions
        # Before anything is changed, this shows that the user may replicate.
        with connect(self._source.url, replication="database") as replication:
            (system_id, *_) = one_row(replication, "IDENTIFY_SYSTEM")
            if not positions:
                publishing.publish(connection, self._table, self._slot)
                origin = catalog.origin_of(connection, self._table, self._slot, system_id)
                yield from self._create_slot(replication)
                progress = Progress(catalog.slot_lsn(connection, self._slot) or 0)
                positions = {"origin": msgspec.to_builtins(origin), **progress.positions()}
                yield Chunk(positions=positions)
        origin = msgspec.convert(positions["origin"], Origin)
        progress = msgspec.convert(positions["progress"], Progress)
        self._check_table(origin, system_id)
        catalog.check_slot(connection, self._slot, progress.lsn)
        if SNAPSHOT_POSITION not in positions:
            yield from snapshot.copy_rows(connection, self._table, self._maker, progress)
        with connect(self._source.url, replication="database") as replication:
            yield from self._follow(replication, origin, progress)

    def check(self) -> None:
        with connect(self._source.url, replication="database") as replication:
            (system_id, *_) = one_row(replication, "IDENTIFY_SYSTEM")
        if positions := self._run.positions:
            self._check_table(msgspec.convert(positions["origin"], Origin), system_id)

    def _check_table(self, origin: Origin, system_id: str) -> None:
        """The slot says nothing of a table that is dropped, or leaves the publication."""
        table = _describe(self._source, self._connection)
        now = catalog.origin_of(self._connection, table, self._slot, system_id)
        catalog.check_origin(table, origin, now)
        refusal = publishing.why_writes_fail(self._connection, table)
        if refusal and refusal != self._logged_refusal:
            log.error("PostgreSQL refuses updates or deletes of %s: %s", table.name, refusal)
        self._logged_refusal = refusal

    def _create_slot(self, replication: Connection) -> Chunks:
        if catalog.slot_lsn(self._connection, self._slot) is None:
            log.info("creating slot %s; this waits for open transactions to end", self._slot)
            create = f'CREATE_REPLICATION_SLOT "{self._slot}" LOGICAL pgoutput NOEXPORT_SNAPSHOT'
            yield from Command(replication, create).wait_for_result()
        yield from snapshot.wait_for_older_transactions(self._connection, self._run.wait)

    def _follow(self, replication: Connection, origin: Origin, progress: Progress) -> Chunks:
        slot, (high, low) = self._slot, divmod(progress.lsn, 1 << 32)
        command = Command(
            replication,
            f'START_REPLICATION SLOT "{slot}" LOGICAL {high:X}/{low:X}'
            f" (proto_version '1', publication_names '\"{slot}\"')",
        )
        yield from command.wait_for_result()
        catalog.check_slot(self._connection, slot, progress.lsn)  # Nobody else can move it now.
        decoder = Decoder(self._table, progress)
        self._confirmed_lsn = reported_lsn = progress.lsn
        reported_s = checked_s = time.monotonic()
        while not command.has_ended:
            now_s = time.monotonic()
            if (
                reported_lsn != self._confirmed_lsn
                or now_s - reported_s > STATUS_S
                or decoder.wants_reply
            ):
                reported_lsn, reported_s, decoder.wants_reply = self._confirmed_lsn, now_s, False
                command.send(status_message(reported_lsn, time.time_ns() // 1_000_000))
            messages, is_full = command.read()
            try:
                decoder.feed(messages)
            except ConnectorError:
                yield self._chunk(decoder, progress, has_more=False)
                raise
            if is_due := now_s - checked_s > IDLE_S:
                checked_s = now_s
                self._check_table(origin, origin.system_id)
            has_moved = progress.lsn != self._confirmed_lsn
            # A server that shuts down asks for replies until all that it has sent is confirmed.
            if decoder.changes or (has_moved and (is_due or decoder.wants_reply)):
                yield self._chunk(decoder, progress, has_more=is_full or decoder.is_in_transaction)
            else:
                yield Chunk()
                if messages and not is_full:  # Each commit to any table brings a message.
                    self._run.wait(_PAUSE_S)
        yield from command.wait_for_result()
        raise ConnectionError(f"{self._source.url} has ended the replication")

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
        records, bad_rows = self._maker.records(changes)
        confirm = partial(self._confirm, progress.lsn)
        return Chunk(records, progress.positions(), bad_rows, has_more, confirm)

    def _confirm(self, lsn: int) -> None:
        self._confirmed_lsn = lsn
