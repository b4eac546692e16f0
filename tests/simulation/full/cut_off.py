"""Brokers that lose their quorum in silence: `python -m tests.simulation.full.cut_off [NAME]`."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from itertools import count
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.admin.topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC
from flowlog.broker.controller.cut_links import CUT_MS
from flowlog.broker.peers import Peer, PeerError
from flowlog.broker.shard_runtime.machine import partition_for
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import messages
from tests.fakes.simulated_cluster import SimulatedBroker

from .backups import LONG_S, Site, site_of
from .client import (
    FIND_COORDINATOR,
    GROUP_KEY,
    METADATA,
    TOPIC,
    TRANSACTION_KEY,
    Api,
    Client,
    address_of,
)
from .workload import PRODUCE

FETCH, LIST_OFFSETS, OFFSET_COMMIT, OFFSET_FETCH = (1, 11), (2, 5), (8, 7), (9, 5)
JOIN, HEARTBEAT, SYNC, LIST_GROUPS, INIT_PRODUCER = (11, 3), (12, 3), (14, 3), (16, 2), (22, 1)
API_VERSIONS: Final = (18, 3)
SESSION_MS: Final = 10_000
SMALL_TOPICS: Final = {
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "group.initial.rebalance.delay.ms": "0",
}


class Scene:
    """Three brokers. `broker` leads the topic, and coordinates a group and a transactional id."""

    def __init__(self, site: Site, *, is_controller: bool) -> None:
        self.site, self.world = site, site.world
        site.start(*site.brokers)
        self.controller = next(filter(_is_controller, site.brokers))
        self.broker = next(b for b in site.brokers if (b is self.controller) == is_controller)
        self.others = [other for other in site.brokers if other is not self.broker]
        site.create_topic(*(broker.node_id for broker in (self.broker, *self.others)))
        site.write()
        self.group = self._key_coordinated_here(GROUP_KEY, OFFSETS_TOPIC)
        self.transactional_id = self._key_coordinated_here(TRANSACTION_KEY, TRANSACTIONS_TOPIC)
        self.commit(1)

    def _key_coordinated_here(self, kind: int, topic: str) -> str:
        self.find(kind, "any", self.controller)
        self.world.run(1)
        assert self.broker.node is not None
        leaders = [row.leader for row in self.broker.node.controller.image.topics[topic].partitions]
        keys = (f"key-{number}" for number in count())
        return next(key for key in keys if leaders[partition_for(key, 3)] == self.broker.node_id)

    def cut(self, *others: SimulatedBroker) -> None:
        for other in others or self.others:
            self.world.cuts |= {(self.broker.host, other.host), (other.host, self.broker.host)}

    async def send(self, api: Api, request: Any, to: SimulatedBroker | None = None) -> Any:
        with closing(Peer(address_of((to or self.broker).node_id), "client")) as peer:
            return await peer.call(*api, request, timeout_s=3 * LONG_S)

    def ask(self, api: Api, request: Any, to: SimulatedBroker | None = None) -> Any:
        return self.site.result_of(self.send(api, request, to))

    def find(self, kind: int, key: str, to: SimulatedBroker | None = None) -> int:
        request = messages.find_coordinator.FindCoordinatorRequest(key_type=kind, key=key)
        return int(self.ask(FIND_COORDINATOR, request, to).node_id)

    def commit(self, offset: int) -> None:
        """Commit as a client that asks only the other brokers where to go."""
        m = messages.offset_commit.request
        row = m.OffsetCommitRequestPartition(partition_index=0, committed_offset=offset)
        topic = m.OffsetCommitRequestTopic(name=TOPIC, partitions=(row,))
        request = m.OffsetCommitRequest(group_id=self.group, topics=(topic,))
        client = Client([other.node_id for other in self.others])
        call = client.call((GROUP_KEY, self.group), OFFSET_COMMIT, request, _first_row)
        assert not self.site.result_of(call).error_code

    def offset_request(self) -> Any:
        m = messages.offset_fetch.request
        topic = m.OffsetFetchRequestTopic(name=TOPIC, partition_indexes=(0,))
        return m.OffsetFetchRequest(group_id=self.group, topics=(topic,))

    def committed(self) -> int | ErrorCode:
        response = self.ask(OFFSET_FETCH, self.offset_request())
        return ErrorCode(response.error_code) or int(_first_row(response).committed_offset)

    def join_request(self) -> Any:
        m = messages.join_group.request
        return m.JoinGroupRequest(
            group_id=self.group,
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=300_000,
            member_id="",
            protocol_type="any",
            protocols=(m.JoinGroupRequestProtocol(name="any", metadata=b""),),
        )

    def join(self) -> Callable[[], ErrorCode]:
        """Become the group's only member; return a function that sends its heartbeat."""
        joined = self.ask(JOIN, self.join_request())
        member = {"group_id": self.group, "member_id": joined.member_id}
        member["generation_id"] = joined.generation_id
        sync = messages.sync_group.SyncGroupRequest(assignments=(), **member)
        assert not self.ask(SYNC, sync).error_code
        request = messages.heartbeat.HeartbeatRequest(**member)
        return lambda: ErrorCode(self.ask(HEARTBEAT, request).error_code)

    def answers_during(self, duration_s: float, ask: Callable[[], Any]) -> set[Any]:
        answers, until_s = set(), self.world.now_s + duration_s
        while self.world.now_s < until_s:
            answers.add(ask())
            self.world.run(0.1)
        return answers

    def produce_request(self, acks: int) -> Any:
        m = messages.produce.request
        row = m.PartitionProduceData(index=0, records=build_batch([Record(None, b"", (), 1)]))
        topics = (m.TopicProduceData(name=TOPIC, partition_data=(row,)),)
        return m.ProduceRequest(acks=acks, timeout_ms=300_000, topic_data=topics)

    def end_error(self) -> ErrorCode:
        m = messages.list_offsets.request
        row = m.ListOffsetsPartition(partition_index=0, timestamp=-1)
        topics = (m.ListOffsetsTopic(name=TOPIC, partitions=(row,)),)
        request = m.ListOffsetsRequest(replica_id=-1, topics=topics)
        return ErrorCode(_first_row(self.ask(LIST_OFFSETS, request)).error_code)

    def fetch_error(self, offset: int = 0) -> ErrorCode:
        m = messages.fetch.request
        row = m.FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=100)
        topics = (m.FetchTopic(topic=TOPIC, partitions=(row,)),)
        fetch = m.FetchRequest(max_wait_ms=0, min_bytes=0, topics=topics, forgotten_topics_data=())
        return ErrorCode(self.ask(FETCH, fetch).responses[0].partitions[0].error_code)

    def partition_errors(self) -> set[ErrorCode]:
        """Of a write with acks=1, a fetch, and a question for the end."""
        written = self.ask(PRODUCE, self.produce_request(1)).responses[0].partition_responses[0]
        return {ErrorCode(written.error_code), self.fetch_error(), self.end_error()}

    def fenced(self) -> set[int]:
        assert self.controller.node is not None
        brokers = self.controller.node.controller.image.brokers
        return {node_id for node_id, broker in brokers.items() if broker.is_fenced}

    def metadata(self, *names: str) -> Any:
        topics = tuple(messages.metadata.MetadataRequestTopic(name=name) for name in names)
        return self.ask(METADATA, messages.metadata.MetadataRequest(topics=topics))


def _is_controller(broker: SimulatedBroker) -> bool:
    return bool(broker.node and broker.node.quorum and broker.node.quorum.is_active)


def _first_row(response: Any) -> Any:
    return response.topics[0].partitions[0]


@contextmanager
def scene_of(*, is_controller: bool = False) -> Iterator[Scene]:
    with site_of(properties=SMALL_TOPICS) as site:
        yield Scene(site, is_controller=is_controller)


def a_broker_that_is_cut_off_sends_its_clients_away() -> None:
    for is_controller in False, True:
        with scene_of(is_controller=is_controller) as scene:
            heartbeat = scene.join()
            assert scene.partition_errors() == {ErrorCode.none}
            scene.cut()
            scene.world.run(LONG_S)
            assert heartbeat() is scene.committed() is ErrorCode.not_coordinator
            request = messages.init_producer_id.InitProducerIdRequest(
                transactional_id=scene.transactional_id, transaction_timeout_ms=10_000
            )
            assert scene.ask(INIT_PRODUCER, request).error_code == ErrorCode.not_coordinator
            listed = scene.ask(LIST_GROUPS, messages.list_groups.ListGroupsRequest())
            assert listed.error_code == ErrorCode.coordinator_not_available
            assert scene.find(GROUP_KEY, scene.group) == -1
            assert scene.partition_errors() == {ErrorCode.not_leader_or_follower}
            metadata = scene.metadata(TOPIC, "newer")
            assert [row.node_id for row in metadata.brokers] == [b.node_id for b in scene.others]
            assert _first_row(metadata).leader_id == -1
            errors = {_first_row(metadata).error_code, metadata.topics[1].error_code}
            assert errors == {ErrorCode.leader_not_available}
            scene.world.cuts.clear()
            scene.world.run(LONG_S)
            assert len(scene.metadata().brokers) == 3


def a_broker_that_is_cut_off_hangs_up_on_librdkafka() -> None:
    async def stays_open(software: str) -> bool:
        hello = messages.api_versions.ApiVersionsRequest(
            client_software_name=software, client_software_version="1"
        )
        request = messages.metadata.MetadataRequest(topics=())
        with closing(Peer(address_of(scene.broker.node_id), "client")) as peer:
            await peer.call(*API_VERSIONS, hello, timeout_s=LONG_S)
            await peer.call(*METADATA, request, timeout_s=LONG_S)
            await asyncio.sleep(1)
            return peer._link is not None and not peer._link.transport.is_closing()

    with scene_of() as scene:
        assert scene.site.result_of(stays_open("librdkafka"))
        scene.cut()
        scene.world.run(LONG_S)
        assert not scene.site.result_of(stays_open("librdkafka"))
        assert scene.site.result_of(stays_open("flowlog")), "it asks for Metadata to connect"


def requests_that_wait_on_a_broker_fail_when_it_is_cut_off() -> None:
    async def wait() -> list[Any]:
        joining = scene.send(JOIN, scene.join_request())
        writing = scene.send(PRODUCE, scene.produce_request(-1))
        return [*await asyncio.gather(joining, writing, return_exceptions=True)]

    with scene_of() as scene:
        scene.join()
        scene.cut()
        joined, written = scene.site.result_of(wait())
        assert joined.error_code == ErrorCode.not_coordinator
        assert isinstance(written, PeerError)
        assert "closed the connection" in str(written)


def a_deposed_coordinator_never_gives_an_old_offset() -> None:
    for is_controller in False, True:
        with scene_of(is_controller=is_controller) as scene:
            scene.cut()
            image = scene.others[0].node.controller.image  # type: ignore[union-attr]  # it runs
            me = scene.broker.node_id
            scene.site.wait(lambda: image.brokers[me].is_fenced, "fence")  # noqa: B023 - it is called at once
            assert isinstance(scene.committed(), ErrorCode)
            assert scene.end_error() is ErrorCode.not_leader_or_follower
            scene.commit(2)
            assert 1 not in scene.answers_during(LONG_S, scene.committed)
            scene.world.cuts.clear()
            assert 1 not in scene.answers_during(LONG_S, scene.committed)


def a_deposed_leader_never_says_that_there_are_no_more_records() -> None:
    with scene_of() as scene:
        assert scene.broker.node is not None
        end_offset = scene.broker.node.partitions.find(TOPIC, 0).high_watermark
        assert scene.fetch_error(end_offset) is ErrorCode.none
        scene.cut()
        scene.site.wait(scene.fenced, "fence")
        assert scene.fetch_error(end_offset) is ErrorCode.not_leader_or_follower
        assert scene.fetch_error(0) is ErrorCode.none


def one_of_two_brokers_that_cannot_reach_each_other_is_fenced_meanwhile() -> None:
    with scene_of() as scene:
        [other] = (broker for broker in scene.others if broker is not scene.controller)
        scene.cut(other)
        scene.world.run(CUT_MS / 1000)
        assert not scene.fenced()
        scene.world.run(LONG_S)
        expected = {max(scene.broker.node_id, other.node_id)}
        assert scene.answers_during(LONG_S, lambda: frozenset(scene.fenced())) == {
            frozenset(expected)
        }
        scene.site.write()
        scene.world.cuts.clear()
        scene.site.wait(lambda: not scene.fenced(), "return")


def heartbeats_alone_do_not_end_the_doubt() -> None:
    """The controller unfences a broker before that broker has learnt what it has lost."""
    with scene_of() as scene:
        assert scene.broker.node is not None
        quorum: Any = scene.broker.node.quorum
        scene.cut()
        scene.world.run(LONG_S)
        scene.commit(2)
        quorum._flush_fetched = asyncio.Event().wait
        scene.world.run(LONG_S)
        scene.world.cuts.clear()
        assert scene.answers_during(LONG_S, scene.committed) == {ErrorCode.not_coordinator}


def a_frozen_coordinator_wakes_up_without_its_groups() -> None:
    """Its first answer comes before it hears of the others, or with a cut instead."""
    for is_controller in False, True:
        with scene_of(is_controller=is_controller) as scene:
            heartbeat = scene.join()
            scene.broker.process.paused_until_s = scene.world.now_s + 6
            scene.cut()
            assert scene.answers_during(LONG_S, heartbeat) == {ErrorCode.not_coordinator}


def an_election_disturbs_no_other_coordinator() -> None:
    with scene_of() as scene:
        heartbeat = scene.join()
        scene.controller.process.paused_until_s = scene.world.now_s + 2 * LONG_S
        answers = scene.answers_during(LONG_S, lambda: (heartbeat(), scene.committed()))
        assert answers == {(ErrorCode.none, 1)}


def a_slow_election_only_delays_the_offsets() -> None:
    with scene_of() as scene:
        heartbeat = scene.join()
        for other in scene.others:
            other.process.paused_until_s = scene.world.now_s + 5
        answers = scene.answers_during(6, lambda: (heartbeat(), scene.committed()))
        assert answers == {
            (ErrorCode.none, 1),
            (ErrorCode.none, ErrorCode.coordinator_load_in_progress),
        }


def members_outlast_the_loss_of_the_whole_quorum() -> None:
    with scene_of() as scene:
        heartbeat = scene.join()
        for other in scene.others:
            other.kill()
        scene.answers_during(LONG_S, heartbeat)
        assert scene.answers_during(3 * SESSION_MS / 1000, heartbeat) == {ErrorCode.not_coordinator}
        assert scene.find(GROUP_KEY, scene.group) == -1
        assert scene.partition_errors() == {ErrorCode.none}
        assert _first_row(scene.metadata(TOPIC)).leader_id == scene.broker.node_id
        scene.site.start(*scene.others)
        assert scene.answers_during(LONG_S, heartbeat) <= {
            ErrorCode.not_coordinator,
            ErrorCode.none,
        }
        assert (heartbeat(), scene.committed()) == (ErrorCode.none, 1)


STORIES: Final = (
    a_broker_that_is_cut_off_sends_its_clients_away,
    a_broker_that_is_cut_off_hangs_up_on_librdkafka,
    requests_that_wait_on_a_broker_fail_when_it_is_cut_off,
    a_deposed_coordinator_never_gives_an_old_offset,
    a_deposed_leader_never_says_that_there_are_no_more_records,
    one_of_two_brokers_that_cannot_reach_each_other_is_fenced_meanwhile,
    heartbeats_alone_do_not_end_the_doubt,
    a_frozen_coordinator_wakes_up_without_its_groups,
    an_election_disturbs_no_other_coordinator,
    a_slow_election_only_delays_the_offsets,
    members_outlast_the_loss_of_the_whole_quorum,
)

if __name__ == "__main__":
    logging.disable()
    for story in STORIES:
        if story.__name__ in sys.argv or len(sys.argv) == 1:
            story()
