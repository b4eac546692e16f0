"""Compress and decompress a batch's records, with a limit on the output size.

We size the output buffers, so neither a length field nor a bomb (5 KB of zstd can hold 150 MB of
zeros) can allocate more than `max_bytes`. The codec and its framing are what
Kafka's clients exchange: one gzip member, snappy in the framing of the xerial library (or bare, as
some clients send it), one LZ4 frame of independent blocks, zstd frames. A second gzip member or LZ4
frame counts as corrupt: librdkafka silently skips the former, and stalls at the latter.
"""

from __future__ import annotations

import mmap
import zlib
from collections import deque
from collections.abc import Iterable, Iterator
from functools import partial
from io import BytesIO
from struct import Struct
from typing import TYPE_CHECKING, Final, Literal

from flowlog.base.lazy import LazyModule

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


def compress_lz4_block(block: bytes | memoryview, level: int | None = None) -> bytes:
    """One block of the frame, at most `LZ4_BLOCK_BYTES` of data."""
    mode: Literal["default", "high_compression"] = (
        "default" if level is None else "high_compression"
    )
    packed = bytes(
        cramjam.lz4.compress_block(block, mode=mode, compression=level, store_size=False)
    )
    if len(packed) < len(block):
        return len(packed).to_bytes(4, "little") + packed
    return (len(block) | STORED_BIT).to_bytes(4, "little") + bytes(block)


def check_single_lz4_frame(data: memoryview) -> None:
    """Raise CorruptBatchError unless `data` is exactly one frame. Reads only the block sizes."""
    if len(data) < len(LZ4_HEADER) or data[:4] != LZ4_HEADER[:4]:
        raise CorruptBatchError("lz4: no frame header")
    flags = data[4]
    content_size = 8 * bool(flags & 0x08)
    dictionary_id = 4 * bool(flags & 0x01)
    block_checksum = 4 * bool(flags & 0x10)
    content_checksum = 4 * bool(flags & 0x04)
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
SNAPPY_LARGE_BYTES: Final = 1024 * 1024
SNAPPY_CHUNK_BYTES: Final = 64 * 1024
"""A multiple of every page size."""
LENGTH: Final = Struct(">i")
EXPANSION_MAX: Final = 22
"""Snappy's maximum expansion ratio: its densest element encodes 64 bytes in 3."""


def compress_snappy(data: Buffer) -> bytes:
    view = memoryview(data)
    blocks = (view[at : at + SNAPPY_BLOCK_BYTES] for at in range(0, len(view), SNAPPY_BLOCK_BYTES))
    return b"".join((SNAPPY_HEADER, *map(compress_snappy_block, blocks)))


def compress_snappy_block(block: bytes | memoryview) -> bytes:
    """One block with its length, at most `SNAPPY_BLOCK_BYTES` of data."""
    packed = bytes(cramjam.snappy.compress_raw(block))
    return LENGTH.pack(len(packed)) + packed


def decompress_snappy_chunks(data: memoryview, *, max_bytes: int) -> Iterator[bytes]:
    """As `decompress`, in chunks. Data without framing is one block, of any size."""
    is_framed = bytes(data[: len(SNAPPY_MAGIC)]) == SNAPPY_MAGIC
    room = max_bytes
    for block in _framed_blocks(data) if is_framed else (data,):
        size = _size_of(block)
        if size > room:
            raise DecompressedTooLargeError("snappy", max_bytes=max_bytes)
        room -= size
        if size > SNAPPY_LARGE_BYTES:
            yield from _expand_large_block(block, size)
        else:
            output = bytearray(size)
            _expand_block(block, output)
            yield bytes(output)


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


def _expand_large_block(block: memoryview, size: int) -> Iterator[bytes]:
    """A block expands only as a whole. Each chunk's pages are freed as the chunk is handed out."""
    with mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE) as output:
        _expand_block(block, output)
        for start in range(0, size, SNAPPY_CHUNK_BYTES):
            chunk = output[start : start + SNAPPY_CHUNK_BYTES]
            output.madvise(mmap.MADV_DONTNEED, start, len(chunk))
            yield chunk


def _expand_block(block: memoryview, output: bytearray | mmap.mmap) -> None:
    """Decompress one raw block into `output`, which has the block's declared size."""
    try:
        written = cramjam.snappy.decompress_raw_into(block, output)
    except cramjam.DecompressionError as error:
        raise CorruptBatchError(f"snappy: {error}") from None
    if written != len(output):
        raise CorruptBatchError("snappy: block is shorter than it says")


SCRATCH_BYTES: Final = 4 * 1024 * 1024
_scratches: Final[deque[memoryview]] = deque(maxlen=2)
"""Output buffers that no thread is using. Only the pages that were written take memory."""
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


def compress_chunks(
    codec: Codec,
    chunks: Iterable[Buffer],
    *,
    max_bytes: int,
    level: int | None = None,
    prefix: Buffer = b"",
) -> bytearray:
    """Like `compress`, for chunked input; only `prefix` and the output after it are kept in memory.

    Raises:
        DecompressedTooLargeError: the two together would exceed `max_bytes`.
    """
    output = bytearray(prefix)
    for part in _compressed(codec, chunks, level):
        if len(output) + len(part) > max_bytes:
            raise DecompressedTooLargeError(codec.name.lower(), max_bytes=max_bytes)
        output += part
    return output


def _compressed(codec: Codec, chunks: Iterable[Buffer], level: int | None) -> Iterator[Buffer]:
    match codec:
        case Codec.NONE:
            yield from chunks
        case Codec.SNAPPY:
            yield SNAPPY_HEADER
            yield from map(compress_snappy_block, _blocks(chunks, SNAPPY_BLOCK_BYTES))
        case Codec.LZ4:
            yield LZ4_HEADER
            yield from map(
                partial(compress_lz4_block, level=level), _blocks(chunks, LZ4_BLOCK_BYTES)
            )
            yield LZ4_END_MARK
        case Codec.GZIP | Codec.ZSTD:
            stream = cramjam.gzip if codec is Codec.GZIP else cramjam.zstd
            compressor = stream.Compressor(level)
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
            return _joined(decompress_snappy_chunks(data, max_bytes=max_bytes))
        case Codec.GZIP:
            return _joined(decompress_gzip_chunks(data, max_bytes=max_bytes))
        case Codec.LZ4:
            check_single_lz4_frame(data)
            return _expand(codec, data, max_bytes)
        case Codec.ZSTD:
            return _expand(codec, data, max_bytes)


def _joined(chunks: Iterable[bytes]) -> bytes:
    """Join the chunks. Unlike `bytes.join`, this does not keep them beside the result."""
    output = BytesIO()
    output.writelines(chunks)
    return output.getvalue()


def _expand(codec: Codec, data: memoryview, max_bytes: int) -> bytes | memoryview:
    """Try a reused buffer, then growing ones: the sizes that frames claim are not used."""
    try:
        scratch = _scratches.pop()
    except IndexError:
        scratch = memoryview(mmap.mmap(-1, SCRATCH_BYTES, flags=mmap.MAP_PRIVATE))
    try:
        if (content := _expand_into(codec, data, scratch[:max_bytes])) is not None:
            return content.tobytes()
    finally:
        _scratches.append(scratch)
    capacity = SCRATCH_BYTES
    while capacity < max_bytes:
        capacity = min(max_bytes, GROWTH_FACTOR * max(capacity, len(data)))
        if (content := _expand_into(codec, data, memoryview(bytearray(capacity)))) is not None:
            return content
    raise DecompressedTooLargeError(codec.name.lower(), max_bytes=max_bytes)


def _expand_into(codec: Codec, data: memoryview, output: memoryview) -> memoryview | None:
    """The part of `output` that was filled; None if the content does not fit."""
    library = cramjam.lz4 if codec is Codec.LZ4 else cramjam.zstd
    try:
        return output[: library.decompress_into(data, output)]
    except cramjam.DecompressionError as error:
        if "write whole buffer" in str(error):  # Rust's words for "the output is full".
            return None
        raise CorruptBatchError(f"{codec.name.lower()}: {error}") from None
