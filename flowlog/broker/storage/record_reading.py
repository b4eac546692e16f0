"""Decoding records for validation or timestamp lookup: small batches inline, others in a thread.

To *conform* a client's batch is to validate its records, and give it their largest timestamp and the
topic's compression.

Records are decoded where `records.validation` requires it, for a timestamp lookup, and when a client
fetches an offset twice: librdkafka silently refetches a batch that it cannot decode. Decoding fails
beyond `LogConfig.max_decompressed_bytes`, or earlier with a zstd window above `WINDOW_MAX_BYTES`.

Python runs one thread at a time, so a thread that reads records slows the event loop down; it does
not stop it. `StorageEnvironment.record_threads` says how many may do so together.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from anyio import to_thread
from kio.schema.errors import ErrorCode

from flowlog.base.lazy import LazyModule
from flowlog.broker.storage.files.environment import StorageEnvironment
from flowlog.errors import KafkaError
from flowlog.records import compression, native
from flowlog.records.batch import (
    CODEC_MASK,
    NO_TIMESTAMP,
    Buffer,
    Codec,
    CorruptBatchError,
    DecompressedTooLargeError,
    RecordBatchView,
)
from flowlog.records.compression import decompress
from flowlog.records.record_scan import scan_records, timestamp_of
from flowlog.records.rewriting import conform, with_largest_timestamp, with_topic_codec
from flowlog.records.validation import TIMESTAMP_MAX, check_natively

from .log_config import LogConfig

if TYPE_CHECKING:
    import cramjam
else:
    cramjam = LazyModule("cramjam")

CHUNK_BYTES: Final = 64 * 1024
WINDOW_MAX_BYTES: Final = 8 * 1024 * 1024
"""The zstd window that RFC 8878 asks every decoder to support, enough for levels up to 19."""
WIDE_WINDOW_CONTENT_MAX_BYTES: Final = 16 * 1024 * 1024
"""The decompressed size limit for wider windows; a window fills only as content is decoded."""

Chunks = Generator[bytes]

_ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"


def expanded(codec: Codec, data: memoryview, *, max_bytes: int) -> Chunks:
    """Decompress `data` in chunks. Close the generator: a writer thread waits on its reader.

    Raises:
        DecompressedTooLargeError: the content is larger than `max_bytes`.
        CorruptBatchError: `data` is not of that codec, or damaged.
        OSError: no descriptors are left.
    """
    if codec is Codec.NONE:
        for start in range(0, len(data), CHUNK_BYTES):
            yield bytes(data[start : start + CHUNK_BYTES])
    elif codec is Codec.SNAPPY:
        yield from compression.decompress_snappy_chunks(data, max_bytes=max_bytes)
    elif codec is Codec.GZIP:
        yield from compression.decompress_gzip_chunks(data, max_bytes=max_bytes)
    else:
        if codec is Codec.LZ4:
            compression.check_single_lz4_frame(data)
        if codec is Codec.ZSTD and _widest_window(bytes(data)) > WINDOW_MAX_BYTES:
            max_bytes = min(max_bytes, WIDE_WINDOW_CONTENT_MAX_BYTES)
        yield from _through_pipe(codec, data, max_bytes)


def _through_pipe(codec: Codec, data: memoryview, max_bytes: int) -> Iterator[bytes]:
    errors: list[Exception] = []
    reading, pipe = _open_pipe()
    writer = threading.Thread(target=_write_expanded, args=(codec, data, pipe, errors), daemon=True)
    del pipe  # Once the writer has dropped it too, reading comes to its end.
    size_bytes = 0
    try:
        writer.start()
        while chunk := os.read(reading, CHUNK_BYTES):
            size_bytes += len(chunk)
            if size_bytes > max_bytes:
                raise DecompressedTooLargeError(codec.name.lower(), max_bytes=max_bytes)
            yield chunk
    finally:
        os.close(reading)  # The writer ends at its next write.
        if writer.ident is not None:
            writer.join()
    if errors:
        raise errors.pop()  # Popped, to avoid a traceback cycle that keeps the data alive.


def _open_pipe() -> tuple[int, cramjam.File]:
    """The end to read from, as a descriptor, and the end that cramjam writes to."""
    reading, writing = os.pipe()
    try:
        pipe = cramjam.File(f"/dev/fd/{writing}", read=False, write=True, truncate=False)
    except BaseException:
        os.close(reading)
        raise
    finally:
        os.close(writing)
    return reading, pipe


def _write_expanded(
    codec: Codec, data: memoryview, pipe: cramjam.File, errors: list[Exception]
) -> None:
    # The reader may close the pipe early, and SIGPIPE kills a process that does not ignore it.
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGPIPE})
    try:
        getattr(cramjam, codec.name.lower()).decompress_into(data, pipe)
    except cramjam.DecompressionError as error:
        errors.append(CorruptBatchError(f"{codec.name.lower()}: {error}"))


def _widest_window(data: bytes) -> int:
    """The largest window size of the zstd frames in `data`, in bytes.

    Frames are found by their magic number. One that only looks like a frame does no harm.
    Source: RFC 8878, 3.1.1.1.
    """
    widest = 0
    position = data.find(_ZSTD_MAGIC)
    while position >= 0:
        descriptor, *rest = data[position + 4 : position + 18].ljust(14, b"\0")
        if descriptor & 0x20:  # A single segment: the window is the whole content.
            start = (0, 1, 2, 4)[descriptor & 3]
            size = (1, 2, 4, 8)[descriptor >> 6]
            window = int.from_bytes(bytes(rest[start : start + size]), "little")
        else:
            base = 1 << (10 + (rest[0] >> 3))
            window = base + (base >> 3) * (rest[0] & 7)
        widest = max(widest, window)
        position = data.find(_ZSTD_MAGIC, position + 4)
    return widest


RECORDS_HERE_MAX: Final = 1000
BYTES_HERE_MAX: Final = 64 * 1024
"""Decompressed size. Both bounds correspond to about a millisecond."""
NATIVE_HERE_MAX: Final = (0, 256 * 1024, 1 << 20, 1 << 20, 1 << 20)
"""By compression, the decompressed size that the native codec checks in about that time."""
NATIVE_BYTES_MAX: Final = 4 * 1024 * 1024
"""What a thread expands at once for the native codec. Larger batches are scanned in chunks."""


class NeedsThreadError(Exception):
    """The error raised when the records of `batch` take too long to read on the event loop.

    Nothing was done.
    """

    def __init__(self, batch: RecordBatchView) -> None:
        super().__init__(f"{batch.record_count} records in {batch.size_bytes} bytes")
        self.batch = batch


class TimestampOffset(NamedTuple):
    """A record found by time: where it is, its timestamp, and the leader epoch of its batch."""

    offset: int
    timestamp_ms: int
    leader_epoch: int


async def in_thread[T](work: Callable[[], T], environment: StorageEnvironment) -> T:
    """Run `work` in one of the threads that read records.

    An error comes back in a list that is then emptied. As the thread's result or exception it would be
    in a reference cycle, and keep the client's bytes until the garbage collector runs, which is rare.
    """
    errors: list[Exception] = []
    results = await to_thread.run_sync(_caught, work, errors, limiter=environment.record_threads)
    if errors:
        raise errors.pop()
    return results[0]


def _caught[T](work: Callable[[], T], errors: list[Exception]) -> list[T]:
    """The result alone, or nothing if an error was added to `errors`."""
    try:
        return [work()]
    except Exception as error:
        errors.append(error)
        return []


def conform_inline(batch: RecordBatchView, config: LogConfig, now_ms: int) -> RecordBatchView:
    """`rewriting.conform` for a small batch.

    Raises:
        NeedsThreadError: the batch is not small, or the topic's compression level is slow.
        KafkaError: as `rewriting.conform`.
    """
    if native.codec is not None and (config.codec is None or config.codec is batch.codec):
        max_bytes = NATIVE_HERE_MAX[batch.attributes & CODEC_MASK]
        if checked := _checked_natively(batch, config, now_ms, max_bytes):
            return checked[0]
    if config.compresses_slowly and batch.codec is not config.codec:
        raise NeedsThreadError(batch)
    try:
        records = _records_inline(batch, config.max_decompressed_bytes)
    except CorruptBatchError as error:
        raise KafkaError(ErrorCode.invalid_record, f"unreadable records: {error}") from None
    except DecompressedTooLargeError as error:
        raise KafkaError(ErrorCode.message_too_large, str(error)) from None
    return conform(batch, config.record_rules, lambda: (records,), now_ms=now_ms)


def _checked_natively(
    batch: RecordBatchView, config: LogConfig, now_ms: int, max_bytes: int
) -> tuple[RecordBatchView, Buffer] | None:
    """The batch with its true largest timestamp, and its uncompressed records.

    None if they are not valid, or expand to more than `max_bytes`.
    """
    body: Buffer
    body = blob = batch.records_blob
    if batch.attributes & CODEC_MASK:
        max_bytes = min(max_bytes, config.max_decompressed_bytes)
        if len(body) > max_bytes:
            return None
        try:
            body = decompress(batch.codec, blob, max_bytes=max_bytes)
        except CorruptBatchError, DecompressedTooLargeError:
            return None
    largest_ms = check_natively(batch, config.record_rules, body, now_ms)
    if largest_ms is None:
        return None
    if largest_ms != batch.max_timestamp_ms:  # Most clients' batches are spared the call.
        batch = with_largest_timestamp(batch, config.record_rules, largest_ms)
    return batch, body


def conform_in_thread(batches: Buffer, config: LogConfig, now_ms: int) -> Buffer:
    """`rewriting.conform` for a batch of any size, in little memory. Blocking."""
    batch = RecordBatchView(batches)
    if native.codec is not None and (
        checked := _checked_natively(batch, config, now_ms, NATIVE_BYTES_MAX)
    ):
        batch, body = checked
        return with_topic_codec(batch, config.record_rules, lambda: (body,)).buffer
    with ExitStack() as opened:

        def expand() -> Iterator[Buffer]:
            chunks = expanded(
                batch.codec, batch.records_blob, max_bytes=config.max_decompressed_bytes
            )
            return opened.enter_context(closing(chunks))

        return conform(batch, config.record_rules, expand, now_ms=now_ms).buffer


def find_inline(
    batch: RecordBatchView,
    timestamp_ms: int | None,
    start_offset: int,
    *,
    max_decompressed_bytes: int,
) -> TimestampOffset | None:
    """The batch's first record from `start_offset` on with a timestamp >= `timestamp_ms`.

    If `timestamp_ms` is None, the one with the largest timestamp.

    Raises:
        NeedsThreadError: the batch is not small.
        CorruptBatchError, DecompressedTooLargeError: its records cannot be read.
    """
    records = _records_inline(batch, max_decompressed_bytes)
    return _find(batch, (records,), timestamp_ms, start_offset)


def find_in_thread(
    batch: RecordBatchView,
    timestamp_ms: int | None,
    start_offset: int,
    *,
    max_decompressed_bytes: int,
) -> TimestampOffset | None:
    """`find_inline` for a batch of any size, in little memory. Blocking."""
    chunks = expanded(batch.codec, batch.records_blob, max_bytes=max_decompressed_bytes)
    with closing(chunks):
        return _find(batch, chunks, timestamp_ms, start_offset)


def check_in_thread(batches: Buffer, *, max_decompressed_bytes: int) -> None:
    """Decode the first batch's records, up to the decompression limit. Blocking.

    Raises:
        CorruptBatchError: they are unreadable; the message says how to get past them.
    """
    batch = RecordBatchView(batches)
    chunks = expanded(batch.codec, batch.records_blob, max_bytes=max_decompressed_bytes)
    try:
        with closing(chunks), suppress(DecompressedTooLargeError):
            for _ in scan_records(chunks, batch.record_count):
                pass
    except CorruptBatchError as error:
        raise CorruptBatchError(
            f"the records at offsets {batch.base_offset} to {batch.last_offset} are unreadable"
            f" ({error}); consumers can resume at {batch.next_offset}"
        ) from None


def _find(
    batch: RecordBatchView, chunks: Iterable[Buffer], timestamp_ms: int | None, start_offset: int
) -> TimestampOffset | None:
    latest = None
    latest_ms = NO_TIMESTAMP
    try:
        for timestamp_delta, offset_delta, _ in scan_records(chunks, batch.record_count):
            if not 0 <= offset_delta <= batch.last_offset_delta:
                raise CorruptBatchError(f"offset delta {offset_delta} lies outside its batch")
            found_ms = timestamp_of(batch, timestamp_delta)
            offset = batch.base_offset + offset_delta
            wanted_ms = latest_ms + 1 if timestamp_ms is None else timestamp_ms
            if found_ms >= wanted_ms and offset >= start_offset:
                latest_ms = min(found_ms, TIMESTAMP_MAX)
                latest = TimestampOffset(offset, latest_ms, batch.leader_epoch)
                if timestamp_ms is not None:
                    break
    except CorruptBatchError as error:
        raise CorruptBatchError(f"the batch at offset {batch.base_offset}: {error}") from None
    return latest


def _records_inline(batch: RecordBatchView, max_bytes: int) -> Buffer:
    if batch.record_count > RECORDS_HERE_MAX or batch.size_bytes > BYTES_HERE_MAX:
        raise NeedsThreadError(batch)
    try:
        return decompress(batch.codec, batch.records_blob, max_bytes=min(max_bytes, BYTES_HERE_MAX))
    except DecompressedTooLargeError:
        if max_bytes <= BYTES_HERE_MAX:
            raise
        raise NeedsThreadError(batch) from None
