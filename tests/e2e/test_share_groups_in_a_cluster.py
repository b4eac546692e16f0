"""Share groups over three brokers: what was accepted is done with, wherever its leader went."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from flowlog.client.admin.cluster_admin import ClusterAdmin, PartitionState
from flowlog.client.settings import ClientSettings
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.clients.confluent import ConfluentClient
from tests.e2e.clients.model import Outgoing
from tests.e2e.clients.sharing import Ledger, join_share_group
from tests.e2e.group_config import set_group_config
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.e2e

GROUP, TOPIC = "workers", "jobs"
PARTITIONS, COUNT = 3, 300
DEADLINE_S = 90.0


@pytest.fixture
def client(flowlog_cluster: ClusterProcess) -> ConfluentClient:
    """With a topic that has records, and a group that begins with the first of them."""
    client = ConfluentClient(flowlog_cluster.bootstrap)
    admin = AdminClient({"bootstrap.servers": flowlog_cluster.bootstrap})
    admin.create_topics([NewTopic(TOPIC, PARTITIONS)])[TOPIC].result(30)
    produce(client, COUNT)
    set_group_config(
        flowlog_cluster.brokers[1].bootstrap, GROUP, share_auto_offset_reset="earliest"
    )
    return client


def produce(client: ConfluentClient, count: int) -> None:
    client.produce(TOPIC, [Outgoing(b"%d" % n, partition=n % PARTITIONS) for n in range(count)])


def leader_of(cluster: ClusterProcess, topic: str, partition: int) -> BrokerProcess:
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    leader: int = (
        admin.list_topics(topic, timeout=stretched(10)).topics[topic].partitions[partition].leader
    )
    return cluster.brokers[leader]


@pytest.mark.thorough
def test_everything_is_delivered_though_a_leader_dies(
    flowlog_cluster: ClusterProcess, client: ConfluentClient
) -> None:
    ledger = Ledger(DEADLINE_S)
    with closing(
        join_share_group(client, flowlog_cluster.bootstrap, GROUP, [TOPIC], explicit=True)
    ) as member:
        ledger.take_until(member, COUNT // 3)
        leader_of(flowlog_cluster, TOPIC, 0).kill()
        produce(client, COUNT)
        ledger.take_until(member, 2 * COUNT)
    assert not ledger.again


@pytest.mark.thorough
def test_what_was_accepted_does_not_come_again_when_leaders_and_states_move(
    flowlog_cluster: ClusterProcess, client: ConfluentClient
) -> None:
    ledger = Ledger(DEADLINE_S)
    settings = ClientSettings(bootstrap=flowlog_cluster.bootstrap, timeout_s=DEADLINE_S)
    with (
        closing(ClusterAdmin(settings)) as admin,
        closing(
            join_share_group(client, flowlog_cluster.bootstrap, GROUP, [TOPIC], explicit=True)
        ) as member,
    ):
        ledger.take_until(member, COUNT)
        for turn in (1, 2, 3):
            first = {key: turned(one.replicas) for key, one in led(admin).items()}
            admin.reassign(first)
            wait_until(lambda: not admin.moves(), what="moved")
            admin.elect_preferred_leaders(first)
            assert {key: one.leader for key, one in led(admin).items()} == {
                key: replicas[0] for key, replicas in first.items()
            }
            produce(client, COUNT)
            ledger.take_until(member, (turn + 1) * COUNT)
    assert not ledger.again


def turned(replicas: Sequence[int]) -> tuple[int, ...]:
    """The same brokers, and another of them first."""
    return (*replicas[1:], replicas[0])


def led(admin: ClusterAdmin) -> dict[tuple[str, int], PartitionState]:
    """The partitions of the topic and of the groups' states."""
    return {
        (one.topic, one.partition): one
        for one in admin.describe().partitions
        if one.topic in (TOPIC, "__share_group_state")
    }
