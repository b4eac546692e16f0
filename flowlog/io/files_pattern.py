"""The files that a pattern names."""

from __future__ import annotations

import glob
import logging
import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from flowlog.base.text_files import user_path
from flowlog.errors import ConfigError

log: Final = logging.getLogger("flowlog.io.files")

_UNFINISHED: Final = (".tmp", ".temp", ".part", ".partial", ".filepart", ".crdownload", "~")


class FilePattern:
    """A file, a folder, or a glob pattern in which `**` is any number of folders."""

    def __init__(self, pattern: str | os.PathLike[str]) -> None:
        if "://" in os.fspath(pattern):
            raise ConfigError("the pattern is a URL", hint="give a path that the workers can open")
        self.text = str(user_path(pattern))
        self._has_looked = False

    def find(self) -> dict[str, os.stat_result]:
        """The regular files by absolute path, without those whose names say that they are unfinished."""
        if os.path.isfile(self.text):
            paths = [self.text]
        else:
            is_folder = os.path.isdir(self.text)
            pattern = os.path.join(glob.escape(self.text), "*") if is_folder else self.text
            paths = [one for one in glob.iglob(pattern, recursive=True) if not _is_ignored(one)]
        found = regular_files(sorted(map(os.path.abspath, paths)))
        if not (found or self._has_looked):
            log.warning("no file matches %s yet", os.path.abspath(self.text))
        self._has_looked = True
        return found


def regular_files(paths: Iterable[str]) -> dict[str, os.stat_result]:
    """Those that exist. A file that has several of these names is listed once, under the first."""
    found, seen = {}, set()
    for path in paths:
        with suppress(FileNotFoundError):
            status = os.stat(path)
            identity = status.st_dev, status.st_ino or path  # Some file systems have no inodes.
            if stat.S_ISREG(status.st_mode) and identity not in seen:
                found[path] = status
                seen.add(identity)
    return found


def path_text(path: str) -> str:
    """A path that can be stored as UTF-8, whatever its bytes."""
    return os.fsencode(path).decode(errors="backslashreplace")


def _is_ignored(path: str) -> bool:
    name = os.path.basename(path)
    return name.lower().endswith(_UNFINISHED) or name.startswith("~$") or name == "_SUCCESS"
