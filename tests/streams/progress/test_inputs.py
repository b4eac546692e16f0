"""Whose turn it is among the inputs of a task."""

from __future__ import annotations

from itertools import takewhile
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.streams.progress.inputs import Inputs, InputTopic
from flowlog.streams.progress.timing import TIMING


class Timed(int):
    """A message that is its own timestamp."""

    at = 0

    def offset(self) -> int:
        return self.at


def inputs(*names: str, arrival_s: float = 0.0, **options: Any) -> Inputs:
    return Inputs([InputTopic(name, int, **options) for name in names], arrival_s)


def arrive(found: Inputs, topic: str, times: list[int], now_s: float = 0.0) -> None:
    messages, progress = list(map(Timed, times)), found.progress[topic]
    for offset, message in enumerate(messages, progress.received_offset):
        message.at = offset
    if messages:
        progress.note_arrival(messages[-1].at + 1, now_s)
    found.add(topic, messages)


def sample(topic: InputTopic, now_s: float, hidden_count: int = 0) -> None:
    """The leader says that it has so many more records than were received."""
    topic.progress.sample(topic.progress.received_offset + hidden_count, now_s, now_s)


def end(found: Inputs, topic: str, now_s: float = 0.0) -> None:
    """The client reports the end, and the leader agrees."""
    found.note_end(topic)
    sample(found[topic], now_s)


def taken(found: Inputs, limit: int = 100) -> list[int]:
    all_of_them: list[int] = []
    while (one := found.take(limit)) is not None:
        all_of_them += one[1]
    return all_of_them


# processor/internals/PartitionGroupTest#shouldChooseNextRecordBasedOnHeadTimestamp
def test_the_head_decides_and_the_order_in_a_partition_stays() -> None:
    both = inputs("p1", "p2")
    arrive(both, "p1", [1, 5, 3])
    end(both, "p2")
    assert both.take(1) == ("p1", [1])
    assert both.take(1) == ("p1", [5])
    arrive(both, "p2", [2, 4, 6])
    end(both, "p2")
    end(both, "p1")
    assert taken(both) == [2, 3, 4, 6]


# processor/internals/PartitionGroupTest#shouldWaitForPollWhenLagIsNonzero
def test_an_empty_topic_is_waited_for_while_it_has_more() -> None:
    both = inputs("p1", "p2")
    arrive(both, "p1", [1])
    assert both.take(10) is None, "nobody knows yet what p2 has"
    end(both, "p2")
    assert both.take(10) == ("p1", [1])


def test_a_table_that_is_loading_goes_first_to_its_end() -> None:
    table = InputTopic("table", int, is_table=True, is_loading=True)
    both = Inputs([InputTopic("stream", int), table])
    arrive(both, "stream", [1, 2])
    assert both.take(10) is None
    arrive(both, "table", [50, 60])
    assert both.take(10) == ("table", [50, 60])
    assert both.take(10) is None, "there may be more"
    end(both, "table")
    assert taken(both) == [1, 2]


def test_of_equal_times_the_row_of_the_table_goes_first() -> None:
    both = Inputs([InputTopic("stream", int), InputTopic("table", int, is_table=True)])
    arrive(both, "stream", [5, 6])
    arrive(both, "table", [5, 5, 7])
    assert both.take(10) == ("table", [5, 5])
    assert both.take(10) == ("stream", [5, 6])


def test_times_are_not_read_while_nothing_waits_in_other_topics() -> None:
    """They may lie in the values, which would then be decoded twice."""
    read: list[int] = []

    def time_of(message: int) -> int:
        read.append(message)
        return message

    both = Inputs([InputTopic("stream", time_of), InputTopic("table", int, is_table=True)])
    end(both, "table")
    arrive(both, "stream", [1, 5, 9])
    assert both.take(1) == ("stream", [1])
    assert both.take(1) == ("stream", [5])
    assert read == []
    arrive(both, "table", [7])
    arrive(both, "stream", [10])
    end(both, "table")
    end(both, "stream")
    assert taken(both) == [7, 9, 10]


@given(
    st.lists(st.lists(st.integers(0, 30), max_size=12), min_size=2, max_size=4), st.integers(1, 5)
)
def test_runs_give_the_order_that_single_steps_give(topics: list[list[int]], limit: int) -> None:
    def filled() -> Inputs:
        found = inputs(*map(str, range(len(topics))))
        for number, times in enumerate(topics):
            arrive(found, str(number), times)
            end(found, str(number))
        return found

    by_one, by_run = taken(filled(), 1), taken(filled(), limit)
    assert by_run == by_one
    assert sorted(by_one) == sorted(time for times in topics for time in times)
    left = [list(times) for times in topics]
    for time in by_one:  # always the smallest head
        heads = [times[0] for times in left if times]
        assert time == min(heads)
        next(times for times in left if times and times[0] == time).pop(0)


def test_what_has_just_come_waits_a_moment_for_other_topics() -> None:
    """Records of two topics that were written together are fetched one after the other."""
    both = inputs("orders", "payments", arrival_s=TIMING.arrival_s)
    both.note_end("payments")
    arrive(both, "orders", [10, 20], 1.0)
    sample(both["payments"], 1.0 + TIMING.arrival_s / 2)
    arrive(both, "orders", [30], 2.0)
    assert both.take(9) is None
    assert both.is_waiting
    arrive(both, "payments", [15], 2.0)
    assert taken(both) == [10, 15]
    both.note_end("payments")
    assert taken(both) == []
    sample(both["payments"], 2.0)
    assert taken(both) == [20]
    sample(both["payments"], 3.0)
    assert taken(both) == [30]
    assert not both.is_waiting


def test_cleared_inputs_behave_like_new_ones() -> None:
    both = inputs("a", "b")
    for time_ms, now_s in (9, 1.0), (1, 3.0):
        assert (both.progress.unfinished(), both.is_waiting) == (["a", "b"], False)
        arrive(both, "a", [time_ms, 20], now_s)
        for name in "ab":
            both.note_end(name)
        assert (taken(both), both.progress.unfinished()) == ([], ["a"])
        sample(both["b"], now_s + 1)
        assert both.take(1) == ("a", [time_ms])
        assert both["a"].last_ms == time_ms
        both.clear()


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(0, 6)), max_size=40))
def test_topics_are_merged_in_order_however_transactions_hide_them(
    writes: list[tuple[int, int]],
) -> None:
    """A record is written each second, and its transaction stays open for some seconds."""
    three = inputs("0", "1", "2", arrival_s=TIMING.arrival_s)
    logs: list[list[int]] = [[], [], []]
    received, merged = [0, 0, 0], []
    for now_s in range(len(writes) + 8):
        if now_s < len(writes):
            logs[writes[now_s][0]].append(now_s)
        for number, log in enumerate(logs):
            visible = list(takewhile(lambda at: at + writes[at][1] <= now_s, log))  # noqa: B023  # It is called at once.
            if new := visible[received[number] :]:
                arrive(three, str(number), new, now_s)
            received[number] = len(visible)
            three.progress[str(number)].note_end(len(visible))
            sample(three[str(number)], now_s, len(log) - len(visible))
        merged += taken(three)
    assert merged == list(range(len(writes)))
    assert three.is_idle


@pytest.mark.parametrize("is_backlog", [False, True], ids=["live", "backlog"])
def test_a_busy_topic_whose_times_are_behind_does_not_starve_another(is_backlog: bool) -> None:
    """Its newest message is always the earliest, and always waits for the empty topic."""
    four = inputs("ahead", "also ahead", "behind", "empty", arrival_s=TIMING.arrival_s)
    arrive(four, "ahead", [1_000, 1_002], 0)
    arrive(four, "also ahead", [1_001], 0)
    merged = []
    for now_s in range(6):
        arrive(four, "behind", [now_s], now_s)
        for topic in four.topics:
            has_more = is_backlog and topic.name == "behind"
            sample(topic, now_s, hidden_count=has_more * (9 - now_s))
            if not has_more:
                four.note_end(topic.name)
        merged += taken(four)
    assert merged == ([0, 1, 2, 3, 4, 5] if is_backlog else [0, 1, 1_000, 1_001, 1_002, 2, 3, 4])
