"""The group, transaction and share suites on three brokers, while one after the other restarts.

    python -m tests.e2e.restarting clients [--kill] [arguments for pytest]
    python -m tests.e2e.restarting conformance [--kill]

Brokers 2 and 3 restart in turn; broker 1 is the bootstrap address. Under the client suites all three are
leaders and coordinators. The conformance cases use one connection and compare each response with Apache
Kafka's, so broker 1 leads everything there, and what restarts is a follower or the controller.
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
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Final

from flowlog.testing.cluster_process import ClusterProcess
from tests.conformance.compare import BROKER_PROPERTIES, report
from tests.conformance.probe import CASES
from tests.conformance.recording import load
from tests.conformance.running import common, served_versions, tell_all
from tests.e2e.kill.load import create_topic
from tests.e2e.kill.scene import PROBES, Scene
from tests.e2e.routing import Coordinator, Router
from tests.e2e.waiting import wait_until

CLIENT_SUITES: Final = ("groups", "new_groups", "transactions", "share_groups")
CASE_MODULES: Final = (*CLIENT_SUITES, "fencing", "share_states", "sharing")
REPLICAS: Final = (1, 2, 3)
COORDINATOR_KEYS: Final = ("group", "transaction", "share:AAAAAAAAQACAAAAAAAAAAA:0")
UP_S: Final = 3.0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.e2e.restarting", description=__doc__)
    parser.add_argument("suites", choices=("clients", "conformance"))
    parser.add_argument("--kill", action="store_true", help="SIGKILL in place of SIGTERM")
    options, for_pytest = parser.parse_known_args()
    properties = {**BROKER_PROPERTIES, "log.retention.ms": "-1"}
    with (
        tempfile.TemporaryDirectory(prefix="flowlog-restarting-") as folder,
        ClusterProcess(Path(folder), properties) as cluster,
        ThreadPoolExecutor(1) as thread,
    ):
        scene, bootstrap = Scene(cluster, random.Random()), cluster.brokers[1].bootstrap
        create_topic(bootstrap, PROBES)
        if options.suites == "conformance":
            _coordinate_on_first_broker(scene)
        stop = threading.Event()
        restarts = thread.submit(_restart_until, stop, scene, kills=options.kill)
        try:
            if options.suites == "conformance":
                return _run_cases(bootstrap)
            return _run_clients(bootstrap, for_pytest)
        finally:
            stop.set()
            print(f"{restarts.result()} restarts")


def _restart_until(stop: threading.Event, scene: Scene, *, kills: bool) -> int:
    count, victims = 0, itertools.cycle(REPLICAS[1:])
    while not stop.wait(UP_S):
        broker = scene.cluster.brokers[next(victims)]
        broker.kill() if kills else broker.stop()
        broker.start()
        scene.balance()
        count += 1
    return count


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


def _run_cases(bootstrap: str) -> int:
    kafka = load()
    cases = [case for case in CASES if case.tell.__module__.rpartition(".")[2] in CASE_MODULES]
    ranges = common(kafka.ranges, served_versions(bootstrap))
    return report(kafka, tell_all(bootstrap, ranges, cases, replicas=REPLICAS))


if __name__ == "__main__":
    sys.exit(main())
