"""Tiered storage: writes and reads the two objects of a remote segment, its bytes and its index.

All functions here block.

The index divides the bytes into blocks of whole batches. A block is the unit of reading, checking and
caching. Its checksum also covers offsets and leader epochs, which a batch's own leaves out.

The index and the other small objects are *sealed*, that is, given a checksum and a version:

    0  magic "FLTS"    4  CRC-32C of the rest, u32    8  version, u16    10  MessagePack
"""

from __future__ import annotations

import time
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from operator import attrgetter
from struct import Struct
from typing import Final, NamedTuple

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
TURN_BATCHES: Final = 64
"""How many batches are checked without a pause. A block of small ones takes milliseconds."""
MAGIC: Final = b"FLTS"
VERSION: Final = 1
_BLOCK: Final = Struct(">qqqI")


class DamagedObjectError(ObjectStoreError):
    """The error raised when an object in the store is missing, or is not as it was written."""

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


def unseal[T](store: ObjectStore, path: str, content: bytes, kind: type[T]) -> T:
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


class Block(NamedTuple):
    """A run of whole batches, from the end of the block before up to the position `end`."""

    end: int
    next_offset: int
    max_timestamp_ms: int
    crc: int
    """The checksum of the object from its first byte to `end`."""


class SegmentIndex(msgspec.Struct, frozen=True):
    """A remote segment's index: all that readers and new replicas need to know about the segment."""

    stem: str
    """The objects' path without its ending. It shows if they were put in another's place."""
    base_offset: int
    next_offset: int
    blocks: bytes
    """The packed `Block`s, which take 112 KiB for a segment of 1 GiB."""
    aborted: list[AbortedTransaction]
    """The aborted transactions that overlap the segment, in the order of their markers.

    The markers may be in other segments.
    """
    epochs: list[tuple[int, int]]
    producers: bytes
    """The producer snapshot at `next_offset`."""

    @property
    def block_count(self) -> int:
        return len(self.blocks) // _BLOCK.size

    @property
    def size_bytes(self) -> int:
        return self.block(self.block_count - 1).end

    @property
    def max_timestamp_ms(self) -> int:
        return max(self.block(number).max_timestamp_ms for number in range(-1, self.block_count))

    @property
    def memory_bytes(self) -> int:
        """An estimate of what this index takes."""
        tuple_count = len(self.aborted) + len(self.epochs)
        return 1000 + len(self.blocks) + len(self.producers) + 220 * tuple_count

    def block(self, number: int) -> Block:
        """Number -1 is an empty block before the first."""
        if number < 0:
            return Block(0, self.base_offset, NO_TIMESTAMP, 0)
        return Block(*_BLOCK.unpack_from(self.blocks, number * _BLOCK.size))

    def blocks_between(self, start_offset: int, end_offset: int, max_bytes: int) -> range:
        """The numbers of the first blocks for `[start, end)`. The very first may exceed the limit."""
        first = self._number_of(start_offset)
        numbers = range(first, min(self._number_of(end_offset - 1) + 1, self.block_count))
        limit = self.block(first - 1).end + max_bytes
        return numbers[
            : max(1, bisect_right(numbers, limit, key=lambda number: self.block(number).end))
        ]

    def offset_for_time(self, timestamp_ms: int, start_offset: int) -> int | None:
        """Where to look, from `start_offset` on, for that timestamp or a later one."""
        for number in range(self._number_of(start_offset), self.block_count):
            if self.block(number).max_timestamp_ms >= timestamp_ms:
                return max(start_offset, self.block(number - 1).next_offset)
        return None

    def aborted_between(self, start_offset: int, end_offset: int) -> list[AbortedTransaction]:
        first = bisect_left(self.aborted, start_offset, key=attrgetter("last_offset"))
        return [abort for abort in self.aborted[first:] if abort.first_offset < end_offset]

    def _number_of(self, offset: int) -> int:
        return bisect_right(
            range(self.block_count), offset, key=lambda number: self.block(number).next_offset
        )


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
    blocks = _checked_blocks(file, size_bytes, base_offset=base_offset, end_offset=next_offset)
    packed = b"".join(_BLOCK.pack(*block) for block in blocks)
    index = SegmentIndex(stem, base_offset, next_offset, packed, [*aborted], [*epochs], producers)
    crc = index.block(index.block_count - 1).crc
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
    start = 0
    offset = base_offset
    crc = 0
    while start < size_bytes:
        data = file.pread(min(BLOCK_BYTES, size_bytes - start), start)
        if len(data) < (first_bytes := RecordBatchView(data).size_bytes) <= size_bytes - start:
            data = file.pread(first_bytes, start)
        size = 0
        max_timestamp_ms = NO_TIMESTAMP
        for count, batch in enumerate(iter_batches(data), 1):
            if count % TURN_BATCHES == 0:
                time.sleep(0)  # Gives up the GIL for long enough that the event loop gets it.
            batch.check_crc()
            if not offset <= batch.base_offset < batch.next_offset <= end_offset:
                raise CorruptBatchError(
                    f"offset {batch.base_offset} does not belong at position {start + size}"
                )
            size += batch.size_bytes
            offset = batch.next_offset
            max_timestamp_ms = max(max_timestamp_ms, batch.max_timestamp_ms)
        if not size:
            raise CorruptBatchError(f"the batch at position {start} is truncated")
        crc = crc32c(memoryview(data)[:size], crc)
        yield Block(start + size, offset, max_timestamp_ms, crc)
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


def read_blocks(
    store: ObjectStore, index: SegmentIndex, numbers: range
) -> list[tuple[int, memoryview]]:
    """Each block's next offset and checked bytes, with one request. Raises ObjectStoreError."""
    before = index.block(numbers.start - 1)
    last = index.block(numbers.stop - 1)
    path = index.stem + DATA
    start = before.end
    end = last.end
    try:
        data = memoryview(store.read_range(path, start, end - start) if numbers else b"")
    except FileNotFoundError:
        offsets = f"offsets {index.base_offset} to {index.next_offset - 1}"
        raise DamagedObjectError(store, path, f"is missing, with {offsets}") from None
    # Checksums run on from block to block, so one call checks all, with one wait for the GIL.
    is_whole = len(data) == end - start and crc32c(data, before.crc) == last.crc
    found = []
    for block in map(index.block, numbers):
        part = data[before.end - start : block.end - start]
        if not is_whole and (
            len(part) < block.end - before.end or crc32c(part, before.crc) != block.crc
        ):
            offsets = f"offsets {before.next_offset} to {block.next_offset - 1}"
            raise DamagedObjectError(store, path, f"is damaged at {offsets}")
        found.append((block.next_offset, part))
        before = block
    return found
