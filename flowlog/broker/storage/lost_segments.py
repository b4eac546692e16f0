"""Detects log segments that lost their file, or the end of it, while no broker ran.

Names and sizes alone do not tell: retention deletes segments, and compaction leaves gaps. So a
clean stop writes down how long each file is (in `.kafka_cleanshutdown`), a running broker does, too
(in `written-logs`), and the next start compares: logs, and the indexes of aborted transactions,
which may be older copies. Missing log data is noted in a file `….lost` beside the segment. The note
stays, across restarts, until the `.log` file is put back, or the segment is deleted or salvaged.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import NamedTuple

from flowlog.broker.storage.files.file_system import DirEntry, FileSystem, read_file, replace_file
from flowlog.broker.storage.files.names import (
    LOG,
    LOST,
    OFFSET_INDEX,
    TIME_INDEX,
    TRANSACTION_INDEX,
    file_name,
    parse,
)
from flowlog.broker.storage.files.text_formats import (
    CorruptCheckpointError,
    decode_checkpoint,
    encode_checkpoint,
)


class ClosedSegment(NamedTuple):
    """A segment as it was when its log was closed."""

    base_offset: int
    size_bytes: int
    aborted_bytes: int
    """How long its index of aborted transactions was; 0: there was none."""


@dataclass
class LostSegments:
    """The segment data that is missing from one log."""

    size_bytes: dict[int, int] = field(default_factory=dict)
    """How long a `.log` file was before it lost something, by base offset."""
    unindexed: set[int] = field(default_factory=set)
    """Base offsets of segments whose transaction index has to be rebuilt."""
    notes_to_remove: list[str] = field(default_factory=list)
    """The `.lost` files of restored segments, to remove once their indexes are rebuilt."""


def encode_closed(segments: Iterable[ClosedSegment]) -> str:
    """One word, such as `0:1048570,5210:1048312a34,10400:712`."""
    return ",".join(
        f"{base}:{size}a{aborted}" if aborted else f"{base}:{size}"
        for base, size, aborted in segments
    )


def decode_closed(text: str) -> list[ClosedSegment]:
    """Raises ValueError."""
    segments = []
    for word in filter(None, text.split(",")):
        base_offset, _, sizes = word.partition(":")
        size_bytes, letter, aborted_bytes = sizes.partition("a")
        # Earlier versions wrote the letter alone.
        aborted = int(aborted_bytes) if aborted_bytes else len(letter)
        segments.append(ClosedSegment(int(base_offset), int(size_bytes), aborted))
    return segments


def has_grown(names: dict[str, DirEntry], closed: str) -> bool:
    """Whether the log has grown since `closed`, which then dates from an earlier stop.

    This happens when a newer copy of a data directory is copied over an older one.
    """
    sizes = {segment.base_offset: segment.size_bytes for segment in decode_closed(closed)}
    return any(found.size_bytes > sizes.get(found.base_offset, 0) for found in _found(names))


def put_back(names: dict[str, DirEntry], closed: str) -> int | None:
    """The first segment that was not there when the log was `closed`, and is between others now."""
    listed = [segment.base_offset for segment in decode_closed(closed)]
    new = (found.base_offset for found in _found(names) if found.base_offset not in listed)
    return next((base for base in new if base < max(listed, default=0)), None)


def find_foreign(
    files: FileSystem, directory: str, names: dict[str, DirEntry], closed: str
) -> Iterator[tuple[list[ClosedSegment], int]]:
    """Yield files in a sealed segment's range that are not that segment, and the range's end.

    They are larger than it was, or begin inside it, like copies from before a compaction.
    """
    found = _found(names)
    bases = [segment.base_offset for segment in found]
    for (base_offset, size_bytes, _), (end_offset, _, _) in pairwise(decode_closed(closed)):
        note = file_name(base_offset, LOST)
        had_bytes = _read_note(files, f"{directory}/{note}")[0] if note in names else size_bytes
        inside = found[bisect_left(bases, base_offset) : bisect_left(bases, end_offset)]
        if foreign := [
            recorded
            for recorded in inside
            if recorded.base_offset > base_offset or recorded.size_bytes > had_bytes
        ]:
            yield foreign, end_offset


def find_lost(
    files: FileSystem, directory: str, names: dict[str, DirEntry], closed: str, *, now_ms: int
) -> LostSegments:
    """Compare the files of a log with what was `closed`, and with earlier notes.

    Notes what is missing, durably. In `names` a file that is gone is an empty one afterwards, unless
    it was the last.

    Raises:
        CorruptCheckpointError: a note is damaged.
        OSError: disk I/O failed.
    """
    lost = _read_notes(files, directory, names)
    if closed and closed != encode_closed(_found(names)):
        listed_segments = decode_closed(closed)
        for base_offset, _, aborted_bytes in listed_segments:
            name = file_name(base_offset, TRANSACTION_INDEX)
            if _size(names, name) < aborted_bytes:
                lost.unindexed.add(base_offset)
                if names.pop(name, None) is not None:
                    files.remove(f"{directory}/{name}")
        # The end offset checks the last one.
        for base_offset, size_bytes, _ in listed_segments[:-1]:
            entry = names.get(file_name(base_offset, LOG))
            is_short = (0 if entry is None else entry.size_bytes) < size_bytes
            if is_short and base_offset not in lost.size_bytes:
                name = file_name(base_offset, LOST)
                note = encode_checkpoint([[size_bytes, now_ms]])
                replace_file(files, f"{directory}/{name}", note)
                names[name] = DirEntry(name, 0, is_directory=False, modified_ms=now_ms)
                lost.size_bytes[base_offset] = size_bytes
    if lost.size_bytes:
        last = max((segment.base_offset for segment in _found(names)), default=0)
        for base_offset in lost.size_bytes:
            name = file_name(base_offset, LOG)
            if base_offset < last and name not in names:
                # Retention counts its age from when the loss was detected.
                noted_ms = names[file_name(base_offset, LOST)].modified_ms
                names[name] = DirEntry(name, 0, is_directory=False, modified_ms=noted_ms)
    return lost


def _found(names: dict[str, DirEntry]) -> list[ClosedSegment]:
    bases = sorted(
        parsed.offset for name in names if (parsed := parse(name)) and parsed.suffix == LOG
    )
    return [
        ClosedSegment(
            base,
            names[file_name(base, LOG)].size_bytes,
            _size(names, file_name(base, TRANSACTION_INDEX)),
        )
        for base in bases
    ]


def _size(names: dict[str, DirEntry], name: str) -> int:
    return names[name].size_bytes if name in names else 0


def _read_note(files: FileSystem, path: str) -> tuple[int, int]:
    """The size that a segment had, and when its loss was noticed."""
    try:
        [[size_bytes, noted_ms]] = decode_checkpoint(read_file(files, path), fields=2)
        return int(size_bytes), int(noted_ms)
    except (CorruptCheckpointError, ValueError) as error:
        raise CorruptCheckpointError(f"{path} is damaged: {error}") from None


def _read_notes(files: FileSystem, directory: str, names: dict[str, DirEntry]) -> LostSegments:
    """Read earlier `.lost` notes. If a file was restored, remove its now stale indexes."""
    lost = LostSegments()
    for name in [name for name in names if name.endswith(LOST)]:
        parsed = parse(name)
        if parsed is None:
            continue
        base_offset = parsed.offset
        size_bytes, noted_ms = _read_note(files, f"{directory}/{name}")
        entry = names.get(file_name(base_offset, LOG))
        if entry is None or entry.size_bytes < size_bytes:
            lost.size_bytes[base_offset] = size_bytes
            names[name] = replace(names[name], modified_ms=noted_ms)
            continue
        lost.unindexed.add(base_offset)
        lost.notes_to_remove.append(f"{directory}/{name}")
        for suffix in (OFFSET_INDEX, TIME_INDEX, TRANSACTION_INDEX):
            if names.pop(file_name(base_offset, suffix), None) is not None:
                files.remove(f"{directory}/{file_name(base_offset, suffix)}")
    return lost
