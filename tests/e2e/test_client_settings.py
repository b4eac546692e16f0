"""What each setting of the direct transport does on the wire. librdkafka must do the same.

A test of a time never has an upper bound. It shows that the client waits at least so long, or that it
acts although every other limit is far beyond the test's patience.
"""

from __future__ import annotations

import base64
import json
import os
import socket
import ssl
import threading
import time
from contextlib import ExitStack, closing, suppress
from copy import copy
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import pairwise
from stat import S_ISSOCK
from urllib.parse import parse_qs

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization as crypto
from cryptography.hazmat.primitives.serialization import pkcs12
from kio.schema.errors import ErrorCode

from flowlog.client.cluster import Cluster
from flowlog.client.direct.settings import HONOURED, unsupported
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import add_partitions
from flowlog.errors import FlowlogError
from flowlog.records.batch import Codec, RecordBatchView
from flowlog.records.record import iter_records
from flowlog.security.authority import Authority
from flowlog.security.sasl import AUTHENTICATE, HANDSHAKE
from flowlog.streams.errors import RecordTooLargeError
from flowlog.streams.transports.kafka import sender as kafka_sender
from flowlog.wire import messages
from tests.e2e.broker_proxy import (
    CONSUMER_HEARTBEAT,
    FETCH,
    FIND_COORDINATOR,
    HEARTBEAT,
    INIT_PRODUCER_ID,
    JOIN_GROUP,
    LEAVE_GROUP,
    METADATA,
    PRODUCE,
    BrokerProxy,
)
from tests.streams.transports.test_transports import (
    CommitRefusedError,
    DirectTransport,
    KafkaTransport,
    Site,
    partition_of,
    row,
)
from tests.waiting import Deadline, wait_until

ALTER_CONFIGS = 44
PLAIN = {"security.protocol": "sasl_plaintext", "sasl.username": "ada", "sasl.password": "secret"}
OBSERVED = set()


def observes(*cases):
    """Runs the test with each of these settings, on both transports. "a|b" stands for two names."""
    expanded = []
    for case in cases:
        for turn in range(max(name.count("|") for name in case) + 1):
            expanded.append({(name.split("|") * 2)[turn]: value for name, value in case.items()})
            OBSERVED.update(expanded[-1])
    each = pytest.mark.parametrize("given", expanded, ids=lambda case: next(iter(case)))
    return lambda test: pytest.mark.thorough(each(test))


def test_every_accepted_setting_is_observed():
    assert sorted(OBSERVED) == sorted(HONOURED)


class Wire:
    """A worker's clients with the given settings, behind a proxy. `plain` has neither."""

    def __init__(self, broker, kind, given, stack):
        self.is_direct, self._kind, self._given, self._stack = (
            kind is DirectTransport,
            kind,
            given,
            stack,
        )
        self.proxy = stack.enter_context(closing(BrokerProxy(broker.bootstrap)))
        self.plain = Site(DirectTransport(ClientSettings(broker.bootstrap)), stack)
        self.topic, self.part = self.plain.input, self.plain.first

    def site(self, more=()):
        """`more`: settings that only set the scene."""
        properties = {name: str(value) for name, value in {**dict(more), **self._given}.items()}
        settings = ClientSettings(self.proxy.bootstrap, properties)
        assert unsupported(settings) is None
        site = copy(self.plain)
        site.transport = self._kind(settings)
        site.view = site.transport.open_admin()
        return site

    def sender(self, more=()):
        return self.site(more).output(is_transactional=False)

    def reader(self, more=()):
        return self.site(more).reader({self.part: 0})

    def fill(self, *values):
        """A batch for each."""
        output = self.plain.output(is_transactional=False)
        for value in values:
            output.send(self.topic, [row(value)], 0)
            flush(output)

    def visits(self, api_key):
        return [one for one in self.proxy.visits if api_key in one.api_keys]


@pytest.fixture(params=[DirectTransport, KafkaTransport], ids=["direct", "librdkafka"])
def kind(request):
    return request.param


@pytest.fixture
def wire(flowlog_broker, kind, given):
    with ExitStack() as stack:
        yield Wire(flowlog_broker, kind, given, stack)


def flush(output):
    assert output.commit([], None, Deadline(60).has_passed)


def batches(requests):
    rows = (one for r in requests for topic in r.topic_data for one in topic.partition_data)
    return [(one.index, RecordBatchView(one.records)) for one in rows]


def timed(rule, times):
    return lambda request, send: times.append(time.monotonic()) or rule(request, send)


def gaps(times):
    return [later - earlier for earlier, later in pairwise(times)]


def refusing_batches(error):
    def rule(request, _send):
        kinds, [topic] = messages.produce, request.topic_data
        rows = [
            kinds.PartitionProduceResponse(index=p.index, error_code=error)
            for p in topic.partition_data
        ]
        return kinds.ProduceResponse(
            responses=[kinds.TopicProduceResponse(name=topic.name, partition_responses=rows)]
        )

    return rule


def changing_rows(change):
    def rule(_request, send):
        response = send()
        for topic in response.responses:
            for one in topic.partitions:
                change(one)
        return response

    return rule


# Connections


def options_of(visit):
    """Those of the client's end, which is in this process."""
    for name in os.listdir("/dev/fd"):
        with suppress(OSError):
            if S_ISSOCK(os.fstat(int(name)).st_mode):
                with socket.fromfd(int(name), socket.AF_INET, socket.SOCK_STREAM) as one:
                    if one.getsockname() == ("127.0.0.1", visit.port):
                        keeps_alive = one.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
                        return bool(keeps_alive), bool(
                            one.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
                        )


@observes(
    *(
        {"socket.keepalive.enable": on, "socket.nagle.disable": True, "client.id": "mine"}
        for on in (True, False)
    )
)
def test_the_options_of_a_connection(wire, given):
    wire.reader().read_to(wire.part, 0)
    assert {*map(options_of, wire.visits(FETCH))} == {(given["socket.keepalive.enable"], True)}
    assert {one.client_id for one in wire.visits(METADATA)} == {"mine"}


@observes({"connections.max.idle.ms": 1000})
def test_an_idle_connection_is_closed(wire):
    sender = wire.sender()
    for count in 1, 2:
        wait_until(lambda: all(one.is_closed for one in wire.visits(PRODUCE)), what="closed")
        sender.send(wire.topic, [row(b"v")], 0)
        flush(sender)
        assert len(wire.visits(PRODUCE)) == count


@observes({"socket.timeout.ms": 1000})
def test_a_request_without_a_response_is_sent_again(wire, monkeypatch):
    monkeypatch.setitem(kafka_sender._SETTINGS, "socket.timeout.ms", 300_000)  # Our default.
    times = []
    wire.proxy.record(PRODUCE, timed(wire.proxy.stay_silent, times))
    wire.sender({"request.timeout.ms": 900_000}).send(wire.topic, [row(b"v")], 0)
    wait_until(lambda: len(times) > 1, what="sent again")
    assert wire.visits(PRODUCE)[0].is_closed or len(wire.visits(PRODUCE)) > 1


@observes({"socket.connection.setup.timeout.ms": 1000})
def test_a_login_without_a_response_is_given_up(wire):
    wire.proxy.record(HANDSHAKE, wire.proxy.stay_silent)
    reader = wire.reader({**PLAIN, "sasl.mechanism": "PLAIN", "socket.timeout.ms": 300_000})
    reader.until(lambda: any(one.is_closed for one in wire.visits(HANDSHAKE)))


@observes(
    {"reconnect.backoff.ms": 400, "reconnect.backoff.max.ms": 400},
    {"reconnect.backoff.max.ms": 2, "reconnect.backoff.ms": 1},
)
def test_the_pause_before_a_new_connection(wire, given):
    """With the default limit of a second, the second case would take longer than a test waits."""
    is_quick = wire.is_direct and given["reconnect.backoff.ms"] == 1  # librdkafka has more pauses.
    count, started_s = 100 if is_quick else 4, time.monotonic()
    wire.proxy.record(FETCH, wire.proxy.hang_up)
    wire.reader({"fetch.error.backoff.ms": 1}).until(lambda: len(wire.visits(FETCH)) >= count)
    assert time.monotonic() - started_s >= 2 * 0.75 * given["reconnect.backoff.ms"] / 1000


@observes({"topic.metadata.refresh.interval.ms": 100}, {"metadata.max.age.ms": 100})
def test_an_idle_sender_learns_of_new_partitions(wire, given, flowlog_broker):
    """librdkafka only drops metadata that is too old, and does not ask for that reason."""
    more = {} if wire.is_direct else {"topic.metadata.refresh.interval.ms": 100}
    sender, rows = wire.sender(more), [row(b"v", b"%d" % key) for key in range(60)]
    sender.send(wire.topic, rows)
    flush(sender)
    add_partitions(Cluster(ClientSettings(flowlog_broker.bootstrap)), wire.topic, total_count=6)
    asked, sent = wire.proxy.record(METADATA), wire.proxy.record(PRODUCE)
    wait_until(lambda: sum(bool(one.topics) for one in asked) > 3, what="refreshed")
    sender.send(wire.topic, rows)
    flush(sender)
    assert {number for number, _ in batches(sent)} == set(range(6))


# Fetching


@observes(
    {
        "max.partition.fetch.bytes|fetch.message.max.bytes": 70_000,
        "fetch.max.bytes": 2_000_000,
        "isolation.level": "read_committed",
        "fetch.wait.max.ms": 77,
    }
)
def test_the_limits_in_a_fetch(wire):
    wire.fill(b"small", bytes(100_000))
    asked, reader = wire.proxy.record(FETCH), wire.reader()
    assert len(reader.read_to(wire.part, 2)) == 2
    reader.until(lambda: [one.max_wait_ms for one in asked[-3:]] == [77] * 3)
    limits = {
        (r.max_bytes, r.isolation_level, r.topics[0].partitions[0].partition_max_bytes)
        for r in asked
    }
    assert limits == {(2_000_000, 1, 70_000)}


@observes({"fetch.wait.max.ms": 5000})
def test_a_backlog_in_tiered_storage_gets_the_whole_wait(wire):
    too_slow = changing_rows(lambda one: setattr(one, "records", b""))
    wire.fill(b"old")
    wire.proxy.record(FETCH, lambda r, send: send() if r.max_wait_ms == 5000 else too_slow(r, send))
    reader = wire.reader()
    reader.until(lambda: reader.messages)


@observes({"client.rack": "west"})
def test_records_come_from_the_replica_that_the_leader_names(wire, flowlog_broker):
    def with_follower(_request, send):
        response = send()
        [leader] = response.brokers
        nodes = {leader.node_id: wire.proxy, 77: follower}
        response.brokers = [
            replace(leader, node_id=n, port=int(p.bootstrap.split(":")[1]))
            for n, p in nodes.items()
        ]
        return response

    def with_leader_as_coordinator(_request, send):
        """librdkafka also takes a broker's address from this response, whichever node sends it."""
        response = send()
        for node in getattr(response, "coordinators", None) or [response]:
            node.port = int(wire.proxy.bootstrap.split(":")[1])
        return response

    def redirect(one):
        one.records, one.preferred_read_replica = b"", 77

    with closing(BrokerProxy(flowlog_broker.bootstrap)) as follower:
        for proxy in wire.proxy, follower:
            proxy.rules |= {METADATA: with_follower, FIND_COORDINATOR: with_leader_as_coordinator}
        wire.fill(b"a")
        asked, reader = wire.proxy.record(FETCH, changing_rows(redirect)), wire.reader()
        assert reader.read_to(wire.part, 1) == [(0, b"a")]
        assert asked[0].rack_id == "west"


@observes({"receive.message.max.bytes": 50_000})
def test_a_response_that_is_too_large_ends_its_connection(wire):
    wire.fill(b"small", bytes(100_000))
    reader = wire.reader({"fetch.max.bytes": 10_000, "message.max.bytes": 10_000})
    with suppress(ClientError):
        reader.until(lambda: reader.messages and any(one.is_closed for one in wire.visits(FETCH)))
    assert [one.value() for one in reader.messages[wire.part]] == [b"small"]


@observes({"queued.max.messages.kbytes": 100})
def test_fetches_stay_close_to_what_was_polled(wire):
    wire.fill(*[bytes(30_000)] * 60)
    asked, count = wire.proxy.record(FETCH), 0
    reader = wire.reader({"message.max.bytes": 100_000}).reader
    while count < 60:
        count += len(reader.poll(0.02, limit=1).batches.get(wire.part, ()))
        assert all(one.topics[0].partitions[0].fetch_offset < count + 12 for one in asked)


@observes({"fetch.error.backoff.ms": 700})
def test_the_pause_after_a_failed_fetch(wire):
    times, fail = (
        [],
        changing_rows(lambda one: setattr(one, "error_code", ErrorCode.request_timed_out)),
    )
    wire.fill(b"v")
    wire.proxy.record(FETCH, timed(fail, times))
    reader = wire.reader()
    while len(times) < 2:
        with suppress(ClientError):
            reader.poll()
    assert gaps(times)[0] >= 0.65


@observes({"check.crcs": True})
def test_a_changed_record_is_not_delivered(wire):
    wire.fill(b"right")
    damage = changing_rows(
        lambda one: setattr(one, "records", bytes(one.records).replace(b"right", b"wrong"))
    )
    wire.proxy.record(FETCH, damage)
    with pytest.raises(ClientError, match=r"(?i)crc|checksum"):
        wire.reader().read_to(wire.part, 1)


@observes({"auto.offset.reset": "smallest"}, {"auto.offset.reset": "end"})
def test_where_a_group_without_offsets_starts(wire, given):
    wire.fill(b"old")
    expected = [] if given["auto.offset.reset"] == "end" else [(0, b"old")]
    assert wire.site().join().read_to(wire.part, 1) == expected


# Producing


@observes(
    {
        "acks|request.required.acks": "all",
        "compression.type|compression.codec": "lz4",
        "request.timeout.ms": 4321,
        "enable.idempotence": True,
        "partitioner": "murmur2_random",
        "batch.size": 5000,
    }
)
def test_the_fields_of_a_produce_request(wire):
    sent, sender, keys = wire.proxy.record(PRODUCE), wire.sender(), [b"%d" % n for n in range(40)]
    sender.send(wire.topic, [row(bytes(1000), key) for key in keys])
    flush(sender)
    assert {(one.acks, one.timeout_ms) for one in sent} == {(-1, 4321)}
    assert max(batch.record_count for _, batch in batches(sent)) == 4
    found = {0: [], 1: []}
    for number, batch in batches(sent):
        assert (batch.codec, batch.producer_id >= 0, batch.base_sequence) == (
            Codec.LZ4,
            True,
            len(found[number]),
        )
        found[number] += [one.key for one in iter_records(batch, max_decompressed_bytes=2**20)]
    assert found == {n: [key for key in keys if partition_of(key, 2) == n] for n in (0, 1)}


@observes(*({"compression.type": name} for name in ("none", "gzip", "snappy", "zstd")))
def test_the_codec_of_a_batch(wire, given):
    sent, sender = wire.proxy.record(PRODUCE), wire.sender()
    sender.send(wire.topic, [row(bytes(1000))], 0)
    flush(sender)
    assert [batch.codec for _, batch in batches(sent)] == [Codec[given["compression.type"].upper()]]
    assert wire.reader().read_to(wire.part, 1) == [(0, bytes(1000))]


@observes({"message.max.bytes": 5000})
def test_no_record_or_request_exceeds_the_limit(wire):
    sent, sender = wire.proxy.record(PRODUCE), wire.sender()
    rows = [row(bytes(1000), b"%d" % key) for key in range(40)]
    [(error, _)] = sender.send(wire.topic, [*rows, row(bytes(6000))])
    flush(sender)
    assert isinstance(error, RecordTooLargeError)
    assert max(sum(batch.size_bytes for _, batch in batches([one])) for one in sent) <= 5000
    assert {one.timeout_ms for one in sent} == {30_000}, "the default of request.timeout.ms"


@observes({"linger.ms|queue.buffering.max.ms": 800, "transaction.timeout.ms": 54_321})
def test_rows_of_a_transaction_linger_and_then_go_together(wire):
    asked, sent = wire.proxy.record(INIT_PRODUCER_ID), wire.proxy.record(PRODUCE)
    sender = wire.site().output()
    sender.send(wire.topic, [row(b"first")], 0)
    flush(sender)
    started_s = time.monotonic()
    sender.send(wire.topic, [row(b"a"), row(b"b")], 0)
    wait_until(lambda: batches(sent)[-1][1].record_count == 2, what="sent")
    assert time.monotonic() - started_s >= 0.8
    assert {one.transaction_timeout_ms for one in asked} == {54_321}


@observes({"sticky.partitioning.linger.ms": 900_000})
def test_rows_without_a_key_stay_with_a_partition(wire):
    sent, sender, until_s = wire.proxy.record(PRODUCE), wire.sender(), None
    while until_s is None or time.monotonic() < until_s:  # Thirty times the default.
        sender.send(wire.topic, [row(b"v", None)])
        flush(sender)
        until_s = until_s or time.monotonic() + 0.3
    assert len({number for number, _ in batches(sent)}) == 1


@observes({"queue.buffering.max.kbytes": 50})
def test_a_sender_is_at_most_its_queue_ahead_of_the_broker(wire):
    sent, sender = wire.proxy.record(PRODUCE), wire.sender()
    for count in range(1, 30):
        sender.send(wire.topic, [row(bytes(10_000))], 0)
        assert count - sum(batch.record_count for _, batch in batches(sent)) <= 5


@observes({"retries|message.send.max.retries": 2}, {"delivery.timeout.ms|message.timeout.ms": 1000})
def test_a_batch_that_keeps_failing_is_given_up(wire, given):
    sent = wire.proxy.record(PRODUCE, refusing_batches(ErrorCode.not_enough_replicas))
    sender, started_s = wire.sender(), time.monotonic()
    sender.send(wire.topic, [row(b"v")], 0)
    with pytest.raises(CommitRefusedError):
        flush(sender)
    assert len(sent) == 3 if 2 in given.values() else time.monotonic() - started_s >= 1


@observes({"topic.metadata.propagation.max.ms": 1000})
def test_a_missing_topic_is_waited_for(wire):
    def hide(_request, send):
        response = send()
        for topic in response.topics:
            topic.error_code, topic.partitions = ErrorCode.unknown_topic_or_partition, []
        return response

    asked, sender, started_s = wire.proxy.record(METADATA, hide), wire.sender(), time.monotonic()
    with pytest.raises(FlowlogError, match=r"(?i)unknown topic"):
        sender.send(wire.topic, [row(b"v")]) or flush(sender)
    assert time.monotonic() - started_s >= 1
    assert len(asked) < 25, "it has asked for as long as it does by default"


# Groups


@observes(
    {
        "group.protocol": "classic",
        "partition.assignment.strategy": "range",
        "session.timeout.ms": 2345,
        "heartbeat.interval.ms": 600,
        "max.poll.interval.ms": 2500,
    }
)
def test_a_classic_member_beats_until_it_has_not_polled_for_too_long(wire):
    def lengthen(request, send):
        joins.append(copy(request))
        request.session_timeout_ms = 60_000  # The broker refuses so short a session.
        return send()

    joins, wire.proxy.rules[JOIN_GROUP] = [], lengthen
    beats, leaves = map(wire.proxy.record, (HEARTBEAT, LEAVE_GROUP))
    started_s = time.monotonic()
    wire.site().join()
    wait_until(lambda: leaves, what="left")
    assert {
        (j.session_timeout_ms, j.rebalance_timeout_ms, *(p.name for p in j.protocols))
        for j in joins
    } == {(2345, 2500, "range")}
    assert time.monotonic() - started_s >= max(2.5, 0.6 * (len(beats) - 2))
    assert beats


@observes(
    {
        "group.protocol": "consumer",
        "session.timeout.ms": 23_456,
        "heartbeat.interval.ms": 600,
        "max.poll.interval.ms": 76_543,
    }
)
def test_in_the_consumer_protocol_the_group_has_the_times(wire):
    changes, beats = wire.proxy.record(ALTER_CONFIGS), wire.proxy.record(CONSUMER_HEARTBEAT)
    wire.site().join()
    times = {
        one.name: one.value for one in changes[0].resources[0].configs if one.name.endswith("ms")
    }
    assert times == {
        "consumer.session.timeout.ms": "23456",
        "consumer.heartbeat.interval.ms": "600",
    }
    assert (beats[0].rebalance_timeout_ms, beats[0].server_assignor) == (76_543, "flowlog")


# TLS and logins. In a value, @NAME stands for the path of a file, and <NAME for its text.


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    folder, authority = tmp_path_factory.mktemp("tls"), Authority.create()
    own, secret = authority.issue("ada").encode(), crypto.BestAvailableEncryption(b"secret")
    key, certificate = crypto.load_pem_private_key(own, None), x509.load_pem_x509_certificate(own)
    for name, content in {
        "ca": authority.pem.encode(),
        "server": authority.issue("server", ["127.0.0.1"]).encode(),
        "misnamed": authority.issue("server", ["elsewhere.test"]).encode(),
        "certificate": certificate.public_bytes(crypto.Encoding.PEM),
        "key": key.private_bytes(crypto.Encoding.PEM, crypto.PrivateFormat.PKCS8, secret),
        "store.p12": pkcs12.serialize_key_and_certificates(b"ada", key, certificate, None, secret),
    }.items():
        (folder / name).write_bytes(content)
    return folder


def server_tls(files, name="server"):
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=files / "ca")
    context.load_cert_chain(files / name)
    return context


@pytest.fixture
def connect(kind, files):
    def filled(value):
        if isinstance(value, str) and value[0] in "@<":
            return str(files / value[1:]) if value[0] == "@" else (files / value[1:]).read_text()
        return value

    def connect(proxy, properties):
        settings = ClientSettings(
            proxy.bootstrap, {k: filled(v) for k, v in properties.items()}, 60
        )
        assert unsupported(settings) is None
        return Cluster(settings).connect() if kind is DirectTransport else Cluster(settings).admin

    return connect


@observes(
    {"ssl.ca.location": "@ca"},
    {"ssl.ca.pem": "<ca"},
    {"enable.ssl.certificate.verification": "false"},
    {"ssl.endpoint.identification.algorithm": "none"},
)
def test_a_broker_is_trusted_only_with_the_setting(flowlog_broker, files, connect, given):
    is_misnamed = "none" in given.values()
    base = {"security.protocol": "ssl"} | ({"ssl.ca.location": "@ca"} if is_misnamed else {})
    context = server_tls(files, "misnamed" if is_misnamed else "server")
    with closing(BrokerProxy(flowlog_broker.bootstrap, context)) as proxy:
        asked = proxy.record(METADATA)
        with pytest.raises(ClientError) as raised:
            connect(proxy, base)
        assert (raised.value.code, asked) == ("TLS_FAILED", [])
        connect(proxy, base | given)
        assert asked


@observes(
    {
        "ssl.certificate.location": "@certificate",
        "ssl.key.location": "@key",
        "ssl.key.password": "secret",
    },
    {"ssl.certificate.pem": "<certificate", "ssl.key.pem": "<key", "ssl.key.password": "secret"},
    {"ssl.keystore.location": "@store.p12", "ssl.keystore.password": "secret"},
)
def test_a_client_shows_its_certificate(flowlog_broker, files, connect, given):
    context = server_tls(files)
    context.verify_mode = ssl.CERT_REQUIRED
    with closing(BrokerProxy(flowlog_broker.bootstrap, context)) as proxy:
        asked = proxy.record(METADATA)
        connect(proxy, {"security.protocol": "ssl", "ssl.ca.location": "@ca", **given})
        assert asked


@pytest.fixture
def log_in(flowlog_broker, connect):
    """Returns the mechanism and the message of the login, which is accepted whatever it is."""

    def log_in(properties):
        with closing(BrokerProxy(flowlog_broker.bootstrap)) as proxy:
            hellos, logins = accept_logins(proxy)
            connect(proxy, {"security.protocol": "sasl_plaintext", **properties})
        return hellos[0].mechanism, bytes(logins[0].auth_bytes).decode()

    return log_in


def accept_logins(proxy):
    hellos = proxy.record(HANDSHAKE, lambda *_: messages.sasl_handshake.SaslHandshakeResponse())
    kind = messages.sasl_authenticate.SaslAuthenticateResponse
    return hellos, proxy.record(AUTHENTICATE, lambda *_: kind(error_message=None))


@observes({"sasl.mechanism|sasl.mechanisms": "PLAIN", **PLAIN})
def test_a_login_with_a_password(log_in, given):
    assert log_in(given) == ("PLAIN", "\0ada\0secret")


@observes(
    {
        "oauth_cb": lambda config: (f"for-{config}", time.time() + 3600, "ada", {"pool": "p"}),
        "sasl.oauthbearer.config": "shop",
    }
)
def test_a_login_with_the_token_of_a_callback(log_in, given):
    login = log_in({"sasl.mechanism": "OAUTHBEARER", **given})
    assert login == ("OAUTHBEARER", "n,,\1auth=Bearer for-shop\1pool=p\1\1")


def oidc(client):
    values = {
        "method": "oidc",
        "token.endpoint.url": "/token",
        "scope": "write",
        "extensions": "pool=p",
    }
    values |= {f"{client}.id": "ada", f"{client}.secret": "secret"}
    return {f"sasl.oauthbearer.{name}": value for name, value in values.items()}


@observes(
    {"https.ca.location": "@ca", **oidc("client")},
    {"https.ca.pem": "<ca", **oidc("client.credentials.client")},
)
def test_a_login_with_the_token_of_a_provider(log_in, files, given, monkeypatch):
    claims = json.dumps({"sub": "ada", "exp": int(time.time()) + 3600}).encode()
    token, asked = f"e30.{base64.urlsafe_b64encode(claims).decode().rstrip('=')}.c2ln", []

    class Provider(BaseHTTPRequestHandler):
        def do_POST(self):
            form = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())
            asked.append((self.path, base64.b64decode(self.headers["Authorization"][6:]), form))
            body = json.dumps({"access_token": token, "expires_in": 3600}).encode()
            self.send_response_only(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with HTTPServer(("127.0.0.1", 0), Provider) as server, ExitStack() as stack:
        server.socket = server_tls(files).wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        stack.callback(server.shutdown)
        url = {
            "sasl.oauthbearer.token.endpoint.url": f"https://127.0.0.1:{server.server_port}/token"
        }
        login = log_in({"sasl.mechanism": "OAUTHBEARER", **given, **url})
    assert login == ("OAUTHBEARER", f"n,,\1auth=Bearer {token}\1pool=p\1\1")
    assert asked == [
        ("/token", b"ada:secret", {"grant_type": ["client_credentials"], "scope": ["write"]})
    ]
