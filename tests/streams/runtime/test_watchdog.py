"""A long batch keeps the worker in its group. A step that does not return is named in the log."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.errors import ClientError
from flowlog.streams.runtime import watchdog
from flowlog.streams.runtime.readiness import is_stuck
from flowlog.streams.runtime.watchdog import CallTooLongError
from flowlog.streams.transports.threads import WorkThread


@pytest.mark.parametrize(("is_stopping", "said"), [(False, "timeout?"), (True, "worker stops")])
def test_the_log_names_the_function_that_the_worker_waits_for(
    start, monkeypatch: pytest.MonkeyPatch, is_stopping: bool, said: str
) -> None:
    app, logged, lines = fl.App("app"), threading.Event(), list[str]()

    def look_up(_: int) -> None:
        run.now_s += 2
        if is_stopping:
            run.stop.set()
        else:
            monkeypatch.setattr(watchdog, "PATIENCE_S", 0.0)
        assert logged.wait(30)

    def warning(text: str, *values: Any, **_: Any) -> None:
        lines.append(text % values)
        logged.set()

    app.stream(app.topic("in", value=int))(look_up)
    monkeypatch.setattr(watchdog, "CHECK_S", 0.01)
    monkeypatch.setattr(watchdog.log, "warning", warning)
    run = start(app, ("in", 0))
    watching = WorkThread("watchdog", run.session.watchdog._watch())
    try:
        run.step({("in", 0): 1})
    finally:
        run.session.watchdog.close()
        watching.join()
    assert f"has been in look_up ({__file__}:" in lines[0]
    assert said in lines[0]
    assert run.session.watchdog._batch is None


def test_the_log_names_an_async_call_that_takes_long(start, caplog) -> None:
    app = fl.App("app")

    @app.stream(app.topic("in", value=int))
    async def look_up(_: int) -> None:
        await asyncio.sleep(0)  # In memory, `start` waits here for the call.
        run.now_s += 31
        run.worker.machine.run_background()

    run = start(app, ("in", 0))
    run.step({("in", 0): 1})
    assert "a call of look-up has been running for 31 s in task 0_0" in caplog.text


class Burst:
    """One record makes 100 results, each of which takes a step 10 s: three poll intervals."""

    def __init__(self, start, *, call_s: float = 10) -> None:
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
            self.run.session.watchdog._heartbeat.is_due = True
            self.on_call()
            return number

        self.run = start(app, ("in", 0))
        self.is_group_waiting = self.run.input.is_group_waiting = Mock(return_value=False)

    def step(self) -> None:
        self.run.step({("in", 0): 1})


def test_a_batch_may_take_longer_than_the_poll_interval(start) -> None:
    burst, stuck = Burst(start), list[bool]()
    burst.on_call = lambda: (stuck.append(is_stuck(burst.run.session)), burst.run.cluster.expire())
    burst.step()
    assert (len(burst.calls), len(burst.run.sent), any(stuck)) == (100, 100, False)
    assert (burst.run.committed, burst.is_group_waiting.call_count) == ({("in", 0): 1}, 9)


@pytest.mark.parametrize(("cause", "count"), [("rebalancing", 10), ("transaction", 1)])
def test_a_long_batch_is_ended_if_others_cannot_wait(
    start, caplog: pytest.LogCaptureFixture, cause: str, count: int
) -> None:
    burst = Burst(start)
    burst.is_group_waiting.return_value = cause == "rebalancing"
    burst.run.output.is_expiring = lambda: cause == "transaction" and bool(burst.calls)
    burst.step()
    assert (len(burst.calls), burst.run.sent) == (count, [])
    assert cause in caplog.text
    burst.is_group_waiting.return_value, burst.run.output.is_expiring = False, bool
    burst.run.step()
    assert len(burst.run.sent) == 100, "the batch is redone"


def test_a_long_batch_goes_on_while_the_broker_is_away(start) -> None:
    burst = Burst(start)
    burst.is_group_waiting.side_effect = ClientError("down", code="TIMED_OUT")
    burst.step()
    assert len(burst.run.sent) == 100


def test_a_call_that_outlasts_the_poll_interval_asks_for_twice_its_time(
    start,
) -> None:
    burst = Burst(start, call_s=301)
    with pytest.raises(CallTooLongError) as raised:
        burst.step()
    assert (burst.calls, raised.value.interval_ms) == ([0], 602_000)
