"""A broker's HTTP port: its process, its health, and its metrics in a cluster."""

import os
import signal
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Producer

import flowlog as fl
from flowlog.client.groups import alter_offsets
from flowlog.client.lag.group_offsets import group_lag
from flowlog.client.offsets import Partition
from flowlog.client.topics import NewTopic, create_topic
from flowlog.errors import FlowlogError
from flowlog.testing.broker_process import BrokerProcess
from tests.broker.security.secured import NODE_USER, Keys, secured_cluster
from tests.e2e.scraping import cluster_of, get, scrape, url_of
from tests.process import Process
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]


@pytest.fixture(autouse=True)
def _with_http(monkeypatch):
    monkeypatch.setenv("FLOWLOG_BROKER_HTTP", "127.0.0.1:0")


def is_closed(url):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", int(url.rpartition(":")[2]))) != 0


def test_the_port_outlives_its_process_and_ends_with_a_killed_broker(tmp_path):
    with BrokerProcess(tmp_path) as broker:
        url = url_of(broker)
        assert [get(f"{url}/{path}").status_code for path in ("livez", "readyz")] == [200, 200]
        [child] = subprocess.check_output(["pgrep", "-P", str(broker.pid)]).split()
        os.kill(int(child), signal.SIGKILL)
        wait_until(lambda: any("retrying" in line for line in list(broker.lines)), what="a restart")
        assert scrape(url)["flowlog_broker_ready"] == 1

        os.kill(broker.pid, signal.SIGSTOP)
        wait_until(lambda: get(f"{url}/livez").status_code == 503, what="a stuck broker")
        broker.kill()
        wait_until(lambda: is_closed(url), what="the end of the HTTP process")


def test_a_port_that_is_taken_stops_the_start(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        arguments = ["--http", f"127.0.0.1:{taken.getsockname()[1]}"]
        with pytest.raises(FlowlogError, match=r"cannot serve HTTP at .* already in use"):
            BrokerProcess(tmp_path, arguments=arguments).start()


def test_an_embedded_broker_serves_until_it_is_closed():
    with fl.Broker(http="127.0.0.1:0") as broker:
        url = broker.http_url
        assert scrape(url)["flowlog_controller_active"] == 1
    assert is_closed(url)


@pytest.mark.slow
def test_lag_and_traffic_are_right_in_a_secured_cluster_that_loses_a_leader(tmp_path):
    keys = Keys(tmp_path)
    acls = {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": f"User:alice;User:{NODE_USER}",
    }
    brokers = secured_cluster(tmp_path, keys, acls)
    with ThreadPoolExecutor(1) as thread:
        try:
            first = brokers.brokers[1]
            starting = thread.submit(first.start)
            wait_until(lambda: any("http: " in line for line in list(first.lines)), what="its port")
            assert get(f"{url_of(first)}/livez").status_code == 200
            assert get(f"{url_of(first)}/readyz").json() == {"error": "the broker is starting"}
            brokers.start()
            starting.result()
            _lose_a_leader(brokers, keys.client())
        finally:
            brokers.kill()


def _lose_a_leader(brokers, login):
    cluster = cluster_of(brokers, login)
    create_topic(cluster, NewTopic("orders", 3, 3))
    before_s = time.time()
    producer = Producer(
        {"bootstrap.servers": brokers.bootstrap, "enable.idempotence": True, **login}
    )
    for number in range(30):
        producer.produce("orders", b"value", partition=number % 3, timestamp=1)
    assert producer.flush(60) == 0
    after_s = time.time()
    # Each group has unread records at one leader only, so two of three are not at its coordinator.
    for unread in range(3):
        offsets = {Partition("orders", n): 4 if n == unread else 10 for n in range(3)}
        alter_offsets(cluster, f"group-{unread}", offsets)

    def values(*key):
        running = [broker for broker in brokers.brokers.values() if broker.is_running]
        found = [scrape(url_of(broker)).get(key if key[1:] else key[0]) for broker in running]
        return [value for value in found if value is not None]

    def check_lags():
        for group in "group-0", "group-1", "group-2":
            records = "flowlog_group_lag_records", group, "orders"
            wait_until(lambda key=records: values(*key) == [6], what="the lag", deadline_s=60)
            least_s = time.time() - after_s - 0.01
            [waited_s] = values("flowlog_group_lag_seconds", group, "orders")
            lags = group_lag(cluster, group, now_ms=0)
            most_s = (time.time() - before_s) * 16 / 15 + 0.13
            assert least_s <= waited_s <= most_s
            assert least_s <= max(lag.lag_seconds for lag in lags) <= most_s
            assert not any(lag.is_lower_bound for lag in lags)

    assert sum(values("flowlog_records_in_total", "orders")) == 30
    assert sorted(values("flowlog_controller_active")) == [0, 0, 1]
    check_lags()

    victim = next(
        broker
        for broker in brokers.brokers.values()
        if not scrape(url_of(broker))["flowlog_controller_active"]
    )
    victim.kill()
    wait_until(lambda: values("flowlog_brokers_fenced") == [1, 1], what="fencing", deadline_s=60)
    check_lags()
    assert sum(values("flowlog_partitions_under_replicated")) >= 3
    assert sum(values("flowlog_isr_shrinks_total")) >= 3
    assert sum(values("flowlog_elections_total", "true")) >= 1

    victim.start()
    wait_until(lambda: values("flowlog_broker_ready") == [1, 1, 1], what="ready", deadline_s=60)
    wait_until(lambda: not any(values("flowlog_partitions_under_replicated")), what="full ISRs")


def test_dev_without_an_app_serves_the_port_of_its_broker():
    command = [sys.executable, "-m", "flowlog", "dev", "--port", "0", "--http", "127.0.0.1:0"]
    with Process(command, stdout=subprocess.PIPE, text=True) as dev:
        try:
            url = next(line.split()[1] for line in dev.stdout if "http://" in line).rstrip("/")
            assert scrape(url)["flowlog_broker_ready"] == 1
        finally:
            dev.terminate()
            dev.communicate()
    assert is_closed(url)
