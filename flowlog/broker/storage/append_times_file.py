"""The file `append-times`: saves when offsets were appended, so that it is known after a restart.

It has the *samples* of each log in a data directory: some of its offsets, each with its append
time.

    checksum (4 bytes: CRC-32C of the rest) | version (1 byte) | msgpack: a `_Row` for each log

No record depends on it, so it is never synced and a failure to write it is ignored. Records that it
does not cover get the time of their segment's file, marked as *late*: they may have been appended
earlier.
"""

from __future__ import annotations

import logging
import sys
import threading
from array import array
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import msgspec
from crc32c import crc32c

from flowlog.broker.storage.files.file_system import (
    TEMPORARY_SUFFIX,
    FileSystem,
    read_file,
    write_file,
)

from .log_config import UNLIMITED
from .partition_log import PartitionLog

APPEND_TIMES: Final = "append-times"
_VERSION: Final = b"\x01"

logger = logging.getLogger(__name__)


class _Row(NamedTuple):
    """One log's samples, which cover the offsets below `end_offset`.

    Arrays are little-endian int64.
    """

    topic_id: bytes
    partition: int
    log_id: str
    end_offset: int
    offsets: bytes
    times_ms: bytes
    late: bytes


class AppendTimesFile:
    """The `append-times` file of one data directory, with the methods that read and write it."""

    def __init__(self, files: FileSystem, directory: str) -> None:
        self._files = files
        self._path = f"{directory}/{APPEND_TIMES}"
        self._written: list[_Row] = []
        self._captured: dict[str, tuple[tuple[str, int, int], _Row]] = {}
        """By the log's folder: the row of an idle log is not made again."""
        self._writing = threading.Lock()

    def restore(self, logs: Iterable[PartitionLog]) -> None:
        """Give logs that were just opened their samples."""
        self._written = self._read()
        rows = {(row.topic_id, row.partition, row.log_id): row for row in self._written}
        for log in logs:
            times = log.append_times
            known_to = 0
            if row := rows.get((log.topic_id.bytes, log.partition, log.log_id)):
                times.offsets = _swapped(row.offsets)
                times.times_ms = _swapped(row.times_ms)
                times.late = bytearray(row.late)
                known_to = min(row.end_offset, log.log_end_offset)
                times.truncate(known_to)
            for segment in log.segments.from_offset(known_to):
                if segment.size_bytes and segment.next_offset > known_to:
                    times.note_found(max(segment.base_offset, known_to), segment.modified_ms)
            _date_segments(log)

    def begin_write(self, logs: Iterable[PartitionLog]) -> Callable[[], None]:
        """Capture the samples. Return a function that writes them, on any thread."""
        before = self._captured
        self._captured = {}
        for log in logs:
            if log.append_times.offsets:
                state = log.log_id, log.log_end_offset, log.append_times.tick
                known = before.get(log.directory)
                if known is None or known[0] != state:
                    known = state, _row(log)
                self._captured[log.directory] = known
        return partial(self._write, [row for _, row in self._captured.values()])

    def _write(self, rows: list[_Row]) -> None:
        with self._writing:
            if rows == self._written:
                return
            body = _VERSION + msgspec.msgpack.encode(rows)
            temporary = self._path + TEMPORARY_SUFFIX
            try:
                write_file(self._files, temporary, crc32c(body).to_bytes(4) + body)
                self._files.rename(temporary, self._path)
                self._written = rows
            except OSError as error:
                logger.info("storage.checkpoint: cannot write %s: %s", self._path, error)
                with suppress(OSError):
                    self._files.remove(temporary)

    def _read(self) -> list[_Row]:
        with suppress(OSError, msgspec.DecodeError):
            data = read_file(self._files, self._path)
            if data[4:5] == _VERSION and int.from_bytes(data[:4]) == crc32c(data[4:]):
                return msgspec.msgpack.decode(data[5:], type=list[_Row])
        return []


def _date_segments(log: PartitionLog) -> None:
    """Give the segments the times of their writes, where the times of their files do not tell.

    The file of a compacted segment has the time of its last cleaning.
    """
    times = log.append_times
    for segment in log.segments:
        if segment.base_offset < log.cleaned_to and (
            written_ms := times.written_by(segment.next_offset)
        ):
            segment.modified_ms = min(segment.modified_ms, written_ms)
        first = times.time_of(max(segment.base_offset, log.log_start_offset))
        segment.first_written_ms = min(segment.modified_ms, first.time_ms if first else UNLIMITED)


def _row(log: PartitionLog) -> _Row:
    times = log.append_times
    times.drop_before(log.log_start_offset)
    return _Row(
        log.topic_id.bytes,
        log.partition,
        log.log_id,
        log.log_end_offset,
        _swapped(times.offsets).tobytes(),
        _swapped(times.times_ms).tobytes(),
        bytes(times.late),
    )


def _swapped(numbers: bytes | array[int]) -> array[int]:
    """A copy, converted between the file's byte order and this machine's."""
    copy = array("q", numbers)
    if sys.byteorder == "big":
        copy.byteswap()
    return copy
