"""The idempotent producer, against leaders that fail and change as the tests decide."""

from __future__ import annotations

import random
import threading
import time
from collections import defaultdict, deque
from contextlib import closing
from functools import cache
from uuid import uuid4

import pytest
from kio.schema.errors import ErrorCode

from flowlog.base.backoff import Backoff
from flowlog.client.direct import producer as module
from flowlog.client.direct.brokers import Brokers
from flowlog.client.direct.producer import DeliveryError, Producer
from flowlog.client.records import OutgoingRecord
from flowlog.records.batch import HEADER_BYTES, SEQUENCE_MAX, RecordBatchView, add_to_sequence
from flowlog.records.builder import build_batch
from flowlog.records.record import Record, iter_records
from flowlog.streams.connection.direct_writer import DirectWriter
from flowlog.wire import messages
from tests.client.direct.scripted import DEADLINE_S, HANG_UP, PRODUCE, SILENCE, topic_row
from tests.waiting import Deadline

INIT_PRODUCER_ID = 22


class Leaders:
    """Two brokers that share the logs of topic "t", and check sequence numbers as Kafka does."""

    def __init__(self, servers, partition_count=2):
        self.servers = dict(enumerate(servers, 1))
        self.values = defaultdict(list)
        self.before = self.after = lambda node: None
        """May return an error, HANG_UP or SILENCE, before or after the batches are appended."""
        self.refusal = lambda records: None
        """May return the error for one batch."""
        self.leaders, self.producer_ids = [(1, 0)] * partition_count, []
        self._recent = defaultdict(lambda: deque(maxlen=5))
        self._lock, self._topic_id = threading.Lock(), uuid4()
        for node, server in self.servers.items():
            server.nodes, server.served[INIT_PRODUCER_ID] = self.servers, 4
            server.handlers[INIT_PRODUCER_ID] = self._new_id
            server.handlers[PRODUCE] = lambda request, node=node: self._produce(node, request)
        self._publish()

    def move(self, partition):
        node, epoch = self.leaders[partition]
        self.leaders[partition] = 3 - node, epoch + 1
        self._publish()

    def _publish(self):
        for server in self.servers.values():
            server.topics = [topic_row("t", self._topic_id, *self.leaders)]

    def _new_id(self, _request):
        self.producer_ids.append(len(self.producer_ids))
        return messages.init_producer_id.InitProducerIdResponse(producer_id=self.producer_ids[-1])

    def _produce(self, node, request):
        with self._lock:
            [topic], fault = request.topic_data, self.before(node)
            if not fault:
                codes = [self._append(node, row) for row in topic.partition_data]
                fault = self.after(node)
        if fault in (HANG_UP, SILENCE):
            return fault
        kinds = messages.produce
        rows = [
            kinds.PartitionProduceResponse(index=row.index, error_code=fault or codes[at])
            for at, row in enumerate(topic.partition_data)
        ]
        topics = [kinds.TopicProduceResponse(name="t", partition_responses=rows)]
        return kinds.ProduceResponse(responses=topics)

    def _append(self, node, row):
        if self.leaders[row.index][0] != node:
            return ErrorCode.not_leader_or_follower
        if code := self.refusal(bytes(row.records)):
            return code
        batch = RecordBatchView(row.records)
        recent = self._recent[row.index, batch.producer_id, batch.producer_epoch]
        numbers = batch.base_sequence, add_to_sequence(batch.base_sequence, batch.record_count)
        if numbers not in recent:
            if recent and recent[-1][1] != numbers[0]:
                return ErrorCode.out_of_order_sequence_number
            recent.append(numbers)
            records = iter_records(batch, max_decompressed_bytes=2**20)
            self.values[row.index] += [record.value for record in records]
        return ErrorCode.none


def body(partition, *values):
    records = build_batch([Record(None, value, (), 5) for value in values])[HEADER_BYTES:]
    return partition, len(values), 5, 5, records


def flush(producer):
    assert producer.flush(Deadline(DEADLINE_S).has_passed)
    assert producer.size_bytes == 0


@pytest.fixture
def cluster(new_server, monkeypatch):
    monkeypatch.setattr("flowlog.client.direct.brokers.RETRY_S", 0.002)
    monkeypatch.setattr(module, "BACKOFF_S", Backoff(0.005, 0.005))
    monkeypatch.setattr(module, "STALL_S", 0.02)
    return Leaders([new_server(), new_server()])


@pytest.fixture
def open_producer(cluster, connect):
    def make(properties=None, **options):
        properties = {
            "reconnect.backoff.ms": 1,
            "reconnect.backoff.max.ms": 2,
            **(properties or {}),
        }
        return Producer(connect(cluster.servers[1].settings(properties)), **options)

    return make


@pytest.mark.parametrize("seed", range(6))
def test_each_record_is_written_once_and_in_order(cluster, open_producer, seed):
    faults, draw = random.Random(seed), random.Random(-seed)

    def fault(*choices):
        if faults.random() < 0.05:
            cluster.move(faults.randrange(2))
        return faults.choice([HANG_UP, *choices]) if faults.random() < 0.15 else None

    cluster.before = lambda _: fault(ErrorCode.not_enough_replicas)
    cluster.after = lambda _: fault(ErrorCode.request_timed_out)
    compression = ["none", "gzip", "snappy", "lz4", "zstd"][seed % 5]
    producer, sent = open_producer({"compression.type": compression}), defaultdict(list)
    for number in range(100):
        partition = draw.randrange(2)
        values = [b"%d.%d" % (number, n) * 20 for n in range(draw.randint(1, 3))]
        producer.add("t", body(partition, *values))
        sent[partition] += values
        if draw.random() < 0.3:
            producer.pump(0.001)
    flush(producer)
    assert cluster.values == sent
    assert len(cluster.producer_ids) == 1


def test_the_second_batch_does_not_overtake_a_first_that_fails(cluster, open_producer):
    faults = [ErrorCode.not_enough_replicas]
    cluster.before = lambda _: faults and faults.pop()
    producer = open_producer()
    for value in b"a", b"b":
        producer.add("t", body(0, value))
    flush(producer)
    assert cluster.values[0] == [b"a", b"b"]


def test_a_silent_leader_is_left_as_soon_as_it_has_a_successor(cluster, open_producer):
    cluster.after = lambda node: node == 1 and (cluster.move(0) or SILENCE)
    producer = open_producer({"socket.timeout.ms": 300_000})
    producer.add("t", body(0, b"a"))
    flush(producer)
    assert cluster.values[0] == [b"a"]


def test_sequence_numbers_wrap_around(cluster, open_producer):
    producer = open_producer()
    producer.add("t", body(1, b"other"))
    flush(producer)
    producer._sequences["t", 0] = SEQUENCE_MAX
    for values in (b"a", b"b"), (b"c",):
        producer.add("t", body(0, *values))
    flush(producer)
    assert cluster.values[0] == [b"a", b"b", b"c"]


@pytest.mark.parametrize(
    ("fault", "code"),
    [
        (ErrorCode.message_too_large, "RECORD_TOO_LARGE"),
        (ErrorCode.corrupt_message, "CORRUPT_MESSAGE"),
        (ErrorCode.topic_authorization_failed, "NOT_ALLOWED"),
        (ErrorCode.not_enough_replicas, "TIMED_OUT"),
    ],
)
def test_nothing_follows_a_failed_batch_until_the_reset(cluster, open_producer, fault, code):
    cluster.before = lambda _: fault
    producer = open_producer()
    producer._delivery_timeout_s = 0.1 if code == "TIMED_OUT" else DEADLINE_S
    producer.add("t", body(0, b"refused"))
    with pytest.raises(DeliveryError) as caught:
        flush(producer)
    assert (caught.value.topic, caught.value.code) == ("t", code)
    producer.add("t", body(1, b"dropped"))
    with pytest.raises(DeliveryError):
        flush(producer)
    cluster.before, producer._delivery_timeout_s = lambda _: None, DEADLINE_S
    producer.reset()
    producer.add("t", body(1, b"again"))
    flush(producer)
    assert cluster.values[1] == [b"again"]


def test_a_topic_that_stays_missing_fails_its_batches(cluster, open_producer):
    missing = ErrorCode.unknown_topic_or_partition
    for server in cluster.servers.values():
        server.topics = [messages.metadata.MetadataResponseTopic(name="t", error_code=missing)]
    producer = open_producer({"topic.metadata.propagation.max.ms": 50})
    producer.add("t", body(0, b"a"))
    with pytest.raises(DeliveryError) as caught:
        flush(producer)
    assert caught.value.code == "TOPIC_NOT_FOUND"


def test_a_leader_may_wait_for_its_followers_for_longer_than_other_requests_may_take(cluster):
    arrivals = []
    cluster.before = lambda node: arrivals.append(node) or time.sleep(1)
    with closing(Brokers(cluster.servers[1].settings(), timeout_s=0.5)) as brokers:
        producer = Producer(brokers)
        producer.add("t", body(0, b"a"))
        flush(producer)
    assert arrivals == [1]


@pytest.mark.parametrize("seed", range(3))
def test_a_writer_reports_each_record_and_goes_on_after_those_that_fail(cluster, seed):
    faults, draw = random.Random(seed), random.Random(-seed)
    refusals = [ErrorCode.message_too_large, ErrorCode.unknown_producer_id]

    def before(_node):
        if faults.random() < 0.05:
            cluster.move(faults.randrange(2))
        return HANG_UP if faults.random() < 0.1 else None

    @cache  # Two leaders may get the same batch. Real ones do not write it and refuse it too.
    def refusal(_records):
        return faults.choice(refusals) if faults.random() < 0.2 else None

    cluster.before, cluster.refusal, sent = before, refusal, []
    quick = {"reconnect.backoff.ms": 1, "reconnect.backoff.max.ms": 2, "batch.size": 100}
    with closing(DirectWriter(cluster.servers[1].settings(quick))) as writer:
        for number in range(300):
            value = b"%d" % number
            sent.append((value, writer.write("t", OutgoingRecord(value, value))))
            if draw.random() < 0.1:
                sent[-1][1].exception(DEADLINE_S)
    written = defaultdict(list)
    for value, future in sent:
        if future.exception(0) is None:
            written[future.result().partition].append(value)
        else:
            assert future.exception().code in ("RECORD_TOO_LARGE", "UNKNOWN_PRODUCER_ID")
    assert cluster.values == written
    assert 100 < sum(map(len, written.values())) < 300
