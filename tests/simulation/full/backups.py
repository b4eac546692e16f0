"""Brokers that start from copies of their folders: `python -m tests.simulation.full.backups`.

Prints each story's outcome. `--unnoticed` is the negative control: no copy is recognised.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from typing import Any, Final
from unittest.mock import patch

from flowlog.broker.storage.folder_stamp import FolderStamp
from flowlog.records.builder import build_batch
from flowlog.records.record import Record, iter_records
from flowlog.wire import messages
from tests.fakes.simulated_cluster import PORT, SimulatedBroker, simulated_cluster
from tests.fakes.simulation import Process, World

from .client import TOPIC, Client
from .workload import CREATE_TOPICS, PRODUCE

ADD_VOTER: Final = (80, 0)
DEADLINE_S: Final = 60.0
LONG_S: Final = 15.0
"""Time enough for an election and for registrations."""


class Site:
    """A cluster with one partition, and the numbers that it has acknowledged."""

    def __init__(self, world: World, brokers: list[SimulatedBroker]) -> None:
        self.world, self.brokers = world, brokers
        self._replicas: tuple[int, ...] = ()
        self._acknowledged: list[bytes] = []
        self._clients = Process(world, "clients")

    def wait(self, is_done: Callable[[], object], what: str) -> None:
        self.world.run(DEADLINE_S, until=is_done)
        assert is_done(), f"the cluster does not {what}"

    def start(self, *brokers: SimulatedBroker) -> None:
        for broker in brokers:
            if not broker.process.is_alive:
                broker.start()
        self.wait(lambda: all(broker.is_ready for broker in brokers), "start")

    def stop(self, broker: SimulatedBroker) -> None:
        broker.request_stop()
        self.wait(lambda: not broker.process.is_alive, "stop")

    def result_of[T](self, call: Coroutine[Any, Any, T]) -> T:
        task: asyncio.Task[T] = self._clients.create_task(call)
        self.wait(task.done, "respond")
        return task.result()

    def _call(self, call: Coroutine[Any, Any, Any]) -> None:
        response = self.result_of(call)
        assert not response.error_code, response

    def _client(self) -> Client:
        return Client([broker.node_id for broker in self.brokers])

    def create_topic(self, *replicas: int, settings: Mapping[str, str] = {}) -> None:
        self._replicas, m = replicas, messages.create_topics
        rows = (m.CreatableReplicaAssignment(partition_index=0, broker_ids=replicas),)
        configs = tuple(m.CreatableTopicConfig(name=k, value=v) for k, v in settings.items())
        topic = m.CreatableTopic(
            name=TOPIC, num_partitions=-1, replication_factor=-1, assignments=rows, configs=configs
        )
        request = m.CreateTopicsRequest(topics=(topic,))
        self._call(self._client().call(None, CREATE_TOPICS, request, lambda r: r.topics[0]))

    def add_voter(self, broker: SimulatedBroker) -> None:
        assert broker.node is not None
        assert broker.node.quorum is not None
        m = messages.add_raft_voter.request
        request = m.AddRaftVoterRequest(
            cluster_id=None,
            voter_id=broker.node_id,
            voter_directory_id=broker.node.quorum.me.directory_id,
            listeners=(m.Listener(name="CONTROLLER", host=broker.host, port=PORT),),
        )
        self.world.run(2)
        self._call(self._client().call(None, ADD_VOTER, request))

    def write(self) -> None:
        value = b"%d" % len(self._acknowledged)
        m = messages.produce.request
        row = m.PartitionProduceData(index=0, records=build_batch([Record(None, value, (), 1)]))
        topics = (m.TopicProduceData(name=TOPIC, partition_data=(row,)),)
        request = m.ProduceRequest(acks=-1, timeout_ms=2_000, topic_data=topics)
        client = self._client()
        self._call(
            client.call(0, PRODUCE, request, lambda r: r.responses[0].partition_responses[0])
        )
        self._acknowledged.append(value)

    def check(self) -> None:
        """Start all brokers; every replica must get all acknowledged records."""
        for _ in range(2):  # One that finds its metadata overwritten exits.
            for broker in self.brokers:
                if not broker.process.is_alive:
                    broker.start()
            self.world.run(LONG_S)
        for broker in self.brokers:
            if broker.node_id in self._replicas:
                assert _values(broker) >= set(self._acknowledged), "acknowledged records are lost"
        assert all(broker.is_ready for broker in self.brokers), "a broker does not serve"
        self.write()


def _values(broker: SimulatedBroker) -> set[bytes | None]:
    log = broker.node.partitions.replica_log(TOPIC, 0) if broker.node else None
    batches = () if log is None else log.reader.batches(0)
    return {r.value for batch in batches for r in iter_records(batch, max_decompressed_bytes=0)}


@contextmanager
def site_of(count: int = 3, properties: Mapping[str, str] | None = None) -> Iterator[Site]:
    world = World(1)
    with simulated_cluster(world, properties or {}, count=count) as brokers:
        yield Site(world, brokers)


def an_old_copy_and_a_voter_that_is_behind() -> None:
    """Together they are a majority, and neither has the newest metadata or records."""
    with site_of() as site:
        first, second, third = site.brokers
        site.start(*site.brokers)
        site.create_topic(1, 2, 3)
        site.write()
        for broker in reversed(site.brokers):
            site.stop(broker)
        backup = third.back_up()
        site.start(first, third)
        site.write()
        first.kill()
        third.restore(backup)
        second.start()
        third.start()
        site.world.run(LONG_S)
        site.check()


def an_old_copy_of_the_last_replica_in_sync() -> None:
    with site_of(5, {"min.insync.replicas": "1"}) as site:
        leader, follower = site.brokers[3:]
        site.start(*site.brokers)
        site.create_topic(leader.node_id, follower.node_id)
        site.write()
        backup = leader.back_up()
        site.write()
        site.stop(follower)
        leader.restore(backup)
        site.start(leader)
        site.check()


def a_copy_from_before_the_cluster_grew() -> None:
    with site_of(0) as site:
        alone = {"log.dirs": "/data", "log.cleaner.enable": "false"}
        voter = {**alone, "controller.quorum.voters": f"1@broker1:{PORT}"}
        joins = {**alone, "controller.quorum.bootstrap.servers": f"broker1:{PORT}"}
        standalone = SimulatedBroker(site.world, 1, alone)
        site.start(standalone)
        site.stop(standalone)
        backup = standalone.back_up()
        site.brokers += [
            SimulatedBroker(site.world, n, joins if n > 1 else voter) for n in (1, 2, 3)
        ]
        first, second, third = site.brokers
        first.files = standalone.files
        site.start(*site.brokers)
        site.add_voter(second)
        site.add_voter(third)
        site.create_topic(1, 2, 3)
        site.write()
        first.restore(backup)
        site.check()


def all_brokers_are_moved() -> None:
    with site_of() as site:
        site.start(*site.brokers)
        site.create_topic(1, 2, 3)
        site.write()
        for broker in site.brokers:
            broker.restore(broker.back_up())
        site.check()
        for broker in site.brokers:
            broker.kill()
        site.start(*site.brokers[:2])  # They are no copies any more.


def two_brokers_are_moved_and_the_third_is_lost() -> None:
    with site_of() as site:
        *moved, lost = site.brokers
        site.start(*site.brokers)
        lost.kill()
        for broker in moved:
            broker.restore(broker.back_up())
            broker.start()
        site.world.run(LONG_S)
        assert not any(broker.is_ready for broker in moved), "copies have elected a leader"
        for broker in moved:
            assert broker.node is not None
            broker.files.remove(broker.node.stamp.path)
            broker.kill()
        site.start(*moved)


STORIES: Final = (
    an_old_copy_and_a_voter_that_is_behind,
    an_old_copy_of_the_last_replica_in_sync,
    a_copy_from_before_the_cluster_grew,
    all_brokers_are_moved,
    two_brokers_are_moved_and_the_third_is_lost,
)


def main() -> None:
    logging.disable()
    never = property(lambda _: False, lambda *_: None)
    unnoticed = patch.object(FolderStamp, "is_copy", never, create=True)
    with unnoticed if "--unnoticed" in sys.argv else nullcontext():
        for story in STORIES:
            try:
                story()
            except AssertionError as error:
                print(f"{story.__name__}: {error}")
            else:
                print(f"{story.__name__}: passed")


if __name__ == "__main__":
    main()
