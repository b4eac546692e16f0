"""Apache Kafka still gives the answers that `tests/broker/gate` holds flowlog to.

FLOWLOG_REWRITE_TRANSCRIPTS=1 records them again.
"""

from __future__ import annotations

import os

import anyio
import pytest
from kio.schema.errors import ErrorCode

from flowlog.acls import CLUSTER_NAME, Operation, Resource
from flowlog.base.ports import free_ports
from tests.broker.gate import comparison
from tests.broker.gate.users import EVERY_ACL, GUARDED, User, allow
from tests.cli.conftest import _as_if_alone as _as_if_alone
from tests.cli.conftest import run as run
from tests.cli.test_acl import add_check_list_and_remove, commands
from tests.e2e.kafka_broker import KafkaNode, MixedCluster, fetched_distribution
from tests.waiting import wait_until

pytestmark = pytest.mark.kafka

REWRITES = bool(os.environ.get("FLOWLOG_REWRITE_TRANSCRIPTS"))
PASSWORDS = " ".join(f'user_{user}="{user}"' for user in comparison.USERS)
JAAS = f"org.apache.kafka.common.security.plain.PlainLoginModule required {PASSWORDS};"


def test_apache_kafka_takes_the_acl_commands_and_gives_the_recorded_answers(tmp_path, run):
    names = "PLAINTEXT", "CONTROLLER", "USERS", "CONTROLLER_USERS"
    ports = dict(zip(names, free_ports(4), strict=True))
    addresses = {name: f"127.0.0.1:{port}" for name, port in ports.items()}
    properties = {
        **GUARDED,
        **comparison.SETTINGS,
        "node.id": "1",
        "process.roles": "broker,controller",
        "controller.quorum.voters": f"1@{addresses['CONTROLLER']}",
        "controller.listener.names": "CONTROLLER,CONTROLLER_USERS",
        "listeners": ",".join(f"{name}://{address}" for name, address in addresses.items()),
        "listener.security.protocol.map": ",".join(
            f"{name}:{'SASL_' * name.endswith('USERS')}PLAINTEXT" for name in names
        ),
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.users.plain.sasl.jaas.config": JAAS,
        "listener.name.controller_users.plain.sasl.jaas.config": JAAS,
    }

    async def ask_all():
        async with await User.connect(addresses["PLAINTEXT"]) as admin:
            ids = await comparison.prepare(admin)
        found = {}
        for user in comparison.USERS:
            async with (
                await User.connect(addresses["USERS"]) as broker,
                await User.connect(addresses["CONTROLLER_USERS"]) as controller,
            ):
                await broker.log_in(user)
                await controller.log_in(user)
                found |= await comparison.answers(ids, user, broker=broker, controller=controller)
        return found

    node = KafkaNode(tmp_path / "kafka", properties, fetched_distribution())
    node.port = ports["PLAINTEXT"]
    with node:
        acl = commands(run, node.bootstrap)

        def settle(count):
            wait_until(lambda: len(acl("list")) == count, what=f"{count} ACLs", deadline_s=60)

        add_check_list_and_remove(acl, settle)
        found = anyio.run(ask_all)
    if REWRITES:
        comparison.record(found)
    assert found == comparison.recorded()


@pytest.mark.slow
@pytest.mark.parametrize("kafka_controls", [False, True])
def test_a_mixed_cluster_shares_acls_and_forwards_principals(tmp_path, kafka_controls):
    cluster = MixedCluster(
        tmp_path, fetched_distribution(), GUARDED, flowlog_count=1, kafka_controls=kafka_controls
    )
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2)]
    for node, address in zip(cluster.brokers.values(), addresses, strict=True):
        node.properties |= {
            "listeners": f"PLAINTEXT://127.0.0.1:{node.port},USERS://{address}",
            "inter.broker.listener.name": "PLAINTEXT",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,"
            "USERS:SASL_PLAINTEXT",
            "sasl.enabled.mechanisms": "PLAIN",
            "listener.name.users.plain.sasl.jaas.config": JAAS,
        }
    right = allow("writer", Operation.ALTER, Resource.CLUSTER, CLUSTER_NAME, host="127.0.0.1")

    async def until_described(user, error):
        with anyio.fail_after(60):
            while (await user.ask("describe_acls", **EVERY_ACL)).error_code != error:
                await anyio.lowlevel.checkpoint()

    async def story():
        for node, address in zip(cluster.brokers.values(), addresses, strict=True):
            async with (
                await User.connect(node.bootstrap) as admin,
                await User.connect(address) as user,
            ):
                await user.log_in("writer")
                assert await user.grant(right) == [ErrorCode.cluster_authorization_failed]
                assert await admin.grant(right) == [ErrorCode.none]
                await until_described(user, ErrorCode.none)
                assert len((await user.revoke("writer")).matching_acls) == 1
                await until_described(user, ErrorCode.cluster_authorization_failed)

    with cluster:
        anyio.run(story)
