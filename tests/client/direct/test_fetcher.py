"""The fetcher, against logs and failures that the tests decide."""

from __future__ import annotations

import random
import threading
from collections import defaultdict
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest
from kio.schema.errors import ErrorCode

from flowlog.client.direct import fetching
from flowlog.client.direct.fetcher import BEGINNING, END, Fetcher, Jump
from flowlog.client.errors import ClientError
from flowlog.records.batch import Codec
from flowlog.records.builder import seal
from flowlog.records.native import codec
from flowlog.records.record import Record, iter_records
from tests.client.direct.scripted import DEADLINE_S, FETCH, HANG_UP, SILENCE, topic_row
from tests.client.direct.scripted_log import ScriptedLog, ScriptedTopic
from tests.waiting import wait_until

pytestmark = pytest.mark.skipif(codec is None, reason="needs the native codec")

PART = ("t", 0)


def record_of(message):
    headers, (_, timestamp_ms) = tuple(message.headers() or ()), message.timestamp()
    return Record(message.key(), message.value(), headers, timestamp_ms, message.offset())


class Reading:
    """All that a fetcher has reported."""

    def __init__(self, fetcher):
        self.fetcher, self.records, self.ends = fetcher, defaultdict(list), {}
        self.jumps, self.errors = [], []

    def poll(self, limit=100):
        fetched = self.fetcher.poll(0.02, limit=limit)
        assert sum(map(len, fetched.records.values())) <= limit
        for part, messages in fetched.records.items():
            assert {(one.topic(), one.partition()) for one in messages} == {part}
            self.records[part] += map(record_of, messages)
        self.ends |= fetched.ends
        self.jumps += fetched.jumps
        self.errors += fetched.errors

    def until(self, reached, limit=100):
        wait_until(reached, step=lambda: self.poll(limit), deadline_s=DEADLINE_S)

    def values_to(self, end, part=PART):
        self.until(lambda: self.ends.get(part) == end)
        del self.ends[part]
        return [record.value for record in self.records.pop(part, [])]

    def failure(self):
        with pytest.raises(ClientError) as caught:
            self.until(lambda: False)
        return caught.value


@pytest.fixture
def read(server):
    def start(offsets, properties=None, **options):
        settings = server.settings({"fetch.error.backoff.ms": "1", **(properties or {})})
        fetcher = opened.enter_context(closing(Fetcher(settings, **options)))
        fetcher.assign(offsets)
        return Reading(fetcher)

    with ExitStack() as opened:
        yield start


@pytest.fixture
def log(server):
    return ScriptedTopic(server).logs[0]


def fill(log, draw):
    """Interleaved transactions, every compression, and what compaction leaves."""
    for _ in range(draw.randrange(60)):
        producer = draw.randrange(-1, 3)
        if producer in log.open and draw.random() < 0.5:
            log.end_transaction(producer, commits=draw.random() < 0.5)
            continue
        records = [
            Record(
                draw.choice([None, b"", draw.randbytes(5)]),
                draw.choice([None, draw.randbytes(draw.randrange(99))]),
                draw.choice([(), (("h", None), ("é", b"v"))]),
                draw.randrange(10**12),
            )
            for _ in range(draw.randint(1, 9))
        ]
        share = draw.choice([0, 0.5, 1, 1])
        kept = [n for n in range(len(records)) if draw.random() < share]
        log.append(records, codec=draw.choice(list(Codec)), producer=producer, kept=kept)
        log.end += draw.choice([0, 0, 0, 7])
    log.write(b"last")
    for producer in list(log.open):
        log.end_transaction(producer, commits=draw.random() < 0.5)


@pytest.mark.parametrize("seed", range(25))
def test_exactly_the_committed_records_arrive_whatever_the_reader_does(server, read, seed):
    draw, topic = random.Random(seed), ScriptedTopic(server, 3)
    server.served[FETCH] = draw.choice([4, 11, 12, 13])
    logs = {("t", number): log for number, log in enumerate(topic.logs)}
    for log in topic.logs:
        fill(log, draw)
    sizes = {n: draw.choice([1, 300, 5000]) for n in ("fetch.max.bytes", "fetch.message.max.bytes")}
    starts = {part: draw.randrange(log.end) for part, log in logs.items()}
    reading, paused = read(starts, sizes), set()
    for _ in range(30):
        part, action = draw.choice(list(logs)), draw.random()
        if action < 0.1:
            starts[part] = draw.randrange(logs[part].end)
            reading.fetcher.seek({part: starts[part]})
            reading.records[part], reading.ends[part] = [], None
        elif action < 0.4:
            paused ^= {part}
            (reading.fetcher.pause if part in paused else reading.fetcher.resume)([part])
        before = [len(reading.records[part]) for part in paused]
        if len(reading.ends.keys() | paused) < len(logs) or action < 0.1:
            reading.poll(draw.randint(1, 12))
        assert before == [len(reading.records[part]) for part in paused]
    reading.fetcher.resume(logs)
    reading.until(lambda: all(reading.ends.get(p) == log.end for p, log in logs.items()), 7)

    for part, log in logs.items():
        assert reading.records[part] == [r for r in log.committed if r.offset >= starts[part]]
        assert reading.fetcher.position(part) == reading.fetcher.seen_ends(logs)[part] == log.end
    assert not reading.jumps + reading.errors


def test_batches_hold_the_same_records(log, read):
    fill(log, random.Random(5))
    start = log.committed[4].offset
    fetcher, found, ends = read({PART: start}).fetcher, [], {}
    while not ends:
        fetched = fetcher.poll_batches(DEADLINE_S, limit_bytes=500)
        for batch in fetched.records.get(PART, []):
            records = iter_records(batch.view, max_decompressed_bytes=2**20)
            found += [record for record in records if record.offset >= batch.first_offset]
        ends = fetched.ends
    assert (found, ends) == (log.committed[4:], {PART: log.end})


def test_the_end_is_before_an_open_transaction_and_is_reported_again_after_a_resume(log, read):
    log.write(b"a")
    log.append([Record(None, b"b")], producer=1)
    reading = read({PART: BEGINNING})
    assert reading.values_to(1) == [b"a"]
    assert reading.fetcher.seen_ends([PART]) == {PART: 2}
    reading.fetcher.pause([PART])
    reading.fetcher.resume([PART])
    assert reading.values_to(1) == []
    assert read({PART: END}).values_to(1) == []


def test_memory_is_bounded_and_partitions_take_turns(server, read):
    topic = ScriptedTopic(server, 4)
    for log in topic.logs:
        for _ in range(100):
            log.write(*[bytes(1000)] * 10)
    parts = [("t", number) for number in range(4)]
    reading = read(dict.fromkeys(parts, 0), {"queued.max.messages.kbytes": "256"})
    reading.until(lambda: sum(map(len, reading.records.values())) >= 200, limit=1)
    assert topic.sent_bytes < 200_000 + 3 * 256 * 1024
    assert min(len(reading.records[part]) for part in parts) >= 40


@pytest.mark.parametrize(
    ("place", "byte", "is_sealed"),
    [(-2, 0, False), (60, 2, True), (22, 1, True), (22, 7, True), (7, 0, True), (16, 1, True)],
    ids=["checksum", "count", "not gzip", "unknown codec", "offset", "format"],
)
def test_nothing_is_delivered_beyond_damage_until_it_is_repaired(log, read, place, byte, is_sealed):
    for value in b"a", b"b", b"c":
        log.write(value)
    damaged = log.batches[1].copy()
    damaged[place] = byte
    if is_sealed:
        seal(damaged)
    log.damage = log.batches[1], damaged
    reading = read({PART: 0})
    for _ in range(2):
        error = reading.failure()
        assert error.code == "RECORDS_DAMAGED"
        assert "t-0" in str(error)
        assert "offset 1" in str(error)
        assert [record.value for record in reading.records[PART]] == [b"a"]
    log.damage = None
    reading.fetcher.seek({PART: reading.fetcher.position(PART)})
    assert reading.values_to(3) == [b"a", b"b", b"c"]


def test_responses_are_kept_within_what_the_client_receives(log, read):
    for _ in range(30):
        log.write(bytes(1000))
    assert len(read({PART: 0}, {"receive.message.max.bytes": "20000"}).values_to(30)) == 30


@pytest.mark.parametrize(("reset", "values"), [("EARLIEST", [b"a"]), ("Latest", [])])
def test_the_offset_reset_may_have_any_case(log, read, reset, values):
    log.write(b"a")
    assert read({PART: -1001}, {"auto.offset.reset": reset}).values_to(1) == values


def test_a_batch_beyond_what_the_client_receives_is_an_error(log, read):
    log.write(bytes(30_000))
    error = read({PART: 0}, {"receive.message.max.bytes": "20000"}).failure()
    assert error.code == "RECORD_TOO_LARGE"
    assert "receive.message.max.bytes" in error.hint


def test_a_batch_that_expands_too_far_is_an_error(log, read):
    log.append([Record(None, bytes(50_000))], codec=Codec.ZSTD)
    error = read({PART: 0}, {"receive.message.max.bytes": "20000"}).failure()
    assert error.code == "RECORD_TOO_LARGE"


def test_an_offset_out_of_range_is_a_reported_jump(log, read):
    log.write(b"a", b"b")
    log.write(b"c")
    log.start = 2
    reading = read({PART: 1}, reset=BEGINNING)
    assert reading.values_to(3) == [b"c"]
    assert reading.jumps == [Jump(PART, 1, 2, "out of range")]


def test_a_truncated_log_is_read_again_from_where_it_differs(server, read):
    topic, new = ScriptedTopic(server), ScriptedLog()
    for log in topic.logs[0], new:
        log.write(b"a")
    topic.logs[0].write(b"lost")
    new.epoch = 1
    new.write(b"b", b"c")
    reading = read({PART: 0})
    assert reading.values_to(2) == [b"a", b"lost"]
    topic.logs[0] = new
    assert reading.values_to(3) == [b"b", b"c"]
    assert reading.jumps == [Jump(PART, 2, 1, "truncated")]


def test_a_log_that_has_gone_back_to_an_earlier_epoch_is_reported(server, read):
    """As after a restore from a backup, if new records have already passed the reader's offset."""
    topic, restored = ScriptedTopic(server), ScriptedLog()
    topic.logs[0].epoch = 5
    topic.logs[0].write(b"lost")
    restored.write(b"a")
    restored.write(b"b")
    reading = read({PART: 0})
    assert reading.values_to(1) == [b"lost"]
    topic.logs[0] = restored
    assert reading.values_to(2) == [b"a", b"b"]
    assert reading.jumps == [Jump(PART, 1, 0, "out of range")]


def test_a_deleted_topic_is_reported_and_its_successor_is_read_from_the_start(
    server, log, read, monkeypatch
):
    monkeypatch.setattr(fetching, "MISSING_S", 0)
    log.write(b"old")
    reading = read({PART: 0})
    assert reading.values_to(1) == [b"old"]
    server.topics, log.error = [topic_row("t", None)], ErrorCode.unknown_topic_id
    server.topics[0].error_code = ErrorCode.unknown_topic_or_partition
    reading.until(lambda: reading.errors)
    assert reading.errors[0].code == "TOPIC_NOT_FOUND"
    ScriptedTopic(server).logs[0].write(b"a", b"b")
    assert reading.values_to(2) == [b"a", b"b"]
    assert reading.jumps == [Jump(PART, 1, 0, "recreated")]


@pytest.mark.parametrize("where", ["metadata", "fetch"])
def test_a_missing_permission_is_raised(server, log, read, where):
    log.error = ErrorCode.topic_authorization_failed
    if where == "metadata":
        server.topics[0].error_code = log.error
    assert read({PART: 0}).failure().code == "NOT_ALLOWED"


@pytest.mark.parametrize("failure", [SILENCE, HANG_UP, ErrorCode.not_leader_or_follower])
def test_reading_goes_on_at_a_new_leader(server, new_server, read, failure):
    successor = new_server()
    topic, moved = ScriptedTopic(server), ScriptedTopic(successor)
    server.nodes[2] = successor
    moved.id, successor.nodes, successor.topics = topic.id, server.nodes, server.topics
    for log in topic.logs[0], moved.logs[0]:
        log.write(b"a")
    reading = read({PART: 0})
    assert reading.values_to(1) == [b"a"]
    if isinstance(failure, ErrorCode):
        topic.logs[0].error = failure
    else:
        server.handlers[FETCH] = lambda _: failure
    reading.until(lambda: reading.fetcher.cut_off([PART], 0))
    moved.logs[0].write(b"b")
    server.topics = successor.topics = [topic_row("t", topic.id, (2, 1))]
    assert reading.values_to(2) == [b"b"]
    assert not reading.jumps + reading.errors


def test_another_thread_ends_a_poll(log, read):
    reading = read({PART: 0})
    reading.values_to(0)
    threading.Thread(target=reading.fetcher.wake).start()
    assert not reading.fetcher.poll(3600, limit=1).records


def test_a_log_that_was_truncated_below_a_commit_is_noticed(server, read):
    topic = ScriptedTopic(server)
    [log] = topic.logs
    log.write(b"kept")
    log.epoch, server.topics = 1, [topic_row("t", topic.id, (1, 1))]
    log.write(b"new", b"newer", b"newest")
    reading = read({PART: 3})
    reading.fetcher.expect_epoch(PART, 3, 0)
    assert reading.values_to(4) == [b"new", b"newer", b"newest"]
    assert reading.jumps == [Jump(PART, 3, 1, "truncated")]
    assert [reading.fetcher.epoch_before(PART, offset) for offset in (1, 4, 5)] == [-1, 1, -1]


@pytest.mark.parametrize(
    "fault", [HANG_UP, SILENCE, ErrorCode.offset_out_of_range], ids=["closed", "silent", "error"]
)
def test_a_follower_does_not_decide_where_a_log_ends_and_may_fail(server, new_server, read, fault):
    follower = new_server()
    topic, copy = ScriptedTopic(server), ScriptedTopic(follower)
    copy.id, follower.topics = topic.id, server.topics
    server.nodes = follower.nodes = {1: server, 2: follower}

    def redirect(request):
        response = topic.fetch(request)
        [row] = response.responses[0].partitions
        if request.rack_id:
            row.records, row.preferred_read_replica = b"", 2
        return response

    server.handlers[FETCH] = redirect
    copy.logs[0].write(b"a")
    topic.logs[0].write(b"a")
    topic.logs[0].write(b"b")
    reading = read({PART: 0}, {"client.rack": "west"})
    reading.until(lambda: reading.records)
    assert reading.ends.get(PART) != 1
    assert reading.fetcher.seen_ends([PART]) == {PART: 2}
    if isinstance(fault, ErrorCode):
        copy.logs[0].error = fault
    else:
        follower.handlers[FETCH] = lambda _: fault
    assert (reading.values_to(2), reading.jumps) == ([b"a", b"b"], [])


def test_a_single_poll_gets_what_the_leader_has_and_leaves_no_request(read, log):
    reading = read({PART: 0})
    reading.fetcher.poll = reading.fetcher.poll_once
    reading.values_to(0)
    for value in b"a", b"b":
        log.append([Record(None, value)])
    found = reading.fetcher.poll_once(DEADLINE_S, limit=10)
    assert ([one.value() for one in found.records[PART]], found.ends) == ([b"a", b"b"], {PART: 2})
    assert not reading.fetcher._fetching._requests


def test_an_unhurried_topic_is_read_to_its_end_at_once_and_then_only_after_a_rest(
    server, read, monkeypatch
):
    monkeypatch.setattr(fetching, "REST_MS", 10**9)
    unhurried, urgent = ScriptedTopic(server), ScriptedTopic(server)
    by_id, other = {unhurried.id: unhurried, urgent.id: urgent}, ("urgent", 0)
    server.topics = [topic_row("t", unhurried.id, (1, 0)), topic_row("urgent", urgent.id, (1, 0))]

    def fetch_both(request):
        response, *rest = (
            by_id[topic.topic_id].fetch(replace(request, topics=[topic]))
            for topic in request.topics
        )
        response.responses += [topic for more in rest for topic in more.responses]
        return response

    server.handlers[FETCH] = fetch_both
    log = unhurried.logs[0]
    log.write(b"a")
    log.write(b"b")
    reading = read({PART: 0, other: 0}, {"max.partition.fetch.bytes": "1"}, unhurried=["t"])
    assert reading.values_to(2) == [b"a", b"b"]
    log.write(b"c")
    for end in range(1, 4):
        urgent.logs[0].write(b"now")
        assert reading.values_to(end, other) == [b"now"]
    assert PART not in reading.records
    assert not reading.fetcher.cut_off([PART], -DEADLINE_S), "no response is due"

    wait_until(
        lambda: PART in reading.records,
        step=lambda: (reading.fetcher.ask_leaders([PART]), reading.poll()),
    )
    assert reading.values_to(3) == [b"c"]

    log.write(b"d")
    reading.fetcher.unassign([other])  # No other partition of its leader causes a fetch.
    monkeypatch.setattr(fetching, "REST_MS", 50)
    assert reading.values_to(4) == [b"d"]
