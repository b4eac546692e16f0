"""A cluster whose syncs take seconds keeps working, and so does one with a disk that hangs."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest
from kio.schema.errors import ErrorCode

from flowlog.client.admin.cluster_admin import ClusterAdmin
from flowlog.wire import messages
from tests.conformance.connection import ClosedError, RawConnection
from tests.e2e.kill.brokers import KillableCluster
from tests.e2e.kill.load import create_topic
from tests.e2e.kill.scene import (
    DEADLINE_S,
    METADATA,
    METADATA_VERSION,
    PRODUCE,
    PRODUCE_VERSION,
    produce_request,
)

CREATE_TOPICS, CREATE_TOPICS_VERSION = 19, 7
HUNG_S = 3600


@contextmanager
def cluster(folder: Path, *, sync_s: float, **properties: str) -> Iterator[KillableCluster]:
    """After SIGUSR1, each sync of a broker takes `sync_s` longer."""
    brokers = KillableCluster(folder, 0, properties, faults=["slow-disks"])
    with patch.dict(os.environ, FLOWLOG_TEST_SYNC_S=str(sync_s)):
        try:
            brokers.start()
            yield brokers
        finally:
            brokers.stop()


@pytest.mark.slow
def test_a_controller_is_elected_although_a_vote_outlasts_the_election_timeout(
    tmp_path: Path,
) -> None:
    with cluster(tmp_path, sync_s=0.5) as brokers:
        brokers.kill()  # Fails unless all partitions take writes again.


@pytest.mark.thorough
def test_partitions_leave_a_controller_whose_disk_hangs(tmp_path: Path) -> None:
    with cluster(tmp_path, sync_s=HUNG_S, durability="fsync") as brokers:
        scene = brokers.scene
        victim = scene.choose_controller()
        os.kill(scene.nodes[victim].pid, signal.SIGUSR1)

        with RawConnection(scene.nodes[victim].bootstrap, DEADLINE_S) as connection:
            response = connection.call(PRODUCE, PRODUCE_VERSION, produce_request(0, 1, 2))

        errors = {row.error_code for row in response.responses[0].partition_responses}
        assert errors == {ErrorCode.not_leader_or_follower}
        scene.wait_for_writes(without=victim)
        lines = scene.nodes[victim].lines
        assert any("stalled sync" in line for line in list(lines))


@pytest.mark.slow
def test_a_broker_that_cannot_store_metadata_is_away_until_its_disk_responds(
    tmp_path: Path,
) -> None:
    with cluster(tmp_path, sync_s=HUNG_S) as brokers:
        scene = brokers.scene
        controller = scene.choose_controller()
        victim = scene.nodes[controller % 3 + 1]
        os.kill(victim.pid, signal.SIGUSR1)
        create_topic(scene.nodes[controller].bootstrap, "unknown-to-the-victim")

        scene.wait_for_writes(without=controller % 3 + 1)
        with RawConnection(victim.bootstrap, DEADLINE_S) as connection, pytest.raises(ClosedError):
            connection.call(
                METADATA, METADATA_VERSION, messages.metadata.MetadataRequest(topics=())
            )

        os.kill(victim.pid, signal.SIGUSR2)
        scene.wait_for_brokers()
        scene.wait_in_sync()


@pytest.mark.slow
def test_a_slow_metadata_write_succeeds_without_an_election(tmp_path: Path) -> None:
    m = messages.create_topics
    topic = m.CreatableTopic(
        name="slow", num_partitions=3, replication_factor=3, assignments=(), configs=()
    )
    request = m.CreateTopicsRequest(topics=(topic,), timeout_ms=30_000)
    # Longer than a session, and than `RESEND_S`. Only the metadata is synced, so writes stay fast.
    with cluster(tmp_path, sync_s=7, durability="replicated") as brokers:
        scene = brokers.scene
        controller = scene.choose_controller()
        before = scene.admin(ClusterAdmin.quorum).epoch, scene.leader_epochs()
        for broker in scene.nodes.values():
            os.kill(broker.pid, signal.SIGUSR1)

        with RawConnection(scene.nodes[controller % 3 + 1].bootstrap, DEADLINE_S) as connection:
            [row] = connection.call(CREATE_TOPICS, CREATE_TOPICS_VERSION, request).topics

        assert not row.error_code
        logs = (line for broker in scene.nodes.values() for line in list(broker.lines))
        assert any("storage.slow" in line for line in logs)
        scene.wait_for_writes()
        assert (scene.admin(ClusterAdmin.quorum).epoch, scene.leader_epochs()) == before
