"""What can happen to a cluster of three: a fault begins, lasts for a while, and is over.

Each is a context manager: entering does the harm, leaving ends it, and all brokers run again. Faults
that take records away hit one broker, and only once everything has three copies: what is promised is
that no single loss matters.
"""

from __future__ import annotations

import os
import random
import shutil
import signal
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Final

import confluent_kafka as ck

from flowlog.broker.storage.directory_files import START_ANEW
from flowlog.client.admin.cluster_admin import ClusterAdmin
from flowlog.errors import FlowlogError
from flowlog.testing.broker_process import BrokerProcess
from tests.conformance.connection import RawConnection
from tests.e2e.kill.load import client_settings
from tests.e2e.kill.network import DELAY_S
from tests.e2e.kill.power import drop_unsynced, forget_written_logs
from tests.e2e.kill.scene import DEADLINE_S, FIRST_WRITE, PROBES, Scene
from tests.e2e.kill.transactions import succeed
from tests.e2e.zombies.raw_producer import RawProducer
from tests.waiting import wait_until

FROZEN_S: Final = 15.0
"""Longer than a broker's session: others have taken over when it wakes up."""
DEAD_S: Final = 3.0
AWAY_S: Final = 12.0
CUT_S: Final = 12.0
STARVED_S: Final = 30
LEADER_CHANGES_MAX: Final = 2
FLOOD_S: Final = 5
VOTER_CHANGE_S: Final = 0.04
"""About as long as a change of the voters takes."""
TRANSACTION_TIMEOUT_MS: Final = 2_000
METADATA: Final = "00000000-0000-0000-0000-000000000001-0"

Fault = Callable[[Scene], AbstractContextManager[None]]


@contextmanager
def _killed(scene: Scene, *brokers: BrokerProcess) -> Iterator[None]:
    for broker in brokers:
        broker.kill()
    yield
    _stay_dead(scene)
    scene.cluster.start()


def _stay_dead(scene: Scene) -> None:
    """Sometimes the others take over meanwhile, sometimes not. Short times are more likely."""
    scene.hold(DEAD_S * scene.random.random() ** 2)


def one_killed(scene: Scene) -> AbstractContextManager[None]:
    return _killed(scene, scene.some_broker)


@contextmanager
def leader_killed(scene: Scene) -> Iterator[None]:
    """It stays dead until the others have taken over."""
    victim = scene.choose_leader()
    with _killed(scene, scene.nodes[victim]):
        scene.time_failover(victim)
        yield


@contextmanager
def controller_killed(scene: Scene) -> Iterator[None]:
    victim = scene.choose_controller()
    with _killed(scene, scene.nodes[victim]):
        if scene.has_quorum_without(victim):
            with scene.timed("first admin call"):
                scene.time_failover(victim)
                scene.admin(ClusterAdmin.moves)
        yield


@contextmanager
def slow_disks(scene: Scene) -> Iterator[None]:
    """The controller dies while every sync takes longer on the others. See `slow_syncs`."""
    victim = scene.choose_controller()
    others = [broker for node_id, broker in scene.nodes.items() if node_id != victim]
    for broker in others:
        os.kill(broker.pid, signal.SIGUSR1)
    with _killed(scene, scene.nodes[victim]):
        scene.time_failover(victim)
        for broker in others:
            os.kill(broker.pid, signal.SIGUSR2)
        yield


@contextmanager
def killed_while_starting(scene: Scene) -> Iterator[None]:
    broker = scene.some_broker
    with _killed(scene, broker):
        with ThreadPoolExecutor(1) as thread:
            thread.submit(broker.start)
            time.sleep(scene.random.uniform(0.1, 1.5))
            broker.kill()
        yield


@contextmanager
def two_killed(scene: Scene) -> Iterator[None]:
    """A broker that is left alone must acknowledge nothing."""
    brokers = scene.cluster.brokers
    first, second, *others = scene.random.sample(list(brokers), len(brokers))
    with _killed(scene, brokers[first], brokers[second]):
        if len(others) == 1:
            assert not scene.acknowledges(others[0], 1.0), f"broker {others[0]} acknowledged alone"
        yield


def all_killed(scene: Scene) -> AbstractContextManager[None]:
    return _killed(scene, *scene.cluster.brokers.values())


@contextmanager
def _frozen(scene: Scene, victim: int) -> Iterator[None]:
    """It knows nothing of its successor when it wakes up, and must not acknowledge anything."""
    pid, until_s = scene.nodes[victim].pid, time.monotonic() + FROZEN_S * scene.time_scale
    with ThreadPoolExecutor(1) as thread:
        os.kill(pid, signal.SIGSTOP)
        try:
            scene.time_failover(victim)
            is_acknowledged = thread.submit(scene.acknowledges, victim, DEADLINE_S)
            time.sleep(max(0, until_s - time.monotonic()))
            yield
        finally:
            os.kill(pid, signal.SIGCONT)
    if scene.has_quorum_without(victim):
        assert not is_acknowledged.result(), f"broker {victim} acknowledged after it was replaced"


def leader_frozen(scene: Scene) -> AbstractContextManager[None]:
    return _frozen(scene, scene.choose_leader())


def controller_frozen(scene: Scene) -> AbstractContextManager[None]:
    return _frozen(scene, scene.choose_controller())


@contextmanager
def starved(scene: Scene) -> Iterator[None]:
    """A broker runs for a tenth of each second. Leadership may move, but not back and forth."""
    pid, epochs = scene.nodes[scene.choose_leader()].pid, scene.leader_epochs()
    for _ in range(STARVED_S):
        os.kill(pid, signal.SIGSTOP)
        time.sleep(0.9)
        os.kill(pid, signal.SIGCONT)
        time.sleep(0.1)
    for before, now in zip(epochs, scene.leader_epochs(), strict=True):
        assert now - before <= LEADER_CHANGES_MAX, f"{now - before} leader changes in {STARVED_S} s"
    yield


@contextmanager
def flooded(scene: Scene) -> Iterator[None]:
    """2,000 idle connections, and 200 a second that send half a request and close."""
    victim = scene.choose_leader()
    host, _, port = scene.nodes[victim].bootstrap.rpartition(":")

    def open_and_close() -> None:
        for _ in range(200 * FLOOD_S):
            with suppress(OSError), socket.create_connection((host, int(port))) as connection:
                connection.sendall(b"\0\0\1\0\0\3")
            time.sleep(1 / 200)

    with ExitStack() as idle, ThreadPoolExecutor(1) as thread:
        writer = idle.enter_context(RawConnection(scene.nodes[victim].bootstrap, DEADLINE_S))
        scene.time_writes("p99 before", writer, FLOOD_S)
        for _ in range(2_000):
            idle.enter_context(socket.create_connection((host, int(port))))
        flood = thread.submit(open_and_close)
        scene.time_writes("p99 in the flood", writer, FLOOD_S)
        flood.result()
        yield
    with scene.timed(FIRST_WRITE):
        scene.wait_for_writes()


@contextmanager
def leaders_moved(scene: Scene) -> Iterator[None]:
    """A planned move: every partition gets another preferred leader, which is then elected."""
    scene.wait_in_sync()
    wanted = {(p.topic, p.partition): (*p.replicas[1:], p.replicas[0]) for p in scene.partitions()}
    scene.admin(lambda admin: admin.reassign(wanted))
    with scene.timed(FIRST_WRITE):
        scene.admin(lambda admin: admin.elect_preferred_leaders(wanted))
        scene.wait_for_writes()
    yield


@contextmanager
def reassigned(scene: Scene) -> Iterator[None]:
    """Every partition moves to three of four brokers; those of the coordinators, too."""
    scene.wait_in_sync()
    wanted = {}
    for p in scene.partitions():  # Each topic's first partition moves away from its leader.
        nodes = [node for node in scene.cluster.brokers if p.partition or node != p.leader]
        wanted[p.topic, p.partition] = tuple(scene.random.sample(nodes, 3))
    scene.admin(lambda admin: admin.reassign(wanted))
    yield
    scene.wait_for_all(
        lambda p: p.replicas == wanted.get((p.topic, p.partition), p.replicas), "reassigned"
    )


@contextmanager
def killed_while_reassigned(scene: Scene) -> Iterator[None]:
    with reassigned(scene):
        time.sleep(scene.random.uniform(0, 0.2))
        with one_killed(scene):
            yield


@contextmanager
def killed_while_voters_change(scene: Scene) -> Iterator[None]:
    """One of four voters is removed and added again. Both times one broker dies, or all do."""
    rng, brokers = scene.random, scene.cluster.brokers
    node = rng.choice([scene.choose_controller(), rng.choice(list(brokers))])
    for is_voter in (False, True):
        controller = brokers[scene.choose_controller()]
        victims = rng.choice([[controller], [brokers[node]], [scene.some_broker], brokers.values()])
        with ThreadPoolExecutor(1) as thread:
            change = thread.submit(scene.set_voter, node, is_voter=is_voter)
            time.sleep(VOTER_CHANGE_S * rng.random())
            with _killed(scene, *victims):
                pass
        change.result()
    yield


@contextmanager
def transaction_abandoned(scene: Scene) -> Iterator[None]:
    """A producer and a broker die in a transaction. Readers of committed records must get past it."""
    victim, bootstrap = scene.choose_leader(), scene.cluster.bootstrap
    settings = {**client_settings(bootstrap), "group.id": "probes"}
    with closing(RawProducer(bootstrap, "dies", 2, timeout_ms=TRANSACTION_TIMEOUT_MS)) as producer:
        succeed(producer.initialize)
        succeed(lambda: producer.write(PROBES, 0, b"abandoned"))
    with closing(ck.Consumer(settings)) as reader, _killed(scene, scene.nodes[victim]):
        with scene.timed("last stable offset moves"):
            reader.assign([ck.TopicPartition(PROBES, 0, producer.last_offset)])
            scene.wait_for_writes(without=victim)
            message = reader.poll(DEADLINE_S)
        assert message is not None, "the transaction hangs"
        assert message.value() == b"probe", (message.value(), message.error())
        yield


@contextmanager
def restarted_in_turn(scene: Scene) -> Iterator[None]:
    for node_id, broker in scene.cluster.brokers.items():
        scene.wait_in_sync()
        with ThreadPoolExecutor(1) as thread:
            stopped = thread.submit(broker.stop)
            scene.time_failover(node_id)
        stopped.result()
        broker.start()
    yield


@contextmanager
def wiped(scene: Scene) -> Iterator[None]:
    """A broker comes back with an empty folder, as after a new disk."""
    scene.wait_in_sync()
    broker = scene.some_broker
    broker.kill()
    yield
    _stay_dead(scene)
    _start_wiped(broker)


def _start_wiped(broker: BrokerProcess) -> None:
    """Side topics have one replica and no records: confirm their loss if the broker asks."""
    for path in broker.data_dir.iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    known = len(broker.lines)
    try:
        broker.start()
    except FlowlogError:
        if not any("such as side-" in line for line in list(broker.lines)[known:]):
            raise
        broker.properties[START_ANEW] = "true"
        broker.start()
        del broker.properties[START_ANEW]


@contextmanager
def metadata_corrupted(scene: Scene) -> Iterator[None]:
    """Bits flip in a metadata log or snapshot. If the broker refuses to start, it gets an empty folder."""
    scene.wait_in_sync()
    broker, rng = scene.some_broker, scene.random
    broker.kill()
    folder = broker.data_dir / METADATA
    log = max(folder.glob("*.log"), key=lambda one: one.stat().st_size)
    path = rng.choice([log, *sorted(folder.glob("*-*.checkpoint"))[-1:]])
    content = bytearray(path.read_bytes())
    for _ in range(rng.randint(1, 8)):
        content[rng.randrange(len(content))] ^= 1 << rng.randrange(8)
    path.write_bytes(content)
    yield
    _stay_dead(scene)
    try:
        broker.start()
    except FlowlogError:
        if broker.exit_code == -signal.SIGKILL:  # It did not refuse, it hung.
            raise
        _start_wiped(broker)


@contextmanager
def _power_lost(scene: Scene, *brokers: BrokerProcess) -> Iterator[None]:
    scene.wait_in_sync()
    with _killed(scene, *brokers):
        for broker in brokers:
            drop_unsynced(broker.data_dir)
        yield


def one_loses_power(scene: Scene) -> AbstractContextManager[None]:
    return _power_lost(scene, scene.some_broker)


def all_lose_power(scene: Scene) -> AbstractContextManager[None]:
    """Records survive this only if they are synced before they are acknowledged."""
    return _power_lost(scene, *scene.cluster.brokers.values())


@contextmanager
def log_ends_lost(scene: Scene) -> Iterator[None]:
    """A machine loses power, and with it what the operating system had not written yet."""
    scene.wait_in_sync()
    broker = scene.some_broker
    with _killed(scene, broker):
        lose_log_ends(broker.data_dir, scene.random)
        yield


@contextmanager
def all_killed_one_loses_log_ends(scene: Scene) -> Iterator[None]:
    """As above, while the others die as well: whoever has all records must lead."""
    scene.wait_in_sync()
    victim = scene.some_broker
    with _killed(scene, *scene.nodes.values()):
        lose_log_ends(victim.data_dir, scene.random)
        yield


def lose_log_ends(data_dir: Path, rng: random.Random) -> None:
    """Cut the newest segment of every partition; the metadata is on the disk before it counts."""
    forget_written_logs(data_dir)
    for folder in data_dir.iterdir():
        segments = sorted(folder.glob("*.log"))
        if segments and folder.name != METADATA:
            size = segments[-1].stat().st_size
            os.truncate(segments[-1], max(0, size - rng.randrange(200_000)))


@contextmanager
def away_for_long(scene: Scene) -> Iterator[None]:
    """Topics come and go meanwhile, and segments fill."""
    broker = scene.some_broker
    broker.kill()
    scene.hold(AWAY_S)
    yield
    scene.cluster.start()


@contextmanager
def disk_full(scene: Scene) -> Iterator[None]:
    """On the broker whose folder is a small file system; see `KillableCluster`.

    It exits if it cannot write the metadata log, and is then started again.
    """
    scene.wait_in_sync()
    broker = scene.cluster.brokers[3]
    known = len(broker.lines)
    filler = broker.data_dir / "filler"
    with filler.open("wb", buffering=0) as file, suppress(OSError):
        while True:
            file.write(bytes(2**16))
    scene.hold(AWAY_S / 2)
    yield
    filler.unlink()
    scene.wait_for_writes()

    def has_failed() -> bool:
        """It says so last of all, seconds after it has stopped serving."""
        return any(line.startswith("error[STORAGE]") for line in list(broker.lines)[known:])

    wait_until(lambda: has_failed() or scene.is_in_sync(), what="recovered", deadline_s=DEADLINE_S)
    if has_failed():
        broker.wait()
        broker.start()


@contextmanager
def _isolated(scene: Scene, victim: int) -> Iterator[None]:
    """Clients still reach it, and must not be told that anything was kept."""
    assert scene.network is not None
    for other in scene.cluster.brokers.keys() - {victim}:
        scene.network.cut(victim, other)
        scene.network.cut(other, victim)
    until_s = time.monotonic() + CUT_S * scene.time_scale
    scene.time_failover(victim)
    while True:
        assert not scene.acknowledges(victim, CUT_S), f"broker {victim} acknowledged in a minority"
        if time.monotonic() > until_s:
            break
        time.sleep(0.2)
    yield
    scene.network.heal()


def leader_cut(scene: Scene) -> AbstractContextManager[None]:
    return _isolated(scene, scene.choose_leader())


def controller_cut(scene: Scene) -> AbstractContextManager[None]:
    return _isolated(scene, scene.choose_controller())


@contextmanager
def link_cut(scene: Scene) -> Iterator[None]:
    """Two brokers do not reach each other. Both reach the third, so each sees a majority."""
    assert scene.network is not None
    scene.balance()
    first, second = scene.random.sample(list(scene.cluster.brokers), 2)
    scene.network.cut(first, second)
    scene.network.cut(second, first)
    with scene.timed(FIRST_WRITE):
        scene.wait_for_writes()
    yield
    scene.network.heal()


@contextmanager
def one_way_lost(scene: Scene) -> Iterator[None]:
    assert scene.network is not None
    scene.balance()
    sender, receiver = scene.random.sample(list(scene.cluster.brokers), 2)
    scene.network.cut(sender, receiver)
    scene.hold(CUT_S)
    yield
    scene.network.heal()


@contextmanager
def slow_link(scene: Scene) -> Iterator[None]:
    assert scene.network is not None
    victim = scene.choose_leader()
    scene.network.slow_down(victim)
    with scene.timed(FIRST_WRITE):
        scene.wait_for_writes()
    assert scene.times_s[scene.fault, FIRST_WRITE][-1] >= 2 * DELAY_S, "the link adds no delay"
    scene.hold(CUT_S)
    yield
    scene.network.heal()


KILLS: Final[Mapping[str, Fault]] = {
    "one-killed": one_killed,
    "leader-killed": leader_killed,
    "controller-killed": controller_killed,
    "two-killed": two_killed,
    "all-killed": all_killed,
}
NETWORK: Final[Mapping[str, Fault]] = {
    "leader-cut": leader_cut,
    "controller-cut": controller_cut,
    "link-cut": link_cut,
    "one-way-lost": one_way_lost,
    "slow-link": slow_link,
}
POWER: Final[Mapping[str, Fault]] = {
    "one-loses-power": one_loses_power,
    "all-lose-power": all_lose_power,
}
WITH_FOUR_BROKERS: Final[Mapping[str, Fault]] = {
    "reassigned": reassigned,
    "killed-while-reassigned": killed_while_reassigned,
    "killed-while-voters-change": killed_while_voters_change,
}
FAULTS: Final[Mapping[str, Fault]] = {
    **KILLS,
    "leader-frozen": leader_frozen,
    "restarted-in-turn": restarted_in_turn,
    "wiped": wiped,
    "log-ends-lost": log_ends_lost,
    "all-killed-one-loses-log-ends": all_killed_one_loses_log_ends,
    "away-for-long": away_for_long,
    "disk-full": disk_full,
    "killed-while-starting": killed_while_starting,
    "controller-frozen": controller_frozen,
    "slow-disks": slow_disks,
    "starved": starved,
    "flooded": flooded,
    "leaders-moved": leaders_moved,
    "transaction-abandoned": transaction_abandoned,
    "metadata-corrupted": metadata_corrupted,
    **NETWORK,
    **POWER,
    **WITH_FOUR_BROKERS,
}
NEED_A_SET_UP: Final = frozenset(
    {*NETWORK, *POWER, "disk-full", "slow-disks", "killed-while-voters-change"}
)
"""Faults for which brokers are started in a special way. Those of a mixed cluster are not."""
