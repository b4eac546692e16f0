"""Every worker finds every key of a table, wherever the producer's library put it."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from uuid import uuid4

import anyio
import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from tests.e2e.running_worker import RunningWorker, producing

KEYS = [f"key-{number}" for number in range(40)]


def counting(name: str) -> tuple[fl.App, Any, Any]:
    app = fl.App(name, partitions=4)
    lines = app.topic(f"{name}-lines", value=str)
    return app, lines.count(name="seen"), lines.count(name="hourly", window=fl.tumbling("1h"))


@pytest.mark.parametrize("partitioner", ["murmur2_random", "consistent_random", "fnv1a_random"])
@pytest.mark.thorough
def test_a_key_is_found_wherever_its_producer_put_it(
    flowlog_broker: Any, tmp_path: Path, partitioner: str
) -> None:
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    create_topic(Cluster(ClientSettings(bootstrap=bootstrap)), NewTopic(f"{name}-lines", 4))
    with producing(bootstrap, partitioner) as producer:
        for key in KEYS:
            producer.produce(f"{name}-lines", "x", key=key)

    (app, seen, hourly), (other_app, *_) = counting(name), counting(name)
    with (
        RunningWorker(app, bootstrap, tmp_path / "a") as worker,
        RunningWorker(other_app, bootstrap, tmp_path / "b") as other,
    ):
        worker.wait_until(
            lambda: (
                len(worker.table("seen") | other.table("seen")) == len(KEYS)
                and 0 < len(worker.table("seen")) < len(KEYS)
            ),
            "counted by both",
        )
        for key in KEYS:
            assert worker.ask(f"/v1/tables/seen/{key}")["value"] == 1
            [window] = worker.ask(f"/v1/tables/hourly/{key}")["windows"]
            assert window["value"] == 1
            assert anyio.run(seen.get, key) == 1
            assert len(anyio.run(hourly.windows, key)) == 1
        assert worker.ask("/v1/tables/seen/nobody") == 404
        assert worker.ask("/v1/tables/hourly/nobody")["windows"] == []
        assert worker.ask("/v1/tables/hourly/nobody?since=99999999999999999999") == 400
        assert anyio.run(seen.get, "nobody") is None
