"""Small requests that ask for much work: it is bounded, or other clients are served in between."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.admin import topics
from flowlog.broker.groups.share_coordinator import gather_results
from flowlog.broker.handlers.common.context import Api
from flowlog.broker.replication.partition import Partition
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import messages
from flowlog.wire.schema import api_name
from tests.broker.disk_client import CREATE_TOPICS, NOW_MS, PRODUCE, create
from tests.broker.local_broker import LocalBroker
from tests.broker.node.test_data_folders import Running
from tests.broker.raw_client import RawClient
from tests.broker.test_long_requests import LISTS, Turns, request_with, version_with
from tests.broker.test_slow_clients import connection_of

pytestmark = [pytest.mark.anyio, pytest.mark.thorough]


async def test_too_many_partitions_are_refused_before_all_are_planned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(topics, "PARTITIONS_MAX", 100)
    monkeypatch.setattr(topics, "decide_topic", decide := Mock(wraps=topics.decide_topic))
    m = messages.create_topics
    rows = [
        m.CreatableTopic(name=f"{n}", num_partitions=90, replication_factor=1) for n in range(9)
    ]
    async with LocalBroker() as broker, await RawClient.connect(broker.bootstrap) as client:
        answer = await client.call(CREATE_TOPICS, 7, m.CreateTopicsRequest(topics=rows))
    assert [row.error_code for row in answer.topics] == [ErrorCode.policy_violation] * 9
    assert decide.call_count == 2


@pytest.mark.parametrize("version", [1, 9])
async def test_a_metadata_request_creates_a_thousand_topics_and_its_retry_more(
    version: int,
) -> None:
    m = messages.metadata
    rows = [m.MetadataRequestTopic(name=f"topic-{n}") for n in range(1010)]
    request = m.MetadataRequest(topics=rows, allow_auto_topic_creation=True)
    async with LocalBroker() as broker, await RawClient.connect(broker.bootstrap) as client:
        for missing in (10, 0):
            answer = await client.call(3, version, request)
            errors = [row.error_code for row in answer.topics if row.error_code]
            assert errors == [ErrorCode.unknown_topic_or_partition] * missing


@pytest.mark.parametrize("count", [100, 2000], ids=["short", "long"])
async def test_all_offsets_of_a_group_are_read_once_for_a_request(
    count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    m = messages.offset_fetch
    rows = [
        m.OffsetFetchRequestGroup(group_id="ab"[n % 2], member_id=f"{n}", topics=None)
        for n in range(count)
    ]
    async with LocalBroker() as broker, await RawClient.connect(broker.bootstrap) as client:
        assert await create(client, "a") is ErrorCode.none
        groups = connection_of(broker, client)._services.groups
        monkeypatch.setattr(groups, "fetch_offsets", fetch := Mock(wraps=groups.fetch_offsets))
        answer = await client.call(9, 9, m.OffsetFetchRequest(groups=rows))
    assert [group.group_id for group in answer.groups] == ["a", "b"]
    assert fetch.call_count == 2


async def produce_to_new_partitions(indexes: list[int]) -> Any:
    m = messages.produce
    batch = build_batch([Record(None, b"v", (), NOW_MS)])
    rows = [m.PartitionProduceData(index=index, records=batch) for index in indexes]
    data = [m.TopicProduceData(name="a", partition_data=rows)]
    async with LocalBroker() as broker, await RawClient.connect(broker.bootstrap) as client:
        assert await create(client, "a", max(indexes) + 1) is ErrorCode.none
        answer = await client.call(PRODUCE, 9, m.ProduceRequest(acks=1, topic_data=data))
    return answer.responses[0].partition_responses


async def test_others_are_served_while_a_produce_request_creates_many_logs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    turns, append = Turns(), Partition.append

    def counted(*args: Any, **kwargs: Any) -> Any:
        turns.note()
        return append(*args, **kwargs)

    monkeypatch.setattr(Partition, "append", counted)
    rows = await produce_to_new_partitions([*range(40)] * 3)
    assert [row.base_offset for row in rows] == [0] * 40 + [1] * 40 + [2] * 40
    assert len(set(turns.seen)) >= 3


async def test_a_batch_that_waited_is_refused_once_another_broker_leads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    append = Partition.append

    def append_and_resign(partition: Partition, *args: Any, **kwargs: Any) -> Any:
        result = append(partition, *args, **kwargs)
        partition.resign()
        return result

    monkeypatch.setattr(Partition, "append", append_and_resign)
    rows = await produce_to_new_partitions([0] * 120)
    assert {row.error_code for row in rows[1:]} == {ErrorCode.not_leader_or_follower}


def innermost(whole: Any, path: str) -> list[Any]:
    rows = [whole]
    for field in path.split("."):
        rows = [inner for row in rows for inner in getattr(row, field)]
    return rows


LARGE_ANSWERS = (
    "consumer_group_describe",
    "describe_configs",
    "describe_groups",
    "describe_producers",
    "describe_share_group_offsets",
    "describe_transactions",
    "read_share_group_state",
    "share_group_describe",
)


@pytest.mark.parametrize("count", [50, 3000], ids=["short", "long"])
@pytest.mark.parametrize(
    ("api", "lists"), [one for one in LISTS if str(one.id).split(":")[0] in LARGE_ANSWERS]
)
async def test_a_repeated_query_is_answered_once(
    api: Api, lists: tuple[str, str], count: int
) -> None:
    request, field = request_with(api_name(api.key), lists[0], 2), lists[0].split(".")[0]
    request = replace(request, **{field: getattr(request, field) * count})
    async with LocalBroker() as broker, await RawClient.connect(broker.bootstrap) as client:
        await client.call(10, 3, messages.find_coordinator.FindCoordinatorRequest(key="0"))
        answer = await client.call(api.key, version_with(api, lists[0]), request)
    assert len(getattr(answer, lists[1].split(".")[0])) <= 2
    assert len(innermost(answer, lists[1])) <= 2


def with_long_names(whole: Any, path: list[str]) -> Any:
    """Every string outside the innermost rows gets 10,000 characters."""
    if not path:
        return whole
    names = {n: "x" * 10_000 for n in whole.__slots__ if isinstance(getattr(whole, n), str)}
    rows = tuple(with_long_names(row, path[1:]) for row in getattr(whole, path[0]))
    return replace(whole, **names, **{path[0]: rows})


async def test_no_api_repeats_a_long_name_in_every_row_of_its_answer() -> None:
    too_long = []
    cases: list[Any] = [one.values for one in LISTS if "." in str(one.id)]
    async with LocalBroker() as broker, await RawClient.connect(broker.bootstrap) as client:
        for api, (path, _) in cases:
            request = with_long_names(request_with(api_name(api.key), path, 50), path.split("."))
            if len(repr(await client.call(api.key, version_with(api, path), request))) > 100_000:
                too_long.append(api.name)
    assert too_long == []


async def test_a_share_group_with_a_very_long_id_is_refused() -> None:
    request = messages.share_group_heartbeat.ShareGroupHeartbeatRequest(
        group_id="x" * 30_000, member_id="m", subscribed_topic_names=["a"]
    )
    async with LocalBroker() as broker, await RawClient.connect(broker.bootstrap) as client:
        assert (await client.call(76, 1, request)).error_code is ErrorCode.invalid_group_id


async def test_others_are_served_while_a_share_group_gets_many_partitions() -> None:
    turns = Turns()

    async def ask(key: Any) -> None:
        turns.note()

    keys: Any = range(1000)
    assert len(await gather_results(keys, ask)) == 1000
    assert len(set(turns.seen)) >= 5


@pytest.mark.parametrize("limit", [None, 3_000_000])
async def test_what_a_member_leaves_in_memory_is_bounded(limit: int | None, tmp_path: Path) -> None:
    join, sync = messages.join_group, messages.sync_group
    protocols = [join.JoinGroupRequestProtocol(name="range", metadata=bytes(2_000_000))]
    assignments = [sync.SyncGroupRequestAssignment(member_id="m", assignment=bytes(2_000_000))]
    names: Any = {"subscribed_topic_names": ["x" * 20_000] * 100}
    requests = [
        (11, 0, join.JoinGroupRequest(protocols=protocols)),
        (11, 9, join.JoinGroupRequest(protocols=protocols)),
        (14, 5, sync.SyncGroupRequest(assignments=assignments)),
        (68, 1, messages.consumer_group_heartbeat.ConsumerGroupHeartbeatRequest(**names)),
        (76, 1, messages.share_group_heartbeat.ShareGroupHeartbeatRequest(**names)),
    ]
    async with Running(
        tmp_path, settings={"message.max.bytes": f"{limit}"} if limit else None
    ) as client:
        for request in requests:
            error = (await client.call(*request)).error_code
            assert (error is ErrorCode.message_too_large) == (limit is None)
