"""The two objects of a remote segment: its bytes, and an index. All functions here block.

The index divides the bytes into blocks of whole batches. A block is the unit of reading, checking and
caching. Its checksum also covers offsets and leader epochs, which a batch's own leaves out.

The index and the other small objects are sealed:

    0  magic "FLTS"    4  CRC-32C of the rest, u32    8  version, u16    10  MessagePack
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Final, TypeVar

import msgspec
from crc32c import crc32c

from flowlog.base.object_store import ObjectStore, ObjectStoreError
from flowlog.broker.storage.files.file_system import Readable
from flowlog.broker.storage.segment.aborted_transactions import AbortedTransaction
from flowlog.records.batch import NO_TIMESTAMP, CorruptBatchError, RecordBatchView, iter_batches

DATA: Final = ".log"
INDEX: Final = ".index"
BLOCK_BYTES: Final = 256 * 1024
"""A block is larger only if it is a single batch."""
MAGIC: Final = b"FLTS"
VERSION: Final = 1

T = TypeVar("T")


class DamagedObjectError(ObjectStoreError):
    """An object is missing, or is not as it was written."""

    def __init__(self, store: ObjectStore, path: str, problem: str) -> None:
        super().__init__(
            f"{store.name}/{path} {problem}",
            hint="put the object back from a copy",
            is_lasting=True,
        )


def seal(value: object) -> bytes:
    """Encode a small object, with a version and a checksum."""
    rest = VERSION.to_bytes(2) + msgspec.msgpack.encode(value)
    return MAGIC + crc32c(rest).to_bytes(4) + rest


def unseal(store: ObjectStore, path: str, content: bytes, kind: type[T]) -> T:
    """Decode the `content` of an object. Raises ObjectStoreError."""
    if len(content) < 10 or content[:8] != MAGIC + crc32c(content[8:]).to_bytes(4):
        raise DamagedObjectError(store, path, "is damaged: its checksum does not match")
    if (version := int.from_bytes(content[8:10])) != VERSION:
        raise ObjectStoreError(
            f"{store.name}/{path} has format {version}, and this release reads format {VERSION}",
            hint="upgrade flowlog",
            is_lasting=True,
        )
    try:
        return msgspec.msgpack.decode(content[10:], type=kind)
    except msgspec.DecodeError as error:
        raise DamagedObjectError(store, path, f"is damaged: {error}") from None


class Block(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Whole batches at the positions `[start, end)`."""

    start: int
    end: int
    next_offset: int
    max_timestamp_ms: int
    crc: int
    """Of the object from its first byte to `end`."""


class SegmentIndex(msgspec.Struct, frozen=True):
    """All that readers and new replicas need to know about one segment."""

    stem: str
    """The objects' path without its ending. It shows if they were put in another's place."""
    base_offset: int
    next_offset: int
    blocks: list[Block]
    aborted: list[AbortedTransaction]
    """Those that overlap the segment, wherever their markers are, in the order of the markers."""
    epochs: list[tuple[int, int]]
    producers: bytes
    """The producer snapshot at `next_offset`."""

    @property
    def size_bytes(self) -> int:
        return self.blocks[-1].end if self.blocks else 0

    @property
    def max_timestamp_ms(self) -> int:
        return max((block.max_timestamp_ms for block in self.blocks), default=NO_TIMESTAMP)

    def blocks_between(self, start_offset: int, end_offset: int) -> range:
        """The numbers of the blocks that may hold offsets of `[start, end)`."""
        key = attrgetter("next_offset")
        stop = min(bisect_left(self.blocks, end_offset, key=key) + 1, len(self.blocks))
        return range(bisect_right(self.blocks, start_offset, key=key), stop)


def write_segment(
    store: ObjectStore,
    stem: str,
    file: Readable,
    size_bytes: int,
    *,
    base_offset: int,
    next_offset: int,
    aborted: Iterable[AbortedTransaction],
    epochs: Iterable[tuple[int, int]],
    producers: bytes,
) -> SegmentIndex:
    """Check a closed segment's file, and upload it and its index. Both copies are verified.

    Raises:
        CorruptBatchError, OSError: the file is damaged, or cannot be read.
        ObjectStoreError: either object may exist nevertheless.
    """
    blocks = list(
        _checked_blocks(file, size_bytes, base_offset=base_offset, end_offset=next_offset)
    )
    index = SegmentIndex(stem, base_offset, next_offset, blocks, [*aborted], [*epochs], producers)
    crc = blocks[-1].crc if blocks else 0
    store.put_verified(stem + DATA, file.pread, size_bytes=size_bytes, crc=crc)
    sealed = seal(index)
    store.put_verified(
        stem + INDEX,
        lambda size, position: sealed[position : position + size],
        size_bytes=len(sealed),
        crc=crc32c(sealed),
    )
    return index


def _checked_blocks(
    file: Readable, size_bytes: int, *, base_offset: int, end_offset: int
) -> Iterator[Block]:
    start, offset, crc = 0, base_offset, 0
    while start < size_bytes:
        data = file.pread(min(BLOCK_BYTES, size_bytes - start), start)
        if len(data) < (first_bytes := RecordBatchView(data).size_bytes) <= size_bytes - start:
            data = file.pread(first_bytes, start)
        size, max_timestamp_ms = 0, NO_TIMESTAMP
        for batch in iter_batches(data):
            batch.check_crc()
            if not offset <= batch.base_offset < batch.next_offset <= end_offset:
                raise CorruptBatchError(
                    f"offset {batch.base_offset} does not belong at position {start + size}"
                )
            size, offset = size + batch.size_bytes, batch.next_offset
            max_timestamp_ms = max(max_timestamp_ms, batch.max_timestamp_ms)
        if not size:
            raise CorruptBatchError(f"the batch at position {start} is truncated")
        crc = crc32c(memoryview(data)[:size], crc)
        yield Block(start, start + size, offset, max_timestamp_ms, crc)
        start += size


def read_index(store: ObjectStore, stem: str) -> SegmentIndex:
    """Raises ObjectStoreError."""
    path = stem + INDEX
    if (content := store.read_durable(path)) is None:
        raise DamagedObjectError(store, path, "is missing")
    index = unseal(store, path, content, SegmentIndex)
    if index.stem != stem:
        raise DamagedObjectError(store, path, f"is a copy of {index.stem}{INDEX}")
    return index


def read_blocks(store: ObjectStore, index: SegmentIndex, numbers: range) -> list[memoryview]:
    """Consecutive blocks, with one request. The list ends before a damaged one.

    Raises:
        ObjectStoreError: not even the first one can be read.
    """
    path, first, last = index.stem + DATA, index.blocks[numbers[0]], index.blocks[numbers[-1]]
    before = index.blocks[numbers[0] - 1] if numbers[0] else Block(0, 0, index.base_offset, 0, 0)
    try:
        data = memoryview(store.read_range(path, first.start, last.end - first.start))
    except FileNotFoundError:
        offsets = f"offsets {index.base_offset} to {index.next_offset - 1}"
        raise DamagedObjectError(store, path, f"is missing, with {offsets}") from None
    found = []
    for block in index.blocks[numbers.start : numbers.stop]:
        part = data[block.start - first.start : block.end - first.start]
        if len(part) < block.end - block.start or crc32c(part, before.crc) != block.crc:
            break
        found.append(part)
        before = block
    if not found:
        offsets = f"offsets {before.next_offset} to {first.next_offset - 1}"
        raise DamagedObjectError(store, path, f"is damaged at {offsets}")
    return found
