"""`forget` takes a key's values out of a real broker's files, with the ACLs of `grant-app`."""

import runpy
import subprocess
import sys
from base64 import urlsafe_b64decode
from contextlib import closing, suppress
from functools import partial
from types import SimpleNamespace
from uuid import UUID

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.streams.control.resources.letters import AppLetters
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.kafka_broker import KafkaNode, fetched_distribution
from tests.e2e.login_node import LOGIN, node_with_logins
from tests.e2e.running_worker import read_committed
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.e2e

CODE = """
import flowlog as fl

app = fl.App("shop", partitions=1, on_error=fl.dlq())
visits = app.topic("visits", key=str, value=str)
visits.count(name="hourly", window=fl.tumbling("1h", grace="0s"), late="late")


@app.table(visits)
def homes(known: list[str], address: str) -> list[str]:
    if address.endswith("!"):
        raise ValueError(address)
    return [*known, address]
"""
OWN = {"shop-homes-changelog", "shop-dlq", "shop-dlq-replays", "late"}
QUICK_CHECKS = {
    "log.retention.check.interval.ms": "200",
    "log.cleaner.backoff.ms": "200",
    "log.initial.task.delay.ms": "0",
    "log.segment.delete.delay.ms": "0",
    "compression.type": "uncompressed",
}


@pytest.fixture(
    params=[
        pytest.param("flowlog", marks=pytest.mark.thorough),
        pytest.param("apache", marks=pytest.mark.kafka),
    ]
)
def node(request, tmp_path):
    is_kafka = request.param == "apache"
    kind = partial(KafkaNode, kafka=fetched_distribution()) if is_kafka else BrokerProcess
    with node_with_logins(
        lambda folder, properties: kind(folder, properties | QUICK_CHECKS),
        tmp_path / "broker",
        "shop",
    ) as node:
        yield node


def topics_with(admin, folder, text):
    """Kafka names a partition's folder after its topic, and flowlog after the topic's id."""
    found = set()
    for topic, identity in admin.describe_topics(OWN).items():
        topic_id = UUID(bytes=urlsafe_b64decode(f"{identity.topic_id}=="))
        for file in *folder.glob(f"**/{topic}-0/*"), *folder.glob(f"**/{topic_id}-0/*"):
            with suppress(FileNotFoundError):
                if text in file.read_bytes():
                    found.add(topic)
    return found


def test_the_brokers_files_lose_the_keys_values_and_keep_the_others(node, tmp_path, caplog):
    (file := tmp_path / "shop.py").write_text(CODE)
    shop = SimpleNamespace(**runpy.run_path(str(file)))
    grant = "-b", node.bootstrap, "acl", "grant-app", str(file), "--user", "shop"
    subprocess.run([sys.executable, "-m", "flowlog", *grant], check=True, timeout=stretched(60))
    admin = admin_of(Cluster(ClientSettings(node.bootstrap, timeout_s=60)))
    with_values = partial(topics_with, admin, tmp_path / "broker")
    with (
        closing(WorkerProcess(str(file), node.login_address, tmp_path, "w", LOGIN)) as worker,
        shop.app.connect(node.login_address, settings=LOGIN) as client,
    ):
        worker.start()
        now_ms = admin.clock.now_ms()
        for key, street in ("bob", "Oak Street"), ("ada", "Elm Street"):
            client.send(shop.visits, street, key=key, timestamp=now_ms)
            client.send(shop.visits, f"{street}!", key=key, timestamp=now_ms - 9 * 3_600_000)
        client.caught_up(timeout="2m")
        store = AppLetters(admin, "shop", None)
        assert {one.state for one in store.replay(store.read(), stretched(60))} == {"replayed"}
        assert with_values(b"Elm Street") == OWN
        before = [(one.id, one.state) for one in store.read() if one.key == b"bob"]
        if admin.keeps_unread_records("away"):
            admin.set_held_topics("away", OWN)

        client.forget("ada", timeout="2m")
        lag = "max.compaction.lag.ms"
        assert admin.topic_settings("shop-homes-changelog")[lag] == str(5 * 86_400_000)
        admin.alter_topic("shop-homes-changelog", {lag: "1"})  # As if those days had passed.
        wait_until(lambda: not with_values(b"Elm Street"), what="the clean-up", deadline_s=90)

        assert with_values(b"Oak Street") == OWN
        assert [(one.id, one.state) for one in store.read()] == before
        assert len(read_committed(node.bootstrap, "late")) == 1
        [letter] = (one for one in store.read() if not one.is_settled)
        assert store.replay([letter], stretched(60))[0].state == "replayed"
        assert client.get(shop.homes, "bob") == ["Oak Street"]
        assert "no such offset" not in caplog.text + worker.log(), "a trim is no loss"
