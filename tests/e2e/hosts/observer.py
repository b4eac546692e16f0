"""`Observer`: the threads that send orders, read results, and ask the probes and `doctor`."""

from __future__ import annotations

import logging
import math
import threading
import time
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from operator import itemgetter
from typing import Final

from tests.conformance.connection import RawConnection
from tests.e2e.hosts import readers
from tests.e2e.hosts.deployment import WORKERS, Deployment
from tests.e2e.hosts.load import Load
from tests.e2e.hosts.pauses import Arrivals, Wait, waits
from tests.e2e.hosts.probe_checks import Changes
from tests.e2e.hosts.reports import Finding, Probes, ask_doctor, ask_probes

READ_INTERVAL_S, PROBE_INTERVAL_S, DOCTOR_INTERVAL_S = 0.5, 1.0, 15.0
log: Final = logging.getLogger(__name__)


class Observer:
    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._arrivals = Arrivals()
        self._loops: list[Future[None]] = []
        self.load = Load(deployment.bootstrap)
        self._probes: dict[int, list[tuple[float, Probes]]] = {node: [] for node in WORKERS}
        """Each change in a worker's answers, with its time."""
        self.diagnoses: list[list[Finding]] = []

    @contextmanager
    def watching(self) -> Iterator[None]:
        with ExitStack() as stack:
            database = stack.enter_context(self._deployment.connect_to_database())
            steps, offsets = [partial(readers.read_sink, database, self._arrivals)], Counter()
            for broker in self._deployment.brokers.values():
                connection = stack.enter_context(RawConnection(broker.bootstrap, readers.TIMEOUT_S))
                steps.append(partial(readers.read_broker, connection, offsets, self._arrivals))
            for step in steps:
                stack.enter_context(self._repeating(step, READ_INTERVAL_S))
            for node in WORKERS:
                stack.enter_context(self._repeating(partial(self._probe, node), PROBE_INTERVAL_S))
            yield

    @contextmanager
    def sending(self) -> Iterator[None]:
        with self._repeating(self.load.step, 0):
            yield
        self.load.flush()

    @contextmanager
    def diagnosing(self) -> Iterator[None]:
        """Run `doctor` again and again."""
        stop = threading.Event()
        with self._repeating(partial(self._diagnose, stop), DOCTOR_INTERVAL_S, stop):
            yield

    def waits(self, order_count: int | None = None) -> list[Wait]:
        return list(waits(self.load.sent[:order_count], self._arrivals))

    def awaited_kinds(self, order_count: int) -> list[str]:
        """The kinds that lack a result which is due, of the first orders."""
        found = self.waits(order_count)
        return sorted({wait.kind for wait in found if wait.due_s < wait.readable_s == math.inf})

    def latest_probes(self, node: int) -> Probes:
        return (
            self._probes[node][-1][1] if self._probes[node] else Probes(False, False, frozenset())
        )

    def probes_since(self, start_s: float) -> dict[int, Changes]:
        """Of each worker that runs."""
        since = {}
        for node, changes in self._probes.items():
            if self._deployment.workers[node].is_running:
                first = bisect_right(changes, start_s, key=itemgetter(0)) - 1
                since[node] = [(at_s - start_s, probes) for at_s, probes in changes[first:]]
        return since

    def check_threads(self) -> None:
        """Raise the error of a thread that has failed."""
        for loop in filter(Future.done, self._loops):
            loop.result()

    def _probe(self, node: int) -> None:
        probes = ask_probes(self._deployment, node)
        if probes != self.latest_probes(node):
            log.info("worker %s: %s %s", node, probes, sorted(probes.tasks))
            self._probes[node].append((time.monotonic(), probes))

    def _diagnose(self, stop: threading.Event) -> None:
        start_s = time.monotonic()
        if (findings := ask_doctor(self._deployment.bootstrap, stop)) is not None:
            lines = "".join(f"\n    {' | '.join(finding)}" for finding in findings)
            log.info("doctor took %.0f s%s", time.monotonic() - start_s, lines)
            self.diagnoses.append(findings)

    @contextmanager
    def _repeating(
        self, step: Callable[[], None], interval_s: float, stop: threading.Event | None = None
    ) -> Iterator[None]:
        """Take steps in a thread. The end of the block sets `stop`."""
        stop = stop or threading.Event()

        def loop() -> None:
            while not stop.wait(interval_s):
                step()

        with ThreadPoolExecutor(1) as thread:
            self._loops.append(thread.submit(loop))
            try:
                yield
            finally:
                stop.set()
        self.check_threads()
