"""Runs a source connector: copies records from an external system into a topic.

Its records, dead letters and positions commit in one transaction, unless it runs on every worker.

A source's *positions* are named values that say how far it has read the other system. A *resync* is a
new snapshot that `flowlog source resync` asks for.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from math import inf
from typing import Any, Final

from flowlog.client.topics import ids_differ
from flowlog.errors import FlowlogError
from flowlog.streams.activity.connector_status import REOPEN_HINT, ConnectorStatus
from flowlog.streams.connection.sending import encode_checked
from flowlog.streams.connectors.function_source import FunctionSource
from flowlog.streams.connectors.protocols import (
    SNAPSHOT_POSITION,
    BadRow,
    Chunk,
    ConnectorError,
    SourceRun,
)
from flowlog.streams.control.commands.connector_removal import refuse_removed
from flowlog.streams.control.creating import ids_of
from flowlog.streams.control.logs.connector_log import ConnectorLog, note_history_end
from flowlog.streams.control.logs.erasure_log import ErasureLog
from flowlog.streams.control.logs.type_log import SourceTypePublisher
from flowlog.streams.on_error import Dlq
from flowlog.streams.ports import OUT_KEY, OUT_VALUE, CommitRefusedError, Output, OutRow, Work
from flowlog.streams.records import UNSET, EncodedRec, Rec, Tombstone
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.connectors import DeclaredSource

from .bad_rows import NOT_THE_ROW, set_aside
from .endpoint import Endpoint
from .positions import BACKLOG_POSITION, Positions
from .resnapshot import Resnapshot
from .source_table import TableOfSource
from .turn import POLL_S, Turn

log: Final = logging.getLogger("flowlog.streams.connectors")

BACKLOG_COMMIT_S: Final = 0.5
_RETURNED: Final = "source %s/%s reads no more, because its function has returned; %s"
_SHOWN_CHARACTERS: Final = 100
_ROW_ERRORS: Final = FlowlogError, TypeError, ValueError, OverflowError


def run_source(
    source: DeclaredSource, turn: Turn, status: ConnectorStatus, endpoint: Endpoint
) -> Work:
    """Read until the turn is over."""
    with (
        closing(_open_output(source, turn)) as output,
        closing(ConnectorLog(turn.admin, source.app)) as events,
    ):
        while not turn.is_over:
            refuse_removed(events.read(), source)
            try:
                yield from _SourceWriter(source, turn, output, status, events).run(endpoint)
            except CommitRefusedError:
                if not output.has_met_limit:
                    raise
                output.roll_back()  # Only this sender knows which rows the topic rejects.


def _open_output(source: DeclaredSource, turn: Turn) -> Output:
    """Open a source's output.

    One transactional id for all workers: a new reader fences the last, whatever the group thinks.

    A source on every worker has none. Nobody would end a dead worker's open transaction.
    """
    name = source.group
    is_alone = not source.info.on_every_worker
    return turn.transport.open_output(
        name, is_transactional=is_alone, stop=turn.stop, fixed_id=name
    )


class _SourceWriter:
    """The writer that sends one source's records and positions to the cluster, and commits them."""

    def __init__(
        self,
        source: DeclaredSource,
        turn: Turn,
        output: Output,
        status: ConnectorStatus,
        events: ConnectorLog,
    ) -> None:
        self._source = source
        self._turn = turn
        self._output = output
        self._status = status
        self._positions = Positions(turn.admin, source, output)
        self._resync = Resnapshot(source, turn, events, output, self._commit_positions)
        self._table = TableOfSource(source, turn) if turn.fills_table else None
        self._opened_s: float | None = None
        """When the open transaction began."""
        self._record_count = self._bad_count = 0
        self._callbacks: list[Callable[[], None]] = []
        self._has_open_history = source.is_history
        self._has_open_backlog = False

    def run(self, endpoint: Endpoint) -> Work:
        """Return when the turn is over, or when the source has to start again for a resync."""
        if self._source.info.on_every_worker:
            yield from self._read({}, endpoint)
        else:
            yield from self._read_alone(endpoint)
        while not (self._turn.is_over or self._resync.is_requested()):
            self._status.state = "finished"
            self._status.error = ""
            yield from self._turn.pause(POLL_S)

    def _read_alone(self, endpoint: Endpoint) -> Work:
        if self._turn.is_awaited and not self._source.info.has_snapshot:
            self._positions.maybe_begin_backlog()
        positions = self._positions.read_until(self._claim())
        self._has_open_backlog = positions.pop(BACKLOG_POSITION, False)
        if not positions:
            self._refuse_erased_records()
        positions = self._resync.start(positions)
        if self._resync.is_running and SNAPSHOT_POSITION in positions:
            yield from self._resync.finish()
            if self._turn.is_over:
                return
        try:
            yield from self._read(positions, endpoint)
        except ConnectorError:
            if self._opened_s is None:  # If a successor has outdated the positions, this fails.
                self._claim()
            raise

    def _refuse_erased_records(self) -> None:
        """Raise if the positions were deleted after an erasure.

        Records that it reads again would get new offsets, and count as new.
        """
        admin = self._turn.admin
        topic = self._source.positions_topic
        for last in ErasureLog(admin, self._source.app).read().requests[-1:]:
            if topic in last.ends and ids_differ(
                last.ends[topic][0], ids_of(admin, [topic])[topic]
            ):
                raise ConnectorError(
                    f"{topic} was deleted after an erasure, so the source would read the records of"
                    " erased keys again",
                    hint="delete these records where the source reads them; then confirm that by"
                    " running flowlog app forget again for one erased key, and start the workers",
                )

    def _claim(self) -> bytes:
        claim = self._positions.claim()
        self._opened_s = self._turn.clock.monotonic_s()
        self._commit()
        return claim

    def _read(self, positions: dict[str, Any], endpoint: Endpoint) -> Work:
        source = self._source
        turn = self._turn
        run = SourceRun(
            app=source.app,
            name=source.name,
            positions=positions,
            wait=turn.wait,
            serde=source.topic.value_serde,
            serve=endpoint.serve,
            is_resync=self._resync.is_running,
            report_held_bytes=partial(setattr, self._status, "held_bytes"),
            report_unreadable=partial(setattr, self._status, "unreadable"),
            is_once=turn.orders.is_once,
            is_awaited=self._has_open_backlog,
            defers=turn.orders.defers,
            data_folder=turn.orders.data_folder,
            table=self._table,
            report_missing=turn.orders.report_missing,
            generation=self._resync.generation,
            keeps_in_step=turn.orders.keeps_in_step,
        )
        types = SourceTypePublisher(turn.admin, source)
        with closing(source.source.read(run)) as chunks:
            for chunk in chunks:
                types.maybe_publish(has_records=bool(chunk.records))
                self._send(chunk)
                is_old = self._turn.clock.monotonic_s() - (self._opened_s or inf) > BACKLOG_COMMIT_S
                if is_old or not chunk.has_more:
                    self._commit()
                    self._status.state = "running"
                    self._status.error = ""
                has_snapshot = (
                    SNAPSHOT_POSITION in positions or SNAPSHOT_POSITION in chunk.positions
                )
                if has_snapshot or self._status.records:
                    self._resync.note_written()
                if chunk.ends_backlog:
                    self._end_backlog()
                if chunk.ends_history or (source.info.has_snapshot and has_snapshot):
                    self._end_history()
                if self._resync.is_running and has_snapshot:
                    self._commit()
                    yield from self._resync.finish()
                yield from turn.pause(0)
                if (
                    turn.is_over
                    or self._resync.is_requested()
                    or (turn.orders.is_once and chunk.ends_history)
                ):
                    break
            else:
                if not turn.is_over:  # Otherwise it may have returned because it has to stop.
                    self._end_history()
                    self._note_return()
            if not turn.is_revoked:
                self._commit()

    def _note_return(self) -> None:
        """A loop over a websocket ends without an error if the server closes it politely."""
        source = self._source
        is_expected = source.is_history or self._turn.orders.is_once
        if isinstance(source.source, FunctionSource) and not is_expected:
            log.warning(_RETURNED, source.app, source.name, REOPEN_HINT)
            self._status.has_returned = True

    def _end_backlog(self) -> None:
        if self._has_open_backlog:
            self._commit_positions({BACKLOG_POSITION: None})
            self._has_open_backlog = False
        self._turn.orders.is_done = True

    def _end_history(self) -> None:
        self._end_backlog()
        if self._has_open_history:
            self._commit()
            note_history_end(self._turn.admin, self._source.app, self._source.name)
            self._has_open_history = False

    def _send(self, chunk: Chunk[Any, Any]) -> None:
        if chunk.on_commit is not None:
            self._callbacks.append(chunk.on_commit)
        if not (chunk.records or chunk.positions or chunk.bad_rows):
            return
        self._opened_s = self._opened_s or self._turn.clock.monotonic_s()
        bad_rows = list(chunk.bad_rows)
        rows = self._resync.marked(self._encoded(chunk, bad_rows))
        if self._table is not None:
            self._table.count_repeats(row[OUT_KEY] for row in rows)
        refused = self._output.send(self._source.name, rows)
        for error, row in refused:
            if not isinstance(error, _ROW_ERRORS):  # A broker may not know the topic yet.
                raise CommitRefusedError(str(error))
            bad_rows.append(
                BadRow(error, _place(chunk, row[OUT_KEY]), row[OUT_VALUE], row[OUT_KEY])
            )
        for bad in bad_rows:
            set_aside(self._source, bad, self._output)
        of_resync = self._resync.positions_after(len(rows) - len(refused), bad_rows)
        self._positions.send({**chunk.positions, **of_resync})
        self._record_count += len(rows) - len(refused)
        self._bad_count += len(bad_rows)

    def _encoded(self, chunk: Chunk[Any, Any], bad_rows: list[BadRow]) -> list[OutRow]:
        topic = self._source.topic
        now_ms = self._turn.clock.now_ms()
        encode = _encoder(self._source, topic.value_serde, "value")
        encode_key = _encoder(self._source, topic.key_serde_or_text, "key")
        rows: list[OutRow] = []
        for record in chunk.records:
            key = None
            try:
                if not isinstance(record, Rec):
                    rows.append((None, encode(record), now_ms, None, None))
                    continue
                key = None if record.key is UNSET or record.key is None else encode_key(record.key)
                value = record.value
                encoded: bytes | None
                if type(record) is EncodedRec:
                    encoded = record.encoded
                else:
                    encoded = None if value is None or value is Tombstone else encode(value)
                at_ms = now_ms if record.timestamp_ms is None else record.timestamp_ms
                rows.append((key, encoded, at_ms, record.headers, None))
            except NOT_THE_ROW:
                raise
            except Exception as error:  # A serde may raise anything on a value of another type.
                value = record.value if isinstance(record, Rec) else record
                bad_rows.append(BadRow(error, _place(chunk, key), ascii(value).encode(), key))
        return rows

    def _commit_positions(self, positions: Mapping[str, Any]) -> None:
        self._opened_s = self._turn.clock.monotonic_s()
        self._positions.send(positions)
        self._commit()

    def _commit(self) -> None:
        status = self._status
        if self._opened_s is not None:
            if not self._output.commit([], None, self._turn.stop.is_set):
                raise CommitRefusedError("no broker responds")
            status.records += self._record_count
            if isinstance(self._source.on_error, Dlq):
                status.dead_letters += self._bad_count
            else:
                status.skipped += self._bad_count
            self._opened_s = None
            self._record_count = 0
            self._bad_count = 0
        callbacks = self._callbacks
        self._callbacks = []
        for callback in callbacks:
            callback()


def _encoder(source: DeclaredSource, serde: Serde[Any], what: str) -> Callable[[Any], bytes]:
    if source.info.checks_values:
        return serde.encode
    return partial(encode_checked, serde, what=what, topic=source.name)


def _place(chunk: Chunk[Any, Any], key: bytes | None) -> str:
    """As much as is known of a record that the source took for good."""
    if key is not None:
        return f"key {key.decode(errors='replace')[:_SHOWN_CHARACTERS]!r}"
    return f"a record before {str(dict(chunk.positions))[:_SHOWN_CHARACTERS]}"
