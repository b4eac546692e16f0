"""The direct sender on flowlog and on Apache Kafka, through a proxy that loses and delays requests.

What all senders promise is in `test_transports.py`.
"""

from __future__ import annotations

import random
import threading
import time
from collections import defaultdict
from contextlib import ExitStack, closing
from uuid import uuid4

import pytest
from confluent_kafka.admin import NewPartitions
from kio.schema.errors import ErrorCode

from flowlog.client.cluster import Cluster
from flowlog.client.direct.offset_commit import OffsetEntry
from flowlog.client.direct.producer import PRODUCE
from flowlog.client.direct.transaction import CommitInDoubtError
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import end_offsets, last_stable_offsets, partitions_of
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.client.wire_client import WireClient
from flowlog.records.native import codec
from flowlog.streams.errors import KeyMissingError, RecordTooLargeError
from flowlog.streams.partitioner import partition_of
from flowlog.streams.ports import CommitRefusedError, Committed, MetadataTooLargeError, SendError
from flowlog.streams.transports.direct.sender import open_sender
from flowlog.streams.transports.kafka.admin import KafkaAdmin
from flowlog.wire import messages
from tests.e2e.broker_proxy import API_VERSIONS, BrokerProxy
from tests.e2e.running_worker import read_committed
from tests.waiting import Deadline, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.skipif(codec is None, reason="needs the native codec")]

HEARTBEAT = 68
OFFSET_COMMIT, INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN = 8, 22, 24
ADD_OFFSETS_TO_TXN, END_TXN, TXN_OFFSET_COMMIT = 25, 26, 28
PATIENCE_S = 120
BROKERS = [
    pytest.param("flowlog_broker", marks=pytest.mark.thorough),
    pytest.param("kafka", marks=pytest.mark.kafka),
]
on_both = pytest.mark.parametrize("site", BROKERS, indirect=True)
thorough = pytest.mark.thorough


def row(value, key=b"k"):
    return key, value, time.time_ns() // 1_000_000, None, None


class Site:
    """A topic of three partitions, and the only member of a group with its name."""

    def __init__(self, bootstrap, stack):
        self.name, self._stack = f"app-{uuid4().hex[:8]}", stack
        self.cluster = Cluster(ClientSettings(bootstrap, timeout_s=PATIENCE_S))
        self.proxy = stack.enter_context(closing(BrokerProxy(bootstrap)))
        self.rules, self.is_stopping = self.proxy.rules, False
        create_topic(self.cluster, NewTopic(self.name, 3))
        self.membership = self.newest = None
        with closing(WireClient(self.cluster.settings)) as wire:
            wait_until(lambda: self._join(wire), what="joined")

    def entry_for(self, commit):
        return OffsetEntry(commit.topic, commit.partition, commit.offset, commit.metadata)

    def _join(self, wire):
        [address], member_id = self.cluster.settings.addresses(), uuid4().hex
        finding = messages.find_coordinator.FindCoordinatorRequest(key=self.name)
        wire.call(address, finding, (1, 3))
        request = messages.consumer_group_heartbeat.ConsumerGroupHeartbeatRequest(
            group_id=self.name,
            member_id=member_id,
            rebalance_timeout_ms=300_000,
            subscribed_topic_names=[self.name],
            topic_partitions=[],
        )
        response = wire.call(address, request, (1, 1))
        self.membership = self.newest = self.name, member_id, response.member_epoch, None
        return not response.error_code

    def current_membership(self):
        return self.newest

    def sender(self, version=2, **properties):
        """`version`: of the transaction protocol; 0 for none."""

        def without_features(_request, send):
            response = send()
            response.finalized_features = []
            return response

        if version == 1:
            self.rules[API_VERSIONS] = without_features
        properties = {name.replace("_", "."): value for name, value in properties.items()}
        settings = ClientSettings(self.proxy.bootstrap, properties, PATIENCE_S)
        sender = open_sender(
            settings, self.name, is_transactional=version > 0, is_stopping=lambda: self.is_stopping
        )
        assert getattr(sender._producer, "protocol_version", 0) == version
        return self._stack.enter_context(closing(sender))

    def commit(self, sender, offset=None, metadata="m"):
        offsets = [] if offset is None else [Committed(self.name, 0, offset, metadata)]
        assert sender.commit(offsets, self, Deadline(PATIENCE_S).has_passed)

    def messages(self, topic=None):
        """The committed ones, once no transaction is open."""
        cluster = self.cluster
        parts = partitions_of(cluster, topic or self.name)
        wait_until(
            lambda: last_stable_offsets(cluster, parts) == end_offsets(cluster, parts), what="ended"
        )
        return read_committed(cluster.settings.bootstrap, topic or self.name)

    def values(self, topic=None):
        return [message.value() for message in self.messages(topic)]

    def committed(self):
        view = KafkaAdmin(self.cluster)
        return [(one.offset, one.metadata) for one in view.commits(self.name, [(self.name, 0)])]

    def refuse(self, api_key, error):
        """The next request gets this error, and the broker does not see it."""

        def rule(request, _send):
            del self.rules[api_key]
            return refusal(api_key, request, error)

        self.rules[api_key] = rule


def refusal(api_key, request, error):
    if api_key == PRODUCE:
        kinds = messages.produce
        topics = [
            kinds.TopicProduceResponse(
                name=topic.name,
                partition_responses=[
                    kinds.PartitionProduceResponse(index=one.index, error_code=error)
                    for one in topic.partition_data
                ],
            )
            for topic in request.topic_data
        ]
        return kinds.ProduceResponse(responses=topics)
    if api_key == END_TXN:
        return messages.end_txn.EndTxnResponse(error_code=error)
    kinds, name = messages.offset_commit, "OffsetCommitResponse"
    if api_key == TXN_OFFSET_COMMIT:
        kinds, name = messages.txn_offset_commit, f"Txn{name}"
    rows = [getattr(kinds, f"{name}Partition")(error_code=error)]
    topic = getattr(kinds, f"{name}Topic")(name=request.topics[0].name, partitions=rows)
    return getattr(kinds, name)(topics=[topic])


def hang_up(_request=None, _send=None):
    raise EOFError


@pytest.fixture
def site(request):
    with ExitStack() as stack:
        broker = request.getfixturevalue(getattr(request, "param", "flowlog_broker"))
        yield Site(broker.bootstrap, stack)


@on_both
@pytest.mark.parametrize("version", [0, 1, 2])
def test_what_is_committed_is_there_once_and_in_order(site, version, monkeypatch):
    monkeypatch.setattr("flowlog.client.direct.brokers.RETRY_S", 0.005)
    faults, draw = random.Random(version), random.Random(10 + version)

    def unreliable(api_key):
        def rule(request, send):
            chance = faults.random()
            if chance < 0.07:
                hang_up()
            if chance < 0.14 and api_key == PRODUCE:
                return refusal(api_key, request, ErrorCode.not_leader_or_follower)
            response = send()
            return hang_up() if chance > 0.9 else response

        return rule

    coordinated = INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN, ADD_OFFSETS_TO_TXN, END_TXN
    for api_key in PRODUCE, OFFSET_COMMIT, TXN_OFFSET_COMMIT, *coordinated:
        site.rules[api_key] = unreliable(api_key)
    sender = site.sender(
        version,
        batch_size=1000,
        queue_buffering_max_kbytes=8,
        reconnect_backoff_ms=1,
        compression_type=["lz4", "zstd", "gzip"][version],
    )
    expected = defaultdict(list)
    for number in range(1, 16):
        rows = [
            (b"%d" % draw.randrange(9), b"%d.%d" % (number, n) * 9, 5 + n, headers, None)
            for n, headers in enumerate(draw.choices([None, [("h", b"v"), ("h", None)]], k=150))
        ]
        for start in range(0, len(rows), 50):
            assert not sender.send(site.name, rows[start : start + 50])
        if version and number % 4 == 0:
            sender.roll_back()
            continue
        site.commit(sender, number)
        for one in rows:
            expected[partition_of(one[0], 3)].append(one[:4])
    found = defaultdict(list)
    for one in site.messages():
        found[one.partition()].append((one.key(), one.value(), one.timestamp()[1], one.headers()))
    assert found == expected
    wait_until(lambda: site.committed() == [(15, "m")], what="the offset")


@on_both
@pytest.mark.parametrize("version", [1, 2])
def test_a_fenced_sender_is_refused_until_it_rolls_back(site, version):
    zombie = site.sender(version, linger_ms=0)
    zombie.send(site.name, [row(b"lost")])
    parts = partitions_of(site.cluster, site.name)
    wait_until(lambda: any(end_offsets(site.cluster, parts).values()), what="written")
    zombie.end_transaction_of(zombie.transactional_id)
    with pytest.raises(CommitRefusedError):
        site.commit(zombie, 1)
    zombie.replace_failed_producer()
    with pytest.raises(CommitRefusedError):
        site.commit(zombie, 1)
    zombie.roll_back()
    zombie.send(site.name, [row(b"kept")])
    site.commit(zombie)
    assert (site.values(), site.committed()) == ([b"kept"], [])


@on_both
@pytest.mark.parametrize("version", [1, 2])
def test_a_commit_that_may_have_succeeded_is_not_reported_as_refused(site, version):
    sender, other = site.sender(version), site.sender(version)

    def commit_then_fence(_request, send):
        del site.rules[END_TXN]
        send()
        other.end_transaction_of(sender.transactional_id)
        hang_up()

    site.rules[END_TXN] = commit_then_fence
    sender.send(site.name, [row(b"a")])
    with pytest.raises(CommitInDoubtError) as caught:
        site.commit(sender, 1)
    assert is_transient(caught.value), "the worker starts again from the group's offsets"
    assert site.values() == [b"a"]


@on_both
@pytest.mark.parametrize("version", [1, 2])
def test_a_late_copy_of_a_commit_does_not_commit_the_next_transaction(site, version):
    sender = site.sender(version, linger_ms=0, socket_timeout_ms=500)
    is_due, is_done = threading.Event(), threading.Event()

    def delay(_request, send):
        del site.rules[END_TXN]
        is_due.wait(PATIENCE_S)
        send()
        is_done.set()
        hang_up()

    site.rules[END_TXN] = delay
    sender.send(site.name, [row(b"kept")])
    site.commit(sender)
    sender.send(site.name, [row(b"lost")])
    wait_until(lambda: not sender._has_work.is_set(), what="written")
    is_due.set()
    assert is_done.wait(PATIENCE_S)
    sender.roll_back()
    assert site.values() == [b"kept"]


@on_both
def test_rows_that_a_topic_rejects_are_handed_back_on_the_next_attempt(site):
    topic, sender = f"{site.name}-strict", site.sender()
    config = {"max.message.bytes": "5000", "cleanup.policy": "compact"}
    create_topic(site.cluster, NewTopic(topic, 1, 1, config))
    good = [row(bytes(1000), b"%d" % number) for number in range(20)]
    large, keyless = row(bytes(6000)), row(b"v", None)
    sender.send(topic, [*good, large, keyless])
    with pytest.raises(CommitRefusedError):
        site.commit(sender)
    sender.roll_back()
    refused = sender.send(topic, [*good, large, keyless])
    site.commit(sender)
    assert [(type(error), one) for error, one in refused] == [
        (RecordTooLargeError, large),
        (KeyMissingError, keyless),
    ]
    assert site.values(topic) == [one[1] for one in good]
    with pytest.raises(RecordTooLargeError):
        sender.send_to(topic, 0, [large[:3]])


@thorough
def test_rows_that_no_topic_could_take_are_handed_back_at_once(site):
    sender = site.sender(message_max_bytes=1000)
    large, wrong = row(bytes(1000)), row(7)
    refused = sender.send(site.name, [row(b"a"), wrong, large, row(b"b")])
    assert [(type(error), one) for error, one in refused] == [
        (TypeError, wrong),
        (RecordTooLargeError, large),
    ]
    site.commit(sender)
    assert site.values() == [b"a", b"b"]


@thorough
@pytest.mark.parametrize("version", [0, 2])
def test_a_stale_epoch_is_replaced_only_by_a_newer_one_of_the_same_member(site, version):
    sender, api_key = site.sender(version), TXN_OFFSET_COMMIT if version else OFFSET_COMMIT
    group, member_id, epoch, _ = site.newest
    site.membership = group, member_id, epoch - 1, None
    site.refuse(api_key, ErrorCode.illegal_generation if version else ErrorCode.stale_member_epoch)
    site.commit(sender, 1)
    for site.membership in (group, "evicted", epoch - 1, None), (group, "", -1, None), None:
        if site.membership and site.membership[1]:
            site.refuse(api_key, ErrorCode.illegal_generation)
        with pytest.raises(CommitRefusedError):
            site.commit(sender, 2)
        sender.roll_back()
    wait_until(lambda: site.committed() == [(1, "m")], what="the offset")


@on_both
def test_a_commit_to_a_group_that_is_gone_is_refused(site):
    sender = site.sender(0)
    site.membership = site.newest = f"{site.name}-deleted", *site.membership[1:]
    with pytest.raises(CommitRefusedError):
        site.commit(sender, 1)


@thorough
@pytest.mark.parametrize(
    ("version", "api_key", "error", "kind", "code"),
    [
        (2, PRODUCE, "topic_authorization_failed", SendError, "NOT_ALLOWED"),
        (0, PRODUCE, "invalid_required_acks", SendError, "SEND_FAILED"),
        (0, PRODUCE, "out_of_order_sequence_number", CommitRefusedError, "COMMIT_REFUSED"),
        (2, PRODUCE, "transaction_abortable", CommitRefusedError, "COMMIT_REFUSED"),
        (0, OFFSET_COMMIT, "group_authorization_failed", ClientError, "NOT_ALLOWED"),
        (2, TXN_OFFSET_COMMIT, "group_authorization_failed", ClientError, "NOT_ALLOWED"),
        (0, OFFSET_COMMIT, "offset_metadata_too_large", MetadataTooLargeError, "COMMIT_REFUSED"),
        (
            1,
            TXN_OFFSET_COMMIT,
            "offset_metadata_too_large",
            MetadataTooLargeError,
            "COMMIT_REFUSED",
        ),
        (1, END_TXN, "invalid_txn_state", CommitRefusedError, "COMMIT_REFUSED"),
    ],
)
def test_a_refusal_has_its_error_and_the_sender_recovers(site, version, api_key, error, kind, code):
    sender = site.sender(version, linger_ms=900_000)
    site.commit(sender)  # Now the row lingers.
    site.refuse(api_key, ErrorCode[error])
    sender.send(site.name, [row(b"first")])
    with pytest.raises(kind) as caught:
        site.commit(sender, 1)
    assert (type(caught.value), caught.value.code) == (kind, code)
    sender.roll_back()
    sender.send(site.name, [row(b"second")])
    site.commit(sender, 2)
    assert site.values() == [b"first"] * (api_key == OFFSET_COMMIT) + [b"second"]


@thorough
def test_a_full_queue_blocks_until_the_worker_stops(site):
    sender = site.sender(0, queue_buffering_max_kbytes=10, batch_size=1000)
    site.rules[PRODUCE] = hang_up
    sizes_bytes = []

    def stop_once_asked():
        sizes_bytes.append(sender._producer.size_bytes + sender._kept_bytes)
        return True

    sender._is_stopping = stop_once_asked
    for _ in range(100):
        if not sizes_bytes:
            sender.send(site.name, [row(bytes(500))])
    assert 10 << 10 < sizes_bytes[0] < 11 << 10
    assert not sender.commit([], site, lambda: True)
    failure = ClientError("from the worker", code="TIMED_OUT")

    def give_up():
        raise failure

    with pytest.raises(ClientError) as caught:
        sender.commit([], site, give_up)
    assert caught.value is failure


@thorough
def test_rows_are_sent_while_the_task_thread_is_away_and_keyless_ones_spread(site):
    sender, parts = site.sender(0), partitions_of(site.cluster, site.name)

    def has_spread():
        sender.send(site.name, [row(b"v", None)])
        sent.append(None)
        wait_until(lambda: sum(end_offsets(site.cluster, parts).values()) == len(sent), what="sent")
        return all(end_offsets(site.cluster, parts).values())

    sent = []
    wait_until(has_spread, what="all partitions have rows")


@thorough
def test_new_partitions_and_new_addresses_are_found(site):
    sender = site.sender()
    sender.send(site.name, [row(b"a")], 0)
    with pytest.raises(CommitRefusedError, match=f"{site.name}-3"):
        sender.send(site.name, [row(b"nowhere")], 3)
    sender.roll_back()
    sender.send(site.name, [row(b"b")], 0)
    site.cluster.admin.create_partitions([NewPartitions(site.name, 4)])[site.name].result()
    site.proxy.move()
    sender.send(site.name, [row(b"c")], 3)
    site.commit(sender, 1)
    assert sorted(site.values()) == [b"b", b"c"]
