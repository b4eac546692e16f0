"""Backs up one partition up to the backup's end offset (the cut).

It copies whole batches into files (*pieces*), and only what the last copy lacks.

Offsets are dense when they are written. So a range without a gap has lost nothing to compaction,
and may follow any earlier copy. A range with a gap may lack a tombstone or a marker that the earlier
copy needs: the whole log is then copied anew. That copy is right only if no cleaner ran between the
cut and its end, which the caller checks.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from struct import Struct
from typing import Final, NamedTuple
from uuid import uuid4

from crc32c import crc32c
from kio.schema.errors import ErrorCode

from flowlog.base.object_store import ObjectStore, Upload
from flowlog.client.errors import ClientError, is_transient, refusal
from flowlog.client.permissions import Permission
from flowlog.client.wire_client import WireClient
from flowlog.errors import FlowlogError
from flowlog.records.batch import ATTRIBUTES_POSITION, HEADER_BYTES, LENGTH_PREFIX_BYTES
from flowlog.wire import messages

from .cut import LogCut
from .errors import DisturbedError
from .manifest import DATA, PartitionCopy, Piece

FETCH_VERSIONS: Final = (13, 13)
"""The first that names topics by id, so that a topic made anew is not taken for the old one."""
FETCH_BYTES: Final = 2 * 2**20
FETCH_WAIT_MS: Final = 500
STALLED_S: Final = 30.0
PIECE_BYTES: Final = 32 * 2**20
STALE_BYTES_MIN: Final = 2**20
"""A compacted log is copied anew when its copy is twice its size, and this much more."""

_HEADER: Final = Struct(">qiixI2xi30xi")
"""Base offset, length, leader epoch, checksum, last offset delta, record count."""


class Run(NamedTuple):
    """Consecutive whole batches from one fetch. `is_dense`: their offsets have no gap.

    The offsets and `last_batch` are as in `Piece`.
    """

    batches: memoryview
    start_offset: int
    end_offset: int
    last_batch: tuple[int, int, int]
    is_dense: bool


def read_run(records: memoryview, offset: int, *, end_offset: int) -> Run | None:
    """Check the batches of a fetch from `offset`; None if none is whole.

    If the first lies beyond `end_offset`, the run is empty and ends there.

    Raises:
        ValueError: a batch is corrupt.
    """
    position = 0
    size = len(records)
    start_offset = -1
    is_dense = True
    last_batch = (-1, -1, 0)
    unpack = _HEADER.unpack_from
    while position + HEADER_BYTES <= size and offset < end_offset:
        base_offset, length, epoch, checksum, delta, count = unpack(records, position)
        if base_offset >= end_offset:
            if not position:
                return Run(records[:0], end_offset, end_offset, last_batch, is_dense=False)
            break
        if (end := position + LENGTH_PREFIX_BYTES + length) > size:
            break
        is_short = end < position + HEADER_BYTES
        if is_short or crc32c(records[position + ATTRIBUTES_POSITION : end]) != checksum:
            raise ValueError(f"the batch at offset {base_offset} has a wrong checksum")
        if not position:
            start_offset = base_offset
        if base_offset + delta < offset or (position and base_offset < offset):
            raise ValueError(f"the batch at offset {base_offset} is out of order")
        if base_offset > offset or count != delta + 1:
            is_dense = False
        position = end
        offset = base_offset + delta + 1
        last_batch = (base_offset, epoch, checksum)
    return Run(records[:position], start_offset, offset, last_batch, is_dense) if position else None


@dataclass(slots=True)
class Copying:
    """The shared context of one backup's partition copies."""

    store: ObjectStore
    on_bytes: Callable[[int], None]
    notice: Callable[[str], None]
    stopped: threading.Event = field(default_factory=threading.Event)
    written: set[str] = field(default_factory=set)
    """The names of all files that were begun."""


class LogCopier:
    """A copier of one partition's log into the backup, up to one cut."""

    def __init__(
        self, log: LogCut, before: PartitionCopy | None, client: WireClient, copying: Copying
    ) -> None:
        self.log = log
        self.has_gaps = False
        """Whether the new pieces have. Then they are worthless unless they reach the cut."""
        self._before = before
        self._client = client
        self._copying = copying
        self._pieces: list[Piece] = []
        self._start_offset = log.state.start_offset

    @property
    def copy(self) -> PartitionCopy:
        """The copy so far. It is of use for the next cut if it has pieces, and no gaps."""
        offsets = self._start_offset, self.log.state.end_offset
        return PartitionCopy(self.log.topic, *self.log.key, *offsets, tuple(self._pieces))

    def run(self) -> None:
        """Copy the log. Raises DisturbedError, or FlowlogError where another cut would not help."""
        self._pieces = list(self._reusable())
        if self._pieces and self._copy_from(self._pieces[-1].end_offset, allows_gaps=False):
            return
        self._start_offset = self.log.state.start_offset
        self._pieces = []
        self._copy_from(self._start_offset, allows_gaps=True)

    def _reusable(self) -> Sequence[Piece]:
        """The earlier pieces, if the log still goes on from them."""
        before = self._before
        state = self.log.state
        if before is None or not before.pieces:
            return ()
        last = before.pieces[-1]
        if state.end_offset < last.end_offset:
            return self._report_rewritten(last)
        if state.start_offset >= last.end_offset:
            return ()
        pieces = [piece for piece in before.pieces if piece.end_offset > state.start_offset]
        size_bytes = sum(piece.size_bytes for piece in pieces[1:])
        if state.is_compacted and size_bytes > 2 * state.size_bytes + STALE_BYTES_MIN:
            return ()
        run = self._fetch(last.end_offset - 1, end_offset=last.end_offset, max_bytes=1)
        if run.last_batch == last.last_batch:
            # A new leader may still have records that the old one had deleted.
            self._start_offset = max(state.start_offset, before.start_offset)
            return pieces
        return () if state.is_compacted else self._report_rewritten(last)

    def _report_rewritten(self, last: Piece) -> Sequence[Piece]:
        self._copying.notice(
            f"{self.log.name} was truncated or rewritten since it was copied up to offset"
            f" {last.end_offset}. It is copied anew; earlier backups keep what it had"
        )
        return ()

    def _copy_from(self, offset: int, *, allows_gaps: bool) -> bool:
        """Add pieces up to the cut; False at a gap that is not allowed."""
        writer = _PieceWriter(self.log, self._copying, self._pieces)
        try:
            for run in self._runs(offset):
                if not run.is_dense:
                    if not allows_gaps:
                        return False
                    self.has_gaps = True
                writer.add(run)
            writer.finish()
        except DisturbedError:
            writer.finish()  # The next cut goes on from here.
            raise
        finally:
            writer.abandon()
        return True

    def _runs(self, offset: int) -> Iterator[Run]:
        end_offset = self.log.state.end_offset
        while offset < end_offset:
            run = self._fetch(offset, end_offset=end_offset, max_bytes=FETCH_BYTES)
            if run.end_offset > end_offset:
                raise DisturbedError(f"{self.log.name} was rewritten")
            offset = run.end_offset
            yield run

    def _fetch(self, offset: int, *, end_offset: int, max_bytes: int) -> Run:
        """The next batches. Those at the cut may have to be committed first."""
        deadline_s = time.monotonic() + STALLED_S
        while time.monotonic() < deadline_s:
            if self._copying.stopped.is_set():
                raise InterruptedError
            records, throttle_ms = self._request(offset, max_bytes)
            try:
                run = read_run(records, offset, end_offset=end_offset)
            except ValueError as error:
                raise self._corrupt(str(error)) from None
            if throttle_ms:
                self._copying.stopped.wait(throttle_ms / 1000)
                deadline_s = time.monotonic() + STALLED_S
            if run is not None:
                return run
        raise DisturbedError(
            f"offset {offset} of {self.log.name} lacks in-sync replicas, or waits for remote storage"
        )

    def _request(self, offset: int, max_bytes: int) -> tuple[memoryview, int]:
        m = messages.fetch
        log = self.log
        wanted = m.FetchPartition(
            partition=log.state.index,
            current_leader_epoch=log.state.leader_epoch,
            fetch_offset=offset,
            partition_max_bytes=max_bytes,
        )
        request = m.FetchRequest(
            max_wait_ms=FETCH_WAIT_MS,
            min_bytes=1,
            max_bytes=max_bytes,
            topics=(m.FetchTopic(topic_id=log.state.topic_id, partitions=(wanted,)),),
        )
        try:
            response = self._client.call(log.node_id, request, FETCH_VERSIONS)
        except ClientError as error:
            if is_transient(error):
                raise BrokerLostError(str(error)) from error
            raise
        rows = [row for topic in response.responses for row in topic.partitions]
        code = ErrorCode(response.error_code or (rows[0].error_code if rows else 0))
        if code is ErrorCode.topic_authorization_failed:
            raise refusal(code, f"back up {log.name}", needs=[Permission("Read", "topic", "*")])
        if rows and rows[0].error_message:  # It is about remote storage.
            problem = f"{log.name}: {rows[0].error_message}"
            if code is ErrorCode.corrupt_message:
                raise FlowlogError(problem, code="BACKUP_FAILED")
            raise DisturbedError(problem)
        if code is ErrorCode.corrupt_message:
            raise self._corrupt(f"a batch at or after offset {offset} is damaged")
        if code is ErrorCode.offset_out_of_range:
            raise DisturbedError(f"records of {log.name} were deleted before they were copied")
        if code is not ErrorCode.none:
            raise DisturbedError(f"{log.name}: {code.name.replace('_', ' ')}")
        return memoryview((rows[0].records if rows else None) or b""), response.throttle_time_ms

    def _corrupt(self, what: str) -> FlowlogError:
        return FlowlogError(
            f"{self.log.name} on broker {self.log.node_id}: {what}",
            code="BACKUP_FAILED",
            hint="a cluster repairs that: try again. Otherwise see `flowlog log salvage`",
        )


class BrokerLostError(DisturbedError):
    """The error raised when a log's leader does not answer. Its other logs need not be tried."""


class _PieceWriter:
    """A writer of batch runs to files of about `PIECE_BYTES`, which lists the finished files."""

    def __init__(self, log: LogCut, copying: Copying, pieces: list[Piece]) -> None:
        self._log = log
        self._copying = copying
        self._pieces = pieces
        self._open: tuple[Upload, Piece] | None = None

    def add(self, run: Run) -> None:
        if not run.batches:
            return
        upload, piece = self._open = self._open or self._begin(run)
        upload.write(run.batches)
        size_bytes = piece.size_bytes + len(run.batches)
        checksum = crc32c(run.batches, piece.crc32c)
        offsets = piece.start_offset, run.end_offset
        self._open = upload, Piece(piece.name, size_bytes, checksum, *offsets, run.last_batch)
        self._copying.on_bytes(len(run.batches))
        if size_bytes >= PIECE_BYTES:
            self.finish()

    def _begin(self, run: Run) -> tuple[Upload, Piece]:
        topic_id, index = self._log.key
        name = f"{topic_id}-{index}-{run.start_offset:020d}-{uuid4().hex[:12]}.log"
        self._copying.written.add(name)
        piece = Piece(name, 0, 0, run.start_offset, run.start_offset, run.last_batch)
        return self._copying.store.upload(f"{DATA}/{name}"), piece

    def finish(self) -> None:
        if self._open is not None:
            upload, piece = self._open
            upload.finish()
            self._pieces.append(piece)
            self._open = None

    def abandon(self) -> None:
        if self._open is not None:
            self._open[0].abandon()
            self._open = None
