"""One fault from start to end: a healthy app, the fault, the healing, and the comparison of results."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

from tests.e2e.hosts.app import PARTITIONS, TOPICS
from tests.e2e.hosts.checker import differences, row_of
from tests.e2e.hosts.deployment import WORKERS, Deployment
from tests.e2e.hosts.faults import FAULTS, Harm
from tests.e2e.hosts.load import INTERVAL_S
from tests.e2e.hosts.observer import Observer
from tests.e2e.hosts.outcome import Outcome
from tests.e2e.hosts.pauses import longest_pauses
from tests.e2e.hosts.probe_checks import describe_probes, liveness_problems, probe_problems
from tests.e2e.hosts.readers import sink_rows
from tests.e2e.hosts.reports import answers_queries
from tests.e2e.kill.load import create_topic
from tests.e2e.running_worker import read_committed
from tests.waiting import Deadline

HEALTHY_S: Final = 5.0
"""A healthy app has given the results of so many seconds of new orders."""
FALSE_REPORT: Final = "has lost the last commits"
log: Final = logging.getLogger(__name__)


def run_scenario(outcome: Outcome, data: Path, logs: Path, limit_s: float) -> None:
    """It fills in `outcome` as it goes. `limit_s` is that of each wait."""
    deployment = Deployment(data, logs)
    with deployment.running():
        _Scenario(deployment, outcome, limit_s).run()
    outcome.problems += deployment.killable.crashes()
    for path in sorted(logs.glob("worker-*.log")):
        if FALSE_REPORT in path.read_text():
            outcome.problems.append(f"{path.stem} says that the cluster {FALSE_REPORT}")


class _Scenario:
    def __init__(self, deployment: Deployment, outcome: Outcome, limit_s: float) -> None:
        self._deployment, self._outcome, self._limit_s = deployment, outcome, limit_s
        self._observer = Observer(self._deployment)

    def run(self) -> None:
        deployment, observer = self._deployment, self._observer
        for topic in "orders", "customers":
            create_topic(deployment.bootstrap, topic, PARTITIONS)
        observer.load.send_customers()
        deployment.start_stopped()
        with observer.watching():
            with observer.sending():
                problems = self._wait_until_healthy()
                assert not problems, f"the app did not start: {problems}"
                self._run_fault()
            self._note("at the end", self._wait(lambda: self._awaited(len(observer.load.sent))))
        self._note("at the end", self._wrong_results())

    def _run_fault(self) -> None:
        deployment = self._deployment
        log.info("controller %s, coordinator %s", deployment.controller(), deployment.coordinator())
        log.info("leaders %s, readers %s", deployment.input_leaders(), deployment.input_readers())
        start_s = time.monotonic()
        harm = FAULTS[self._outcome.fault](deployment)
        log.info("FAULT: %s", harm.description)
        with self._observer.diagnosing():
            self._wait_for_recovery(harm, start_s)
        self._note_reports(start_s)
        log.info("HEALING")
        deployment.network.heal()
        deployment.start_stopped()
        healed_s = time.monotonic()
        self._note("after healing", self._wait_until_healthy())
        self._measure(harm, start_s=start_s, healed_s=healed_s)

    def _wait_for_recovery(self, harm: Harm, start_s: float) -> None:
        def unmet() -> Iterator[str]:
            yield from self._awaited(order_count, harm)
            for node, changes in self._observer.probes_since(start_s).items():
                yield from probe_problems(node, changes, harm)
            if diagnoses := self._observer.diagnoses:
                yield from harm.doctor_problems(diagnoses[-1])
            else:
                yield "doctor has not answered"

        order_count = self._order_count_in(harm.least_s)
        if not (problems := self._wait(unmet)):
            # An app may work off its backlog, and then stop again.
            order_count = self._order_count_in(HEALTHY_S)
            problems = self._wait(unmet)
        if (node := harm.unready_worker) and harm.passes_queries_on:
            refusal = [f"worker {node} does not pass queries on"]
            problems += self._wait(
                lambda: () if answers_queries(self._deployment, node) else refusal
            )
        self._note("during the fault", problems)
        self._outcome.stalled = self._stalled_kinds(order_count, harm)

    def _note_reports(self, start_s: float) -> None:
        for node, changes in self._observer.probes_since(start_s).items():
            self._note("during the fault", liveness_problems(node, changes))
            self._outcome.probes.append(describe_probes(node, changes))
        checks = (finding.check for findings in self._observer.diagnoses for finding in findings)
        self._outcome.doctor = list(dict.fromkeys(checks)) or ["nothing"]

    def _measure(self, harm: Harm, *, start_s: float, healed_s: float) -> None:
        during, later = [], []
        for wait in self._observer.waits():
            if wait.due_s >= healed_s:
                later.append(wait)
            elif wait.readable_s > start_s:  # It may have been due just before the fault.
                during.append(wait._replace(due_s=healed_s) if harm.stops(wait.kind) else wait)
        self._outcome.pauses_s = longest_pauses(during, now_s=time.monotonic())
        self._outcome.later_pauses_s = longest_pauses(later, now_s=time.monotonic())
        self._outcome.producer_wait_s = self._observer.load.longest_wait_s()

    def _wait_until_healthy(self) -> list[str]:
        def unmet() -> Iterator[str]:
            for node in WORKERS:
                probes = self._observer.latest_probes(node)
                if not (probes.is_alive and probes.is_ready and probes.tasks):
                    yield f"worker {node} is {probes}"
            for problem in self._deployment.cluster_problems(time.time_ns() // 1_000_000)[:1]:
                yield f"the cluster is not healthy: {problem}"

        if problems := self._wait(unmet):
            return problems
        order_count = self._order_count_in(HEALTHY_S)
        return self._wait(lambda: [*self._awaited(order_count)] or unmet())

    def _wait(self, unmet: Callable[[], Iterable[str]]) -> list[str]:
        """Wait until nothing is unmet. Returns what still is at the limit."""
        deadline = Deadline(self._limit_s)
        while (problems := list(unmet())) and not deadline.has_passed():
            self._observer.check_threads()
            for worker in self._deployment.workers.values():
                if worker.is_running:
                    worker.running()  # It fails if the worker has ended by itself.
            time.sleep(1)  # The pause between two polls of `unmet`.
        return problems

    def _order_count_in(self, seconds: float) -> int:
        return len(self._observer.load.sent) + PARTITIONS * math.ceil(seconds / INTERVAL_S)

    def _stalled_kinds(self, order_count: int, harm: Harm | None) -> list[str]:
        kinds = self._observer.awaited_kinds(order_count)
        return [kind for kind in kinds if not (harm and harm.stops(kind))]

    def _awaited(self, order_count: int, harm: Harm | None = None) -> Iterator[str]:
        load = self._observer.load
        if len(load.sent) < order_count:
            yield "the orders are not sent yet"
        elif not (load.has_delivered(order_count) or (harm and harm.stops_everything)):
            yield "the cluster has not acknowledged the producer's orders"
        if kinds := self._stalled_kinds(order_count, harm):
            yield f"these results have not come: {', '.join(kinds)}"

    def _wrong_results(self) -> Iterator[str]:
        """Read all results again, with librdkafka."""
        bootstrap = self._deployment.bootstrap
        found = {
            kind: [row_of(message.value()) for message in read_committed(bootstrap, topic)]
            for kind, topic in TOPICS.items()
        }
        with self._deployment.connect_to_database() as database:
            found["sink"] = sink_rows(database)
        sent = self._observer.load.sent
        yield from differences([one.order for one in sent], found)
        if late := read_committed(bootstrap, "late"):
            yield f"{len(late)} of {len(sent)} orders were late"

    def _note(self, when: str, problems: Iterable[str]) -> None:
        for problem in problems:
            log.info("PROBLEM %s: %s", when, problem)
            self._outcome.problems.append(f"{when}: {problem}")
