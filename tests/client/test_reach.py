"""Which brokers a client needs, which of them are silent, and which the cluster still hears from."""

from contextlib import closing
from uuid import uuid4

from flowlog.client import reach
from flowlog.client.cluster import Cluster
from flowlog.client.direct.brokers import GROUP, CoordinatorOf
from flowlog.client.settings import Address, ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from tests.client.direct.scripted import API_VERSIONS, SILENCE, ScriptedBroker
from tests.waiting import wait_until


def test_a_running_broker_is_told_from_a_silent_one(each_broker):
    cluster, topic = Cluster(ClientSettings(each_broker.bootstrap)), f"reach-{uuid4()}"
    create_topic(cluster, NewTopic(topic, 1))
    cluster.coordinator_id(GROUP, "any")
    assert reach.needed_brokers(cluster, [], []) == set()
    [running] = wait_until(lambda: reach.needed_brokers(cluster, [topic], []))
    assert reach.needed_brokers(cluster, [], [CoordinatorOf(GROUP, "any")]) == {running}
    with closing(ScriptedBroker()) as server:
        server.handlers[API_VERSIONS] = lambda _: SILENCE
        silent = reach.Broker(77, Address("127.0.0.1", server.port))
        assert reach.silent_brokers(cluster.quick(), [running, silent]) == {silent}
    assert reach.running_brokers(cluster, [running, silent]) == {running}
