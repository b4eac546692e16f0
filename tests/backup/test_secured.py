"""A cluster with TLS, logins and ACLs is backed up, and restored as the guide says."""

from __future__ import annotations

from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from flowlog.cli.main import main
from flowlog.testing.broker_process import BrokerProcess
from tests.backup.site import Site
from tests.broker.security.secured import NODE_USER, Keys, secured_cluster

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

ACLS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": f"User:admin;User:{NODE_USER}",
}


def test_a_secured_cluster_comes_back_on_other_ports(tmp_path: Path) -> None:
    keys = Keys(tmp_path / "keys")

    def login(user: str) -> list[str]:
        return [word for pair in keys.client(user=user).items() for word in ("-X", "=".join(pair))]

    admin = login("admin")
    with secured_cluster(tmp_path / "old", keys, ACLS) as old:
        site = Site(old.bootstrap, tmp_path)
        allow = ("acl", "add", "--user", "alice", *admin, "--operation")
        site.run(*allow, "ClusterAction", "--cluster")
        site.run(*allow, "Read", "--topic", "*")
        site.run(*allow, "Read", "--group", "g")
        site.run("topics", "create", "events", "-p", "3", *admin)
        producer = Producer({"bootstrap.servers": old.bootstrap, **keys.client(user="admin")})
        for index in range(3):
            producer.produce("events", "secret", partition=index)
        assert producer.flush(60) == 0
        del producer
        assert main(["backup", str(site.place), "-b", old.bootstrap, *login("bob")]) != 0
        site.run("backup", str(site.place), *login("alice"))

    with ExitStack() as stack:
        brokers = []
        for node, planned in secured_cluster(tmp_path / "new", keys, ACLS).brokers.items():
            settings = dict(planned.properties)
            del settings["sasl.scram.initial.users.file"]
            voters = settings.pop("controller.quorum.voters").split(",")
            if node == 1:
                folder, arguments = site.restore(), ["--voters", voters[0]]
            else:
                folder, arguments = planned.data_dir, ["--join", voters[0].removeprefix("1@")]
            brokers.append(BrokerProcess(folder, settings, arguments=arguments))
            stack.callback(brokers[-1].kill)
            brokers[-1].start()
        site.bootstrap = brokers[0].bootstrap
        for node, address in (voter.split("@") for voter in voters[1:]):
            site.run("cluster", "quorum", "add", node, "--address", address, "--apply", *admin)
        site.run("cluster", "reassign", "--copies", "3", "--apply", *admin)
        brokers[0].kill()

        settings = {"bootstrap.servers": brokers[1].bootstrap, "group.id": "g", **keys.client()}
        with closing(Consumer({**settings, "enable.auto.commit": False})) as consumer:
            consumer.assign([TopicPartition("events", at, OFFSET_BEGINNING) for at in range(3)])
            assert [one.value() for one in consumer.consume(3, 120)] == [b"secret"] * 3
