"""Records each log's end and segments every second, so that data loss is detected after a crash.

A clean stop writes down which files there are, in `.kafka_cleanshutdown`. `written-logs` is for the
stops that are not clean: after `kill -9` all that was written is still there, so what is missing at
the next start was removed, or an older copy took its place. A loss of power takes what was not
flushed, and this file is not trusted after one; nothing of it is synced.

    boot id | number of the start | how often the file was rewritten        the first line
    topic id | partition | end offset | segments, as `encode_closed` has them
    topic id | partition | end offset | + those from the last one on        it has grown, or there are more
    topic id | partition | end offset                                       the log has grown
    topic id | partition | 0 | -                                            nothing is known

Before segments go away or get shorter the last form is written. Where there are several data
directories the others have copies of the file: so an older copy of this directory is noticed.
"""

from __future__ import annotations

import logging
import uuid
from collections.abc import Container, Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from flowlog.broker.storage.files.file_system import FileSystem, read_file, write_file
from flowlog.broker.storage.files.text_formats import decode_topic_id, encode_topic_id

from .directory_files import LogKey
from .lost_segments import ClosedSegment, encode_closed
from .partition_log import PartitionLog

WRITTEN_LOGS: Final = "written-logs"
NOTHING: Final = "-"
MORE: Final = "+"
GROWTH_MIN_BYTES: Final = 64 * 1024
"""The file is rewritten once it exceeds twice its initial size by this much."""

logger = logging.getLogger(__name__)


class WrittenLog(NamedTuple):
    """A log's last recorded end offset and segments: a lower bound on its contents."""

    end_offset: int = 0
    segments: str = ""


NOT_KNOWN: Final = WrittenLog()


class _Age(NamedTuple):
    """A sort key that orders copies of `written-logs` by age; greater is newer."""

    start: int = 0
    beginning: int = 0
    size_bytes: int = 0


class WrittenLogs:
    """The `written-logs` file of one data directory, and its copies."""

    def __init__(
        self,
        files: FileSystem,
        path: str,
        *,
        copies: Iterable[str] = (),
        is_trusted: bool = True,
    ) -> None:
        """`copies`: paths of possible copies. `is_trusted`: False to accept any data loss."""
        self._files = files
        self._paths = [path]
        self._boot_id = files.boot_id()
        self._noted: dict[PartitionLog, tuple[int, int, str]] = {}
        """Per log, as last written: end offset, last segment's base offset, and line prefix."""
        self._size_bytes = self._size_at_first = 0
        self._must_begin = False
        """A write failed: there is no file until it can be rewritten."""
        own_age, self.found = self._read(path)
        """What the logs must have; empty after a loss of power."""
        latest = own_age
        self.is_older_copy = False
        """Whether this data directory is a stale copy: a newer one was served from since."""
        for copy in copies:
            age, rows = self._read(copy)
            if rows and age > latest:
                latest = age
                self.found = rows
                self.is_older_copy = True
        self.given_up: dict[LogKey, WrittenLog] = {}
        """The logs' recorded state, when `is_trusted` is False and it is not enforced."""
        if not is_trusted:
            self.given_up = self.found
            self.found = {}
            self.is_older_copy = False
        self._start = latest.start + 1
        self._beginning = 0

    def _read(self, path: str) -> tuple[_Age, dict[LogKey, WrittenLog]]:
        rows: dict[LogKey, WrittenLog] = {}
        try:
            data = read_file(self._files, path)
            first, *lines = data.decode("ascii").split("\n")[:-1]  # The last may be half a line.
            boot_id, start, beginning = first.split(" ")
            age = _Age(int(start), int(beginning), len(data))
            if not self._boot_id or boot_id != self._boot_id:
                return age, {}
            for line in lines:
                topic_id, partition, end_offset, *segments = line.split(" ")
                key = decode_topic_id(topic_id), int(partition)
                before = rows.get(key, NOT_KNOWN).segments
                known = segments[0] if segments else before
                if known.startswith(MORE):
                    before = before.rpartition(",")[0]
                    known = ",".join(filter(None, (before, known.removeprefix(MORE))))
                rows[key] = WrittenLog(int(end_offset), known.removeprefix(NOTHING))
        except FileNotFoundError:
            return _Age(), {}
        except (ValueError, OSError) as error:
            logger.info("storage.written: %s is ignored: %s", path, error)
            return _Age(), {}
        return age, rows

    def copy_to(self, path: str) -> None:
        """Keep a copy there, from the next `begin` on."""
        self._paths.append(path)

    def begin(self, logs: Iterable[PartitionLog], *, missed_in: Container[LogKey] = ()) -> None:
        """Rewrite the file. `missed_in`: offline logs, whose previous entries are kept."""
        self.found = {key: row for key, row in self.found.items() if key in missed_in}
        self._beginning += 1
        self._noted.clear()
        lines = [f"{self._boot_id} {self._start} {self._beginning}\n"]
        lines += [
            f"{_start(*key)} {row.end_offset} {row.segments or NOTHING}\n"
            for key, row in self.found.items()
        ]
        lines += [self._note(log) for log in logs if log.has_files]
        data = "".join(lines).encode()
        self._size_bytes = self._size_at_first = 0
        self._must_begin = False
        self._write(data)
        self._size_at_first = len(data)

    def note(self, logs: Iterable[PartitionLog]) -> None:
        """Record the logs' current end offsets."""
        if self._must_begin or self._size_bytes > 2 * self._size_at_first + GROWTH_MIN_BYTES:
            self.begin(logs, missed_in=self.found)
            return
        noted = self._noted
        changed = [
            log
            for log in logs
            if (before := noted.get(log)) is None or log.log_end_offset != before[0]
        ]
        if lines := [self._note(log) for log in changed if log.has_files]:
            self._write("".join(lines).encode())

    def forget(self, log: PartitionLog) -> None:
        """Clear a log's entry before its files are removed or truncated. Raises OSError."""
        noted = self._noted.pop(log, None)
        if noted is not None:
            _, _, start = noted
            self._write(f"{start} 0 {NOTHING}\n".encode())

    def _note(self, log: PartitionLog) -> str:
        end_offset = log.log_end_offset
        last_base = log.segments.active.base_offset
        before = self._noted.get(log)
        start = _start(log.topic_id, log.partition) if before is None else before[2]
        self._noted[log] = end_offset, last_base, start
        if before is None:
            return f"{start} {end_offset} {_segments(log, 0)}\n"
        if before[1] == last_base:
            return f"{start} {end_offset}\n"
        return f"{start} {end_offset} {MORE}{_segments(log, before[1])}\n"

    def _write(self, data: bytes) -> None:
        """Append `data`. On failure remove the file, so that it is never out of date."""
        if self._must_begin:
            return
        for path in tuple(self._paths):
            try:
                self._append(path, data)
            except OSError:
                self._must_begin = path == self._paths[0]
                for gone in self._paths if self._must_begin else [path]:
                    with suppress(OSError):
                        self._files.remove(gone)
                if self._must_begin:
                    return
                self._paths.remove(path)
        self._size_bytes += len(data)

    def _append(self, path: str, data: bytes) -> None:
        if not self._size_bytes:
            write_file(self._files, path, data)
            return
        file = self._files.open(path)
        try:
            file.pwrite(data, self._size_bytes)
        finally:
            file.close()


def _segments(log: PartitionLog, from_offset: int) -> str:
    """Encode the segments; the active one's transaction index is in memory and counts as 0."""
    return encode_closed(
        ClosedSegment(
            segment.base_offset,
            segment.size_bytes,
            segment.transactions.size_bytes if segment.is_sealed else 0,
        )
        for segment in log.segments.from_offset(from_offset)
    )


def _start(topic_id: uuid.UUID, partition: int) -> str:
    return f"{encode_topic_id(topic_id)} {partition}"
