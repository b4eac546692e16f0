"""One record closes many windows for a slow step. That takes longer than the poll interval."""

from __future__ import annotations

import asyncio
import threading
import time
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.base.clock import SystemClock
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.streams.ports import GroupTerms
from flowlog.streams.transports.direct.group_input import DirectInput
from flowlog.streams.transports.kafka.group_reader import GroupReader
from flowlog.streams.transports.shared.group_protocol import GroupProtocol
from tests.e2e.running_worker import RunningWorker, producing, read_committed
from tests.e2e.transports import DIRECT, on_both_transports
from tests.waiting import wait_until

WINDOWS = 25
CALL_S = 0.2


class Billing:
    def __init__(self, bootstrap: str, folder: Path, *, is_async: bool = False) -> None:
        self.name, self.calls = f"app-{uuid4().hex[:8]}", list[int]()
        self.is_fast = threading.Event()
        self._bootstrap, self._folder, self._is_async = bootstrap, folder, is_async

    def worker(self, disk: str, **config: Any) -> RunningWorker:
        app = fl.App(self.name, partitions=2)
        usage = app.topic(self.name, value=int)
        minutes = usage.count(name="minutes", window=fl.tumbling("1m"), emit="close")

        def bill(count: int) -> int:
            self.calls.append(count)
            self.is_fast.wait(CALL_S)
            return count

        async def bill_async(count: int) -> int:
            return await asyncio.to_thread(bill, count)

        options: Any = {"concurrency": 1} if self._is_async else {}
        app.stream(minutes, to=f"{self.name}-out", **options)(bill_async if options else bill)
        config = {"max.poll.interval.ms": "3000", **config}
        return RunningWorker(app, self._bootstrap, self._folder / disk, **config)

    def close_windows(self, count: int) -> None:
        now_ms = SystemClock().now_ms()
        with producing(self._bootstrap) as producer:
            for key in range(count):
                producer.produce(self.name, "1", str(key), 0, timestamp=now_ms - 120_000)
            producer.produce(self.name, "1", "next", 0, timestamp=now_ms)

    def billed_count(self) -> int:
        return len(read_committed(self._bootstrap, f"{self.name}-out"))


def is_evicted(caplog: pytest.LogCaptureFixture) -> bool:
    return "lost its partitions" in caplog.text or "commit refused" in caplog.text


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.thorough
@on_both_transports()
def test_the_worker_stays_in_its_group_and_calls_the_step_once_for_each_window(
    flowlog_broker: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture, is_async: bool
) -> None:
    billing = Billing(flowlog_broker.bootstrap, tmp_path, is_async=is_async)
    with billing.worker("first") as running:
        billing.close_windows(WINDOWS)
        running.wait_until(lambda: billing.billed_count() == WINDOWS, "billed")
    assert (len(billing.calls), is_evicted(caplog)) == (WINDOWS, False)
    assert "CONFWARN" not in caplog.text


@pytest.mark.thorough
@on_both_transports()
def test_control_without_its_keep_alive_the_worker_is_evicted(
    flowlog_broker: Any,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for kind in GroupReader, DirectInput:
        monkeypatch.setattr(kind, "keep_alive", lambda _: None)
    billing = Billing(flowlog_broker.bootstrap, tmp_path)
    with billing.worker("first") as running:
        billing.close_windows(WINDOWS)
        running.wait_until(lambda: is_evicted(caplog), "evicted")
        billing.is_fast.set()


@pytest.mark.parametrize("protocol", ["consumer", "classic"])
@pytest.mark.thorough
@on_both_transports()
def test_a_rebalance_ends_the_batch_before_it_would_evict_the_worker(
    flowlog_broker: Any, tmp_path: Path, caplog: pytest.LogCaptureFixture, protocol: str
) -> None:
    config = {"group.protocol": protocol, "max.poll.interval.ms": "6000"}
    billing = Billing(flowlog_broker.bootstrap, tmp_path)
    with billing.worker("first", **config) as first:
        billing.close_windows(500)
        first.wait_until(lambda: bool(billing.calls), "billing")
        with billing.worker("second", **config):
            billing.is_fast.set()
            first.wait_until(lambda: billing.billed_count() == 500, "billed")
    assert "the group is rebalancing" in caplog.text
    assert (billing.billed_count(), is_evicted(caplog)) == (500, False)


def test_a_keep_alive_while_partitions_are_revoked_does_not_abort_the_process(
    flowlog_broker: Any,
) -> None:
    """A worker commits then, which calls steps. The same poll goes on to the next assignment."""
    name, on_revoked = f"app-{uuid4().hex[:8]}", Mock()
    with producing(flowlog_broker.bootstrap) as producer:
        producer.produce(name, "1")
    app = fl.App(name)
    app.topic(name, value=int).to(f"{name}-out")
    cluster = Cluster(ClientSettings(flowlog_broker.bootstrap))
    reader = GroupReader(
        cluster, GroupProtocol.CLASSIC, GroupTerms.of(app.topology()), threading.Event()
    )
    reader.subscribe(Mock(before_assigned=list, on_assigned=lambda _: (), on_revoked=on_revoked))
    on_revoked.side_effect = lambda _: reader.keep_alive()
    with closing(reader):
        wait_until(lambda: bool(reader.poll(0.1).ends), what="read to the end")
        reader.rejoin()
        assert reader.poll(30).batches, "nothing was committed, so the record is read again"
        on_revoked.assert_called_once()


@pytest.mark.thorough
@on_both_transports(slow=DIRECT)
def test_a_single_call_that_outlasts_the_poll_interval_is_redone_with_more_time(
    flowlog_broker: Any, tmp_path: Path
) -> None:
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    app, calls = fl.App(name, partitions=1), []

    @app.stream(app.topic(name, value=int), to=f"{name}-out")
    def slow(number: int) -> int:
        calls.append(number)
        time.sleep(3)  # a slow step
        return number

    config: Any = {"max.poll.interval.ms": "2000"}
    with RunningWorker(app, bootstrap, tmp_path, **config) as running:
        with producing(bootstrap) as producer:
            producer.produce(name, "1")
        running.wait_until(lambda: len(read_committed(bootstrap, f"{name}-out")) == 1, "done")
    assert len(calls) == 2


@pytest.mark.thorough
@on_both_transports(slow=DIRECT)
def test_a_call_that_hangs_holds_up_neither_other_partitions_nor_the_shutdown(
    flowlog_broker: Any, tmp_path: Path
) -> None:
    name, bootstrap = f"app-{uuid4().hex[:8]}", flowlog_broker.bootstrap
    app, hanging, cancelled = fl.App(name, partitions=2), threading.Event(), threading.Event()

    @app.stream(app.topic(name, value=int), to=f"{name}-out")
    async def call(number: int) -> int:
        if number == 0 and not hanging.is_set():
            hanging.set()
            try:
                await asyncio.Event().wait()
            finally:
                cancelled.set()
        return number

    def results() -> list[bytes]:
        return sorted(one.value() for one in read_committed(bootstrap, f"{name}-out"))

    config = {"max.poll.interval.ms": "3000"}  # It waits a third of that for the call.
    with RunningWorker(app, bootstrap, tmp_path, **config) as running:
        with producing(bootstrap) as producer:
            for number, partition in (0, 0), (1, 0), (2, 1):
                producer.produce(name, str(number), str(number), partition)
        running.wait_until(lambda: hanging.is_set() and results() == [b"2"], "the other partition")
    assert (cancelled.is_set(), running.error, results()) == (True, None, [b"2"])
    with RunningWorker(app, bootstrap, tmp_path) as running:
        running.wait_until(lambda: len(results()) >= 3, "the calls are made again")
    assert results() == [b"0", b"1", b"2"]
