"""Apps and commands on clusters that behave unlike a flowlog broker; a proxy stands in for them."""

from __future__ import annotations

import shutil
import ssl
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from itertools import count
from uuid import uuid4

import pytest
from kio.schema.errors import ErrorCode

import flowlog as fl
from flowlog.client import topics as client_topics
from flowlog.client.cluster import Cluster
from flowlog.client.configs import settings_of
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.client.wire_client import WireClient
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.control.watches import app_topics
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.streams.transports.kafka.leader_watch import LeaderWatch
from flowlog.streams.transports.shared import commit_throttle
from flowlog.testing.cluster_process import ClusterProcess
from flowlog.wire import messages
from tests.e2e.broker_proxy import (
    CREATE_TOPICS,
    DELETE_RECORDS,
    DESCRIBE_CONFIGS,
    METADATA,
    OFFSET_COMMIT,
    TXN_OFFSET_COMMIT,
    BrokerProxy,
)
from tests.e2e.clients.cache import skip_unless_ci
from tests.e2e.running_worker import RunningWorker, producing
from tests.waiting import stretched, wait_until

pytestmark = pytest.mark.thorough

PROCESSING = pytest.mark.parametrize("processing", ["exactly_once", "at_least_once"])
CLASSIC = {"group.protocol": "classic"}


class Shop:
    """An app that adds up its orders behind a repartition topic, and the cluster that it runs on."""

    def __init__(self, broker, proxy, folder):
        self.name = f"shop{uuid4().hex[:8]}"
        self.orders = f"orders-{self.name}"
        self.cluster = Cluster(ClientSettings(broker.bootstrap))
        self.proxy = proxy
        self._folder = folder

    def app(self, config=None, **options):
        app = fl.App(self.name, partitions=1, **options)

        @app.table(app.topic(self.orders, value=int, config=config or {}), by=lambda _: "all")
        def totals(total: int, order: int) -> int:
            return total + order

        return app

    def worker(self, properties=None, *, folder="state", **options):
        app, state = self.app(**options), self._folder / folder
        return RunningWorker(app, self.proxy.bootstrap, state, **(properties or {}))

    def order(self, amount):
        with producing(self.cluster.settings.bootstrap) as producer:
            producer.produce(self.orders, str(amount))

    def expect(self, worker, total):
        worker.wait_until(lambda: worker.table("totals") == {"all": total}, f"a total of {total}")

    def create_topics(self, app):
        prepare_topics(
            admin_of(Cluster(ClientSettings(self.proxy.bootstrap))), app.topology(), partitions=1
        )


@pytest.fixture
def proxy(flowlog_broker):
    with closing(BrokerProxy(flowlog_broker.bootstrap)) as proxy:
        yield proxy


@pytest.fixture
def shop(flowlog_broker, proxy, tmp_path):
    return Shop(flowlog_broker, proxy, tmp_path)


def flowlog(proxy, *arguments):
    command = [sys.executable, "-m", "flowlog", "-b", proxy.bootstrap, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=stretched(60))


@contextmanager
def until_it_fails(worker):
    """Like `with worker`, for one that may fail before it is ready."""
    worker.thread.start()
    try:
        yield
        wait_until(lambda: worker.error is not None, what="failed")
    finally:
        worker.__exit__(None, None, None)


# Addresses and ids


@PROCESSING
@pytest.mark.parametrize("properties", [{}, CLASSIC], ids=["consumer", "classic"])
def test_a_worker_follows_a_broker_that_comes_back_at_another_address(shop, processing, properties):
    with shop.worker(properties, processing=processing) as worker:
        shop.order(1)
        shop.expect(worker, 1)
        for total in (2, 3):
            shop.proxy.move()
            shop.order(1)
            shop.expect(worker, total)
    assert worker.error is None


def without_topic_ids(_request, send):
    response = send()
    for topic in response.topics:
        topic.topic_id = None
    return response


@pytest.mark.parametrize(
    ("before", "after"),
    [("none", "none"), ("zeros", "none"), ("zeros", "real"), ("none", "real"), ("real", "none")],
    ids="{}".format,
)
def test_an_app_goes_on_with_the_zero_topic_id(shop, monkeypatch, before, after):
    """`zeros`: as released versions store that id. A cluster gets real ids when it is upgraded."""

    def run(ids, total, folder):
        shop.proxy.rules = {} if ids == "real" else {METADATA: without_topic_ids}
        with monkeypatch.context() as patch:
            if ids == "zeros":
                patch.setattr(client_topics, "id_of", lambda _: "A" * 22)
            with shop.worker(CLASSIC, folder=folder) as worker:
                shop.order(1)
                shop.expect(worker, total)
        assert worker.error is None

    run(before, 1, "state")
    run(after, 2, "state")
    run(after, 3, "empty")


def test_commits_hold_no_topic_id_where_the_broker_has_none(shop):
    shop.proxy.rules[METADATA] = without_topic_ids
    with shop.worker(CLASSIC) as worker:
        shop.order(1)
        shop.expect(worker, 1)
    assert {one.topic_id for one in admin_of(shop.cluster).positions(shop.name).values()} == {""}


# Slow brokers


def delayed(seconds):
    def rule(_request, send):
        time.sleep(seconds)
        return send()

    return rule


def test_metadata_that_takes_seconds_arrives(proxy, flowlog_topic):
    topic = flowlog_topic()
    proxy.rules[METADATA] = delayed(1.5)
    assert topic in flowlog(proxy, "topics", "list").stdout


@pytest.mark.slow
def test_an_app_runs_although_metadata_takes_over_a_second(shop):
    shop.create_topics(shop.app())
    shop.proxy.rules[METADATA] = delayed(1.1)
    shop.order(1)
    worker = shop.worker(CLASSIC)
    worker.thread.start()
    try:
        wait_until(lambda: worker.error or worker.is_ready(), what="ready", deadline_s=120)
        shop.expect(worker, 1)
    finally:
        worker.__exit__(None, None, None)


def test_requests_with_a_short_time_limit_allow_for_slow_metadata(proxy, flowlog_topic):
    topic, cluster = flowlog_topic(), Cluster(ClientSettings(proxy.bootstrap))
    proxy.rules[METADATA] = delayed(2.1)
    cluster.metadata()
    assert topic in cluster.quick().topic_names()


def test_slow_metadata_does_not_make_a_leader_seem_silent_for_good(proxy, flowlog_topic):
    ends, seen = {(flowlog_topic(), 0): 0}, set()
    proxy.rules[METADATA] = delayed(1.1)
    cluster = Cluster(ClientSettings(proxy.bootstrap))
    cluster.metadata()
    with closing(LeaderWatch(cluster)) as watch:

        def has_recovered():
            cut_off = watch.find_cut_off(ends, ends, time.monotonic())
            seen.update(cut_off)
            return seen and not cut_off

        wait_until(has_recovered, what="in touch with the leader")


def test_metadata_that_takes_longer_than_the_time_limit_is_an_error(proxy):
    proxy.rules[METADATA] = delayed(2)
    with pytest.raises(ClientError) as raised:
        Cluster(ClientSettings(proxy.bootstrap, timeout_s=0.3)).metadata()
    assert raised.value.code == "CANNOT_CONNECT"


@PROCESSING
def test_a_socket_timeout_may_be_longer_than_a_transaction(shop, processing):
    with shop.worker({"socket.timeout.ms": "120000"}, processing=processing) as worker:
        shop.order(1)
        shop.expect(worker, 1)


# TLS


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    """`trusted/` has the proxy's certificate under its hashed name; `empty/` has none."""
    if shutil.which("openssl") is None:
        skip_unless_ci("there is no openssl on the PATH")
    folder = tmp_path_factory.mktemp("tls")
    for name in ("trusted", "empty"):
        (folder / name).mkdir()
    for arguments in (
        "req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out trusted/ca.pem -subj /CN=127.0.0.1"
        " -addext subjectAltName=IP:127.0.0.1",
        "rehash trusted",
    ):
        subprocess.run(["openssl", *arguments.split()], cwd=folder, check=True, capture_output=True)
    return folder


@pytest.fixture
def over_tls(flowlog_broker, certificates):
    """Asks for the metadata through a proxy with TLS, with flowlog's own client and librdkafka."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificates / "trusted/ca.pem", certificates / "key.pem")

    def ask(location):
        properties = {"security.protocol": "ssl", "ssl.ca.location": str(certificates / location)}
        settings = ClientSettings(proxy.bootstrap, properties)
        request = messages.metadata.MetadataRequest(topics=[])
        with closing(WireClient(settings)) as wire:
            own = wire.call(settings.addresses()[0], request, (9, 12))
        return own.cluster_id, Cluster(settings).metadata().cluster_id

    with closing(BrokerProxy(flowlog_broker.bootstrap, context)) as proxy:
        yield ask


@pytest.mark.parametrize("location", ["trusted", "trusted/ca.pem"])
def test_the_ca_location_is_a_directory_or_a_file(over_tls, flowlog_broker, location):
    cluster_id = Cluster(ClientSettings(flowlog_broker.bootstrap)).metadata().cluster_id
    assert over_tls(location) == (cluster_id, cluster_id)


@pytest.mark.parametrize(
    ("location", "code", "said"),
    [
        ("empty", "CONFIG", "ssl.ca.location=.*has no certificate"),
        ("missing.pem", "CONFIG", "ssl.ca.location=.*missing.pem"),
        ("key.pem", "CONFIG", "ssl.ca.location=.*key.pem"),
    ],
)
def test_a_ca_location_without_the_certificate_is_a_clear_error(over_tls, location, code, said):
    with pytest.raises(FlowlogError, match=said) as raised:
        over_tls(location)
    assert raised.value.code == code


# Requests that are missing or denied


def test_an_app_runs_without_describe_configs_and_says_what_it_cannot_check(shop, caplog):
    shop.create_topics(shop.app())
    shop.proxy.hide(DESCRIBE_CONFIGS)
    with shop.worker() as worker:
        shop.order(1)
        shop.expect(worker, 1)
    assert "(DescribeConfigs), so they are not checked" in caplog.text


def test_a_command_that_needs_describe_configs_says_so(proxy, flowlog_topic):
    proxy.hide(DESCRIBE_CONFIGS)
    said = flowlog(proxy, "topics", "describe", flowlog_topic()).stderr
    assert "DescribeConfigs" in said
    assert "INTERNAL" not in said


def test_a_refused_record_ends_a_worker_that_cannot_read_the_topics_limits(shop):
    shop.proxy.hide(DESCRIBE_CONFIGS)
    app = fl.App(shop.name, partitions=1)
    small = app.topic(f"small-{shop.name}", value=str, config={"max.message.bytes": "200"})
    app.topic(shop.orders, value=int).map(lambda size: "x" * size).to(small)
    shop.create_topics(app)
    worker = RunningWorker(app, shop.proxy.bootstrap, shop._folder)
    with until_it_fails(worker):
        shop.order(1000)
    assert worker.error.code == "SEND_FAILED"
    assert "DescribeConfigs" in str(worker.error)


def test_a_denied_delete_records_is_reported_once_and_the_app_goes_on(shop, monkeypatch, caplog):
    denials = []

    def deny(request, send):
        for topic in request.topics:
            for partition in topic.partitions:
                partition.offset = 0  # Nothing is deleted.
        denials.append(response := send())
        return with_error(response, ErrorCode.topic_authorization_failed)

    monkeypatch.setattr(app_topics, "TRIM_S", 0)
    shop.proxy.rules[DELETE_RECORDS] = deny
    with shop.worker() as worker:
        for total in (1, 2, 3):
            shop.order(1)
            shop.expect(worker, total)
        worker.wait_until(lambda: len(denials) > 2 and "DeleteRecords" in caplog.text, "denied")
    assert caplog.text.count("grows without a limit until the cluster allows DeleteRecords") == 1


def with_error(response, error):
    for topic in response.topics:
        for partition in topic.partitions:
            partition.error_code = error
    return response


# Topic settings

MSK_SERVERLESS = (
    "cleanup.policy",
    "compression.type",
    "max.message.bytes",
    "message.timestamp.difference.max.ms",
    "message.timestamp.type",
    "retention.bytes",
    "retention.ms",
)


def allowing(names, error=ErrorCode.invalid_config):
    def rule(request, send):
        [topic] = request.topics
        if not (refused := [one.name for one in topic.configs if one.name not in names]):
            return send()
        result = messages.create_topics.response.CreatableTopicResult(
            name=topic.name, error_code=error, error_message=f"{refused[0]} is not allowed"
        )
        return messages.create_topics.CreateTopicsResponse(topics=[result])

    return rule


@pytest.mark.parametrize("error", [ErrorCode.invalid_config, ErrorCode.policy_violation])
def test_topics_get_the_settings_that_the_cluster_allows(shop, caplog, error):
    shop.proxy.rules[CREATE_TOPICS] = allowing(MSK_SERVERLESS, error)
    with shop.worker() as worker:
        shop.order(1)
        shop.expect(worker, 1)
    internal = shop.app().topology().internal_topics
    assert any(name not in MSK_SERVERLESS for topic in internal for name in topic.config)
    for topic in internal:
        allowed = {name: text for name, text in topic.config.items() if name in MSK_SERVERLESS}
        assert allowed.items() <= settings_of(shop.cluster, topic.name).items()
    assert "has the cluster's default instead" in caplog.text


@pytest.mark.parametrize(
    ("allowed", "config", "needed"),
    [
        pytest.param(MSK_SERVERLESS[1:], {}, "cleanup.policy=", id="essential"),
        pytest.param(MSK_SERVERLESS, {"segment.ms": "60000"}, "segment.ms=60000", id="declared"),
    ],
)
def test_a_setting_that_the_app_needs_is_never_left_out(shop, allowed, config, needed):
    shop.proxy.rules[CREATE_TOPICS] = allowing(allowed)
    with pytest.raises(ClientError, match="is not allowed") as raised:
        shop.create_topics(shop.app(config))
    assert needed in raised.value.hint


# Commits


def refusing_commits(proxy, error, is_refused):
    """The broker gets none of the refused commits."""

    def rule_of(api, response_name):
        def rule(request, send):
            if not is_refused():
                return send()
            rows = api.response
            partition_row = getattr(rows, f"{response_name}Partition")
            topics = [
                getattr(rows, f"{response_name}Topic")(
                    name=topic.name,
                    partitions=[
                        partition_row(partition_index=one.partition_index, error_code=error)
                        for one in topic.partitions
                    ],
                )
                for topic in request.topics
            ]
            return getattr(api, response_name)(topics=topics)

        return rule

    proxy.rules[OFFSET_COMMIT] = rule_of(messages.offset_commit, "OffsetCommitResponse")
    proxy.rules[TXN_OFFSET_COMMIT] = rule_of(messages.txn_offset_commit, "TxnOffsetCommitResponse")


@PROCESSING
def test_commits_slow_down_to_the_rate_that_the_cluster_allows(shop, processing, caplog):
    """Azure Event Hubs takes four commits a second."""
    accepted_s, refusals = [0.0], count()

    def is_too_soon():
        if time.monotonic() - accepted_s[-1] < 0.25:
            next(refusals)
            return True
        accepted_s.append(time.monotonic())
        return False

    refusing_commits(shop.proxy, ErrorCode.policy_violation, is_too_soon)
    with shop.worker(processing=processing) as worker:
        total = 0
        while len(accepted_s) < 12:
            shop.order(1)
            total += 1
            assert worker.error is None
        shop.expect(worker, total)
    assert 1 <= next(refusals) <= 3
    assert "between commits" in caplog.text


@PROCESSING
@pytest.mark.parametrize(
    ("error", "code"),
    [
        (ErrorCode.policy_violation, "POLICY_VIOLATION"),
        (ErrorCode.group_authorization_failed, "NOT_ALLOWED"),
    ],
)
def test_a_worker_ends_if_no_commit_is_allowed(shop, monkeypatch, processing, error, code):
    monkeypatch.setattr(commit_throttle, "GAPS_S", (0.0, 0.01))
    shop.create_topics(shop.app())
    refusing_commits(shop.proxy, error, lambda: True)
    worker = shop.worker(processing=processing)
    with until_it_fails(worker):
        shop.order(1)
    assert worker.error.code == code


# Replicas


def test_the_replication_factor_and_the_warning_of_single_replicas(tmp_path, caplog):
    properties = {"default.replication.factor": "1", "min.insync.replicas": "1"}
    with ClusterProcess(tmp_path / "cluster", properties=properties) as brokers:
        for factor, replicas, warns in [(None, 1, True), (1, 1, False), (2, 2, False)]:
            caplog.clear()
            shop = Shop(brokers, brokers, tmp_path)
            with shop.worker(replication_factor=factor):
                topics = shop.cluster.metadata().topics
            own = [shop.orders, *(one.name for one in shop.app().topology().internal_topics)]
            assert {len(topics[name].partitions[0].replicas) for name in own} == {replicas}
            assert ("the loss of a broker loses state" in caplog.text) == warns


def test_more_replicas_than_brokers_are_refused_by_name(shop):
    worker = shop.worker(replication_factor=3)
    with until_it_fails(worker):
        pass
    assert worker.error.code == "INVALID_REPLICATION_FACTOR"


@pytest.mark.parametrize("factor", [0, -1, True, "3", 2.0, 2**15])
def test_a_replication_factor_is_a_small_positive_integer(factor):
    with pytest.raises(ConfigError, match="replication_factor"):
        fl.App("shop", replication_factor=factor)
