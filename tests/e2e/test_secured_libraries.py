"""Client libraries log in, manage ACLs and are denied, with the same results on Apache Kafka.

tests/broker/security/test_clients.py has the logins of the libraries for Python.
"""

from __future__ import annotations

import time
from contextlib import closing
from dataclasses import dataclass, replace
from uuid import uuid4

import pytest
from kio.schema.errors import ErrorCode

from flowlog.acls import CLUSTER_NAME, Operation, Resource
from flowlog.base.ports import free_ports
from flowlog.security.sasl import MECHANISMS
from tests.broker.gate.users import allow, deny
from tests.broker.security.secured import AUDIENCE, ISSUER, PASSWORDS, Keys
from tests.e2e.clients.confluent import ConfluentClient
from tests.e2e.clients.franz import FranzGoClient
from tests.e2e.clients.java import JavaClient
from tests.e2e.clients.kafkajs import KafkaJsClient
from tests.e2e.clients.model import ClientError, Login, Outgoing
from tests.e2e.clients.secured_python import SecuredAioKafka, SecuredKafkaPython
from tests.e2e.relay import Relay
from tests.e2e.secured_nodes import MODULES, PLAIN_LINE, SCRAM_LINE, common_settings, secured_node
from tests.e2e.waiting import poll_records
from tests.waiting import wait_until

pytestmark = pytest.mark.kafka

DRIVERS = {one.name: one for one in (JavaClient, KafkaJsClient, FranzGoClient)}
PYTHON = {"kafka-python": SecuredKafkaPython, "aiokafka": SecuredAioKafka}
PROTOCOLS = {
    "USERS": "SASL_SSL",
    "SESSIONS": "SASL_SSL",
    "CERTIFICATES": "SSL",
    "PLAINTEXT": "PLAINTEXT",
    "CONTROLLER": "PLAINTEXT",
}
SESSION_S = 3
OAUTH = f"{MODULES}.oauthbearer.OAuthBearer"
SASL = {
    "plain.sasl.jaas.config": PLAIN_LINE,
    "scram-sha-256.sasl.jaas.config": SCRAM_LINE,
    "scram-sha-512.sasl.jaas.config": SCRAM_LINE,
    "oauthbearer.sasl.jaas.config": f"{OAUTH}LoginModule required;",
    "oauthbearer.sasl.server.callback.handler.class": f"{OAUTH}ValidatorCallbackHandler",
}
VALUES = [b"small", bytes(range(256)) * 1000]


@dataclass
class Node:
    """`admin` may do anything. SESSIONS has short sessions, and is reached through the relay."""

    keys: Keys
    addresses: dict[str, str]
    relay: Relay

    def login(self, user, mechanism="SCRAM-SHA-512", *, listener="USERS"):
        address = self.addresses[listener if mechanism else "CERTIFICATES"]
        token = self.keys.write(f"{user}.token", self.keys.token(user, iat=int(time.time())))
        certificate = self.keys.certificate(user)
        return Login(address, self.keys.ca, mechanism, user, PASSWORDS[user], token, certificate)

    def new_topic(self):
        topic = uuid4().hex
        with closing(ConfluentClient(self.addresses["PLAINTEXT"])) as admin:
            admin.create_topic(topic)
            wait_until(lambda: outcome(admin.end_offsets, topic) == {0: 0}, what="a leader")
        return topic


@pytest.fixture(scope="module", params=["flowlog", "kafka"])
def node(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("secured")
    keys = Keys(folder)
    ports = dict(zip(PROTOCOLS, free_ports(len(PROTOCOLS)), strict=True))
    with closing(Relay(ports["SESSIONS"])) as relay:
        bound = {name: f"127.0.0.1:{port}" for name, port in ports.items()}
        told = bound | {"SESSIONS": f"127.0.0.1:{relay.port}"}
        settings = common_settings(keys) | {
            "node.id": "1",
            "process.roles": "broker,controller",
            "controller.quorum.voters": f"1@{bound['CONTROLLER']}",
            "listeners": ",".join(map("://".join, bound.items())),
            "advertised.listeners": ",".join(map("://".join, told.items())),
            "listener.security.protocol.map": ",".join(map(":".join, PROTOCOLS.items())),
            "super.users": "User:ANONYMOUS;User:admin",
            "listener.name.certificates.ssl.client.auth": "required",
            "ssl.principal.mapping.rules": "RULE:CN=(.*)/$1/",
            "sasl.enabled.mechanisms": ",".join(MECHANISMS),
            "sasl.oauthbearer.jwks.endpoint.url": f"file://{keys.jwks}",
            "sasl.oauthbearer.expected.issuer": ISSUER,
            "sasl.oauthbearer.expected.audience": AUDIENCE,
        }
        for listener in "users", "sessions":
            settings |= {f"listener.name.{listener}.{key}": text for key, text in SASL.items()}
        for mechanism in MECHANISMS:
            key = f"listener.name.sessions.{mechanism.lower()}.connections.max.reauth.ms"
            settings[key] = str(SESSION_S * 1000)
        process = secured_node(request.param, folder / "node", keys, settings)
        process.port = ports["USERS"]
        with process:
            yield Node(keys, told, relay)


@pytest.fixture(scope="module")
def libraries(node):
    """Gives the client of a library by its name; each starts once."""
    made = {}

    def get(name):
        if name not in made:
            address = node.addresses["PLAINTEXT"]
            made[name] = PYTHON[name]() if name in PYTHON else DRIVERS[name](address)
        return made[name]

    yield get
    for client in made.values():
        client.close()


def outcome(call, *arguments):
    """The call's result, or its error's code, or else the error's text."""
    try:
        return call(*arguments)
    except ClientError as error:
        return ErrorCode(error.code) if error.code else str(error)


def settle(client, principal, acls):
    """Apache Kafka answers a change before its brokers apply it."""
    wait_until(lambda: client.describe_acls(principal) == acls, what=f"the ACLs {acls}")


@pytest.mark.parametrize("mechanism", [*MECHANISMS, pytest.param("", id="certificate")])
@pytest.mark.parametrize("library", DRIVERS)
@pytest.mark.matrix
def test_a_user_logs_in_then_produces_and_consumes(node, libraries, library, mechanism):
    client, topic = libraries(library), node.new_topic()
    client.log_in(node.login("admin", mechanism))
    client.produce(topic, [Outgoing(value) for value in VALUES])
    with closing(client.join(topic, [topic])) as member:
        assert [record.value for record in poll_records(member, len(VALUES))] == VALUES


@pytest.mark.parametrize("library", DRIVERS)
def test_a_wrong_password_is_reported(node, libraries, library):
    client = libraries(library)

    def ask():
        client.log_in(replace(node.login("admin"), password="wrong"))
        client.topics()

    with pytest.raises(ClientError, match=r"(?i)authentication.failed"):
        ask()


@pytest.mark.slow
@pytest.mark.parametrize("mechanism", MECHANISMS)
@pytest.mark.parametrize("library", DRIVERS)
def test_a_connection_outlives_its_session_by_logging_in_again(node, libraries, library, mechanism):
    client, topic = libraries(library), node.new_topic()
    client.log_in(node.login("admin", mechanism, listener="SESSIONS"))
    with closing(client.join(topic, [topic])) as member:
        node.relay.wait_for_lasting_connection(2 * SESSION_S)
        client.produce(topic, [Outgoing(b"later")])
        assert poll_records(member, 1)[0].value == b"later"


@pytest.mark.parametrize("library", [*DRIVERS, *PYTHON])
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_acls_are_created_described_enforced_and_deleted(node, libraries, library):
    client, topic, closed_topic = libraries(library), node.new_topic(), node.new_topic()
    records = [Outgoing(b"value")]
    acls = {
        allow("alice", Operation.WRITE, Resource.TOPIC, "*", host="127.0.0.1"),
        deny("alice", Operation.WRITE, Resource.TOPIC, closed_topic),
        allow("alice", Operation.READ, Resource.GROUP, "alice-"),
        allow("alice", Operation.WRITE, Resource.TRANSACTIONAL_ID, "älice"),
        allow("alice", Operation.IDEMPOTENT_WRITE, Resource.CLUSTER, CLUSTER_NAME),
    }
    group_denied = ErrorCode.group_authorization_failed
    if library == "kafkajs":  # It hides the code.
        group_denied = "Failed to find group coordinator"
    client.log_in(node.login("admin"))
    client.delete_acls("User:alice")  # What a failed test has left.
    for acl in acls:
        client.create_acl(acl)
    settle(client, "User:alice", acls)
    assert client.describe_acls("User:bob") == set()

    client.log_in(node.login("alice"))
    client.produce(topic, records)
    assert client.committed("alice-reports", topic) == {}
    assert outcome(client.produce, closed_topic, records) == ErrorCode.topic_authorization_failed
    assert outcome(client.committed, "reports", topic) == group_denied
    for call, argument in (
        (client.create_acl, min(acls)),
        (client.describe_acls, "User:alice"),
        (client.delete_acls, "User:alice"),
    ):
        assert outcome(call, argument) == ErrorCode.cluster_authorization_failed

    client.log_in(node.login("admin"))
    assert client.delete_acls("User:alice") == acls
    settle(client, "User:alice", set())
    client.log_in(node.login("alice"))
    assert outcome(client.committed, "alice-reports", topic) == group_denied
