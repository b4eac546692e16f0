"""Three brokers under load and faults: nothing that was acknowledged is lost, doubled or reordered.

One round of each main fault here; `python -m tests.e2e.kill.matrix` runs the whole matrix.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

import pytest
from kio.schema.errors import ErrorCode

from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.exactly_once.reading import read_topic
from tests.e2e.kill.brokers import KillableCluster
from tests.e2e.kill.faults import FAULTS, NETWORK, POWER
from tests.e2e.kill.history import History
from tests.e2e.kill.load import NewWorker, running
from tests.e2e.kill.network import has_namespaces
from tests.e2e.kill.power import can_lose_power
from tests.e2e.kill.report import run_on
from tests.e2e.kill.rounds import kill_again_and_again
from tests.e2e.kill.scene import PROBES
from tests.e2e.kill.slices import LIGHT_LOAD
from tests.e2e.kill.transactions import TRANSACTORS, Transactor
from tests.e2e.kill.unsafe_producer import UnsafeProducer
from tests.e2e.zombies.raw_producer import RawProducer
from tests.negative_controls import expect_shown
from tests.waiting import wait_until

SEED = 2
ON_ANY_MACHINE = sorted(FAULTS.keys() - NETWORK.keys() - POWER.keys() - {"disk-full", "flooded"})
needs_root = pytest.mark.skipif(not has_namespaces(), reason="needs root on Linux")
DEPOSE_A_LEADER = [
    *sorted(set(ON_ANY_MACHINE) - {"starved", "slow-disks"}),
    pytest.param("leader-cut", marks=needs_root),
    pytest.param("controller-cut", marks=needs_root),
]


def broken_by(
    folder: Path,
    fault: str,
    *,
    rounds: int = 1,
    acks: str = "all",
    module: str = "flowlog",
    workers: Sequence[NewWorker] = (),
) -> list[str]:
    seed = random.randrange(10**6)
    print(f"seed {seed}")
    brokers = KillableCluster(folder, seed, faults=[fault], module=module)
    try:
        brokers.start()
        return kill_again_and_again(
            brokers, rounds=rounds, seed=seed, acks=acks, is_shared=True, workers=workers
        )
    finally:
        brokers.stop()


@pytest.mark.slow
def test_nothing_acknowledged_is_lost_when_all_die_and_one_loses_the_end_of_its_logs(
    tmp_path: Path,
) -> None:
    assert broken_by(tmp_path, "all-killed-one-loses-log-ends", workers=TRANSACTORS) == []


@pytest.mark.thorough
def test_one_cluster_survives_a_round_of_each_main_fault(tmp_path: Path) -> None:
    faults = ["leader-killed", "controller-killed", "all-killed"]
    faults += ["leader-frozen", "restarted-in-turn", "wiped"]
    if has_namespaces():
        faults += ["leader-cut", "disk-full"]
    if can_lose_power(tmp_path):
        faults += ["one-loses-power"]
    brokers = KillableCluster(tmp_path, SEED, faults=faults)
    brokers.scene.time_scale = 0.2
    assert run_on(brokers, History(), seed=SEED, rounds=len(faults), **LIGHT_LOAD) == []


@pytest.mark.slow
@pytest.mark.parametrize("fault", ON_ANY_MACHINE)
def test_nothing_acknowledged_is_lost_whatever_happens(tmp_path: Path, fault: str) -> None:
    assert broken_by(tmp_path, fault, rounds=3, workers=TRANSACTORS) == []


@pytest.mark.slow
@pytest.mark.parametrize("fault", DEPOSE_A_LEADER)
def test_each_fault_takes_records_that_only_their_leader_has_acknowledged(
    tmp_path: Path, fault: str
) -> None:
    """The negative control: the fault does harm, and is noticed. At first each broker leads."""
    rounds = 5 if fault == "all-killed" else 1  # Its leaders are often elected again.
    broken = broken_by(
        tmp_path, fault, rounds=rounds, acks="1", module="tests.e2e.kill.late_copies"
    )
    expect_shown(any(line.startswith("lost") for line in broken), broken)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "error", "finding"),
    [
        ("starved", "request_timed_out", "doubled"),
        pytest.param("flooded", "closed", "lost", marks=needs_root),
        pytest.param("disk-full", "kafka_storage_error", "lost", marks=needs_root),
        pytest.param("link-cut", "request_timed_out", "doubled", marks=needs_root),
        pytest.param("one-way-lost", "request_timed_out", "doubled", marks=needs_root),
        pytest.param("slow-link", "request_timed_out", "doubled", marks=needs_root),
    ],
)
def test_each_fault_loses_or_doubles_records_of_an_unsafe_producer(
    tmp_path: Path, fault: str, error: str, finding: str
) -> None:
    """The negative control for faults that need not depose a leader.

    A client that does not retry gets the fault's error, and the checker finds the damage.
    """
    limits = {"max.connections": "1000", "replica.lag.time.max.ms": "5000"}
    brokers = KillableCluster(tmp_path, 0, limits, faults=[fault])
    scene, errors = brokers.scene, set[str]()
    try:
        brokers.start()
        producer = UnsafeProducer(brokers.bootstrap, acks=0 if finding == "lost" else -1)
        scene.balance()
        wait_until(lambda: not scene.write_errors(), what="writing before the fault")
        wait_until(producer.writes_cleanly, what="a clean history before the fault")
        with running(producer, producer.history, 0.2), ThreadPoolExecutor(1) as thread:
            harm = thread.submit(brokers.kill)
            while error not in errors and wait([harm], timeout=0.2).not_done:
                errors |= scene.write_errors()
        harm.result()
        brokers.start()
        scene.wait_in_sync()
        wait_until(lambda: not scene.write_errors(), what="writing after the fault")
        findings = producer.findings()
        expect_shown(error in errors, errors)
        expect_shown(finding in findings, findings)
    finally:
        brokers.stop()


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs extended attributes")
def test_without_fsync_a_power_cut_of_all_brokers_takes_records_and_no_topic(
    tmp_path: Path,
) -> None:
    """The negative control for power cuts."""
    brokers = KillableCluster(tmp_path, 0, {"durability": "replicated"}, faults=["all-lose-power"])
    try:
        brokers.start()
        brokers.scene.wait_for_writes()
        brokers.kill()
        brokers.start()
        partitions = read_topic(brokers.bootstrap, PROBES, 1)
        expect_shown(partitions == {0: []}, partitions)
    finally:
        brokers.stop()


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs extended attributes")
@pytest.mark.parametrize(
    ("fault", "replica_count", "findings"),
    [("one-loses-power", 3, set()), ("one-loses-power", 1, {"lost"}), ("one-killed", 1, set())],
)
def test_a_power_cut_of_one_broker_takes_records_that_have_no_other_replica(
    tmp_path: Path, fault: str, replica_count: int, findings: set[str]
) -> None:
    """The negative control for `one-loses-power`. Each broker leads a partition."""
    brokers = KillableCluster(
        tmp_path,
        0,
        {"default.replication.factor": str(replica_count), "durability": "replicated"},
        faults=[fault],
    )
    try:
        brokers.start()
        producer = UnsafeProducer(brokers.bootstrap, acks=0)
        wait_until(producer.writes_cleanly, what="a clean history before the fault")
        brokers.kill()
        brokers.start()
        found = producer.findings()
        assert found <= findings
        expect_shown(found == findings, found)
    finally:
        brokers.stop()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("skipped", "complaint"), [("initialize", "not fenced"), ("commit_offset", "the group is at")]
)
def test_a_request_that_only_seems_to_succeed_is_noticed(
    flowlog_cluster: ClusterProcess, skipped: str, complaint: str
) -> None:
    """The negative control for the checks of fencing and of offsets in transactions."""
    history = History()
    transactor = Transactor(flowlog_cluster.bootstrap, history, version=1, delays=False)
    with patch.object(RawProducer, skipped, return_value=ErrorCode.none):
        while not history.counts["fenced producers"]:
            transactor._transact()
    transactor.finish()
    assert any(complaint in line for line in history.complaints), history.complaints


@pytest.mark.slow
def test_delayed_requests_break_transactions_of_version_1(flowlog_cluster: ClusterProcess) -> None:
    """The negative control: they reach the next transaction, which has the same epoch (KIP-890)."""
    history = History()
    transactor = Transactor(flowlog_cluster.bootstrap, history, version=1, delays=True)
    with suppress(AssertionError):  # A request may fail because its transaction has been ended.
        while history.counts["delayed requests"] < 40:
            transactor.step()
    transactor.finish()
    expect_shown(history.complaints, history.complaints)
