"""Two brokers on the test's event loop: what producers hear, throttles, and leaders that move."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from typing import Any

import anyio
import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.admin.features import FeatureUpdate, UpgradeType
from flowlog.broker.admin.topics import NewTopic
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.image import ResourceType
from flowlog.broker.controller.reassignment import decide_reassignment
from flowlog.broker.controller.records import ConfigRecord, PartitionChangeRecord
from flowlog.broker.handlers.common.context import Services
from flowlog.broker.server import BrokerServer
from flowlog.ports import free_ports
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import messages
from tests.broker.raw_client import API_VERSIONS, RawClient

pytestmark = pytest.mark.anyio

PRODUCE, FETCH = 0, 1
BATCH = build_batch([Record(None, b"v" * 1000, (), 1)])


@dataclass
class Pair:
    """The first is the controller; `client` is connected to it."""

    first: Services
    second: Services
    client: RawClient

    async def create(self, name: str, *replicas: tuple[int, ...]) -> None:
        await self.first.topics.ensure(NewTopic(name, assignments=tuple(enumerate(replicas))))
        await until(lambda: name in self.second.metadata.topics)

    async def write(self, *records: Any) -> None:
        await self.first.controller.change(lambda _: records)

    async def send(self, name: str, *indexes: int, timeout_ms: int = 600_000) -> None:
        m = messages.produce.request
        rows = tuple(m.PartitionProduceData(index=index, records=BATCH) for index in indexes)
        topic = m.TopicProduceData(name=name, partition_data=rows)
        request = m.ProduceRequest(acks=-1, timeout_ms=timeout_ms, topic_data=(topic,))
        await self.client.send(PRODUCE, 12, request)

    async def receive(self) -> Any:
        with anyio.fail_after(60):
            return (await self.client.receive(PRODUCE, 12))[1]

    async def outcomes(self) -> list[tuple[ErrorCode, int]]:
        rows = (await self.receive()).responses[0].partition_responses
        return [(row.error_code, row.base_offset) for row in rows]


async def until(is_reached: Callable[[], object]) -> None:
    with anyio.fail_after(60):
        while not is_reached():  # noqa: ASYNC110 - no event tells of it
            await anyio.sleep(0.005)


@pytest.fixture(scope="module")
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture(scope="module")
async def pair(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Pair]:
    ports, servers = free_ports(2), []
    async with AsyncExitStack() as stack:
        for node_id, port in enumerate(ports, 1):
            settings = {
                "node.id": str(node_id),
                "listeners": f"127.0.0.1:{port}",
                "log.dirs": str(tmp_path_factory.mktemp("pair")),
                "controller.quorum.voters": f"1@127.0.0.1:{ports[0]}",
                "leader.imbalance.check.interval.seconds": "1",
            }
            servers.append(await stack.enter_async_context(BrokerServer(BrokerConfig(settings))))
        async with await RawClient.connect(servers[0].bootstrap) as client:
            yield Pair(servers[0]._services, servers[1]._services, client)


@pytest.fixture
def stalled(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """The partitions, by name, whose records the second broker drops."""
    assert pair.second.cluster is not None
    names, take = set[str](), pair.second.cluster.fetcher.take

    async def take_others(peer: Any, followed: Any, row: Any) -> None:
        if followed.log.name not in names:
            await take(peer, followed, row)

    monkeypatch.setattr(pair.second.cluster.fetcher, "take", take_others)
    return names


async def test_only_what_the_follower_has_is_acknowledged(pair: Pair, stalled: set[str]) -> None:
    stalled.add("acks-0")
    await pair.create("acks", (1, 2), (1,))
    await pair.send("acks", 0, 1, timeout_ms=20)
    assert await pair.outcomes() == [(ErrorCode.request_timed_out, -1), (ErrorCode.none, 0)]
    await pair.send("acks", 0, 1)
    stalled.clear()
    assert await pair.outcomes() == [(ErrorCode.none, 1)] * 2
    stalled.add("acks-0")
    await pair.send("acks", 0, timeout_ms=20)
    assert await pair.outcomes() == [(ErrorCode.request_timed_out, -1)], "after a long timeout"


async def test_writes_go_ahead_of_those_that_wait_and_responses_stay_in_order(
    pair: Pair, stalled: set[str]
) -> None:
    stalled.add("ahead-0")
    await pair.create("ahead", (1, 2), (1,))
    indexes = [0, 0, 1, 0, 1, 1, *[0] * 40]
    for index in indexes:
        await pair.send("ahead", index)
    last = await pair.client.send(API_VERSIONS, 0, messages.api_versions.ApiVersionsRequest())
    await until(lambda: pair.first.partitions.find("ahead", 1).log.log_end_offset)
    stalled.clear()
    for place, index in enumerate(indexes):
        assert await pair.outcomes() == [(ErrorCode.none, indexes[:place].count(index))]
    assert (await pair.client.receive(API_VERSIONS, 0))[0] == last


async def test_a_deposed_leader_acknowledges_nothing_and_names_the_new_one(
    pair: Pair, stalled: set[str]
) -> None:
    stalled.add("hints-0")
    await pair.create("hints", (1, 2))
    partition, port = pair.first.partitions.find("hints", 0), pair.second.config.listener.port
    await pair.send("hints", 0)
    await until(lambda: partition.log.log_end_offset)
    await pair.write(PartitionChangeRecord(0, partition.topic_id, replicas=(2, 1), leader=2))
    produced = await pair.receive()
    m = messages.fetch.request
    wanted = m.FetchPartition(partition=0, current_leader_epoch=0)
    topic = m.FetchTopic(topic_id=partition.topic_id, partitions=(wanted,))
    fetched = await pair.client.call(FETCH, 16, m.FetchRequest(topics=(topic,)))
    for answer, row, error in (
        (produced, produced.responses[0].partition_responses[0], ErrorCode.not_leader_or_follower),
        (fetched, fetched.responses[0].partitions[0], ErrorCode.fenced_leader_epoch),
    ):
        assert row.error_code is error
        assert (row.current_leader.leader_id, row.current_leader.leader_epoch) == (2, 1)
        assert [(node.node_id, node.port) for node in answer.node_endpoints] == [(2, port)]


@pytest.mark.parametrize(("side", "node_id"), [("leader", 1), ("follower", 2)])
async def test_a_throttled_move_waits_while_others_end(pair: Pair, side: str, node_id: int) -> None:
    await pair.create(side, (1,), (1,), (1, 2))
    image, listed = pair.first.metadata, f"0:{node_id},2:{node_id}"
    rate = partial(ConfigRecord, ResourceType.BROKER, "", f"{side}.replication.throttled.rate")
    replicas = ConfigRecord(
        ResourceType.TOPIC, side, f"{side}.replication.throttled.replicas", listed
    )
    await pair.write(rate("1"), replicas)
    for offset in range(3):
        await pair.send(side, 0, 1, 2)
        assert await pair.outcomes() == [(ErrorCode.none, offset)] * 3, "in sync is not throttled"
    await pair.write(*(decide_reassignment(image, side, index, (2,)) for index in (0, 1)))
    topic = image.topics[side]
    await until(lambda: topic.partitions[1].replicas == (2,))
    assert pair.second.partitions.followed[topic.topic_id, 0].log.log_end_offset <= 1
    await pair.write(rate(None))
    await until(lambda: topic.partitions[0].replicas == (2,))


async def test_the_first_replica_leads_again_by_itself(pair: Pair) -> None:
    await pair.create("preferred", (1, 2))
    topic = pair.first.metadata.topics["preferred"]
    await pair.write(PartitionChangeRecord(0, topic.topic_id, leader=2))
    await until(lambda: topic.partitions[0].leader == 1)


async def test_a_fixed_list_of_voters_is_upgraded_to_one_in_the_log(pair: Pair) -> None:
    assert pair.second.metadata.kraft_version == 0
    await pair.first.features.update([FeatureUpdate("kraft.version", 1, UpgradeType.UPGRADE)])
    await until(lambda: pair.second.metadata.kraft_version == 1)


@pytest.mark.parametrize("api_key", [17, 36])
async def test_a_login_is_refused_as_by_kafkas_plaintext_listener(pair: Pair, api_key: int) -> None:
    answer = await pair.client.call(api_key, 1, messages.request_class(api_key)())
    assert answer.error_code is ErrorCode.illegal_sasl_state
