"""A worker that is throttled is slower, and its results are the same."""

from __future__ import annotations

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.broker import server
from flowlog.broker.rate_limits import RateLimits
from flowlog.client.admin.quotas import QuotaAdmin
from flowlog.client.settings import ClientSettings
from tests.e2e.running_worker import RunningWorker, counting_committed, producing, read_committed

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

COUNT = 300


def test_a_throttled_worker_processes_each_record_once(tmp_path, monkeypatch):
    made = []
    monkeypatch.setattr(
        server, "RateLimits", lambda *args: made.append(RateLimits(*args)) or made[-1]
    )
    app = fl.App("slowed", partitions=1)

    @app.stream(app.topic("lines", value=str))
    def loud(line: str) -> str:
        return line.upper()

    loud.to(app.topic("loud-lines", value=str))
    lines = [f"{n}-{'x' * 300}" for n in range(COUNT)]
    with (
        fl.Broker(properties={"quota.window.num": "2"}) as broker,
        RunningWorker(app, broker.bootstrap, tmp_path, **{"compression.type": "none"}) as worker,
        closing(QuotaAdmin(ClientSettings(broker.bootstrap))) as admin,
        counting_committed(broker.bootstrap, "loud-lines", 1) as committed,
    ):
        rates = {"producer_byte_rate": 40_000, "consumer_byte_rate": 40_000}
        admin.change({"client-id": None}, rates)
        admin.change({"client-id": "rdkafka"}, dict.fromkeys(rates, 10**9))  # The test's own.
        with producing(broker.bootstrap) as producer:
            for line in lines:
                producer.produce("lines", line.encode())
        worker.wait_until(lambda: committed() >= COUNT, "all results")
        results = [
            message.value().decode() for message in read_committed(broker.bootstrap, "loud-lines")
        ]
        assert results == [line.upper() for line in lines]
    assert made[0].throttled_ms.keys() == rates.keys()
