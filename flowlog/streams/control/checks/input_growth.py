"""Finds out whether a topic had fewer partitions when its oldest records were written.

If so, a key may be in two partitions, and state computed from the topic would be split between tasks.

Brokers do not record such a growth, so it compares the keys of these records with the usual
partitioners.
Where that cannot decide, it searches the whole topic for a key that has two partitions.

That search runs only before a backfill, a rebuild or a reset, which read the topic anyway. At the
first start it would delay every new app whose topic has few keys.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from contextlib import closing
from dataclasses import dataclass
from math import lcm
from typing import Final

from flowlog.client.bounded import BoundedReader, skip_deleted, stable_ranges
from flowlog.client.offsets import OffsetRange
from flowlog.streams.partitioner import PARTITIONERS, KeyPartitioner
from flowlog.streams.ports import Admin

from .offset_checks import deletes_kept_ms

SAMPLE_RECORDS: Final = 64
"""How many records of each partition are sampled."""
SAMPLE_PARTITIONS: Final = 16
CHANCE_MAX: Final = 1e-3
"""Keys that producers have placed in another way look like a growth less often than this."""
TELLING_KEYS: Final = 16
"""A growth moves at least half of the keys, so it would hardly leave so many in their place."""
SEARCHED_KEYS: Final = 200_000
"""A search remembers each partition's first keys, and so many in all."""


@dataclass(frozen=True, slots=True)
class InputGrowth:
    """The finding that a topic has gained partitions since its oldest records were written.

    `may_lack_deletes`: compaction may have removed the delete of a row in an old partition.
    """

    may_lack_deletes: bool


def find_growth(admin: Admin, topic: str, *, may_search: bool = True) -> InputGrowth | None:
    """Look for a growth of the topic.

    Returns None if there is no sign of one. With `may_search`, the whole topic may be read.
    """
    if (count := admin.partition_counts().get(topic, 0)) < 2:
        return None
    sample = first_records(admin, topic)
    places = {(key, number) for key, number, _ in sample if key}
    searches = may_search and bool(sample) and not _rules_out_growth(places, count)
    if not (shows_growth(places, count) or (searches and _has_split_key(admin, topic))):
        return None
    age_ms = admin.clock.now_ms() - min(time_ms for _, _, time_ms in sample)
    return InputGrowth(age_ms >= deletes_kept_ms(admin, topic))


def _rules_out_growth(places: Collection[tuple[bytes, int]], count: int) -> bool:
    """Whether enough keys are in their place to rule out a growth.

    Only partition 0 is sure to have existed from the start.
    """
    return sum(number == 0 for _, number in places) >= TELLING_KEYS and _fit(places, count)


def _fit(places: Collection[tuple[bytes, int]], count: int) -> bool:
    return any(all(place(key, count) == number for key, number in places) for place in PARTITIONERS)


def _has_split_key(admin: Admin, topic: str) -> bool:
    """Whether a key occurs in two partitions.

    Each partition is read before the higher ones, to which a growth moves keys.
    """
    ranges = stable_ranges(admin, admin.partitions([topic]))
    places = dict[bytes, int]()
    for part in sorted(ranges):
        limit = len(places) + SEARCHED_KEYS // len(ranges)
        with closing(BoundedReader(admin, {part: ranges[part]}, on_deleted=skip_deleted)) as reader:
            for key in filter(None, (message.key() for message in reader)):
                if places.get(key, part.number) != part.number:
                    return True
                if len(places) < limit:
                    places[key] = part.number
    return False


def first_records(admin: Admin, topic: str) -> list[tuple[bytes | None, int, int]]:
    """The key, partition and timestamp of the oldest records in the first partitions."""
    ranges = stable_ranges(admin, sorted(admin.partitions([topic]))[:SAMPLE_PARTITIONS])
    sample: list[tuple[bytes | None, int, int]] = []
    length = SAMPLE_RECORDS
    while ranges := {part: offsets for part, offsets in ranges.items() if offsets.record_count > 0}:
        heads = {
            part: OffsetRange(offsets.start, min(offsets.end, offsets.start + length))
            for part, offsets in ranges.items()
        }
        counts = Counter(number for _, number, _ in sample)
        for message in BoundedReader(admin, heads, on_deleted=skip_deleted):
            counts[message.partition()] += 1
            if counts[message.partition()] <= SAMPLE_RECORDS:
                sample.append((message.key(), message.partition(), message.timestamp()[1]))
        short = [part for part in ranges if counts[part.number] < SAMPLE_RECORDS // 4]
        ranges = {part: OffsetRange(heads[part].end, ranges[part].end) for part in short}
        length *= 4  # Compaction leaves offsets without records.
    return sample


def shows_growth(places: Collection[tuple[bytes, int]], count: int) -> bool:
    """Whether these keys and their partitions fit a partitioner only with smaller counts."""
    if _fit(places, count):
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
        keys = [key for key, key_partition in places if key_partition == number]
        moved = [key for key in keys if place(key, count) != number]
        counts = range(count, number, -1)
        earlier = next(
            (
                candidate
                for candidate in counts
                if all(place(key, candidate) == number for key in moved)
            ),
            0,
        )
        if not earlier:
            return 1.0
        chance *= (1 / earlier + 1 / count - 1 / lcm(earlier, count)) ** len(keys)
    return chance
