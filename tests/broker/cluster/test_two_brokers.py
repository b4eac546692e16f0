"""Two brokers on the test's event loop: what producers hear, throttles, and leaders that move."""

from __future__ import annotations

import errno
import logging
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest.mock import DEFAULT, AsyncMock

import anyio
import pytest
from kio.schema.errors import ErrorCode

from flowlog.base.ports import free_ports
from flowlog.broker.admin.features import FeatureUpdate, UpgradeType
from flowlog.broker.admin.topics import NewTopic
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.image import UNASSIGNED_DIRECTORY, ResourceType
from flowlog.broker.controller.leadership import give_up_absent_replicas, prefer_first_replicas
from flowlog.broker.controller.reassignment import decide_reassignment
from flowlog.broker.controller.records import ConfigRecord, PartitionChangeRecord, RemoveTopicRecord
from flowlog.broker.handlers.common.context import Services
from flowlog.broker.maintenance.housekeeping import Housekeeping
from flowlog.broker.maintenance.log_cleaner import LogCleaner
from flowlog.broker.node import Node
from flowlog.broker.replication.partition import FetchWaiter
from flowlog.broker.server import BrokerServer
from flowlog.broker.share_partitions.partitions import starting_offset
from flowlog.broker.storage.files.environment import FreeSpace
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.errors import KafkaError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import messages
from tests.broker.new_topics import create_topic
from tests.broker.raw_client import API_VERSIONS, RawClient
from tests.waiting import until

pytestmark = pytest.mark.anyio

PRODUCE, FETCH, METADATA, DELETE_RECORDS, BROKER_HEARTBEAT = 0, 1, 3, 21, 63
INCREMENTAL_ALTER_CONFIGS = 44
BATCH = build_batch([Record(b"k", b"v" * 1000, (), 1)])


@dataclass
class Pair:
    """The first is the controller; `client` is connected to it."""

    first: Services
    second: Services
    client: RawClient
    second_node: Node
    second_address: str

    async def create(self, name: str, *replicas: tuple[int, ...]) -> None:
        await create_topic(
            self.first.topics, NewTopic(name, assignments=tuple(enumerate(replicas)))
        )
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

    async def fill(self, name: str) -> None:
        """Create a partition that the first broker leads, with three records on both."""
        await self.create(name, (1, 2))
        for offset in range(3):
            await self.send(name, 0)
            assert await self.outcomes() == [(ErrorCode.none, offset)]

    async def delete(self, name: str, offset: int, timeout_ms: int) -> tuple[ErrorCode, int]:
        m = messages.delete_records
        wanted = m.DeleteRecordsPartition(partition_index=0, offset=offset)
        topic = m.DeleteRecordsTopic(name=name, partitions=(wanted,))
        request = m.DeleteRecordsRequest(topics=(topic,), timeout_ms=timeout_ms)
        [row] = (await self.client.call(DELETE_RECORDS, 2, request)).topics[0].partitions
        return row.error_code, row.low_watermark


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
                "auto.leader.rebalance.enable": "false",  # Leaders stay where a test puts them.
                "log.cleaner.enable": "false",
            }
            servers.append(await stack.enter_async_context(BrokerServer(BrokerConfig(settings))))
        async with await RawClient.connect(servers[0].bootstrap) as client:
            first, second = servers
            yield Pair(first._services, second._services, client, second._node, second.bootstrap)


@pytest.fixture
def stalled(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """The partitions, by name, whose records the second broker drops."""
    assert pair.second.cluster is not None
    names, take = set[str](), pair.second.cluster.fetcher.take

    def take_others(followed: Any, row: Any) -> None:
        if followed.log.name not in names:
            take(followed, row)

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
    partition, port = (
        pair.first.partitions.find("hints", 0),
        pair.second.config.client_listeners[0].bound.port,
    )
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


async def test_the_first_replica_leads_again_by_itself(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pair.first.cluster, "_balance_s", 0)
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


async def follower_log(pair: Pair, name: str, policy: str) -> PartitionLog:
    """The second broker's replica: three old records of one key, committed, in a sealed segment."""
    await pair.create(name, (1, 2))
    await pair.write(ConfigRecord(ResourceType.TOPIC, name, "cleanup.policy", policy))
    followed = pair.second.partitions.followed[pair.first.metadata.topics[name].topic_id, 0]
    for offset in range(4):
        if offset == 3:
            await until(lambda: followed.log.log_end_offset == 3)
            followed.log.roll()
        await pair.send(name, 0)
        assert await pair.outcomes() == [(ErrorCode.none, offset)]
    await until(lambda: followed.high_watermark >= 3)
    await until(lambda: policy in followed.log.config.cleanup_policy)
    return followed.log


async def test_a_follower_flushes_full_segments_and_deletes_expired_ones(pair: Pair) -> None:
    log, second = await follower_log(pair, "expired", "delete"), pair.second
    housekeeping = Housekeeping(pair.second_node, set(), second.request_memory, second.clock)
    await housekeeping._flush_sealed()
    assert log.recovery_point >= 3
    await housekeeping._apply_retention()
    assert log.segments[0].base_offset == 0, "the records are old, but were just written"
    log.segments[0].modified_ms -= log.config.retention_ms + 1
    await housekeeping._apply_retention()
    assert log.segments[0].base_offset >= 3


async def test_a_follower_compacts_its_log(pair: Pair) -> None:
    log = await follower_log(pair, "compacted", "compact")
    cleaner = LogCleaner(pair.second_node, pair.second.clock)
    await cleaner.clean_all()
    await cleaner._process.stop()
    assert [batch.base_offset for batch in log.reader.batches()] == [2, 3]


async def test_a_log_that_is_truncated_during_compaction_is_not_replaced(
    pair: Pair, stalled: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    log = await follower_log(pair, "truncated", "compact")
    cleaner = LogCleaner(pair.second_node, pair.second.clock)
    clean = cleaner._process.clean

    async def clean_and_truncate(job: Any) -> AsyncIterator[Any]:
        [group] = [group async for group in clean(job)]
        stalled.add(log.name)
        log.truncate_to(1)  # As after an unclean election.
        yield group

    monkeypatch.setattr(cleaner._process, "clean", clean_and_truncate)
    await cleaner.clean_all()
    assert [batch.base_offset for batch in log.reader.batches()] == [0]


async def test_nothing_waits_for_the_followers_of_a_deleted_topic(
    pair: Pair, stalled: set[str]
) -> None:
    """A transaction's marker waits without a timeout."""
    stalled.add("deleted-0")
    await pair.create("deleted", (1, 2))
    partition = pair.first.partitions.find("deleted", 0)
    partition.append(BATCH, now_ms=1)
    await pair.write(RemoveTopicRecord(partition.topic_id))
    with anyio.fail_after(60), pytest.raises(KafkaError):
        await partition.wait_committed(1)


@pytest.mark.parametrize(
    ("software", "hint"),
    [("confluent-kafka-python", -1), ("librdkafka", -1), ("apache-kafka-java", 2)],
)
async def test_librdkafka_gets_no_leader_hints(pair: Pair, software: str, hint: int) -> None:
    await pair.create(software, (2, 1))
    request = messages.api_versions.ApiVersionsRequest(
        client_software_name=software, client_software_version="1"
    )
    await pair.client.call(API_VERSIONS, 3, request)
    await pair.send(software, 0)
    [row] = (await pair.receive()).responses[0].partition_responses
    assert (row.error_code, row.current_leader.leader_id) == (
        ErrorCode.not_leader_or_follower,
        hint,
    )


async def test_metadata_names_no_controller_that_it_does_not_list(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = messages.metadata.MetadataRequest(topics=())
    assert (await pair.client.call(METADATA, 12, request)).controller_id == 1
    image = pair.first.metadata
    monkeypatch.setattr(type(image), "live_brokers", lambda _: [image.brokers[2]])
    assert (await pair.client.call(METADATA, 12, request)).controller_id == -1


@pytest.mark.parametrize(
    ("name", "is_rebalanced", "hint"),
    [
        pytest.param("queued", False, (-1, -1), id="nor does a broker that refuses name itself"),
        pytest.param("returned", True, (2, 2), id="a leader that is back has its new epoch"),
    ],
)
async def test_a_response_that_had_to_wait_names_no_former_leader(
    pair: Pair, stalled: set[str], name: str, is_rebalanced: bool, hint: tuple[int, int]
) -> None:
    await pair.create(name, (1, 2), (2, 1), (1,))
    request = messages.api_versions.ApiVersionsRequest(
        client_software_name="apache-kafka-java", client_software_version="1"
    )
    await pair.client.call(API_VERSIONS, 3, request)  # Not every client gets hints.
    stalled.add(f"{name}-0")
    await pair.send(name, 0)
    await pair.send(name, 1, 2)
    witness = pair.first.partitions.find(name, 2)
    await until(lambda: witness.log.log_end_offset)
    await pair.write(PartitionChangeRecord(1, witness.topic_id, leader=1))
    if is_rebalanced:
        await pair.first.controller.change(prefer_first_replicas)
    stalled.clear()
    assert await pair.outcomes() == [(ErrorCode.none, 0)]
    refused = (await pair.receive()).responses[0].partition_responses[0]
    assert refused.error_code == ErrorCode.not_leader_or_follower
    assert (refused.current_leader.leader_id, refused.current_leader.leader_epoch) == hint


async def test_a_share_group_does_not_start_at_a_new_leaders_stale_high_watermark(
    pair: Pair, stalled: set[str]
) -> None:
    stalled.add("latest-0")
    await pair.create("latest", (1, 2))
    partition = pair.first.partitions.find("latest", 0)
    partition.append(BATCH, now_ms=1)
    await pair.write(PartitionChangeRecord(0, partition.topic_id, leader=1))
    latest = pair.first.shares.settings("new").reset
    with pytest.raises(KafkaError):
        await starting_offset(partition, latest, 1)
    stalled.clear()
    await partition.wait_committed(1)
    assert await starting_offset(partition, latest, 1) == 1


async def test_delete_records_wakes_fetches_and_waits_for_the_followers_checkpoint(
    pair: Pair, stalled: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair.fill("trimmed")
    directories = pair.second.partitions.directories
    checkpoint = AsyncMock(wraps=directories.keep_log_start)
    monkeypatch.setattr(directories, "keep_log_start", checkpoint)
    replica = pair.second.partitions.follower_replica("trimmed", None, 0)
    waiters = FetchWaiter(10**6), FetchWaiter(10**6)
    pair.first.partitions.find("trimmed", 0).watch(waiters[0])
    replica.watch(waiters[1])
    stalled.add("trimmed-0")
    assert await pair.delete("trimmed", 1, 20) == (ErrorCode.request_timed_out, -1)
    stalled.clear()
    assert await pair.delete("trimmed", 2, 60_000) == (ErrorCode.none, 2)
    assert replica.log.log_start_offset == 2
    checkpoint.assert_awaited_with(replica.log)
    assert all(waiter.is_awake for waiter in waiters)


async def test_a_follower_confirms_no_log_start_that_it_could_not_store(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair.fill("unstored")
    directories = pair.second.partitions.directories
    checkpoint = AsyncMock(wraps=directories.keep_log_start)
    checkpoint.side_effect = [OSError(errno.EIO, "injected")] * 2 + [DEFAULT]
    monkeypatch.setattr(directories, "keep_log_start", checkpoint)
    assert await pair.delete("unstored", 2, 60_000) == (ErrorCode.none, 2)
    assert checkpoint.await_count == 3


async def test_a_leader_that_finds_damage_hands_over_and_fetches_the_records_again(
    pair: Pair,
) -> None:
    await pair.fill("rotten")
    log, topic = pair.first.partitions.find("rotten", 0).log, pair.first.metadata.topics["rotten"]
    segment = log.segments.active
    log.roll()
    file = anyio.Path(segment.log.path)
    intact = await file.read_bytes()
    await file.write_bytes(intact[:1500] + b"?" + intact[1501:])
    segment.checked.clear()  # As after a restart.
    with pytest.raises(KafkaError, match="damaged"):
        log.reader.read(1, max_bytes=10**6)
    await until(lambda: not log.has_damage and 1 in topic.partitions[0].isr)
    assert b"".join(batch.encoded for batch in log.reader.batches()) == intact


async def test_a_leader_with_a_full_disk_hands_over(pair: Pair) -> None:
    await pair.fill("full")
    log = pair.first.partitions.find("full", 0).log
    log._free_space = FreeSpace(log.environment.files, log.directory, floor_bytes=2**62)
    await pair.send("full", 0)
    assert await pair.outcomes() == [(ErrorCode.kafka_storage_error, -1)]
    await until(lambda: pair.second.partitions.of_topic("full"))


async def test_a_broker_that_reports_a_failed_directory_is_fenced(pair: Pair) -> None:
    """Apache Kafka's brokers report it and keep running."""
    brokers = pair.first.metadata.brokers
    request = messages.broker_heartbeat.BrokerHeartbeatRequest(
        broker_id=2,
        broker_epoch=brokers[2].epoch,
        want_fence=False,
        offline_log_dirs=brokers[2].directories,
    )
    assert (await pair.client.call(BROKER_HEARTBEAT, 2, request)).is_fenced
    await until(lambda: not brokers[2].is_fenced)  # Its own heartbeats report no failure.


async def test_a_heartbeat_does_not_wait_for_a_metadata_write(pair: Pair) -> None:
    request = messages.broker_heartbeat.BrokerHeartbeatRequest(
        broker_id=2, broker_epoch=pair.first.metadata.brokers[2].epoch, want_fence=False
    )
    async with pair.first.controller._one_writer:
        with anyio.fail_after(30):
            assert not (await pair.client.call(BROKER_HEARTBEAT, 2, request)).is_fenced


async def test_allowing_unclean_elections_brings_an_offline_partition_back(pair: Pair) -> None:
    await pair.create("t", (1,))
    topic = pair.first.controller.image.topics["t"]
    directories = (*topic.partitions[0].directories, UNASSIGNED_DIRECTORY)
    offline = PartitionChangeRecord(
        0,
        topic.topic_id,
        replicas=(1, 9),
        directories=directories,
        leader=-1,
        isr=(),
        eligible_leader_replicas=(9,),
    )
    await pair.write(offline)
    assert give_up_absent_replicas(pair.first.controller.image) == []
    await pair.write(
        ConfigRecord(ResourceType.TOPIC, "t", "unclean.leader.election.enable", "true")
    )
    await until(lambda: pair.first.controller.image.topics["t"].partitions[0].leader == 1)


@pytest.mark.parametrize("version", [0, 1])
async def test_a_broker_changes_its_own_loggers_and_forwards_other_settings(
    pair: Pair, version: int, caplog: pytest.LogCaptureFixture
) -> None:
    m, name = messages.incremental_alter_configs.request, f"levels-{version}"
    caplog.set_level(logging.INFO, f"flowlog.{name}")
    await pair.create(name, (1,))

    def row(kind: ResourceType, resource: str, key: str, value: str) -> Any:
        change = m.AlterableConfig(name=key, config_operation=0, value=value)
        return m.AlterConfigsResource(resource_type=kind, resource_name=resource, configs=(change,))

    async def alter(*rows: Any) -> list[str | None]:
        request = m.IncrementalAlterConfigsRequest(resources=rows, validate_only=False)
        async with await RawClient.connect(pair.second_address) as client:
            response = await client.call(INCREMENTAL_ALTER_CONFIGS, version, request)
        return [one.error_message if one.error_code else None for one in response.responses]

    level = row(ResourceType.BROKER_LOGGER, "2", f"flowlog.{name}", "ERROR")
    assert await alter(level) == [None]
    assert logging.getLogger(f"flowlog.{name}").level == logging.ERROR
    refusal, outcome = await alter(level, row(ResourceType.TOPIC, name, "retention.ms", "7"))
    assert "without other settings" in str(refusal)
    assert (outcome, pair.first.configs.topic_values(name)["retention.ms"]) == (None, 7)
