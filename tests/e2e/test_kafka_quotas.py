"""Apache Kafka takes `flowlog quotas`, and throttles the same requests for as long as flowlog."""

from __future__ import annotations

import anyio
import pytest

import flowlog as fl
from flowlog.base.ports import free_ports
from tests.broker.gate.users import User
from tests.broker.test_throttling import ask_as, fetch, fetched_bytes, new_topic, produce, set_quota
from tests.cli.conftest import _as_if_alone as _as_if_alone
from tests.cli.conftest import run as run
from tests.cli.test_quotas import set_list_and_remove
from tests.e2e.kafka_broker import KafkaNode, fetched_distribution

pytestmark = pytest.mark.kafka


async def throttles(bootstrap):
    """Throttle times by case. They are minutes or hours, so a slow machine hardly changes them."""

    async def ask(client_id, api, version, fields):
        async with await User.connect(bootstrap) as user:  # The last connection may be muted.
            return await ask_as(user, client_id, api, version, fields)

    async with await User.connect(bootstrap) as admin:
        await admin.create_topics("orders")
        limits = {"producer_byte_rate": 100, "consumer_byte_rate": 100}
        await set_quota(admin, "client-id", "app", controller_mutation_rate=0.001, **limits)
        await set_quota(admin, "client-id", "slow", request_percentage=1e-9)
        with anyio.fail_after(60):
            while not (await ask(b"slow", "metadata", 12, {"topics": []})).throttle_time_ms:  # noqa: ASYNC110 - no event tells of it
                await anyio.sleep(0.05)
            while (await admin.ask("fetch", 12, **fetch())).responses[0].partitions[0].error_code:  # noqa: ASYNC110 - no event tells of it
                await anyio.sleep(0.05)
    found = {"request time": await ask(b"slow", "metadata", 12, {"topics": []})}
    found["produce"] = await ask(b"app", "produce", 9, produce(100_000))
    found["produce again"] = await ask(b"app", "produce", 9, produce(100))
    while fetched_bytes(response := await ask(b"app", "fetch", 12, fetch())):
        pass  # flowlog serves the batch that exceeds the quota, and throttles the next fetch.
    found["fetch"] = response
    for name, version in ("allowed", 7), ("refused", 7), ("delayed", 5):
        response = await ask(b"app", "create_topics", version, new_topic(name, 2))
        found[f"{name} with {response.topics[0].error_code}"] = response
    return {case: response.throttle_time_ms for case, response in found.items()}


def test_apache_kafka_takes_the_commands_and_throttles_alike(tmp_path, run):
    port, controller_port = free_ports(2)
    properties = {
        "node.id": "1",
        "process.roles": "broker,controller",
        "controller.quorum.voters": f"1@127.0.0.1:{controller_port}",
        "controller.listener.names": "CONTROLLER",
        "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}",
    }
    node = KafkaNode(tmp_path / "kafka", properties, fetched_distribution())
    node.port = port
    with node:
        expected = anyio.run(throttles, node.bootstrap)
        for client_id in "app", "slow":
            assert run("-b", node.bootstrap, "quotas", "remove", "--client-id", client_id)[0] == 0
        set_list_and_remove(run, node.bootstrap)
    with fl.Broker() as broker:
        found = anyio.run(throttles, broker.bootstrap)
    assert found == pytest.approx(expected, rel=0.02)
