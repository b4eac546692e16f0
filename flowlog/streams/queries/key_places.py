"""Finds the partitions in which a table query must look for a key.

For a table whose topic is not repartitioned, it infers which partitioner placed the keys.

Java clients and flowlog partition by murmur2, librdkafka defaults to CRC-32, and a program may use
a custom partitioner. The stored keys show which one was used.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from flowlog.streams.partitioner import PARTITIONERS, partition_of

SAMPLE: Final = 20
"""The number of keys that must match a partitioner to rule out chance."""


class KeyPlaces:
    """The partitions of one table in which a key may be."""

    def __init__(self, partition_count: int, *, is_own: bool = False) -> None:
        """`is_own`: the app partitioned the keys itself, in an internal topic."""
        self.partition_count = partition_count
        self._partitioners = [partition_of] if is_own else list(PARTITIONERS)
        self._is_known = is_own or partition_count == 1

    def learn(self, stored: Callable[[], Iterable[tuple[int, bytes]]]) -> None:
        """Infer the partitioner from stored (partition, key) pairs, unless already known."""
        if self._is_known:
            return
        seen = set()
        for partition, key in stored():
            seen.add(key)
            self._partitioners = [
                place
                for place in self._partitioners
                if place(key, self.partition_count) == partition
            ]
        self._is_known = len(seen) >= SAMPLE or not self._partitioners

    def find(self, key: bytes) -> list[int]:
        """The likeliest partition first; all of them until it is known how keys are placed."""
        if self._is_known and len(self._partitioners) == 1:
            return [self._partitioners[0](key, self.partition_count)]
        likely = [place(key, self.partition_count) for place in self._partitioners]
        others = () if self._is_known and likely else range(self.partition_count)
        return list(dict.fromkeys([*likely, *others]))
