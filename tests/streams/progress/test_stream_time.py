"""The stream time of a task behind a repartition topic."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.streams.errors import TopologyError
from flowlog.streams.progress.input_progress import AllInputs
from flowlog.streams.progress.marks import HEADER, IDLE, pack_mark, time_in, with_time
from flowlog.streams.progress.plan import IdleClose, Plan, ReadTopic
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.progress.upstream import Upstream
from flowlog.streams.progress.writers import WRITERS_MAX
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.progress import plan_progress
from flowlog.streams.topology.topology import TaskId
from flowlog.streams.transports.memory.log import Message

TOPIC = "clicks-by-page"


class Reader(Upstream):
    """A task behind repartition topics, each written by tasks 0_0, 0_1 and so on."""

    def __init__(self, writer_count, now_ms=-1, *, topics=(TOPIC,), loops=None, times=None):
        writers = [TaskId(0, number) for number in range(writer_count)]
        reads = {t: ReadTopic(t, writers, (), False, False, None, True, False) for t in topics}
        no_close = IdleClose({}, frozenset(), {}, 0)
        plan = Plan(TaskId(1, 0), reads, (), {}, True, True, loops or {}, (), (), no_close)
        super().__init__(plan, TaskPosition(now_ms, writers=times or {}))
        self.seen, self.settle = self.time.seen, self.time.settle
        self.checked = self.time.note_check

    def marked(self, topic, mark, offset=0):
        return self.apply(topic, Message(topic, 0, offset, (None, mark, 0, None, None)), -1)


def test_time_is_that_of_the_writer_furthest_behind() -> None:
    time = Reader(3)
    assert time.marked(TOPIC, pack_mark(0, 100, False)) == -1, "two have not said anything"
    assert time.marked(TOPIC, pack_mark(1, 50, False)) == -1
    assert time.marked(TOPIC, pack_mark(2, 70, False)) == 50
    assert time.marked(TOPIC, pack_mark(1, 90, False)) == 70


def settled(time) -> int:
    """The time once idle writers have had time to say that they have more."""
    time.settle()
    return time.settle()


def test_an_idle_writer_is_not_waited_for_until_it_has_more() -> None:
    time = Reader(2)
    time.marked(TOPIC, pack_mark(0, 100, False))
    time.marked(TOPIC, pack_mark(1, -1, True))
    assert settled(time) == 100
    assert time.marked(TOPIC, pack_mark(1, 40, False)) == 100, "time never goes back"
    assert time.marked(TOPIC, pack_mark(0, 200, False)) == 100
    assert time.marked(TOPIC, pack_mark(0, 200, True)) == 100
    assert time.checked() == 100
    assert time.marked(TOPIC, pack_mark(1, 40, True)) == 200, "all idle: the latest counts"
    assert time.are_writers_idle


def test_idle_writers_are_checked_before_time_goes_to_the_latest() -> None:
    """The task reads a whole burst at once, and the second writer's worker may have died."""
    time = Reader(2)
    time.marked(TOPIC, pack_mark(1, -1, True))
    time.marked(TOPIC, pack_mark(0, 900, False))
    assert time.marked(TOPIC, pack_mark(0, 900, True)) == -1
    assert time.idle_writers_in_the_way() == {TaskId(0, 0), TaskId(0, 1)}
    assert time.time.unreached_ms == 900, "a commit keeps it: no further mark will come"
    assert time.checked() == 900
    assert not time.idle_writers_in_the_way()


def test_idle_writers_are_checked_once_while_time_waits_for_a_slow_one() -> None:
    time = Reader(3)
    time.marked(TOPIC, pack_mark(2, -1, True))
    time.marked(TOPIC, pack_mark(0, 900, False))
    assert time.idle_writers_in_the_way() == {TaskId(0, 2)}
    assert time.checked() == -1
    assert not time.idle_writers_in_the_way()


def test_of_those_that_are_not_idle_the_one_furthest_behind_counts() -> None:
    time = Reader(3)
    time.marked(TOPIC, pack_mark(0, -1, True))
    time.marked(TOPIC, pack_mark(1, 100, False))
    time.marked(TOPIC, pack_mark(2, 50, False))
    assert settled(time) == 50


def test_an_idle_writer_that_gets_records_at_the_same_time_can_say_so_first() -> None:
    """An hour of records is written to all partitions at once: none of them is late."""
    time = Reader(2)
    time.marked(TOPIC, pack_mark(0, 100, True))
    time.checked()
    assert time.marked(TOPIC, pack_mark(1, 100, True)) == 100
    assert time.marked(TOPIC, pack_mark(0, 3_600_100, False)) == 100
    assert time.settle() == 100
    assert time.marked(TOPIC, pack_mark(1, 900, False)) == 900
    assert settled(time) == 900


def test_one_busy_writer_moves_time_a_moment_later() -> None:
    time = Reader(2)
    time.marked(TOPIC, pack_mark(1, -1, True))
    before_ms = -1
    for now_ms in range(1_000, 5_000, 1_000):
        time.marked(TOPIC, pack_mark(0, now_ms, False))
        assert time.settle() == before_ms
        before_ms = now_ms


def test_a_writer_that_is_new_is_waited_for() -> None:
    """The topic that it reads has got one more partition since this worker started."""
    time = Reader(1)
    assert time.marked(TOPIC, pack_mark(0, 100, False)) == 100
    time.marked(TOPIC, pack_mark(1, 110, False))
    assert time.marked(TOPIC, pack_mark(0, 500, False)) == 110


def test_other_inputs_move_time_only_when_nothing_is_on_its_way() -> None:
    time = Reader(1)
    assert time.seen(500) == -1
    assert time.marked(TOPIC, pack_mark(0, 100, False)) == 100
    assert time.marked(TOPIC, pack_mark(0, 100, True)) == 100
    assert settled(time) == 500


def test_of_several_topics_that_are_idle_the_latest_counts() -> None:
    time = Reader(1, topics="ab")
    time.marked("a", pack_mark(0, 300, True))
    time.checked()
    assert time.marked("b", pack_mark(0, 200, True)) == 300


@given(
    st.integers(1, 5),
    st.lists(st.tuples(st.integers(0, 4), st.integers(0, 10**12), st.booleans()), max_size=30),
)
def test_what_a_commit_keeps_is_never_ahead(
    writer_count: int, marks: list[tuple[int, int, bool]]
) -> None:
    before = Reader(writer_count)
    for writer, time_ms, is_idle in marks:
        before.marked(TOPIC, pack_mark(writer % writer_count, time_ms, is_idle))
    after = Reader(writer_count, before.time.now_ms, times=before.pack_times())
    assert after.are_writers_idle == before.are_writers_idle
    for writer in range(writer_count):
        mark = pack_mark(writer, 10**13, False)
        assert after.marked(TOPIC, mark) <= before.marked(TOPIC, mark)


def test_a_writer_with_more_to_read_is_waited_for_whatever_it_said_before() -> None:
    """Its worker was killed after it had said that there is nothing more."""
    time = Reader(2)
    time.marked(TOPIC, pack_mark(0, 100, True), 1)
    time.checked()
    assert time.marked(TOPIC, pack_mark(1, 100, True), 2) == 100
    time.doubt([TaskId(0, 1)], {TOPIC: 50})
    assert time.marked(TOPIC, pack_mark(1, 100, True), 49) == 100, "an old mark"
    assert time.marked(TOPIC, pack_mark(0, 900, False), 60) == 100
    assert time.marked(TOPIC, pack_mark(1, 300, False), 61) == 300
    time.marked(TOPIC, pack_mark(1, 300, True), 62)
    assert settled(time) == 900


def test_a_writer_of_which_nothing_comes_is_not_waited_for_for_ever() -> None:
    time = Reader(2)
    time.doubt([TaskId(0, 1)], {TOPIC: 50})
    assert time.marked(TOPIC, pack_mark(0, 900, False), 60) == -1
    for now_s in 0, TIMING.patience_s:
        list(time.check(now_s, AllInputs(), is_held=False, is_restoring=False))
    time.marked(TOPIC, pack_mark(0, 901, False), 61)
    assert settled(time) == 901


def test_more_writers_than_fit_in_a_commit_are_rejected() -> None:
    app = fl.App("app")
    app.topic("in", value=int).by(str, name="keyed").count(name="seen")
    topic = "app-keyed-repartition"
    plan_progress(app.topology(), TaskId(1, 0), [topic], {"in": WRITERS_MAX, topic: 1})
    with pytest.raises(TopologyError, match="the maximum is"):
        plan_progress(app.topology(), TaskId(1, 0), [topic], {"in": WRITERS_MAX + 1, topic: 1})


def test_the_time_header_is_removed_and_the_users_headers_are_kept() -> None:
    own = [("trace", b"12345678")]
    assert time_in(with_time(own, 9), 5) == (9, own)
    assert time_in(with_time(None, 3), 5) == (5, None)
    assert time_in(own, 5) == (5, own)
    assert time_in([(HEADER, None)], 5) == (5, [(HEADER, None)])


@pytest.mark.parametrize(
    ("now_ms", "time_ms", "waits"), [(0, 5, False), (0, 6, True), (6, 6, False)]
)
def test_new_input_makes_a_task_wait_for_its_loop_again(
    now_ms: int, time_ms: int, waits: bool
) -> None:
    time = Reader(1, now_ms, topics=("in", "loop"), loops={"in": ["loop"]})
    outside = time.time.without(["loop"], -1)
    time.marked("loop", pack_mark(0, 5, IDLE))
    time.marked("in", pack_mark(0, time_ms, IDLE))
    time.checked()
    assert (time.are_writers_idle, outside.now_ms) == (not waits, time_ms)
    time.seen(50)
    assert settled(outside) == 50
