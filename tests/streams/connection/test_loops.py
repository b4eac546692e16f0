"""When `caught_up` leaves a loop of commands, given the records of each round."""

from itertools import count
from unittest.mock import Mock

import pytest

from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.streams.connection.following import Batch
from flowlog.streams.connection.loops import LoopWatch, lap_rounds
from flowlog.streams.operators.event_sourcing.command_records import ORIGIN, AggregateTopics
from flowlog.streams.stored.positions import TaskPosition

PART = Partition("commands", 0)
OUTSIDE = ()


def of_step(origin_ms):
    return ((ORIGIN, b"%d" % origin_ms),)


def last_round(rounds):
    """The round after which the wait ends, or None. A round is the headers of its commands."""
    topology = Mock(internal_topics=[], stream_topics=set, source_topics=set)
    topology.aggregate_topics.return_value = [AggregateTopics("commands", "events", "outcomes")]
    admin = Mock(describe_topics=lambda _: {})
    admin.positions.return_value = {("commands", 0): TaskPosition()}
    connection = Mock()
    watch = LoopWatch(connection, admin, topology, {"commands": {"commands"}}, lambda: False)
    offsets = count()
    for number, commands in enumerate(rounds, 1):
        records = [
            ReceivedRecord("commands", 0, next(offsets), 1000 + number, b"k", b"", headers)
            for headers in commands
        ]
        ends = {PART: records[-1].offset + 1}
        connection.open_cursor().poll.return_value = Batch(records, ends)
        if watch.has_only_later_input(ends):
            return number
    return None


def test_under_traffic_it_ends_one_lap_after_the_earlier_chain():
    assert last_round([[OUTSIDE, of_step(7)]] * 20 + [[OUTSIDE, of_step(1020)]] * 5) == 21


def test_without_traffic_it_follows_a_chain_whose_origin_changes():
    assert last_round([[of_step(origin_ms)] for origin_ms in range(1, 30)]) is None


@pytest.mark.parametrize(
    ("writes", "rounds"),
    [
        pytest.param({"a": {"b"}, "b": set()}, 0, id="no loop"),
        pytest.param({"a": {"b"}, "b": {"a"}}, 2, id="a loop of two"),
        pytest.param({"a": {"a", "b"}, "b": {"c"}, "c": set()}, 3, id="two behind a loop"),
    ],
)
def test_a_lap_covers_a_loop_and_what_follows_it(writes, rounds):
    assert lap_rounds(writes) == rounds
