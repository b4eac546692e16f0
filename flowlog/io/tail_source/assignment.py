"""`fl.io.tail`: decides where to read each file, so that log rotation loses and repeats no lines.

It assigns the stored read positions to the files of a directory scan. Some files get none of them.

Such a file is a copy, a log of its own, none of ours, or a file that a log had and lost between two
scans. The last takes evidence that the log was rotated; a similar name is not enough.

For example, app.log is rotated twice while no worker runs:

    app.log.2    has the inode and the content of the stored position, and is read on from there
    app.log.1    has no position, but the log was rotated, so it is read from its start
    app.log      has no position, and is read last
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Mapping
from typing import Final, Literal
from uuid import uuid4

from msgspec.structs import replace

from .files import MISSING_KEEP_S, LogFile, Naming, Position, unpacked_name
from .lines import position_at_end
from .matching import DISTINCT_BYTES, FileMatcher, is_copy, is_unrelated_archive, may_be_copy
from .search import link_target

_COMPRESSION_LAG_NS: Final = 60 * 10**9


class FileAssignment:
    """The assignment of read positions to the files of one directory scan.

    `positions` and their `files` are both keyed by the position's name.

    Making it reads files and changes nothing, so it can be discarded if a rotation came between.
    """

    def __init__(
        self, stored: Mapping[str, Position], found: Mapping[str, LogFile], since_ns: int
    ) -> None:
        """Match the stored positions with the files.

        `since_ns`: files outside the pattern that are no newer were there at the first start.
        """
        self._stored = stored
        self._found = found
        self._since_ns = since_ns
        self._matcher = FileMatcher(found, since_ns)
        self.positions = dict(stored)
        self.files = self._matcher.match(stored)
        self.warnings: list[str] = []
        self._names: dict[str, list[str]] = defaultdict(list)
        """The names of each log's positions."""
        for name, file in self.files.items():
            self.positions[name] = self._moved(stored[name], file)
        for name, position in self.positions.items():
            if not position.is_skipped:
                self._names[position.log].append(name)
        self._known_logs = set(self._names)
        for log in self._known_logs:
            if self._was_rotated(log):
                self._note_rotation(log)

    def is_blocked(self, position: Position) -> bool:
        """Whether the position's content may be in a file that cannot be read."""
        candidates = self._matcher.candidates[position.log]
        return self._matcher.is_blocked(position) or any(
            file.problem and file.modified_ns >= position.modified_ns for file in candidates
        )

    def is_unopenable(self, position: Position) -> bool:
        """Whether a file that cannot be opened has the position's inode."""
        return self._matcher.is_blocked(position)

    # Files with a position

    def _moved(self, position: Position, file: LogFile) -> Position:
        log = position.log
        naming = file.resembles.get(position.log)
        if position.is_skipped and file.is_in_pattern:  # The pattern was changed.
            return self._new_position(file, file.path)
        if not position.path:  # Then only the name says that the file was rotated.
            is_assumed = position.is_rotated and naming == "inserted" and not file.is_packed
            position = replace(
                position, path=file.path, modified_ns=file.modified_ns, is_assumed=is_assumed
            )
        is_assumed = position.is_assumed and file.path == position.path
        if is_assumed and file.modified_ns > position.modified_ns:
            log = file.path
            is_assumed = False
            position = replace(position, is_skipped=not file.is_in_pattern)
        elif file.is_in_pattern and not (naming or file.is_packed):
            log = file.path
        if not position.offset and file.path != log:
            position = replace(position, modified_ns=file.modified_ns)
        position = replace(
            position,
            log=log,
            inode=file.status.st_ino,
            born_ns=file.born_ns,
            # A file that was moved away may come back, until another one takes its place.
            is_rotated=file.path != log and (file.is_wanted or log in self._found),
            path=file.path,
            target=link_target(log) if file.path == log else position.target,
            is_assumed=is_assumed,
        )
        return position_at_end(file, position) if position.skip_bytes else position

    def _was_rotated(self, log: str) -> bool:
        """Whether the log may have had files that no scan has seen."""
        stored = {name: self._stored[name] for name in self._names[log]}
        live = self._found.get(log)
        at_log = [name for name in stored if live and self.files.get(name) is live]
        if live is None or not at_log:
            return not (live and live.problem)
        if any(not earlier.offset and name not in self.files for name, earlier in stored.items()):
            return True
        # If no more than a header was read, the live file fits its position after a truncation too.
        position = stored[at_log[0]]
        may_be_reused = not live.born_ns and live.modified_ns > position.modified_ns
        return any(
            file.path in self._matcher.free
            and max(position.modified_ns, self._since_ns + 1) <= file.modified_ns
            and (file.is_packed or may_be_reused or file.modified_ns <= live.modified_ns)
            and not self._is_named_otherwise(file, log, needs_example=file.is_in_pattern)
            and file.has(position)
            and not may_be_copy(file, live, position)
            for file in self._matcher.candidates[log]
        )

    def _note_rotation(self, log: str) -> None:
        newest_ns = max((file.modified_ns for file in self._matcher.candidates[log]), default=0)
        if newest_ns > self._rotated_ns(log):
            for name in self._names[log]:
                self.positions[name] = replace(self.positions[name], rotated_ns=newest_ns)

    def _rotated_ns(self, log: str) -> int:
        return max((self.positions[name].rotated_ns for name in self._names[log]), default=0)

    # Files without a position

    def adopt_new_files(self, *, searches_wider: bool) -> None:
        """Give positions to the files without one.

        `searches_wider`: the last run searched fewer places, so a new file may have been read.
        """
        files = [
            file
            for file in self._matcher.free.values()
            if file.is_wanted and not (file.is_packed and self._is_old(file))
        ]
        # An original comes before its copies.
        files.sort(key=lambda file: (bool(file.resembles) or file.is_packed, -file.end.length))
        files.sort(key=lambda file: file.path not in self._known_logs or bool(file.resembles))
        for file in files:
            if self._is_old(file):
                self._leave_out(file, file.path)
                continue
            log, is_assumed = self._log_of(file)
            if self._must_wait(file, log):
                continue
            if log is None:
                self._leave_out(file, file.path)
                self.warnings.append(
                    f"{file.path} is not read: the pattern does not match it, and nothing shows"
                    f" that it was rotated from {min(file.resembles)}"
                )
            elif searches_wider and self._may_have_been_read(file, log):
                self._leave_out(file, log)
                self.warnings.append(f"{file.path} is left out: an earlier run may have read it")
            else:
                self._add(file, replace(self._new_position(file, log), is_assumed=is_assumed))

    def skip_to_ends(self) -> None:
        """Leave out what the files hold now."""
        for name, file in self.files.items():
            self.positions[name] = position_at_end(file, self.positions[name])
        for file in self._found.values():
            if file.problem and file.is_in_pattern:
                inode, size, _ = file.stamp
                self.positions[uuid4().hex] = Position(
                    file.path, inode, path=file.path, skip_bytes=size
                )

    def _is_old(self, file: LogFile) -> bool:
        return not file.is_in_pattern and file.modified_ns <= self._since_ns

    def _log_of(self, file: LogFile) -> tuple[str | None, bool]:
        """The log whose lines the file has, and whether that is only assumed."""

        def likeliest_first(log: str) -> tuple[bool, int]:
            if log not in self._known_logs:
                return True, len(log)
            names = os.path.basename(log), os.path.basename(file.path)
            return False, -len(os.path.commonprefix(names))  # noqa: RUF071

        for log in sorted(file.resembles, key=likeliest_first):
            if verdict := self._is_rotated_from(file, log):
                return log, verdict == "assumed"
        if file.was_in_pattern:
            return unpacked_name(file.path), False
        return file.path if file.is_in_pattern else None, False

    def _is_rotated_from(self, file: LogFile, log: str) -> bool | Literal["assumed"]:
        naming = file.resembles[log]
        if naming == "declared" or (file.is_packed and naming != "inserted"):
            return True
        if log in self._known_logs:
            if self._is_named_otherwise(file, log, needs_example=file.path in self._known_logs):
                return False
            made_ns = min(file.modified_ns, file.born_ns or file.modified_ns)
            return made_ns <= self._rotated_ns(log)
        # The log itself is new, so no rotation can have been seen.
        if file.is_packed or (naming != "inserted" and not file.is_in_pattern):
            return True
        if file.is_in_pattern and (naming == "inserted" or file.path in self._known_logs):
            return False
        live = self._found.get(log)
        return "assumed" if live and file.modified_ns <= live.modified_ns else False

    def _is_named_otherwise(self, file: LogFile, log: str, *, needs_example: bool) -> bool:
        """Whether the log's rotated files have another kind of name: web.log.1 against web.2.log."""
        seen: set[Naming | None] = {
            self.files[name].resembles.get(log)
            for name in self._names[log]
            if name in self.files and name in self._stored and not self.positions[name].is_assumed
        }
        if (naming := file.resembles[log]) in seen:
            return False
        if naming != "inserted":
            return file.path in self._known_logs
        return "appended" in seen or (needs_example and not file.is_packed)

    def _must_wait(self, file: LogFile, log: str | None) -> bool:
        """Whether the file gets no position yet.

        A copy gets no position: that of its original moves to it when the original goes.
        """
        is_own_log = log == file.path and not file.is_packed
        if is_own_log and all(self._is_other_log(file, other) for other in file.resembles):
            return False
        if not file.end.length:
            return True
        for other in list(self._names) if is_unrelated_archive(file) else file.resembles:
            if not is_own_log and (live := self._found.get(other)) and live.problem:
                return True
            for name in self._names[other]:
                original = self.files.get(name)
                position = self.positions[name]
                if original is None or (original.is_packed and not file.resembles):
                    continue
                if is_copy(file, original, position, is_rotated=log == other):
                    last_ns = max(position.copied_ns, position.rotated_ns)
                    if not position.is_rotated and file.modified_ns > last_ns:
                        self.positions[name] = replace(position, copied_ns=file.modified_ns)
                    return True
        return False

    def _is_other_log(self, file: LogFile, log: str) -> bool:
        """Whether a file of the pattern is a log even if it begins as the given log does.

        A copy does not settle beside its original, because `copytruncate` truncates that at once.
        """
        if file.resembles[log] != "inserted":
            return False
        if self._is_named_otherwise(file, log, needs_example=False):
            return True
        is_short = file.end.length < DISTINCT_BYTES
        return is_short and (log not in self._known_logs or file.has_settled)

    def _may_have_been_read(self, file: LogFile, log: str) -> bool:
        """Whether an earlier run may have read the file.

        Files are read oldest first, so those before the last one that was read are done.
        """
        is_plain_or_gzip = not file.is_packed or file.path.endswith(".gz")
        if file.is_in_pattern and is_plain_or_gzip:
            return False
        if log not in self._known_logs:
            log = max(self._known_logs & file.resembles.keys(), key=len, default=log)
        begun = [
            name
            for name in self._names[log]
            if name in self._stored and self.positions[name].offset
        ]
        if times := [_written_ns(self.files[name]) for name in begun if name in self.files]:
            return _written_ns(file) < max(times)
        if read_ns := max(
            (self.positions[name].modified_ns for name in self._names[log] if name in self._stored),
            default=0,
        ):
            return file.modified_ns < read_ns
        if log == unpacked_name(file.path):  # A dated log, which would still have its position.
            times = [
                time_ns for name in self._stored if (time_ns := self.positions[name].modified_ns)
            ]
            if times:
                return file.modified_ns < max(min(times), max(times) - MISSING_KEEP_S * 10**9)
        is_beside = os.path.dirname(file.path) == os.path.dirname(log)
        return not (is_beside and is_plain_or_gzip and log in file.resembles)

    def _leave_out(self, file: LogFile, log: str) -> None:
        position = self._new_position(file, log if file.is_in_pattern else file.path)
        self._add(file, position_at_end(file, replace(position, is_skipped=not file.is_in_pattern)))

    def _new_position(self, file: LogFile, log: str) -> Position:
        return Position(
            log,
            file.status.st_ino,
            is_rotated=file.path != log,
            path=file.path,
            target=link_target(log),
            born_ns=file.born_ns,
            began_ns=min(file.born_ns, file.modified_ns),
            modified_ns=file.modified_ns,
            rotated_ns=self._rotated_ns(log) if log in self._names else 0,
        )

    def _add(self, file: LogFile, position: Position) -> None:
        name = uuid4().hex
        self.positions[name] = position
        self.files[name] = file
        if not position.is_skipped:
            self._names[position.log].append(name)


def _written_ns(file: LogFile) -> int:
    """About when the file's last line was written.

    The kubelet compresses a file when it rotates the next, which gives the older the later time.
    """
    return file.modified_ns - (_COMPRESSION_LAG_NS if file.is_packed else 0)
