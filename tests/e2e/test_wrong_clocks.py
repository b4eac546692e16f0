"""A worker sets aside the records of a device whose clock is a year ahead, and names its own."""

from __future__ import annotations

import asyncio
import json
import time
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError
from tests.e2e.running_worker import RunningWorker, counting_committed, producing
from tests.e2e.transports import on_both_transports
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

YEAR_MS = 365 * 86_400_000


def test_the_rows_of_the_other_devices_stay_also_after_a_restart(
    flowlog_broker: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    app = fl.App(name, partitions=2)
    readings = app.topic(f"{name}-readings", value=dict, ts="at")
    devices = readings.by(lambda reading: reading["device"], key=str, name="by-device")
    devices.count(name="hours", window=fl.tumbling("1h"), late=f"{name}-late")

    @app.table(devices, ttl="7d")
    def totals(count: int, reading: dict[str, Any]) -> int:
        return count + 1

    now_ms = time.time_ns() // 1_000_000
    good = [f"device-{number}" for number in range(10)]

    def report(names: list[str], at: int) -> None:
        with producing(bootstrap) as producer:
            for device in names:
                producer.produce(readings.name, json.dumps({"device": device, "at": at}), device)

    with RunningWorker(app, bootstrap, tmp_path) as running:
        report(good, now_ms)
        running.wait_until(lambda: running.table("totals") == dict.fromkeys(good, 1), "counted")
    report(["wrong"] * 3, now_ms + YEAR_MS)
    with (
        RunningWorker(app, bootstrap, tmp_path) as running,
        counting_committed(bootstrap, f"{name}-late", 2) as late_count,
    ):
        running.wait_until(lambda: late_count() == 3, "set aside")
        report(good, now_ms)
        running.wait_until(lambda: running.table("totals") == dict.fromkeys(good, 2), "counted")
        hours = running.ask("/v1/tables/hours")["entries"]
        assert sum(row["value"] for row in hours) == 20
    assert caplog.text.count(f"set aside {readings.name}-") == 3


@on_both_transports()
@pytest.mark.parametrize("has_run_before", [True, False])
def test_a_worker_whose_clock_is_two_hours_ahead_names_its_clock(
    flowlog_broker: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_run_before: bool
) -> None:
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    app = fl.App(name, partitions=1)
    questions = app.topic(f"{name}-questions", key=str, value=str)

    @app.stream(questions, to=f"{name}-answers")
    async def answer(question: str, count: fl.State[int]) -> str:
        await asyncio.Event().wait()  # A commit stores the record that waits, with the time of day.
        return question

    if has_run_before:
        with RunningWorker(app, bootstrap, tmp_path):
            pass
        with producing(bootstrap) as producer:
            for key in "ab":
                producer.produce(questions.name, "why", key)
    real_ns = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: real_ns() + 7_200 * 10**9)
    monkeypatch.setattr(time, "time", lambda: time.time_ns() / 1e9)
    running = RunningWorker(app, bootstrap, tmp_path)
    running.thread.start()
    try:
        wait_until(lambda: running.error is not None, what="stopped")
    finally:
        running.stop()
    assert isinstance(running.error, FlowlogError)
    assert "clock" in f"{running.error} {running.error.hint}"
