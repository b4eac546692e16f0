"""Apache Kafka and flowlog log in to each other, and share their SCRAM users and ACLs."""

from __future__ import annotations

from contextlib import ExitStack, closing

import pytest
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from flowlog.acls import Operation, Resource
from flowlog.base.ports import free_ports
from flowlog.client.acls import AclAdmin
from flowlog.client.admin.users import UserAdmin
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from tests.broker.gate.users import allow
from tests.broker.security.secured import Keys
from tests.e2e.secured_nodes import PLAIN_LINE, SCRAM_LINE, common_settings, secured_node
from tests.waiting import stretched, wait_until

pytestmark = [pytest.mark.kafka, pytest.mark.slow]

SCRAM = "SCRAM-SHA-512"
BETWEEN_BROKERS = {
    "inter.broker.listener.name": "SASL_SSL",
    "sasl.enabled.mechanisms": SCRAM,
    "sasl.mechanism.inter.broker.protocol": SCRAM,
    "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": SCRAM_LINE,
    "min.insync.replicas": "2",
    "offsets.topic.replication.factor": "2",
    "transaction.state.log.replication.factor": "2",
}
CONTROLLER_LISTENERS = {
    "login": {
        "listener.security.protocol.map": "SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL",
        "sasl.mechanism.controller.protocol": "PLAIN",
        "listener.name.controller.sasl.enabled.mechanisms": "PLAIN",
        "listener.name.controller.plain.sasl.jaas.config": PLAIN_LINE,
    },
    "certificate": {
        "listener.security.protocol.map": "SASL_SSL:SASL_SSL,CONTROLLER:SSL",
        "listener.name.controller.ssl.client.auth": "required",
        "ssl.principal.mapping.rules": "RULE:CN=node/broker/",
    },
}


@pytest.fixture(params=[("flowlog", "kafka"), ("kafka", "flowlog")], ids=lambda kinds: kinds[0])
def kinds(request):
    """The controller's kind, then that of the other broker."""
    return request.param


@pytest.fixture(params=CONTROLLER_LISTENERS)
def cluster(request, tmp_path, kinds):
    """The keys, and the addresses of brokers 1 and 2."""
    keys = Keys(tmp_path)
    controller, *addresses = (f"127.0.0.1:{port}" for port in free_ports(3))
    common = common_settings(keys) | BETWEEN_BROKERS | CONTROLLER_LISTENERS[request.param]
    common["controller.quorum.voters"] = f"1@{controller}"
    roles = [("broker,controller", f",CONTROLLER://{controller}"), ("broker", "")]
    with ExitStack() as running:
        for number, (kind, address, (role, more)) in enumerate(
            zip(kinds, addresses, roles, strict=True), 1
        ):
            own = {
                "node.id": str(number),
                "process.roles": role,
                "listeners": f"SASL_SSL://{address}{more}",
            }
            node = secured_node(kind, tmp_path / kind, keys, common | own)
            node.port = int(address.partition(":")[2])
            running.callback(node.kill)
            node.start()
        yield keys, addresses


def refusal(kind, address, login, call):
    """The code of the error with which this broker answers a new connection; else None."""
    with closing(kind(ClientSettings(address, login, timeout_s=60))) as admin:
        try:
            call(admin)
        except ClientError as error:
            return error.code
    return None


def wait_for(code, addresses, login):
    """Until each broker answers so when the user lists the ACLs."""
    wait_until(
        lambda: all(refusal(AclAdmin, one, login, AclAdmin.acls) == code for one in addresses),
        what=f"answered with {code}",
    )


def commit_and_read(settings, name):
    """A transaction and a group, with a partition on each broker that the other one replicates."""
    producer = Producer(settings | {"transactional.id": name})
    producer.init_transactions(60)
    producer.begin_transaction()
    for partition in 0, 1:
        producer.produce(name, b"value", partition=partition)
    producer.commit_transaction(60)
    with closing(
        Consumer(settings | {"group.id": name, "auto.offset.reset": "earliest"})
    ) as reader:
        reader.subscribe([name])
        found = reader.consume(2, 60)
        reader.commit(asynchronous=False)
        return sorted((message.partition(), message.value()) for message in found)


def test_users_and_acls_made_on_one_kind_hold_on_both(cluster):
    keys, addresses = cluster
    admin = keys.client(user="admin")
    topics = AdminClient(admin | {"bootstrap.servers": addresses[0]})
    wait_until(
        lambda: len(topics.list_topics(timeout=stretched(60)).brokers) == 2, what="two brokers"
    )
    for name, here, there in ("carol", *addresses), ("dave", *reversed(addresses)):
        topic = NewTopic(name, 2, replica_assignment=[[1, 2], [2, 1]])
        topics.create_topics([topic], request_timeout=60)[name].result()
        user = admin | {"sasl.username": name, "sasl.password": f"{name}-secret"}
        resources = Resource.TOPIC, Resource.GROUP, Resource.TRANSACTIONAL_ID
        rights = [allow(name, Operation.ALL, resource, name) for resource in resources]
        rights.append(allow(name, Operation.DESCRIBE, Resource.CLUSTER, "kafka-cluster"))
        settings = ClientSettings(here, admin, timeout_s=60)
        with closing(UserAdmin(settings)) as users, closing(AclAdmin(settings)) as acls:
            users.set_password(name, f"{name}-secret", mechanism=SCRAM, iterations=4096)
            wait_for("NOT_ALLOWED", addresses, user)
            for address in addresses:  # One of them forwards the request, with its user.
                assert refusal(AclAdmin, address, user, lambda own, r=rights: own.add(r)) == (
                    "NOT_ALLOWED"
                )

            acls.add(rights)
            wait_for(None, addresses, user)
            client = user | {"bootstrap.servers": there}
            assert commit_and_read(client, name) == [(0, b"value"), (1, b"value")]

            acls.remove(rights)
            wait_for("NOT_ALLOWED", addresses, user)
            with pytest.raises(KafkaException, match="AUTHORIZATION_FAILED"):
                commit_and_read(client, name)

            users.remove(name, mechanism=SCRAM)
            wait_for("AUTH_FAILED", addresses, user)
