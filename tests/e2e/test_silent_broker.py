"""Commands that start just after a leader went silent wait for the new one."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition, end_offsets
from flowlog.client.producing import RecordWriter
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.running_worker import read_committed
from tests.e2e.waiting import wait_until

pytestmark = pytest.mark.e2e


def test_reads_and_writes_go_on_with_the_new_leader(tmp_path: Path) -> None:
    with ClusterProcess(tmp_path) as brokers, ThreadPoolExecutor() as pool:
        settings = ClientSettings(bootstrap=brokers.brokers[2].bootstrap)
        admin = AdminClient({"bootstrap.servers": settings.bootstrap})
        admin.create_topics([NewTopic("in", 1, replica_assignment=[[1, 2, 3]])])["in"].result(30)
        patient, impatient = Cluster(settings, retries_timeouts=True), Cluster(settings)
        for cluster in patient, impatient:
            wait_until(lambda one=cluster: "in" in one.topic_names(), what="created")  # type: ignore[misc]
            end_offsets(cluster, [Partition("in", 0)])
        writer = RecordWriter(patient, "in")
        writer.write(OutgoingRecord(None, b"before"))
        writer.flush()
        command = [sys.executable, "-m", "flowlog", "-b", settings.bootstrap, "produce", "in"]
        os.kill(brokers.brokers[1].pid, signal.SIGSTOP)
        try:
            started = pool.submit(subprocess.run, command, input=b"new", capture_output=True)
            read = pool.submit(end_offsets, patient, [Partition("in", 0)])
            control = pool.submit(end_offsets, impatient, [Partition("in", 0)])
            with writer:
                writer.write(OutgoingRecord(None, b"after"))
            assert writer.first_error is None
            assert started.result().returncode == 0, started.result().stderr
            assert read.result()[Partition("in", 0)] >= 1
            assert isinstance(control.exception(), ClientError)
            values = [record.value() for record in read_committed(settings.bootstrap, "in")]
            assert sorted(values) == [b"after", b"before", b"new"]
        finally:
            brokers.kill()
