"""The faults. Each function does its harm, and says what must be reported while the harm lasts."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from tests.e2e.hosts.app import SINK_TABLE
from tests.e2e.hosts.deployment import BROKERS, DATABASE, DATABASE_ELSEWHERE, WORKERS, Deployment
from tests.e2e.hosts.reports import Finding
from tests.waiting import wait_until

LONGER_THAN_LIVENESS_S: Final = 70.0
"""A worker that is stuck fails its liveness probe after 60 s."""


@dataclass(frozen=True)
class Harm:
    description: str
    unready_worker: int | None = None
    """It must say that it is not ready. Any other that still runs must be ready."""
    must_give_up_tasks: bool = False
    passes_queries_on: bool = False
    """Both are about the worker that is not ready."""
    doctor_problems: Callable[[Sequence[Finding]], Iterator[str]] = lambda _: iter(())
    """What is wrong with the findings of `doctor`."""
    stops_the_sink: bool = False
    stops_everything: bool = False
    """No results are expected before the end of the fault. The workers must keep their tasks."""
    least_s: float = 20.0
    """The results of the orders that are sent for so long must come. It outlasts the brokers' failover."""

    def stops(self, kind: str) -> bool:
        """Whether no result of this kind can come while the harm lasts."""
        return self.stops_everything or (self.stops_the_sink and kind == "sink")


def _other_broker(deployment: Deployment) -> int:
    """One that is neither the group's coordinator nor the controller."""
    return min(set(BROKERS) - {deployment.coordinator(), deployment.controller()})


def _some_worker(deployment: Deployment) -> int:
    return deployment.input_readers()[0]


def host_vanishes(deployment: Deployment) -> Harm:
    """The broker leads a partition of the input that the worker reads, so no other worker sees it fail."""
    leaders, preferred = deployment.input_leaders(), _other_broker(deployment)
    partition = max(leaders, key=lambda one: leaders[one] == preferred)
    broker, worker = leaders[partition], deployment.input_readers()[partition]
    deployment.vanish(broker, worker)
    return Harm(f"broker {broker} and worker {worker} vanish, which both had orders-{partition}")


def broker_vanishes(choose: Callable[[Deployment], int], deployment: Deployment) -> Harm:
    broker = choose(deployment)
    deployment.vanish(broker)
    return Harm(f"broker {broker} vanishes")


def sink_worker_vanishes(deployment: Deployment) -> Harm:
    """A lock holds the sink in the middle of a transaction until its host is gone."""
    waiting = """SELECT host(client_addr) FROM pg_stat_activity
        WHERE wait_event_type = 'Lock' AND client_addr <> '127.0.0.1'"""
    connect = deployment.connect_to_database
    with connect() as watcher, connect() as locker, locker.transaction():
        locker.execute(f"LOCK TABLE {SINK_TABLE} IN SHARE MODE")
        [address] = wait_until(lambda: watcher.execute(waiting).fetchone(), "a waiting sink")
        worker = deployment.worker_at(address)
        deployment.vanish(worker)
    return Harm(f"worker {worker} vanishes within a transaction of its sink")


def coordinator_cut_from_brokers(deployment: Deployment) -> Harm:
    coordinator = deployment.coordinator()
    for other in set(BROKERS) - {coordinator}:
        deployment.network.separate(coordinator, other)
    return Harm(f"broker {coordinator} is cut from the other brokers")


def worker_cut_from_broker(choose: Callable[[Deployment], int], deployment: Deployment) -> Harm:
    worker, broker = _some_worker(deployment), choose(deployment)
    deployment.network.separate(worker, broker)
    return Harm(
        f"worker {worker} is cut from broker {broker}",
        worker,
        must_give_up_tasks=True,
        passes_queries_on=broker != deployment.coordinator(),  # That one knows the tasks' owners.
    )


def all_workers_cut_from_broker(deployment: Deployment) -> Harm:
    def problems(findings: Sequence[Finding]) -> Iterator[str]:
        if not any(f"from broker {broker}" in finding.message for finding in findings):
            yield "doctor does not name the broker"

    broker = _other_broker(deployment)
    for worker in WORKERS:
        deployment.network.separate(worker, broker)
    description = f"all workers are cut from broker {broker}"
    return Harm(description, doctor_problems=problems, stops_everything=True, least_s=40)


def worker_to_broker_lost(deployment: Deployment) -> Harm:
    worker, broker = _some_worker(deployment), _other_broker(deployment)
    deployment.network.cut(worker, broker)
    return Harm(
        f"nothing gets from worker {worker} to broker {broker}", worker, must_give_up_tasks=True
    )


def broker_to_worker_lost(deployment: Deployment) -> Harm:
    worker, broker = _some_worker(deployment), _other_broker(deployment)
    deployment.network.cut(broker, worker)
    return Harm(
        f"nothing gets from broker {broker} to worker {worker}", worker, must_give_up_tasks=True
    )


def worker_cut_from_everything(deployment: Deployment) -> Harm:
    worker = _some_worker(deployment)
    deployment.network.isolate(worker)
    return Harm(f"worker {worker} is cut from everything", worker)


def connections_forgotten(choose: Callable[[Deployment], int], deployment: Deployment) -> Harm:
    node = choose(deployment)
    count = deployment.network.forget_connections(node)
    assert count, f"node {node} has no connections"
    return Harm(f"a firewall forgets the {count} connections of node {node}")


def database_moves(deployment: Deployment) -> Harm:
    deployment.name_database(DATABASE_ELSEWHERE)
    deployment.network.isolate(DATABASE)
    return Harm("the database's name moves, and its old address is silent")


def database_away(deployment: Deployment) -> Harm:
    def problems(findings: Sequence[Finding]) -> Iterator[str]:
        if not any("sink" in finding.message.split() for finding in findings):
            yield "doctor does not report the sink"

    deployment.network.isolate(DATABASE)
    return Harm("the database is silent", doctor_problems=problems, stops_the_sink=True)


def followers_link_cut(deployment: Deployment) -> Harm:
    return _cut_link(deployment, *set(BROKERS) - {deployment.controller()})


def controller_link_cut(deployment: Deployment) -> Harm:
    return _cut_link(deployment, deployment.controller(), _other_broker(deployment))


def _cut_link(deployment: Deployment, one: int, other: int) -> Harm:
    deployment.network.separate(one, other)
    problems = partial(link_problems, one, other)
    return Harm(f"brokers {one} and {other} cannot reach each other", doctor_problems=problems)


def link_problems(one: int, other: int, findings: Sequence[Finding]) -> Iterator[str]:
    """A finding must speak of a connection and name both brokers. All brokers are up."""

    def names_link(message: str) -> bool:
        nodes = set(re.findall(r"(?<![\w.:-])\d(?![\w]|\.\d)", message))
        return {str(one), str(other)} <= nodes and bool(re.search("link|reach|connect", message))

    if not any(names_link(finding.message) for finding in findings):
        yield f"doctor does not name the link between brokers {one} and {other}"
    for finding in findings:
        if re.search(r"\bstart (it|the|\d)", f"{finding.message} {finding.hint}", re.IGNORECASE):
            yield f"doctor advises starting brokers that are up: {finding.hint}"


def workers_cut_from_each_other(deployment: Deployment) -> Harm:
    deployment.network.separate(*WORKERS)
    return Harm("the workers cannot reach each other")


def all_brokers_away(deployment: Deployment) -> Harm:
    deployment.vanish(*BROKERS)
    return Harm("all brokers vanish", stops_everything=True, least_s=LONGER_THAN_LIVENESS_S)


FAULTS: Final[dict[str, Callable[[Deployment], Harm]]] = {
    "host-vanishes": host_vanishes,
    "coordinator-vanishes": partial(broker_vanishes, Deployment.coordinator),
    "controller-vanishes": partial(broker_vanishes, Deployment.controller),
    "sink-worker-vanishes": sink_worker_vanishes,
    "coordinator-cut-from-brokers": coordinator_cut_from_brokers,
    "worker-cut-from-coordinator": partial(worker_cut_from_broker, Deployment.coordinator),
    "worker-cut-from-broker": partial(worker_cut_from_broker, _other_broker),
    "worker-cut-from-everything": worker_cut_from_everything,
    "worker-to-broker-lost": worker_to_broker_lost,
    "broker-to-worker-lost": broker_to_worker_lost,
    "worker-connections-forgotten": partial(connections_forgotten, _some_worker),
    "broker-connections-forgotten": partial(connections_forgotten, Deployment.coordinator),
    "database-moves": database_moves,
    "database-away": database_away,
    "followers-link-cut": followers_link_cut,
    "controller-link-cut": controller_link_cut,
    "workers-cut-from-each-other": workers_cut_from_each_other,
    "all-workers-cut-from-broker": all_workers_cut_from_broker,
    "all-brokers-away": all_brokers_away,
}
