"""Administration gives the same results through the router and through librdkafka."""

from contextlib import closing
from types import SimpleNamespace
from uuid import UUID, uuid4

import pytest
from confluent_kafka import Consumer, Uuid

from flowlog.client import configs, groups, offsets, topics
from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.configs import ResourceKind
from flowlog.client.direct.dialer import Dialer
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.client.settings import ClientSettings
from tests.e2e.running_worker import producing
from tests.waiting import wait_until

ONLY_LIBRDKAFKA = {"sasl.kerberos.service.name": "kafka"}


@pytest.fixture(params=["router", "librdkafka"])
def cluster(request, flowlog_broker, monkeypatch):
    """The other client cannot be made."""
    if request.param == "router":
        monkeypatch.setattr("confluent_kafka.admin.AdminClient", None)
    else:
        monkeypatch.setattr(Dialer, "__init__", None)
    properties = {} if request.param == "router" else ONLY_LIBRDKAFKA
    return Cluster(ClientSettings(flowlog_broker.bootstrap, properties, 60))


def code_of(call, *arguments, **options):
    with pytest.raises(ClientError) as raised:
        call(*arguments, **options)
    return raised.value.code


def test_the_life_of_a_topic(cluster):
    name = uuid4().hex
    new, part = topics.NewTopic(name, 1, settings={"retention.bytes": "7000"}), Partition(name, 0)
    topics.create_topic(cluster, new, validate_only=True)
    assert code_of(topics.describe_topic, cluster, name) == "TOPIC_NOT_FOUND"
    topics.create_topic(cluster, new)
    assert code_of(topics.create_topic, cluster, new) == "TOPIC_ALREADY_EXISTS"
    topics.add_partitions(cluster, name, total_count=2)
    with producing(cluster.settings.bootstrap) as producer:
        for at_ms in 10, 20, 30:
            producer.produce(name, "v", partition=0, timestamp=at_ms)
    assert offsets.offsets_for_time(cluster, [part], 25) == {part: 2}
    assert offsets.last_stable_offsets(cluster, [part]) == {part: 3}
    assert topics.delete_records(cluster, {part: 1}) == {part: 1}
    assert code_of(topics.delete_records, cluster, {part: 9}) == "OFFSET_OUT_OF_RANGE"
    detail, [node] = topics.describe_topic(cluster, name), cluster.metadata().brokers
    assert detail.partitions[0] == topics.PartitionDetail(
        0, node, (node,), (node,), offsets.OffsetRange(1, 3)
    )
    assert (len(detail.partitions), len(detail.topic_id)) == (2, 22)
    resource = cluster, ResourceKind.TOPIC, name
    configs.alter_settings(*resource, to_set={"segment.ms": "90000"}, to_reset=["retention.bytes"])
    own = [one for one in configs.describe_settings(*resource) if one.source == "topic"]
    assert own == [configs.Setting("segment.ms", "90000", "topic", False, False, False)]
    assert code_of(configs.alter_settings, *resource, to_set={"a": "1"}) == "INVALID_CONFIG"
    topics.delete_topic(cluster, name)
    assert topics.describe_topics(cluster, [name]) == {}
    assert code_of(offsets.end_offsets, cluster, [part]) == "TOPIC_NOT_FOUND"


@pytest.mark.thorough
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_the_life_of_a_group(cluster, protocol):
    name, bootstrap = uuid4().hex, cluster.settings.bootstrap
    part = Partition(name, 0)
    topics.create_topic(cluster, topics.NewTopic(name, 1))
    assert code_of(groups.describe_group, cluster, name) == "GROUP_NOT_FOUND"
    with closing(
        Consumer({"bootstrap.servers": bootstrap, "group.id": name, "group.protocol": protocol})
    ) as member:
        member.subscribe([name])
        wait_until(lambda: member.poll(0.05) or member.assignment(), what="assigned")
        found = groups.describe_group(cluster, name)
        assert (found.state, found.type, found.coordinator) == ("stable", protocol, bootstrap)
        assert found.members == (
            groups.GroupMember(member.memberid(), "", "rdkafka", "127.0.0.1", (part,)),
        )
        assert groups.GroupSummary(name, "stable", protocol) in groups.list_groups(cluster)
        assert code_of(groups.alter_offsets, cluster, name, {part: 0}) == "GROUP_NOT_EMPTY"
        assert code_of(groups.delete_group, cluster, name) == "GROUP_NOT_EMPTY"
    wait_until(lambda: not groups.describe_group(cluster, name).members, what="left")
    groups.alter_offsets(cluster, name, {part: 5}, {part: "note"})
    assert [one[:4] for one in committed_entries(cluster, name)] == [(name, 0, 5, "note")]
    groups.delete_group(cluster, name)
    assert code_of(groups.delete_group, cluster, name) == "GROUP_NOT_FOUND"


def test_a_topic_id_is_spelled_as_librdkafka_spells_it_since_apps_have_stored_that():
    raw = b"\xfb\xff" * 8
    halves = (int.from_bytes(half, signed=True) for half in (raw[:8], raw[8:]))
    assert topics.id_of(SimpleNamespace(topic_id=UUID(bytes=raw))) == str(Uuid(*halves))
