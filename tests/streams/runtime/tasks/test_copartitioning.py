"""Detecting producers that partition keys differently."""

from __future__ import annotations

from binascii import crc32
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.streams.errors import StateError
from flowlog.streams.partitioner import partition_of
from flowlog.streams.runtime.tasks.copartitioning import FEW, CopartitionCheck, KeySample

SAMPLE = 20
"""With two partitions, so many keys show the partitioner."""


def placed(count: int, *, murmur2: bool, crc: bool) -> list[bytes]:
    """Keys that each partitioner does, or does not, put in partition 1 of 2."""
    keys = [b"%d" % n for n in range(200)]
    return [key for key in keys if (partition_of(key, 2), crc32(key) % 2) == (murmur2, crc)][:count]


@pytest.mark.parametrize("crc_first", [False, True])
def test_a_topic_with_both_partitioners_is_reported(crc_first: bool) -> None:
    check = KeySample(2)
    *before, last = [
        *placed(FEW, murmur2=True, crc=True),
        *placed(FEW + 1, murmur2=not crc_first, crc=crc_first),
        *placed(FEW, murmur2=crc_first, crc=not crc_first),
    ]
    assert not any(check.find_problem(1, [key]) for key in before)
    assert check.find_problem(1, [last])


def test_a_custom_partitioner_is_not_reported() -> None:
    check = KeySample(2)
    for murmur2, crc in [(False, False), (True, False), (False, True)]:
        assert not any(
            check.find_problem(1, [one]) for one in placed(FEW, murmur2=murmur2, crc=crc)
        )


@pytest.mark.parametrize("by_murmur2", [True, False])
def test_one_key_is_refused_once_the_partitioner_of_the_other_topic_is_known(
    by_murmur2: bool,
) -> None:
    check = CopartitionCheck(2, ["a", "b"], [])
    check.add("a", 1, placed(1, murmur2=not by_murmur2, crc=by_murmur2))
    *before, last = placed(SAMPLE, murmur2=by_murmur2, crc=not by_murmur2)
    check.add("b", 1, before * 2)
    with pytest.raises(StateError, match="topics a and b" if by_murmur2 else "topics b and a"):
        check.add("b", 1, [last])


def test_one_key_in_different_partitions_of_two_topics_is_refused() -> None:
    check = CopartitionCheck(2, ["a", "b"], [])
    check.add("a", 0, [b"ada"])
    with pytest.raises(StateError, match="would not match"):
        check.add("b", 1, [b"ada"])


def test_a_stray_key_among_many_is_not_refused() -> None:
    check = CopartitionCheck(2, ["a"], ["own"])
    check.add("a", 1, [*placed(1, murmur2=False, crc=True), *placed(3, murmur2=True, crc=True)])


def test_repartition_topics_need_no_sample() -> None:
    with pytest.raises(StateError, match="topics a and own"):
        CopartitionCheck(2, ["a"], ["own"]).add("a", 1, placed(1, murmur2=False, crc=True))


@given(
    st.lists(st.tuples(st.sampled_from("ab"), st.integers(0, 99)), max_size=200),
    st.sampled_from([partition_of, lambda key, n: crc32(key) % n, lambda key, n: key[-1] % n]),
    st.integers(2, 6),
)
def test_topics_with_one_partitioner_are_never_refused(
    records: list[tuple[str, int]], place: Callable[[bytes, int], int], count: int
) -> None:
    check = CopartitionCheck(count, ["a", "b"], [])
    for topic, number in records:
        check.add(topic, place(b"%d" % number, count), [b"%d" % number] * SAMPLE)


def test_a_table_that_was_loaded_before_the_start_is_compared_too() -> None:
    app = fl.App("shop")
    orders, names = app.topic("orders", value=int), app.table("names", value=str)
    app.join(orders, names, name="named")(lambda order, name: name)
    [key] = placed(1, murmur2=False, crc=True)
    with app.test(partitions=2) as t:
        t.send(app.topics["names"], "Ada", key=key.decode())
        t.restart()
        with pytest.raises(StateError, match="topics orders and names"):
            t.send(orders, 1, key=key.decode(), partition=1)
