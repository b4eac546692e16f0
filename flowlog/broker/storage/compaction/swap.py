"""Crash-safe replacement of old segments by the ones that compaction wrote.

A crash at any moment leaves either the old segments or the new one. The commit point is the rename
of the new `.log` to `.log.swap`; the file is synced first, so it is complete. After a crash,
startup completes the committed swaps: it removes any source segments that remain, and the offset
and time indexes of the replaced one. A source segment with no record left in the new one may be
mistaken for its successor and stay. Its records are superseded, and the next cleaning detects that
again.
Source: Cleaner.cleanSegments and LogLoader.completeSwapOperations in apache/kafka.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from contextlib import suppress

from flowlog.broker.storage.compaction.job import CleanedGroup
from flowlog.broker.storage.files.environment import DISK_ERRORS, StorageEnvironment
from flowlog.broker.storage.files.file_system import DirEntry
from flowlog.broker.storage.files.names import (
    CLEANED,
    LOG,
    LOST,
    OFFSET_INDEX,
    SEGMENT_SUFFIXES,
    SWAP,
    TIME_INDEX,
    TRANSACTION_INDEX,
    file_name,
    parse,
)
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.segment.batch_scan import scan_batches
from flowlog.broker.storage.segment.segment import LogSegment

logger = logging.getLogger(__name__)


def swap_in(log: PartitionLog, group: CleanedGroup, *, is_stale: bool = False) -> bool:
    """Replace a group's source segments by the cleaned one; False if they are gone.

    `is_stale`: the log was truncated during the cleaning, so the result is discarded.

    Raises:
        StorageError: disk I/O failed; the log directory is offline.
    """
    first = log.segments.index_of(group.replaced[0])
    old = [] if first is None else list(log.segments)[first : first + len(group.replaced)]
    if is_stale or log.is_closed or tuple(source.base_offset for source in old) != group.replaced:
        _discard(log, group)
        return False
    assert first is not None
    assert old[-1].is_sealed
    try:
        log.replace_segments(first, old, _swap(log, old, group))
    except DISK_ERRORS as error:
        raise log.errors.translate("compact", error) from error
    return True


def _swap(log: PartitionLog, old: list[LogSegment], group: CleanedGroup) -> LogSegment:
    """Swap the files and return the new segment."""
    log.point_file.discard_below(old[-1].next_offset)
    log.before_removal(log)
    files = log.environment.files
    path = old[0].path
    files.rename(path(LOG) + CLEANED, path(LOG) + SWAP)
    files.sync_dir(log.directory)  # This commits the swap.
    for segment in reversed(old[1:]):
        segment.remove()
    old[0].release_files()
    for suffix in (OFFSET_INDEX, TIME_INDEX, TRANSACTION_INDEX, LOST):
        with suppress(FileNotFoundError):
            files.remove(path(suffix))
    files.sync_dir(log.directory)  # No old segment may come back beside the new one.
    suffixes = [OFFSET_INDEX, TIME_INDEX]
    if group.aborted_count:
        suffixes.append(TRANSACTION_INDEX)
    for suffix in suffixes:
        files.rename(path(suffix) + CLEANED, path(suffix))
    files.rename(path(LOG) + SWAP, path(LOG))
    new = LogSegment(
        log.directory,
        old[0].base_offset,
        log.environment,
        log.environment.pool.file(path(LOG)),
        next_offset=old[-1].next_offset,
        size_bytes=group.size_bytes,
        is_sealed=True,
        modified_ms=old[-1].modified_ms,
    )
    new.first_written_ms = old[0].first_written_ms
    new.transactions.has_any = bool(group.aborted_count)
    return new


def _discard(log: PartitionLog, group: CleanedGroup) -> None:
    """Remove the cleaned files of a group whose source segments changed meanwhile."""
    for suffix in SEGMENT_SUFFIXES:
        name = file_name(group.replaced[0], suffix) + CLEANED
        with suppress(OSError):
            log.environment.files.remove(f"{log.directory}/{name}")


def complete_swaps(
    environment: StorageEnvironment, directory: str, entries: Iterable[DirEntry]
) -> bool:
    """Complete interrupted swaps in a partition's directory; return whether there were any.

    Raises:
        OSError: disk I/O failed.
        CorruptBatchError: a new segment is damaged, and some of the old ones may be gone.
    """
    names = {entry.name: entry for entry in entries}
    swaps = sorted(
        (parsed.offset, entry)
        for name, entry in names.items()
        if name.endswith(LOG + SWAP) and (parsed := parse(name.removesuffix(SWAP)))
    )
    for base_offset, entry in swaps:
        _complete(environment, directory, base_offset, entry, names)
    return bool(swaps)


def _complete(
    environment: StorageEnvironment,
    directory: str,
    base_offset: int,
    entry: DirEntry,
    names: Iterable[str],
) -> None:
    files = environment.files
    swap_path = f"{directory}/{entry.name}"
    next_offset = base_offset + 1
    swap = environment.pool.file(swap_path)
    try:
        for located in scan_batches(swap, entry.size_bytes):
            next_offset = located.header.next_offset
    finally:
        swap.close()
    logger.info("storage.compaction: completing %s", swap_path)
    for name in names:
        parsed = parse(name)
        if parsed is None or parsed.suffix not in SEGMENT_SUFFIXES:
            continue
        is_old = parsed.suffix in (OFFSET_INDEX, TIME_INDEX, LOST)
        if base_offset < parsed.offset < next_offset or (parsed.offset == base_offset and is_old):
            with suppress(FileNotFoundError):
                files.remove(f"{directory}/{name}")
    # A missing transaction index is never rebuilt, whereas a wrong one is detected.
    aborted_path = f"{directory}/{file_name(base_offset, TRANSACTION_INDEX)}"
    with suppress(FileNotFoundError):
        files.rename(aborted_path + CLEANED, aborted_path)
    files.sync_dir(directory)
    files.rename(swap_path, f"{directory}/{file_name(base_offset, LOG)}")
    files.sync_dir(directory)
