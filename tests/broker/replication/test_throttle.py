"""Which replicas are throttled, and to which rate."""

from __future__ import annotations

from uuid import UUID

import pytest

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.topic_keys import TOPIC_KEYS
from flowlog.broker.controller.image import MetadataImage, ResourceType
from flowlog.broker.controller.records import ConfigRecord, PartitionRecord, TopicRecord
from flowlog.broker.replication.throttle import Throttle
from flowlog.errors import ConfigError
from tests.fakes.clock import ManualClock

REPLICAS, RATE = "leader.replication.throttled.replicas", "leader.replication.throttled.rate"


@pytest.mark.parametrize(
    ("listed", "applies"),
    [("*", True), ("0:1", True), ("1:1, 0:1", True), ("0:3,1:1,10:1", False), ("", False)],
)
def test_only_listed_replicas_are_throttled_and_never_for_a_follower_in_sync(
    listed: str, applies: bool
) -> None:
    image, topic_id = MetadataImage(), UUID(int=700)
    image.apply(TopicRecord("t", topic_id))
    image.apply(
        PartitionRecord(
            partition_id=0,
            topic_id=topic_id,
            replicas=(1, 2, 3),
            isr=(1, 2),
            leader=1,
            leader_epoch=0,
        )
    )
    image.apply(ConfigRecord(ResourceType.TOPIC, "t", REPLICAS, listed))
    throttle = Throttle("leader", image, BrokerConfig(), ManualClock())
    assert throttle.applies_to("t", 0, follower_id=3) is applies
    assert not throttle.applies_to("t", 0, follower_id=2)


@pytest.mark.parametrize("batch_bytes", [10, 7_000])
def test_the_rate_holds_for_any_batch_size_and_idle_time_is_not_saved_up(batch_bytes: int) -> None:
    clock, sent_bytes = ManualClock(), 0
    throttle = Throttle("leader", MetadataImage(), BrokerConfig({RATE: "1000"}), clock)
    clock.advance(3_600_000)
    for _ in range(200):
        while throttle.available_bytes():
            throttle.record(batch_bytes)
            sent_bytes += batch_bytes
        clock.advance(500)
    assert 100_000 <= sent_bytes <= 101_000 + batch_bytes


def test_a_new_rate_counts_at_once_and_a_brokers_own_goes_first() -> None:
    image = MetadataImage()
    throttle = Throttle("leader", image, BrokerConfig(), ManualClock())
    for broker, rate in (("", 500), ("1", 900)):
        image.apply(ConfigRecord(ResourceType.BROKER, broker, RATE, str(rate)))
        assert throttle.available_bytes() == rate


@pytest.mark.parametrize("listed", ["1", "0:1;1:1", "a:b"])
def test_a_malformed_list_is_refused(listed: str) -> None:
    with pytest.raises(ConfigError):
        TOPIC_KEYS[REPLICAS].parse(listed)
