"""A long batch keeps the worker in its group. A step that does not return is named in the log."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import flowlog as fl
from flowlog.client.errors import ClientError
from flowlog.streams.runtime import watchdog
from flowlog.streams.runtime.tasks.async_steps import AsyncRunner
from flowlog.streams.runtime.tasks.pulse import Pulse
from flowlog.streams.runtime.watchdog import CallTooLongError
from tests.streams.runtime.mocked_worker import MockedWorker


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("is_stopping", "said"), [(False, "timeout?"), (True, "worker stops")])
def test_the_log_names_the_function_that_the_worker_waits_for(
    monkeypatch: pytest.MonkeyPatch, is_async: bool, is_stopping: bool, said: str
) -> None:
    app, logged, lines = fl.App("app"), threading.Event(), list[str]()
    runner = AsyncRunner()

    def look_up(_: int) -> None:
        if is_stopping:
            run.stop.set()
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
    run.mocks.AsyncRunner.return_value = runner
    run.start().assign(("in", 0))
    run.time.monotonic = lambda: (
        run.now_s + 2 * (threading.current_thread().name == "flowlog-watchdog")
    )
    run.worker._watchdog = run.worker._make_watchdog(Pulse(), runner)
    try:
        run.step({("in", 0): 1})
    finally:
        run.worker._watchdog.close()
        runner.close()
    assert f"has been in {'look_up_later' if is_async else f'look_up ({__file__}:'}" in lines[0]
    assert said in lines[0]
    assert run.worker._watchdog._batch is None


class Burst:
    """One record makes 100 results, each of which takes a step 10 s: three poll intervals."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, call_s: float = 10) -> None:
        app = fl.App("app", on_error="skip")
        self.calls: list[int] = []
        self.on_call: Callable[[], object] = bool

        @app.stream(app.topic("in", value=int))
        def many(_: int) -> Iterator[int]:
            yield from range(100)

        @app.stream(many, to="out")
        def slow(number: int) -> int:
            self.calls.append(number)
            self.run.now_s += call_s
            self.run.worker._watchdog._pulse.is_due = True
            self.on_call()
            return number

        self.run = MockedWorker(monkeypatch, app).start()
        self.run.assign(("in", 0))
        self.run.step()

    def step(self) -> None:
        self.run.step({("in", 0): 1})


def test_a_batch_may_take_longer_than_the_poll_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    burst, stuck = Burst(monkeypatch), list[bool]()
    burst.on_call = lambda: stuck.append(burst.run.worker.is_stuck())
    burst.step()
    assert (len(burst.calls), len(burst.run.sent), any(stuck)) == (100, 100, False)
    assert burst.run.mocks.reader.keep_alive.call_count >= 99
    assert burst.run.mocks.is_waiting_for.call_count == 9


@pytest.mark.parametrize(("cause", "count"), [("rebalancing", 10), ("transaction", 1)])
def test_a_long_batch_is_ended_if_others_cannot_wait(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, cause: str, count: int
) -> None:
    burst = Burst(monkeypatch)
    mocks = burst.run.mocks
    mocks.is_waiting_for.return_value = cause == "rebalancing"
    mocks.sender.is_expiring = lambda: cause == "transaction" and bool(burst.calls)
    burst.step()
    assert (len(burst.calls), burst.run.sent) == (count, [])
    assert cause in caplog.text
    mocks.sender.roll_back.assert_called_once()
    mocks.reader.read_again.assert_called_once_with({("in", 0): 0})


def test_a_long_batch_goes_on_while_the_broker_is_away(monkeypatch: pytest.MonkeyPatch) -> None:
    burst = Burst(monkeypatch)
    burst.run.mocks.is_waiting_for.side_effect = ClientError("down", code="TIMED_OUT")
    burst.step()
    assert len(burst.run.sent) == 100


def test_a_call_that_outlasts_the_poll_interval_asks_for_twice_its_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    burst = Burst(monkeypatch, call_s=301)
    with pytest.raises(CallTooLongError) as raised:
        burst.step()
    assert (burst.calls, raised.value.interval_ms) == ([0], 602_000)
