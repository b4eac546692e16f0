"""Links, metadata and coordinators, against servers that misbehave on demand."""

from __future__ import annotations

import gc
import random
import socket
import struct
import threading
import time
import weakref
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf
from uuid import uuid4

import pytest
from kio.schema.errors import ErrorCode

from flowlog.client.direct.brokers import ANY, GROUP, TRANSACTION, CoordinatorOf
from flowlog.client.direct.metadata import DOUBT_S, Leader, Metadata
from flowlog.client.direct.settings import unsupported
from flowlog.client.errors import ClientError, is_transient, refusal
from flowlog.client.pin import Contact
from flowlog.client.remedies import has_remedy
from flowlog.client.settings import ClientSettings
from flowlog.client.wire_client import WireClient
from flowlog.wire import messages
from tests.client.direct.scripted import (
    API_VERSIONS,
    FETCH,
    FIND_COORDINATOR,
    HANG_UP,
    METADATA,
    PRODUCE,
    SILENCE,
    pump_until,
    topic_row,
)

ID = uuid4()
Fetched = messages.fetch.FetchResponse
Found = messages.find_coordinator.FindCoordinatorResponse


def known(connect, server, properties=None):
    brokers = connect(server.settings(properties))
    brokers.wait_for_topics([], 60)
    return brokers


def wait(brokers, pending):
    pump_until(brokers, lambda: pending.is_done)
    return pending.result()


def fetch(brokers, **options):
    return brokers.send(1, FETCH, (4, 12), messages.fetch.FetchRequest(), **options)


@pytest.mark.parametrize(("piece_bytes", "size_max"), [(1, 40), (3, 40), (2**30, 6_000_000)])
def test_pipelined_frames_of_any_size_arrive_whole_and_in_order(
    server, connect, piece_bytes, size_max
):
    draw, stored = random.Random(1), []
    payloads = [draw.randbytes(size_max >> draw.randrange(20)) for _ in range(30)]
    payloads.append(draw.randbytes(size_max))

    def store(request):
        stored.append(request.topic_data[0].partition_data[0].records)
        return messages.produce.ProduceResponse()

    def echo(_request):
        row = messages.fetch.PartitionData(records=stored[-1])
        topic = messages.fetch.FetchableTopicResponse(partitions=[row])
        return messages.fetch.FetchResponse(responses=[topic])

    server.handlers |= {PRODUCE: store, FETCH: echo}
    server.piece_bytes = piece_bytes
    brokers, echoes = known(connect, server, {"client.id": "mine"}), []
    for payload in payloads:
        row = messages.produce.PartitionProduceData(records=payload)
        topic = messages.produce.TopicProduceData(name="t", partition_data=[row])
        brokers.send(1, PRODUCE, (3, 12), messages.produce.ProduceRequest(topic_data=[topic]))
        echoes.append(fetch(brokers))
    assert [wait(brokers, one).responses[0].partitions[0].records for one in echoes] == payloads
    assert server.client_ids == {"mine"}


def forget_connections(server):
    """As a firewall does: the connections that have had a fetch get no further response."""
    served, forgotten = set(), set()

    def answer(_request):
        if threading.current_thread() in forgotten:
            return SILENCE
        served.add(threading.current_thread())
        return Fetched()

    server.handlers[FETCH] = answer
    return lambda: forgotten.update(served)


def test_a_timeout_renews_the_idle_connections_of_all_clients_that_share_a_pin(server, connect):
    forget, settings = forget_connections(server), server.settings().pinned()
    first, second = connect(settings), connect(settings)
    for brokers in first, second:
        brokers.wait_for_topics([], 60)
        wait(brokers, fetch(brokers))
    forget()
    with pytest.raises(ClientError, match=f"127.0.0.1:{server.port} did not respond"):
        wait(first, fetch(first, timeout_s=0.1))
    assert wait(second, fetch(second, timeout_s=3600)) == Fetched()


@pytest.mark.parametrize(("silent_s", "lost_s"), [(2, -inf), (10, 110)])
def test_only_a_long_silence_counts_as_a_lost_connection(silent_s, lost_s):
    contact = Contact()
    contact.note_timeout(100, 100 + silent_s)
    assert contact.lost_s == lost_s


@pytest.mark.parametrize("has_other_failed", [True, False])
def test_a_long_request_gets_the_usual_time_only_after_another_connection_has_timed_out(
    server, connect, has_other_failed
):
    forget, brokers = (
        forget_connections(server),
        known(connect, server, {"socket.timeout.ms": 1000}),
    )
    for lane in "long", "other":
        wait(brokers, fetch(brokers, lane=lane))
    forget()
    long = fetch(brokers, lane="long", timeout_s=3600)
    if has_other_failed:
        fetch(brokers, lane="other")
        pump_until(brokers, lambda: long.is_done)
        assert long.error.code == "TIMED_OUT"
    else:
        assert brokers.link(1, "long").deadline_s() >= long.sent_s + 3600


@pytest.mark.parametrize(
    ("response", "code"),
    [
        (SILENCE, "TIMED_OUT"),
        (HANG_UP, "CANNOT_CONNECT"),
        (struct.pack(">i", 2**31 - 1), "CANNOT_CONNECT"),
        (struct.pack(">ii", 4, 999), "CANNOT_CONNECT"),
        (struct.pack(">iib", 5, 2, 0), "CANNOT_CONNECT"),
    ],
    ids=["silence", "closed", "huge", "wrong number", "malformed"],
)
def test_a_failure_fails_all_requests_and_the_next_one_connects_again(
    server, connect, response, code
):
    server.handlers[FETCH] = lambda _: response
    brokers = known(connect, server)
    sent = [fetch(brokers, timeout_s=0.1 if response is SILENCE else 60) for _ in range(3)]
    pump_until(brokers, lambda: all(one.is_done for one in sent))
    assert sent[0].error.code == code
    assert all(is_transient(one.error) for one in sent)
    assert brokers.last_error_s > -inf
    server.handlers[FETCH] = lambda _: messages.fetch.FetchResponse(session_id=7)
    assert wait(brokers, fetch(brokers)).session_id == 7


def test_a_request_that_is_not_served_fails_alone(server, connect):
    server.handlers[FETCH] = lambda _: messages.fetch.FetchResponse()
    brokers = known(connect, server)
    refused = brokers.send(1, FETCH, (15, 16), None)
    served = brokers.send(1, FETCH, (4, 16), lambda _: messages.fetch.FetchRequest())
    wait(brokers, served)
    assert (refused.error.code, refused.sent_s, served.version) == ("UNSUPPORTED_VERSION", inf, 13)


def test_a_throttled_link_holds_its_next_request_back(server, connect):
    server.handlers[FETCH] = lambda _: messages.fetch.FetchResponse(throttle_time_ms=3_600_000)
    brokers = known(connect, server)
    wait(brokers, fetch(brokers))
    held = fetch(brokers)
    wait(brokers, fetch(brokers, lane="other"))
    assert (held.is_done, held.sent_s) == (False, inf)


def test_another_thread_ends_a_pump_and_a_wait_keeps_the_signal(server, connect):
    brokers = connect(server.settings())
    threading.Thread(target=brokers.wake).start()
    assert brokers.pump(3600)
    brokers.wake()
    brokers.wait_for_topics([], 60)
    assert brokers.pump(3600)
    assert not brokers.pump(0)


def test_a_silent_bootstrap_address_is_passed_over(new_server, connect):
    silent, alive = new_server(), new_server()
    silent.handlers[API_VERSIONS] = lambda _: SILENCE
    alive.topics = [topic_row("t", ID, (1, 4))]
    bootstrap = f"127.0.0.1:{silent.port},127.0.0.1:{alive.port}"
    brokers = connect(ClientSettings(bootstrap, {"socket.timeout.ms": "300000"}))
    assert pump_until(brokers, lambda: brokers.leader(("t", 0))) == Leader(1, 4)


def test_a_broker_that_has_moved_is_found_through_the_bootstrap_address(new_server, connect):
    entry, old, new = new_server(), new_server(), new_server()
    entry.nodes = {1: old}
    old.handlers[FETCH] = lambda _: SILENCE
    new.handlers[FETCH] = lambda _: messages.fetch.FetchResponse(session_id=2)
    brokers = known(connect, entry)
    stuck = fetch(brokers, timeout_s=3600)
    pump_until(brokers, lambda: stuck.sent_s < inf)
    old.handlers[METADATA] = lambda _: SILENCE
    entry.nodes = {1: new}
    brokers.refresh()
    pump_until(brokers, lambda: stuck.error)
    assert wait(brokers, fetch(brokers)).session_id == 2


def test_without_a_broker_the_reason_is_raised_when_the_time_is_over(server, connect):
    server.handlers[API_VERSIONS] = lambda _: HANG_UP
    brokers = connect(server.settings())
    brokers.refresh()
    [failure] = pump_until(brokers, lambda: brokers.failures).values()
    assert failure.code == "CANNOT_CONNECT"
    with pytest.raises(ClientError, match=str(server.port)):
        brokers.wait_for_topics(["t"], 0.05)


def test_a_coordinator_is_asked_for_until_there_is_one_and_a_denial_is_raised(new_server):
    server, other = new_server(), new_server()
    responses = [
        Found(error_code=ErrorCode.coordinator_not_available),
        Found(node_id=5, host="127.0.0.1", port=server.port),
        Found(node_id=6, host="127.0.0.1", port=other.port),
        Found(error_code=ErrorCode.transactional_id_authorization_failed),
    ]
    server.handlers[FIND_COORDINATOR] = lambda _: responses.pop(0)
    server.handlers[FETCH] = lambda _: Fetched(error_code=ErrorCode.not_coordinator)
    other.handlers[FETCH] = lambda _: Fetched(session_id=6)
    wire, asked = WireClient(server.settings()), (messages.fetch.FetchRequest(), (7, 12), "fetch")
    for _ in range(2):  # The second time, it is known.
        assert wire.ask(CoordinatorOf(GROUP, "g"), *asked).session_id == 6
    with pytest.raises(ClientError, match="Describe on transactional id 'x'"):
        wire.ask(CoordinatorOf(TRANSACTION, "x"), *asked)


def test_an_older_leader_is_believed_only_if_it_stays_or_the_topic_is_new():
    metadata, now_s = Metadata(), time.monotonic()

    def told(topic_id, leader, after_s):
        response = messages.metadata.MetadataResponse(topics=[topic_row("t", topic_id, leader)])
        metadata.update(response, now_s + after_s)
        return metadata.topics["t"].leaders[0]

    assert told(ID, (1, 5), 0) == told(ID, (2, 4), 1) == Leader(1, 5)
    assert told(ID, (2, 4), 2 + DOUBT_S) == Leader(2, 4)
    assert told(uuid4(), (3, 0), 3 + DOUBT_S) == Leader(3, 0)


@pytest.mark.parametrize(
    ("properties", "name"),
    [
        ({"client.id": "a", "security.protocol": "SSL", "socket.timeout.ms": "5000"}, None),
        ({"security.protocol": "sasl_ssl", "sasl.mechanism": "OAUTHBEARER", "oauth_cb": id}, None),
        ({"client.id": "a", "ssl.crl.location": "x"}, "ssl.crl.location"),
        ({"socket.timeout.ms": "5s"}, "socket.timeout.ms"),
        ({"socket.nagle.disable": "false"}, "socket.nagle.disable"),
        ({"security.protocol": "sasl_ssl"}, "sasl.mechanism"),
    ],
)
def test_a_property_that_would_be_ignored_is_named(properties, name):
    assert unsupported(ClientSettings(properties=properties)) == name


def test_a_silent_ip_address_does_not_hide_the_other_ones_of_its_host(server, connect, monkeypatch):
    def resolve(host, port, *more, **options):
        if host == "broker.test":
            return [
                (*row[:4], (ip, port))
                for ip in ("silent", "127.0.0.1")
                for row in real("127.0.0.1", port)
            ]
        return real(
            "127.0.0.1", silent.getsockname()[1] if host == "silent" else port, *more, **options
        )

    real = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        brokers = connect(
            ClientSettings(f"broker.test:{server.port}", {"socket.timeout.ms": "300000"})
        )
        brokers.wait_for_topics([], 60)
    assert brokers.metadata_count == 1


def test_the_table_has_a_remedy_for_what_the_java_client_retries():
    of_other_requests = ("session", "election", "eligible", "preferred")
    retried = {
        one
        for one in ErrorCode
        if one.retriable and not any(w in one.name for w in of_other_requests)
    }
    own = {one for one in ErrorCode if has_remedy(refusal(one, "").code)}
    assert (retried - own, own - retried) == (
        {ErrorCode.corrupt_message},
        {ErrorCode.operation_not_attempted},
    )


def test_a_lost_request_is_sent_again_only_if_that_is_safe(server):
    responses = [HANG_UP, HANG_UP, Fetched(session_id=3)]
    server.handlers[FETCH] = lambda _: responses.pop(0)
    wire, asked = WireClient(server.settings()), (ANY, messages.fetch.FetchRequest(), (7, 12), "")
    with pytest.raises(ClientError, match="closed the connection"):
        wire.ask(*asked, is_repeatable=False)
    assert wire.ask(*asked).session_id == 3


def test_a_request_follows_a_coordinator_that_is_replaced_while_it_is_silent(new_server):
    old, new = new_server(), new_server()
    for server in old, new:
        server.handlers[FIND_COORDINATOR] = lambda _: found
    found = Found(node_id=1, host="127.0.0.1", port=old.port)

    def fall_silent(_request):
        found.node_id, found.port = 2, new.port
        return SILENCE

    old.handlers[FETCH], new.handlers[FETCH] = fall_silent, lambda _: Fetched(session_id=2)
    wire = WireClient(ClientSettings(old.settings().bootstrap, timeout_s=60))
    assert (
        wire.ask(CoordinatorOf(GROUP, "g"), messages.fetch.FetchRequest(), (7, 12), "").session_id
        == 2
    )


def test_the_pooled_connections_do_not_keep_their_client_alive(server):
    server.handlers[FETCH], owner = lambda _: HANG_UP, []
    owner.append(WireClient(replace(server.settings(), on_refused_login=owner.clear)))
    with suppress(ClientError):
        owner[0].call(ANY, messages.fetch.FetchRequest(), (4, 12))
    wire = weakref.ref(owner[0])
    del owner
    gc.collect()
    assert wire() is None


def test_a_new_topic_is_asked_for_alone_and_a_refresh_asks_for_all(connect, server):
    brokers, asked, answer = known(connect, server), [], server.handlers[METADATA]

    def noted(request):
        asked.append("".join(sorted(row.name for row in request.topics)))
        server.topics = [topic_row(name, ID, (1, 0)) for name in asked[-1]]
        return answer(request)

    server.handlers[METADATA] = noted
    for name in "abc":
        pump_until(brokers, partial(brokers.topic, name))
    brokers.refresh()
    pump_until(brokers, lambda: brokers.topic("d"))
    brokers.wait_for_topics(["e"], 60)
    assert asked == ["a", "b", "c", "abcd", "abcde"]


def test_a_new_topic_does_not_put_off_the_refresh_of_the_others(connect, server, monkeypatch):
    server.topics = [topic_row(name, ID, (1, 0)) for name in "ab"]
    brokers, monotonic = known(connect, server), time.monotonic
    pump_until(brokers, lambda: brokers.topic("a"))
    answer, counts = server.handlers[METADATA], []
    server.handlers[METADATA] = lambda request: (
        counts.append(len(request.topics)) or answer(request)
    )
    monkeypatch.setattr(time, "monotonic", lambda: monotonic() + 61)
    pump_until(brokers, lambda: brokers.topic("b"))
    assert counts == [2]
