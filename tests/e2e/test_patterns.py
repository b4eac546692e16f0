"""Workers that read a pattern, while matching topics are created, grow and are deleted."""

from __future__ import annotations

import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, add_partitions, create_topic, delete_topic
from flowlog.streams.control.logs import matches
from flowlog.streams.transports.direct.transport import admin_of
from tests.e2e.running_worker import RunningWorker, producing, read_committed
from tests.waiting import wait_until


class Clicks:
    """An app that counts by key and copies its input, and what it should have computed."""

    def __init__(self, bootstrap: str) -> None:
        self.bootstrap = bootstrap
        self.cluster = Cluster(ClientSettings(bootstrap=bootstrap))
        self.name = f"app-{uuid4().hex[:8]}"
        self.start_ms = (time.time_ns() // 10**9 - 3_600) * 1_000
        self.sent: list[int] = []
        self.workers: list[RunningWorker] = []

    def app(self) -> fl.App:
        app = fl.App(self.name, partitions=2)
        clicks = app.topics_matching(f"{self.name}-.*", value=int, ts=lambda n: self.start_ms + n)
        by_key = clicks.to(f"{self.name}-copy").repartition(name="by-key")
        by_key.count(name="counts")
        windows = by_key.count(name="windows", window=fl.tumbling("1s"), emit="close")
        windows.to(f"{self.name}-closed")
        return app

    def create(self, region: str, partition_count: int) -> None:
        create_topic(self.cluster, NewTopic(f"{self.name}-{region}", partition_count))

    def send(self, region: str, partitions: range, numbers: range) -> None:
        """Each partition gets all numbers."""
        with producing(self.bootstrap) as producer:
            for partition in partitions:
                for n in numbers:
                    producer.produce(f"{self.name}-{region}", str(n), f"k{n % 5}", partition)
                self.sent += numbers

    def wait_for_counts(self) -> None:
        def is_counted() -> bool:
            found = {}
            for worker in self.workers:
                assert worker.error is None, worker.error
                found |= worker.table("counts")
            return found == Counter(f"k{n % 5}" for n in self.sent)

        wait_until(is_counted, what="counted", deadline_s=60)

    def position(self, region: str) -> Any:
        return admin_of(self.cluster).positions(self.name).get((f"{self.name}-{region}", 0))

    def values(self, topic: str) -> list[int]:
        return [int(one.value()) for one in read_committed(self.bootstrap, f"{self.name}-{topic}")]


def test_a_worker_starts_without_a_match_and_reads_a_new_topic_from_its_first_record(
    flowlog_broker: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(matches, "WATCH_S", 0.1)
    clicks = Clicks(flowlog_broker.bootstrap)
    app = fl.App(clicks.name)
    app.topics_matching(f"{clicks.name}-.*", value=int).to(f"{clicks.name}-copy")
    latest: dict[str, Any] = {"auto.offset.reset": "latest"}
    with RunningWorker(app, clicks.bootstrap, tmp_path, **latest) as running:
        address = running.worker.own_address
        with (
            running.worker._session.context.matches._lock
        ):  # The records are there before it sees the topic.
            clicks.create("eu", 2)
            clicks.send("eu", range(2), range(3))
        running.wait_until(lambda: sorted(clicks.values("copy")) == sorted(clicks.sent), "copied")
        assert running.worker.own_address == address


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"group.protocol": "classic"}], ids=["default", "classic"])
def test_two_workers_count_exactly_once_and_close_windows_while_topics_change(
    flowlog_broker: Any, tmp_path: Path, options: dict[str, Any]
) -> None:
    clicks = Clicks(flowlog_broker.bootstrap)
    clicks.create("us", 3)
    with ExitStack() as stack:
        for folder in "ab":
            worker = RunningWorker(clicks.app(), clicks.bootstrap, tmp_path / folder, **options)
            clicks.workers.append(stack.enter_context(worker))
        clicks.send("us", range(3), range(500))
        clicks.wait_for_counts()

        # While they work, a topic appears whose name comes first.
        clicks.create("eu", 2)
        clicks.send("eu", range(2), range(500, 1_000))

        def send_until_noticed() -> bool:
            clicks.send("us", range(3), range(500, 1_000))
            return clicks.position("eu") is not None

        wait_until(send_until_noticed, what="noticed")
        clicks.wait_for_counts()

        add_partitions(clicks.cluster, f"{clicks.name}-eu", total_count=4)
        clicks.send("eu", range(3, 4), range(1_000, 2_000))
        clicks.wait_for_counts()

        delete_topic(clicks.cluster, f"{clicks.name}-us")
        clicks.send("eu", range(4), range(2_000, 3_000))
        clicks.wait_for_counts()

        clicks.create("us", 1)
        clicks.send("us", range(1), range(3_000, 4_000))
        clicks.wait_for_counts()

        # It is back before they notice. A commit in between would stop them with TOPIC_REPLACED.
        wait_until(lambda: clicks.position("us").is_idle, what="idle")
        delete_topic(clicks.cluster, f"{clicks.name}-us")
        wait_until(lambda: f"{clicks.name}-us" not in clicks.cluster.topic_names(), what="deleted")
        clicks.create("us", 1)
        expected = Counter((n % 5, n // 1_000) for n in clicks.sent)
        clicks.send("us", range(1), range(9_000, 9_005))
        clicks.wait_for_counts()
        wait_until(lambda: len(clicks.values("closed")) >= len(expected), what="closed")
    assert [worker.error for worker in clicks.workers] == [None, None]
    assert sorted(clicks.values("closed")) == sorted(expected.values())
    assert sorted(clicks.values("copy")) == sorted(clicks.sent)
