"""What ACLs leave out of a listing is not taken for absent."""

from __future__ import annotations

import json
from contextlib import closing
from uuid import uuid4

import confluent_kafka as ck
import pytest

import flowlog as fl
from flowlog.acls import CLUSTER_NAME
from flowlog.acls import Operation as Op
from flowlog.acls import Resource as On
from flowlog.client.acls import AclAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.control.commands.rebuild.rebuild import Rebuild
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.logs.control_log import ControlLog
from flowlog.streams.runtime.version_guard import VersionGuard
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.graph.names import definition_topic
from flowlog.streams.transports.direct.transport import DirectTransport, admin_of
from tests.broker.gate.users import GUARDED, allow, deny
from tests.broker.security.secured import PASSWORDS, Keys

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]


def login(user):
    return {
        "security.protocol": "sasl_plaintext",
        "sasl.mechanism": "PLAIN",
        "sasl.username": user,
        "sasl.password": PASSWORDS[user],
    }


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    listener = Keys(tmp_path_factory.mktemp("keys")).broker("SASL_PLAINTEXT")
    properties = GUARDED | listener | {"super.users": "User:admin;User:broker"}
    with fl.Broker(properties=properties) as broker:
        yield Cluster(ClientSettings(broker.bootstrap, login("admin"), timeout_s=60))


@pytest.fixture
def grant(cluster):
    with closing(AclAdmin(cluster.settings)) as admin:
        yield lambda *acls: admin.add(acls)
        admin.remove(admin.acls())


@pytest.fixture
def as_alice(run, cluster):
    options = [f"-X{name}={value}" for name, value in login("alice").items()]
    return lambda line: run("-b", cluster.settings.bootstrap, *options, "-o", "json", *line.split())


def create(cluster, *topics):
    for topic in topics:
        create_topic(cluster, NewTopic(topic, 1, 1, {}))


@pytest.fixture
def topic(cluster, grant):
    """It has a live transaction of `pay-1`, which alice has the rights to abort."""
    create(cluster, topic := uuid4().hex)
    producer = ck.Producer(cluster.settings.librdkafka({"transactional.id": "pay-1"}))
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(topic, b"1", timestamp=1)
    assert producer.flush(60) == 0
    grant(
        allow("alice", Op.READ, On.TOPIC, topic), allow("alice", Op.ALTER, On.CLUSTER, CLUSTER_NAME)
    )
    return topic


ALL_IDS = allow("alice", Op.DESCRIBE, On.TRANSACTIONAL_ID, "*")
STATE = allow("alice", Op.DESCRIBE, On.TOPIC, "__transaction_state")


@pytest.mark.parametrize(
    "acls",
    [
        [allow("alice", Op.DESCRIBE, On.TRANSACTIONAL_ID, "own-")],
        [ALL_IDS, deny("alice", Op.DESCRIBE, On.TRANSACTIONAL_ID, "pay-")],
        [ALL_IDS, deny("*", Op.ALL, On.TRANSACTIONAL_ID, "pay-1")],
    ],
)
def test_a_hidden_transaction_is_not_taken_for_hanging(as_alice, grant, topic, acls):
    grant(STATE, *acls)
    for line in f"txn find-hanging -t {topic}", f"txn abort {topic} 0 0 -y":
        code, _, err = as_alice(line)
        assert (code, "error[NOT_ALLOWED]: cannot tell whether" in err) == (1, True), err
    assert as_alice(f"txn abort {topic} 0 0 -y --force")[0] == 0


def test_who_sees_all_ids_and_coordinators_finds_what_hangs(as_alice, grant, topic, monkeypatch):
    grant(ALL_IDS, allow("bob", Op.ALL, On.TRANSACTIONAL_ID, "pay-"))
    assert "TRANSACTION_NOT_HANGING" in as_alice(f"txn abort {topic} 0 0 -y")[2]
    monkeypatch.setattr("flowlog.client.transactions.TransactionAdmin.list_online", lambda *_: [])
    assert "cannot tell whether" in as_alice(f"txn find-hanging -t {topic}")[2]
    grant(STATE)
    assert len(json.loads(as_alice(f"txn find-hanging -t {topic}")[1])) == 1


def test_hidden_dead_letters_are_a_denial(as_alice, grant, cluster):
    create(cluster, "mail-dlq")
    grant(allow("alice", Op.ALL, On.GROUP, "*"), allow("alice", Op.ALL, On.TOPIC, "*"))
    assert "TOPIC_NOT_FOUND" in as_alice("dlq list other")[2]
    for hidden in "mail-dlq-replays", "mail-dlq":
        grant(deny("alice", Op.ALL, On.TOPIC, hidden))
        assert f"do not allow Describe on topic {hidden!r}" in as_alice("dlq list mail")[2]


def test_a_reset_refuses_if_the_topics_of_the_app_are_hidden(as_alice, grant, cluster):
    create(cluster, definition_topic("bank"), "bank-sums-changelog")
    grant(allow("alice", Op.ALL, On.GROUP, "*"))
    assert "do not allow Describe on topic 'bank" in as_alice("app reset bank -y")[2]


def test_a_reset_spares_the_topics_of_an_app_whose_group_is_hidden(as_alice, grant, cluster):
    theirs = {definition_topic("shop-eu"), "shop-eu-sums-changelog"}
    create(cluster, "shop-sums-changelog", *theirs)
    grant(allow("alice", Op.ALL, On.GROUP, "shop"), allow("alice", Op.ALL, On.TOPIC, "*"))
    code, _, err = as_alice("app reset shop -y")
    assert code == 0, err
    assert {name for name in cluster.topic_names() if name.startswith("shop")} == theirs


@pytest.fixture
def alice(cluster, grant):
    """Her transport. She may do everything until a test denies it."""
    grant(allow("alice", Op.ALL, On.GROUP, "*"), allow("alice", Op.ALL, On.TOPIC, "*"))
    return DirectTransport(ClientSettings(cluster.settings.bootstrap, login("alice"), timeout_s=60))


def counting(name, version):
    app = fl.App(name, version=version)
    app.topic("in", value=int).count(name="sums")
    return app.topology()


def test_a_hidden_version_log_does_not_make_version_1_live(alice, as_alice, grant, cluster, caplog):
    create(cluster, "till.v2-sums-changelog")
    VersionLog(admin_of(cluster), "till").propose(Versions().settled(live=2))
    grant(deny("alice", Op.ALL, On.TOPIC, "till.versions"))
    VersionGuard(alice, alice.open_admin(), counting("till", 1)).check()
    assert "the ACLs hide topic till.versions" in caplog.text
    with pytest.raises(ClientError, match=r"Describe on topic 'till\.versions'"):
        Rebuild(alice.open_admin(), counting("till", 2), None, print).abort()
    assert "Describe on topic 'till.versions'" in as_alice("app reset till -y")[2]
    assert "till.v2-sums-changelog" in cluster.topic_names()


def test_a_control_log_that_becomes_hidden_is_not_forgotten(alice, grant):
    log = ControlLog(alice.open_admin(), "notes", int)
    log.append(7)
    log.read()
    grant(deny("alice", Op.ALL, On.TOPIC, "notes"))
    with pytest.raises(ClientError, match="Describe on topic 'notes'"):
        log.read()
    assert log.entries == [7]
