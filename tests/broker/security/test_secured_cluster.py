"""Three brokers that log in to each other, with listeners for clients, brokers and controllers."""

from __future__ import annotations

from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from flowlog.acls import Operation, Resource
from flowlog.base.ports import free_ports
from flowlog.client.acls import AclAdmin
from flowlog.client.admin.cluster_admin import ClusterAdmin
from flowlog.client.settings import ClientSettings
from flowlog.streams.control.resources.app_acls import app_acls
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import ClusterProcess
from tests.broker.gate.users import allow
from tests.broker.security.secured import secured_cluster
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.thorough


def commit_and_read(settings: dict, topic: str, values: list[bytes]) -> list[bytes]:
    """One transaction over three partitions: it needs fetchers, verification and markers."""
    producer = Producer(settings | {"transactional.id": topic})
    producer.init_transactions(60)
    producer.begin_transaction()
    for number, value in enumerate(values):
        producer.produce(topic, value, partition=number % 3)
    producer.commit_transaction(60)
    with closing(Consumer(settings | {"group.id": topic})) as consumer:
        consumer.assign([TopicPartition(topic, index, 0) for index in range(3)])
        return sorted(message.value() for message in consumer.consume(len(values), 60))


def create(admin: AdminClient, topic: str) -> None:
    admin.create_topics([NewTopic(topic, 3, 3)], request_timeout=60)[topic].result()


def is_in_sync(settings: dict) -> bool:
    """Whether every partition, of internal topics too, has a leader and three in-sync replicas."""
    topics = AdminClient(settings).list_topics(timeout=stretched(60)).topics
    partitions = [one for topic in topics.values() for one in topic.partitions.values()]
    return bool(partitions) and all(one.leader > 0 and len(one.isrs) == 3 for one in partitions)


def test_a_secured_cluster_serves_through_a_crash_and_a_full_restart(tmp_path, keys) -> None:
    values = sorted(bytes([number]) * 200_000 for number in range(9))
    with secured_cluster(tmp_path, keys, {"connections.max.reauth.ms": "3000"}) as cluster:
        settings = {"bootstrap.servers": cluster.bootstrap, **keys.client()}
        admin = AdminClient(settings)
        for topic in "first", "second":
            create(admin, topic)
        told = {
            one.id: one.port for one in admin.list_topics(timeout=stretched(60)).brokers.values()
        }
        assert told == {node: broker.port for node, broker in cluster.brokers.items()}
        assert commit_and_read(settings, "first", values) == values
        for broker in cluster.brokers.values():
            assert not [line for line in broker.lines if "login" in line or "TLS" in line]
        cluster.kill()
        cluster.start()
        # Until the logs are compared and copied, any broker may have the only copy of a record.
        wait_until(lambda: is_in_sync(settings), what="in sync", deadline_s=120)
        cluster.brokers[2].kill()
        assert commit_and_read(settings, "second", values) == values


def test_one_secured_port_can_carry_everything(tmp_path, keys) -> None:
    with ClusterProcess(tmp_path, keys.broker()) as cluster:
        settings = {"bootstrap.servers": cluster.bootstrap, **keys.client("PLAIN")}
        create(AdminClient(settings), "orders")
        assert commit_and_read(settings, "orders", [b"a", b"b", b"c"]) == [b"a", b"b", b"c"]


def test_acls_hold_on_every_broker_through_a_full_restart(tmp_path, keys) -> None:
    guarded = {
        "authorizer.class.name": "StandardAuthorizer",
        "super.users": "User:broker;User:admin",
    }
    values = [b"a", b"b", b"c"]
    with secured_cluster(tmp_path, keys, guarded) as cluster:
        alice, bob, admin = (
            {"bootstrap.servers": cluster.bootstrap, **keys.client(user=user)}
            for user in ("alice", "bob", "admin")
        )
        own = ClientSettings(cluster.bootstrap, keys.client(user="admin"), timeout_s=60)
        with closing(AclAdmin(own)) as acls:
            acls.add(app_acls("shop", principal="User:alice", host="127.0.0.1"))
            acls.add([allow("alice", Operation.READ, Resource.GROUP, "shop-")])
        create(AdminClient(admin), "secrets")
        create(AdminClient(alice), "shop-orders")
        cluster.kill()
        cluster.start()
        assert commit_and_read(alice, "shop-orders", values) == values
        for broker in cluster.brokers.values():
            for user, visible in (alice, {"shop-orders"}), (bob, set()):
                client = AdminClient(user | {"bootstrap.servers": broker.bootstrap})
                assert client.list_topics(timeout=stretched(60)).topics.keys() == visible
            assert not [line for line in broker.lines if 'denied principal="User:broker"' in line]
        with pytest.raises(KafkaException, match="TOPIC_AUTHORIZATION_FAILED"):
            create(AdminClient(bob), "shop-more")


def test_a_secured_broker_is_joined_and_the_new_node_becomes_a_voter(tmp_path, keys) -> None:
    """The administrator knows the nodes only by the listener for clients, whose protocol differs."""
    ports = iter(free_ports(4))
    inner, brokers = {}, {}
    for node in 1, 2:
        inner[node] = f"127.0.0.1:{next(ports)}"
        own = {
            "node.id": str(node),
            "listeners": f"SASL_SSL://127.0.0.1:{next(ports)},SSL://{inner[node]}",
            "inter.broker.listener.name": "SSL",
            "controller.quorum.bootstrap.servers": inner[1] if node == 2 else "",
        }
        brokers[node] = BrokerProcess(
            tmp_path / str(node), keys.broker("SSL") | keys.broker() | own
        )
    with (
        brokers[1] as first,
        brokers[2] as second,
        closing(ClusterAdmin(ClientSettings(first.bootstrap, keys.client()))) as admin,
    ):
        admin.set_voter(2, ClientSettings(second.bootstrap).addresses()[0])
        assert [one.is_voter for one in admin.quorum().members] == [True, True]
