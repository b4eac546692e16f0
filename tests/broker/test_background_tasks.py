"""A bug in a background task stops a broker only if its logs or its metadata may be wrong."""

import errno
from itertools import pairwise

import anyio
import pytest
import trio.testing

from flowlog.broker import background_tasks
from flowlog.broker.background_tasks import HalfChangedError, changing, retrying
from flowlog.broker.cluster.cluster import Cluster
from flowlog.broker.cluster.isr_keeper import IsrKeeper
from flowlog.broker.cluster.membership import Membership
from flowlog.broker.cluster.voter_changes import VoterChanges
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.maintenance.housekeeping import Housekeeping
from flowlog.broker.maintenance.log_cleaner import LogCleaner
from flowlog.broker.metrics.collector import Collector
from flowlog.broker.replication.fetcher import ReplicaFetcher
from flowlog.broker.replication.held_logs import HeldLogs
from flowlog.broker.server import BrokerServer
from flowlog.broker.shard_runtime.shards import Shards
from flowlog.broker.share_partitions.partitions import SharePartitions
from flowlog.broker.share_partitions.state.coordinator import ShareStateCoordinator
from flowlog.broker.tiering.downloads import Downloads
from flowlog.broker.tiering.service import Tiering
from flowlog.broker.transactions.markers import MarkerSender
from flowlog.errors import StorageError
from tests.broker.cluster.test_stopping import BATCH, NewTopic, create_topic, observer, voter
from tests.broker.transactions.coordinator_world import A, B, running
from tests.fakes.simulated_cluster import simulated_cluster
from tests.fakes.simulation import World
from tests.waiting import until

REPEATED = [
    (Cluster, "_monitor_brokers"),
    (Cluster, "_renew_stamp"),
    (Downloads, "run"),
    (HeldLogs, "run"),
    (Housekeeping, "_every"),
    (IsrKeeper, "run"),
    (LogCleaner, "run"),
    (MarkerSender, "_start_unfinished"),
    (Membership, "run"),
    (Shards, "_serve_deadlines"),
    (SharePartitions, "_serve_deadlines"),
    (ShareStateCoordinator, "_prune_regularly"),
    (Tiering, "_watch_replicas"),
    (Tiering, "_watch_store"),
    (VoterChanges, "run"),
]


def plant(monkeypatch, owner, name):
    """The first call raises. Returns the list of all calls."""
    real, calls = getattr(owner, name), []

    def fail_once(*arguments):
        calls.append(arguments)
        if len(calls) == 1:
            raise RuntimeError("a planted bug")
        return real(*arguments)

    monkeypatch.setattr(owner, name, fail_once)
    return calls


def test_pauses_grow_and_start_again_after_a_long_run(task_failures, caplog):
    started = []

    async def work():
        started.append(anyio.current_time())
        if len(started) == 10:
            await anyio.sleep(background_tasks.RECOVERED_S)
        if len(started) <= 10:
            raise KeyError("planted")

    trio.run(retrying, work, clock=trio.testing.MockClock(autojump_threshold=0))
    pauses = [b - a for a, b in pairwise(started)]
    assert pauses == pytest.approx([0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 10, 10, 600.1])
    assert task_failures.pop(work.__qualname__) == caplog.text.count("task.failed") == 10


@pytest.mark.anyio
async def test_an_untrusted_log_is_not_tried_again():
    async def fail(error):
        raise error

    async def stop_midway():
        with changing("t-0"):
            raise KeyError("planted")

    broken = StorageError(errno.EIO, "the disk")
    for error in broken, ExceptionGroup("", [KeyError(), broken]):
        with pytest.raises(type(error)):
            await retrying(fail, error)
    with pytest.raises(HalfChangedError, match="t-0"):
        await retrying(stop_midway)


@pytest.mark.anyio
async def test_a_broker_repeats_its_tasks_and_counts_their_failures(
    tmp_path, monkeypatch, task_failures
):
    planted = [plant(monkeypatch, *one) for one in REPEATED]
    store = {"remote.log.storage.url": str(tmp_path / "store")}
    config = BrokerConfig.from_properties({**voter(tmp_path).config.properties, **store})
    async with BrokerServer(config) as server:
        await until(lambda: all(calls.count(calls[0]) > 1 for calls in planted))
        await create_topic(server.services.topics, NewTopic("t", 1, 1))
        server.services.partitions.find("t", 0).append(BATCH, now_ms=1)
        collector = Collector(server)
        snapshot = await collector.snapshot()
        collector.close()
    assert snapshot["flowlog_task_failures_total"] == [((), len(REPEATED))]
    task_failures.clear()


async def replicate(tmp_path, first):
    async with observer(tmp_path, first):
        await create_topic(first.services.topics, NewTopic("t", assignments=((0, (1, 2)),)))
        partition = first.services.partitions.find("t", 0)
        partition.append(BATCH, now_ms=1)
        await until(lambda: partition.high_watermark > 0)


@pytest.mark.anyio
async def test_a_follower_goes_on_unless_the_bug_interrupts_a_change_of_its_log(
    tmp_path, monkeypatch, task_failures
):
    plant(monkeypatch, ReplicaFetcher, "_on_response")
    async with voter(tmp_path / "goes on") as first:
        await replicate(tmp_path / "goes on", first)
    assert task_failures.pop("ReplicaFetcher._replicate_from") == 1
    plant(monkeypatch, ReplicaFetcher, "take")
    async with voter(tmp_path / "stops") as first:
        with pytest.raises(ExceptionGroup) as stopped:
            await replicate(tmp_path / "stops", first)
    assert stopped.group_contains(HalfChangedError)


@pytest.mark.anyio
@pytest.mark.parametrize("step", ["write", "_later"])
async def test_a_transaction_completes_after_a_bug_among_its_markers(
    monkeypatch, task_failures, step
):
    async with running() as world:
        world.add(A, B)
        world.markers.later = anyio.Event()
        world.markers.later.set()
        if step == "write":
            plant(monkeypatch, world.markers, "write")
        else:
            real = world.markers._later

            async def fail_once(*_):
                world.markers._later = real
                raise RuntimeError("a planted bug")

            world.markers._later = fail_once
        world.log.hold()  # Its markers are then sent in the background.
        answer = world.end()
        world.log.release()
        await answer
        await until(lambda: world.state == "CompleteCommit")
        assert {key for key, _ in world.markers.written} == {A, B}
    task_failures.clear()


def test_a_simulation_fails_on_a_bug_in_a_repeated_task(monkeypatch, task_failures):
    plant(monkeypatch, IsrKeeper, "run")
    world = World(1)
    with simulated_cluster(world, {}, count=1, voter_count=1) as [broker]:
        broker.start()
        with pytest.raises(RuntimeError, match="planted"):
            world.run(5)
    task_failures.clear()
