"""Follows logs: gives each position its file, whatever rotation did, and reads the lines after it."""

from __future__ import annotations

import os
import time
from collections import defaultdict
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final
from uuid import uuid4

import msgspec
from msgspec.structs import replace

from flowlog.streams.connectors.protocols import BadRow, Chunk, ConnectorError, SourceRun

from .files_pattern import FilePattern, log, path_text
from .tail_files import GZIP_ERRORS, UNREADABLE_SUFFIXES, LogFile, Position, log_files, match_files
from .tail_lines import Piece, blocks_after, position_at_end

QUIET_S: Final = 5.0
"""After so long without a change, a rotated file is taken to be complete."""
REPLACED_KEEP_S: Final = 60.0
MISSING_KEEP_S: Final = 7 * 86_400.0
HELD_MAX: Final = 128
"""So many logs are kept open, to be read to their end if they are deleted or moved away."""
_POLL_S: Final = 0.25
_SINCE: Final = "since"
"""The position that holds the time of the newest rotated file at the first start."""

Chunks = Generator[Chunk[Any, Any], None, None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Following:
    """What `fl.io.tail` was asked for.

    record_of: from a log, a line, and whether the next record continues it. None skips the line.
    """

    pattern: FilePattern
    record_of: Callable[[str, bytes, bool], Any]
    max_line_bytes: int
    starts_at_end: bool


class Follower:
    """One run of the source."""

    def __init__(self, following: Following, run: SourceRun) -> None:
        self._following = following
        self._wait = run.wait
        stored = dict(run.positions)
        self._since_ns: int | None = stored.pop(_SINCE, None)
        self._positions = msgspec.convert(stored, dict[str, Position])
        self._changes: dict[str, Any] = {}
        self._files: dict[str, LogFile] = {}
        """By the name of their position."""
        self._seen: dict[str, tuple[LogFile, float]] = {}
        """By path: each file, and since when it is unchanged."""
        self._read_to_end: dict[str, tuple[object, bool]] = {}
        self._lost_s: dict[str, float] = {}
        self._held: dict[str, LogFile] = {}

    def chunks(self) -> Chunks:
        """Read the lines as they come, for ever."""
        try:
            while True:
                # A rotation in the middle of a look is seen whole by the next.
                with suppress(FileNotFoundError):
                    self._look()
                    for name, file in sorted(self._files.items(), key=_oldest_first):
                        yield from self._read(name, file)
                yield Chunk(positions=self._take_changes())
                self._wait(_POLL_S)
        finally:
            for name in list(self._held):
                self._release(name)

    # Which file belongs to which position

    def _look(self) -> None:
        logs = {position.log for position in self._positions.values()}
        files = self._unchanged_or_new(log_files(self._following.pattern.find(), logs))
        if self._since_ns is None:
            self._begin(files)
        by_log: dict[str, list[LogFile]] = defaultdict(list)
        for file in files:
            by_log[file.log].append(file)
        self._files = match_files(self._positions, self._files, by_log, self._since_ns or 0)
        for name, position in list(self._positions.items()):
            if name not in self._files:
                self._note_lost(name, position, by_log[position.log])
        taken = {file.path for file in self._files.values()}
        for file in files:
            if file.path not in taken and self._is_new(file, by_log[file.log]):
                name = uuid4().hex
                self._store(name, Position(file.log, file.status.st_ino))
                self._files[name] = file

    def _unchanged_or_new(self, files: list[LogFile]) -> list[LogFile]:
        """An unchanged file is the object of the last look, which has its head."""
        before, self._seen = self._seen, {}
        for file in files:
            last = before.get(file.path)
            if last is None or (last[0].stamp, last[0].log) != (file.stamp, file.log):
                last = file, time.monotonic()
                if file.path.endswith(UNREADABLE_SUFFIXES):
                    log.warning("%s is not read: of compressed logs, only gzip is", file.path)
            self._seen[file.path] = last
        found = (file for file, _ in self._seen.values())
        return [file for file in found if not file.path.endswith(UNREADABLE_SUFFIXES)]

    def _begin(self, files: list[LogFile]) -> None:
        """At the first start, the files that are rotated already are left out, unless the pattern has them."""
        if self._following.starts_at_end:
            ends = [position_at_end(file) for file in files if file.is_in_pattern]
            for position in ends:
                self._store(uuid4().hex, position)
        times = [file.status.st_mtime_ns for file in files if not file.is_in_pattern]
        self._since_ns = self._changes[_SINCE] = max(times, default=0)

    def _is_new(self, file: LogFile, kin: list[LogFile]) -> bool:
        """A copy that rotation makes is not: the position moves to it when its original goes."""
        is_recent = file.status.st_mtime_ns > (self._since_ns or 0)
        if not file.status.st_size or not (file.is_in_pattern or is_recent):
            return False
        if file.is_rotated and any(file.repeats(one) for one in kin if one is not file):
            return False
        if file.is_cut_off and time.monotonic() - self._seen[file.path][1] > QUIET_S:
            raise ConnectorError(f"{file.path} is damaged or lacks its end", hint="move it away")
        return not file.is_cut_off

    def _note_lost(self, name: str, position: Position, kin: list[LogFile]) -> None:
        """A position is kept for long if its whole log is missing, as on a disk that is not mounted."""
        if name in self._held and (file := self._moved_away(name, position)):
            self._files[name] = file
            return
        if name not in self._lost_s and position.offset and not position.is_rotated:
            log.warning(
                "%s was truncated or removed, and no rotated file has its content;"
                " lines after byte %d, if it had any, are lost",
                position.log,
                position.offset,
            )
        is_replaced = any(not file.is_rotated for file in kin)
        lost_s = time.monotonic() - self._lost_s.setdefault(name, time.monotonic())
        if not position.offset or lost_s > (REPLACED_KEEP_S if is_replaced else MISSING_KEEP_S):
            del self._positions[name], self._lost_s[name]
            self._read_to_end.pop(name, None)
            self._changes[name] = None
        elif is_replaced and not position.is_rotated:
            self._store(name, replace(position, is_rotated=True))

    def _moved_away(self, name: str, position: Position) -> LogFile | None:
        """The file that is held open, until it is complete and read."""
        held = self._held[name]
        assert held.descriptor is not None
        file = LogFile("", held.log, os.fstat(held.descriptor), True, descriptor=held.descriptor)
        is_read = self._read_to_end.get(name) == (file.stamp, True)
        if position.offset and not is_read and file.has(position):
            return file
        self._release(name)
        return None

    def _hold(self, name: str, file: LogFile) -> None:
        if name in self._held and self._held[name].status.st_ino != file.status.st_ino:
            self._release(name)
        if (
            not (name in self._held or file.is_rotated or file.is_packed)
            and len(self._held) < HELD_MAX
        ):
            with file.open() as opened:
                descriptor = os.dup(opened.fileno())
            self._held[name] = LogFile("", file.log, file.status, True, descriptor=descriptor)

    def _release(self, name: str) -> None:
        descriptor = self._held.pop(name).descriptor
        assert descriptor is not None
        os.close(descriptor)

    # Reading

    def _read(self, name: str, file: LogFile) -> Chunks:
        is_quiet = time.time() - file.status.st_mtime >= QUIET_S
        is_complete = file.is_packed or (file.is_rotated and is_quiet)
        self._lost_s.pop(name, None)
        self._hold(name, file)
        position = self._positions[name]
        here = replace(position, log=file.log, inode=file.status.st_ino, is_rotated=file.is_rotated)
        if file.descriptor is None and here != position:  # A file that has left may come back.
            self._store(name, here)
        if self._read_to_end.get(name) == (file.stamp, is_complete):
            return
        try:
            for start, data, after in blocks_after(
                file, self._positions[name], self._following.max_line_bytes, is_complete
            ):
                self._store(name, after)
                yield self._chunk(file, start, data, is_cut=isinstance(data, Piece))
        except GZIP_ERRORS as error:
            raise ConnectorError(f"{file.path} is damaged: {error}", hint="move it away") from None
        self._read_to_end[name] = file.stamp, is_complete

    def _chunk(self, file: LogFile, offset: int, data: bytes, *, is_cut: bool) -> Chunk[Any, Any]:
        records, bad_rows, key = [], [], path_text(file.log)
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
                place = f"{path_text(file.path or file.log)}, byte {offset}"
                bad_rows.append(BadRow(error.with_traceback(None), place, line, key.encode()))
            offset += len(raw) + 1
        return Chunk(records, self._take_changes(), bad_rows, has_more=True)

    def _store(self, name: str, position: Position) -> None:
        self._positions[name] = position
        self._changes[name] = msgspec.to_builtins(position)

    def _take_changes(self) -> dict[str, Any]:
        changes, self._changes = self._changes, {}
        return changes


def _oldest_first(item: tuple[str, LogFile]) -> tuple[bool, int]:
    return not item[1].is_rotated, item[1].status.st_mtime_ns
