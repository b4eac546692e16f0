"""A connector's member leaves no rebalance callback for its consumer's `close`, where one can hang."""

from __future__ import annotations

import threading
from contextlib import ExitStack, closing
from unittest.mock import Mock

import confluent_kafka
import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.groups import describe_group
from flowlog.client.settings import ClientSettings
from flowlog.streams.ports import GroupTerms
from flowlog.streams.runtime.connectors.turn import Seat
from flowlog.streams.transports.direct.transport import DirectTransport
from flowlog.streams.transports.kafka import transport
from tests.waiting import wait_until


@pytest.fixture(autouse=True)
def _long_wait(monkeypatch):
    monkeypatch.setattr(transport, "LEAVE_WAIT_S", 60.0)


def seat_of(settings, group, topic):
    terms = GroupTerms(group, [topic], connector_id="client")
    return Seat(transport.KafkaTransport(settings).open_input(terms, threading.Event()))


def state_of(cluster, group):
    try:
        return describe_group(cluster, group).state
    except ClientError as error:
        if error.code != "GROUP_NOT_FOUND":
            raise
        return "empty"


def test_an_assignment_that_waits_is_handled_before_the_close(
    flowlog_broker, flowlog_topic, monkeypatch
):
    counts = []

    class Consumer(confluent_kafka.Consumer):
        def close(self):
            counts.append(seat.rebalance_count)
            super().close()

    monkeypatch.setattr(confluent_kafka, "Consumer", Consumer)
    settings = ClientSettings(flowlog_broker.bootstrap, properties={"session.timeout.ms": "300000"})
    topic, cluster = flowlog_topic(), Cluster(settings)
    seat = seat_of(settings, f"{topic}-group", topic)
    try:
        wait_until(lambda: state_of(cluster, f"{topic}-group") == "stable", what="assigned")
    finally:
        seat.member.close()
    assert counts == [2], "it is assigned and revoked"
    assert seat.rebalance_count == 2
    wait_until(lambda: state_of(cluster, f"{topic}-group") == "empty", what="left")


@pytest.fixture
def client(monkeypatch):
    client = Mock(assignment=list)
    monkeypatch.setattr(confluent_kafka, "Consumer", lambda _: client)
    return client


def faked_member():
    return seat_of(ClientSettings("127.0.0.1:1"), "group", "topic").member


def test_a_join_that_is_under_way_is_waited_for(client):
    client.memberid.side_effect = lambda: "id" if client.consume.call_count < 5 else ""
    faked_member().close()
    assert client.consume.call_count >= 5


def test_a_member_that_the_group_has_dropped_handles_all_its_callbacks(client):
    member, waiting = faked_member(), ["on_revoke", "on_assign"]

    def consume(*_):
        if waiting:
            client.subscribe.call_args.kwargs[waiting.pop()](client, [])

    client.memberid.return_value, client.consume = "", consume
    member.close()
    assert not waiting


@pytest.mark.parametrize("error", [None, confluent_kafka.KafkaException()])
def test_a_member_that_cannot_leave_is_closed_all_the_same(client, monkeypatch, error):
    monkeypatch.setattr(transport, "LEAVE_WAIT_S", 0.01)
    client.memberid.return_value, client.unsubscribe.side_effect = "id", error
    faked_member().close()
    client.close.assert_called_once()


@pytest.mark.thorough
@pytest.mark.parametrize("leader", ["direct", "librdkafka"])
def test_a_direct_member_shares_its_group_with_librdkafkas_roundrobin(
    flowlog_broker, flowlog_topic, leader
):
    settings, topic = ClientSettings(flowlog_broker.bootstrap), flowlog_topic(partitions=4)
    terms = GroupTerms(f"{topic}-group", [topic], connector_id="client")
    kinds, seats = [DirectTransport, transport.KafkaTransport], []

    def are_even():
        for seat in seats:
            assert not seat.member.poll(0.02).batches
        shares = [seat.partitions for seat in seats]
        return all(shares) and sorted(n for share in shares for n in share) == [0, 1, 2, 3]

    with ExitStack() as stack:
        for kind in kinds if leader == "direct" else kinds[::-1]:
            member = kind(settings).open_input(terms, threading.Event())
            seats.append(Seat(stack.enter_context(closing(member))))
            wait_until(are_even, what="shared")
        group = describe_group(Cluster(settings), terms.group)
    assert (group.assignor, {one.client_id for one in group.members}) == ("roundrobin", {"client"})
