"""librdkafka's errors as ours: a stable code, a hint, a command to try."""

from __future__ import annotations

import weakref
from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaError
from kio.schema.errors import ErrorCode

from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError, client_error, group_not_found, topic_not_found
from flowlog.client.fallback.admin import FallbackClient
from flowlog.client.groups import list_groups, names_for_hints
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import with_new_topic
from flowlog.wire import messages


@pytest.mark.parametrize(
    ("number", "code"),
    [
        pytest.param(KafkaError._TRANSPORT, "CANNOT_CONNECT", id="connection lost"),
        pytest.param(KafkaError._ALL_BROKERS_DOWN, "CANNOT_CONNECT", id="all brokers down"),
        pytest.param(KafkaError._AUTHENTICATION, "AUTH_FAILED", id="login refused"),
        pytest.param(KafkaError.SASL_AUTHENTICATION_FAILED, "AUTH_FAILED", id="SASL refused"),
        pytest.param(KafkaError.TOPIC_AUTHORIZATION_FAILED, "NOT_ALLOWED", id="no permission"),
        pytest.param(KafkaError._TIMED_OUT, "TIMED_OUT", id="client's time limit"),
        pytest.param(KafkaError.REQUEST_TIMED_OUT, "TIMED_OUT", id="broker's time limit"),
        pytest.param(KafkaError.UNKNOWN_TOPIC_OR_PART, "TOPIC_NOT_FOUND", id="unknown topic"),
        pytest.param(KafkaError.TOPIC_ALREADY_EXISTS, "TOPIC_ALREADY_EXISTS", id="the wire's name"),
        pytest.param(KafkaError._QUEUE_FULL, "QUEUE_FULL", id="librdkafka's name, no underscore"),
    ],
)
def test_an_error_gets_a_stable_code(number: int, code: str) -> None:
    assert client_error(KafkaError(number), "do it").code == code


def test_the_message_is_one_line_without_librdkafkas_prefix() -> None:
    error = client_error(KafkaError(KafkaError.INVALID_CONFIG, "Broker: wrong\n  value"), "do it")
    assert str(error) == "cannot do it: wrong value"


@pytest.mark.parametrize(
    "name", ["NOT_LEADER_FOR_PARTITION", "LEADER_NOT_AVAILABLE", "FENCED_LEADER_EPOCH"]
)
def test_a_missing_leader_is_worth_another_try(name: str) -> None:
    assert client_error(KafkaError(getattr(KafkaError, name)), "x").retriable
    assert not client_error(KafkaError(KafkaError.TOPIC_ALREADY_EXISTS), "x").retriable


def test_an_unknown_topic_names_the_closest_there_is() -> None:
    error = topic_not_found("oders", ["orders", "payments"])
    assert error.hint == "did you mean 'orders'?"
    assert error.try_command == "flowlog topics list"
    assert topic_not_found("x", ["orders"]).hint == "topic names are case-sensitive"


def test_an_unknown_group_names_the_closest_there_is() -> None:
    assert group_not_found("shp", ["shop"]).hint == "did you mean 'shop'?"


def test_a_group_whose_coordinator_moves_is_asked_again() -> None:
    assert client_error(KafkaError(KafkaError.NOT_COORDINATOR), "x").retriable


def test_a_list_of_groups_that_lacks_a_broker_is_refused(new_server) -> None:
    first, second = new_server(), new_server()
    for server, code in (first, ErrorCode.none), (second, ErrorCode.unknown_server_error):
        kinds = messages.list_groups
        response = kinds.ListGroupsResponse(
            error_code=code, groups=[kinds.ListedGroup(group_id="g")]
        )
        server.nodes, server.served[16] = {1: first, 2: second}, 2
        server.handlers[16] = Mock(return_value=response)
    for properties in {}, {"log_level": "3"}:  # The second selects librdkafka.
        cluster = Cluster(first.settings(properties))
        with pytest.raises(ClientError, match="groups of all brokers"):
            list_groups(cluster)
        assert names_for_hints(cluster) == []


def test_a_replaced_client_lives_until_its_requests_have_timed_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = Mock()
    monkeypatch.setattr("flowlog.client.fallback.admin.time", clock)
    monkeypatch.setattr(FallbackClient, "new_admin", lambda _: set())
    cluster = Cluster(ClientSettings(timeout_s=10))
    cluster.wire._admin = cluster.new_admin()
    first = weakref.ref(cluster.admin)
    for now_s, is_alive in (0, True), (2, True), (10, True), (60, False):
        clock.monotonic.return_value = now_s
        cluster.reconnect()
        assert (first() is not None) == is_alive


def test_a_new_topic_is_waited_for_if_a_broker_does_not_know_it_yet() -> None:
    call = Mock(side_effect=[topic_not_found("new", []), "found"])
    assert with_new_topic(Cluster(ClientSettings()), call) == "found"


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("SaslAuthenticateRequest failed: Local: Timed out in queue", "CANNOT_CONNECT"),
        ("mechanism handshake failed: Local: Broker transport failure", "CANNOT_CONNECT"),
        ("mechanism handshake failed: Broker: Unsupported SASL mechanism", "AUTH_FAILED"),
        ("Authentication failed: Invalid username or password", "AUTH_FAILED"),
    ],
)
def test_a_login_that_was_cut_off_is_not_a_refused_one(text: str, code: str) -> None:
    assert client_error(KafkaError(KafkaError._AUTHENTICATION, text), "log in").code == code
