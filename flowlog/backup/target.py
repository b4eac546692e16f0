"""`Target`: the backups in one store. Finds, reads, verifies and prunes them."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from crc32c import crc32c

from flowlog.errors import ConfigError, FlowlogError

from . import manifest as formats
from .errors import DamagedError
from .manifest import DATA, DATA_NAME, IDENTITY, MANIFESTS, File, Identity, Manifest, manifest_path
from .store import LOCK, TEMPORARY, Store

LOCK_CHECK_S: Final = 5.0
_MANIFEST_NAME: Final = re.compile(r"([0-9]{8})\.json")
_BEFORE_THE_FIRST: Final = {LOCK, IDENTITY + TEMPORARY, "lost+found"}


@dataclass(slots=True)
class Progress:
    """Bytes done and expected, for another thread to show."""

    done_bytes: int = 0
    total_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Pruned:
    """What a prune removes: backups by number, and the files that no other needs."""

    numbers: list[int]
    file_count: int
    size_bytes: int


class Target:
    """Readers take no lock, so a target may be read-only."""

    def __init__(self, store: Store) -> None:
        self.store = store

    def numbers(self) -> list[int]:
        """The finished backups, oldest first."""
        names = map(_MANIFEST_NAME.fullmatch, self.store.sizes(MANIFESTS))
        return sorted(int(name[1]) for name in names if name)

    def existing_numbers(self) -> list[int]:
        """As `numbers`. Raises FlowlogError BACKUP_NOT_FOUND if there is none."""
        if numbers := self.numbers():
            return numbers
        is_begun = IDENTITY in self.store.sizes("")
        what = (
            "only an unfinished backup, which runs or was interrupted" if is_begun else "no backup"
        )
        raise FlowlogError(f"{self.store.name} has {what}", code="BACKUP_NOT_FOUND")

    def manifest(self, number: int | None = None) -> Manifest:
        """A backup, by default the newest. Raises FlowlogError: it is missing or damaged."""
        number = self.existing_numbers()[-1] if number is None else number
        path = manifest_path(number)
        try:
            found = formats.decode(b"".join(self.store.read(path)), Manifest, self._shown(path))
        except FileNotFoundError:
            raise FlowlogError(
                f"{self.store.name} has no backup {number}",
                code="BACKUP_NOT_FOUND",
                hint="`flowlog backups list` shows its backups",
            ) from None
        if found.number != number:
            raise DamagedError(self._shown(path), f"describes backup {found.number}")
        return found

    def read(self, file: File) -> Iterator[bytes]:
        """A file in chunks. Raises DamagedError, for a wrong checksum after the last chunk."""
        size_bytes = checksum = 0
        try:
            for chunk in self.store.read(file.path):
                size_bytes, checksum = size_bytes + len(chunk), crc32c(chunk, checksum)
                yield chunk
        except FileNotFoundError:
            raise self.damaged(file, "is missing") from None
        self._check_size(file, size_bytes)
        if checksum != file.crc32c:
            raise self.damaged(file, "has a wrong checksum")

    def check_present(self, manifest: Manifest) -> None:
        """Raise DamagedError unless all its files are there with their sizes. Reads none."""
        sizes = self.store.sizes(DATA)
        for file in manifest.files():
            if file.name not in sizes:
                raise self.damaged(file, "is missing")
            self._check_size(file, sizes[file.name])

    def verify(
        self, manifest: Manifest, progress: Progress, known: dict[File, str] | None = None
    ) -> list[str]:
        """Read all its files; return what is wrong. `known` remembers that for the next call."""
        known = {} if known is None else known
        unread = [file for file in manifest.files() if file not in known]
        progress.total_bytes += sum(file.size_bytes for file in unread)
        for file in unread:
            known[file] = ""
            try:
                for chunk in self.read(file):
                    progress.done_bytes += len(chunk)
            except DamagedError as error:
                known[file] = str(error)
        names = {manifest.metadata: "the metadata"}
        names.update((file, one.name) for one in manifest.partitions for file in one.pieces)
        return [f"{name}: {known[file]}" for file, name in names.items() if known[file]]

    def damaged(self, file: File, what: str) -> DamagedError:
        return DamagedError(self._shown(file.path), what)

    # Writing

    @contextmanager
    def writing(self, cluster_id: str) -> Iterator[None]:
        """Lock the target for a backup of this cluster; an empty one becomes that cluster's."""
        if (names := self.store.sizes("").keys()) - _BEFORE_THE_FIRST and IDENTITY not in names:
            raise ConfigError(
                f"{self.store.name} is not empty, and has no {IDENTITY}",
                hint="give backups a folder or prefix of their own",
            )
        with self.store.locked():
            try:
                encoded = b"".join(self.store.read(IDENTITY))
            except FileNotFoundError:
                self.store.publish(IDENTITY, encoded := formats.encode(Identity(cluster_id)))
            owner = formats.decode(encoded, Identity, self._shown(IDENTITY)).cluster_id
            if owner != cluster_id:
                raise FlowlogError(
                    f"{self.store.name} has the backups of cluster {owner}, not of {cluster_id}",
                    code="BACKUP_OF_OTHER_CLUSTER",
                    hint="use another target; a restored cluster is a new one, too",
                )
            yield

    def prune(self, keep: int, progress: Progress, *, apply: bool) -> Pruned:
        """Remove all but the newest `keep` backups, and what unfinished ones have left.

        Raises:
            DamagedError: a backup to keep is damaged; nothing was removed.
        """
        assert keep > 0, keep
        if IDENTITY not in self.store.sizes(""):
            raise FlowlogError(f"{self.store.name} has no backup", code="BACKUP_NOT_FOUND")
        with self.store.locked():
            numbers = self.numbers()
            old, kept = numbers[:-keep], numbers[-keep:]
            needed = {file.name for number in kept for file in self.manifest(number).files()}
            unused = {
                name: size_bytes
                for name, size_bytes in self.store.sizes(DATA).items()
                if name not in needed and re.search(DATA_NAME, name)
            }
            if apply:
                if old and (problems := self.verify(self.manifest(kept[-1]), progress)):
                    raise DamagedError(f"backup {kept[-1]}", f"is damaged: {problems[0]}")
                self._delete([*map(manifest_path, old), *(f"{DATA}/{name}" for name in unused)])
            return Pruned(old, len(unused), sum(unused.values()))

    def _delete(self, paths: list[str]) -> None:
        check_at_s = 0.0
        for path in paths:
            if time.monotonic() >= check_at_s:
                self.store.check_lock()
                check_at_s = time.monotonic() + LOCK_CHECK_S
            self.store.delete(path)

    def _check_size(self, file: File, size_bytes: int) -> None:
        if size_bytes != file.size_bytes:
            raise self.damaged(file, f"has {size_bytes} bytes instead of {file.size_bytes}")

    def _shown(self, path: str) -> str:
        return f"{self.store.name}/{path}"
