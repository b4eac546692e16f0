"""The order of what a task gets through a repartition topic, among messages of other topics."""

from __future__ import annotations

import random
from base64 import b64encode
from collections.abc import Sequence
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.records.batch import HEADER_BYTES
from flowlog.records.builder import build_batch
from flowlog.records.native import codec
from flowlog.records.record import Record
from flowlog.streams.progress import merged_input
from flowlog.streams.progress.inputs import Inputs, InputTopic
from flowlog.streams.progress.marks import (
    AT_END,
    BEHIND,
    EVERYTHING,
    IDLE,
    NEAR_END,
    pack_mark,
    signature,
)
from flowlog.streams.progress.merged_input import MergedInput
from flowlog.streams.progress.order import ReorderDelay, TopicOrder
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.progress.writers import Writers
from flowlog.streams.transports.memory.log import Message
from tests.records.fuzz_sorted_rows import fuzz_sorted_rows

TOPIC = "orders-by-customer"


class Log:
    """One partition, written by several tasks."""

    def __init__(self) -> None:
        self.messages: list[Message] = []

    def record(self, writer: int, time_ms: int) -> None:
        value = f"{writer}:{len(self.messages)}".encode()
        self._append((b"k", value + signature(writer), time_ms, None, None))

    def mark(self, writer: int, time_ms: int, state: int = BEHIND) -> None:
        self._append((None, pack_mark(writer, time_ms, state), time_ms, None, None))

    def _append(self, row: tuple[bytes | None, bytes, int, None, None]) -> None:
        self.messages.append(Message(TOPIC, 0, len(self.messages), row))

    def read(self, offset: int = 0) -> list[Message]:
        """Copies, as a client gives them."""
        return [Message(TOPIC, 0, m.offset(), m._row) for m in self.messages[offset:]]


def merged(writer_count: int, *, offset: int = 0, done: str = "") -> MergedInput:
    order = TopicOrder(Writers(writer_count))
    return MergedInput(TOPIC, order, is_table=False, offset=offset, done=done)


def tick(topic: MergedInput, now_s: float) -> None:
    topic.order.tick(now_s, topic.progress)


def given_up(topic: MergedInput, now_s: float, *, is_held: bool = False) -> list[int]:
    return topic.order.give_up_silent(now_s, topic.progress, is_held=is_held)


def records(messages: Sequence[Message]) -> list[str]:
    return [(m.value() or b"").decode() for m in messages if m.key() is not None]


def take_all(inputs: Inputs, limit: int = 3) -> list[Message]:
    taken: list[Message] = []
    while (one := inputs.take(limit)) is not None:
        taken += one[1]
    return taken


def test_a_record_waits_until_nothing_earlier_is_on_its_way() -> None:
    log, direct = Log(), InputTopic("customers", lambda message: message.timestamp()[1])
    inputs = Inputs([direct, merged(2)])
    inputs.add("customers", [Message("customers", 0, 0, (b"k", b"row", 5, None, None))])
    inputs.note_end("customers")
    log.record(0, 4)
    log.record(0, 6)
    log.mark(0, 6)
    inputs.add(TOPIC, log.read())
    inputs.note_end(TOPIC)
    assert inputs.take(9) is None
    assert inputs.is_held, "the other writer may have something earlier"
    log.record(1, 3)
    log.mark(1, 5)
    inputs.add(TOPIC, log.read(3))
    inputs.note_end(TOPIC)
    assert [m.timestamp()[1] for m in take_all(inputs)] == [3, 4, 5, 5]
    assert inputs.is_held
    log.mark(1, 5, AT_END)
    log.mark(0, 6, AT_END)
    inputs.add(TOPIC, log.read(5))
    inputs.note_end(TOPIC)
    assert records(take_all(inputs)) == ["0:1"]
    assert inputs.is_idle


def test_records_of_one_writer_stay_in_their_order_whatever_their_times() -> None:
    log, found = Log(), merged(2)
    for writer, time_ms in [(0, 9), (1, 5), (0, 2), (1, 8), (0, 10), (1, 9)]:
        log.record(writer, time_ms)
    found.add(log.read())
    assert records(found.take(9)) == ["1:1", "1:3", "0:0", "0:2", "1:5", "0:4"]


def test_a_time_far_ahead_holds_up_only_what_waits_behind_it() -> None:
    log, found = Log(), merged(2)
    log.record(0, 10**15)
    log.record(0, 3)
    log.record(1, 4)
    found.add(log.read())
    assert records(found.take(9)) == ["1:2", "0:0", "0:1"]
    log.record(0, 5)
    log.record(1, 6)
    found.add(log.read(3))
    assert records(found.take(9)) == ["0:3", "1:4"]


def test_old_marks_of_a_writer_that_has_more_to_read_by_now_are_not_trusted() -> None:
    log, progress = Log(), Writers(1)
    log.mark(0, 7, AT_END)
    progress.doubt(0b1, end_offset=1)
    progress.note(log.read()[0])
    assert progress.until_ms == 7, "it has come that far, though"
    log.mark(0, 9, AT_END)
    progress.note(log.read()[1])
    assert progress.slowest() == []


def test_a_writer_that_says_nothing_is_not_waited_for_for_ever() -> None:
    log, found = Log(), merged(3)
    log.mark(1, 7)
    log.mark(2, 7, AT_END)
    found.add(log.read())
    assert given_up(found, 100.0, is_held=True) == []
    assert given_up(found, 99.0 + TIMING.patience_s, is_held=True) == []
    assert given_up(found, 100.0 + TIMING.patience_s, is_held=True) == [0]
    assert found.until_ms == 7
    assert given_up(found, 101.0 + TIMING.patience_s, is_held=True) == []
    assert given_up(found, 300.0, is_held=False) == [], "nothing waits"
    assert given_up(found, 301.0, is_held=True) == []
    log.mark(0, 3)
    found.add(log.read(2))
    assert found.until_ms == 3, "it is back"


def test_of_too_many_messages_the_earliest_do_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(merged_input, "HELD_MAX", 10)
    log, found = Log(), merged(2)
    for time_ms in range(11):
        log.record(0, time_ms)
    found.add(log.read())
    assert found.ready_count == 11
    assert records(found.take(1)) == ["0:0"]
    assert found.ready_count == 0


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(0, 9)), max_size=40), st.randoms())
def test_what_is_done_is_not_done_again_after_a_restart(
    sent: list[tuple[int, int]], rng: random.Random
) -> None:
    """Whatever is worked through and committed in between: each record once, each writer's in order."""
    log = Log()
    for writer, time_ms in sent:
        if rng.random() < 0.3:
            log.mark(writer, time_ms)
        log.record(writer, time_ms)
    found, done, read_to = merged(3), [], 0
    while read_to < len(log.messages) or found:
        if read_to < len(log.messages) and rng.random() < 0.5:
            more = log.read(read_to)[: rng.randint(1, 9)]
            found.add(more)
            read_to += len(more)
        if found:
            done += records(found.take(rng.randint(1, 5)))
        if rng.random() < 0.3:  # from a commit of just now
            read_to = found.next_offset
            if rng.random() < 0.5:
                found = merged(3, offset=read_to, done=found.pack_done())
            else:  # the task was only taken out of work for a moment
                found.clear()
                assert found.next_offset == read_to
    assert len(done) == len(sent) == len(set(done))
    for writer in range(3):
        own = [int(one[2:]) for one in done if one[0] == str(writer)]
        assert all(earlier < later for earlier, later in pairwise(own))


def test_clearing_forgets_the_marks_that_were_not_processed() -> None:
    log, topic = Log(), merged(1)
    log.record(0, 4)
    log.mark(0, 4, AT_END)
    topic.add(log.read())
    topic.clear()
    assert (len(topic), topic.next_offset, topic.until_ms) == (0, 0, -1)


def test_a_turn_ends_at_a_time_or_a_limit_but_takes_one_message() -> None:
    log, topic = Log(), merged(1)
    for time_ms in range(9):
        log.record(0, time_ms)
    log.mark(0, 6)
    topic.progress.is_at_end = True
    topic.add(log.read())
    for end_ms, limit, last_ms in (0, 9, 0), (3, 9, 2), (9, 2, 4):
        topic.take_until(end_ms, limit)
        assert (topic.last_ms, topic.head_ms, topic.ready_count) == (
            last_ms,
            last_ms + 1,
            6 - last_ms,
        )
        assert (topic.next_offset, topic.pack_done(), topic.progress.is_at_end) == (
            last_ms + 1,
            "",
            False,
        )
    assert topic.take(9)[-1].key() is None, "a mark follows the records of its writer"


def test_each_mark_of_the_slowest_writer_renews_the_wait() -> None:
    log, topic = Log(), merged(1)
    for offset in range(3):
        log.mark(0, offset)
        topic.add(log.read(offset))
        assert given_up(topic, offset * TIMING.patience_s, is_held=True) == []
    assert given_up(topic, 3 * TIMING.patience_s, is_held=True) == [0]
    assert topic.order.processed.slowest() == []


def delayed(other_state: int) -> tuple[Log, MergedInput, Inputs]:
    """Writer 0 has sent a record, after the last mark of writer 1."""
    log, topic = Log(), merged(2)
    topic.order.delay = ReorderDelay(topic.order.received)
    inputs = Inputs([topic])
    inputs.waits_to_settle = True
    log.mark(1, 1, other_state)
    log.record(0, 9)
    log.mark(0, 9, AT_END)
    inputs.add(TOPIC, log.read())
    return log, topic, inputs


@pytest.mark.parametrize(
    ("state", "tick_count"), [(IDLE, TIMING.delay_commits), (AT_END, 50)], ids=["idle", "dead"]
)
def test_a_live_record_waits_for_an_earlier_one_of_another_writer(
    state: int, tick_count: int
) -> None:
    log, topic, inputs = delayed(state)
    for _ in range(tick_count):
        tick(topic, 0.0)
        assert records(take_all(inputs)) == []
    log.record(1, 5)
    log.mark(1, 5, AT_END)
    inputs.add(TOPIC, log.read(3))
    tick(topic, 0.0)
    assert records(take_all(inputs)) == ["1:3", "0:1"]


def test_a_live_record_does_not_wait_for_ever_for_a_dead_writer() -> None:
    _, topic, inputs = delayed(AT_END)
    for _ in range(TIMING.delay_commits + 1):
        tick(topic, 0.0)
    assert [given_up(topic, now_s) for now_s in (0, TIMING.patience_s - 1, TIMING.patience_s)] == [
        [],
        [],
        [1],
    ]
    tick(topic, TIMING.patience_s)
    assert records(take_all(inputs)) == ["0:1"]


def test_writers_are_not_silent_while_their_topic_is_paused() -> None:
    _, topic, _ = delayed(AT_END)
    topic.progress.is_paused = True
    for now_s in range(0, 4 * int(TIMING.patience_s), 10):
        tick(topic, now_s)
        assert given_up(topic, now_s, is_held=True) == []
    topic.progress.is_paused = False
    for later_s in 1, 2:
        tick(topic, now_s + later_s)
        assert given_up(topic, now_s + later_s) == []
    assert given_up(topic, now_s + 2 + TIMING.patience_s) == [1]


def test_a_live_record_waits_for_a_writer_that_still_has_earlier_input() -> None:
    log, topic, inputs = delayed(AT_END)
    log.mark(1, 2, NEAR_END)
    inputs.add(TOPIC, log.read(3))
    for _ in range(10):
        tick(topic, 0.0)
    assert records(take_all(inputs)) == []
    log.record(1, 5)
    log.mark(1, 9, NEAR_END)
    inputs.add(TOPIC, log.read(4))
    assert records(take_all(inputs)) == ["1:4", "0:1"]


def test_a_writer_whose_times_stay_behind_delays_the_others_only_briefly() -> None:
    log, topic, inputs = delayed(AT_END)
    for now_s in (0.0, 0.1, 0.2, TIMING.near_end_s):
        assert records(take_all(inputs)) == []
        tick(topic, now_s)
        log.mark(1, 2, NEAR_END)
        inputs.add(TOPIC, log.read()[-1:])
    assert records(take_all(inputs)) == ["0:1"]


def test_a_task_that_has_just_started_waits_for_the_writers_that_were_busy() -> None:
    log, topic = Log(), merged(2)
    topic.order.received.give_up(1)
    topic.order.delay = ReorderDelay(topic.order.received, busy=0b10)
    log.record(0, 9)
    log.mark(0, 9, AT_END)
    topic.add(log.read())
    for _ in range(10):
        tick(topic, 0.0)
    assert topic.undelayed_count == 0


@pytest.mark.parametrize("end", ["mark", "drain"])
def test_other_topics_wait_for_a_writer_that_kept_up_and_is_silent(end: str) -> None:
    log, topic = Log(), merged(2)
    tick(topic, 0.0)
    log.mark(0, 3, IDLE)
    log.mark(1, 5, NEAR_END)
    topic.add(log.read())
    tick(topic, TIMING.stall_s)
    assert (topic.until_ms, topic.order.received.row_of(1).is_stalled) == (EVERYTHING, False)
    tick(topic, TIMING.stall_s + 0.1)
    assert (topic.until_ms, topic.order.received.row_of(1).is_stalled) == (5, True)
    if end == "mark":
        log.mark(1, 9, AT_END)
        topic.add(log.read(2))
    else:
        topic.order.received.expect_no_marks()
    assert topic.until_ms == EVERYTHING


@pytest.mark.parametrize("seed", range(20))
def test_messages_of_the_native_codec_are_ordered_like_any_others(seed: int) -> None:
    chance, log, writer = random.Random(seed), Log(), 0
    for _ in range(300):
        writer = chance.randrange(3) if chance.random() < 0.2 else writer
        chance.choices([log.record, log.mark], [9, 1])[0](writer, chance.randrange(1, 1_000))
    plain, native = log.read(), []
    batch = build_batch([Record(m.key(), m.value(), (), m.timestamp()[1]) for m in plain])
    codec.read_messages(batch, batch[HEADER_BYTES:], TOPIC, 0, 0, native)
    cuts, done = [0, *sorted(chance.sample(range(1, 300), 5)), 300], b"\0\1\0\0\0\x40"
    results = []
    for messages in plain, native:
        topic, taken = merged(3, done=b64encode(done).decode()), []
        for begin, end in pairwise(cuts):
            topic.add(messages[begin:end])
            taken += [(m.offset(), m.value()) for m in topic.take(20 if end < 300 else 300)]
            taken.append((topic.next_offset, topic.pack_done()))
        results.append(taken)
    assert results[0] == results[1]
    assert len(results[0]) > 200


def test_the_native_buffer_sorts_like_the_one_in_python() -> None:
    fuzz_sorted_rows(codec, seed=0, rounds=2_000)


@pytest.mark.parametrize(("state", "taken"), [(BEHIND, ["0:0"]), (AT_END, []), (IDLE, [])])
def test_records_are_not_delayed_while_all_writers_are_behind(state: int, taken: list[str]) -> None:
    log, topic = Log(), merged(2)
    topic.order.delay = ReorderDelay(topic.order.received)
    inputs = Inputs([topic])
    inputs.waits_to_settle = True
    log.record(0, 4)
    log.record(0, 9)
    log.mark(0, 9)
    log.mark(1, 5, state)
    inputs.add(TOPIC, log.read())
    assert records(take_all(inputs)) == taken
