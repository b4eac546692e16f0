"""Log inspection: checks every file in a partition's folder, on its own and against the others."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from flowlog.broker.storage.epoch_cache import LeaderEpochCache
from flowlog.broker.storage.files.file_system import DirEntry, ReadableFiles, read_file
from flowlog.broker.storage.files.names import (
    CLUSTER_ID,
    COMMITTED_OFFSET,
    CUT,
    EPOCH_CHECKPOINT,
    FOLDER_STAMP,
    LEFTOVER_SUFFIXES,
    LOG,
    LOST,
    METADATA_SNAPSHOT,
    PARTITION_METADATA,
    PRODUCER_SNAPSHOT,
    QUORUM_STATE,
    RECOVERY_POINT,
    REMOTE_PART,
    SEGMENT_SUFFIXES,
    SWAP,
    TRANSACTION_INDEX,
    file_name,
    parse,
    parse_directory_name,
)
from flowlog.broker.storage.inspect.findings import Finding, PartitionContext
from flowlog.broker.storage.inspect.small_files import (
    check_aborted,
    check_epochs,
    check_partition_metadata,
    check_snapshot,
)

from .segment_check import SegmentCheck

PARTITION_SUFFIXES: Final = (*SEGMENT_SUFFIXES, PRODUCER_SNAPSHOT)


class PartitionCheck:
    """A check of all files in one partition's folder; used once.

    `log_end_offset` is known when `findings` is exhausted.
    """

    def __init__(self, files: ReadableFiles, directory: str, context: PartitionContext) -> None:
        self._files = files
        self._directory = directory
        self._known = context
        self._epochs: list[tuple[int, int]] | None = None
        self.log_end_offset: int | None = None

    def findings(self) -> Iterator[Finding]:
        """Raises OSError when the folder itself cannot be listed."""
        names = {entry.name: entry for entry in self._files.list_dir(self._directory)}
        bases = _bases(names)
        self._known.tally.partition_count += 1
        yield from self._check_names(names, set(bases))
        yield from self._check_metadata(names)
        yield from self._read_epochs(names, bases)
        yield from self._check_segments(bases)
        for name in sorted(names):
            yield from self._check_small(name)
        yield from self._check_end(bases)

    def segment_findings(self, base_offset: int) -> Iterator[Finding]:
        """Check one segment, and that the next one starts where it ends."""
        names = {entry.name: entry for entry in self._files.list_dir(self._directory)}
        bases = _bases(names)
        for _ in self._read_epochs(names, bases):
            pass  # These are about the checkpoint.
        segments = SegmentCheck(self._files, self._directory, self._known, epochs=self._epochs)
        is_growing = self._known.is_in_use and bases[-1:] == [base_offset]
        yield from segments.check(base_offset, is_growing=is_growing)
        following = next((base for base in bases if base > base_offset), None)
        what = "" if following is None else segments.offsets.start_segment(following)
        if what:
            path = f"{self._directory}/{file_name(base_offset, LOG)}"
            yield Finding(path, None, f"the next segment is not contiguous: {what}")

    def small_findings(self, name: str) -> Iterator[Finding]:
        """Check one snapshot or transaction index."""
        yield from self._check_small(name)

    def _check_names(self, names: dict[str, DirEntry], bases: set[int]) -> Iterator[Finding]:
        for name, entry in sorted(names.items()):
            path = f"{self._directory}/{name}"
            parsed = parse(name)
            if entry.is_directory:
                yield Finding(path, None, "a folder in a partition's folder")
            elif name.endswith((*LEFTOVER_SUFFIXES, SWAP)):
                if not self._known.is_in_use:
                    yield Finding(path, None, "left over from an interrupted operation")
            elif parsed is not None and parsed.suffix == LOST:
                log = file_name(parsed.offset, LOG)
                yield Finding(path, None, f"{log} has lost records: restore it from a backup")
            elif parsed is not None and parsed.suffix in SEGMENT_SUFFIXES:
                if parsed.offset not in bases and not self._known.is_in_use:
                    yield Finding(path, None, "belongs to no segment")
            elif name == RECOVERY_POINT:
                continue  # A start ignores it unless it fits.
            elif name.endswith(CUT):
                continue  # Kept for manual inspection.
            elif name.endswith(METADATA_SNAPSHOT) or name.startswith(
                (FOLDER_STAMP, QUORUM_STATE, COMMITTED_OFFSET)
            ):
                continue  # Belongs to the metadata log.
            elif name not in (EPOCH_CHECKPOINT, PARTITION_METADATA, CLUSTER_ID, REMOTE_PART) and (
                parsed is None or parsed.suffix not in PARTITION_SUFFIXES
            ):
                yield Finding(path, None, "is not a partition file")

    def _check_metadata(self, names: dict[str, DirEntry]) -> Iterator[Finding]:
        path = f"{self._directory}/{PARTITION_METADATA}"
        if PARTITION_METADATA not in names:
            yield Finding(path, None, "is missing")
            return
        try:
            metadata, findings = check_partition_metadata(path, read_file(self._files, path))
        except OSError as error:
            yield _unreadable(path, error)
            return
        yield from findings
        key = parse_directory_name(self._directory.rpartition("/")[2])
        if metadata is None or key is None:
            return
        if (metadata.topic_id, metadata.partition) != key:
            yield Finding(path, None, f"belongs to partition {metadata.partition} of another topic")
        elif self._known.topic not in (None, metadata.topic):
            what = f"says topic {metadata.topic}, the metadata log says {self._known.topic}"
            yield Finding(path, None, what)

    def _read_epochs(self, names: dict[str, DirEntry], bases: list[int]) -> Iterator[Finding]:
        path = f"{self._directory}/{EPOCH_CHECKPOINT}"
        if EPOCH_CHECKPOINT not in names:
            has_records = any(names[file_name(base, LOG)].size_bytes for base in bases)
            if has_records and not self._known.is_in_use:
                yield Finding(path, None, "is missing")
            return
        try:
            self._epochs, findings = check_epochs(path, read_file(self._files, path))
        except OSError as error:
            yield _unreadable(path, error)
            return
        yield from findings

    def _check_segments(self, bases: list[int]) -> Iterator[Finding]:
        is_tiered = self._files.exists(f"{self._directory}/{REMOTE_PART}")
        self._known.tally.tiered_count += is_tiered
        if not is_tiered:
            yield from self._check_start(bases)
        elif bases and self._epochs:  # Only the local part is checked.
            local = LeaderEpochCache(self._epochs)
            local.truncate_from_start(bases[0])
            self._epochs = list(local.entries)
        segments = SegmentCheck(self._files, self._directory, self._known, epochs=self._epochs)
        for base_offset in bases:
            is_growing = self._known.is_in_use and base_offset == bases[-1]
            yield from segments.check(base_offset, is_growing=is_growing)
        self.log_end_offset = segments.offsets.next_offset
        if self.log_end_offset is not None and not segments.has_unknown:
            for what in segments.epochs.finish(self.log_end_offset):
                yield Finding(f"{self._directory}/{EPOCH_CHECKPOINT}", None, what)

    def _check_start(self, bases: list[int]) -> Iterator[Finding]:
        start = self._known.log_start_offset
        if bases and start is not None and bases[0] > start:
            path = f"{self._directory}/{file_name(bases[0], LOG)}"
            yield Finding(path, None, f"offsets {start} to {bases[0] - 1} are missing before it")

    def _check_small(self, name: str) -> Iterator[Finding]:
        """Check a snapshot or transaction index; other files are checked elsewhere."""
        parsed = parse(name)
        if parsed is None or parsed.suffix not in (PRODUCER_SNAPSHOT, TRANSACTION_INDEX):
            return
        path = f"{self._directory}/{name}"
        try:
            data = read_file(self._files, path)
        except OSError as error:
            if not (self._known.is_in_use and isinstance(error, FileNotFoundError)):
                yield _unreadable(path, error)
            return
        if parsed.suffix == TRANSACTION_INDEX:
            yield from check_aborted(path, data, base_offset=parsed.offset)
            return
        end = self.log_end_offset
        if end is not None and parsed.offset > end and not self._known.is_in_use:
            yield Finding(path, None, f"is past the log's end, {end}")
        yield from check_snapshot(path, data, end_offset=parsed.offset)

    def _check_end(self, bases: list[int]) -> Iterator[Finding]:
        end = self.log_end_offset
        if end is None:
            if self._known.recovery_point:
                what = f"no segments, and records up to {self._known.recovery_point} were flushed"
                yield Finding(self._directory, None, what)
            return
        if self._known.recovery_point is not None and end < self._known.recovery_point:
            path = f"{self._directory}/{file_name(bases[-1], LOG)}"
            what = f"the log ends at {end}, but was flushed up to {self._known.recovery_point}"
            yield Finding(path, None, what)


def _bases(names: Iterable[str]) -> list[int]:
    """The base offsets of the segments, ascending."""
    return sorted(
        parsed.offset for name in names if (parsed := parse(name)) and parsed.suffix == LOG
    )


def _unreadable(path: str, error: OSError) -> Finding:
    return Finding(path, None, f"cannot be read: {error.strerror or error}")
