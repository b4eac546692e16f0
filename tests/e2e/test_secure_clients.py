"""Commands and workers over TLS and each SASL mechanism, on flowlog and on Apache Kafka."""

from __future__ import annotations

import base64
import json
import logging
import shlex
import time
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from confluent_kafka import admin
from joserfc import jwt
from joserfc.jwk import ECKey

import flowlog as fl
from flowlog.base.ports import free_ports
from flowlog.client.cluster import Cluster
from flowlog.client.direct.fetcher import Fetcher
from flowlog.client.groups import describe_group
from flowlog.client.resolving import resolve_settings
from flowlog.client.settings import ClientSettings
from flowlog.config.file import load_config
from flowlog.errors import FlowlogError
from flowlog.security.authority import Authority
from flowlog.testing.broker_process import BrokerProcess
from tests.cli.conftest import _as_if_alone as _as_if_alone
from tests.cli.conftest import run as run
from tests.client.direct.test_fetcher import Reading
from tests.e2e.kafka_broker import KafkaNode, fetched_distribution
from tests.waiting import wait_until

PASSWORD = "correct-horse"
MODULES = "org.apache.kafka.common.security"
KEY = ECKey.generate_key("P-256", auto_kid=True)
PROFILES = """
[client]
bootstrap = "127.0.0.1:{SECURE}"
timeout = 60
security.protocol = "sasl_ssl"
ssl.ca.location = "ca.pem"
sasl.mechanism = "SCRAM-SHA-512"
sasl.username = "admin"
sasl.password.file = "password"

[profile.scram-512]
[profile.scram-256.client]
sasl.mechanism = "SCRAM-SHA-256"
[profile.plain.client]
sasl.mechanism = "PLAIN"
[profile.token.client]
sasl.mechanism = "OAUTHBEARER"
sasl.oauthbearer.token.command = "cat token"
[profile.certificate.client]
bootstrap = "127.0.0.1:{CERTIFICATE}"
security.protocol = "ssl"
ssl.certificate.location = "admin.pem"
ssl.key.location = "admin.pem"
[profile.without-tls.client]
bootstrap = "127.0.0.1:{LOGIN}"
security.protocol = "sasl_plaintext"
[profile.ada.client]
sasl.username = "ada"
"""
PROTOCOLS = {
    "PLAINTEXT": "plaintext",
    "CERTIFICATE": "ssl",
    "SECURE": "sasl_ssl",
    "LOGIN": "sasl_plaintext",
}


@dataclass
class Secured:
    """One node with a listener of each protocol. `admin` may do anything, and `ada` and `bob` nothing."""

    folder: Path
    ports: dict[str, int]
    is_flowlog: bool

    @property
    def cluster(self):
        return Cluster(ClientSettings(f"127.0.0.1:{self.ports['PLAINTEXT']}", timeout_s=60))

    def token(self, lifetime_s):
        now_s = int(time.time())
        claims = {"sub": "admin", "iss": "tests", "aud": "kafka", "iat": now_s}
        claims["exp"] = now_s + lifetime_s
        if self.is_flowlog:
            return jwt.encode({"alg": "ES256", "kid": KEY.kid}, claims, KEY), claims["exp"]
        # Without further libraries, Kafka takes only unsigned tokens.
        parts = [json.dumps(part).encode() for part in ({"alg": "none"}, claims)]
        text = b".".join(base64.urlsafe_b64encode(part).rstrip(b"=") for part in parts)
        return f"{text.decode()}.", claims["exp"]

    @contextmanager
    def started(self, settings):
        listeners = [f"{name}://127.0.0.1:{port}" for name, port in self.ports.items()]
        settings = {**settings, "listeners": ",".join(listeners)}
        if self.is_flowlog:
            (self.folder / "keys.json").write_text(json.dumps({"keys": [KEY.as_dict(False)]}))
            settings["sasl.oauthbearer.jwks.endpoint.url"] = (self.folder / "keys.json").as_uri()
            settings["sasl.oauthbearer.expected.issuer"] = "tests"
            settings["sasl.oauthbearer.expected.audience"] = "kafka"
            path = self.folder / "server.properties"
            path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
            node = BrokerProcess(
                self.folder / "data",
                {"listeners": settings["listeners"]},
                arguments=["--config", str(path)],
            )
        else:
            settings["listener.name.secure.oauthbearer.sasl.jaas.config"] = (
                f"{MODULES}.oauthbearer.OAuthBearerLoginModule required"
                ' unsecuredLoginStringClaim_sub="admin";'
            )
            node = KafkaNode(self.folder / "kafka", settings, fetched_distribution())
        node.port = self.ports["PLAINTEXT"]
        with node:
            yield


@pytest.fixture(
    scope="module",
    params=[
        pytest.param("flowlog", marks=pytest.mark.thorough),
        pytest.param("kafka", marks=pytest.mark.kafka),
    ],
)
def broker(request, tmp_path_factory):
    folder, authority = tmp_path_factory.mktemp("secured"), Authority.create()
    ports = dict(zip([*PROTOCOLS, "CONTROLLER"], free_ports(5), strict=True))
    secured = Secured(folder, ports, is_flowlog=request.param == "flowlog")
    files = {
        "flowlog.toml": PROFILES.format(**ports),
        "ca.pem": authority.pem,
        "other-ca.pem": Authority.create("other").pem,
        "node.pem": authority.issue("node", ["127.0.0.1"]),
        "admin.pem": authority.issue("admin"),
        "password": PASSWORD,
        "token": secured.token(3600)[0],
    }
    for name, text in files.items():
        (folder / name).write_text(text)
    scram = f"{MODULES}.scram.ScramLoginModule required;"
    protocols = [f"{name}:{protocol.upper()}" for name, protocol in PROTOCOLS.items()]
    settings = {
        "node.id": "1",
        "process.roles": "broker,controller",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.voters": f"1@127.0.0.1:{ports['CONTROLLER']}",
        "listener.security.protocol.map": ",".join([*protocols, "CONTROLLER:PLAINTEXT"]),
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(folder / "node.pem"),
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(folder / "ca.pem"),
        "listener.name.certificate.ssl.client.auth": "required",
        "listener.name.secure.sasl.enabled.mechanisms": "SCRAM-SHA-512,SCRAM-SHA-256,PLAIN,OAUTHBEARER",
        "listener.name.secure.scram-sha-512.sasl.jaas.config": scram,
        "listener.name.secure.scram-sha-256.sasl.jaas.config": scram,
        "listener.name.secure.plain.sasl.jaas.config": f"{MODULES}.plain.PlainLoginModule"
        f' required user_admin="{PASSWORD}";',
        "listener.name.login.sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "listener.name.login.scram-sha-512.sasl.jaas.config": scram,
        "connections.max.reauth.ms": "3600000",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS;User:admin;User:CN=admin",
        "group.initial.rebalance.delay.ms": "0",
        "offsets.topic.num.partitions": "1",
        "offsets.topic.replication.factor": "1",
        "transaction.state.log.num.partitions": "1",
        "transaction.state.log.replication.factor": "1",
        "transaction.state.log.min.isr": "1",
    }
    with secured.started(settings):
        client = secured.cluster.admin
        for user, kind in [("ada", "512"), ("bob", "512"), ("admin", "256"), ("admin", "512")]:
            info = admin.ScramCredentialInfo(admin.ScramMechanism[f"SCRAM_SHA_{kind}"], 4096)
            change = admin.UserScramCredentialUpsertion(user, info, PASSWORD.encode())
            client.alter_user_scram_credentials([change])[user].result()
        client.create_topics([admin.NewTopic("hidden", 1, 1)])["hidden"].result()
        wait_until(lambda: "hidden" in secured.cluster.topic_names(), what="the changes applied")
        yield secured


@pytest.fixture
def flowlog(broker, run, monkeypatch):
    """Run a command line, which must end with `code`; return its output, or its errors."""
    monkeypatch.setenv("FLOWLOG_CONFIG", str(broker.folder / "flowlog.toml"))

    def flowlog(line, *, stdin="", code=0):
        found, out, err = run(*shlex.split(line), stdin=stdin)
        assert found == code, f"{line}: {err}"
        assert PASSWORD not in out + err
        return err if code else out

    return flowlog


def counting_app(name):
    app = fl.App(name, partitions=1)
    words = app.topic(f"words-of-{name}", value=str)
    return app, words, words.count(name="counts")


def count_one(name, folder, **arguments):
    app, words, counts = counting_app(name)
    with app.running(state_dir=str(folder), http=None, **arguments) as client:
        client.send(words, "hello", key="a")
        client.caught_up()
        assert client.get(counts, "a") == 1


@pytest.mark.parametrize(
    "profile", ["scram-512", "scram-256", "plain", "token", "certificate", "without-tls"]
)
def test_commands_and_workers_work_with_each_login(flowlog, tmp_path, profile):
    count_one(profile, tmp_path, profile=profile)
    topic, chosen = f"words-of-{profile}", f"--profile {profile}"
    flowlog(f"produce {topic} {chosen}", stdin="again\n")
    assert flowlog(f"consume {topic} --exit-at-end {chosen}").split() == ["hello", "again"]
    assert topic in flowlog(f"groups describe {profile} {chosen}")
    assert f"{profile}-" in flowlog(f"txn list {chosen}")
    assert "127.0.0.1" in flowlog(f"cluster info {chosen}")


@pytest.mark.parametrize("profile", ["scram-512", "plain", "token", "certificate", "ada"])
def test_the_fetcher_reads_with_each_login_what_the_acls_allow(flowlog, profile):
    part, value = (f"fetched-{profile}", 0), "x" * 300_000  # many TLS records
    flowlog(f"topics create {part[0]} --partitions 1")
    flowlog(f"produce {part[0]}", stdin=f"{value}\n")
    with closing(Fetcher(resolve_settings(file=load_config(profile=profile)))) as fetcher:
        fetcher.assign({part: 0})
        reading = Reading(fetcher)
        if profile == "ada":
            assert reading.failure().code == "NOT_ALLOWED"
        else:
            assert reading.values_to(1, part) == [value.encode()]


@pytest.mark.slow
def test_an_idle_worker_outlives_its_tokens(broker, flowlog, tmp_path):
    """The broker ends a session with its token, so each client has to get new ones."""
    expiries = []

    def oauth_cb(_config):
        token, expiry_s = broker.token(4)
        expiries.append(expiry_s)
        return token, expiry_s

    app, words, counts = counting_app("idle")
    settings = {"oauth_cb": oauth_cb}
    with app.running(state_dir=str(tmp_path), http=None, profile="token", settings=settings) as own:
        last_s = max(expiries)
        wait_until(lambda: time.time() > last_s, what="the first tokens expired")
        own.send(words, "hello", key="a")
        own.caught_up()
        assert own.get(counts, "a") == 1


@pytest.mark.parametrize("command", ["topics list", "cluster info"])
def test_a_client_with_another_protocol_is_told_the_right_one(broker, flowlog, command):
    own = "-X ssl.certificate.location={0} -X ssl.key.location={0}".format(
        broker.folder / "admin.pem"
    )
    for name, right in PROTOCOLS.items():
        for wrong in sorted(set(PROTOCOLS.values()) - {right}):
            options = f"-b 127.0.0.1:{broker.ports[name]} -X security.protocol={wrong} {own}"
            said = flowlog(f"{command} {options}", code=3)
            assert f"expects the security protocol {right}" in said, (wrong, said)


@pytest.mark.parametrize("command", ["topics list", "cluster info"])
def test_a_failed_login_or_certificate_is_reported_as_that(broker, flowlog, command):
    said = flowlog(f"{command} -X sasl.password=wrong-horse", code=4)
    assert "error[AUTH_FAILED]" in said
    assert "process list" in said
    assert "wrong-horse" not in said
    said = flowlog(f"{command} --profile without-tls -X sasl.mechanism=SCRAM-SHA-256", code=4)
    assert "SCRAM-SHA-512" in said
    other = broker.folder / "other-ca.pem"
    assert "TLS_FAILED" in flowlog(f"{command} -X ssl.ca.location={other}", code=3)
    without_own = f"-b 127.0.0.1:{broker.ports['CERTIFICATE']} -X security.protocol=ssl"
    assert "TLS_FAILED" in flowlog(f"{command} {without_own}", code=3)


def allow(broker, flowlog, command):
    """Run a suggested `flowlog acl` command as the administrator."""
    flowlog(command.removeprefix("flowlog "))
    marker = f"applied-{time.monotonic_ns()}"  # Metadata changes are applied in order.
    flowlog(f"topics create {marker} -p 1")
    wait_until(lambda: marker in broker.cluster.topic_names(), what="the ACL applied")


@pytest.mark.parametrize(
    "line", ["produce seen", "bench produce --topic seen --num-records 9 --record-size 9"]
)
def test_a_user_who_may_write_nowhere_is_told_what_is_missing(broker, flowlog, line):
    """It gets no producer id, which ends the producer before it sends anything."""
    flowlog("topics create seen --if-not-exists")
    allow(broker, flowlog, "acl add --user bob --operation Describe --topic seen")
    said = flowlog(f"{line} -X sasl.username=bob", stdin="a\n" * 9, code=1)
    assert "try: flowlog acl add --user bob --operation Write --topic seen" in said


@pytest.mark.parametrize(
    ("line", "denied"),
    [
        ("topics create fresh", ["Create on topic 'fresh'"]),
        ("produce hidden", ["Describe on topic 'hidden'", "Write on topic 'hidden'"]),
        (
            "consume hidden --exit-at-end -g readers",
            ["on group 'readers'", "Read on topic 'hidden'"],
        ),
        ("topics alter hidden -s retention.ms=-1", ["AlterConfigs on topic 'hidden'"]),
        ("cluster quorum", ["Describe on the cluster"]),
    ],
)
def test_a_denial_names_the_command_that_allows_it(broker, flowlog, run, line, denied):
    flowlog("produce hidden", stdin="first\n")
    said = ""
    for _ in range(5):
        code, _out, err = run(*shlex.split(f"{line} --profile ada"), stdin="a\n")
        if code == 0:
            break
        assert "error[NOT_ALLOWED]" in err
        said += err
        allow(broker, flowlog, err.partition("try: ")[2].strip())
    assert code == 0, said
    assert [text for text in denied if text not in said] == []


def test_a_denied_worker_ends_and_runs_once_its_app_is_granted(broker, flowlog, tmp_path, caplog):
    with pytest.raises(FlowlogError) as caught:
        count_one("shop", tmp_path, profile="ada")
    assert caught.value.code == "NOT_ALLOWED"
    assert caught.value.try_command == "flowlog acl grant-app APP --user ada"
    path = tmp_path / "granted_shop.py"
    path.write_text(f"from {__name__} import counting_app\napp = counting_app('shop')[0]\n")
    allow(broker, flowlog, caught.value.try_command.replace("APP", str(path)))
    with caplog.at_level(logging.WARNING):
        caplog.clear()
        count_one("shop", tmp_path, profile="ada")
    assert "ACL" not in caplog.text
    protocol = "consumer" if broker.is_flowlog else "classic"
    assert describe_group(broker.cluster, "shop").type == protocol
