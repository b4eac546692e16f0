"""A worker notices that it is cut off from a partition, long before its consumer does."""

from __future__ import annotations

import os
import signal
import time
from contextlib import closing, suppress
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition, end_offsets
from flowlog.client.settings import ClientSettings
from flowlog.streams.runtime.kafka.leader_watch import SILENT_S, LeaderWatch
from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.running_worker import producing
from tests.e2e.waiting import wait_until

pytestmark = pytest.mark.e2e

FIRST, SECOND = ("in", 0), ("in", 1)


def test_a_partition_is_cut_off_while_its_leader_is_silent_or_has_unseen_records(
    tmp_path: Path,
) -> None:
    with ClusterProcess(tmp_path) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        topic = NewTopic("in", 2, replica_assignment=[[1, 2, 3], [2, 3, 1]])
        admin.create_topics([topic])["in"].result(30)
        impatient = Cluster(ClientSettings(bootstrap=cluster.brokers[1].bootstrap, timeout_s=1))
        seen_ends = {FIRST: 0, SECOND: 0}

        def end_offset() -> int | None:
            with suppress(ClientError):
                return end_offsets(impatient, [Partition(*FIRST)])[Partition(*FIRST)]
            return None

        def wait_for(cut_off: set[tuple[str, int]]) -> None:
            def is_reached() -> bool:
                now_s = time.monotonic()
                found = watch.find_cut_off(dict(seen_ends), now_s)
                return found == cut_off and now_s > start_s + 2 * SILENT_S

            start_s = time.monotonic()
            wait_until(is_reached, what=f"{cut_off} cut off")

        with closing(LeaderWatch(impatient)) as watch:
            wait_for(set())
            wait_until(lambda: end_offset() == 0, what="a response")
            os.kill(cluster.brokers[1].pid, signal.SIGSTOP)
            try:
                assert end_offset() is None
                wait_for({FIRST})
                wait_for(set())  # It has a new leader.
                wait_until(lambda: end_offset() == 0, what="a response of the new leader")
                with producing(cluster.brokers[2].bootstrap) as producer:
                    producer.produce("in", b"unseen", partition=0)
                wait_for({FIRST})
                seen_ends[FIRST] = 1
                wait_for(set())
            finally:
                cluster.kill()
