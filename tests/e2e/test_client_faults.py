"""Workers and connections on clusters that change, fail, throttle or are old."""

from __future__ import annotations

import logging
import struct
import time
import zlib
from contextlib import ExitStack, closing

import pytest
from kio.schema.errors import ErrorCode

import flowlog as fl
from flowlog.client.admin.quotas import QuotaAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.records.batch import iter_batches
from flowlog.records.record import iter_records
from flowlog.streams.transports.kafka.admin import KafkaAdmin
from flowlog.wire import messages
from tests.e2e.broker_proxy import (
    API_VERSIONS,
    CONSUMER_HEARTBEAT,
    DESCRIBE_CONFIGS,
    FETCH,
    JOIN_GROUP,
    OFFSET_FETCH,
)
from tests.e2e.running_worker import RunningWorker, producing, read_committed
from tests.e2e.test_client_settings import accept_logins, changing_rows
from tests.e2e.test_other_systems import PROCESSING, until_it_fails
from tests.e2e.test_other_systems import proxy as proxy
from tests.e2e.test_other_systems import shop as shop
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

BOTH = pytest.mark.parametrize(
    "client", ["direct", pytest.param("librdkafka", marks=pytest.mark.slow)]
)


@pytest.fixture
def other():
    with fl.Broker() as broker:
        yield broker


def test_a_worker_stays_with_its_cluster_when_the_bootstrap_address_leads_to_another(
    shop, other, caplog
):
    with producing(other.bootstrap) as producer:
        for _ in range(5):
            producer.produce(shop.orders, "1000", partition=0)
    with shop.worker({"metadata.max.age.ms": "100"}) as worker:
        shop.proxy.divert(other.bootstrap)
        worker.wait_until(lambda: "now leads to cluster" in caplog.text, "noticed")
        for total in 1, 2, 3:
            shop.order(1)
            shop.expect(worker, total)
    assert Cluster(ClientSettings(other.bootstrap)).topic_names() == (shop.orders,)


@BOTH
def test_a_worker_stops_when_only_another_cluster_is_left(shop, other, client):
    with shop.worker({"transport": client}) as worker:
        shop.proxy.divert(other.bootstrap)
        shop.proxy.move()
        wait_until(lambda: worker.error, what="stopped")
    assert worker.error.code == "WRONG_CLUSTER"


def test_no_new_librdkafka_client_starts_on_another_cluster(shop, other, monkeypatch):
    monkeypatch.setenv("FLOWLOG_TRANSPORT", "librdkafka")
    app = fl.App(shop.name)
    orders = app.topic(shop.orders, value=int)
    with app.connect(shop.proxy.bootstrap) as client:
        shop.proxy.divert(other.bootstrap)
        with pytest.raises(ClientError, match="now leads to cluster"):
            client.send(orders, 1)


@pytest.mark.parametrize("job", ["append", "upgrade"])
def test_librdkafka_writes_no_control_record_or_upgrade_to_another_cluster(shop, other, job):
    for bootstrap in shop.proxy.bootstrap, other.bootstrap:
        create_topic(Cluster(ClientSettings(bootstrap)), NewTopic(shop.orders, 1))
    cluster = Cluster(ClientSettings(shop.proxy.bootstrap).pinned())
    cluster.connect()
    shop.proxy.divert(other.bootstrap)
    admin = KafkaAdmin(cluster)
    with pytest.raises(ClientError, match="now leads to cluster"), ExitStack() as stack:  # noqa: PT012
        if job == "append":
            admin.append(shop.orders, [(b"k", b"v", 1, None, None)])
        else:
            stack.enter_context(admin.transaction(shop.name))


def test_a_console_follows_its_address_after_one_error(proxy, other):
    cluster = Cluster(ClientSettings(proxy.bootstrap))
    first = cluster.metadata().cluster_id
    proxy.divert(other.bootstrap)
    proxy.move()
    with pytest.raises(ClientError, match="now leads to cluster"):
        cluster.metadata()
    assert cluster.metadata().cluster_id != first


def test_a_timeout_in_an_offset_fetch_is_retried(shop):
    def every_other(request, send):
        late = messages.offset_fetch.OffsetFetchResponse(error_code=ErrorCode.request_timed_out)
        return (
            late
            if sum(one.require_stable == request.require_stable for one in asked) % 2
            else send()
        )

    asked = shop.proxy.record(OFFSET_FETCH, every_other)
    with shop.worker() as worker:
        shop.order(1)
        shop.expect(worker, 1)
    assert {one.require_stable for one in asked} == {True, False}


@BOTH
def test_workers_go_on_when_their_coordinator_loses_the_assignor(shop, client):
    def without_assignor(_request, send):
        response = send()
        for one in response.results[0].configs:
            one.value = "range" if one.name == "group.consumer.assignors" else one.value
        return response

    kind = messages.consumer_group_heartbeat.ConsumerGroupHeartbeatResponse
    refusal, joins = kind(error_code=ErrorCode.unsupported_assignor), shop.proxy.record(JOIN_GROUP)
    loading, leaves = kind(error_code=ErrorCode.coordinator_load_in_progress), []

    def as_apache_kafka(request, send):
        if request.member_epoch >= 0 or request.server_assignor:
            return refusal
        leaves.append(request)
        return loading if len(leaves) == 1 else send()

    with shop.worker({"transport": client}) as worker:
        shop.order(1)
        shop.expect(worker, 1)
        shop.proxy.rules[DESCRIBE_CONFIGS] = without_assignor
        shop.proxy.rules[CONSUMER_HEARTBEAT] = as_apache_kafka
        worker.wait_until(lambda: joins, "joined with the classic protocol")
        shop.order(1)
        shop.expect(worker, 2)
    assert len(leaves) > 1 or client != "direct", "the member must leave, or it blocks the group"


@PROCESSING
def test_commits_name_the_leader_epoch_and_the_next_worker_checks_it(shop, processing):
    with shop.worker(processing=processing) as worker:
        shop.order(1)
        shop.expect(worker, 1)
    asked = shop.proxy.record(FETCH)
    with shop.worker(processing=processing) as worker:
        worker.wait_until(lambda: any(one.max_wait_ms for one in asked), "idle")
    [entry] = committed_entries(shop.cluster, shop.name, [(shop.orders, 0)])
    topic_id = shop.cluster.describe([shop.orders])[shop.orders].topic_id
    rows = [t.partitions[0] for one in asked for t in one.topics if t.topic_id == topic_id]
    assert (entry.offset, entry.leader_epoch) == (1, 0)
    assert (1, 0) in [(one.fetch_offset, one.last_fetched_epoch) for one in rows]


def test_a_connection_asks_for_one_token_and_makes_no_librdkafka_client(shop, monkeypatch):
    calls, (_, logins), app = [], accept_logins(shop.proxy), fl.App(shop.name)
    orders = app.topic(shop.orders, value=int)
    login = {"security.protocol": "sasl_plaintext", "sasl.mechanism": "OAUTHBEARER"}
    login["oauth_cb"] = lambda config: calls.append(config) or ("token", time.time() + 3600)
    for name in "Producer", "Consumer", "admin.AdminClient":
        monkeypatch.setattr(f"confluent_kafka.{name}", None)
    with app.connect(shop.proxy.bootstrap, settings=login) as client:
        client.send(orders, 7)
        with client.subscribe(orders, start="earliest") as feed:
            assert next(iter(feed)).value == 7
    assert len(calls) == 1 < len(logins)


@BOTH
def test_results_pass_a_quota_in_smaller_transactions(tmp_path, caplog, client):
    """They take three times as long as a transaction may."""
    app = fl.App("large", partitions=1)
    app.topic("sizes", value=int).map(lambda n: f"{n:>10000}").to(app.topic("texts", value=str))
    with fl.Broker(properties={"quota.window.num": "2"}) as broker:
        with closing(QuotaAdmin(ClientSettings(broker.bootstrap))) as admin:
            admin.change({"client-id": "flowlog"}, {"producer_byte_rate": 1_000_000})
        with producing(broker.bootstrap) as producer:
            for number in range(900):
                producer.produce("sizes", str(number), partition=0)
        settings = {"transaction.timeout.ms": "3000", "batch.size": "100000"}
        cluster = Cluster(ClientSettings(broker.bootstrap))
        with RunningWorker(app, broker.bootstrap, tmp_path, transport=client, **settings) as worker:
            wait_until(
                lambda: (
                    worker.error or 900 in [e.offset for e in committed_entries(cluster, "large")]
                ),
                what="done",
                deadline_s=120,
            )
        values = [int(one.value().strip(b'"')) for one in read_committed(broker.bootstrap, "texts")]
    assert values == list(range(900))
    assert "its quota (producer_byte_rate); the next transactions take" in caplog.text
    assert "no broker responds" not in caplog.text


# Old brokers and records


def as_kafka_2_4(_request, send):
    response = send()
    for one in response.api_keys:
        one.max_version = 6 if one.api_key == OFFSET_FETCH else one.max_version
    return response


def to_format_1(row):
    old = b""
    for batch in iter_batches(row.records or b""):
        if batch.producer_id >= 0:  # flowlog has written it.
            return
        for one in iter_records(batch, max_decompressed_bytes=2**20):
            body = struct.pack(">bbqii", 1, 0, one.timestamp_ms, -1, len(one.value)) + one.value
            old += struct.pack(">qiI", one.offset, 4 + len(body), zlib.crc32(body)) + body
    row.records = old


OLD = {
    "older than Kafka 2.5": {API_VERSIONS: as_kafka_2_4},
    "before Kafka 0.11": {FETCH: changing_rows(to_format_1)},
}


@pytest.mark.parametrize("reason", OLD)
def test_auto_falls_back_to_librdkafka_and_direct_says_why_it_cannot(shop, caplog, reason):
    caplog.set_level(logging.INFO, "flowlog.streams.worker")
    shop.create_topics(shop.app())
    shop.proxy.rules |= OLD[reason]
    shop.order(5)
    worker = shop.worker({"transport": "direct"}, processing="at_least_once")
    with until_it_fails(worker):
        pass
    assert reason in str(worker.error)
    with shop.worker({"group.protocol": "classic"}, processing="at_least_once") as worker:
        shop.expect(worker, 5)
    assert any("with librdkafka" in line and reason in line for line in caplog.messages)
    app = fl.App(shop.name)
    orders = app.topic(shop.orders, value=int)
    with (
        app.connect(shop.proxy.bootstrap) as client,
        client.subscribe(orders, start="earliest") as feed,
    ):
        assert next(iter(feed)).value == 5


def test_exactly_once_is_refused_where_a_broker_cannot_fence_a_worker(shop):
    shop.proxy.rules[API_VERSIONS] = as_kafka_2_4
    worker = shop.worker()
    with until_it_fails(worker):
        pass
    assert "at_least_once" in worker.error.hint
