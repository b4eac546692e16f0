"""`AsideStore`: makes, reports and deletes the set-aside folders of one data directory.

A whole log is renamed. Of a tail, the first segment's part is copied and the other segments get
hard links, in a folder that the next start removes unless it was finished. The log is truncated
only afterwards, so a crash leaves the records in the log, or set aside, or both.

Records are *set aside*, and not deleted, if the leader's log lacks them and they may be the last copy.
"""

from __future__ import annotations

import errno
import logging
import shlex
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from itertools import count
from typing import Final
from uuid import UUID

from flowlog.broker.storage.files import names
from flowlog.broker.storage.files.environment import NO_SPACE
from flowlog.broker.storage.files.file_system import (
    FileSystem,
    copy_bytes,
    replace_file,
    write_file,
)
from flowlog.broker.storage.files.text_formats import PartitionMetadata, encode_partition_metadata
from flowlog.broker.storage.partition_log import Cut, PartitionLog
from flowlog.records.batch import HEADER_BYTES

from .folder import NOTE, Aside, read_aside, segment_files, survey

SPARE_BYTES: Final = 1024 * 1024
"""Left free by a copy."""

logger = logging.getLogger(__name__)


class AsideStore:
    """The set-aside folders of one data directory.

    Its methods raise OSError. An operator may remove a folder at any time.
    """

    def __init__(self, files: FileSystem, directory: str) -> None:
        self._files = files
        self._directory = directory
        self._by_path: dict[str, Aside] = {}

    def load(self, path: str) -> None:
        """Take over a folder that was found at startup."""
        with suppress(FileNotFoundError):
            self._by_path[path] = aside = read_aside(self._files, path)
            if aside.is_reported:
                _report(aside)

    def all(self) -> list[Aside]:
        for path in [path for path in self._by_path if not self._files.exists(path)]:
            del self._by_path[path]
        return list(self._by_path.values())

    def keep_tail(self, log: PartitionLog, cut: Cut, *, is_reported: bool) -> None:
        """Durably keep what `cut` is about to remove. After an error nothing has changed."""
        key = log.topic_id, log.partition
        suffix = names.ASIDE_SUFFIX if is_reported else names.HELD_SUFFIX
        aside = _describe(log, self._free_path(key, suffix), cut.end_offset)
        if any(self._has_tail(existing, aside, log, cut) for existing in self.all()):
            return
        draft = self._free_path(key, names.DELETED_SUFFIX)
        self._files.make_dir(draft)
        try:
            self._fill(draft, log, cut)
            identity = PartitionMetadata(log.topic_id, log.topic, log.partition, log.log_id)
            metadata = encode_partition_metadata(identity)
            write_file(self._files, f"{draft}/{names.PARTITION_METADATA}", metadata)
            replace_file(self._files, f"{draft}/{NOTE}", aside.encode_note())
            self._files.rename(draft, aside.path)
            draft = aside.path
            self._files.sync_dir(self._directory)
        except OSError:
            with suppress(OSError):
                self._files.remove_dir(draft)
            raise
        self._by_path[aside.path] = aside
        if is_reported:
            _report(aside)

    def _has_tail(self, kept: Aside, wanted: Aside, log: PartitionLog, cut: Cut) -> bool:
        """Whether an attempt that ended before the truncation has kept the same records."""
        is_alike = (kept.topic_id, kept.partition, kept.start_offset, kept.is_reported) == (
            wanted.topic_id,
            wanted.partition,
            wanted.start_offset,
            wanted.is_reported,
        )
        last_offset = wanted.end_offset - 1
        if not is_alike or kept.end_offset < wanted.end_offset:
            return False
        if kept.epoch_of(last_offset) != wanted.epoch_of(last_offset):
            return False
        # Epochs repeat if the metadata went back. A header has a checksum and timestamps.
        header = log.segments[cut.segment].log.pread(HEADER_BYTES, cut.position)
        for _, path in segment_files(self._files, kept.path)[:1]:
            with closing(self._files.open(path)) as file:
                return file.pread(HEADER_BYTES, 0) == header
        return False

    def _fill(self, folder: str, log: PartitionLog, cut: Cut) -> None:
        first, *linked = list(log.segments)[cut.segment :]
        if cut.takes_all:
            linked.insert(0, first)
        elif cut.position < first.size_bytes:
            self._check_room(first.size_bytes - cut.position)
            path = f"{folder}/{names.file_name(cut.end_offset, names.LOG)}"
            copy_bytes(self._files, first.log, path, cut.position, first.size_bytes)
        for segment in (later for later in linked if later.size_bytes):
            path = f"{folder}/{names.file_name(segment.base_offset, names.LOG)}"
            segment.log.sync()
            try:
                self._files.link(segment.log.path, path)
            except OSError:  # Not every file system has hard links.
                self._check_room(segment.size_bytes)
                copy_bytes(self._files, segment.log, path, 0, segment.size_bytes)

    def _check_room(self, size_bytes: int) -> None:
        """Raise OSError unless the disk has room for a copy of this size, and some to spare.

        A copy that fills the disk would make other logs' writes fail.
        """
        if self._files.free_bytes(self._directory) < size_bytes + SPARE_BYTES:
            raise OSError(errno.ENOSPC, f"{size_bytes:,} more bytes must be free on the disk")

    def hold_log(self, folder: str, key: tuple[UUID, int], log: PartitionLog | None) -> None:
        """Rename a partition's folder; `log` is None if it could not be opened.

        Needs no room and no sync: if a crash undoes it, the next start does it again.
        """
        path = self._free_path(key, names.HELD_SUFFIX)
        self._files.rename(folder, path)
        aside = survey(self._files, path, key) if log is None else _describe(log, path, 0)
        self._by_path[path] = aside
        with suppress(OSError):
            write_file(self._files, f"{path}/{NOTE}", aside.encode_note())

    def report(self, held: Aside, start_offset: int) -> None:
        """The leader lacks the held records from `start_offset` on: keep those for good."""
        path = self._free_path((held.topic_id, held.partition), names.ASIDE_SUFFIX)
        aside = replace(held, path=path, start_offset=start_offset)
        for _, segment in segment_files(self._files, held.path):
            with closing(self._files.open(segment)) as file:
                file.sync()
        try:
            replace_file(self._files, f"{held.path}/{NOTE}", aside.encode_note())
        except OSError as error:
            if error.errno not in NO_SPACE:  # Else the whole folder counts after a restart.
                raise
        self._files.rename(held.path, path)
        del self._by_path[held.path]
        self._by_path[path] = aside
        _report(aside)
        self._files.sync_dir(self._directory)

    def discard(self, aside: Aside, remove_later: Callable[[str], None]) -> None:
        """`remove_later` gets the folder under a name that the next start removes too."""
        del self._by_path[aside.path]
        with suppress(FileNotFoundError):
            remove_later(mark_deleted(self._files, aside))

    def _free_path(self, key: tuple[UUID, int], suffix: str) -> str:
        return _free_path(self._files, self._directory, key, suffix)


def mark_deleted(files: FileSystem, aside: Aside) -> str:
    """Rename the folder, so that a crash cannot leave a part of it; return the new path."""
    directory = aside.path.rpartition("/")[0]
    key = (aside.topic_id, aside.partition)
    path = _free_path(files, directory, key, names.DELETED_SUFFIX)
    files.rename(aside.path, path)
    return path


def _free_path(files: FileSystem, directory: str, key: tuple[UUID, int], suffix: str) -> str:
    paths = (f"{directory}/{names.directory_name(*key)}.{number}{suffix}" for number in count())
    return next(path for path in paths if not files.exists(path))


def _describe(log: PartitionLog, path: str, start_offset: int) -> Aside:
    return Aside(
        path,
        log.topic,
        log.topic_id,
        log.partition,
        start_offset=max(start_offset, log.local_start_offset),
        end_offset=log.log_end_offset,
        high_watermark=log.checkpointed_high_watermark,
        epochs=log.epochs.entries,
    )


def _report(aside: Aside) -> None:
    logger.error(
        "storage.aside: the leader of %s lacks offsets %d to %d, which %s acknowledged. They are"
        " kept, but not served. To get the records: flowlog log aside export %s",
        aside.name,
        aside.start_offset,
        aside.end_offset - 1,
        "were" if aside.high_watermark > aside.start_offset else "may have been",
        shlex.quote(aside.path),
    )
