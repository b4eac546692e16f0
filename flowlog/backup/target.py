"""`Target`: the backups in one folder or S3 prefix. Finds, reads, verifies and prunes them."""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from crc32c import crc32c

from flowlog.base.object_store import LOCK, TEMPORARY, ObjectStore
from flowlog.errors import ConfigError, FlowlogError

from . import manifest as formats
from .cut import image_of
from .errors import DamagedError
from .manifest import DATA, DATA_NAME, IDENTITY, MANIFESTS, File, Identity, Manifest, manifest_path

LOCK_CHECK_S: Final = 5.0
HINT_FOLDERS_MAX: Final = 20
_MANIFEST_NAME: Final = re.compile(r"([0-9]{8})\.json")
_NEWEST_NAME: Final = re.compile(r"([0-9]{8})\.newest")
_NEW_TARGET: Final = (
    "keep this target, and back up a wiped, restored or recovered cluster to a new one"
)
_BEFORE_THE_FIRST: Final = {LOCK, IDENTITY + TEMPORARY, "lost+found"}


@dataclass(slots=True)
class Progress:
    """A progress counter of the bytes done and expected, for another thread to show."""

    done_bytes: int = 0
    total_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Pruned:
    """The items that a prune removes: backups by number, and the files that no other needs."""

    numbers: list[int]
    file_count: int
    size_bytes: int


class Target:
    """The backups in one store. Readers take no lock, so a target may be read-only."""

    def __init__(self, store: ObjectStore) -> None:
        self.store = store

    def numbers(self) -> list[int]:
        """The finished backups, oldest first. The newest counts even if its manifest is lost."""
        marked = self._marked()[-1:]
        found = _numbers_in(self.store.sizes(MANIFESTS), _MANIFEST_NAME)
        return found + marked if marked > found[-1:] else found

    def _marked(self) -> list[int]:
        """The backups that are marked as the newest.

        An interrupted backup, or a copy that deletes nothing, leaves older marks.
        """
        return _numbers_in(self.store.sizes(""), _NEWEST_NAME)

    def existing_numbers(self) -> list[int]:
        """As `numbers`. Raises FlowlogError BACKUP_NOT_FOUND if there is none."""
        if numbers := self.numbers():
            return numbers
        if IDENTITY not in self.store.sizes(""):
            raise self._no_target()
        raise FlowlogError(
            f"{self.store.name} has only an unfinished backup, which runs or was interrupted",
            code="BACKUP_NOT_FOUND",
        )

    def _no_target(self) -> FlowlogError:
        below = []
        for name in sorted(self.store.sizes(""))[:HINT_FOLDERS_MAX]:
            with suppress(FlowlogError):  # It is a file, or not ours to read.
                if IDENTITY in self.store.sizes(name):
                    below.append(self._shown(name))
        return FlowlogError(
            f"{self.store.name} has no backup",
            code="BACKUP_NOT_FOUND",
            hint=f"did you mean {' or '.join(below)}?"
            if below
            else f"name the folder or prefix that has {IDENTITY}",
        )

    def manifest(self, number: int | None = None) -> Manifest:
        """A backup, by default the newest. Raises FlowlogError: it is missing or damaged."""
        number = self.existing_numbers()[-1] if number is None else number
        path = manifest_path(number)
        try:
            found = formats.decode(b"".join(self.store.read(path)), Manifest, self._shown(path))
        except FileNotFoundError:
            numbers = self.numbers()
            if numbers[-1:] == [number]:
                raise self._lost_newest(numbers) from None
            if not numbers and IDENTITY not in self.store.sizes(""):
                raise self._no_target() from None
            raise FlowlogError(
                f"{self.store.name} has no backup {number}",
                code="BACKUP_NOT_FOUND",
                hint="`flowlog backups list` shows its backups",
            ) from None
        if found.number != number:
            raise DamagedError(self._shown(path), f"describes backup {found.number}")
        return found

    def _lost_newest(self, numbers: list[int]) -> DamagedError:
        *older, number = numbers
        error = DamagedError(
            self._shown(manifest_path(number)),
            f"is missing, although backup {number} was finished: it was deleted, or this is an"
            " unfinished copy of the target",
        )
        error.hint = "finish the copy, or take a new backup"
        if older:
            error.hint += f"; `flowlog restore --backup {older[-1]}` restores older data"
        return error

    def read(self, file: File) -> Iterator[bytes]:
        """A file in chunks. Raises DamagedError, for a wrong checksum after the last chunk."""
        size_bytes = checksum = 0
        try:
            for chunk in self.store.read(file.path):
                size_bytes += len(chunk)
                checksum = crc32c(chunk, checksum)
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
        names.update((file, copy.name) for copy in manifest.partitions for file in copy.pieces)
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
                    hint=_NEW_TARGET,
                )
            yield

    def check_continued(self, earlier: Manifest, metadata: bytes, later: str) -> None:
        """Raise FlowlogError if a cluster with this metadata has never had the backup's topics.

        A wiped cluster has its old id if the settings name that id, or if it is derived from its voters.
        """
        image = image_of(metadata)
        topic_ids = {copy.topic_id for copy in earlier.partitions}
        if topic_ids and topic_ids.isdisjoint([*image.topics_by_id, *image.removed_topics]):
            raise FlowlogError(
                f"backup {earlier.number} in {self.store.name} is of another cluster with the same"
                f" id: {later} has never had any of its topics",
                code="BACKUP_OF_OTHER_CLUSTER",
                hint=f"{_NEW_TARGET}. `flowlog restore --backup {earlier.number}` restores that one",
            )

    def _check_one_cluster(self, numbers: list[int]) -> None:
        """Raise FlowlogError unless these backups are all of one cluster.

        Damaged backups are left out, so that they can be pruned.
        """

        def readable() -> Iterator[tuple[Manifest, bytes]]:
            for number in numbers:
                with suppress(DamagedError):
                    manifest = self.manifest(number)
                    yield manifest, b"".join(self.read(manifest.metadata))

        for (earlier, _), (later, metadata) in pairwise(readable()):
            self.check_continued(earlier, metadata, f"the cluster of backup {later.number}")

    def mark_newest(self, number: int) -> None:
        """Mark a backup as the newest.

        Call it after the manifest is published: an unfinished backup must leave no mark.
        """
        older = self._marked()
        self.store.publish(formats.newest_path(number), b"%d\n" % number)
        self._delete([formats.newest_path(marked) for marked in older if marked < number])

    def prune(self, keep: int, progress: Progress, *, apply: bool) -> Pruned:
        """Remove all but the newest `keep` backups, and what unfinished ones have left.

        Raises:
            DamagedError: a backup to keep is damaged; nothing was removed.
            FlowlogError: the backups are of two clusters; nothing was removed.
        """
        assert keep > 0, keep
        if IDENTITY not in self.store.sizes(""):
            raise self._no_target()
        with self.store.locked():
            numbers = self.numbers()
            old = numbers[:-keep]
            kept = numbers[-keep:]
            self._check_one_cluster(numbers if old else [])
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
            # A manifest must not outlive its files in a power cut.
            self.store.delete(path, durably=path.startswith(MANIFESTS))

    def _check_size(self, file: File, size_bytes: int) -> None:
        if size_bytes != file.size_bytes:
            raise self.damaged(file, f"has {size_bytes} bytes instead of {file.size_bytes}")

    def _shown(self, path: str) -> str:
        return f"{self.store.name}/{path}"


def _numbers_in(names: Iterable[str], pattern: re.Pattern[str]) -> list[int]:
    return sorted(int(found[1]) for found in map(pattern.fullmatch, names) if found)
