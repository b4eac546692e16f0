"""`fl.io.tail`: finds a partly read file again after rotation has renamed, copied or compressed it.

It matches each position by inode and content, and tells copies from other files.

A *position* is the stored record of how far one file has been read.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final

from .files import LogFile, Position, unpacked_name

DISTINCT_BYTES: Final = 2**14
"""Two files of a log that begin with so many equal bytes do not merely share a header."""


class FileMatcher:
    """A matcher of stored read positions with the files of one scan.

    `free` has the files that can be read and have no position, by path.
    """

    def __init__(self, files: Mapping[str, LogFile], since_ns: int) -> None:
        self.files = files
        self._since_ns = since_ns
        self.free = {
            path: file
            for path, file in files.items()
            if not (file.problem or self._is_beside_its_original(file))
        }
        self.candidates: dict[str, list[LogFile]] = defaultdict(list)
        """By log: the files that it may have been rotated to."""
        self._by_inode: dict[int, list[LogFile]] = defaultdict(list)
        for file in files.values():
            self._by_inode[file.status.st_ino].append(file)
            for log in file.resembles:
                self.candidates[log].append(file)
        self._archives = [file for file in files.values() if is_unrelated_archive(file)]
        self._logs: set[str] = set()

    def match(self, positions: Mapping[str, Position]) -> dict[str, LogFile]:
        """The file of each position that has one. Each rule takes what the surer ones have left."""
        self._logs = {position.log for position in positions.values()}
        matches: dict[str, LogFile] = {}
        surest_first = sorted(positions.items(), key=lambda item: -item[1].offset)
        for rule in self._same_file, self._same_content, self._early_copy, self._same_inode:
            for name, position in surest_first:
                if name not in matches and (file := rule(position)):
                    matches[name] = self.free.pop(file.path)
        return matches

    def is_blocked(self, position: Position) -> bool:
        """Whether a file that cannot be opened has the position's inode."""
        return any(file.problem and not file.is_damaged for file in self._by_inode[position.inode])

    def _same_file(self, position: Position) -> LogFile | None:
        for file in self._free_of(self._by_inode[position.inode]):
            if position.born_ns and file.born_ns == position.born_ns and _may_be(file, position):
                return file
        return None

    def _same_content(self, position: Position) -> LogFile | None:
        """Find the position's content in a copy, a compressed file, or the same log on another disk."""
        if not position.offset or self.is_blocked(position):
            return None
        if position.is_skipped:
            fitting = [file for file in self.free.values() if file.has(position)]
            return next((file for file in fitting if file.end.length == position.offset), None)
        live = self._live(position)
        files = [*self.candidates[position.log], *self._archives]
        if live and not position.is_rotated:
            files.append(live)
        fitting = [file for file in self._free_of(files) if self._may_continue(file, position)]
        fitting.sort(
            key=lambda file: (
                bool(position.born_ns) or not _has_inode(file, position),
                file.path in self._logs,
                file.end.is_cut_off,
                file.modified_ns < (position.modified_ns or self._since_ns + 1),
                file.modified_ns,
            )
        )
        if not fitting:
            return None
        # A log that was copied several times goes on in the longest copy.
        best = fitting[0]
        is_truncated = live and position.born_ns and live.born_ns == position.born_ns
        was_copy = best.modified_ns <= position.copied_ns
        if is_truncated or was_copy or best.end.length >= DISTINCT_BYTES:
            longer = (file for file in fitting if may_be_copy(best, file, position))
            return max(longer, key=lambda file: (file.end.length, file is live), default=best)
        return best

    def _may_continue(self, file: LogFile, position: Position) -> bool:
        is_old = file.modified_ns <= self._since_ns and file.modified_ns < position.modified_ns
        if (is_old and not file.is_in_pattern) or not file.has(position):
            return False
        if not position.is_rotated or file.end.length == position.offset:
            return True
        live = self._live(position)  # A copy of the live file may share its header with this one.
        return not (live and file.is_start_of(live))

    def _early_copy(self, position: Position) -> LogFile | None:
        """A copy that was made before the last lines that were read."""
        if position.is_skipped or self.is_blocked(position):
            return None
        copies = [
            file
            for file in self._free_of(self.candidates[position.log])
            if self._since_ns < file.modified_ns <= (position.modified_ns or file.modified_ns)
            and position.head.startswith(file.head)
            and 0 < file.end.length < position.offset
        ]
        return max(copies, key=lambda file: file.end.length, default=None)

    def _same_inode(self, position: Position) -> LogFile | None:
        """Find the file by its inode alone.

        Without a time of birth, the inode may have been reused, so the name must not contradict.
        """
        if position.born_ns:
            return None
        for file in self._free_of(self._by_inode[position.inode]):
            is_plausible = file.path == (position.path or position.log)
            if position.is_rotated and file.path == position.log:
                continue
            if not position.is_skipped:
                is_plausible |= position.log in file.resembles and file.path not in self._logs
                is_plausible |= bool(position.offset) and not position.is_rotated
            if is_plausible and _may_be(file, position):
                return file
        return None

    def _is_beside_its_original(self, file: LogFile) -> bool:
        """Whether it is compressed, or being so, from a file that is still there."""
        original = self.files.get(unpacked_name(file.path), file)
        if original is file or original.problem or original.modified_ns > file.modified_ns:
            return False
        return original.head.startswith(file.head)

    def _live(self, position: Position) -> LogFile | None:
        file = self.files.get(position.log)
        return None if file is None or file.problem else file

    def _free_of(self, files: Iterable[LogFile]) -> list[LogFile]:
        return [file for file in files if file.path in self.free]


def is_unrelated_archive(file: LogFile) -> bool:
    """Whether the pattern matches a compressed file whose name resembles no log."""
    return file.is_packed and file.is_wanted and not file.resembles


def may_be_copy(file: LogFile, original: LogFile, position: Position) -> bool:
    """Whether a file repeats the start of the file with this position, and their times allow a copy.

    A copy of the whole content cannot be older than that content's last write.
    """
    if not file.is_start_of(original):
        return False
    rounding_ns = 10**6 if file.modified_ns % 10**9 else 2 * 10**9  # of a time that was copied too
    is_older = position.copied_ns < file.modified_ns < original.modified_ns - rounding_ns
    return file.end.is_cut_off or not (is_older and file.end.length == original.end.length)


def is_copy(file: LogFile, original: LogFile, position: Position, *, is_rotated: bool) -> bool:
    """Whether a file is a copy of the start of the file with this position.

    Two files of a log may have the same lines. So one that `is_rotated`, or is short, is a copy only if
    it was written while the original was the live file, or if rotation may be about to remove the original.
    """
    if not may_be_copy(file, original, position):
        return False
    if file.end.is_cut_off or (file.end.length >= DISTINCT_BYTES and not is_rotated):
        return True
    if file.modified_ns < position.began_ns:
        return False
    if position.is_rotated:
        last_ns = max(original.modified_ns, position.copied_ns, position.modified_ns)
        return file.modified_ns <= last_ns or not file.has_settled
    return file.modified_ns > position.rotated_ns or not file.has_settled


def _has_inode(file: LogFile, position: Position) -> bool:
    was_packed = unpacked_name(position.path) != position.path
    return file.status.st_ino == position.inode and file.is_packed == was_packed


def _may_be(file: LogFile, position: Position) -> bool:
    if file.is_packed and not (position.offset or position.born_ns or position.skip_bytes):
        return False
    return file.has(position)
