"""A worker dies or stalls with an open transaction: its writes never count."""

from __future__ import annotations

import signal
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.offsets import end_offsets, last_stable_offsets, partitions_of
from flowlog.client.settings import ClientSettings
from tests.e2e.running_worker import producing, read_committed
from tests.e2e.transports import on_both_transports
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import wait_until

APP = """
import os, signal
from pathlib import Path
import flowlog as fl
from tests.e2e.sender_traps import COMMIT_TRANSACTION, flush, wrap

app = fl.App("{name}", partitions=2)
numbers = app.topic("{name}-in", value=int, partitions={partitions})
trap, seen = Path(__file__).with_name("trap"), []

@app.stream(numbers.by(lambda n: n % 2, name="parity", partitions=2), to="{name}-out")
def count(number: int, state: fl.State[int]) -> int:
    seen.append(number)
    state.value = (state.value or 0) + 1
    return state.value

@wrap(*COMMIT_TRANSACTION)
def stop_before_commit(commit, sender, *arguments):
    if seen and trap.exists():
        flush(sender)
        trap.unlink()
        os.kill(os.getpid(), signal.SIGSTOP)
    seen.clear()
    return commit(sender, *arguments)
"""
ROUND = 200


@pytest.mark.parametrize(
    ("wakes", "partitions"), [(False, 100), (True, 2)], ids=["killed, 100 partitions", "stalled"]
)
@pytest.mark.thorough
@on_both_transports()
def test_an_open_transaction_of_a_lost_worker_is_aborted(
    each_broker: Any, tmp_path: Path, wakes: bool, partitions: int
) -> None:
    name, bootstrap = f"app-{uuid4().hex[:8]}", each_broker.bootstrap
    cluster, trap = Cluster(ClientSettings(bootstrap=bootstrap)), tmp_path / "trap"
    (tmp_path / "app.py").write_text(APP.format(name=name, partitions=partitions))

    def send() -> None:
        with producing(bootstrap) as producer:
            for number in range(ROUND):
                producer.produce(f"{name}-in", str(number), partition=number % partitions)

    def expect(rounds: int) -> None:
        def counts() -> Counter[int]:
            return Counter(int(one.value()) for one in read_committed(bootstrap, f"{name}-out"))

        wait_until(lambda: counts().total() >= rounds * ROUND, what=f"{rounds} rounds")
        assert counts() == dict.fromkeys(range(1, rounds * ROUND // 2 + 1), 2)

    with ExitStack() as stack:
        first, second = (
            stack.enter_context(
                closing(WorkerProcess(f"{tmp_path}/app.py", bootstrap, tmp_path, n, {}))
            )
            for n in ("first", "second")
        )
        first.start()
        wait_until(lambda: f"{name}-in" in cluster.metadata().topics, what="its input")
        wait_until(lambda: f"{name}-out" in cluster.metadata().topics, what="its output")
        send()
        expect(1)
        trap.touch()
        send()
        wait_until(lambda: not trap.exists(), what="stopped")
        output = partitions_of(cluster, f"{name}-out")
        assert last_stable_offsets(cluster, output) != end_offsets(cluster, output), "none is open"
        if not wakes:
            first.kill()
        second.start()
        expect(2)
        if wakes:
            first.running().send_signal(signal.SIGCONT)
            second.stop()
        send()
        expect(3)
