"""The group, transaction and share suites on three brokers, while one after the other restarts.

    python -m tests.e2e.restarting clients [--kill] [arguments for pytest]
    python -m tests.e2e.restarting conformance [--kill] [--seed N] [CASE ...]

Brokers 2 and 3 restart in turn; broker 1 is the bootstrap address. Under the client suites all three are
leaders and coordinators. The conformance cases use one connection and compare each response with Apache
Kafka's, so broker 1 leads and coordinates everything there. Each case then runs again at its newest
version, and broker 1 restarts in the middle of it: another broker takes over and hands back.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from confluent_kafka.admin import AdminClient

from flowlog.testing.cluster_process import ClusterProcess
from tests.conformance.answers import Answer
from tests.conformance.compare import BROKER_PROPERTIES, report
from tests.conformance.probe import CASES, Case, Probe, new_scope
from tests.conformance.recording import load
from tests.conformance.running import common, served_versions, tell_all, versions_of
from tests.e2e.failover_connection import FailoverConnection
from tests.e2e.kill.load import client_settings, create_topic
from tests.e2e.kill.scene import PROBES, Scene
from tests.e2e.routing import Coordinator, Router
from tests.waiting import stretched, wait_until

CLIENT_SUITES: Final = ("groups", "new_groups", "transactions", "share_groups")
CASE_MODULES: Final = (*CLIENT_SUITES, "fencing", "share_states", "sharing")
REPLICAS: Final = (1, 2, 3)
COORDINATOR_KEYS: Final = ("group", "transaction", "share:AAAAAAAAQACAAAAAAAAAAA:0")
UP_S: Final = 3.0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.e2e.restarting", description=__doc__)
    parser.add_argument("suites", choices=("clients", "conformance"))
    parser.add_argument("--kill", action="store_true", help="SIGKILL in place of SIGTERM")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    options, arguments = parser.parse_known_args()
    properties = {**BROKER_PROPERTIES, "log.retention.ms": "-1"}
    with (
        tempfile.TemporaryDirectory(prefix="flowlog-restarting-") as folder,
        ClusterProcess(Path(folder), properties) as cluster,
    ):
        scene, bootstrap = Scene(cluster, random.Random()), cluster.brokers[1].bootstrap
        create_topic(bootstrap, PROBES)
        restart = partial(_restart, scene, kills=options.kill)
        if options.suites == "conformance":
            _coordinate_on_first_broker(scene)
            return _run_cases(bootstrap, restart, arguments, options.seed)
        with _others_restarting(restart):
            return _run_clients(bootstrap, arguments)


def _restart(scene: Scene, node_id: int, *, kills: bool) -> None:
    broker = scene.cluster.brokers[node_id]
    broker.kill() if kills else broker.stop()
    scene.wait_for_writes(without=node_id)
    broker.start()
    scene.balance()
    if node_id == 1:
        scene.wait_for_all(lambda p: p.leader == p.replicas[0], "handed back")


@contextmanager
def _others_restarting(restart: Callable[[int], None]) -> Iterator[None]:
    stop = threading.Event()

    def restart_in_turn() -> int:
        count, victims = 0, itertools.cycle(REPLICAS[1:])
        while not stop.wait(UP_S):
            restart(next(victims))
            count += 1
        return count

    with ThreadPoolExecutor(1) as thread:
        restarts = thread.submit(restart_in_turn)
        try:
            yield
        finally:
            stop.set()
            print(f"{restarts.result()} restarts of brokers 2 and 3")


def _run_clients(bootstrap: str, arguments: list[str]) -> int:
    suites = [str(Path(__file__).with_name(f"test_{name}.py")) for name in CLIENT_SUITES]
    environment = {**os.environ, "FLOWLOG_TEST_BOOTSTRAP": bootstrap}
    return subprocess.call([sys.executable, "-m", "pytest", *suites, *arguments], env=environment)


def _coordinate_on_first_broker(scene: Scene) -> None:
    with closing(Router(scene.cluster.bootstrap)) as router:
        for key_type, key in enumerate(COORDINATOR_KEYS):
            router.address_of(Coordinator(key_type, key))  # Creates its topic.
    wait_until(lambda: len({p.topic for p in scene.partitions()} - {PROBES}) == 3, what="created")
    wanted = {(p.topic, p.partition): REPLICAS for p in scene.partitions()}
    scene.admin(lambda admin: admin.reassign(wanted))
    scene.balance()


def _run_cases(bootstrap: str, restart: Callable[[int], None], names: list[str], seed: int) -> int:
    print(f"seed {seed}")
    kafka = load()
    ranges = common(kafka.ranges, served_versions(bootstrap))
    cases = [case for case in CASES if case.tell.__module__.rpartition(".")[2] in CASE_MODULES]
    cases = [case for case in cases if not names or case.name in names]
    with _others_restarting(restart):
        exit_code = report(kafka, tell_all(bootstrap, ranges, cases, replicas=REPLICAS))
    connect = partial(FailoverConnection, bootstrap, partial(restart, 1))
    transcripts = {}
    for case in cases:
        for version in versions_of(case, ranges)[-1:]:
            _delete_topics(bootstrap)
            title = f"{case.api_key} v{version} {case.name}"
            _run_case(counting := connect(None), case, version)
            # In the second half, when there is state to lose.
            point = random.Random(f"{seed} {title}").randint(
                counting.points // 2 + 1, counting.points
            )
            print(f"{title}: broker 1 restarts at point {point} of {counting.points}", flush=True)
            transcripts[title] = _run_case(restarting := connect(point), case, version)
            assert restarting.points >= point, "the case ended before the restart"
    return report(kafka, transcripts) or exit_code


def _run_case(connection: FailoverConnection, case: Case, version: int) -> list[Answer]:
    with connection:
        probe = Probe(connection, case.api_key, version, new_scope(), REPLICAS)
        case.tell(probe)
    return probe.answers


def _delete_topics(bootstrap: str) -> None:
    """Those of earlier cases, which would slow down each restart."""
    admin = AdminClient(client_settings(bootstrap))
    for name in admin.list_topics(timeout=stretched(30)).topics:
        if name != PROBES and not name.startswith("__"):
            admin.delete_topics([name])[name].result(30)


if __name__ == "__main__":
    sys.exit(main())
