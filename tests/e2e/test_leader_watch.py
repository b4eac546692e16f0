"""A worker notices that it is cut off from a partition, long before its consumer does."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

import flowlog as fl
from flowlog.client.admin.cluster_admin import ClusterAdmin, PartitionState
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition, end_offsets
from flowlog.client.settings import ClientSettings
from flowlog.streams.losses import noted_losses
from flowlog.streams.runtime.leader_failures import LeaderFailures
from flowlog.streams.transports.direct.group_input import DirectInput
from flowlog.streams.transports.kafka.leader_watch import LeaderWatch
from flowlog.streams.transports.shared.group_input import SILENT_S
from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.kafka_broker import KafkaCluster
from tests.e2e.running_worker import RunningWorker, counting_committed, producing, read_committed
from tests.e2e.transports import on_both_transports
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e

FIRST, SECOND = ("in", 0), ("in", 1)


@pytest.mark.thorough
def test_a_partition_is_cut_off_while_its_leader_is_silent_or_has_unseen_records(
    tmp_path: Path,
) -> None:
    with ClusterProcess(tmp_path) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        topic = NewTopic("in", 2, replica_assignment=[[1, 2, 3], [2, 3, 1]])
        admin.create_topics([topic])["in"].result(30)
        impatient = Cluster(ClientSettings(bootstrap=cluster.brokers[1].bootstrap, timeout_s=1))
        seen_ends = {FIRST: 0, SECOND: 0}

        def end_offset() -> int | None:
            with suppress(ClientError):
                return end_offsets(impatient, [Partition(*FIRST)])[Partition(*FIRST)]
            return None

        def wait_for(cut_off: set[tuple[str, int]]) -> None:
            def is_reached() -> bool:
                now_s = time.monotonic()
                found = watch.find_cut_off(seen_ends.keys(), seen_ends, now_s)
                return found == cut_off and now_s > start_s + 2 * SILENT_S

            start_s = time.monotonic()
            wait_until(is_reached, what=f"{cut_off} cut off")

        with closing(LeaderWatch(impatient)) as watch:
            wait_for(set())
            wait_until(lambda: end_offset() == 0, what="a response")
            os.kill(cluster.brokers[1].pid, signal.SIGSTOP)
            try:
                assert end_offset() is None
                wait_for({FIRST})
                wait_for(set())  # It has a new leader.
                wait_until(lambda: end_offset() == 0, what="a response of the new leader")
                with producing(cluster.brokers[2].bootstrap) as producer:
                    producer.produce("in", b"unseen", partition=0)
                wait_for({FIRST})
                seen_ends[FIRST] = 1
                wait_for(set())
            finally:
                cluster.kill()


@pytest.mark.slow
@on_both_transports()
@pytest.mark.parametrize("is_watched", [True, False], ids=["watched", "negative control"])
def test_a_join_finds_the_row_that_a_new_leader_took(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_watched: bool
) -> None:
    """Broker 4 leads only the table, so the worker can go on committing while it is silent."""
    app = fl.App("app", partitions=1)

    @app.join(app.topic("orders", value=int), app.table("prices", value=int), to="out")
    def price_of(_order: int, price: int) -> int:
        return price

    with ClusterProcess(tmp_path / "brokers", count=4) as cluster, ExitStack() as stack:
        bootstrap, fourth = cluster.brokers[1].bootstrap, cluster.brokers[4]
        admin = stack.enter_context(closing(ClusterAdmin(ClientSettings(bootstrap=bootstrap))))
        creator = AdminClient({"bootstrap.servers": bootstrap})
        replicas = {"orders": [1, 2, 3], "prices": [4, 1, 2]}
        topics = [NewTopic(name, 1, replica_assignment=[ids]) for name, ids in replicas.items()]
        for future in creator.create_topics(topics).values():
            future.result(30)

        def prices() -> PartitionState:
            return next(p for p in admin.describe().partitions if p.topic == "prices")

        def joined_after(price: bytes) -> object:
            for topic in "prices", "orders":
                with producing(bootstrap) as producer:  # A new one knows the new leader.
                    producer.produce(topic, price, b"key")
            wait_until(lambda: count() >= int(price), what="joined")
            return read_committed(bootstrap, "out")[-1].value()

        fourth.stop()
        stack.enter_context(RunningWorker(app, bootstrap, tmp_path / "state"))
        count = stack.enter_context(counting_committed(bootstrap, "out", 1))
        assert joined_after(b"1") == b"1"
        fourth.start()
        wait_until(lambda: 4 in prices().in_sync, what="in sync")
        admin.elect_preferred_leaders([("prices", 0)])
        assert joined_after(b"2") == b"2"
        if not is_watched:
            for watch in LeaderWatch, DirectInput:
                monkeypatch.setattr(watch, "find_cut_off", lambda *_: set())
                monkeypatch.setattr(watch, "confirmed_s", lambda *_: time.monotonic())
        os.kill(fourth.pid, signal.SIGSTOP)
        stack.callback(fourth.kill)
        wait_until(lambda: prices().leader != 4, what="a new leader")
        assert joined_after(b"3") == (b"3" if is_watched else b"2")


@pytest.mark.slow
@on_both_transports()
def test_no_record_is_late_that_a_producer_held_for_a_frozen_leader(tmp_path: Path) -> None:
    """The producer gives the leader up after 15 s, where librdkafka's default is 60 s."""
    app, losses = fl.App("app", partitions=2), noted_losses()
    ones = app.topic("in", value=int).by(str, name="keyed")
    ones.count(name="seen", window=fl.tumbling("1s"), emit="close").to("out")

    with ClusterProcess(tmp_path / "brokers") as cluster, ExitStack() as stack:
        bootstrap = cluster.bootstrap
        creator = AdminClient({"bootstrap.servers": bootstrap})
        topic = NewTopic("in", 2, replica_assignment=[[1, 2, 3], [2, 3, 1]])
        creator.create_topics([topic])["in"].result(30)
        worker = stack.enter_context(RunningWorker(app, bootstrap, tmp_path / "state"))
        count = stack.enter_context(counting_committed(bootstrap, "out", 2))
        producer = Producer({"bootstrap.servers": bootstrap, "socket.timeout.ms": 15_000})
        sent: list[object] = []
        delivered: list[object] = []

        def send(timestamp_ms: int = 0) -> None:
            for number in 0, 1:
                sent.append(number)
                producer.produce(
                    "in",
                    b"1",
                    partition=number,
                    timestamp=timestamp_ms,
                    on_delivery=lambda error, _: delivered.append(error),
                )
            producer.flush(0.2)

        def send_until(is_done: Callable[[], bool], what: str) -> None:
            wait_until(lambda: bool(send() or is_done()), what=what, deadline_s=120)

        send_until(lambda: count() > 1, "the first windows")
        os.kill(cluster.brokers[2].pid, signal.SIGSTOP)
        stack.callback(cluster.brokers[2].kill)
        frozen_count = len(sent)
        send_until(lambda: len(delivered) == len(sent) > frozen_count + 10, "delivered again")
        total, others = len(sent), cluster.brokers[1].bootstrap
        send(time.time_ns() // 10**6 + 60_000)

        def counted() -> int:
            return sum(int(one.value()) for one in read_committed(others, "out"))

        worker.wait_until(lambda: bool(noted_losses() - losses) or counted() == total, "counted")
        assert not noted_losses() - losses
        assert not any(delivered)


@pytest.mark.slow
@on_both_transports()
@pytest.mark.parametrize(
    ("make_cluster", "is_told"),
    [
        pytest.param(ClusterProcess, True, id="flowlog"),
        pytest.param(ClusterProcess, False, id="negative control"),
        pytest.param(KafkaCluster, True, id="Apache Kafka", marks=pytest.mark.kafka),
    ],
)
def test_no_record_is_late_after_a_leader_has_failed_that_no_worker_saw(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, make_cluster: type, is_told: bool
) -> None:
    """The test is the producer that holds its records, for three times the app's wait."""
    app, losses = fl.App("app", partitions=2, wait="3s"), noted_losses()
    ones = app.topic("in", value=int).by(str, name="keyed")
    ones.count(name="seen", window=fl.tumbling("1s"), emit="close").to("out")
    if not is_told:
        monkeypatch.setattr(LeaderFailures, "note_assigned", lambda *_: None)
    sent: list[int] = []

    def send(numbers: tuple[int, ...], second: int) -> None:
        with producing(bootstrap) as producer:  # A new one knows the new leader.
            for number in numbers:
                sent.append(second)
                producer.produce("in", b"1", partition=number, timestamp=start_ms + 1000 * second)

    def leader() -> int:
        return Cluster(ClientSettings(bootstrap)).metadata().topics["in"].partitions[1].leader

    def counted() -> int:
        return sum(int(one.value()) for one in read_committed(bootstrap, "out"))

    properties = {"offsets.topic.num.partitions": "3", "transaction.state.log.num.partitions": "3"}
    with make_cluster(tmp_path / "brokers", properties) as cluster:
        bootstrap, start_ms = cluster.brokers[1].bootstrap, time.time_ns() // 10**6 - 60_000
        creator = AdminClient({"bootstrap.servers": bootstrap})
        topic = NewTopic("in", 2, replica_assignment=[[1, 2, 3], [2, 3, 1]])
        creator.create_topics([topic])["in"].result(30)
        with RunningWorker(app, bootstrap, tmp_path / "first") as first:
            first.wait_until(lambda: bool(send((0, 1), len(sent) // 2) or counted()), "a window")
        held_second = max(sent) + 1
        send((0, 1), held_second)
        cluster.brokers[2].kill()
        wait_until(lambda: leader() not in (2, -1), what="a new leader")
        with RunningWorker(app, bootstrap, tmp_path / "second") as second:
            until_s = time.monotonic() + 9
            wait_until(lambda: send((0,), held_second + 5) or time.monotonic() > until_s)
            send((1,), held_second + 1)
            total = len(sent)
            send((0, 1), held_second + 10)
            second.wait_until(lambda: bool(noted_losses() - losses) or counted() == total, "all")
    assert set(noted_losses() - losses) == (set() if is_told else {"late"})
