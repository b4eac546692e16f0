"""Backups of three brokers under load."""

from __future__ import annotations

import gc
import json
import os
import random
from collections.abc import Iterator
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path
from uuid import UUID

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from flowlog.backup.cut import CutTaker
from flowlog.broker.backup_holds import BackupHolds
from flowlog.client.settings import ClientSettings, parse_bootstrap
from flowlog.client.wire_client import WireClient
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import ClusterProcess
from tests.backup import loads
from tests.backup.site import Site, after_next_cut, read
from tests.e2e.test_examples import BROKER, Example, _bank
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e

CUTS = int(os.environ.get("FLOWLOG_TEST_CUTS", "3"))
ACCOUNTS = [f"account{number}" for number in range(10)]
IN_FLIGHT = 100


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ClusterProcess]:
    with ClusterProcess(tmp_path / "cluster", BROKER) as cluster:
        yield cluster
    gc.collect()  # Producers that are left would keep connecting to its ports.


@pytest.mark.thorough
def test_each_cut_has_whole_transactions_and_the_causes_of_its_records(
    cluster: ClusterProcess, tmp_path: Path
) -> None:
    site = Site(cluster.bootstrap, tmp_path)
    options = "-p", str(loads.PARTITIONS), "-c", "min.insync.replicas=2"
    site.run("topics", "create", "chain", "first", "second", *options)
    with loads.running(
        site.bootstrap, loads.chain, loads.first_version, loads.second_version
    ) as go:
        for _ in range(CUTS):
            go()
            site.back_up()
    cluster.kill()

    for number in range(1, CUTS + 1):
        with site.restored(number) as bootstrap:
            loads.check_chain(bootstrap)
            loads.check_transactions(bootstrap, "first")
            loads.check_transactions(bootstrap, "second")
            Site(bootstrap, tmp_path).send("chain", [("one replica", "is enough")])
            assert b"is enough" in [row.value for row in read(bootstrap, "chain")]


def test_a_pause_keeps_writes_waiting_and_ends_by_itself(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    pause = BackupHolds.pause

    def outlast_a_stall(holds: BackupHolds, backup_id: UUID, duration_ms: int) -> None:
        pause(holds, backup_id, 600_000 if duration_ms == 2000 else duration_ms)

    monkeypatch.setattr(BackupHolds, "pause", outlast_a_stall)
    [address] = parse_bootstrap(site.bootstrap)
    producer = Producer({"bootstrap.servers": site.bootstrap, "linger.ms": 0})
    producer.produce("events", "before")
    assert producer.flush(30) == 0
    with closing(CutTaker(WireClient(ClientSettings(site.bootstrap)))) as cuts:

        def logs(pause_ms):
            return cuts._ask([address], pause_ms=pause_ms, with_logs=True)[address].logs

        before = logs(2000)
        for number in range(20):
            producer.produce("events", str(number))
            producer.poll(0.005)
            assert logs(2000) == before
        logs(1)

    assert producer.flush(30) == 0
    values = [row.value for row in read(site.bootstrap, "events")[11:]]
    assert values == [b"%d" % number for number in range(20)]


@pytest.mark.slow
def test_a_backup_outlasts_the_death_of_a_broker(
    cluster: ClusterProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = Site(cluster.bootstrap, tmp_path)
    site.run("topics", "create", "chain", "-p", str(loads.PARTITIONS))
    with loads.running(site.bootstrap, loads.chain) as go:
        go()
        site.back_up()
        go()
        after_next_cut(monkeypatch, lambda _: cluster.brokers[1].kill())
        site.back_up()

    assert site.was_told("trying again")
    assert not site.was_told("truncated")
    with site.restored() as bootstrap:
        loads.check_chain(bootstrap)


def bank_commands(bootstrap: str) -> Iterator[None]:
    """Keeps `IN_FLIGHT` commands undecided, and yields whenever as many have been decided."""
    rng = random.Random(93)
    settings = {"partitioner": "murmur2_random", "enable.idempotence": True}
    producer = Producer({"bootstrap.servers": bootstrap, **settings})
    settings = {"group.id": "load", "enable.auto.commit": False, "fetch.wait.max.ms": 10}
    with closing(Consumer({"bootstrap.servers": bootstrap, **settings})) as consumer:
        parts = [TopicPartition("events", index) for index in range(3)]
        for part in parts:
            part.offset = consumer.get_watermark_offsets(part, 60)[1]
        consumer.assign(parts)
        try:
            for number in count():
                kind = rng.choice(["deposit", "withdraw"])
                command = json.dumps({"kind": kind, "amount": rng.randrange(100)})
                producer.produce("commands", command, rng.choice(ACCOUNTS))
                if number >= IN_FLIGHT:
                    assert consumer.poll(120) is not None, "the bank stands still"
                    if number % IN_FLIGHT == 0:
                        yield
        finally:
            assert producer.flush(60) == 0


def check_bank(bank: Example) -> None:
    """Each command has led to one event, the right one, and the balances are the events' sums."""
    commands = bank.read("commands")
    expected = _bank(commands)
    wait_until(lambda: len(bank.read("events")) >= len(commands), what="decided", deadline_s=120)
    events = bank.read("events")
    for account in ACCOUNTS:
        assert [event for key, event in events if key == account] == expected[account][0]

    def is_right(account: str) -> bool:
        answer = bank.worker.ask(f"/v1/tables/balances/{account}")
        return answer is not None and answer["value"] == expected[account][1]

    wait_until(lambda: all(map(is_right, ACCOUNTS)), what="balanced", deadline_s=120)


@pytest.mark.parametrize(
    "keeps_state",
    [
        pytest.param(True, marks=pytest.mark.thorough, id="state newer than the backup"),
        pytest.param(False, marks=pytest.mark.slow, id="new workers, and the cluster grows"),
    ],
)
def test_the_bank_goes_on_from_a_backup_that_was_taken_under_load(
    cluster: ClusterProcess, tmp_path: Path, keeps_state: bool
) -> None:
    site = Site(cluster.bootstrap, tmp_path)
    site.run("topics", "create", "commands")
    bank = Example("bank", cluster.bootstrap, tmp_path)
    with closing(bank.worker):
        bank.start()
        with loads.running(site.bootstrap, bank_commands) as go:
            for _ in range(3):
                go()
                site.back_up()
    cluster.kill()
    if not keeps_state:
        bank.worker.lose_disk()

    with ExitStack() as stack:
        first = stack.enter_context(BrokerProcess(site.restore(2), BROKER))
        bootstrap = first.bootstrap if keeps_state else grow(first, tmp_path, stack)
        bank = Example("bank", bootstrap, tmp_path)
        assert len(bank.read("events")) > 3 * IN_FLIGHT
        stack.callback(bank.worker.close)
        bank.start()
        check_bank(bank)
        assert ("local state belongs to another cluster" in bank.worker.log()) == keeps_state
        with loads.running(bootstrap, bank_commands) as go:
            go()
        check_bank(bank)


def grow(first: BrokerProcess, folder: Path, stack: ExitStack) -> str:
    """Follow the guide to three replicas, and kill the first broker; return the others."""
    site, others = Site(first.bootstrap, folder), []
    for node in "23":
        arguments = ["--node-id", node, "--join", first.bootstrap]
        others.append(BrokerProcess(folder / f"node{node}", BROKER, arguments=arguments))
        stack.callback(others[-1].kill)
        others[-1].start()
    for node in "23":
        site.run("cluster", "quorum", "add", node, "--apply")
    site.run("cluster", "reassign", "--copies", "3", "--apply")
    first.kill()
    return ",".join(broker.bootstrap for broker in others)
