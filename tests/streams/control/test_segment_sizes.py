"""Internal topics get small segments, unless a user has chosen or a reader could miss deletes."""

from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic
from flowlog.streams.control.checks.topics import prepare_topics, wait_for_partitions
from flowlog.streams.control.segment_sizes import SIZES, fit_segment_sizes
from flowlog.streams.transports.kafka.admin import KafkaAdmin
from tests.waiting import wait_until

GIB, LARGE = str(2**30), {"max.message.bytes": "20000000"}
CASES = [
    ({"segment.bytes": GIB}, GIB),
    ({"segment.bytes": "50000000"}, "50000000"),
    ({"cleanup.policy": "compact", "delete.retention.ms": "1000"}, GIB),
    ({"cleanup.policy": "compact"}, "8400000"),
    ({}, "8400000"),
    (LARGE, "33600000"),
    ({**LARGE, "segment.bytes": "8400000"}, "33600000"),
]


def admin_of(broker):
    return KafkaAdmin(Cluster(ClientSettings(broker.bootstrap)))


def sizes(admin, names):
    return [admin.topic_settings(name).get("segment.bytes") for name in names]


def counting_app():
    app = fl.App(f"app{uuid4().hex[:8]}")
    app.topic(f"{app.name}-in", value=str).by(len, name="words").count(name="counts")
    return app.topology()


def test_only_a_size_that_no_user_has_set_is_changed(each_broker):
    names = [f"sized-{uuid4().hex}" for _ in CASES]
    admin = admin_of(each_broker)
    for name, (settings, _) in zip(names, CASES, strict=True):
        admin.create_topic(NewTopic(name, 1, 1, settings))
    wait_for_partitions(admin, dict.fromkeys(names, 1))
    fit_segment_sizes(admin, names)
    wait_until(lambda: sizes(admin, names) == [size for _, size in CASES], what="the sizes")


def test_a_worker_without_the_right_says_so_once_and_a_later_one_changes_them(
    flowlog_broker, monkeypatch, caplog
):
    def refuse(*_):
        raise ClientError("may not alter", code="NOT_ALLOWED")

    topology = counting_app()
    names = [one.name for one in topology.internal_topics]
    admin = admin_of(flowlog_broker)
    with monkeypatch.context() as patched:
        patched.setattr(admin, "alter_topic", refuse)
        prepare_topics(admin, topology)
    assert (sizes(admin, names), caplog.text.count("may not alter")) == ([GIB, GIB], 1)
    prepare_topics(admin, topology)
    assert sizes(admin, names) == [str(SIZES[0])] * 2


def test_the_brokers_own_default_stays():
    topology = counting_app()
    with fl.Broker(properties={"log.segment.bytes": "99000000"}) as broker:
        admin = admin_of(broker)
        prepare_topics(admin, topology)
        assert set(sizes(admin, [one.name for one in topology.internal_topics])) == {"99000000"}


@pytest.mark.parametrize(
    ("first", "later", "size"),
    [("104857600", None, "4194304"), ("104857600", "104857600", None), ("50000000", None, None)],
)
def test_the_coordinators_topics_lose_only_the_former_default(tmp_path, first, later, size):
    def started(segment_bytes):
        prefixes = "offsets.topic", "transaction.state.log"
        given = {f"{one}.num.partitions": "1" for one in prefixes}
        given |= {f"{one}.segment.bytes": segment_bytes for one in prefixes if segment_bytes}
        return fl.Broker(data_dir=tmp_path, properties=given)

    names = "__consumer_offsets", "__transaction_state"
    with started(first) as broker:
        admin = admin_of(broker)
        admin.describe_group("group")
        admin.end_transaction_of("id")
        assert sizes(admin, names) == [first] * 2
    with started(later) as broker:
        admin = admin_of(broker)
        admin.create_topic(NewTopic("later", 1, 1))  # Changes of the metadata keep their order.
        assert sizes(admin, names) == [size or first] * 2
