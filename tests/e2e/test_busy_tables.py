"""Tables whose topics are written without a pause, so that no fetch comes back empty."""

import threading
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from tests.e2e.running_worker import RunningWorker, producing

pytestmark = pytest.mark.e2e


@pytest.mark.parametrize("kind", ["table", "global_table"])
@pytest.mark.thorough
def test_a_busy_table_finishes_loading(flowlog_broker: Any, tmp_path: Path, kind: str) -> None:
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    app: Any = fl.App(name, partitions=1)
    rates = getattr(app, kind)(f"{name}-rates", value=int)
    orders = app.topic(f"{name}-orders", value=str)
    is_writing, joined, stop = (threading.Event() for _ in range(3))

    @app.join(orders, rates, on=str.lower if kind == "global_table" else None)
    def convert(order: str, rate: int) -> None:
        joined.set()

    for topic in rates, orders:
        create_topic(Cluster(ClientSettings(bootstrap=bootstrap)), NewTopic(topic.name, 1))

    def write() -> None:
        with producing(bootstrap) as producer:
            producer.produce(orders.name, "k", key="k")
            while not stop.wait(0.005):
                producer.produce(rates.name, "1", key="k")
                producer.flush(30)
                is_writing.set()

    writer = threading.Thread(target=write)
    writer.start()
    try:
        assert is_writing.wait(60)
        with RunningWorker(app, bootstrap, tmp_path) as running:
            running.wait_until(joined.is_set, "joined")
    finally:
        stop.set()
        writer.join()
