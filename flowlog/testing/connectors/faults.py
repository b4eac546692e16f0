"""Connector test kit: a broker and workers for one connector, and the faults that they suffer.

A *zombie* is a worker that is paused until another has taken over, and then resumes.
"""

from __future__ import annotations

import random
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack
from pathlib import Path
from typing import Final, Literal, Protocol

from flowlog.running.app import App
from flowlog.running.shipping import pack_app
from flowlog.testing.broker_process import BrokerProcess

from .traps import FROZEN, MOMENTS, WROTE, Moment
from .worker import WorkerProcess

Fault = Literal["worker", "zombie", "broker", "target"]

SESSION_S: Final = 1.0
OVERTAKE_S: Final = 6.0
"""How long a zombie that is frozen within or after a write waits for its successor's write.

It may hold a lock that the successor needs, or have left nothing to write.
"""
_AWAY_S: Final = 0.3
_POLL_S: Final = 0.01
_BROKER: Final = {"group.initial.rebalance.delay.ms": "0", "group.min.session.timeout.ms": "100"}
_CLIENTS: Final = {
    "group.protocol": "classic",
    "session.timeout.ms": str(int(SESSION_S * 1000)),
    "heartbeat.interval.ms": "100",
    "reconnect.backoff.max.ms": "200",
}


class Target(Protocol):
    """The server that a connector reads or writes."""

    def kill(self) -> object:
        """End it as a crash would."""

    def start(self) -> object:
        """Start it again, with its data and at its address. Return when it serves."""


def plan(rng: random.Random, count: int, *, has_target: bool) -> list[tuple[Fault, Moment]]:
    """Choose the faults of a run, in a random order.

    Those that most connectors get wrong are chosen first, so that a short run has them.
    """
    kinds: list[Fault] = ["worker", "zombie", "broker"]
    faults: list[tuple[Fault, Moment]] = [("worker", "after"), ("zombie", "before")]
    if has_target:
        kinds.append("target")
        faults.append(("target", rng.choice(MOMENTS)))
    faults += [("worker", "before"), ("broker", rng.choice(MOMENTS)), ("worker", "during")]
    while len(faults) < count:
        faults.append((rng.choice(kinds), rng.choice(MOMENTS)))
    return rng.sample(faults[:count], count)


class Rig:
    """The broker and the worker processes of one check.

    One worker runs at a time, except beside a zombie. The next one is loaded already.
    """

    def __init__(
        self,
        stack: ExitStack,
        app: App,
        *,
        target: Target | None,
        on_http: Callable[[str], object] | None,
        timeout_s: float,
    ) -> None:
        """Start the broker. `stack` ends all processes."""
        self.timeout_s = timeout_s
        self.not_shown: list[str] = []
        """See `ConnectorReport`."""
        self.feeding: Future[object] = Future()
        """The running feed. Its error ends every wait."""
        self._stack = stack
        self._target = target
        self._on_http = on_http
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="flowlog-")))
        (self._folder / "app").write_bytes(pack_app(app, _CLIENTS))
        self.broker = BrokerProcess(self._folder / "broker", _BROKER)
        stack.callback(self.broker.kill)
        self.broker.start()
        self._worker_count = 0
        self.worker = self._spare = self._new_worker()

    def start_worker(self) -> None:
        """Start the spare as the current worker, and load a new spare."""
        self.worker = self._spare
        self.worker.start()
        self._spare = self._new_worker()
        if self._on_http is not None:
            self.wait(lambda: self.worker.address, "the worker's HTTP port")
            self._on_http(f"http://{self.worker.address}")

    def stop(self, worker: WorkerProcess) -> None:
        """Stop a worker, and check that it ends cleanly."""
        worker.request_stop()
        if not _happens(lambda: worker.exit_code is not None, self.timeout_s):
            worker.end_with_stacks()
            self.worker = worker  # Its log is shown.
            raise AssertionError("the worker does not stop")
        self._check(worker, expected_code=0)

    def freeze(self, moment: Moment, records: int, share: float, feed: Callable[[], None]) -> None:
        """Set the worker's trap, begin to feed it, and wait until it is frozen."""
        worker = self.worker
        count = self.worker.heard[FROZEN]
        worker.arm(moment, records, share)
        self.wait(lambda: worker.is_armed or worker.heard[FROZEN] > count, "the worker's start")
        feed()
        self.wait(lambda: worker.heard[FROZEN] > count, "the records that were fed")
        worker.wait_until_stopped()

    def inflict(self, fault: Fault, moment: Moment) -> None:
        """Cause a fault. The worker must be frozen."""
        frozen = self.worker
        if fault == "worker":
            frozen.kill()
            self.start_worker()
        elif fault == "zombie":
            self.start_worker()
            self._wait_for_successor(frozen, moment)
            frozen.resume()
            self.stop(frozen)  # It first ends the write that it has begun.
        else:
            server = self.broker if fault == "broker" else self._target
            assert server is not None
            if fault == "target":  # Whoever feeds it need not survive that.
                self.wait(self.feeding.done, "the feed")
            server.kill()
            frozen.resume()
            time.sleep(_AWAY_S)
            server.start()

    def _wait_for_successor(self, frozen: WorkerProcess, moment: Moment) -> None:
        """Wait until the worker that replaces the frozen one has written.

        Only a zombie that writes after its successor shows whether the connector fences it.
        """
        if moment != "before" or not frozen.last_partition:
            _happens(lambda: self.worker.heard[WROTE], SESSION_S + OVERTAKE_S)
        elif not _happens(
            lambda: self.check() or self.worker.heard[f"{WROTE} {frozen.last_partition}"],
            self.timeout_s,
        ):
            self.not_shown.append(
                "that a paused worker cannot write after its successor, which wrote nothing in"
                f" {self.timeout_s:g} s. Unless the sink holds a lock while it is open, raise timeout="
            )

    def wait(self, condition: Callable[[], object], what: str) -> None:
        """Wait for a condition. Raises AssertionError after the timeout, or if the worker ends."""
        if not _happens(lambda: self.check() or condition(), self.timeout_s):
            self.worker.end_with_stacks()
            raise AssertionError(f"waited {self.timeout_s:g} s for {what}")

    def check(self) -> bool:
        """Raises if the worker or the feed has failed; False otherwise."""
        self._check(self.worker, expected_code=None)
        if self.feeding.done():
            self.feeding.result()
        return False

    def _check(self, worker: WorkerProcess, *, expected_code: int | None) -> None:
        if (code := worker.exit_code) != expected_code:
            worker.kill()
            self.worker = worker  # Its log is shown.
            raise AssertionError(f"the worker ended with exit code {code}")

    def _new_worker(self) -> WorkerProcess:
        self._worker_count += 1
        state_dir = self._folder / f"worker-{self._worker_count}"
        http = self._on_http is not None
        worker = WorkerProcess(self._folder / "app", self.broker.bootstrap, state_dir, http=http)
        self._stack.callback(worker.kill)
        return worker


def _happens(condition: Callable[[], object], within_s: float) -> bool:
    end_s = time.monotonic() + within_s
    while not condition():
        if time.monotonic() > end_s:
            return False
        time.sleep(_POLL_S)
    return True
