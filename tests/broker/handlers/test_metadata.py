"""Which brokers a client is told of."""

from __future__ import annotations

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import FENCE
from flowlog.broker.controller.records import BrokerRegistrationChangeRecord
from flowlog.errors import KafkaError
from flowlog.wire import messages
from tests.broker.local_broker import LocalBroker
from tests.broker.raw_client import RawClient

pytestmark = pytest.mark.anyio

METADATA = 3


async def test_where_all_brokers_are_fenced_a_client_is_told_of_the_one_it_asked(
    broker: LocalBroker,
) -> None:
    image = broker._server._services.metadata
    image.apply(BrokerRegistrationChangeRecord(1, image.brokers[1].epoch, fenced=FENCE))
    assert image.live_brokers() == []
    async with await RawClient.connect(broker.bootstrap) as client:
        answer = await client.call(METADATA, 9, messages.metadata.MetadataRequest(topics=[]))
    [found] = answer.brokers
    assert (found.node_id, f"{found.host}:{found.port}") == (1, broker.bootstrap)


async def test_a_client_that_loses_the_race_to_create_a_topic_is_told_to_ask_again(
    broker: LocalBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def create(_new_topics):
        return [KafkaError(ErrorCode.topic_already_exists)]

    monkeypatch.setattr(broker._server._services.topics, "create", create)
    topics = [messages.metadata.MetadataRequestTopic(name="new")]
    request = messages.metadata.MetadataRequest(topics=topics, allow_auto_topic_creation=True)
    async with await RawClient.connect(broker.bootstrap) as client:
        answer = await client.call(METADATA, 9, request)
    assert [row.error_code for row in answer.topics] == [ErrorCode.leader_not_available]
