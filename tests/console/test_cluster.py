"""What the console says when a broker of three dies."""

import httpx
import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic, describe_topic, with_new_topic
from flowlog.console.mount import serving
from tests.console.api import Api
from tests.waiting import stretched


@pytest.mark.e2e
@pytest.mark.thorough
def test_a_dead_broker_is_named_and_its_partitions_are_left_out_with_a_word(flowlog_cluster):
    cluster = Cluster(ClientSettings(flowlog_cluster.bootstrap))
    create_topic(cluster, NewTopic("single", 3, 1))
    partitions = with_new_topic(cluster, lambda: describe_topic(cluster, "single")).partitions
    [lost] = [one.number for one in partitions if one.replicas == (3,)]
    with (
        serving(cluster.settings, "127.0.0.1:0", mode="auto") as url,
        httpx.Client(base_url=url, trust_env=False, timeout=stretched(60)) as http,
    ):
        api = Api(http)
        home = api.get_when(lambda home: home["health"] == "ok", "home")
        assert home["verdict"].startswith("All is well: all 3 brokers are up")

        flowlog_cluster.brokers[3].kill()
        api.get_when(lambda home: home["verdict"].startswith("Broker 3 "), "home")
        wanted = {"Broker 3 is down", "1 partition has no leader"}
        home = api.get_when(lambda home: wanted <= {p["text"] for p in home["problems"]}, "home")
        assert (home["health"], home["broker_count"]) == ("error", 2)
        assert [one["state"] for one in api.get("brokers")["brokers"]] == ["up", "up", "down"]
        assert api.get("replicas")["partitions"][0]["leader"] is None
        assert api.get("records", topic="single")["offline"] == [lost]
        assert api.get("topics/sizes", name="single")["topics"][0]["records"] is None
