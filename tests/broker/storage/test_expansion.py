"""Compressed records expand a chunk at a time, in little memory, and no thread is left behind."""

from __future__ import annotations

import subprocess
import sys
import threading
from contextlib import closing
from itertools import islice

import pytest

from flowlog.broker.storage.record_reading import WIDE_WINDOW_CONTENT_MAX_BYTES, expanded
from flowlog.records.batch import Codec, CorruptBatchError, DecompressedTooLargeError
from flowlog.records.compression import compress

MIB = 1 << 20
DATA = b"".join(b"record %d " % number for number in range(100_000))

MEMORY = """
import resource
from itertools import repeat
from flowlog.broker.storage.record_reading import expanded
from flowlog.records.batch import Codec
from flowlog.records.compression import compress_chunks

def peak_mib():
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024

zeros = lambda: repeat(bytes(1 << 20), 150)
packed = {c: compress_chunks(c, zeros(), max_bytes=50 << 20) for c in Codec if c}
before = peak_mib()
for codec, data in packed.items():
    assert sum(map(len, expanded(codec, memoryview(data), max_bytes=1 << 30))) == 150 << 20
print(peak_mib() - before)
"""


@pytest.mark.parametrize("codec", Codec)
def test_chunks_add_up_to_what_was_compressed(codec: Codec) -> None:
    packed = memoryview(compress(codec, DATA))
    assert b"".join(expanded(codec, packed, max_bytes=len(DATA))) == DATA


@pytest.mark.parametrize("codec", [c for c in Codec if c])
def test_content_beyond_the_bound_and_damage_are_errors(codec: Codec) -> None:
    packed = memoryview(compress(codec, DATA))
    with pytest.raises(DecompressedTooLargeError):
        list(expanded(codec, packed, max_bytes=len(DATA) - 1))
    with pytest.raises(CorruptBatchError):
        list(expanded(codec, packed[:-9], max_bytes=len(DATA)))
    with pytest.raises(CorruptBatchError):
        list(expanded(codec, memoryview(b"no such codec"), max_bytes=MIB))


@pytest.mark.parametrize("codec", Codec)
def test_a_reader_that_has_enough_leaves_no_thread(codec: Codec) -> None:
    packed = memoryview(compress(codec, DATA))
    threads = set(threading.enumerate())
    for _ in range(20):
        with closing(expanded(codec, packed, max_bytes=len(DATA))) as chunks:
            assert b"".join(islice(chunks, 1)).startswith(b"record 0")
    assert set(threading.enumerate()) <= threads


def test_a_wide_window_is_taken_for_content_of_its_size_alone() -> None:
    """A zstd reader keeps a window of the content, as wide as the frame says: up to 128 MB."""
    packed = bytearray(compress(Codec.ZSTD, bytes(2 * WIDE_WINDOW_CONTENT_MAX_BYTES)))
    assert sum(map(len, expanded(Codec.ZSTD, memoryview(packed), max_bytes=1 << 30))) == 32 * MIB
    assert not packed[4] & 0x20, "a window of its own"
    packed[5] = 17 << 3  # 2^27
    with pytest.raises(DecompressedTooLargeError):
        list(expanded(Codec.ZSTD, memoryview(packed), max_bytes=1 << 30))


@pytest.mark.skipif(sys.platform != "linux", reason="the unit of ru_maxrss differs")
@pytest.mark.thorough
def test_150_mb_of_zeros_need_no_memory() -> None:
    """In a process of its own, whose greatest size so far the system knows."""
    run = subprocess.run([sys.executable, "-c", MEMORY], capture_output=True, text=True, check=True)
    assert int(run.stdout) < 16, "MiB more than before"


@pytest.mark.parametrize("codec", [Codec.GZIP, Codec.LZ4])
def test_a_second_gzip_member_or_lz4_frame_is_corrupt(codec: Codec) -> None:
    two = compress(codec, DATA) + compress(codec, b"more")
    with pytest.raises(CorruptBatchError, match="after the first"):
        list(expanded(codec, memoryview(two), max_bytes=2 * MIB))
