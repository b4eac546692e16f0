"""Failures that were found, as short stories: `python -m tests.simulation.full.stories [NAME]`."""

from __future__ import annotations

import asyncio
import logging
import sys
from contextlib import closing, suppress
from typing import Any, Final
from unittest.mock import patch

from kio.schema.errors import ErrorCode

from flowlog.broker.peers import Address, Peer, PeerError
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.records.batch import LEADER_EPOCH_POSITION
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import messages
from tests.fakes.simulated_cluster import PORT, SimulatedBroker

from .backups import LONG_S, Site, site_of
from .client import FIND_COORDINATOR, METADATA, TOPIC, Client
from .scenario import REMOVE_VOTER
from .workload import PRODUCE


def _produce(site: Site, broker: SimulatedBroker, sequence: int) -> ErrorCode:
    """Send one idempotent batch to this broker, whether it leads or not."""
    m = messages.produce.request
    batch = build_batch(
        [Record(None, b"", (), 1)], producer_id=7, producer_epoch=0, base_sequence=sequence
    )
    rows = (m.PartitionProduceData(index=0, records=batch),)
    topics = (m.TopicProduceData(name=TOPIC, partition_data=rows),)
    request = m.ProduceRequest(acks=-1, timeout_ms=10_000, topic_data=topics)

    async def send() -> ErrorCode:
        peer = Peer(Address(broker.host, PORT), "producer")
        response = await peer.call(*PRODUCE, request, timeout_s=LONG_S)
        return ErrorCode(response.responses[0].partition_responses[0].error_code)

    return site.result_of(send())


def _controller_first(site: Site) -> list[SimulatedBroker]:
    return sorted(
        site.brokers, key=lambda b: not (b.node and b.node.quorum and b.node.quorum.is_active)
    )


def a_deposed_leader_reports_no_gap_in_a_sequence() -> None:
    with site_of() as site:
        site.start(*site.brokers)
        old, new, third = _controller_first(site)
        site.create_topic(old.node_id, new.node_id, third.node_id)
        site.write()
        assert _produce(site, old, 0) is ErrorCode.none
        assert _produce(site, old, 2) is ErrorCode.out_of_order_sequence_number
        for other in new, third:
            site.world.cuts |= {(old.host, other.host), (other.host, old.host)}
        assert _produce(site, old, 2) is ErrorCode.not_leader_or_follower, "it asked only itself"
        site.world.run(LONG_S)
        assert _produce(site, new, 1) is ErrorCode.none
        assert _produce(site, old, 2) is ErrorCode.not_leader_or_follower
        assert _produce(site, new, 3) is ErrorCode.out_of_order_sequence_number
        assert _produce(site, new, 2) is ErrorCode.none


def _remove_voter(site: Site, broker: SimulatedBroker) -> None:
    assert broker.node is not None
    assert broker.node.quorum is not None
    request = messages.remove_raft_voter.RemoveRaftVoterRequest(
        cluster_id=None,
        voter_id=broker.node_id,
        voter_directory_id=broker.node.quorum.me.directory_id,
    )
    site.world.run(2)
    assert not site.result_of(Client([1]).call(None, REMOVE_VOTER, request)).error_code


def the_last_voter_starts_with_its_old_list_of_voters() -> None:
    with site_of() as site:
        last, *removed = site.brokers
        site.start(*site.brokers)
        for broker in removed:
            _remove_voter(site, broker)
        for _ in range(2):
            site.stop(last)
            site.start(last)
        last.restore(last.back_up())
        last.start()
        site.wait(lambda: last.exit_error, "refuse a copy")
        assert "is from a single broker" in str(last.exit_error)


def a_copied_replica_is_still_one_after_a_clean_restart() -> None:
    with site_of() as site:
        site.start(*site.brokers)
        controller, leader, copy = _controller_first(site)
        site.create_topic(leader.node_id, controller.node_id, copy.node_id)
        site.write()
        copy.restore(copy.back_up())
        site.world.cuts |= {(copy.host, leader.host), (leader.host, copy.host)}
        for _ in range(2):
            site.start(copy)
            assert copy.node is not None
            assert [one.is_copy for one in copy.node.partitions.followed.values()] == [True]
            site.stop(copy)


def a_restarted_broker_does_not_name_its_predecessor_as_leader() -> None:
    async def first_metadata(broker: SimulatedBroker) -> Any:
        peer = Peer(Address(broker.host, PORT), "consumer")
        request = messages.metadata.MetadataRequest(topics=None)
        while True:
            with suppress(PeerError):
                return await peer.call(*METADATA, request, timeout_s=LONG_S)
            await asyncio.sleep(0.01)

    with site_of() as site:
        site.start(*site.brokers)
        _, leader, follower = _controller_first(site)
        site.create_topic(leader.node_id, follower.node_id)
        site.write()
        site.world.sync_max_s = 0.2  # Its registration takes a while.
        leader.kill()
        leader.start()
        response = site.result_of(first_metadata(leader))
        assert response.topics[0].partitions[0].leader_id == follower.node_id
        assert len(response.brokers) == len(site.brokers)


def a_broker_keeps_what_the_others_lost_to_an_old_folder() -> None:
    with site_of() as site:
        site.start(*site.brokers)
        keeper, replaced, behind = site.brokers
        site.create_topic(1, 2, 3)
        replaced.kill()
        old_folder = replaced.files
        replaced.lose_disk()
        site.start(replaced)
        site.world.run(LONG_S)
        site.stop(behind)
        site.world.run(
            LONG_S
        )  # It may have been the controller: the others must commit without it.
        site.write()
        keeper.kill()
        replaced.kill()
        latest_folder, replaced.files = replaced.files, old_folder
        site.start(replaced, behind)
        for _ in range(2):
            keeper.start()
            site.wait(lambda: not keeper.process.is_alive, "refuse")
            assert "lacks committed metadata" in repr(keeper.exit_error)
        replaced.kill()  # As the error advises.
        replaced.files = latest_folder
        behind.lose_disk()
        site.check()


def a_broker_that_becomes_controller_creates_the_topic_that_it_asked_for() -> None:
    """Before it is active, it must not send the request to itself: that would be forwarded."""
    request = messages.find_coordinator.FindCoordinatorRequest(key_type=0, key="group")

    async def ask(brokers: list[SimulatedBroker]) -> None:
        peers = (Peer(Address(one.host, PORT), "consumer") for one in brokers)
        await asyncio.gather(*(p.call(*FIND_COORDINATOR, request, timeout_s=LONG_S) for p in peers))

    # A forwarded request names its sender's IP address, and simulated brokers have none.
    with site_of() as site, patch("flowlog.broker.cluster.cluster.encode_host", lambda _: bytes(4)):
        site.start(*site.brokers)
        old, *others = _controller_first(site)
        old.kill()
        site.result_of(ask(others))


def _log_of(broker: SimulatedBroker) -> PartitionLog:
    assert broker.node is not None
    log = broker.node.partitions.replica_log(TOPIC, 0)
    assert log is not None
    return log


def _flip_last_epoch(broker: SimulatedBroker) -> None:
    """Flip a bit on the disk, in the leader epoch of the last batch."""
    log = _log_of(broker)
    *_, last = log.reader.batches(0)
    segment = log.segments.active
    position = segment.size_bytes - last.size_bytes + LEADER_EPOCH_POSITION
    with closing(broker.files.open(segment.log.path)) as file:
        file.pwrite((last.leader_epoch ^ 256).to_bytes(4, "big"), position)


def a_follower_rejoins_after_a_bit_flips_in_an_epoch() -> None:
    for case in "on the follower", "on the leader", "on a leader that crashes":
        with site_of(properties={"min.insync.replicas": "1"}) as site:
            site.start(*site.brokers)
            _, leader, follower = _controller_first(site)
            site.create_topic(leader.node_id, follower.node_id)
            site.write()
            if case == "on the follower":
                _flip_last_epoch(follower)
            follower.kill()
            site.world.run(LONG_S)
            site.write()
            if case != "on the follower":
                _flip_last_epoch(leader)
            if case == "on a leader that crashes":
                leader.kill()
            site.check()
            assert _log_of(follower).log_end_offset == _log_of(leader).log_end_offset, case
            assert _log_of(follower).epochs.entries == _log_of(leader).epochs.entries, case


STORIES: Final = (
    a_follower_rejoins_after_a_bit_flips_in_an_epoch,
    a_broker_that_becomes_controller_creates_the_topic_that_it_asked_for,
    a_broker_keeps_what_the_others_lost_to_an_old_folder,
    a_restarted_broker_does_not_name_its_predecessor_as_leader,
    a_copied_replica_is_still_one_after_a_clean_restart,
    a_deposed_leader_reports_no_gap_in_a_sequence,
    the_last_voter_starts_with_its_old_list_of_voters,
)

if __name__ == "__main__":
    logging.disable()
    for story in STORIES:
        if story.__name__ in sys.argv or len(sys.argv) == 1:
            story()
