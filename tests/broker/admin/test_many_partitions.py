"""One request that asks for very many partitions neither hurts others nor is taken silently."""

from __future__ import annotations

import anyio
import pytest
from kio.schema.errors import ErrorCode

from flowlog.wire import messages
from tests.broker.disk_client import CREATE_TOPICS, create
from tests.broker.local_broker import LocalBroker
from tests.broker.raw_client import RawClient
from tests.waiting import until

pytestmark = pytest.mark.anyio


async def test_a_request_makes_at_most_ten_thousand_partitions() -> None:
    m = messages.create_topics
    topics = [
        m.CreatableTopic(name=name, num_partitions=6000, replication_factor=1) for name in "ab"
    ]
    async with LocalBroker() as broker, await RawClient.connect(broker.bootstrap) as client:
        response = await client.call(CREATE_TOPICS, 7, m.CreateTopicsRequest(topics=topics))
        assert {topic.error_code for topic in response.topics} == {ErrorCode.policy_violation}
        assert await create(client, "a") is ErrorCode.none


async def test_others_are_served_while_partitions_are_made() -> None:
    async with (
        LocalBroker() as broker,
        await RawClient.connect(broker.bootstrap) as client,
        await RawClient.connect(broker.bootstrap) as other,
        anyio.create_task_group() as tasks,
    ):
        order: list[str] = []

        async def make_many() -> None:
            assert await create(client, "many", 500) is ErrorCode.none
            order.append("many")

        tasks.start_soon(make_many)
        await until(lambda: bool(broker._server._node.controller.image.topics))
        await other.call(18, 3, messages.api_versions.ApiVersionsRequest())
        order.append("other")
        await until(lambda: len(order) == 2)
        assert order == ["other", "many"]
