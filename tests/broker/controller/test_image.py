"""What metadata records add up to: the rules that every node of a cluster must share."""

from __future__ import annotations

from dataclasses import replace
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from flowlog.broker.controller.image import (
    DELETED_NAMES_MAX,
    MetadataImage,
    PartitionImage,
    ResourceType,
)
from flowlog.broker.controller.records import (
    AbortTransactionRecord,
    BeginTransactionRecord,
    BrokerEndpoint,
    BrokerRegistrationChangeRecord,
    ClearElrRecord,
    ClientQuotaRecord,
    ConfigRecord,
    EndTransactionRecord,
    FeatureLevelRecord,
    MetadataRecord,
    NoOpRecord,
    PartitionChangeRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    RemoveTopicRecord,
    TopicRecord,
    UnregisterBrokerRecord,
)
from flowlog.errors import StorageError

CLICKS = UUID(int=7)
BROKER = RegisterBrokerRecord(
    broker_id=1,
    incarnation_id=UUID(int=5),
    broker_epoch=0,
    end_points=(
        BrokerEndpoint("PLAINTEXT", "::1", 9092),
        BrokerEndpoint("INTERNAL", "10.0.0.1", 9093),
    ),
    log_dirs=(UUID(int=300),),
)


def partition(index: int = 0) -> PartitionRecord:
    return PartitionRecord(
        partition_id=index,
        topic_id=CLICKS,
        replicas=(1, 2),
        isr=(1, 2),
        leader=1,
        leader_epoch=3,
        partition_epoch=5,
    )


@pytest.fixture
def image() -> MetadataImage:
    image = MetadataImage()
    image.apply(TopicRecord("clicks", CLICKS))
    image.apply(partition())
    return image


def only_partition(image: MetadataImage) -> PartitionImage:
    [found] = image.topics["clicks"].partitions
    return found


names = st.sampled_from(["a.b", "a_b", "clicks"])
ids = st.integers(1, 4).map(lambda number: UUID(int=number))
topic_records = st.one_of(
    st.builds(TopicRecord, names, ids),
    st.builds(RemoveTopicRecord, ids),
    st.builds(
        lambda topic_id, index: structs.replace(partition(index), topic_id=topic_id),
        ids,
        st.integers(0, 2),
    ),
    st.builds(
        ConfigRecord,
        st.sampled_from([2, 4]),
        names,
        st.sampled_from("xy"),
        st.none() | st.just("1"),
    ),
)


@given(st.lists(topic_records, max_size=15))
def test_topics_are_what_their_records_add_up_to(records: list[MetadataRecord]) -> None:
    """A name belongs to its newest id; a removed topic takes its settings along."""
    image = MetadataImage()
    topics: dict[UUID, tuple[str, set[int]]] = {}
    removed: dict[UUID, str] = {}
    settings: dict[tuple[int, str], dict[str, str]] = {}
    for record in records:
        image.apply(record)
        match record:
            case TopicRecord(name, topic_id) if topic_id not in topics:
                topics = {one: topic for one, topic in topics.items() if topic[0] != name}
                topics[topic_id] = name, set()
                removed.pop(topic_id, None)
            case RemoveTopicRecord(topic_id):
                name, _ = topics.pop(topic_id, (None, None))
                removed[topic_id] = name or removed.get(topic_id, str(topic_id))
                settings.pop((ResourceType.TOPIC, name or ""), None)
            case PartitionRecord(partition_id=index, topic_id=topic_id) if topic_id in topics:
                topics[topic_id][1].add(index)
            case ConfigRecord(kind, name, key, value):
                settings.setdefault((kind, name), {}).pop(key, None)
                settings[kind, name] |= {} if value is None else {key: value}
        counts = {
            name: next(index for index in range(4) if index not in indexes)
            for name, indexes in topics.values()
        }
        settings = {resource: values for resource, values in settings.items() if values}
        assert image.removed_topics == removed
        assert {one: image.topic_name(one) for one in image.topics_by_id} == {
            one: name for one, (name, _) in topics.items()
        }
        for name in ("a.b", "a_b", "clicks"):
            assert image.partition_count(name) == counts.get(name)
            for kind in (ResourceType.TOPIC, ResourceType.BROKER):
                assert image.overrides(kind, name) == settings.get((kind, name), {})
                assert (name in image.names(kind)) == ((kind, name) in settings)
        assert image.names_max == 2 * sum(counts.values()) + DELETED_NAMES_MAX
        assert image.colliding_topic("clicks") is None


def test_a_change_leaves_what_it_does_not_name(image: MetadataImage) -> None:
    before = only_partition(image)
    image.apply(PartitionChangeRecord(0, CLICKS, isr=(), eligible_leader_replicas=(2,)))
    assert only_partition(image) == replace(before, isr=(), elr=(2,), partition_epoch=6)


def test_naming_a_leader_begins_a_leader_epoch_also_for_the_same_one(image: MetadataImage) -> None:
    image.apply(PartitionChangeRecord(0, CLICKS, leader=1))
    found = only_partition(image)
    assert (found.leader, found.leader_epoch, found.partition_epoch) == (1, 4, 6)


def test_a_change_of_a_partition_that_does_not_exist_is_refused(image: MetadataImage) -> None:
    with pytest.raises(StorageError, match="partition 1"):
        image.apply(PartitionChangeRecord(1, CLICKS, leader=1))


def test_cleared_elrs_change_only_partitions_that_had_some(image: MetadataImage) -> None:
    image.apply(partition(1))
    image.apply(PartitionChangeRecord(1, CLICKS, eligible_leader_replicas=(2,)))
    image.apply(ClearElrRecord("other"))
    assert image.topics["clicks"].partitions[1].elr == (2,)
    image.apply(ClearElrRecord(""))
    first, second = image.topics["clicks"].partitions
    assert (first.elr, first.partition_epoch) == ((), 5)
    assert (second.elr, second.partition_epoch) == ((), 7)


def test_partitions_stand_by_their_index_in_whatever_order_they_come() -> None:
    image = MetadataImage()
    image.apply(TopicRecord("clicks", CLICKS))
    for index in (2, 1, 0):
        image.apply(partition(index))
    assert [one.index for one in image.topics["clicks"].partitions] == [0, 1, 2]


def test_a_broker_lives_once_it_is_unfenced(image: MetadataImage) -> None:
    image.apply(BROKER)
    assert image.live_brokers() == []
    image.apply(BrokerRegistrationChangeRecord(1, 0, fenced=-1))
    [broker] = image.live_brokers()
    first = next(iter(broker.endpoints.values()))
    assert (first.host, first.port, broker.offset) == ("::1", 9092, 2)
    assert broker.endpoints["INTERNAL"].port == 9093
    assert broker.directories == (UUID(int=300),)
    image.apply(BrokerRegistrationChangeRecord(1, 0, in_controlled_shutdown=1))
    assert image.brokers[1] == replace(broker, is_in_controlled_shutdown=True)
    image.apply(BrokerRegistrationChangeRecord(1, 0, fenced=1))
    assert image.live_brokers() == []
    image.apply(UnregisterBrokerRecord(1, 0))
    assert image.brokers == {}


def test_a_change_of_another_registration_is_refused(image: MetadataImage) -> None:
    image.apply(BROKER)
    with pytest.raises(StorageError, match="broker 1 at 9"):
        image.apply(BrokerRegistrationChangeRecord(1, 9, fenced=-1))


def test_a_feature_at_level_0_is_as_if_never_set(image: MetadataImage) -> None:
    image.apply(FeatureLevelRecord("group.version", 1))
    image.apply(FeatureLevelRecord("group.version", 0))
    assert image.features == {}


def test_a_quota_belongs_to_its_entity_in_whatever_order_that_is_named(
    image: MetadataImage,
) -> None:
    entity = (("user", "a"), ("client-id", None))
    image.apply(ClientQuotaRecord(entity, "producer_byte_rate", 5.0))
    assert image.quotas == {(("client-id", None), ("user", "a")): {"producer_byte_rate": 5.0}}
    image.apply(ClientQuotaRecord(entity[::-1], "producer_byte_rate", 0.0, remove=True))
    assert image.quotas == {}


def test_a_transaction_is_applied_whole_at_its_end(image: MetadataImage) -> None:
    change = PartitionChangeRecord(0, CLICKS, isr=(1,))
    assert image.apply(BeginTransactionRecord("some")) == ()
    assert image.apply(change) == ()
    assert image.apply(BROKER) == ()
    assert image.is_in_transaction
    assert only_partition(image).isr == (1, 2)
    assert image.apply(EndTransactionRecord()) == [change, BROKER]
    assert only_partition(image).isr == (1,)
    assert image.brokers[1].offset == 4
    assert image.offset == 6


def test_an_aborted_transaction_leaves_nothing(image: MetadataImage) -> None:
    image.apply(BeginTransactionRecord())
    image.apply(PartitionChangeRecord(0, CLICKS, isr=(1,)))
    image.apply(AbortTransactionRecord("failover"))
    assert image.apply(NoOpRecord()) == (NoOpRecord(),)
    assert only_partition(image).isr == (1, 2)


@pytest.mark.parametrize("record", [EndTransactionRecord(), AbortTransactionRecord()])
def test_an_end_without_a_beginning_is_refused(
    image: MetadataImage, record: EndTransactionRecord | AbortTransactionRecord
) -> None:
    with pytest.raises(StorageError, match="never began"):
        image.apply(record)


def test_a_name_that_metrics_cannot_tell_apart_is_free_again_once_its_topic_is_gone() -> None:
    image = MetadataImage()
    image.apply(TopicRecord("a.b", UUID(int=7)))
    assert image.colliding_topic("a_b") == "a.b"
    image.apply(RemoveTopicRecord(UUID(int=7)))
    assert image.colliding_topic("a_b") is None


def test_an_entity_without_limits_is_none() -> None:
    image, user = MetadataImage(), (("user", "ada"),)
    image.apply(ClientQuotaRecord(user, "producer_byte_rate", 1000.0))
    image.apply(ClientQuotaRecord(user, "consumer_byte_rate", 2000.0))
    image.apply(ClientQuotaRecord(user, "producer_byte_rate", 0.0, remove=True))
    assert image.quotas == {user: {"consumer_byte_rate": 2000.0}}
    image.apply(ClientQuotaRecord(user, "consumer_byte_rate", 0.0, remove=True))
    assert image.quotas == {}


def test_a_partition_change_for_an_unknown_topic_is_a_storage_error() -> None:
    with pytest.raises(StorageError, match="does not have"):
        MetadataImage().apply(PartitionChangeRecord(0, CLICKS, leader=1))
