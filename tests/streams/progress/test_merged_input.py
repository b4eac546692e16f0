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
from flowlog.streams.progress.merged_input import MergedInput
from flowlog.streams.progress.watermarks import (
    BUSY,
    IDLE,
    pack_watermark,
    signature,
)
from flowlog.streams.progress.writer_commits import WriterCommits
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

    def watermark(self, writer: int, time_ms: int, state: int = BUSY) -> None:
        self._append((None, pack_watermark(writer, time_ms, state), time_ms, None, None))

    def _append(self, row: tuple[bytes | None, bytes, int, None, None]) -> None:
        self.messages.append(Message(TOPIC, 0, len(self.messages), row))

    def read(self, offset: int = 0) -> list[Message]:
        """Copies, as a client gives them."""
        return [Message(TOPIC, 0, m.offset(), m._row) for m in self.messages[offset:]]


def merged(writer_count: int, *, offset: int = 0, done: str = "") -> MergedInput:
    writers, commits = Writers(writer_count), WriterCommits(range(writer_count))
    return MergedInput(
        TOPIC, writers, commits, arrival_s=0.05, is_table=False, offset=offset, done=done
    )


def fetch(inputs: Inputs, topic: str, messages: Sequence[Message], now_s: float) -> None:
    """The client has all that is in the partition at this time."""
    progress = inputs.progress[topic]
    if messages:
        progress.note_arrival(messages[-1].offset() + 1, now_s)
        inputs.add(topic, messages)
    progress.note_end(progress.received_offset)
    progress.sample(progress.received_offset, now_s, now_s)


def records(messages: Sequence[Message]) -> list[str]:
    return [(m.value() or b"").decode() for m in messages if m.key() is not None]


def take_all(inputs: Inputs, limit: int = 3) -> list[Message]:
    taken: list[Message] = []
    while (one := inputs.take(limit)) is not None:
        taken += one[1]
    return taken


def test_a_record_waits_until_nothing_earlier_is_on_its_way() -> None:
    log, direct = Log(), InputTopic("customers", lambda message: message.timestamp()[1])
    inputs = Inputs([direct, topic := merged(2)], 0.05)
    fetch(inputs, "customers", [Message("customers", 0, 0, (b"k", b"row", 5, None, None))], 1)
    fetch(inputs, "customers", [], 9)
    log.record(0, 4)
    log.record(0, 6)
    log.watermark(0, 6)
    fetch(inputs, TOPIC, log.read(), 1)
    assert inputs.take(9) is None
    assert inputs.is_waiting, "the other writer may have something earlier"
    log.record(1, 3)
    log.watermark(1, 5)
    fetch(inputs, TOPIC, log.read(3), 2)
    assert [m.timestamp()[1] for m in take_all(inputs)] == [3, 4, 5, 5]
    assert (inputs.is_waiting, topic.awaited_writers >> 1) == (True, 1)
    topic.commits.note(1, since_s=2.5, complete_s=2.5, next_ms=None)
    fetch(inputs, TOPIC, [], 3)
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


def test_of_too_many_messages_the_earliest_do_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(merged_input, "HELD_MAX", 10)
    log, found = Log(), merged(2)
    for time_ms in range(11):
        log.record(0, time_ms)
    found.add(log.read())
    inputs = Inputs([found])
    assert records(take_all(inputs)) == ["0:0"]
    assert found.has_overflowed


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(0, 9)), max_size=40), st.randoms())
def test_what_is_done_is_not_done_again_after_a_restart(
    sent: list[tuple[int, int]], rng: random.Random
) -> None:
    """Whatever is worked through and committed in between: each record once, each writer's in order."""
    log = Log()
    for writer, time_ms in sent:
        if rng.random() < 0.3:
            log.watermark(writer, time_ms)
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


def test_clearing_forgets_the_watermarks_that_were_not_processed() -> None:
    log, topic = Log(), merged(1)
    log.record(0, 4)
    log.watermark(0, 4)
    topic.add(log.read())
    topic.clear()
    assert (len(topic), topic.next_offset, topic.until_ms(0.0)) == (0, 0, -1)


def test_a_turn_ends_at_a_time_or_a_limit_but_takes_one_message() -> None:
    log, topic = Log(), merged(1)
    for time_ms in range(9):
        log.record(0, time_ms)
    log.watermark(0, 6)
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
    assert topic.take(9)[-1].key() is None, "a watermark follows the records of its writer"


def live(other_state: int = BUSY) -> tuple[Log, MergedInput, Inputs]:
    """Writer 0 has committed a record, which came at second 1, after the last watermark of writer 1."""
    log, topic = Log(), merged(2)
    inputs = Inputs([topic], 0.05)
    log.watermark(1, 1, other_state)
    log.record(0, 9)
    log.watermark(0, 9)
    fetch(inputs, TOPIC, log.read(), 1)
    topic.commits.note(0, since_s=1, complete_s=99, next_ms=None)
    return log, topic, inputs


@pytest.mark.parametrize("state", [IDLE, BUSY])
def test_a_live_record_waits_for_a_writer_with_earlier_input_however_long_it_takes(
    state: int,
) -> None:
    log, topic, inputs = live(state)
    topic.commits.note(1, since_s=0, complete_s=0.5, next_ms=None)
    for now_s in 2, 60, 86_400:
        fetch(inputs, TOPIC, [], now_s)
        assert records(take_all(inputs)) == []
    log.record(1, 5)
    log.watermark(1, 5)
    topic.commits.note(1, since_s=86_401, complete_s=86_401, next_ms=None)
    assert records(take_all(inputs)) == [], "its commit is known, but not fetched"
    fetch(inputs, TOPIC, log.read(3), 86_402)
    assert records(take_all(inputs)) == ["1:3", "0:1"]


def test_a_writer_without_input_holds_up_no_record_even_if_it_is_dead() -> None:
    _, topic, inputs = live()
    topic.commits.note(1, since_s=0, complete_s=1.1, next_ms=None)
    fetch(inputs, TOPIC, [], 1.1)
    assert records(take_all(inputs)) == ["0:1"]


@pytest.mark.parametrize(("next_ms", "taken"), [(8, []), (10, ["0:1"])])
def test_a_writer_whose_next_record_is_known_to_be_later_holds_up_no_record(
    next_ms: int, taken: list[str]
) -> None:
    _, topic, inputs = live()
    topic.commits.note(1, since_s=0, complete_s=0.5, next_ms=next_ms)
    fetch(inputs, TOPIC, [], 1.1)
    assert records(take_all(inputs)) == taken


def test_a_writer_whose_times_stay_behind_delays_the_others_only_for_a_commit() -> None:
    log, topic, inputs = live()
    for now_s, taken in (1.1, ["1:3"]), (1.2, ["1:5", "0:1"]):
        log.record(1, 2)
        log.watermark(1, 2)
        topic.commits.note(1, since_s=now_s - 0.01, complete_s=now_s - 0.1, next_ms=None)
        fetch(inputs, TOPIC, log.read()[-2:], now_s)
        assert records(take_all(inputs)) == taken


@pytest.mark.parametrize("seed", range(20))
def test_messages_of_the_native_codec_are_ordered_like_any_others(seed: int) -> None:
    chance, log, writer = random.Random(seed), Log(), 0
    for _ in range(300):
        writer = chance.randrange(3) if chance.random() < 0.2 else writer
        chance.choices([log.record, log.watermark], [9, 1])[0](writer, chance.randrange(1, 1_000))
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


def test_on_a_backlog_the_watermarks_alone_release_records() -> None:
    log, inputs = Log(), Inputs([merged(2)])
    log.record(0, 4)
    log.record(0, 9)
    log.watermark(0, 9)
    log.watermark(1, 5)
    inputs.add(TOPIC, log.read())
    assert records(take_all(inputs)) == ["0:0"]
