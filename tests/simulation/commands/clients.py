"""A producer and an operator. Each request is sent once, and may never get a response."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from random import Random
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import NO_LEADER, ResourceType
from flowlog.broker.controller.leadership import MIN_ISR
from flowlog.broker.peers import Peer, PeerError
from flowlog.broker.raft.machine import Key
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import messages
from tests.fakes.simulated_cluster import PORT, SimulatedBroker
from tests.fakes.simulation import Process, World
from tests.simulation.full.client import TOPIC, Api, address_of
from tests.simulation.full.scenario import ADD_VOTER, REASSIGN, REMOVE_VOTER
from tests.simulation.full.workload import DELETE_RECORDS, PRODUCE

from .ledger import Ledger, Permit

CREATE_PARTITIONS, ELECT, ALTER_CONFIGS, UNREGISTER = (37, 3), (43, 2), (44, 1), (64, 0)
TIMEOUT_MS: Final = 2_000
PARTITIONS_MAX: Final = 10
REFUSED_ELECTIONS: Final = {ErrorCode.election_not_needed, ErrorCode.eligible_leaders_not_available}

logger = logging.getLogger("flowlog.simulation")


class Clients:
    """A `command_` method returns whether it had something to do."""

    def __init__(
        self, world: World, plan: Random, brokers: Sequence[SimulatedBroker], ledger: Ledger
    ) -> None:
        self.process = Process(world, "clients")
        self.has_changed_voters = False
        self.is_changing_voters = False
        """Until the change is confirmed; for ever if its outcome is unknown."""
        self._random, self._brokers, self._ledger = plan, brokers, ledger

    def write(self) -> None:
        """One record for each partition, to every broker that believes that it leads it."""
        for node in filter(None, (broker.node for broker in self._brokers if broker.is_ready)):
            if led := node.partitions.of_topic(TOPIC):
                self._produce(node.node_id, {i: self._ledger.note_sent(node, i) for i in led})

    def _produce(self, node_id: int, numbers: dict[int, int]) -> None:
        def acknowledge(response: Any) -> None:
            for row in response.responses[0].partition_responses:
                if not row.error_code:
                    logger.info("record %d is at %d", numbers[row.index], row.base_offset)
                    self._ledger.sent[numbers[row.index]].offset = row.base_offset

        m = messages.produce
        rows = tuple(
            m.PartitionProduceData(index=i, records=build_batch([Record(None, b"%d" % n, (), n)]))
            for i, n in numbers.items()
        )
        topics = (m.TopicProduceData(name=TOPIC, partition_data=rows),)
        request = m.ProduceRequest(acks=-1, timeout_ms=TIMEOUT_MS, topic_data=topics)
        self._send(node_id, PRODUCE, request, acknowledge)

    # Partitions

    def command_reassign(self) -> bool:
        """Often to a broker that is down, so that the move is still open at the next step."""
        registered = sorted(self._ledger.registered)
        sizes = [min(size, len(registered)) for size in (1, 2, 2, 3, 3)]
        return self._reassign(
            {
                one.index: tuple(self._random.sample(registered, self._random.choice(sizes)))
                for one in self._ledger.partitions
                if self._random.random() < 0.7
            }
        )

    def command_cancel(self) -> bool:
        moving = (p for p in self._ledger.partitions if p.adding_replicas or p.removing_replicas)
        return self._reassign({one.index: None for one in moving})

    def _reassign(self, targets: dict[int, tuple[int, ...] | None]) -> bool:
        m = messages.alter_partition_reassignments
        rows = tuple(
            m.ReassignablePartition(partition_index=i, replicas=to) for i, to in targets.items()
        )
        topics = (m.ReassignableTopic(name=TOPIC, partitions=rows),)
        request = m.AlterPartitionReassignmentsRequest(topics=topics)
        return bool(targets) and self._administer(REASSIGN, request)

    def command_add_partitions(self) -> bool:
        partitions, m = self._ledger.partitions, messages.create_partitions.request
        topic = m.CreatePartitionsTopic(name=TOPIC, count=len(partitions) + 1, assignments=None)
        request = m.CreatePartitionsRequest(topics=(topic,), timeout_ms=TIMEOUT_MS)
        return len(partitions) < PARTITIONS_MAX and self._administer(CREATE_PARTITIONS, request)

    def command_elect_preferred(self) -> bool:
        return self._administer(ELECT, _election(0, range(len(self._ledger.partitions))))

    def command_elect_unclean(self) -> bool:
        offline = [one.index for one in self._ledger.partitions if one.leader == NO_LEADER]
        if not offline:
            return False
        permit = Permit(self._random.choice(offline))

        def settle(response: Any) -> None:
            for result in response.replica_election_results:
                if (code := result.partition_result[0].error_code) in REFUSED_ELECTIONS:
                    permit.end_number = 0
                elif not code:  # A deposed leader that needs no follower may still acknowledge.
                    permit.end_epoch = self._ledger.partitions[permit.partition].leader_epoch

        if is_sent := self._administer(ELECT, _election(1, [permit.partition]), settle):
            self._ledger.unclean_elections.append(permit)
        return is_sent

    def command_set_min_isr(self) -> bool:
        """For the topic or the cluster. The value may be the present one."""
        m = messages.incremental_alter_configs.request
        kind, name = self._random.choice(
            [(ResourceType.TOPIC, TOPIC)] * 3 + [(ResourceType.BROKER, "")]
        )
        value = self._random.choice(("1", "2", "2", "3", "3", None if name else "2"))
        change = m.AlterableConfig(name=MIN_ISR, config_operation=0 if value else 1, value=value)
        resource = m.AlterConfigsResource(resource_type=kind, resource_name=name, configs=(change,))
        return self._administer(
            ALTER_CONFIGS, m.IncrementalAlterConfigsRequest(resources=(resource,))
        )

    def command_delete_records(self) -> bool:
        acknowledged = [sent for sent in self._ledger.sent if sent.offset is not None]
        if not acknowledged:
            return False
        last, m = self._random.choice(acknowledged), messages.delete_records
        leader, end_offset = self._ledger.partitions[last.partition].leader, (last.offset or 0) + 1
        if leader == NO_LEADER:
            return False
        permit = Permit(last.partition, end_offset)
        self._ledger.deletions.append(permit)
        rows = (m.DeleteRecordsPartition(partition_index=last.partition, offset=end_offset),)
        topics = (m.DeleteRecordsTopic(name=TOPIC, partitions=rows),)
        request = m.DeleteRecordsRequest(topics=topics, timeout_ms=TIMEOUT_MS)

        def settle(_: Any) -> None:
            permit.end_number = len(self._ledger.sent)

        logger.info("%s", request)
        self._send(leader, DELETE_RECORDS, request, settle)
        return True

    # Brokers and voters

    def command_unregister(self) -> bool:
        fenced = sorted(self._ledger.registered - self._ledger.unfenced)
        m = messages.unregister_broker
        return bool(fenced) and self._administer(
            UNREGISTER, m.UnregisterBrokerRequest(broker_id=self._random.choice(fenced))
        )

    def command_add_voter(self) -> bool:
        voters = self.voters()
        nodes = (b.node for b in self._brokers if b.is_ready and b.node_id not in voters)
        keys = [node.quorum.me for node in nodes if node and node.quorum]
        if not (keys and voters):
            return False
        key, m = self._random.choice(keys), messages.add_raft_voter.request
        listeners = (m.Listener(name="CONTROLLER", host=f"broker{key.node_id}", port=PORT),)
        return self._change_voters(
            ADD_VOTER, m.AddRaftVoterRequest(listeners=listeners, **_named(key))
        )

    def command_remove_voter(self) -> bool:
        if len(voters := self.voters()) < 2:
            return False
        key = voters[self._random.choice(sorted(voters))]
        node = self._brokers[key.node_id - 1].node
        if key.directory_id is None and node and node.quorum:
            key = node.quorum.me
        request = messages.remove_raft_voter.RemoveRaftVoterRequest(**_named(key))
        return self._change_voters(REMOVE_VOTER, request)

    def _change_voters(self, api: Api, request: Any) -> bool:
        def settle(response: Any) -> None:
            self.is_changing_voters = response.error_code == ErrorCode.request_timed_out

        if is_sent := self._administer(api, request, settle):
            self.has_changed_voters = self.is_changing_voters = True
        return is_sent

    def voters(self) -> dict[int, Key]:
        """As the active controller knows them; none without one."""
        quorums = (b.node.quorum for b in self._brokers if b.node and b.node.quorum)
        active = max(
            (q for q in quorums if q.is_active), key=lambda q: q.leader_epoch, default=None
        )
        return dict(active.machine.voters) if active else {}

    # Requests

    def _administer(
        self, api: Api, request: Any, on_response: Callable[[Any], object] = bool
    ) -> bool:
        def note(response: Any) -> None:
            logger.info("%s", response)
            on_response(response)

        ready = [
            b.node_id for b in self._brokers if b.is_ready and b.node_id in self._ledger.unfenced
        ]
        if ready:
            logger.info("%s", request)
            self._send(self._random.choice(ready), api, request, note)
        return bool(ready)

    def _send(
        self, node_id: int, api: Api, request: Any, on_response: Callable[[Any], object]
    ) -> None:
        async def call() -> None:
            with closing(Peer(address_of(node_id), "client")) as peer, suppress(PeerError):
                on_response(await peer.call(*api, request, timeout_s=TIMEOUT_MS / 1000 + 1))

        self.process.create_task(call()).add_done_callback(asyncio.Task.result)


def _election(election_type: int, partitions: Sequence[int]) -> Any:
    m = messages.elect_leaders
    topics = (m.TopicPartitions(topic=TOPIC, partitions=tuple(partitions)),)
    return m.ElectLeadersRequest(election_type=election_type, topic_partitions=topics)


def _named(key: Key) -> dict[str, Any]:
    return {"cluster_id": None, "voter_id": key.node_id, "voter_directory_id": key.directory_id}
