"""`fl.io.tail`. Follows logs: scans for their files, and turns the lines after each position into chunks.

A *position* is the stored record of how far one file has been read.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Generator
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any, Final

from flowlog.io.reading.file_pattern import FilePattern, path_text
from flowlog.io.reading.file_problems import ProblemWarnings
from flowlog.streams.connectors.protocols import BadRow, Chunk, SourceRun

from .files import QUIET_S, FileMovedError, LogFile, UnreadableLogError
from .lines import Piece, blocks_after
from .tracking import LogTracker

ASSUMED_QUIET_S: Final = 3600.0
"""`QUIET_S` for a file that may be a live log after all."""
_POLL_S: Final = 0.25

Chunks = Generator[Chunk[Any, Any]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Following:
    """The options of `fl.io.tail`.

    record_of: from a log, a line, and whether the next record continues it. None skips the line.
    """

    pattern: FilePattern
    rotated: FilePattern | None
    record_of: Callable[[str, bytes, bool], Any]
    max_line_bytes: int
    starts_at_end: bool


class Follower:
    """The reader that follows the logs of a pattern, for one run of the source."""

    def __init__(self, following: Following, run: SourceRun) -> None:
        self._following = following
        self._wait = run.wait
        self._warnings = ProblemWarnings(run.report_unreadable)
        self._tracker = LogTracker(following.pattern, following.rotated, run.positions)
        self._read_to_end: dict[str, tuple[object, bool]] = {}

    def chunks(self) -> Chunks:
        """Read the lines as they come, for ever."""
        with closing(self._tracker) as tracker:
            while True:
                has_all = False
                with suppress(FileMovedError):
                    tracker.scan(starts_at_end=self._following.starts_at_end)
                    has_all = yield from self._read_all()
                    self._warnings.update(tracker.problems())
                yield Chunk(positions=tracker.take_changes(), ends_backlog=has_all)
                self._wait(_POLL_S)

    def _read_all(self) -> Generator[Chunk[Any, Any], None, bool]:
        """Read all files, the oldest first. Return whether no log has to wait for the next scan."""
        positions = self._tracker.positions
        files = self._tracker.files
        self._read_to_end = {
            name: state for name, state in self._read_to_end.items() if name in files
        }
        rotating: set[str] = set()  # These logs wait for the next scan, to stay in order.

        def oldest_first(name: str) -> tuple[bool, int]:
            return files[name].path == positions[name].log, positions[name].modified_ns

        for name in sorted(files, key=oldest_first):
            if not (positions[name].is_skipped or positions[name].log in rotating):
                try:
                    with suppress(UnreadableLogError):
                        yield from self._read(name, files[name])
                except FileMovedError:
                    rotating.add(positions[name].log)
        return not rotating

    def _read(self, name: str, file: LogFile) -> Chunks:
        position = self._tracker.positions[name]
        if file.is_packed:
            is_complete = not file.end.is_cut_off
        else:
            quiet_s = ASSUMED_QUIET_S if position.is_assumed else QUIET_S
            is_quiet = time.time() - file.status.st_mtime >= quiet_s
            is_complete = is_quiet and file.path != position.log
        if self._read_to_end.get(name) != (file.stamp, is_complete):
            max_bytes = self._following.max_line_bytes
            for start, data, after in blocks_after(file, position, max_bytes, is_complete):
                self._tracker.store(name, after)
                yield self._chunk(position.log, file.path or position.log, start, data)
            self._read_to_end[name] = file.stamp, is_complete
        if is_complete and file.descriptor is not None:
            self._tracker.release(name)

    def _chunk(self, log: str, path: str, offset: int, data: bytes) -> Chunk[Any, Any]:
        records = []
        bad_rows = []
        key = path_text(log)
        is_cut = isinstance(data, Piece)
        record_of = self._following.record_of
        for raw in data.removesuffix(b"\n").split(b"\n"):
            # After copytruncate, a program that does not append leaves zeros before its next line.
            line = (raw if is_cut else raw.removesuffix(b"\r")).lstrip(b"\0")
            try:
                if (line or b"\0" not in raw) and (
                    record := record_of(key, line, is_cut)
                ) is not None:
                    records.append(record)
            except Exception as error:  # A class's own checks may raise anything.
                place = f"{path_text(path)}, byte {offset}"
                bad_rows.append(BadRow(error.with_traceback(None), place, line, key.encode()))
            offset += len(raw) + 1
        return Chunk(records, self._tracker.take_changes(), bad_rows, has_more=True)
