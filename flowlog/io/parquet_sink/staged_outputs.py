"""Parquet sink: stages a run's changes to a folder, and publishes them together at the end.

Writers use the staged output as their store, and it notes what they would change.

    _flowlog/draft-APP-TOKEN.open          1. says that the staged output exists
    _flowlog/draft-APP-TOKEN.N.staged      2. each new file, under a name that no reader matches
    _flowlog/draft-APP-TOKEN.plan          3. created if absent: the files to delete and to move

The plan decides. Whoever finds one carries it out, and then deletes the staged output's files, the plan
last. It deletes no file whose name a move fills, so it is safe to repeat. An empty plan discards the
staged output.
"""

from __future__ import annotations

import posixpath
import threading
import uuid
from collections.abc import Iterable
from itertools import count
from typing import Final

import msgspec

from flowlog.base.object_store import ObjectStore
from flowlog.streams.connectors.clearing import StagedOutputLostError

from .commits import STATE_FOLDER, Files, short_id

_PREFIX: Final = "draft-"
_PLAN: Final = ".plan"


class _Plan(msgspec.Struct, frozen=True):
    """The steps that publish a staged output.

    moved: by a file's new path, its present one.
    emptied: the folders to delete, the inner ones first.
    """

    deleted: list[str] = []
    moved: dict[str, str] = {}
    emptied: list[str] = []

    def carry_out(self, files: Files) -> None:
        """Delete and move the files.

        What readers see comes first, so that they see a mix for the shortest time.
        """
        for is_state in False, True:
            deleted = [path for path in self.deleted if ("/" in path) == is_state]
            for path in deleted:
                files.delete(path, durably=not is_state and path == deleted[-1])
            for path, source in self.moved.items():
                if ("/" in path) == is_state:
                    files.move(source, path)
        for folder in self.emptied:
            files.delete_empty_folder(folder)


class StagedFolder:
    """A folder's staged output: a thread-safe view of its files as they will be once it is published.

    Until then, `create` is the only file operation that writes to the store.
    """

    def __init__(self, store: ObjectStore, sink_id: str = "") -> None:
        self.name = store.name
        self._store = store
        self._app_prefix = f"{_PREFIX}{short_id(sink_id.partition('/')[0])}-"
        self._staged_output = self._app_prefix + uuid.uuid4().hex
        self._numbers = count()
        self._lock = threading.RLock()
        self._listings: dict[str, dict[str, int]] = {}
        """The listings of the store's folders, as they were first seen."""
        self._changes: dict[str, str | None] = {}
        """By path, where the store has its content, or None if it is deleted."""
        self._emptied: list[str] = []
        self._is_over = self._is_published = False

    def begin(self) -> None:
        """Discard the app's earlier staged outputs, whose runs were killed."""
        finish_publishing(self._store)
        names = self._store.sizes(STATE_FOLDER, self._app_prefix)
        for staged_output in {name.partition(".")[0] for name in names}:
            _discard(self._store, staged_output)
        self._store.create(self._path(".open"), b"")

    def publish(self) -> None:
        with self._lock:
            if self._is_published:
                return
            moved = {path: source for path, source in self._changes.items() if source}
            deleted = sorted(self._changes.keys() - moved.keys() - {*moved.values()})
            self._check_store(moved.values())
            self._is_over = True
            plan = msgspec.json.encode(_Plan(deleted, moved, self._emptied))
            if not self._store.create(self._path(_PLAN), plan):
                raise self._lost()
            _finish(self._store, self._staged_output)
            self._is_published = True

    def close(self) -> None:
        with self._lock:
            self._is_over = True
            if not self._is_published:
                _discard(self._store, self._staged_output)

    def create(self, path: str, content: bytes) -> bool:
        with self._lock:
            if self._is_over:
                raise self._lost()
            if self._source_of(path):
                return False
            staged = self._path(f".{next(self._numbers)}.staged")
            self._store.create(staged, content)
            self._changes[path] = staged
            return True

    def read_durable(self, path: str) -> bytes | None:
        with self._lock:
            if (source := self._source_of(path)) is None:
                return None
            if (content := self._store.read_durable(source)) is None:
                raise self._lost()
            return content

    def sizes(self, folder: str, prefix: str = "") -> dict[str, int]:
        """List a folder as it will be. The staged output's own files have the size 0."""
        start = posixpath.join(folder, "")
        with self._lock:
            sizes = {
                name: size_bytes
                for name, size_bytes in self._listing(folder).items()
                if start + name not in self._changes and start + name not in self._emptied
            }
            new = (
                path for path, source in self._changes.items() if source and path.startswith(start)
            )
            sizes |= {path.removeprefix(start).partition("/")[0]: 0 for path in new}
        return {name: size_bytes for name, size_bytes in sizes.items() if name.startswith(prefix)}

    def move(self, source: str, target: str) -> None:
        with self._lock:
            if held := self._source_of(source):
                self._changes[target] = held
                self.delete(source)

    def delete(self, path: str, *, durably: bool = False) -> None:
        with self._lock:
            if self._is_stored(path):
                self._changes[path] = None
            else:
                self._changes.pop(path, None)

    def delete_empty_folder(self, path: str) -> None:
        with self._lock:
            if not self.sizes(path):
                self._emptied.append(path)

    def _path(self, ending: str) -> str:
        return f"{STATE_FOLDER}/{self._staged_output}{ending}"

    def _listing(self, folder: str) -> dict[str, int]:
        if folder not in self._listings:
            self._listings[folder] = self._store.sizes(folder)
        return self._listings[folder]

    def _is_stored(self, path: str) -> bool:
        folder, name = posixpath.split(path)
        return name in self._listing(folder)

    def _source_of(self, path: str) -> str | None:
        return self._changes.get(path, path if self._is_stored(path) else None)

    def _check_store(self, sources: Iterable[str]) -> None:
        """Raise StagedOutputLostError if the staged output no longer fits the store.

        Another run may have discarded the staged output, and a worker may have committed to a partition.
        """
        own = {
            f"{STATE_FOLDER}/{name}"
            for name in self._store.sizes(STATE_FOLDER, self._staged_output)
        }
        needed = {
            path for path in (self._path(".open"), *sources) if path.startswith(self._path(""))
        }
        partitions = {
            folder: names for folder, names in self._listings.items() if folder.count("/") == 2
        }
        is_moved = any(self._store.sizes(folder) != names for folder, names in partitions.items())
        if self._is_over or is_moved or not needed <= own:
            raise self._lost()

    def _lost(self) -> StagedOutputLostError:
        return StagedOutputLostError(
            f"another run or a worker has written {self.name} during this run"
        )


def finish_publishing(store: ObjectStore) -> None:
    """Carry out the plans that killed runs have left."""
    for staged_output in _decided(store):
        _finish(store, staged_output)


def as_published(store: ObjectStore) -> Files:
    """The folder as it will be after `finish_publishing`, for a caller that must change nothing."""
    if not (staged_outputs := _decided(store)):
        return store
    files = StagedFolder(store)
    for staged_output in staged_outputs:
        _plan_of(store, staged_output).carry_out(files)
    return files


def _decided(store: ObjectStore) -> list[str]:
    names = store.sizes(STATE_FOLDER, _PREFIX)
    return [name.removesuffix(_PLAN) for name in names if name.endswith(_PLAN)]


def _plan_of(store: ObjectStore, staged_output: str) -> _Plan:
    content = store.read_durable(f"{STATE_FOLDER}/{staged_output}{_PLAN}")
    return msgspec.json.decode(content or b"{}", type=_Plan)


def _discard(store: ObjectStore, staged_output: str) -> None:
    """Delete a staged output's files. A staged output that has a plan already is published instead."""
    store.create(f"{STATE_FOLDER}/{staged_output}{_PLAN}", b"{}")
    _finish(store, staged_output)


def _finish(store: ObjectStore, staged_output: str) -> None:
    _plan_of(store, staged_output).carry_out(store)
    for name in store.sizes(STATE_FOLDER, staged_output).keys() - {staged_output + _PLAN}:
        store.delete(f"{STATE_FOLDER}/{name}")
    store.delete(f"{STATE_FOLDER}/{staged_output}{_PLAN}", durably=True)
