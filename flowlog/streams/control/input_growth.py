"""Finds out whether a topic had fewer partitions when its oldest records were written.

Brokers do not record that, so it compares the keys of these records with the usual partitioners.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass
from math import lcm
from typing import Final

from flowlog.client.bounded import BoundedReader, skip_deleted, stable_ranges
from flowlog.client.offsets import OffsetRange
from flowlog.streams.partitioner import PARTITIONERS, KeyPartitioner
from flowlog.streams.ports import Admin

from .offset_checks import deletes_kept_ms

SAMPLE_RECORDS: Final = 64
"""Of each partition."""
SAMPLE_PARTITIONS: Final = 16
CHANCE_MAX: Final = 1e-3
"""Keys that producers have placed in another way look like a growth less often than this."""


@dataclass(frozen=True, slots=True)
class InputGrowth:
    """`may_lack_deletes`: compaction may have removed the delete of a row in an old partition."""

    may_lack_deletes: bool


def find_growth(admin: Admin, topic: str) -> InputGrowth | None:
    """None if the sample shows no growth."""
    if (count := admin.partition_counts().get(topic, 0)) < 2:
        return None
    sample = first_records(admin, topic)
    places = {(key, number) for key, number, _ in sample if key}
    if not shows_growth(places, count):
        return None
    age_ms = admin.clock.now_ms() - min(time_ms for _, _, time_ms in sample)
    return InputGrowth(age_ms >= deletes_kept_ms(admin, topic))


def first_records(admin: Admin, topic: str) -> list[tuple[bytes | None, int, int]]:
    """The key, partition and timestamp of the oldest records in the first partitions."""
    ranges = stable_ranges(admin, sorted(admin.partitions([topic]))[:SAMPLE_PARTITIONS])
    found: list[tuple[bytes | None, int, int]] = []
    length = SAMPLE_RECORDS
    while ranges := {part: one for part, one in ranges.items() if one.record_count > 0}:
        heads = {p: OffsetRange(x.start, min(x.end, x.start + length)) for p, x in ranges.items()}
        counts = Counter(number for _, number, _ in found)
        for one in BoundedReader(admin, heads, on_deleted=skip_deleted):
            counts[one.partition()] += 1
            if counts[one.partition()] <= SAMPLE_RECORDS:
                found.append((one.key(), one.partition(), one.timestamp()[1]))
        short = [part for part in ranges if counts[part.number] < SAMPLE_RECORDS // 4]
        ranges = {part: OffsetRange(heads[part].end, ranges[part].end) for part in short}
        length *= 4  # Compaction leaves offsets without records.
    return found


def shows_growth(places: Collection[tuple[bytes, int]], count: int) -> bool:
    """Whether these keys and their partitions fit a partitioner only with smaller counts."""
    if any(all(place(key, count) == n for key, n in places) for place in PARTITIONERS):
        return False
    return any(_chance_of_fit(place, places, count) < CHANCE_MAX for place in PARTITIONERS)


def _chance_of_fit(
    place: KeyPartitioner, places: Collection[tuple[bytes, int]], count: int
) -> float:
    """How likely random keys fit as well; 1 if these do not fit.

    A partition's oldest keys were placed with one earlier count, or with the present one.
    """
    chance = 1.0
    for number in {number for _, number in places}:
        keys = [key for key, at in places if at == number]
        moved = [key for key in keys if place(key, count) != number]
        counts = range(count, number, -1)
        earlier = next((n for n in counts if all(place(key, n) == number for key in moved)), 0)
        if not earlier:
            return 1.0
        chance *= (1 / earlier + 1 / count - 1 / lcm(earlier, count)) ** len(keys)
    return chance
