"""Kafka's default partitioner: murmur2 of the key's bytes, as Java clients and librdkafka's
`murmur2_random` do it, so that everybody finds a key in the same partition.

It also has CRC-32, librdkafka's default, for topics whose producers use that.

Source: `Utils.murmur2` in apache/kafka, clients.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final
from zlib import crc32

from flowlog.records.native import codec

KeyPartitioner = Callable[[bytes, int], int]
"""From a key and a partition count to the key's partition."""

_SEED: Final = 0x9747B28C
_M: Final = 0x5BD1E995
_MASK: Final = 0xFFFFFFFF


def murmur2(data: bytes) -> int:
    """The 32-bit hash, unsigned."""
    length = len(data)
    value = (_SEED ^ length) & _MASK
    whole = length & ~3
    for at in range(0, whole, 4):
        k = int.from_bytes(data[at : at + 4], "little") * _M & _MASK
        k ^= k >> 24
        value = (value * _M & _MASK) ^ (k * _M & _MASK)
    if length > whole:
        value = (value ^ int.from_bytes(data[whole:], "little")) * _M & _MASK
    value ^= value >> 13
    value = value * _M & _MASK
    return value ^ value >> 15


_hash: Final[Callable[[bytes], int]] = getattr(codec, "murmur2", murmur2)


def partition_of(key: bytes, partition_count: int) -> int:
    """The partition of a key."""
    return (_hash(bytes(key)) & 0x7FFFFFFF) % partition_count


def partition_by_crc32(key: bytes, partition_count: int) -> int:
    """The partition that librdkafka gives a key by default."""
    return crc32(key) % partition_count


def partitions_by(place: KeyPartitioner, keys: Iterable[bytes], partition_count: int) -> list[int]:
    """The partitions of many keys."""
    if place is partition_of:
        return [(value & 0x7FFFFFFF) % partition_count for value in map(_hash, keys)]
    return [place(key, partition_count) for key in keys]


PARTITIONERS: Final = (partition_of, partition_by_crc32)
"""What producers use unless they are told otherwise."""
