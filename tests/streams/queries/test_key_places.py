"""What the stored keys tell of where others are."""

from __future__ import annotations

from collections.abc import Callable
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.streams.partitioner import partition_of
from flowlog.streams.queries.key_places import SAMPLE, KeyPlaces

PARTITIONERS: list[Callable[[bytes, int], int]] = [
    partition_of,
    lambda key, count: crc32(key) % count,
    lambda key, count: sum(key) % count,
]


@pytest.mark.parametrize("place", PARTITIONERS)
@given(keys=st.sets(st.binary(max_size=9)), wanted=st.binary(max_size=9), count=st.integers(1, 9))
def test_the_place_of_a_key_is_never_left_out(
    place: Callable[[bytes, int], int], keys: set[bytes], wanted: bytes, count: int
) -> None:
    """Even one that is not stored, once a key shows that neither known partitioner was used."""
    places = KeyPlaces(count)
    places.learn(lambda: [(place(key, count), key) for key in (*keys, wanted)])
    assert place(wanted, count) in places.find(wanted)


@pytest.mark.parametrize("place", PARTITIONERS[:2])
def test_a_known_partitioner_leaves_one_place(place: Callable[[bytes, int], int]) -> None:
    places = KeyPlaces(6)
    places.learn(lambda: [(place(b"%d" % n, 6), b"%d" % n) for n in range(SAMPLE)])
    assert places.find(b"other") == [place(b"other", 6)]


def test_a_key_may_be_anywhere_until_enough_others_are_seen() -> None:
    """One key in many windows tells no more than one key."""
    places = KeyPlaces(6)
    places.learn(lambda: [(partition_of(b"one", 6), b"one")] * SAMPLE)
    assert sorted(places.find(b"other")) == list(range(6))
    assert KeyPlaces(6, is_own=True).find(b"other") == [partition_of(b"other", 6)]
