"""A step that does not return is named in the log."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import pytest

import flowlog as fl
from flowlog.streams.runtime import watchdog
from flowlog.streams.runtime.tasks.async_steps import AsyncRunner
from flowlog.streams.runtime.watchdog import Watchdog
from tests.streams.runtime.mocked_worker import MockedWorker


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("is_stopping", "said"), [(False, "timeout?"), (True, "worker stops")])
def test_the_log_names_the_function_that_the_worker_waits_for(
    monkeypatch: pytest.MonkeyPatch, is_async: bool, is_stopping: bool, said: str
) -> None:
    app, logged, lines = fl.App("app"), threading.Event(), list[str]()
    runner, stop = AsyncRunner(), threading.Event()

    def look_up(_: int) -> None:
        if is_stopping:
            stop.set()
        else:
            monkeypatch.setattr(watchdog, "PATIENCE_S", 0.0)
        assert logged.wait(30)

    async def look_up_later(number: int) -> None:
        await asyncio.to_thread(look_up, number)

    def warning(text: str, *values: Any, **_: Any) -> None:
        lines.append(text % values)
        logged.set()

    app.stream(app.topic("in", value=int))(look_up_later if is_async else look_up)
    monkeypatch.setattr(watchdog, "CHECK_S", 0.01)
    monkeypatch.setattr(watchdog.log, "warning", warning)
    run = MockedWorker(monkeypatch, app)
    monkeypatch.setattr(watchdog, "time", run.time)
    run.mocks.AsyncRunner.return_value = runner
    run.start().assign(("in", 0))
    run.time.monotonic = lambda: run.now_s + (threading.current_thread().name == "flowlog-watchdog")
    run.worker._watchdog = Watchdog(runner, stop)
    try:
        run.step({("in", 0): 1})
    finally:
        run.worker._watchdog.close()
        runner.close()
    assert f"has been in {'look_up_later' if is_async else f'look_up ({__file__}:'}" in lines[0]
    assert said in lines[0]
    assert run.worker._watchdog.batch is None
