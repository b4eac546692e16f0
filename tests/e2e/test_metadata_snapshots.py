"""The metadata log does not grow for ever: snapshots take the place of old records."""

from __future__ import annotations

import itertools
import os
import signal
from contextlib import closing
from pathlib import Path
from uuid import UUID

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic, ResourceType

from flowlog.client.admin.cluster_admin import ClusterAdmin
from flowlog.client.settings import ClientSettings
from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.exactly_once.reading import read_topic
from tests.e2e.kill.load import client_settings
from tests.waiting import stretched, wait_until


@pytest.mark.thorough
def test_a_broker_that_slept_for_long_goes_on_from_a_snapshot(tmp_path: Path) -> None:
    often = {"metadata.log.max.record.bytes.between.snapshots": "1000"}
    with ClusterProcess(tmp_path, often) as cluster:
        admin = AdminClient(client_settings(cluster.bootstrap))
        _make(admin, "deleted")
        cluster_admin = ClusterAdmin(ClientSettings(bootstrap=cluster.bootstrap))
        with closing(cluster_admin):
            active = cluster_admin.quorum().leader
        sleeper = cluster.brokers[active % 3 + 1]
        admin = AdminClient(client_settings(cluster.brokers[active].bootstrap))
        os.kill(sleeper.pid, signal.SIGSTOP)
        admin.delete_topics(["deleted"])["deleted"].result(30)
        _make(admin, "kept")
        log = tmp_path / str(active) / f"{UUID(int=1)}-0"
        before = set(log.glob("*.checkpoint"))
        for number in range(100):
            _make(admin, f"short-lived-{number}")
            admin.delete_topics([f"short-lived-{number}"])[f"short-lived-{number}"].result(30)
            newer = set(log.glob("*.checkpoint")) - before
            if len(newer) > 1:  # The log begins at the first of them.
                break
        os.kill(sleeper.pid, signal.SIGCONT)
        _check(cluster)
        wait_until(
            lambda: any("loaded from a snapshot" in line for line in sleeper.lines),
            what="caught up",
        )
        cluster.kill()
        cluster.start()
        _check(cluster)


def _make(admin: AdminClient, name: str) -> None:
    admin.create_topics([NewTopic(name, 2, config={"retention.ms": "77000"})])[name].result(30)


def _check(cluster: ClusterProcess) -> None:
    for broker in cluster.brokers.values():
        admin = AdminClient(client_settings(broker.bootstrap))

        def knows(admin: AdminClient = admin) -> bool:
            topics = admin.list_topics(timeout=stretched(10)).topics
            return list(topics) == ["kept"] and all(
                len(partition.isrs) == 3 for partition in topics["kept"].partitions.values()
            )

        wait_until(knows, what="the same topics everywhere")
        resource = ConfigResource(ResourceType.TOPIC, "kept")
        configs = admin.describe_configs([resource])[resource].result(30)
        assert configs["retention.ms"].value == "77000"


@pytest.mark.slow
def test_a_topic_that_is_newer_than_the_snapshot_keeps_its_records_over_a_restart(
    tmp_path: Path,
) -> None:
    often = {"metadata.log.max.record.bytes.between.snapshots": "3000"}
    with ClusterProcess(tmp_path, often) as cluster:
        admin = AdminClient(client_settings(cluster.bootstrap))
        names = (f"old-{number}" for number in itertools.count())
        while len(list(tmp_path.glob(f"*/{UUID(int=1)}-0/*.checkpoint"))) < 2 * 3:
            _make(admin, next(names))
        _make(admin, "new")
        producer = Producer({**client_settings(cluster.bootstrap), "enable.idempotence": True})
        producer.produce("new", b"kept", partition=0)
        assert producer.flush(30) == 0
        cluster.kill()
        cluster.start()
        assert read_topic(cluster.bootstrap, "new", 1) == {0: [b"kept"]}
