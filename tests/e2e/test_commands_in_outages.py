"""Commands while brokers are silent or dead: they wait for a new leader, or say what is unknown."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from flowlog.cli.main import main
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.groups import alter_offsets
from flowlog.client.offsets import Partition, end_offsets
from flowlog.client.producing import RecordWriter
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import with_new_topic
from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.running_worker import read_committed
from tests.process import Process
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.e2e


@pytest.mark.thorough
def test_reads_and_writes_go_on_with_the_new_leader(tmp_path: Path) -> None:
    with ClusterProcess(tmp_path) as brokers, ThreadPoolExecutor() as pool:
        settings = ClientSettings(bootstrap=brokers.brokers[2].bootstrap)
        admin = AdminClient({"bootstrap.servers": settings.bootstrap})
        admin.create_topics([NewTopic("in", 1, replica_assignment=[[1, 2, 3]])])["in"].result(30)
        patient = Cluster(settings, retries_timeouts=True)
        impatient = Cluster(
            replace(settings, timeout_s=0.5)
        )  # It ends before the leader is replaced.
        with_new_topic(patient, partial(end_offsets, patient, [Partition("in", 0)]))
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


@pytest.mark.thorough
def test_lists_and_totals_are_not_silently_short_while_partitions_are_offline(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with ClusterProcess(tmp_path) as brokers:
        bootstrap = brokers.brokers[1].bootstrap

        def run(*words: str) -> str:
            main(["-b", bootstrap, "--timeout", "1", "-o", "json", *words])
            return "".join(capsys.readouterr())

        admin = AdminClient({"bootstrap.servers": bootstrap})
        admin.create_topics([NewTopic("in", 1)])["in"].result(30)
        Producer({"bootstrap.servers": bootstrap, "transactional.id": "own"}).init_transactions(30)
        cluster = Cluster(ClientSettings(bootstrap=bootstrap))

        def commits() -> bool:
            with suppress(ClientError):
                alter_offsets(cluster, "own", {Partition("in", 0): 0})
                return True
            return False

        def describes_offline() -> bool:
            text = run("topics", "describe", "in")
            if '"leader": null' not in text:
                return False
            described, _ = json.JSONDecoder().raw_decode(text)
            assert (described["records"], described["groups"]) == (None, None)
            return True

        wait_until(commits, what="committed")
        wait_until(lambda: '"own"' in run("groups", "list"), what="the group listed")
        wait_until(lambda: '"own"' in run("txn", "list"), what="the transaction listed")
        brokers.kill()
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: brokers.brokers[node].start(), (1, 2)))
        wait_until(lambda: "incomplete" in run("groups", "list"), what="groups refused")
        wait_until(lambda: "incomplete" in run("txn", "list"), what="transactions refused")
        wait_until(describes_offline, what="offline")
        brokers.kill()


DESCRIBING = """
import sys
from contextlib import suppress
from flowlog.client import cluster, errors, groups, settings
from flowlog.client.fallback import requests
own = cluster.Cluster(settings.ClientSettings(bootstrap=sys.argv[1], timeout_s=1))
own.wire._may_route = False  # As with a login that only librdkafka supports.
with suppress(errors.ClientError):
    own.metadata()
if sys.argv[3] == "False":
    requests._NEVER_S = 1
print(flush=True)
for _ in sys.stdin:
    with suppress(errors.ClientError):
        groups.describe_group(own, sys.argv[2])
    print(flush=True)
"""


@pytest.mark.slow
@pytest.mark.parametrize("is_guarded", [True, False], ids=["guarded", "negative control"])
def test_a_process_survives_a_coordinator_that_comes_back_after_a_timeout(
    tmp_path: Path, is_guarded: bool
) -> None:
    with ClusterProcess(tmp_path) as brokers, ExitStack() as stack:
        command = [sys.executable, "-c", DESCRIBING, brokers.brokers[2].bootstrap]
        clients = [
            stack.enter_context(
                Process(
                    [*command, f"g{n}", str(is_guarded)],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    bufsize=0,
                )
            )
            for n in range(9)
        ]

        def wait_for_all() -> None:
            for client in clients:
                assert client.stdout is not None
                client.stdout.readline()

        wait_for_all()
        main(["-b", brokers.bootstrap, "groups", "describe", "first"])  # creates the coordinators
        os.kill(brokers.brokers[1].pid, signal.SIGSTOP)
        for client in clients:
            assert client.stdin is not None
            client.stdin.write(b"\n" * 6)
        wait_for_all()
        wait_for_all()
        os.kill(brokers.brokers[1].pid, signal.SIGCONT)
        for client in clients:
            client.communicate(timeout=stretched(60))
        assert {client.returncode for client in clients} - {0} == (
            set() if is_guarded else {-signal.SIGABRT}
        )
        brokers.kill()
