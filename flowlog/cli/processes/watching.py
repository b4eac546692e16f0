"""Watches an app's Python files, and other files that it has read, so that `flowlog dev` can reload it."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path
from typing import Final

from .children import Events, FilesChanged

RESCAN_MS: Final = 1_000


def watch_folders(source: Path) -> list[Path]:
    """The folders whose Python files trigger a reload; each is watched non-recursively.

    The search stops at folders without Python files, so an app in a home folder does not watch the
    whole disk.
    """
    folder = source if source.is_dir() else source.parent
    return [folder, *_python_folders_in(folder)]


def _python_folders_in(folder: Path) -> Iterator[Path]:
    for entry in sorted(folder.glob("*")):
        if entry.name.isidentifier() and not entry.is_symlink() and any(entry.glob("*.py")):
            yield entry
            yield from _python_folders_in(entry)


class Watcher:
    """A context manager: while inside, saved Python files become `FilesChanged` events."""

    def __init__(self, source: Path, events: Events) -> None:
        self._source = source
        self._events = events
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="watch", daemon=True)

    def __enter__(self) -> Watcher:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join(5)

    def _watch(self) -> None:
        while not self._stop.is_set():
            try:
                self._watch_until_folders_change(watch_folders(self._source))
            except FileNotFoundError:  # A folder has just been deleted.
                self._stop.wait(RESCAN_MS / 1000)

    def _watch_until_folders_change(self, folders: list[Path]) -> None:
        from watchfiles import PythonFilter, watch

        for changes in watch(
            *folders,
            watch_filter=PythonFilter(),
            stop_event=self._stop,
            recursive=False,
            debounce=300,
            raise_interrupt=False,
            rust_timeout=RESCAN_MS,
            yield_on_timeout=True,
        ):
            if changes:
                self._events.put(FilesChanged(tuple(sorted(path for _kind, path in changes))))
            elif watch_folders(self._source) != folders:
                return


class NamedFiles:
    """A watcher that detects saves of the files that the app depends on.

    They may be anywhere, so they are polled.
    """

    def __init__(self) -> None:
        self._stamps: dict[str, tuple[int, int] | None] = {}

    def watch(self, paths: Iterable[str], *, is_complete: bool) -> None:
        """Watch these files. With `is_complete`, stop watching all others."""
        named = {path: self._stamps.get(path) or _stamp(path) for path in paths}
        self._stamps = named if is_complete else self._stamps | named

    def take_saved(self) -> tuple[str, ...]:
        before = self._stamps
        self._stamps = {path: _stamp(path) for path in self._stamps}
        return tuple(path for path in before if before[path] != self._stamps[path])


def _stamp(path: str) -> tuple[int, int] | None:
    with suppress(OSError):
        status = os.stat(path)
        return status.st_size, status.st_mtime_ns
    return None


def forget_bytecode(paths: Iterable[str]) -> None:
    """Delete the cached bytecode of these files.

    Python misses an edit that keeps a file's size, within the second of the last one.
    """
    for path in paths:
        with suppress(OSError):
            Path(cache_from_source(path)).unlink()
