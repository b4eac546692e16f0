"""Addresses and properties as people write them."""

from __future__ import annotations

import pytest
from confluent_kafka.admin import AdminClient

from flowlog.client.settings import (
    Address,
    ClientSettings,
    new_client,
    parse_bootstrap,
    parse_property,
)
from flowlog.errors import ConfigError


@pytest.mark.parametrize(
    ("text", "addresses"),
    [
        pytest.param("localhost:9092", (Address("localhost", 9092),), id="host and port"),
        pytest.param("kafka", (Address("kafka", 9092),), id="the port is Kafka's if left out"),
        pytest.param("a:1, b:2,", (Address("a", 1), Address("b", 2)), id="several, blanks allowed"),
        pytest.param("[::1]:19092", (Address("::1", 19092),), id="IPv6 in brackets"),
        pytest.param("PLAINTEXT://a:1", (Address("a", 1),), id="with a protocol, as Kafka writes"),
    ],
)
def test_bootstrap_addresses_are_read(text: str, addresses: tuple[Address, ...]) -> None:
    assert parse_bootstrap(text) == addresses


@pytest.mark.parametrize("text", ["", ",", "a:0", "a:65536", "a:b", "a b:1", ":9092"])
def test_a_bootstrap_address_that_cannot_be_read_is_refused(text: str) -> None:
    with pytest.raises(ConfigError):
        parse_bootstrap(text)


def test_an_ipv6_address_is_written_with_its_brackets() -> None:
    assert str(Address("::1", 9092)) == "[::1]:9092"


def test_the_users_properties_go_over_our_own() -> None:
    settings = ClientSettings("a:1", {"client.id": "mine"})
    assert settings.librdkafka({"linger.ms": 5})["client.id"] == "mine"
    assert settings.librdkafka({"linger.ms": 5})["linger.ms"] == 5
    assert settings.librdkafka({})["bootstrap.servers"] == "a:1"


def test_every_consumer_gives_up_on_a_silent_leader_soon() -> None:
    assert ClientSettings().librdkafka({"group.id": "g"})["socket.timeout.ms"] <= 20_000
    assert "socket.timeout.ms" not in ClientSettings().librdkafka({})


def test_a_property_keeps_the_equals_signs_of_its_value() -> None:
    assert parse_property("sasl.jaas=a=b") == ("sasl.jaas", "a=b")


@pytest.mark.parametrize("text", ["", "key", "=value"])
def test_a_property_without_key_or_value_is_refused(text: str) -> None:
    with pytest.raises(ConfigError):
        parse_property(text)


@pytest.mark.parametrize(
    ("text", "number"), [("500", 500), (" 7 ", 7), ("0x10", 16), ("0.5", 0), ("5m", 5), ("", 9)]
)
def test_a_number_is_read_as_librdkafka_reads_it(text, number):
    assert ClientSettings(properties={"linger.ms": text}).number("linger.ms", 9) == number


def test_a_unit_gets_one_warning_and_is_passed_on(caplog):
    settings = ClientSettings(properties={"linger.ms": "17m", "fetch.max.bytes": "0xA0000"})
    assert [settings.librdkafka({})["linger.ms"] for _ in range(2)] == ["17m", "17m"]
    assert caplog.messages == ["linger.ms=17m is read as 17: the name gives the unit"]


@pytest.mark.parametrize(
    "properties",
    [{"max.poll.interval.ms": "long"}, {"retries": "many"}, {"no.such": "1"}, {"error_cb": "x"}],
    ids=str,
)
def test_a_property_that_the_client_refuses_is_a_config_error(properties):
    with pytest.raises(ConfigError):
        new_client(AdminClient, ClientSettings("127.0.0.1:1", properties).librdkafka({}))


@pytest.mark.parametrize("name", ["socket.timeout.ms", "message.timeout.ms", "delivery.timeout.ms"])
def test_timeouts_are_capped_at_that_of_the_transaction(name):
    own = {"transaction.timeout.ms": 60_000}
    assert ClientSettings(properties={name: "120000"}).librdkafka(own)[name] == 60_000
    assert ClientSettings(properties={name: "120000"}).librdkafka({})[name] == "120000"
    longer = ClientSettings(properties={name: "120000", "transaction.timeout.ms": "200000"})
    assert longer.librdkafka(own)[name] == "120000"


def test_a_reader_in_the_apps_group_never_commits():
    settings = ClientSettings(properties={"enable.auto.commit": "true"}, reader_group="shop")
    config = settings.for_reader({})
    assert (config["group.id"], config["enable.auto.commit"]) == ("shop", False)
