"""`fl.io.tail`: keeps the positions of a run of `tail` with their files, from one scan to the next.

A *position* is the stored record of how far one file has been read.
"""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from flowlog.io.reading.file_pattern import FilePattern
from flowlog.io.reading.file_problems import Problems, log
from flowlog.streams.losses import note_loss

from .assignment import FileAssignment
from .files import MISSING_KEEP_S, FileMovedError, LogFile, Position, UnreadableLogError
from .search import LogSearch

REPLACED_KEEP_S: Final = 60.0
HELD_MAX: Final = 128
"""So many logs are kept open, to be read to their end if they are deleted or moved away."""
_SINCE: Final = "since"
"""The position that holds the time of the newest rotated file at the first start."""
_SEARCH: Final = "search"
"""The position that holds `rotated=`."""
_HINT: Final = (
    "If rotation moves files elsewhere, or names them otherwise, give rotated= their pattern"
)


class LogTracker:
    """A tracker of which file each read position is in.

    `positions` and `files` are by the position's name. A position may have no file.
    """

    def __init__(
        self, pattern: FilePattern, rotated: FilePattern | None, stored: Mapping[str, Any]
    ) -> None:
        self._search = LogSearch(pattern, rotated)
        stored = dict(stored)
        self._since_ns: int | None = stored.pop(_SINCE, None)
        self._search_mark = {"rotated": rotated.text if rotated else ""}
        self._is_new_search = stored.pop(_SEARCH, {}).get("rotated") != self._search_mark["rotated"]
        self.positions = msgspec.convert(stored, dict[str, Position])
        self.files: dict[str, LogFile] = {}
        self._found: dict[str, LogFile] = {}
        self._changes: dict[str, Any] = {}
        self._lost_s: dict[str, float] = {}
        self._held: dict[str, tuple[int, int]] = {}
        """The inode and the descriptor of each file that is kept open."""
        self._has_scanned = False

    def scan(self, *, starts_at_end: bool) -> None:
        """Give each position its file, and each new file a position.

        Raises:
            FileMovedError: a rotation came between. The next scan sees all of it.
        """
        before = self._found
        self._found = self._search.scan(self.positions.values())
        changed = [file for path, file in self._found.items() if before.get(path) is not file]
        for file in self._found.values():
            if not file.is_damaged and (file.problem or before.get(file.path) is not file):
                file.problem = ""
                with suppress(UnreadableLogError), file.open(unpacks=False):
                    pass
        since_ns = self._since_ns
        if since_ns is None:
            old = [file.modified_ns for file in self._found.values() if not file.is_in_pattern]
            since_ns = max(old, default=0)
        assignment = self._assign(since_ns, starts_at_end and self._since_ns is None)
        if assignment.positions != self.positions or assignment.files.keys() != self.files.keys():
            self._check_no_rotation(changed)
        if self._since_ns is None:
            self._since_ns = self._changes[_SINCE] = since_ns
        if self._is_new_search:
            self._changes[_SEARCH] = self._search_mark
            self._is_new_search = False
        self._apply(assignment)
        self._remember_other_logs()
        self._has_scanned = True

    def problems(self) -> Problems:
        """What cannot be read. A file that may still be being compressed is not listed."""
        problems = dict(self._search.problems)
        for file in self._found.values():
            is_needed = file.is_in_pattern or file.modified_ns > (self._since_ns or 0)
            is_sure = file.has_settled or not file.is_damaged
            if file.problem and file.is_wanted and is_needed and is_sure:
                problems[file.path] = file.problem
        for file in self.files.values():
            if file.is_packed and file.end.is_cut_off and file.has_settled:
                problems[file.path] = "it lacks its end"
        return problems

    def store(self, name: str, position: Position) -> None:
        if self.positions.get(name) != position:
            self.positions[name] = position
            self._changes[name] = msgspec.to_builtins(position)

    def take_changes(self) -> dict[str, Any]:
        changes = self._changes
        self._changes = {}
        return changes

    def release(self, name: str) -> None:
        """Close the position's file if it is kept open."""
        if name in self._held:
            os.close(self._held.pop(name)[1])

    def close(self) -> None:
        for name in list(self._held):
            self.release(name)

    def _assign(self, since_ns: int, skips_to_ends: bool) -> FileAssignment:
        searches_wider = self._is_new_search and self._since_ns is not None
        while True:
            with suppress(UnreadableLogError):  # The next attempt goes without that file.
                assignment = FileAssignment(self.positions, self._found, since_ns)
                assignment.adopt_new_files(searches_wider=searches_wider)
                if skips_to_ends:
                    assignment.skip_to_ends()
                return assignment

    def _check_no_rotation(self, changed: list[LogFile]) -> None:
        """Raise FileMovedError if a second scan differs.

        A scan is not atomic, so it may miss a file that is renamed meanwhile.
        """
        inodes = {path: file.status.st_ino for path, file in self._found.items()}
        again = self._search.scan(self.positions.values())
        if inodes != {path: file.status.st_ino for path, file in again.items()}:
            raise FileMovedError
        for file in changed:
            with suppress(UnreadableLogError), file.open(unpacks=False) as opened:
                file.check_not_truncated(opened)

    def _apply(self, assignment: FileAssignment) -> None:
        for warning in assignment.warnings:
            log.warning("%s", warning)
        self.files = assignment.files
        for name, position in assignment.positions.items():
            has_moved = self.positions.get(name, position).path != position.path
            self.store(name, position)
            if file := self.files.get(name):
                self._lost_s.pop(name, None)
                self._hold(name, file)
                if has_moved and not (self._has_scanned or file.is_wanted or position.is_skipped):
                    log.warning(
                        "%s was renamed to %s; later files with such names are not found. %s",
                        *(position.log, file.path, _HINT),
                    )
            elif file := self._held_file(name, position, assignment):
                self.files[name] = file
            else:
                self._note_lost(name, position, assignment)

    def _remember_other_logs(self) -> None:
        """Store a position for each log outside the pattern.

        While web.2.log is being rotated and so is missing, its files would pass for web.log's.
        """
        for path in self._search.other_logs:
            if (name := f"other log {path}") not in self.positions:
                self.store(name, Position(path, 0, is_skipped=True))
            self._lost_s.pop(name, None)

    def _note_lost(self, name: str, position: Position, assignment: FileAssignment) -> None:
        """Handle a position whose file is not found.

        A position is kept for long if its whole log is missing, as on a disk that is not mounted.
        """
        is_replaced = position.log in self._found and not assignment.is_unopenable(position)
        if is_replaced:
            self.store(name, replace(position, is_rotated=True))
        is_hidden = self._search.problems.keys() & {position.log, os.path.dirname(position.log)}
        if is_hidden or assignment.is_blocked(position):
            return
        was_live = position.offset and not (position.is_rotated or position.is_skipped)
        if was_live and name not in self._lost_s:
            note_loss("source")
            log.warning(
                "%s was truncated or removed, and no rotated file has its content;"
                " lines after byte %d, if it had any, are lost. %s",
                *(position.log, position.offset, _HINT),
            )
        keep_s = MISSING_KEEP_S
        if is_replaced and os.access(os.path.dirname(position.path or position.log), os.R_OK):
            keep_s = REPLACED_KEEP_S if position.offset or position.is_skipped else 0
        now_s = time.monotonic()
        if now_s - self._lost_s.setdefault(name, now_s) >= keep_s:
            del self.positions[name], self._lost_s[name]
            self._changes[name] = None

    def _held_file(
        self, name: str, position: Position, assignment: FileAssignment
    ) -> LogFile | None:
        """The open file of a position, if it has left the folders that are searched."""
        if name in self._held and not assignment.is_unopenable(position):
            descriptor = self._held[name][1]
            with suppress(OSError, FileMovedError, UnreadableLogError):
                file = LogFile("", os.fstat(descriptor), descriptor=descriptor)
                if position.offset and file.has(position):
                    return file
            self.release(name)
        return None

    def _hold(self, name: str, file: LogFile) -> None:
        if name in self._held and self._held[name][0] != file.status.st_ino:
            self.release(name)
        is_live = file.is_in_pattern and not (file.is_packed or self.positions[name].is_rotated)
        if is_live and name not in self._held and len(self._held) < HELD_MAX:
            with suppress(FileMovedError, UnreadableLogError), file.open() as opened:
                self._held[name] = file.status.st_ino, os.dup(opened.fileno())
