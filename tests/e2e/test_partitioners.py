"""A worker that writes a topic with a partitioner."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import add_partitions
from flowlog.streams.control.watches import app_topics
from tests.e2e.running_worker import RunningWorker, producing, read_committed


@pytest.mark.slow
def test_records_go_to_the_chosen_partition_also_after_the_topic_has_grown(
    flowlog_broker: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(app_topics, "WATCH_S", 0.1)
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    app = fl.App(name, partitions=2)
    out = app.topic(f"{name}-out", value=int, partitioner=lambda key, value, count: count - 1)
    numbers = app.topic(f"{name}-numbers", value=int).to(out)

    def send_and_read() -> set[int]:
        with producing(bootstrap) as producer:
            producer.produce(numbers.name, "1", key="b")  # Its hash gives partition 0.
        return {message.partition() for message in read_committed(bootstrap, out.name)}

    with RunningWorker(app, bootstrap, tmp_path) as running:
        running.wait_until(lambda: send_and_read() == {1}, "written")
        add_partitions(Cluster(ClientSettings(bootstrap=bootstrap)), out.name, total_count=4)
        running.wait_until(lambda: send_and_read() == {1, 3}, "written to the new partition")
