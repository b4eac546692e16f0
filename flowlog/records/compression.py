"""Compress and decompress a batch's records, with a limit on the output size.

We size the output buffers, so neither a length field nor a bomb (5 KB of zstd can hold 150 MB of
zeros) can allocate more than `max_bytes`. The codec and its framing are what
Kafka's clients exchange: one gzip member, snappy in the framing of the xerial library (or bare, as
some clients send it), one LZ4 frame of independent blocks, zstd frames. A second gzip member or LZ4
frame counts as corrupt: librdkafka silently skips the former, and stalls at the latter.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Iterator
from struct import Struct
from typing import TYPE_CHECKING, Final

from flowlog.lazy import LazyModule

from .batch import Buffer, Codec, CorruptBatchError, DecompressedTooLargeError

if TYPE_CHECKING:
    import cramjam
else:
    cramjam = LazyModule("cramjam")

# Magic 184D2204; flags: version 1, independent blocks; block size code 4; checksum of the two.
LZ4_HEADER: Final = bytes.fromhex("04224d18604082")
LZ4_BLOCK_BYTES: Final = 64 * 1024
STORED_BIT: Final = 1 << 31
LZ4_END_MARK: Final = bytes(4)


def compress_lz4(data: Buffer) -> bytes:
    view = memoryview(data)
    blocks = (view[at : at + LZ4_BLOCK_BYTES] for at in range(0, len(view), LZ4_BLOCK_BYTES))
    return b"".join((LZ4_HEADER, *map(compress_lz4_block, blocks), LZ4_END_MARK))


def compress_lz4_block(block: bytes | memoryview) -> bytes:
    """One block of the frame, at most `BLOCK_BYTES` of data."""
    packed = bytes(cramjam.lz4.compress_block(block, store_size=False))
    if len(packed) < len(block):
        return len(packed).to_bytes(4, "little") + packed
    return (len(block) | STORED_BIT).to_bytes(4, "little") + bytes(block)


def check_single_lz4_frame(data: memoryview) -> None:
    """Raise CorruptBatchError unless `data` is exactly one frame. Reads only the block sizes."""
    if len(data) < len(LZ4_HEADER) or data[:4] != LZ4_HEADER[:4]:
        raise CorruptBatchError("lz4: no frame header")
    flags = data[4]
    content_size, dictionary_id = 8 * bool(flags & 0x08), 4 * bool(flags & 0x01)
    block_checksum, content_checksum = 4 * bool(flags & 0x10), 4 * bool(flags & 0x04)
    position = len(LZ4_HEADER) + content_size + dictionary_id
    while size := int.from_bytes(data[position : position + 4], "little"):
        position += 4 + (size & ~STORED_BIT) + block_checksum
    end = position + len(LZ4_END_MARK) + content_checksum
    if end > len(data):
        raise CorruptBatchError("lz4: the frame is cut short")
    if end < len(data):
        raise CorruptBatchError("lz4: bytes after the first frame")


GZIP_CHUNK_BYTES: Final = 64 * 1024


def decompress_gzip_chunks(data: memoryview, *, max_bytes: int) -> Iterator[bytes]:
    """As `decompress`, in chunks. Unlike cramjam, zlib reports where the first member ends."""
    member = zlib.decompressobj(16 + zlib.MAX_WBITS)
    position = size_bytes = 0
    while not member.eof:
        piece = data[position : position + GZIP_CHUNK_BYTES]
        try:
            chunk = member.decompress(piece, GZIP_CHUNK_BYTES)
        except zlib.error as error:
            raise CorruptBatchError(f"gzip: {error}") from None
        if not (piece or chunk):
            raise CorruptBatchError("gzip: the member is cut short")
        position += len(piece) - len(member.unused_data or member.unconsumed_tail)
        size_bytes += len(chunk)
        if size_bytes > max_bytes:
            raise DecompressedTooLargeError("gzip", max_bytes=max_bytes)
        if chunk:
            yield chunk
    if position < len(data):
        raise CorruptBatchError("gzip: bytes after the first member")


SNAPPY_MAGIC: Final = b"\x82SNAPPY\x00"
SNAPPY_HEADER: Final = SNAPPY_MAGIC + bytes((0, 0, 0, 1, 0, 0, 0, 1))
SNAPPY_BLOCK_BYTES: Final = 32 * 1024
LENGTH: Final = Struct(">i")
EXPANSION_MAX: Final = 22
"""Snappy's maximum expansion ratio: its densest element encodes 64 bytes in 3."""


def compress_snappy(data: Buffer) -> bytes:
    view = memoryview(data)
    blocks = (view[at : at + SNAPPY_BLOCK_BYTES] for at in range(0, len(view), SNAPPY_BLOCK_BYTES))
    return b"".join((SNAPPY_HEADER, *map(compress_snappy_block, blocks)))


def compress_snappy_block(block: bytes | memoryview) -> bytes:
    """One block with its length, at most `BLOCK_BYTES` of data."""
    packed = bytes(cramjam.snappy.compress_raw(block))
    return LENGTH.pack(len(packed)) + packed


def decompress_snappy(data: memoryview, *, max_bytes: int) -> bytes:
    """Expand framed or raw snappy; same errors as `compression.decompress`."""
    return b"".join(decompress_snappy_blocks(data, max_bytes=max_bytes))


def decompress_snappy_blocks(data: memoryview, *, max_bytes: int) -> Iterator[bytearray]:
    """As `decompress`, block by block; data without framing is one block."""
    if bytes(data[: len(SNAPPY_MAGIC)]) != SNAPPY_MAGIC:
        yield _expand_block(data, max_bytes, max_bytes)
        return
    room = max_bytes
    for block in _framed_blocks(data):
        expanded = _expand_block(block, room, max_bytes)
        yield expanded
        room -= len(expanded)


def check_snappy_start(data: memoryview, *, size_min: int) -> None:
    """Check only the start of snappy data: a plausible uncompressed size, then a literal.

    `size_min` is the minimum total uncompressed size. Raises CorruptBatchError for most invalid
    input; only `decompress` detects the rest.
    """
    if bytes(data[: len(SNAPPY_MAGIC)]) == SNAPPY_MAGIC:
        block = next(_framed_blocks(data), None)
        if block is None:
            raise CorruptBatchError("snappy: no block")
        size_min = 1
    else:
        block = data
    size = _size_of(block)
    literal = max(1, (size.bit_length() + 6) // 7)
    if size < size_min or literal >= len(block) or block[literal] & 3:
        raise CorruptBatchError("snappy: invalid first block")


def _framed_blocks(data: memoryview) -> Iterator[memoryview]:
    position = len(SNAPPY_HEADER)
    while position < len(data):
        if len(data) - position < LENGTH.size:
            raise CorruptBatchError("snappy: block length is cut short")
        (length,) = LENGTH.unpack_from(data, position)
        position += LENGTH.size
        if not 0 < length <= len(data) - position:
            raise CorruptBatchError(f"snappy: block length {length} does not fit")
        yield data[position : position + length]
        position += length


def _size_of(block: memoryview) -> int:
    """A raw block's declared uncompressed size, checked for plausibility."""
    try:
        size = cramjam.snappy.decompress_raw_len(block)
    except cramjam.DecompressionError as error:
        raise CorruptBatchError(f"snappy: {error}") from None
    if size > EXPANSION_MAX * len(block):
        raise CorruptBatchError(f"snappy: {len(block)} bytes cannot expand to {size}")
    return size


def _expand_block(block: memoryview, room: int, max_bytes: int) -> bytearray:
    """Decompress one raw block, after checking its declared size against `room`."""
    size = _size_of(block)
    if size > room:
        raise DecompressedTooLargeError("snappy", max_bytes=max_bytes)
    output = bytearray(size)
    try:
        written = cramjam.snappy.decompress_raw_into(block, output)
    except cramjam.DecompressionError as error:
        raise CorruptBatchError(f"snappy: {error}") from None
    if written != size:
        raise CorruptBatchError("snappy: block is shorter than it says")
    return output


FIRST_GUESS_MIN_BYTES: Final = 64 * 1024
GROWTH_FACTOR: Final = 4
FLUSHED_BYTES: Final = 1024 * 1024
"""The compressor is flushed after this much input, so that the output size is known."""


def compress(codec: Codec, data: Buffer) -> bytes:
    """Compress `data` at the codec's usual level."""
    match codec:
        case Codec.NONE:
            return bytes(data)
        case Codec.GZIP:
            return bytes(cramjam.gzip.compress(data))
        case Codec.SNAPPY:
            return compress_snappy(data)
        case Codec.LZ4:
            return compress_lz4(data)
        case Codec.ZSTD:
            return bytes(cramjam.zstd.compress(data))


def compress_chunks(codec: Codec, chunks: Iterable[Buffer], *, max_bytes: int) -> bytes:
    """Like `compress`, for chunked input; only the compressed output is kept in memory.

    Raises:
        DecompressedTooLargeError: the output would exceed `max_bytes`.
    """
    parts, size_bytes = [], 0
    for part in _compressed(codec, chunks):
        size_bytes += len(part)
        if size_bytes > max_bytes:
            raise DecompressedTooLargeError(codec.name.lower(), max_bytes=max_bytes)
        parts.append(part)
    return b"".join(parts)


def _compressed(codec: Codec, chunks: Iterable[Buffer]) -> Iterator[Buffer]:
    match codec:
        case Codec.NONE:
            yield from chunks
        case Codec.SNAPPY:
            yield SNAPPY_HEADER
            yield from map(compress_snappy_block, _blocks(chunks, SNAPPY_BLOCK_BYTES))
        case Codec.LZ4:
            yield LZ4_HEADER
            yield from map(compress_lz4_block, _blocks(chunks, LZ4_BLOCK_BYTES))
            yield LZ4_END_MARK
        case Codec.GZIP | Codec.ZSTD:
            stream = cramjam.gzip if codec is Codec.GZIP else cramjam.zstd
            compressor = stream.Compressor()
            for block in _blocks(chunks, FLUSHED_BYTES):
                compressor.compress(block)
                yield bytes(compressor.flush())
            yield bytes(compressor.finish())


def _blocks(chunks: Iterable[Buffer], size_bytes: int) -> Iterator[bytes]:
    """The same bytes in blocks of one size; the last may be shorter."""
    rest = b""
    for chunk in chunks:
        rest += chunk
        whole = len(rest) - len(rest) % size_bytes
        for start in range(0, whole, size_bytes):
            yield rest[start : start + size_bytes]
        rest = rest[whole:]
    if rest:
        yield rest


def decompress(codec: Codec, data: memoryview, *, max_bytes: int) -> bytes | memoryview:
    """Decompress `data`; the output never exceeds `max_bytes`.

    Raises:
        DecompressedTooLargeError: the content is larger than `max_bytes`.
        CorruptBatchError: `data` is not of that codec, or damaged.
    """
    match codec:
        case Codec.NONE:
            return data
        case Codec.SNAPPY:
            return decompress_snappy(data, max_bytes=max_bytes)
        case Codec.GZIP:
            return b"".join(decompress_gzip_chunks(data, max_bytes=max_bytes))
        case Codec.LZ4:
            check_single_lz4_frame(data)
            return _expand(codec, cramjam.lz4.decompress_into, data, max_bytes)
        case Codec.ZSTD:
            return _expand(codec, cramjam.zstd.decompress_into, data, max_bytes)


def _expand(
    codec: Codec,
    decompress_into: Callable[[memoryview, bytearray], int],
    data: memoryview,
    max_bytes: int,
) -> memoryview:
    """Try with a small output and grow: the sizes that frames claim for themselves are not used."""
    capacity = min(max_bytes, max(FIRST_GUESS_MIN_BYTES, GROWTH_FACTOR * len(data)))
    while True:
        output = bytearray(capacity)
        try:
            size = decompress_into(data, output)
        except cramjam.DecompressionError as error:
            if "write whole buffer" not in str(error):  # Rust's words for "the output is full".
                raise CorruptBatchError(f"{codec.name.lower()}: {error}") from None
        else:
            return memoryview(output)[:size]
        if capacity >= max_bytes:
            raise DecompressedTooLargeError(codec.name.lower(), max_bytes=max_bytes)
        capacity = min(max_bytes, capacity * GROWTH_FACTOR)
