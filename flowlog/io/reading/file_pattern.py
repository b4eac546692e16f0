"""File sources: lists the files that match a path or glob pattern, and sorts them for reading."""

from __future__ import annotations

import glob
import os
import re
import stat
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Final

from flowlog.base.text_files import user_path
from flowlog.errors import ConfigError
from flowlog.streams.connectors.protocols import Diagnosis

from .file_problems import Problems, log, noting_problem

_UNFINISHED: Final = (".tmp", ".temp", ".part", ".partial", ".filepart", ".crdownload", "~")
_UUID = "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_ULID = "[0-7][0-9a-hjkmnp-tv-z]{25}"
_NUMBER: Final = re.compile(
    rf"(?<![0-9a-z])({_UUID}|{_ULID}|[0-9a-f]{{12,}}|00[0-9a-f]+)(?![0-9a-z])|[0-9]+", re.IGNORECASE
)


class FilePattern:
    """A file, a folder, or a glob pattern in which `**` is any number of folders."""

    def __init__(self, pattern: str | os.PathLike[str], *, may_be_empty: bool = False) -> None:
        if "://" in os.fspath(pattern):
            raise ConfigError("the pattern is a URL", hint="give a path that the workers can open")
        self.text = str(user_path(pattern))
        self._warns_if_empty = not may_be_empty

    def as_glob(self) -> str:
        """The glob pattern that matches the files."""
        if os.path.isdir(self.text):
            return os.path.join(glob.escape(self.text), "*")
        return glob.escape(self.text) if os.path.isfile(self.text) else self.text

    def folders(self) -> list[str]:
        """The folders in which the pattern looks for files, by absolute path."""
        parent, name = os.path.split(pattern := self.as_glob())
        folders = os.path.join(pattern if name == "**" else parent or os.curdir, "")
        return list(map(os.path.abspath, glob.iglob(folders, recursive=True)))

    def find(self, problems: Problems) -> dict[str, os.stat_result]:
        """The regular files by absolute path, without those whose names say that they are unfinished."""
        if os.path.isfile(self.text):
            paths = [self.text]
        else:
            matched = glob.iglob(self.as_glob(), recursive=True)
            paths = [path for path in matched if not _is_ignored(path)]
            # glob passes over a folder that it may not list.
            for folder in self.folders() or [os.path.dirname(os.path.abspath(self.text))]:
                with noting_problem(folder, problems):
                    os.scandir(folder).close()
        files = regular_files(sorted(map(os.path.abspath, paths)), problems, {})
        if self._warns_if_empty and not files:
            log.warning("no file matches %s yet", os.path.abspath(self.text))
        self._warns_if_empty = False
        return files

    def diagnoses(self, readable: int, problems: Problems) -> Iterator[Diagnosis]:
        """What `flowlog doctor` says of the pattern, given how many of its files can be read."""
        text = path_text(os.path.abspath(self.text))
        for path, reason in sorted(problems.items()):
            hint = "let the workers' user read it, repair it, or move it away"
            yield Diagnosis("failed", f"{path_text(path)} cannot be read: {reason}", hint)
        if readable:
            files = "1 file" if readable == 1 else f"{readable:,} files"
            yield Diagnosis("ok", f"{text} matches {files} that can be read")
        elif not problems:
            hint = "check the pattern, on a machine where a worker runs"
            yield Diagnosis("warning", f"{text} matches no file that can be read yet", hint)


def regular_files(
    paths: Iterable[str], problems: Problems, known: Mapping[str, os.stat_result]
) -> dict[str, os.stat_result]:
    """The regular files among the paths.

    A file that has several of these names is listed once, under the first.
    """
    files = {}
    seen = set()
    for path in paths:
        with noting_problem(path, problems):
            status = known.get(path) or os.stat(path)
            identity = status.st_dev, status.st_ino or path  # Some file systems have no inodes.
            if stat.S_ISREG(status.st_mode) and identity not in seen:
                files[path] = status
                seen.add(identity)
    return files


def in_reading_order(paths: Collection[str]) -> list[str]:
    """Sort by name, with day9 before day12. Ids of one length, such as UUIDs, sort as text."""
    return sorted(paths, key=_with_padded_numbers)


@lru_cache(2**16)
def _with_padded_numbers(path: str) -> tuple[str, str]:
    return _NUMBER.sub(lambda number: number[0].zfill(64), path), path


def path_text(path: str) -> str:
    """A path that can be stored as UTF-8, whatever its bytes."""
    return os.fsencode(path).decode(errors="backslashreplace")


def _is_ignored(path: str) -> bool:
    name = os.path.basename(path)
    return name.lower().endswith(_UNFINISHED) or name.startswith("~$") or name == "_SUCCESS"
