"""The stream time of a task whose records come from several partitions."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.streams.errors import TopologyError
from flowlog.streams.progress.inputs import Inputs, InputTopic
from flowlog.streams.progress.stream_time import InputClock, StreamTime
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.progress.watermarks import (
    BUSY,
    HEADER,
    IDLE,
    pack_watermark,
    time_in,
    with_time,
)
from flowlog.streams.progress.writers import WRITERS_MAX, Writers
from flowlog.streams.topology.analysis.progress import plan_progress
from flowlog.streams.topology.topology import TaskId
from flowlog.streams.transports.memory.log import Message

from .test_inputs import arrive, end

TOPIC = "clicks-by-page"
WAIT_S, WAKE_S = TIMING.wait_s, TIMING.wake_s


class Reader:
    """A task behind repartition topics. It has had steady input up to second 0."""

    def __init__(self, writer_count, now_ms=-1, *, topics=(TOPIC,), streams=()):
        self.writers = {topic: Writers(writer_count) for topic in topics}
        self.inputs = Inputs([InputTopic(name, int) for name in streams])
        self.clocks = {name: InputClock(self.inputs[name], -1) for name in streams}
        self.checked_s = self.now_s = 0.0
        self.time = StreamTime(
            now_ms,
            self.writers,
            self.clocks,
            lambda *_: self.checked_s,
            lambda *_: self.checked_s,
            TIMING,
            backdated={},
        )

        self.time._last_input_s = 0.0

    def note_watermark(self, writer, time_ms, state=BUSY, topic=TOPIC):
        row = None, pack_watermark(writer, time_ms, state), time_ms, None, None
        self.writers[topic].note(Message(topic, 0, 0, row))
        self.time.follow_watermarks()
        return self.time.end_batch(self.now_s)

    def read(self, topic, time_ms):
        arrive(self.inputs, topic, [time_ms], self.now_s)
        self.inputs[topic].take(1)
        self.time.begin_batch(topic, self.now_s)
        self.clocks[topic].time_ms = time_ms
        return self.time.end_batch(self.now_s)

    def checked(self, duration_s=WAKE_S):
        """Time passes, and the silent partitions are found to be still silent."""
        self.checked_s = self.now_s = self.now_s + duration_s
        for topic in self.clocks:
            end(self.inputs, topic, self.now_s)
        return self.time.advance()


def test_time_is_that_of_the_writer_furthest_behind() -> None:
    time = Reader(3)
    assert time.note_watermark(0, 100) == -1, "two have not said anything"
    assert time.note_watermark(1, 50) == -1
    assert time.note_watermark(2, 70) == 50
    assert time.note_watermark(1, 90) == 70
    assert (time.checked(86_400), time.time.slowest()) == (70, (TOPIC, 2))


def test_time_is_that_of_the_stream_furthest_behind_until_it_is_silent() -> None:
    time = Reader(0, topics=(), streams=("orders", "payments"))
    assert (time.read("orders", 9_000), time.read("payments", 4_000)) == (-1, 4_000)
    assert (time.checked(WAIT_S - 1), time.time.slowest()) == (4_000, ("payments", None))
    assert time.read("orders", 18_000) == 4_000
    assert (time.checked(1), time.checked(WAIT_S)) == (9_000, 18_000)


def test_an_idle_writer_is_not_waited_for_until_it_has_more() -> None:
    time = Reader(2)
    time.note_watermark(0, 100)
    time.note_watermark(1, -1, IDLE)
    assert time.checked() == 100
    assert time.note_watermark(1, 40) == 100, "time never goes back"
    assert time.note_watermark(0, 200) == 100
    time.note_watermark(0, 200, IDLE)
    assert time.checked() == 100
    time.note_watermark(1, 40, IDLE)
    assert time.checked() == 200, "all idle: the latest counts"


def test_an_idle_writer_is_passed_only_once_it_is_known_to_have_no_input() -> None:
    """The task reads a whole burst at once, and the second writer's worker may have died."""
    time = Reader(2)
    time.note_watermark(1, -1, IDLE)
    time.note_watermark(0, 900)
    time.now_s = 86_400
    assert time.note_watermark(0, 900, IDLE) == -1
    assert (time.time.is_settling, time.time.unreached_ms) == (True, 900)
    assert time.checked() == 900
    assert (time.time.is_settling, time.time.unreached_ms) == (False, -1)


def test_of_those_that_are_not_idle_the_one_furthest_behind_counts() -> None:
    time = Reader(3)
    time.note_watermark(0, -1, IDLE)
    time.note_watermark(1, 100)
    time.note_watermark(2, 50)
    assert time.checked() == 50


@pytest.mark.parametrize("pause_s", [2, 7, 60])
def test_after_a_pause_of_all_producers_each_has_the_whole_wait_to_begin(pause_s: int) -> None:
    """An hour of records is written to one partition after the other: none of them is late."""
    time = Reader(2)
    time.note_watermark(0, 100, IDLE)
    time.note_watermark(1, 100, IDLE)
    assert time.checked(pause_s) == 100
    time.note_watermark(0, 3_600_100)
    assert time.checked(WAIT_S - 1) == 100
    assert time.note_watermark(1, 900) == 900


def test_an_idle_writer_holds_back_only_the_time_beyond_its_own() -> None:
    """At the end of a long backlog, the writer that finishes first is idle at once."""
    time = Reader(2)
    time.note_watermark(1, 100)
    time.checked(2 * WAIT_S)
    assert time.note_watermark(0, 900, IDLE) == 100
    assert time.note_watermark(1, 500) == 500
    assert time.note_watermark(1, 2_000, IDLE) == 900
    assert (time.checked(WAIT_S - 1), time.checked(1)) == (900, 2_000)


def test_a_silent_stream_holds_back_only_the_time_beyond_its_own() -> None:
    time = Reader(0, topics=(), streams=("orders", "payments"))
    time.read("orders", 9_000)
    time.checked(WAIT_S - 1)
    time.read("payments", 1_000)
    time.checked(2)
    assert time.clocks["orders"].progress.is_silent
    assert time.read("payments", 4_000) == 4_000
    assert time.clocks["payments"].cap_ms == 9_000
    assert time.read("payments", 12_000) == 9_000


def test_one_busy_writer_moves_time_a_moment_later() -> None:
    time = Reader(2)
    time.note_watermark(1, -1, IDLE)
    before_ms = -1
    for now_ms in range(1_000, 5_000, 1_000):
        assert time.note_watermark(0, now_ms) == before_ms
        assert time.checked(WAKE_S / 2) == before_ms
        before_ms = time.checked(WAKE_S / 2)
        assert before_ms == now_ms


def test_a_writer_that_is_new_is_waited_for() -> None:
    """The topic that it reads has got one more partition since this worker started."""
    time = Reader(1)
    assert time.note_watermark(0, 100) == 100
    time.note_watermark(1, 110)
    assert time.note_watermark(0, 500) == 110


def test_other_inputs_move_time_only_when_nothing_is_on_its_way() -> None:
    time = Reader(1, streams=["direct"])
    assert time.read("direct", 500) == -1
    assert time.note_watermark(0, 100) == 100
    assert time.note_watermark(0, 100, IDLE) == 100
    assert time.checked() == 500


def test_of_several_topics_that_are_idle_the_latest_counts() -> None:
    time = Reader(1, topics="ab")
    time.note_watermark(0, 300, IDLE, "a")
    time.note_watermark(0, 200, IDLE, "b")
    assert time.checked() == 300


def test_a_time_without_a_loops_topic_does_not_wait_for_it() -> None:
    time = Reader(1, topics=("in", "loop"))
    outside = time.time.without(["loop"], -1)
    time.note_watermark(0, 5, topic="loop")
    assert (time.note_watermark(0, 50, topic="in"), outside.now_ms) == (5, 50)


@given(
    st.integers(1, 5),
    st.lists(st.tuples(st.integers(0, 4), st.integers(0, 10**12), st.booleans()), max_size=30),
)
def test_what_a_commit_keeps_is_never_ahead(
    writer_count: int, watermarks: list[tuple[int, int, bool]]
) -> None:
    before = Reader(writer_count)
    for writer, time_ms, is_idle in watermarks:
        before.note_watermark(writer % writer_count, time_ms, is_idle)
    now_ms = before.checked()
    after = Reader(writer_count, now_ms)
    after.writers[TOPIC].restore_times(before.writers[TOPIC].pack_times(now_ms), now_ms)
    assert after.writers[TOPIC].passed == before.writers[TOPIC].passed
    for writer in range(writer_count):
        assert after.note_watermark(writer, 10**13) <= before.note_watermark(writer, 10**13)


def test_more_writers_than_fit_in_a_commit_are_rejected() -> None:
    app = fl.App("app")
    app.topic("in", value=int).by(str, name="keyed").count(name="seen")
    topic = "app-keyed-repartition"
    plan_progress(app.topology(), TaskId(1, 0), [topic], {"in": WRITERS_MAX, topic: 1}, TIMING)
    with pytest.raises(TopologyError, match="the maximum is"):
        plan_progress(
            app.topology(), TaskId(1, 0), [topic], {"in": WRITERS_MAX + 1, topic: 1}, TIMING
        )


def test_the_time_header_is_removed_and_the_users_headers_are_kept() -> None:
    own = [("trace", b"12345678")]
    assert time_in(with_time(own, 9), 5) == (9, own)
    assert time_in(with_time(None, 3), 5) == (5, None)
    assert time_in(own, 5) == (5, own)
    assert time_in([(HEADER, None)], 5) == (5, [(HEADER, None)])
