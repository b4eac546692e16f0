"""Parquet sink: makes a partition's files appear exactly once, given only "create if absent".

    _flowlog/SINK/PARTITION/FIRST-NEXT-TOKEN.staged     1. the rows, hidden from readers
    _flowlog/SINK/PARTITION/FIRST.commit                2. created if absent; names the staged file
    part-SINK-PARTITION-FIRST-NEXT.parquet              3. the staged file, moved

FIRST is the offset that the partition had before, and NEXT the one that it has afterwards. Of the
workers that go on from FIRST, one creates the commit. Whoever finds the newest commit finishes step 3.
So the offset does not depend on the Parquet files, and their owner may delete them.
TOKEN is random, and ends with a dot and the batch's checksum if that is known.
SINK is a digest of the sink's id. Each writer notes the id itself in the file `_flowlog/id-SINK`.
"""

from __future__ import annotations

import hashlib
import re
import uuid
from collections.abc import Iterable
from typing import Final, Protocol

STATE_FOLDER: Final = "_flowlog"
_SINK_FILE: Final = re.compile(r"part-[0-9a-f]{16}-\d+-\d{20}-")
_ID: Final = "id-"
_KEPT_COMMITS: Final = 3
"""A listing may miss both a commit that is being added and one that is being deleted."""


class Files(Protocol):
    """The file operations that the sink needs. An object store has them, and so does a staged output."""

    name: str

    def create(self, path: str, content: bytes) -> bool: ...

    def read_durable(self, path: str) -> bytes | None: ...

    def sizes(self, folder: str, prefix: str = "") -> dict[str, int]: ...

    def move(self, source: str, target: str) -> None: ...

    def delete(self, path: str, *, durably: bool = False) -> None: ...

    def delete_empty_folder(self, path: str) -> None: ...


class PartitionCommits:
    """The commits of one partition of one sink."""

    def __init__(self, store: Files, sink_id: str, partition: int) -> None:
        sink = short_id(sink_id)
        self._store = store
        self._partition = partition
        self._folder = f"{STATE_FOLDER}/{sink}/{partition}"
        self._prefix = f"part-{sink}-{partition}-"
        self.checksum = 0
        """The checksum of the commit which was last recovered or made; 0 if it has none."""

    def recover(self) -> int | None:
        """Finish the newest commit, and return its next offset. None if nothing was written."""
        commits = _commits_in(self._store.sizes(self._folder))
        self.checksum = 0
        if not commits:  # They may have been deleted.
            files = [
                name for name in self._store.sizes("", self._prefix) if name.endswith(".parquet")
            ]
            return _next_offset_in(max(files).removeprefix(self._prefix)) if files else None
        staged = self._store.read_durable(f"{self._folder}/{commits[-1]}")
        if staged is None:
            raise self._overtaken()
        self._publish(staged.decode())
        self.checksum = int(staged.decode().removesuffix(".staged").partition(".")[2] or 0)
        return _next_offset_in(staged.decode())

    def commit(
        self, first: int, next_offset: int, content: bytes | None, checksum: int = 0
    ) -> None:
        """Move the offset, and add a file unless `content` is None.

        Raises:
            RuntimeError: another worker has gone on from `first`.
        """
        store = self._store
        folder = self._folder
        staged = f"{first:020}-{next_offset:020}-{uuid.uuid4().hex}.{checksum}.staged"
        commit = f"{first:020}.commit"
        if content is not None:
            store.create(f"{folder}/{staged}", content)
        # A refused file stays: a request that was sent twice is refused by its own commit.
        if not store.create(f"{folder}/{commit}", staged.encode()):
            raise self._overtaken()
        names = store.sizes(folder)
        commits = _commits_in(names)
        if commits[-1:] != [commit]:  # The name was free because old commits are deleted.
            raise self._overtaken()
        if content is not None:
            self._publish(staged)
        self.checksum = checksum
        lost = [name for name in names if name.endswith(".staged") and int(name[:20]) <= first]
        for name in {*commits[:-_KEPT_COMMITS], *lost} - {staged}:
            store.delete(f"{folder}/{name}")

    def _publish(self, staged: str) -> None:
        offsets = staged.rpartition("-")[0]
        self._store.move(f"{self._folder}/{staged}", f"{self._prefix}{offsets}.parquet")

    def _overtaken(self) -> RuntimeError:
        return RuntimeError(f"another worker has written partition {self._partition}")


def has_other_sinks(store: Files, sink_id: str) -> bool:
    """Whether another sink, or this one for an earlier topic, has committed to the folder."""
    own = short_id(sink_id)
    return any(len(name) == len(own) and name != own for name in store.sizes(STATE_FOLDER))


def note_sink(store: Files, sink_id: str) -> None:
    store.create(f"{STATE_FOLDER}/{_ID}{short_id(sink_id)}", sink_id.encode())


def sinks_with_files(store: Files) -> list[str]:
    """The ids of the noted sinks that have Parquet files in the folder."""
    ids = []
    for name in store.sizes(STATE_FOLDER, _ID):
        has_files = store.sizes("", f"part-{name.removeprefix(_ID)}-")
        if has_files and (content := store.read_durable(f"{STATE_FOLDER}/{name}")):
            ids.append(content.decode())
    return ids


def has_commits(store: Files, sink_id: str) -> bool:
    return short_id(sink_id) in store.sizes(STATE_FOLDER)


def has_other_files(store: Files, sink_ids: Iterable[str], *, of_sinks: bool = False) -> bool:
    """Whether the folder has Parquet files that none of these sinks has written.

    `of_sinks`: count only those that are named like a sink's.
    """
    own = tuple(f"part-{short_id(sink_id)}-" for sink_id in sink_ids)
    others = (
        name for name in store.sizes("") if name.endswith(".parquet") and not name.startswith(own)
    )
    return any(not of_sinks or _SINK_FILE.match(name) for name in others)


def delete_files(store: Files, sink_id: str) -> bool:
    """Delete a sink's files and commits; False if it has none. After a crash, call it again."""
    sink = short_id(sink_id)
    folders = [
        f"{STATE_FOLDER}/{sink}/{partition}" for partition in store.sizes(f"{STATE_FOLDER}/{sink}")
    ]
    paths = [*store.sizes("", f"part-{sink}-")]
    paths += (f"{folder}/{name}" for folder in folders for name in store.sizes(folder))
    for path in (*paths, f"{STATE_FOLDER}/{_ID}{sink}"):
        store.delete(path)
    for folder in (*folders, f"{STATE_FOLDER}/{sink}"):
        store.delete_empty_folder(folder)
    return bool(paths)


def short_id(sink_id: str) -> str:
    return hashlib.sha256(sink_id.encode()).hexdigest()[:16]


def _commits_in(names: Iterable[str]) -> list[str]:
    return sorted(name for name in names if name.endswith(".commit"))


def _next_offset_in(name: str) -> int:
    """Take NEXT from a name that begins with FIRST-NEXT."""
    return int(name[21:41])
