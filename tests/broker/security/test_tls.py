"""Certificates: who gets in, under which name, in which formats, and how they are replaced."""

from __future__ import annotations

import os
import socket
import ssl
import threading
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import Mock
from uuid import uuid4

import anyio
import certifi
import pytest
from confluent_kafka import Producer
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import pkcs12

from benchmarks.wire import fetch_request, fetched_records, produce_request, record_batch
from flowlog.acls import Operation, Pattern, Permission, Resource
from flowlog.broker.controller.records import AccessControlEntryRecord
from flowlog.broker.embedded import Broker
from flowlog.broker.security.principal_rules import PrincipalRules
from flowlog.client.admin.users import UserAdmin
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError
from flowlog.security import expiry_metrics, tls
from flowlog.security.authority import Authority
from flowlog.security.stores import Store
from flowlog.security.tls import Tls, TlsSettings, client_tls
from flowlog.wire import messages
from tests.broker.raw_client import RawClient
from tests.broker.security.raw import connect, expect_closed, log_in, metadata
from tests.broker.security.secured import HOSTS, Keys
from tests.broker.security.test_clients import round_trip
from tests.waiting import until

pytestmark = pytest.mark.anyio
REFUSED = (ssl.SSLError, anyio.EndOfStream, anyio.BrokenResourceError)


def with_certificate(keys: Keys, pem: str) -> ssl.SSLContext:
    settings = TlsSettings(key_store=Store(text=pem), trust_store=Store(keys.ca))
    return Tls(settings, is_server=False).current()


async def principal_of(server, keys: Keys, context: ssl.SSLContext | None) -> str:
    async with await connect(server.bootstrap, keys, context) as client:
        await metadata(client)
        port = client.stream.extra(anyio.abc.SocketAttribute.local_port)
        return next(one.client.principal for one in server._connections if one.client.port == port)


async def test_only_certificates_of_the_trusted_authority_get_in(serve, keys, caplog) -> None:
    async with serve("SSL") as server:
        good = with_certificate(keys, keys.authority.issue("alice"))
        assert await principal_of(server, keys, good) == "User:alice"
        strange, expired = Authority.create().issue("alice"), keys.authority.issue("alice", days=-1)
        for context in None, with_certificate(keys, strange), with_certificate(keys, expired):
            with pytest.raises(REFUSED):
                await principal_of(server, keys, context)
    assert "TLS: certificate has expired" in caplog.text


async def test_a_requested_certificate_is_optional(serve, keys) -> None:
    server = serve("SSL", ssl_client_auth="requested", ssl_principal_mapping_rules="DEFAULT")
    async with server:
        assert await principal_of(server, keys, None) == "User:ANONYMOUS"
        context = with_certificate(keys, keys.authority.issue("alice"))
        assert await principal_of(server, keys, context) == "User:CN=alice"


async def test_a_denied_node_is_locked_out_and_the_others_stay(serve, keys) -> None:
    def entry(principal, host="*", permission=Permission.DENY):
        fields = Resource.CLUSTER, "kafka-cluster", Pattern.LITERAL, principal, host
        return AccessControlEntryRecord(uuid4(), *fields, Operation.ALL, permission)

    removed, kept = (with_certificate(keys, keys.authority.issue(f"node{n}")) for n in (4, 1))
    async with serve(
        "SSL",
        authorizer_class_name="org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ssl_principal_mapping_rules="RULE:^CN=node[0-9]+$/CN=node/,DEFAULT",
        super_users="User:CN=node",
    ) as server:
        async with (
            await connect(server.bootstrap, keys, removed) as open_before,
            await connect(server.bootstrap, keys, kept) as other,
        ):
            await metadata(open_before)
            entries = [
                *(entry(name) for name in ("User:CN=node4", "User:*", "User:CN=node")),
                entry("User:CN=node1", "192.0.2.1"),
                entry("User:CN=node1", permission=Permission.ALLOW),
            ]
            await server.node.controller.change(lambda _: entries)
            with pytest.raises(REFUSED):
                await metadata(open_before)
            await metadata(other)
        with pytest.raises(REFUSED):
            await principal_of(server, keys, removed)
        assert await principal_of(server, keys, kept) == "User:CN=node"


async def test_a_subject_that_no_rule_matches_is_refused(serve, keys, caplog) -> None:
    async with serve("SSL", ssl_principal_mapping_rules="RULE:CN=(app-.*)/$1/") as server:
        with pytest.raises(REFUSED):
            await principal_of(server, keys, with_certificate(keys, keys.authority.issue("alice")))
    assert "no rule in ssl.principal.mapping.rules matches 'CN=alice'" in caplog.text


@pytest.mark.parametrize(
    ("subject", "user"),
    [
        ("CN=Duke,OU=ServiceUsers,O=Org", "duke"),
        ("CN=Duke,OU=SME,O=mycp", "Duke@SME"),
        ("cn=a/b", "A/B$9"),
        ("OU=JavaSoft,O=Sun", "OU=JavaSoft,O=Sun"),
    ],
)
def test_the_first_matching_rule_names_the_user(subject: str, user: str) -> None:
    rules = PrincipalRules(
        r"RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/L, RULE:^CN=(?<cn>.*?),OU=(.*?),O=.*$/${cn}@$2/,"
        r"RULE:cn=(a\/b)/$1$9/U,DEFAULT"
    )
    assert rules.user_of(subject) == user


@pytest.mark.parametrize("text", ["RULE:a/b", "RULE:(/b/", "default", "RULE:a/b/X"])
def test_a_malformed_rule_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match=r"ssl\.principal\.mapping\.rules"):
        PrincipalRules(text)


async def test_old_versions_and_plain_text_are_refused(serve, keys, caplog) -> None:
    async with serve(ssl_enabled_protocols="TLSv1.3") as server:
        context = ssl.create_default_context(cafile=keys.ca)
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        with pytest.raises(ssl.SSLError, match="protocol version"):
            await connect(server.bootstrap, keys, context)
        async with await RawClient.connect(server.bootstrap) as client:
            await client.send(18, 0, messages.api_versions.ApiVersionsRequest())
            await expect_closed(client)
    assert "does not speak TLS" in caplog.text


async def create(client: RawClient, topic: str) -> None:
    topics = (messages.metadata.MetadataRequestTopic(name=topic),)
    await client.call(3, 9, messages.metadata.MetadataRequest(topics=topics))


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_a_large_response_waits_in_the_file_for_a_slow_reader(serve, keys, version) -> None:
    batch, count = record_batch(1, os.urandom(900_000)), 30
    context = ssl.create_default_context(cafile=keys.ca)
    context.maximum_version = version
    async with serve() as server, await connect(server.bootstrap, keys, context) as client:
        await log_in(client, keys.client("PLAIN"))
        await create(client, "orders")
        for _ in range(count):
            await client.send_bytes(produce_request("orders", 0, batch, acks=1))
            await client.receive_frame()
        await client.send_bytes(fetch_request("orders", 0, 0, max_bytes=2**30))
        [connection] = server._connections
        await until(lambda: connection._write_paused)
        assert connection._unsent
        assert connection._transport._socket.get_write_buffer_size() < 3 * 2**20
        records = fetched_records(memoryview(await client.receive_frame()), "orders")
    assert bytes(records).count(batch[21:]) == count


async def test_requests_without_acks_survive_the_clients_close(serve, keys) -> None:
    request, count = produce_request("orders", 0, record_batch(1, b"x"), acks=0), 20
    async with serve() as server, await connect(server.bootstrap, keys) as client:
        await log_in(client, keys.client("PLAIN"))
        await create(client, "orders")
        await create(client, "empty")
        waiting = fetch_request("empty", 0, 0, max_bytes=1)
        await client.send_bytes(waiting + request * count)
        await client.stream.unwrap()
        assert server._services.partitions.find("orders", 0).log.log_end_offset == count


def test_a_pkcs12_store_serves_as_key_store_and_trust_store(keys, tmp_path) -> None:
    store = Store(keys.node)
    key, certificate = (
        store.key(store.read()),
        x509.load_pem_x509_certificate(store.certificates(store.read())),
    )
    encryption = serialization.BestAvailableEncryption(b"store-secret")
    content = pkcs12.serialize_key_and_certificates(
        b"node", key, certificate, [keys.authority.certificate], encryption
    )
    (tmp_path / "node.p12").write_bytes(content)
    settings = keys.broker("SSL")
    for name in "keystore", "truststore":
        settings[f"ssl.{name}.location"] = str(tmp_path / "node.p12")
        settings[f"ssl.{name}.password"] = "store-secret"
    with Broker(properties=settings) as broker:
        assert round_trip({"bootstrap.servers": broker.bootstrap, **keys.client(None)}, [b"a"])
    with pytest.raises(ConfigError, match="password is wrong") as refused:
        Broker(properties=settings | {"ssl.keystore.password": "a-guess"}).start()
    assert "a-guess" not in str(refused.value)


def test_pem_may_be_encrypted_and_on_one_line(keys) -> None:
    store = Store(keys.node)
    key = store.key(store.read())
    encryption = serialization.BestAvailableEncryption(b"secret")
    pem = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption
    )
    text = pem.decode() + Path(keys.node).read_text().partition("END PRIVATE KEY-----")[2]
    Tls(
        TlsSettings(key_store=Store(text=text.replace("\n", " "), password="secret")),
        is_server=True,
    )
    with pytest.raises(ConfigError, match="password is wrong or missing"):
        Tls(TlsSettings(key_store=Store(text=text)), is_server=True)


@pytest.mark.parametrize("key", ["ssl.keystore.key", "ssl.truststore.certificates"])
def test_a_listeners_own_pem_text_is_not_mixed_with_the_general_file(keys, key: str) -> None:
    other = Authority.create("other CA")
    text = other.issue("node") if "keystore" in key else other.pem
    broker = Broker(properties=keys.broker("SSL") | {f"listener.name.ssl.{key}": text})
    with pytest.raises(ConfigError, match=rf"has both ssl\.\w+\.location and {key}"), broker:
        pass


def test_a_public_bundle_of_authorities_loads_quietly(caplog) -> None:
    """Some of its certificates have serial numbers that stricter parsers refuse."""
    context = client_tls({"security.protocol": "ssl", "ssl.ca.location": certifi.where()}).current()
    assert len(context.get_ca_certs()) > 50
    assert not caplog.text


def test_an_authority_near_its_end_is_logged(caplog) -> None:
    store = Store(text=Authority.create(days=0.01).pem)
    Tls(TlsSettings(trust_store=store), is_server=False).current()
    assert "the authority in the PEM text in the settings expires at" in caplog.text


def test_a_jks_store_is_refused_with_the_command_that_converts_it(tmp_path) -> None:
    (tmp_path / "node.jks").write_bytes(b"\xfe\xed\xfe\xed\0\0\0\2")
    with pytest.raises(ConfigError, match="JKS") as refused:
        Tls(TlsSettings(key_store=Store(tmp_path / "node.jks")), is_server=True)
    assert refused.value.try_command.startswith("keytool -importkeystore")


@pytest.mark.parametrize("damage", ["missing", "empty", "cut", "no key", "other key", "expired"])
def test_a_bad_new_file_leaves_the_old_certificate_in_use(
    tmp_path, monkeypatch, caplog, damage
) -> None:
    monkeypatch.setattr(tls, "CHECK_S", 0)
    authority, path = Authority.create(), tmp_path / "node.pem"
    path.write_text(good := authority.issue("node"))
    server = Tls(TlsSettings(key_store=Store(path)), is_server=True)
    first, certificate = server.current(), good[good.index("-----BEGIN CERT") :]
    texts = {"empty": "", "cut": good[:-40], "no key": certificate}
    texts |= {
        "other key": authority.key_pem + certificate,
        "expired": authority.issue("n", days=-1),
    }
    path.unlink() if damage == "missing" else path.write_text(texts[damage])
    assert server.current() is server.current() is first
    assert caplog.text.count("the previous certificates stay in use") == 1
    path.write_text(authority.issue("node"))
    assert server.current() is not first


def test_the_metrics_follow_the_certificate_in_use_and_not_its_file(tmp_path, monkeypatch) -> None:
    def days_left():
        now_s = datetime.now(UTC).timestamp()
        found = (one.get((str(path), "CN=node")) for one in expiry_metrics.expiry_values().values())
        return [round((time_s - now_s) / 86400) for time_s in found if time_s]

    monkeypatch.setattr(tls, "CHECK_S", 0)
    authority, path = Authority.create(), tmp_path / "node.pem"
    path.write_text(authority.issue("node", days=8))
    _in_use = Tls(TlsSettings(key_store=Store(path)), is_server=True)
    assert days_left() == [8, 6]
    renewed = authority.issue("node", days=400)
    path.write_text(authority.key_pem + renewed[renewed.index("-----BEGIN CERT") :])
    assert days_left() == [8, 6]
    path.write_text(renewed)
    assert days_left() == [400, 370]


def test_a_new_certificate_is_used_only_once_it_is_valid(tmp_path, monkeypatch, caplog) -> None:
    monkeypatch.setattr(tls, "CHECK_S", 0)
    authority, path = Authority.create(), tmp_path / "node.pem"
    path.write_text(authority.issue("node"))
    server = Tls(TlsSettings(key_store=Store(path)), is_server=True)
    first = server.current()
    monkeypatch.setattr("flowlog.security.authority.CLOCK_SKEW", timedelta(days=-1))
    path.write_text(authority.issue("node"))
    assert server.current() is server.current() is first
    assert caplog.text.count("is not valid before") == 1
    later = datetime.now(UTC) + timedelta(days=2)
    monkeypatch.setattr(tls, "datetime", Mock(wraps=datetime, now=lambda _: later))
    assert server.current() is server.current() is not first


@pytest.mark.parametrize(("days", "said"), [(90, ""), (0.01, "expires at"), (-1, "expired at")])
def test_a_certificate_near_its_end_is_logged(keys, caplog, days: float, said: str) -> None:
    store = Store(text=keys.authority.issue("node", days=days))
    Tls(TlsSettings(key_store=store), is_server=True).current()
    assert f"CN=node {said}" in caplog.text if said else not caplog.text


@pytest.mark.thorough
def test_certificates_are_replaced_under_load_without_a_failed_client(
    tmp_path, monkeypatch
) -> None:
    """The whole way to a new authority: trust both, replace the certificates, trust only the new."""
    monkeypatch.setattr(tls, "CHECK_S", 0.01)
    keys, done, errors, delivered = Keys(tmp_path), threading.Event(), [], []
    old, new = keys.authority, Authority.create("new CA")
    keys.write("ca.pem", old.pem + new.pem)

    def produce(settings: dict) -> None:
        producer = Producer(settings | {"error_cb": errors.append})
        while not done.is_set():
            producer.produce("orders", b"x" * 50_000, on_delivery=lambda e, _: delivered.append(e))
            producer.flush(30)

    with Broker(properties=keys.broker("SSL")) as broker:
        client = keys.client(None)
        thread = threading.Thread(
            target=produce, args=({"bootstrap.servers": broker.bootstrap, **client},)
        )
        thread.start()
        try:
            keys.authority = new
            for name in "second", "third":
                keys.write("node.pem", new.issue(name, HOSTS))
                client, count = keys.client(None, name), len(delivered)
                while served_name(broker.bootstrap, client) != name or len(delivered) == count:
                    with closing(UserAdmin(ClientSettings(broker.bootstrap, client))) as admin:
                        assert admin.users() == {}
        finally:
            done.set()
            thread.join()
    assert (errors, set(delivered)) == ([], {None})


def served_name(bootstrap: str, client: dict) -> str:
    host, _, port = bootstrap.rpartition(":")
    with (
        socket.create_connection((host, int(port))) as plain,
        client_tls(client).current().wrap_socket(plain, server_hostname=host) as secured,
    ):
        return secured.getpeercert()["subject"][0][0][1]
