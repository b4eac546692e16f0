"""Detecting producers that partition keys differently."""

from __future__ import annotations

from binascii import crc32

import pytest

from flowlog.streams.errors import StateError
from flowlog.streams.runtime.kafka.partitioner import partition_of
from flowlog.streams.runtime.sandbox import Message
from flowlog.streams.runtime.tasks.copartitioning import (
    FEW,
    SAMPLE,
    CopartitionCheck,
    KeySample,
)

KEYLESS = Message("t", 1, 0, (None, b"", 0, None, None))


def placed(count: int, *, murmur2: bool, crc: bool) -> list[Message]:
    """Messages whose keys each partitioner does, or does not, put in partition 1 of 2."""
    keys = [b"%d" % n for n in range(200)]
    keys = [key for key in keys if (partition_of(key, 2), crc32(key) % 2) == (murmur2, crc)]
    return [Message("t", 1, 0, (key, b"", 0, None, None)) for key in keys[:count]]


@pytest.mark.parametrize("crc_first", [False, True])
def test_a_topic_with_both_partitioners_is_reported(crc_first: bool) -> None:
    check = KeySample(2)
    *before, last = [
        *placed(FEW, murmur2=True, crc=True),
        *placed(FEW + 1, murmur2=not crc_first, crc=crc_first),
        *placed(FEW, murmur2=crc_first, crc=not crc_first),
    ]
    assert not any(check.find_problem(1, [KEYLESS, message]) for message in before)
    assert check.find_problem(1, [last])


def test_a_custom_partitioner_is_not_reported() -> None:
    check = KeySample(2)
    for murmur2, crc in [(False, False), (True, False), (False, True)]:
        assert not any(
            check.find_problem(1, [one]) for one in placed(FEW, murmur2=murmur2, crc=crc)
        )


def test_joined_topics_with_different_partitioners_fail_after_a_full_sample() -> None:
    check = CopartitionCheck(1, 2, ["a", "b", "c"])
    for topic in "ab":
        check.sample(topic, placed(3, murmur2=False, crc=True), own_topics=[])
        check.sample(topic, placed(SAMPLE, murmur2=True, crc=True), own_topics=[])
    *before, last = placed(SAMPLE, murmur2=True, crc=False)
    check.sample("c", [KEYLESS, *before], own_topics=[])
    with pytest.raises(StateError, match="topics a and c"):
        check.sample("c", [last], own_topics=[])


def test_repartition_topics_need_no_sample() -> None:
    check, messages = CopartitionCheck(1, 2, ["a"]), placed(1, murmur2=False, crc=True)
    check.sample("own", messages, own_topics=["own"])
    with pytest.raises(StateError, match="topics a and own"):
        check.sample("a", messages, own_topics=["own"])
