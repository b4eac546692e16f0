"""`fl.io.tail`: searches for a log's rotated files.

A name only makes a file a candidate, and decides nothing.

Names cannot be ignored, because nothing else connects a log with a file that was created and
rotated while no worker ran. Reading every new file in the folder would publish other programs'
logs.
"""

from __future__ import annotations

import os
import re
import time
from collections import defaultdict
from collections.abc import Collection, Iterator
from fnmatch import fnmatchcase
from typing import Final

from flowlog.io.reading.file_pattern import FilePattern, regular_files
from flowlog.io.reading.file_problems import Problems, noting_problem

from .files import LogFile, Naming, Position, unpacked_name

_NUMBER_OR_DATE: Final = re.compile(r"(?=[._-](?:\d[\d._:T-]*|old)$)")
_COARSEST_TIME_NS: Final = 2 * 10**9

Candidates = defaultdict[str, dict[str, Naming]]
"""By path, the logs that the file's name resembles."""


class LogSearch:
    """A search for the rotated files of logs.

    Searches each log's folder, the folder of a link's target, and the folders directly in those.
    """

    def __init__(self, pattern: FilePattern, rotated: FilePattern | None) -> None:
        self._pattern = pattern
        self._rotated = rotated
        self.problems: Problems = {}
        """What the last scan could not list."""
        self.other_logs: set[str] = set()
        """The logs outside the pattern whose names resemble those of rotated files."""
        self._files: dict[object, LogFile] = {}
        self._listings: dict[str, _Listing] = {}
        self._last_listings: dict[str, _Listing] = {}

    def scan(self, positions: Collection[Position]) -> dict[str, LogFile]:
        """The pattern's files, the candidates, and the files with the inode of a position, by path."""
        self.problems = {}
        self._last_listings = self._listings
        self._listings = {}
        remembered = (
            position.log for position in positions if position.is_skipped and not position.inode
        )
        self.other_logs = set(filter(os.path.exists, remembered))
        matched = self._pattern.find(self.problems)
        homes = {log: {log, link_target(log) or log} for log in matched}
        for position in positions:
            if not position.is_skipped:
                homes.setdefault(position.log, {position.log}).add(position.target or position.log)
        candidates = self._candidates(homes, {position.log for position in positions})
        self.other_logs -= homes.keys()
        packed = set(self._packed_matches())
        inodes = {position.inode for position in positions}
        renamed = [
            listing.by_inode[inode]
            for listing in self._listings.values()
            for inode in inodes.intersection(listing.by_inode)
        ]
        others = sorted({*candidates, *packed} - matched.keys())
        paths = dict.fromkeys([*matched, *others, *sorted(renamed)])
        before = self._files
        self._files = {}
        for path, status in regular_files(paths, self.problems, matched).items():
            file = LogFile(path, status)
            state = status.st_dev, status.st_ino or path, file.stamp, file.is_packed
            file = self._files[state] = before.get(state, file)
            file.resembles = candidates.get(path, {})
            file.path = path
            file.is_in_pattern = path in matched
            file.was_in_pattern = path in packed
        return {file.path: file for file in self._files.values()}

    def _candidates(self, homes: dict[str, set[str]], known: set[str]) -> Candidates:
        """Find the files that may be rotated logs.

        `homes`: each log's own path, and the targets of that link.
        """
        logs_in: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
        for log, paths in homes.items():
            for folder, name in map(os.path.split, sorted(paths)):
                for log_name in {name, os.path.basename(log)}:
                    logs_in[folder][log_name].append(log)
        candidates: Candidates = defaultdict(dict)
        for folder, logs in logs_in.items():
            for path, name, naming in self._resembling(folder, logs.keys(), known):
                candidates[path] |= {log: naming for log in logs[name] if log != path}
        if self._rotated:
            for path in self._rotated.find(self.problems):
                for name, _ in _log_names(os.path.basename(path)):
                    named = [log for logs in logs_in.values() for log in logs.get(name, ())]
                    if named := [log for log in named if log != path]:
                        break
                if path not in homes or (named and path not in known):
                    candidates[path] = {log: "declared" for log in named or homes if log != path}
        return candidates

    def _resembling(
        self, folder: str, logs: Collection[str], known: set[str]
    ) -> Iterator[tuple[str, str, Naming]]:
        """The paths in and below a folder that resemble one of these names, with that name."""
        home = self._list(folder, self.problems)
        listings = [home, *(self._list(subfolder, {}) for subfolder in home.folders)]

        def exists(listing: _Listing, name: str) -> bool:
            return name in listing.names or os.path.join(listing.folder, name) in known

        def is_of_another_log(name: str, log: str) -> bool:
            """web.2.log is a log if it has rotated files, and web.2-1.log is then one of those."""
            for nearer, naming in _log_names(name):
                if naming != "same" and len(nearer) > len(log) and exists(home, nearer):
                    return True
            if any(
                how != "same"
                for listing in listings
                for how in listing.by_log.get(name, {}).values()
            ):
                self.other_logs.add(os.path.join(folder, name))
            return os.path.join(folder, name) in self.other_logs

        for listing in listings:
            for log in sorted(listing.by_log.keys() & logs):
                if listing is home or not exists(listing, log):
                    for name, naming in listing.by_log[log].items():
                        if naming != "inserted" or not is_of_another_log(name, log):
                            yield os.path.join(listing.folder, name), log, naming

    def _packed_matches(self) -> Iterator[str]:
        """The compressed files that the pattern matched before they were compressed."""
        name_pattern = os.path.basename(self._pattern.as_glob())
        for folder in self._pattern.folders():
            for name in self._list(folder, self.problems).packed:
                if fnmatchcase(unpacked_name(name), name_pattern) and not name.startswith("."):
                    yield os.path.join(folder, name)

    def _list(self, folder: str, problems: Problems) -> _Listing:
        if folder not in self._listings:
            listing = _Listing(folder)
            with noting_problem(folder, listing.problems):
                status = os.stat(folder)
                last = self._last_listings.get(folder)
                if last is not None and last.stamp == (status.st_ino, status.st_ctime_ns):
                    listing = last
                else:
                    listing.fill(status)
            self._listings[folder] = listing
        problems |= self._listings[folder].problems
        return self._listings[folder]


class _Listing:
    """The names in a folder. It has a `stamp` if that is sure to change when the names do."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self.stamp: tuple[int, int] | None = None
        self.problems: Problems = {}
        self.names: set[str] = set()
        self.folders: list[str] = []
        self.packed: list[str] = []
        self.by_inode: dict[int, str] = {}
        self.by_log: dict[str, dict[str, Naming]] = defaultdict(dict)

    def fill(self, status: os.stat_result) -> None:
        is_quiet = time.time_ns() - status.st_ctime_ns > _COARSEST_TIME_NS
        with os.scandir(self.folder) as entries:
            for entry in entries:
                if os.path.isdir(entry.path) if entry.is_symlink() else entry.is_dir():
                    self.folders.append(entry.path)
                    continue
                self.names.add(entry.name)
                if entry.is_symlink():  # Rotation makes no links.
                    continue
                self.by_inode[entry.inode()] = entry.path
                if unpacked_name(entry.name) != entry.name:
                    self.packed.append(entry.name)
                for log, naming in _log_names(entry.name):
                    self.by_log[log].setdefault(entry.name, naming)
        self.stamp = (status.st_ino, status.st_ctime_ns) if is_quiet else None


def link_target(path: str) -> str:
    """Where a link leads in the end; "" for any other file."""
    return os.path.realpath(path) if os.path.islink(path) else ""


def _log_names(name: str) -> Iterator[tuple[str, Naming]]:
    """The names from which rotation could make this one by adding a number or date, nearest first."""
    yield (name := unpacked_name(name)), "same"
    for suffix in reversed(list(_NUMBER_OR_DATE.finditer(name))):
        yield name[: suffix.start()], "appended"
    stem, extension = os.path.splitext(name)
    if extension[1:].isalpha():
        for suffix in reversed(list(_NUMBER_OR_DATE.finditer(stem))):
            yield stem[: suffix.start()] + extension, "inserted"
