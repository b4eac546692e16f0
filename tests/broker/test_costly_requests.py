"""Small requests that ask for much work: it is bounded, or other clients are served in between."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.admin import topics
from flowlog.broker.replication.partition import Partition
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import messages

from .disk_client import CREATE_TOPICS, NOW_MS, PRODUCE, create
from .local_broker import LocalBroker
from .raw_client import RawClient
from .test_long_requests import Turns
from .test_slow_clients import connection_of

pytestmark = pytest.mark.anyio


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
